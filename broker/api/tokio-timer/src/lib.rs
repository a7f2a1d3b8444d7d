//! Takes the place of the crate `async-io`, with the timer that async-graphql names.
//!
//! The real crate is a second event loop beside tokio's, and would add its system calls to the
//! build.

use std::pin::Pin;
use std::task::{Context, Poll};
use std::time::Duration;

pub use TokioTimer as Timer;

/// A future that waits. It needs a tokio runtime.
#[derive(Debug)]
pub struct TokioTimer(Pin<Box<tokio::time::Sleep>>);

impl TokioTimer {
    /// A timer that ends after `duration`.
    #[must_use]
    pub fn after(duration: Duration) -> Self {
        TokioTimer(Box::pin(tokio::time::sleep(duration)))
    }

    /// Lets the timer end `duration` from now.
    pub fn set_after(&mut self, duration: Duration) {
        self.0.set(tokio::time::sleep(duration));
    }
}

impl Future for TokioTimer {
    type Output = ();

    fn poll(mut self: Pin<&mut Self>, context: &mut Context<'_>) -> Poll<()> {
        self.0.as_mut().poll(context)
    }
}
