//! Links for customers as records of the meta group. A record has the hash of its token only, so
//! the data and the backups of a cluster open no link.

use std::sync::Arc;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_auth::{RecordOwner, Scope, VisibleRegions};
use meridian_base::random::random;
use meridian_base::secret::same;
use meridian_cluster::table::{LimitOf, RoomLimit, Table, TableRecord};
use meridian_node::node::Node;
use meridian_shard::facts;
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

/// Links in the cluster. Nodes that add some at the same time can exceed it by those.
const LINKS_MAX: usize = 4000;
/// Links to the devices of one tenant.
const OF_TENANT_MAX: usize = 500;
/// Random bytes of a token: 192 bits, which are 32 characters.
const TOKEN_BYTES: usize = 24;
/// The id of a link is the beginning of its hash.
const ID_CHARS: usize = 16;

/// A link. Times are epoch milliseconds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredLink {
    /// SHA-256 of the token, in hexadecimal digits.
    pub(super) token_hash: String,
    pub device_key: String,
    /// The region of the device when the link was made.
    pub region: String,
    /// The regions that the creator sees. The link shows no position in another one.
    pub(super) regions: VisibleRegions,
    pub label: Option<String>,
    pub fence: Option<String>,
    /// Time of the device's last fix when the link was made, by the clock of the device.
    pub(super) last_fix_ms: i64,
    pub by: Option<String>,
    pub created_ms: i64,
    pub until_ms: i64,
    pub arrived_ms: Option<i64>,
}

impl StoredLink {
    pub fn id(&self) -> &str {
        self.token_hash.get(..ID_CHARS).unwrap_or_default()
    }
}

impl TableRecord for StoredLink {
    const PREFIX: &'static str = facts::CUSTOMER_LINK;
    const NOUN: &'static str = "customer link";
    const LIMITS: &'static [RoomLimit] = &[
        RoomLimit::refusing(LimitOf::EachTenant, OF_TENANT_MAX),
        RoomLimit::refusing(LimitOf::Cluster, LINKS_MAX),
    ];

    fn owner(&self) -> RecordOwner<'_> {
        RecordOwner::Region(&self.region)
    }

    fn device<'a>(&'a self, _id: &'a str) -> Option<&'a str> {
        Some(&self.device_key)
    }
}

pub(super) fn new_token() -> String {
    URL_SAFE_NO_PAD.encode(random::<TOKEN_BYTES>())
}

pub(super) fn hash(token: &[u8]) -> String {
    let hash = digest(&SHA256, token);
    let digits = hash.as_ref().iter().map(|byte| format!("{byte:02x}"));
    digits.collect()
}

/// The links of all scopes, also those whose time is over.
pub(super) fn all(node: &Node) -> Table<'_, StoredLink> {
    node.table(Scope::cluster())
}

pub(super) fn by_token(node: &Node, token: &[u8]) -> Option<Arc<StoredLink>> {
    let hash = hash(token);
    let link = all(node).get(&hash[..ID_CHARS])?;
    same(link.token_hash.as_bytes(), hash.as_bytes()).then_some(link)
}
