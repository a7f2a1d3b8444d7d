//! The version of the shard map that is in force. Regions are added to the map while nodes run.

use std::sync::{Arc, Weak};

use parking_lot::{Mutex, RwLock};
use tokio::sync::watch;

use super::shard_map::ShardMap;

/// The shard map that is in force on this node.
#[derive(Debug)]
pub struct CurrentMap {
    map: RwLock<Arc<ShardMap>>,
    /// Earlier maps that may still be in use.
    former: Mutex<Vec<Weak<ShardMap>>>,
    changed: watch::Sender<()>,
}

impl CurrentMap {
    /// Starts with `map`.
    #[must_use]
    pub fn new(map: ShardMap) -> Self {
        CurrentMap {
            map: RwLock::new(Arc::new(map)),
            former: Mutex::default(),
            changed: watch::channel(()).0,
        }
    }

    /// Returns the current map. A caller that routes by it holds it until the message is submitted:
    /// see [`CurrentMap::replace`].
    #[must_use]
    pub fn get(&self) -> Arc<ShardMap> {
        Arc::clone(&self.map.read())
    }

    /// Replaces the map. Earlier maps may still be in use: see [`CurrentMap::is_followed`].
    pub fn replace(&self, map: ShardMap) {
        let before = std::mem::replace(&mut *self.map.write(), Arc::new(map));
        self.former.lock().push(Arc::downgrade(&before));
        drop(before);
        self.changed.send_replace(());
    }

    /// Notifies the watchers although the map is the same: a shard accepts topics that it refused
    /// before.
    pub fn notify(&self) {
        self.changed.send_replace(());
    }

    /// Whether all messages that were routed by an earlier map have been submitted.
    #[must_use]
    pub fn is_followed(&self) -> bool {
        let mut former = self.former.lock();
        former.retain(|map| map.strong_count() > 0);
        former.is_empty()
    }

    /// Watches for changes of the map.
    #[must_use]
    pub fn watch(&self) -> watch::Receiver<()> {
        self.changed.subscribe()
    }
}
