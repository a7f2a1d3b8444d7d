//! Commands about the references in queues, each for a session that exists if there is one.

use std::collections::BTreeMap;

use arbitrary::{Result, Unstructured};
use meridian_shard::log::command::Body;
use meridian_shard::{ShardState, log};

use super::commands::{few, maybe, several};

const GROUP: &str = "$share/g/t";

pub(super) fn command(input: &mut Unstructured<'_>, state: &ShardState) -> Result<Body> {
    let session = state.sessions().take(1 + few(input, 3)? as usize).last();
    let session = session.map(|it| it.record.clone()).unwrap_or_default();
    let (client_id, session_epoch) = (session.client_id.clone(), session.epoch);
    let connection_epoch = session.connection_epoch;
    Ok(match few(input, 7)? {
        0 | 1 => Body::Reassign(log::Reassign {
            items: vec![item(input, &session)?],
            revision: few(input, 8)?,
            offline_max: maybe(input, |input| few(input, 8))?,
            done: seqs(input)?,
            recalls: vec![log::Recall {
                client_id,
                session_epoch,
                source: few(input, 2)?.to_string(),
                group: GROUP.to_owned(),
                division: few(input, 2)?,
                is_overdue: input.arbitrary()?,
            }],
        }),
        2 => Body::Settle(log::Settle {
            client_id,
            session_epoch,
            settled: seqs(input)?,
            received: seqs(input)?,
            returned: seqs(input)?,
            lost: seqs(input)?,
            again: seqs(input)?,
            told: session.lost,
            parked: offsets(input)?,
            unparked: offsets(input)?.into_keys().collect(),
        }),
        3 => Body::ExpireRefs(log::ExpireRefs {
            client_id,
            session_epoch,
            source: few(input, 2)?.to_string(),
            copies: seqs(input)?.into_iter().map(|seq| (seq, copy())).collect(),
            lost_below: few(input, 64)?,
            erasures: state.erasures(),
        }),
        4 => Body::MemberAway(log::MemberAway {
            client_id,
            connection_epoch,
            group: GROUP.to_owned(),
        }),
        5 => Body::Subscribe(log::Subscribe {
            client_id,
            session_epoch,
            replays: vec![log::Replay {
                filters: vec!["t/#".to_owned()],
                next: offsets(input)?,
                at_ms: 0,
            }],
            ..Default::default()
        }),
        _ => Body::AdvanceReplay(log::AdvanceReplay {
            client_id,
            connection_epoch,
            items: vec![item(input, &session)?],
            next: offsets(input)?,
            is_at_present: input.arbitrary()?,
            known: several(input, |input| Ok(few(input, 3)?.to_string()))?,
            erasures: state.erasures(),
            ..Default::default()
        }),
    })
}

fn seqs(input: &mut Unstructured<'_>) -> Result<Vec<u64>> {
    several(input, |input| few(input, 12))
}

fn offsets(input: &mut Unstructured<'_>) -> Result<BTreeMap<String, u64>> {
    Ok([(few(input, 2)?.to_string(), few(input, 30)?)].into())
}

fn copy() -> log::QueuedMessage {
    log::QueuedMessage {
        message: Some(log::Message::default()),
        qos: 1,
        ..Default::default()
    }
}

/// Some valid steps, and then any bytes.
fn item(input: &mut Unstructured<'_>, session: &log::Session) -> Result<log::EnqueueItem> {
    let kinds = several(input, |input| {
        Ok(log::RefKind {
            source: few(input, 2)?.to_string(),
            group: (*input.choose(&["", GROUP])?).to_owned(),
            ..Default::default()
        })
    })?;
    let mut steps = vec![4; few(input, 8)? as usize];
    steps.extend(input.arbitrary::<Vec<u8>>()?);
    Ok(log::EnqueueItem {
        client_id: session.client_id.clone(),
        session_epoch: session.epoch,
        queued: None,
        refs: Some(log::EventRefs {
            kinds,
            steps: steps.into(),
        }),
        loss: None,
    })
}
