//! Tells a publish that waits for the move of a region whether the move goes on.
//!
//! The import of a large region takes longer than a publish would wait for a log that stands still.
//! A refusal would end its connection, and the reconnects would slow the import down.

use std::time::Duration;

use meridian_base::runtime;
use meridian_shard::log;
use tokio::sync::watch;

use crate::shards::Shards;

/// Maximum wait for the shard of a region to import more of it, to open, or to accept a publish.
/// After it, the publisher is told that nothing was done.
pub(super) const NEW_SHARD_TIMEOUT: Duration = Duration::from_secs(5);

/// See the module.
pub(crate) struct ImportWatch<'a> {
    shards: &'a Shards,
    /// How far the new shards had imported their regions at the last look.
    imported: Option<Vec<log::Imported>>,
    map: watch::Receiver<()>,
}

impl<'a> ImportWatch<'a> {
    pub(crate) fn begin(shards: &'a Shards) -> Self {
        ImportWatch {
            shards,
            imported: None,
            map: shards.current_map.watch(),
        }
    }

    /// Waits at most `pause` for a change of the shard map, which follows the end of an import.
    pub(super) async fn wait(&mut self, pause: Duration) {
        let _unchanged = runtime::timeout(pause, self.map.changed()).await;
    }

    /// Waits for a change of the shard map. Returns false if no import advances meanwhile.
    pub(crate) async fn until_next_map(&mut self) -> bool {
        self.has_advanced();
        loop {
            match runtime::timeout(NEW_SHARD_TIMEOUT, self.map.changed()).await {
                Ok(changed) => return changed.is_ok(),
                Err(_) if self.has_advanced() => {}
                Err(_) => return false,
            }
        }
    }

    /// Whether an import has advanced since the last call.
    pub(super) fn has_advanced(&mut self) -> bool {
        let shards = self.shards;
        let (map, mut imported) = (shards.map(), Vec::new());
        for new in map.unrouted() {
            for source in map.sources(new) {
                let source = &shards.get(source).name;
                imported.push(shards.get(new).state.lock().imported(source));
            }
        }
        let before = self.imported.replace(imported);
        before.is_some() && before != self.imported
    }
}
