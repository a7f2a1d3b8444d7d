//! The tests of the simulation in one program.

mod conditions;
mod consumers;
mod defects;
mod devices;
mod earlier_runs;
mod erasures;
mod fleet;
mod isolation;
mod jobs;
mod leaders;
mod lost_home;
mod moving_devices;
mod new_homes;
mod operators;
mod order;
mod outages;
mod redelivery;
mod retained_moves;
mod retained_quota;
mod rules;
mod seeds;
mod starts;
mod support;
mod tables;

// The tests allocate much, and jemalloc does that sooner than the C library, which it replaces.
use tikv_jemallocator as _;
