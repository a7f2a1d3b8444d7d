//! Encrypts the cursors of the history for tenants.
//!
//! A cursor has the end of each shard's event log, and may have the place of another tenant's
//! alert. The key is a fact of the cluster, so each node reads the cursors of all others.

use base64::Engine as _;
use base64::engine::general_purpose::URL_SAFE_NO_PAD;
use meridian_auth::VisibleRegions;
use meridian_base::random::random;
use meridian_gateways::http::HttpProblem;
use meridian_node::node::Node;
use meridian_shard::facts;
use ring::aead::{Aad, CHACHA20_POLY1305, LessSafeKey, NONCE_LEN, Nonce, UnboundKey};

use crate::http::request::wrong_cursor;

/// A cursor is filled up to a multiple of this size, bytes, so that its length tells little.
const BLOCK_BYTES: usize = 64;

/// The key for the cursors of one caller.
pub(super) struct CursorSeal(LessSafeKey);

impl CursorSeal {
    /// `None` for a caller whose regions show that it is no tenant's.
    pub(super) fn of(node: &Node, seen: &VisibleRegions) -> Result<Option<Self>, HttpProblem> {
        let accounts = node.cluster.agreed.accounts();
        let Some(names) = seen.names().filter(|_| accounts.has_tenants()) else {
            return Ok(None);
        };
        let is_of_tenant = |region: &String| accounts.tenant_of_region(region).is_some();
        if !names.is_empty() && !names.iter().any(is_of_tenant) {
            return Ok(None);
        }
        let meta = node.cluster.meta.lock();
        #[expect(clippy::disallowed_methods, reason = "the key is in no answer")]
        let key = meta.facts().get(facts::CURSOR_KEY).unwrap_or_default();
        let key = UnboundKey::new(&CHACHA20_POLY1305, key).map_err(|_| {
            HttpProblem::unavailable("this node has no key for cursors yet: try again later")
        })?;
        Ok(Some(CursorSeal(LessSafeKey::new(key))))
    }

    /// Equal cursors give different texts.
    pub(super) fn seal(&self, cursor: &str) -> String {
        let mut bytes = cursor.as_bytes().to_vec();
        bytes.resize(cursor.len().next_multiple_of(BLOCK_BYTES), b' ');
        let nonce = random::<NONCE_LEN>();
        let unique = Nonce::assume_unique_for_key(nonce);
        let sealed = (self.0).seal_in_place_append_tag(unique, Aad::empty(), &mut bytes);
        sealed.expect("a cursor is short");
        bytes.extend(nonce);
        URL_SAFE_NO_PAD.encode(bytes)
    }

    pub(super) fn open(&self, sealed: &str) -> Result<String, HttpProblem> {
        let mut bytes = URL_SAFE_NO_PAD.decode(sealed).map_err(|_| wrong_cursor())?;
        let (text, nonce) = (bytes.split_last_chunk_mut::<NONCE_LEN>()).ok_or_else(wrong_cursor)?;
        let nonce = Nonce::assume_unique_for_key(*nonce);
        let opened = self.0.open_in_place(nonce, Aad::empty(), text);
        let opened = opened.map_err(|_| wrong_cursor())?;
        Ok(String::from_utf8_lossy(opened).trim_end().to_owned())
    }
}
