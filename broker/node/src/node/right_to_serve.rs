//! The checks of a starting node that no other cluster of its name serves, and that it has not lost
//! its data unnoticed.
//!
//! `identity file, successor, other nodes, witness ─► **right to serve** ─► start`.

use std::sync::Arc;

use meridian_base::small_file;
use meridian_base::startup::{StartError, Startup};
use meridian_cluster::{
    Calls, IdentityFile, Replaced, Succession, founding_marker, run_lease, run_takeover,
};
use meridian_raft::Storage;
use tokio::sync::oneshot;

use super::transport::bind;
use super::{Node, NodeOptions};

/// The evidence that a node of a cluster had data, in case it has none now.
///
/// A node without a cluster has no other node to get its data from, so it does not start. It
/// creates no store before, because the volume may be mounted at the next attempt.
pub(super) fn lost_data(options: &NodeOptions) -> Result<Option<String>, StartError> {
    let name = options.cluster.as_ref().map(|cluster| &*cluster.name);
    let file = options.identity_file.as_ref();
    let lost = file.map_or(Ok(None), |file| file.lost_data(name, &options.data_dir))?;
    if name.is_some() {
        return Ok(lost);
    }
    let marker = founding_marker(&options.data_dir);
    let may_start = marker.exists() || options.data_dir.join("CURRENT").exists();
    if let Some(reason) = lost.filter(|_| !may_start) {
        return Err(StartError::LostData { reason });
    }
    if marker.exists() {
        small_file::remove(&marker)?;
    }
    Ok(None)
}

/// Keeps a node whose cluster was replaced from starting. It answers other nodes meanwhile.
pub(super) async fn refuse_replaced(
    options: &NodeOptions,
    storage: &Storage,
    startup: &Startup,
) -> Result<(), StartError> {
    if storage.successor()?.is_none() {
        return Ok(());
    }
    let Some(cluster) = &options.cluster else {
        let reason =
            "the cluster of its data was replaced; add the section [cluster] again".to_owned();
        return Err(StartError::NotAdmitted { reason });
    };
    let node = storage.given_number()?.unwrap_or(options.id);
    let calls = Arc::new(Calls::default());
    let replaced = Replaced {
        node,
        storage,
        data_dir: &options.data_dir,
        transport: &bind(node, cluster, storage, &calls, true).await?,
        options: cluster,
        startup,
        calls: &calls,
    };
    replaced.wait().await?;
    Err(StartError::Replaced)
}

impl Node {
    /// Starts the tasks that ask other nodes and the witness. The result reports when each known
    /// node was asked once. A simulation has one cluster, and no such tasks.
    pub(super) fn ask_for_right_to_serve(
        &self,
        identity_file: Option<IdentityFile>,
    ) -> Result<Option<oneshot::Receiver<()>>, StartError> {
        if self.cluster.groups.backend.storage().is_none() {
            return Ok(None);
        }
        let cluster = &self.cluster;
        let (report, asked) = oneshot::channel();
        let succession = Succession::new(cluster, identity_file)?;
        self.spawn(succession.run(report, self.stop.subscribe()));
        self.spawn(run_lease(Arc::clone(&cluster.lease), self.stop.subscribe()));
        self.spawn(run_takeover(
            Arc::clone(&cluster.takeover),
            self.stop.subscribe(),
        ));
        Ok(Some(asked))
    }

    pub(super) async fn wait_for_right_to_serve(
        &self,
        asked: Option<oneshot::Receiver<()>>,
        startup: &Startup,
    ) -> Result<(), StartError> {
        let (Some(asked), Some(storage)) = (asked, self.cluster.groups.backend.storage()) else {
            return Ok(());
        };
        // The task ends earlier only if the node stops.
        let _stopped = asked.await;
        self.cluster.lease.wait_for_lease(startup).await;
        match storage.successor()? {
            Some(_) => Err(StartError::Replaced),
            None => Ok(()),
        }
    }
}
