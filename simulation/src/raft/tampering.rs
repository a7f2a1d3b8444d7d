//! The planted defects that change the entries of a leader.

use meridian_base::runtime;
use meridian_proto::raft::v1::{self, entry::Payload};
use meridian_shard::{META_GROUP, fact_in, facts, log as records};
use prost::Message as _;

use crate::defect::Defect;

/// Changes a new entry of `group` as `defect` does, before any replica has read it.
pub(super) fn tamper(entry: &mut v1::Entry, group: &str, defect: Defect) {
    let Some(Payload::Command(command)) = &mut entry.payload else {
        return;
    };
    if group == META_GROUP {
        let meta = records::MetaEntry::decode(command.clone()).unwrap_or_default();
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
        _ => return,
    }
    *command = decoded.encode_to_vec().into();
}
