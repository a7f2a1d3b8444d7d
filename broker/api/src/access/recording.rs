//! Records a change in the audit log when its result is known.

use std::sync::Arc;

use axum::http::StatusCode;
use meridian_base::audit::{AuditLog, Entry, Outcome};
use meridian_base::clock::wall_ms;
use meridian_node::node::Node;

use crate::access::caller::Caller;
use crate::access::client::ApiPeer;

/// A response may have this extension: the object of the change, if the path does not name it.
#[derive(Debug, Clone)]
pub(crate) struct AuditedObject(pub(crate) String);

/// A change whose result is not known yet. If the request is given up, its result stays unknown,
/// and is recorded all the same.
pub(crate) struct Recording {
    log: Arc<AuditLog>,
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
            log: Arc::clone(&node.cluster.audit),
            entry: Some(Entry {
                ts: wall_ms(),
                node: node.id,
                user: caller.user.clone(),
                tenant: caller
                    .scope()
                    .tenant()
                    .map(|tenant| tenant.name.to_string()),
                address: client.address.to_string(),
                action,
                object,
                result: Outcome::Unknown,
            }),
        }
    }

    /// Records the change. `object`: the object, if the response has it.
    pub(crate) fn end(mut self, status: StatusCode, object: Option<&AuditedObject>) {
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
            entry.object.clone_from(object);
        }
        self.log.record(entry);
    }
}

impl Drop for Recording {
    fn drop(&mut self) {
        if let Some(entry) = self.entry.take() {
            self.log.record(entry);
        }
    }
}
