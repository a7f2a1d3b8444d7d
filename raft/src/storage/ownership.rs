//! Records of the owner of a data directory: the node, the cluster, how the node joined it, and the
//! regions of its configuration.

use meridian_proto::NodeId;

use crate::database::OpenError;
use crate::database::cluster_id::{self, CLUSTER_KEY, ClusterId};
use crate::random::random;
use crate::storage::Storage;

/// The node's id and the directory's own number.
const IDENTITY_KEY: &[u8] = b"\0identity";
/// How the node first joined its cluster.
const GROUP_INIT_KEY: &[u8] = b"\0birth";
/// The id that the cluster gave to the node instead of the configured one.
const NUMBER_KEY: &[u8] = b"\0number";
/// The name of a cluster and, on the next line, its member that expects this node.
const EXPECTED_KEY: &[u8] = b"\0expected";
/// The regions of the configuration, one a line.
const REGIONS_KEY: &[u8] = b"\0regions";

impl Storage {
    /// Makes sure that the data belong to `node`; new data are assigned to it. Returns the
    /// permanent number of this directory: a node that has lost its data gets another number.
    ///
    /// # Errors
    /// [`OpenError::OtherNode`], or an error of RocksDB.
    pub fn identify(&self, node: NodeId) -> Result<u64, OpenError> {
        if let Some(found) = self.record(IDENTITY_KEY)? {
            let number = |bytes: Option<&[u8]>| {
                let bytes: [u8; 8] = bytes?.try_into().ok()?;
                Some(u64::from_be_bytes(bytes))
            };
            let (Some(of), Some(incarnation)) = (number(found.get(..8)), number(found.get(8..)))
            else {
                return Err(self.engine(&"the record of the node that owns the data is damaged"));
            };
            return if of == node.0 {
                Ok(incarnation)
            } else {
                Err(OpenError::OtherNode {
                    path: self.inner.path.clone(),
                    found: NodeId(of),
                    asked: node,
                })
            };
        }
        // Unique with near certainty. It need not be secret.
        let incarnation = random() | 1;
        let identity = [node.0.to_be_bytes(), incarnation.to_be_bytes()].concat();
        self.set_record(IDENTITY_KEY, &identity)?;
        Ok(incarnation)
    }

    /// How this node first joined its cluster, if that is known.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn group_init(&self) -> Result<Option<GroupInit>, OpenError> {
        let found = self.record(GROUP_INIT_KEY)?;
        Ok(found.map(|found| match found.as_slice() {
            b"alone" => GroupInit::Bootstrap,
            _ => GroupInit::Join,
        }))
    }

    /// Records how this node joins its cluster. Call it before any group exists.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn set_group_init(&self, init: GroupInit) -> Result<(), OpenError> {
        let init = match init {
            GroupInit::Bootstrap => "alone",
            GroupInit::Join => "join",
        };
        self.set_record(GROUP_INIT_KEY, init.as_bytes())
    }

    /// The cluster that the data belong to, if that is known.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn cluster_id(&self) -> Result<Option<ClusterId>, OpenError> {
        cluster_id::read(&self.inner).map_err(|error| self.engine(&error))
    }

    /// Records the cluster that the data belong to.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn set_cluster_id(&self, id: ClusterId) -> Result<(), OpenError> {
        self.set_record(CLUSTER_KEY, id.to_string().as_bytes())
    }

    /// The id that the cluster gave to this node because the configured one was taken, if so.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn given_number(&self) -> Result<Option<NodeId>, OpenError> {
        let number = self
            .record(NUMBER_KEY)?
            .map(|found| found.try_into().map(u64::from_be_bytes));
        let damaged = |_| self.engine(&"the record of the node number is damaged");
        let number = number.transpose().map_err(damaged)?;
        Ok(number.map(NodeId))
    }

    /// Records the id that the cluster gave to this node.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn set_given_number(&self, number: NodeId) -> Result<(), OpenError> {
        self.set_record(NUMBER_KEY, &number.0.to_be_bytes())
    }

    /// The member of the cluster named `cluster` that has expected this node, if one has: the text
    /// of [`Storage::set_expected_by`].
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn expected_by(&self, cluster: &str) -> Result<Option<String>, OpenError> {
        let found = self.record(EXPECTED_KEY)?;
        let found = found.map(|found| String::from_utf8_lossy(&found).into_owned());
        let member = found.as_deref().and_then(|found| found.split_once('\n'));
        let member = member.filter(|(name, _)| *name == cluster);
        Ok(member.map(|(_, member)| member.to_owned()))
    }

    /// Records that a member of the cluster named `cluster` expects this node, which has no data.
    /// `member` describes the member, in one line.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn set_expected_by(&self, cluster: &str, member: &str) -> Result<(), OpenError> {
        self.set_record(EXPECTED_KEY, format!("{cluster}\n{member}").as_bytes())
    }

    /// The regions that the configuration of this node had in its last run: the list of
    /// [`Storage::set_configured_regions`]. `None` if there is no such list.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn configured_regions(&self) -> Result<Option<Vec<String>>, OpenError> {
        let found = self.record(REGIONS_KEY)?;
        let found = found.map(|found| String::from_utf8_lossy(&found).into_owned());
        Ok(found.map(|found| found.lines().map(str::to_owned).collect()))
    }

    /// Records the regions of the configuration. Their names have no control characters.
    ///
    /// The record is not synced: that would also sync the first part of the logs, which a node
    /// without `durability.fsync` must lose as a whole or not at all. A lost record only means that
    /// the next start compares with an older one.
    ///
    /// # Errors
    /// [`OpenError::Engine`].
    pub fn set_configured_regions(&self, regions: &[String]) -> Result<(), OpenError> {
        let written = self.inner.db.put(REGIONS_KEY, regions.join("\n"));
        written.map_err(|error| self.engine(&error))
    }

    fn record(&self, key: &[u8]) -> Result<Option<Vec<u8>>, OpenError> {
        self.inner.db.get(key).map_err(|error| self.engine(&error))
    }

    pub(crate) fn set_record(&self, key: &[u8], value: &[u8]) -> Result<(), OpenError> {
        let written = self.inner.put_record(key, value);
        written.map_err(|error| self.engine(&error))
    }
}

/// How a group starts on a node that has no data of it yet. Ignored if there is data.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum GroupInit {
    /// Creates a new group, with this node as its only voter. Only one node may ever do this for a
    /// group's name.
    Bootstrap,
    /// Waits until a leader adds this node as a member.
    Join,
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::StorageOptions;

    #[test]
    fn an_empty_list_of_regions_differs_from_no_list() {
        let folder = tempfile::tempdir().expect("a folder");
        let storage = Storage::open(folder.path(), StorageOptions::default()).expect("opens");
        let stored = || storage.configured_regions().expect("readable");
        assert_eq!(stored(), None);
        for regions in [vec!["hel".to_owned(), "Åland 2".to_owned()], Vec::new()] {
            storage.set_configured_regions(&regions).expect("written");
            assert_eq!(stored(), Some(regions));
        }
    }
}
