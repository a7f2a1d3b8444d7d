//! The test of the sink by an operator: runs the commands of the sink, and leaves nothing.

use super::command::RedisCommand;
use crate::clock::now_ms;

/// Last part of the keys that a test uses.
pub(super) const NAME: &str = "sink-test";

/// Returns the command that tries to write the key.
pub(super) fn command(key: &str) -> RedisCommand {
    RedisCommand::new("EVAL").with([include_str!("trial.lua"), "1", key, &now_ms().to_string()])
}
