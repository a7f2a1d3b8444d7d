//! The program `meridian`: its commands, and the process that serves one node.
//!
//! The crates in the folders beside this one do the work: `docs/internals/architecture.md`.

#[cfg(target_os = "linux")]
pub mod allocator;
pub mod cli;
#[cfg(not(target_env = "msvc"))]
pub mod heap;
pub mod server;
