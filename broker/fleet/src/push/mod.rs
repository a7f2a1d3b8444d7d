//! Alerts for browsers whose dashboard is closed: Web Push (RFC 8030).
//!
//! `event log ─► pipeline ─► **push** ─► push service of the browser's vendor ─► browser`. It is
//! the sink `push`, which the section `[push]` adds. So the leader of a shard sends the alerts of
//! the shard, and the next leader continues. The subscriptions are in the meta group, which every
//! node has.

mod direct;
mod encryption;
mod endpoint;
mod key;
mod messages;
mod operations;
mod progress;
mod sender;
mod services;
mod sink;
mod subscription;
mod upkeep;

use std::path::PathBuf;
use std::sync::Arc;

pub use direct::BrowserError;
pub(crate) use direct::UserBrowsers;
pub use encryption::BrowserKeys;
pub use endpoint::{PushEndpointError, PushHost, PushHostError};
pub use key::{PushKey, PushKeyError};
pub use operations::{BrowserRequest, PushSubscriptionError, list, subscribe, unsubscribe};
pub use sink::PushSink;
pub(crate) use subscription::PushSubscription;
pub use subscription::{BrowserReport, PasswordMark, Units};
pub(crate) use upkeep::BrowserUpkeep;

/// The settings of `[push]`.
#[derive(Debug)]
pub struct PushOptions {
    /// The key of the cluster.
    pub key: Arc<PushKey>,
    /// The file of the key.
    pub key_file: PathBuf,
    /// Address of the operator, for push services: `mailto:` or `https:`.
    pub contact: String,
    /// The hosts of push services.
    pub hosts: Vec<PushHost>,
}
