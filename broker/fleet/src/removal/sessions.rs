//! Ends the MQTT sessions of removed users, and drops their wills.

use std::time::Duration;

use meridian_base::runtime::try_join_all;
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_proto::cluster::v1::SessionHeading;
use meridian_shard::log::{self, command::Body};

use super::error::{RemovalError, propose};
use super::records::RemovedOwner;

/// Longer than an election takes.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(3);
/// Commands that are under way at a time.
const COMMANDS_MAX: usize = 256;

/// Each removal is made twice.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum RemovalPass {
    /// During the request. An open connection ends its session itself, and tells its client why.
    First,
    /// Also finds the data that nodes have added before they knew of the removal.
    Last,
}

/// The commands that end some sessions. They name epochs, so they never reach a later session.
pub(super) struct SessionEnds<'a>(Vec<(&'a Shard, Body)>);

impl<'a> SessionEnds<'a> {
    /// Finds the sessions and the due wills of `owner`.
    pub(super) async fn find(
        node: &'a Node,
        owner: &RemovedOwner<'_>,
        pass: RemovalPass,
    ) -> Result<Self, RemovalError> {
        let mut commands = Vec::new();
        for shard in node.shards.iter() {
            if !node.shards.may_have_sessions(shard) {
                continue;
            }
            if !node.shards.catch_up_sessions(shard, CATCH_UP_TIMEOUT).await {
                return Err(RemovalError::NoLeader);
            }
            let mut note = |client_id: &str, session: &SessionHeading| {
                if (pass == RemovalPass::Last || session.node.is_none())
                    && owner.has_session(client_id, &session.owner)
                {
                    let end = log::EndSession {
                        client_id: client_id.to_owned(),
                        session_epoch: session.epoch,
                    };
                    commands.push((shard, Body::EndSession(end)));
                }
            };
            let is_complete = shard.visit_headings(&mut note).await;
            let state = shard.home_state().filter(|_| is_complete);
            let state = state.ok_or(RemovalError::NoLeader)?;
            for once in state.leaving_wills() {
                if state
                    .leaving_will(&once)
                    .is_some_and(|will| owner.has_session(&once.client_id, &will.publisher_user))
                {
                    let dropped = log::WillPublished {
                        client_id: once.client_id,
                        connection_epoch: once.epoch,
                    };
                    commands.push((shard, Body::WillPublished(dropped)));
                }
            }
        }
        Ok(SessionEnds(commands))
    }

    /// Needs log format 7.
    pub(super) async fn propose(self) -> Result<(), RemovalError> {
        for part in self.0.chunks(COMMANDS_MAX) {
            let mut proposals = Vec::new();
            for (shard, command) in part {
                proposals.push(propose(shard, command.clone()));
            }
            try_join_all(proposals).await?;
        }
        Ok(())
    }
}
