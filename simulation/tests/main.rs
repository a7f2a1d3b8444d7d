//! The tests of the simulation in one program.

mod defects;
mod devices;
mod fleet;
mod operators;
mod seeds;
mod support;
