//! Lets a thread with background work give way to the threads that clients wait for.

use std::sync::Once;
use std::{io, panic, thread};

use rustix::process::{getpriority_process, setpriority_process};

/// Added to the nice value for work that may take minutes. Its thread then gets a tenth of a core
/// that another thread wants.
pub(crate) const BACKGROUND_NICE_INCREMENT: i32 = 10;

/// Adds `increment` to the nice value of the calling thread: on Linux, each thread has its own.
/// Only root could undo that, so the thread must have no other work afterwards.
pub(crate) fn lower_for_this_thread(increment: i32) -> io::Result<()> {
    let nice = getpriority_process(None)? + increment;
    Ok(setpriority_process(None, nice)?)
}

/// Does `work` in a new thread with a low priority, and blocks until it is done. Neither the caller
/// nor `work` may hold a lock that clients wait for.
pub(crate) fn in_background<T: Send>(work: impl FnOnce() -> T + Send) -> T {
    let mut work = Some(work);
    let mut run = || work.take().map(|work| work());
    let done = thread::scope(|threads| {
        let builder = thread::Builder::new().name("background".to_owned());
        let spawned = builder.spawn_scoped(threads, || {
            if let Err(error) = lower_for_this_thread(BACKGROUND_NICE_INCREMENT) {
                warn_once(&error);
            }
            run()
        });
        let joined = spawned.inspect_err(warn_once).ok()?.join();
        joined.unwrap_or_else(|payload| panic::resume_unwind(payload))
    });
    // Without a new thread, the caller does the work at its own priority.
    done.or_else(run).expect("one of the threads has the work")
}

fn warn_once(error: &io::Error) {
    static WARNED: Once = Once::new();
    WARNED.call_once(|| {
        tracing::warn!(%error, "Could not lower the priority of background work; it may delay PUBACKs");
    });
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn background_work_has_a_lower_priority_and_its_caller_keeps_its_own() {
        let nice = || getpriority_process(None).unwrap();
        let own = nice();
        assert_eq!(in_background(nice), (own + 10).min(19));
        assert_eq!(nice(), own);
    }
}
