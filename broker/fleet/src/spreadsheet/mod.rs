//! Reads tables as offices save them.

pub mod words;
