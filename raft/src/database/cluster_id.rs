//! The unique identity of a cluster. Two clusters can have the same name, but not the same id.
//!
//! The id is drawn when the cluster is founded, kept in the store of each member, and sent in each
//! handshake: nodes of different clusters never exchange a log. Stores of the first release have no
//! id until the cluster has agreed on one.

use std::fmt;
use std::str::FromStr;

use crate::database::Database;
use crate::random::random;

pub(crate) const CLUSTER_KEY: &[u8] = b"\0cluster";

/// The unique identity of a cluster.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ClusterId(u128);

impl ClusterId {
    /// Draws a new id. It differs from all others with near certainty.
    #[must_use]
    pub fn draw() -> Self {
        ClusterId(u128::from(random()) << 64 | u128::from(random() | 1))
    }

    /// The id as two numbers, the higher half first.
    #[must_use]
    pub fn to_halves(self) -> [u64; 2] {
        let bytes = self.0.to_be_bytes();
        let (high, low) = bytes.split_at(8);
        [high, low].map(|half| half.iter().fold(0, |sum, byte| sum << 8 | u64::from(*byte)))
    }

    /// The id from its two halves; `None` if `halves` is not a valid id.
    #[must_use]
    pub fn from_halves(halves: &[u64]) -> Option<Self> {
        match halves {
            [high, low] if *low != 0 => Some(ClusterId(u128::from(*high) << 64 | u128::from(*low))),
            _ => None,
        }
    }
}

impl fmt::Display for ClusterId {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{:032x}", self.0)
    }
}

impl FromStr for ClusterId {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let number = u128::from_str_radix(text, 16)
            .ok()
            .filter(|_| text.len() == 32);
        number
            .map(ClusterId)
            .ok_or_else(|| format!("{text:?} is not a cluster identity"))
    }
}

/// The cluster of a node, as its handshakes name it.
#[derive(Debug, Clone, Copy)]
pub struct NamedCluster<'a> {
    /// Its name.
    pub name: &'a str,
    /// Its id as text. Empty for a node that has no data yet, or that runs an earlier release.
    pub id: &'a str,
}

impl NamedCluster<'_> {
    /// The reason why a node of this cluster refuses a node of `other`, if any.
    #[must_use]
    pub fn objection(&self, other: &NamedCluster<'_>) -> Option<String> {
        let (name, id) = (other.name, other.id);
        if name != self.name {
            return Some(format!(
                "the nodes belong to different clusters, {name:?} and {:?}",
                self.name
            ));
        }
        (!id.is_empty() && !self.id.is_empty() && id != self.id).then(|| {
            format!(
                "the nodes belong to different clusters with the name {name:?}, whose identities are {id} and {}",
                self.id
            )
        })
    }
}

/// The cluster id in `store`.
pub(crate) fn read(store: &Database) -> Result<Option<ClusterId>, String> {
    let found = (store.db.get(CLUSTER_KEY)).map_err(|error| error.to_string())?;
    found
        .map(|found| String::from_utf8_lossy(&found).parse())
        .transpose()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_id_is_read_back_from_text_and_from_halves() {
        let id = ClusterId::draw();
        assert_eq!(id.to_string().parse(), Ok(id));
        assert_eq!(ClusterId::from_halves(&id.to_halves()), Some(id));
        assert_ne!(ClusterId::draw(), id);
        assert_eq!(ClusterId::from_halves(&[]), None);
        assert!("".parse::<ClusterId>().is_err());
    }

    #[test]
    fn a_cluster_refuses_another_name_and_another_id_but_not_a_node_without_one() {
        let cluster = |name, id| NamedCluster { name, id };
        let table = [
            (("fleet", "1"), ("fleet", "1"), None),
            (("fleet", "1"), ("fleet", ""), None),
            (("fleet", ""), ("fleet", "1"), None),
            (
                ("fleet", "1"),
                ("fleet", "2"),
                Some("with the name \"fleet\""),
            ),
            (("fleet", "1"), ("ships", "1"), Some("clusters, \"ships\"")),
            (("fleet", ""), ("ships", ""), Some("clusters, \"ships\"")),
        ];
        for ((name, id), (other_name, other_id), expected) in table {
            let objection = cluster(name, id).objection(&cluster(other_name, other_id));
            assert_eq!(objection.is_some(), expected.is_some(), "{objection:?}");
            let reason = objection.unwrap_or_default();
            assert!(reason.contains(expected.unwrap_or_default()), "{reason}");
        }
    }
}
