//! The tests of the simulation in one program.

mod consumers;
mod defects;
mod devices;
mod fleet;
mod operators;
mod seeds;
mod support;
