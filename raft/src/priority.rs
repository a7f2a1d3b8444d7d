//! Lets a thread with background work give way to the threads that clients wait for.

use std::io;

use rustix::process::{getpriority_process, setpriority_process};

/// Adds `increment` to the nice value of the calling thread: on Linux, each thread has its own.
/// Only root could undo that, so the thread must have no other work afterwards.
pub(crate) fn lower_for_this_thread(increment: i32) -> io::Result<()> {
    let nice = getpriority_process(None)? + increment;
    Ok(setpriority_process(None, nice)?)
}
