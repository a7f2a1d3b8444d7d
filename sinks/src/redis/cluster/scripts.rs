//! The scripts for a cluster. The keys of each call are in one slot.

use std::sync::LazyLock;

use crate::redis::command::Script;
use crate::redis::connection::RedisConnection;
use crate::redis::messages;
use crate::sink::SinkError;

pub(super) static SCRIPTS: LazyLock<Scripts> = LazyLock::new(|| Scripts {
    device: Script::new(include_str!("device.lua")),
    region: Script::new(include_str!("region.lua")),
    left: Script::new(include_str!("left.lua")),
    cursors: Script::new(include_str!("cursors.lua")),
});

pub(super) struct Scripts {
    pub(super) device: Script,
    pub(super) region: Script,
    pub(super) left: Script,
    pub(super) cursors: Script,
}

impl Scripts {
    /// Loads all scripts into a master, so that later calls need only their hashes.
    pub(super) async fn load(&self, master: &RedisConnection) -> Result<(), SinkError> {
        let scripts = [
            &self.device,
            &self.region,
            &self.left,
            &self.cursors,
            &messages::SCRIPT,
        ];
        for script in scripts {
            master.call(&script.load()).await?;
        }
        Ok(())
    }
}
