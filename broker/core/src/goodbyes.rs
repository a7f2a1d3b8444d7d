//! The DISCONNECTs of devices that their shards do not know yet.
//!
//! `end of a connection ─► **goodbyes** ─► stop of the node`. After a stop, all connections that
//! the log still has count as lost. So a stop waits for these reports, or sleeping devices would go
//! offline.

use tokio::sync::watch;

/// See the module.
#[derive(Debug, Default)]
pub struct Goodbyes(watch::Sender<bool>);

/// One report, which is under way until this value is dropped.
#[derive(Debug)]
pub struct Goodbye(watch::Receiver<bool>);

impl Goodbyes {
    /// Counts one more report.
    #[must_use]
    pub fn begin(&self) -> Goodbye {
        Goodbye(self.0.subscribe())
    }

    /// Ends the delays of all reports, and waits until none is under way.
    pub async fn finish(&self) {
        self.0.send_replace(true);
        self.0.closed().await;
    }
}

impl Goodbye {
    /// Returns when the node waits for this report.
    pub async fn awaited(&mut self) {
        // Without the sender, the node has stopped.
        let _is_open = self.0.wait_for(|is_awaited| *is_awaited).await;
    }
}
