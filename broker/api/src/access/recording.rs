//! Records a change in the audit log when its result is known.

use std::sync::Arc;
use std::time::Duration;

use axum::http::StatusCode;
use meridian_auth::Scope;
use meridian_base::audit::{AuditList, Entry, Outcome, PUBLISH};
use meridian_cluster::Member;
use meridian_node::node::Node;

use crate::access::caller::Caller;
use crate::access::client::ApiPeer;

/// How long the answer to a change waits until its entry is stored. A cluster without a majority
/// stores the entry later, and must answer the calls that repair it.
const STORE_TIMEOUT: Duration = Duration::from_secs(2);
/// The beginnings of the actions that each operator of the provider may make and see.
const OF_CLUSTER: [&str; 6] = ["node.", "cluster.", "region.", "shard.", "sink.", "files."];

/// A response may have this extension: the object of the change, if the path does not name it.
#[derive(Debug, Clone)]
pub(crate) struct AuditedObject(pub(crate) String);

/// A change whose result is not known yet. If the request is given up, its result stays unknown,
/// and is recorded all the same.
pub(crate) struct Recording {
    node: Arc<Member>,
    entry: Option<Entry>,
}

impl Recording {
    pub(crate) fn begin(
        node: &Node,
        caller: &Caller,
        client: &ApiPeer,
        action: &'static str,
        object: String,
    ) -> Self {
        Recording {
            node: Arc::clone(&node.cluster),
            entry: Some(Entry {
                user: caller.user.clone(),
                tenant: caller
                    .scope()
                    .tenant()
                    .map(|tenant| tenant.name.to_string()),
                regions: reach(caller.scope(), action),
                ..Entry::new(node.id, client.address.to_string(), action, object)
            }),
        }
    }

    /// Records the change. `object`: the object, if the response has it.
    pub(crate) async fn end(mut self, status: StatusCode, object: Option<AuditedObject>) {
        let Some(mut entry) = self.entry.take() else {
            return;
        };
        entry.result = if status.is_success() {
            Outcome::Done
        } else if status.is_client_error() {
            Outcome::Refused
        } else {
            Outcome::Failed
        };
        if let Some(AuditedObject(object)) = object {
            // The object of these actions is a topic.
            if [PUBLISH, "device.command"].contains(&&*entry.action)
                && let [root, region, ..] = Vec::from_iter(object.splitn(3, '/'))[..]
                && self
                    .node
                    .regions
                    .sharding
                    .roots
                    .iter()
                    .any(|known| known == root)
            {
                entry.regions = Some(vec![region.to_owned()]);
            }
            entry.object = object;
        }
        match (entry.list(), entry.result) {
            (AuditList::Changes, Outcome::Done) => {
                self.node.audit.record_and_wait(entry, STORE_TIMEOUT).await
            }
            _ => self.node.audit.record(entry),
        }
    }
}

/// The regions that an action of a caller can concern; `None` for all.
fn reach(scope: &Scope, action: &str) -> Option<Vec<String>> {
    if scope.tenant().is_none() && OF_CLUSTER.iter().any(|one| action.starts_with(one)) {
        return Some(Vec::new());
    }
    let names = scope.regions().names().filter(|names| !names.is_empty())?;
    (!scope.has_all_regions()).then(|| names.iter().cloned().collect())
}

impl Drop for Recording {
    fn drop(&mut self) {
        if let Some(entry) = self.entry.take() {
            self.node.audit.record(entry);
        }
    }
}
