//! The tests of the simulation in one program.

mod defects;
mod devices;
mod operators;
mod seeds;
mod support;
