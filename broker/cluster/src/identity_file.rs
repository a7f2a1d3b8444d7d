//! The cluster of a node, noted outside its data directory.
//!
//! `member ─► **identity file** ─► a start without data, commands that begin a new cluster`. An
//! empty data directory may be a volume that is not mounted. With this file, the node does not take
//! it for a new installation.

use std::io;
use std::path::{Path, PathBuf};

use meridian_base::small_file;
use meridian_raft::ClusterId;
use serde_json::{Value, json};

/// `node.identity_file`
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct IdentityFile {
    /// The file.
    pub path: PathBuf,
    /// Whether the configuration names it. A default may be in a folder that is not writable.
    pub is_configured: bool,
}

/// The content of an identity file.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct IdentityRecord {
    /// The name of the cluster; `None` for a node without `[cluster]`.
    pub name: Option<String>,
    /// The identity of the cluster, if it has one.
    pub id: Option<ClusterId>,
    /// The addresses of the other members.
    pub nodes: Vec<String>,
}

impl IdentityFile {
    /// The cluster that this node was in. A node that is configured for a cluster with another
    /// `name` begins anew on purpose, so it remembers none.
    ///
    /// # Errors
    /// The file exists, and cannot be read.
    pub fn read(&self, name: Option<&str>) -> io::Result<Option<IdentityRecord>> {
        let Some(text) = small_file::read(&self.path)? else {
            return Ok(None);
        };
        // A damaged file still shows that the node had data.
        let Ok(stored) = serde_json::from_str::<Value>(&text) else {
            return Ok(Some(IdentityRecord::default()));
        };
        let nodes = stored["nodes"].as_array().into_iter().flatten();
        let remembered = IdentityRecord {
            name: stored["name"].as_str().map(str::to_owned),
            id: stored["cluster_id"].as_str().and_then(|id| id.parse().ok()),
            nodes: nodes.filter_map(Value::as_str).map(str::to_owned).collect(),
        };
        Ok((name.is_none() || remembered.name.as_deref() == name).then_some(remembered))
    }

    pub(super) fn write(&self, cluster: &IdentityRecord) -> io::Result<()> {
        let id = cluster.id.map(|id| id.to_string());
        let stored = json!({ "name": cluster.name, "cluster_id": id, "nodes": cluster.nodes });
        small_file::write(&self.path, &format!("{stored:#}\n"))
    }

    /// Says that a node with this file has lost the data in `data_dir`, if it remembers a cluster.
    pub fn lost_data(&self, name: Option<&str>, data_dir: &Path) -> io::Result<Option<String>> {
        Ok(self.read(name)?.map(|remembered| {
            let cluster = remembered.id.map(|id| format!(" of the cluster {id}"));
            format!(
                "the data directory {} is empty, but {} shows that this node had data{}",
                data_dir.display(),
                self.path.display(),
                cluster.unwrap_or_default()
            )
        }))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_cluster_is_remembered_unless_the_node_is_configured_for_another_name() {
        let folder = tempfile::tempdir().unwrap();
        let file = IdentityFile {
            path: folder.path().join("identity"),
            is_configured: true,
        };
        assert_eq!(file.read(None).unwrap(), None);
        let prod = IdentityRecord {
            name: Some("prod".to_owned()),
            id: Some(ClusterId::draw()),
            nodes: vec!["10.0.0.2:7883".to_owned()],
        };
        file.write(&prod).unwrap();
        assert_eq!(file.read(Some("prod")).unwrap().as_ref(), Some(&prod));
        assert_eq!(file.read(None).unwrap(), Some(prod), "a file that was cut");
        assert_eq!(file.read(Some("staging")).unwrap(), None);
        file.write(&IdentityRecord::default()).unwrap();
        assert_eq!(file.read(Some("prod")).unwrap(), None, "it was alone");
        std::fs::write(&file.path, "{\"na").unwrap();
        assert!(file.read(Some("prod")).unwrap().is_some());
    }
}
