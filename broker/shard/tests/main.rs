//! The tests of the replicated state machine, in one program.

mod crossing;
mod entries_of_release_0_1;
mod facts;
mod forget;
mod history;
mod messages;
mod parts;
mod presence;
mod regions;
mod replicas;
mod retained;
mod sessions;
mod support;

// The tests allocate much, and jemalloc does that sooner than the C library, which it replaces.
use tikv_jemallocator as _;
