//! Links for customers as facts of the meta group. A fact has the hash of its token only, so the
//! data and the backups of a cluster open no link.

use std::collections::HashSet;

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_auth::VisibleRegions;
use meridian_base::random::random;
use meridian_base::secret::same;
use meridian_node::node::Node;
use meridian_shard::{facts, log};
use ring::digest::{SHA256, digest};
use serde::{Deserialize, Serialize};

use super::CustomerLinkError;

/// Random bytes of a token: 192 bits, which are 32 characters.
const TOKEN_BYTES: usize = 24;
/// The id of a link is the beginning of its hash.
const ID_CHARS: usize = 16;

/// A link. Times are epoch milliseconds.
#[derive(Debug, Clone, Serialize, Deserialize)]
pub struct StoredLink {
    /// SHA-256 of the token, in hexadecimal digits.
    pub token_hash: String,
    pub device_key: String,
    /// The region of the device when the link was made.
    pub region: String,
    /// The regions that the creator sees. The link shows no position in another one.
    pub regions: VisibleRegions,
    pub label: Option<String>,
    pub fence: Option<String>,
    /// Time of the device's last fix when the link was made, by the clock of the device.
    pub last_fix_ms: i64,
    pub by: Option<String>,
    pub created_ms: i64,
    pub until_ms: i64,
    pub arrived_ms: Option<i64>,
}

impl StoredLink {
    pub fn id(&self) -> &str {
        self.token_hash.get(..ID_CHARS).unwrap_or_default()
    }

    pub(super) fn key(&self) -> String {
        key_of(self.id())
    }
}

fn key_of(id: &str) -> String {
    format!("{}{id}", facts::CUSTOMER_LINK)
}

pub fn new_token() -> String {
    URL_SAFE_NO_PAD.encode(random::<TOKEN_BYTES>())
}

pub fn hash(token: &[u8]) -> String {
    let hash = digest(&SHA256, token);
    let digits = hash.as_ref().iter().map(|byte| format!("{byte:02x}"));
    digits.collect()
}

/// All links, also those whose time is over.
pub fn all(node: &Node) -> Vec<StoredLink> {
    let meta = node.cluster.meta.lock();
    meta.facts().json_below(facts::CUSTOMER_LINK)
}

pub fn count(node: &Node) -> usize {
    let meta = node.cluster.meta.lock();
    meta.facts().below(facts::CUSTOMER_LINK).count()
}

pub fn by_id(node: &Node, id: &str) -> Option<StoredLink> {
    node.cluster.meta.lock().facts().json(&key_of(id))
}

pub fn by_token(node: &Node, token: &[u8]) -> Option<StoredLink> {
    let hash = hash(token);
    let link = by_id(node, &hash[..ID_CHARS])?;
    same(link.token_hash.as_bytes(), hash.as_bytes()).then_some(link)
}

pub async fn add(node: &Node, link: &StoredLink) -> Result<(), CustomerLinkError> {
    change(node, facts::put_json(&link.key(), link)).await
}

pub async fn remove(node: &Node, link: &StoredLink) -> Result<(), CustomerLinkError> {
    change(node, facts::delete(&link.key())).await
}

/// Removes the links of the devices with these keys.
pub async fn remove_of_devices(
    node: &Node,
    keys: &HashSet<String>,
) -> Result<(), CustomerLinkError> {
    for link in all(node) {
        if keys.contains(&link.device_key) {
            remove(node, &link).await?;
        }
    }
    Ok(())
}

async fn change(node: &Node, fact: log::MetaEntry) -> Result<(), CustomerLinkError> {
    let changed = node.cluster.meta.change_fact(fact).await;
    changed.map_err(CustomerLinkError::Unchanged)
}
