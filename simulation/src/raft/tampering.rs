//! The planted defects that change the entries of a leader.

use bytes::Bytes;
use meridian_base::runtime;
use meridian_core::command_receipts::JOB_ID_MARK;
use meridian_proto::raft::v1::{self, entry::Payload};
use meridian_shard::{META_GROUP, fact_in, facts, log as records};
use prost::Message as _;
use serde_json::Value;

use crate::defect::Defect;

/// Changes a new entry of `group` as `defect` does, before any replica has read it.
pub(super) fn tamper(entry: &mut v1::Entry, group: &str, defect: Defect) {
    let Some(Payload::Command(command)) = &mut entry.payload else {
        return;
    };
    if group == META_GROUP {
        let meta = records::MetaEntry::decode(command.clone()).unwrap_or_default();
        if defect == Defect::CountsAttemptAsDelivered {
            if let Some(changed) = with_attempts_as_delivered(meta) {
                *command = changed;
            }
            return;
        }
        let fact = meta.fact.or_else(|| fact_in(&meta.place?));
        if defect == Defect::LosesSettings && fact.is_some_and(|fact| fact.key == facts::SETTINGS) {
            entry.payload = Some(Payload::Blank(true));
        }
        return;
    }
    let Ok(mut decoded) = records::Entry::decode(command.clone()) else {
        return;
    };
    match defect {
        Defect::TrustsWallClocks => decoded.proposed_at_ms = runtime::wall_ms(),
        Defect::ForgetsConnections => {
            for command in &mut decoded.commands {
                command.connection = None;
            }
        }
        Defect::ForgetsConditions => {
            for command in &mut decoded.commands {
                if let Some(records::command::Body::Publish(publish)) = &mut command.body
                    && let Some(message) = &mut publish.message
                {
                    message.user.clear();
                }
            }
        }
        Defect::ForgetsJobIds => {
            for command in &mut decoded.commands {
                if let Some(records::command::Body::Publish(publish)) = &mut command.body {
                    publish
                        .once
                        .take_if(|id| id.client_id.starts_with(JOB_ID_MARK));
                }
            }
        }
        _ => return,
    }
    *command = decoded.encode_to_vec().into();
}

/// If `entry` stores the backlog of a rule, returns it with all begun messages as delivered.
fn with_attempts_as_delivered(mut entry: records::MetaEntry) -> Option<Bytes> {
    let fact = entry.fact.as_mut();
    let fact = fact.filter(|fact| fact.key.starts_with(facts::CRITICAL_BACKLOG))?;
    let mut backlog: Value = serde_json::from_slice(fact.value.as_ref()?).expect("JSON");
    let total = backlog["first"]["total"].clone();
    let recipients = backlog["first"]["recipients"].as_array_mut();
    for recipient in recipients.expect("a backlog has recipients") {
        if !recipient["attempts"].take().is_null() {
            recipient["told"] = total.clone();
        }
    }
    fact.value = Some(backlog.to_string().into());
    Some(entry.encode_to_vec().into())
}
