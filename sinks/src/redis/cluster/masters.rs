//! The masters of a cluster. Each command goes to the master that has the slot of its key.

use std::ops::RangeInclusive;

use futures::future::try_join_all;

use super::scripts::SCRIPTS;
use super::slots::{SLOTS, slot};
use crate::redis::RedisOptions;
use crate::redis::command::{RedisCommand, Script};
use crate::redis::connection::{RedisConnection, connect};
use crate::redis::reply::RedisReply;
use crate::sink::SinkError;
use crate::stream::RemoteServer;

/// Connections to all masters.
///
/// After a failure, the sink opens new ones and reads the cursors again. A connection must not be
/// replaced on its own: the former master may have confirmed positions that its replica, the new
/// master, never got.
pub(super) struct Masters {
    options: RedisOptions,
    connections: Vec<RedisConnection>,
    /// For each slot, the index of its connection.
    owners: Vec<Option<usize>>,
}

/// Slots with the host and port of their master. The host is empty if the cluster does not name it.
type SlotRange = (RangeInclusive<u16>, String, u16);

impl Masters {
    /// Asks `node` for all masters, and connects to them.
    pub(super) async fn connect(
        options: &RedisOptions,
        node: &RedisConnection,
    ) -> Result<Self, SinkError> {
        let answer = node
            .call(&RedisCommand::new("CLUSTER").with(["SLOTS"]))
            .await?;
        let unreadable = || SinkError::Retry(format!("{}: no list of slots", node.server));
        let mut servers: Vec<RemoteServer> = Vec::new();
        let mut owners = vec![None; usize::from(SLOTS)];
        for (slots, host, port) in parse(&answer).ok_or_else(unreadable)? {
            let server = node.server.at(&host, port);
            let known = |known: &RemoteServer| known.to_string() == server.to_string();
            let index = servers.iter().position(known).unwrap_or(servers.len());
            if index == servers.len() {
                servers.push(server);
            }
            let range = usize::from(*slots.start())..=usize::from(*slots.end());
            let owned = owners.get_mut(range).ok_or_else(unreadable)?;
            owned.fill(Some(index));
        }
        let connections = servers.iter().map(|server| open(options, server));
        Ok(Masters {
            options: options.clone(),
            connections: try_join_all(connections).await?,
            owners,
        })
    }

    /// The addresses of the masters.
    pub(super) fn servers(&self) -> Vec<RemoteServer> {
        let servers = self.connections.iter().map(|master| master.server.clone());
        servers.collect()
    }

    /// Returns one slot of each master. A master that gets or gives away other slots seldom gets
    /// another result.
    pub(super) fn representatives(&self) -> Vec<u16> {
        let of_master = |index| {
            let slots = (0..SLOTS).filter(|slot| self.owners[usize::from(*slot)] == Some(index));
            // Slots move in ranges. Multiplied by an odd number, they are in another order.
            slots.min_by_key(|slot| slot.wrapping_mul(40_503) % SLOTS)
        };
        (0..self.connections.len()).filter_map(of_master).collect()
    }

    /// Runs a script. All its keys must be in the same slot.
    pub(super) async fn run(
        &self,
        script: &Script,
        keys: &[&str],
        arguments: &[impl AsRef<[u8]>],
    ) -> Result<RedisReply, SinkError> {
        self.call(keys[0], &script.call(keys).with(arguments)).await
    }

    /// Sends a command to the master of `key`. All keys of the command must be in the same slot.
    pub(super) async fn call(
        &self,
        key: &str,
        command: &RedisCommand,
    ) -> Result<RedisReply, SinkError> {
        let slot = slot(key);
        let master = self.owners[usize::from(slot)].map(|index| &self.connections[index]);
        let master = master
            .ok_or_else(|| SinkError::Retry(format!("no master of the cluster has slot {slot}")))?;
        let error = match master.client.call(command).await {
            Ok(reply) => return Ok(reply),
            Err(error) => error,
        };
        if let Some((host, port)) = error.after_code("ASK").and_then(redirection) {
            return self.ask(&master.server.at(host, port), command).await;
        }
        Err(match error.after_code("MOVED") {
            Some(_) => SinkError::Retry(format!(
                "{}: slot {slot} has moved to another master",
                master.server
            )),
            None => master.failed(&error),
        })
    }

    /// Sends a command to a master that is about to get the slot of its key. Such a master may have
    /// no other slot yet, and then there is no connection to it.
    async fn ask(
        &self,
        importing: &RemoteServer,
        command: &RedisCommand,
    ) -> Result<RedisReply, SinkError> {
        let mut known = self.connections.iter();
        let known = known.find(|master| master.server.to_string() == importing.to_string());
        let new;
        let master = match known {
            Some(master) => master,
            None => {
                new = open(&self.options, importing).await?;
                &new
            }
        };
        let asking = RedisCommand::new("ASKING");
        let reply = master.client.call_in_row(&[&asking, command]).await;
        reply.map_err(|error| master.failed(&error))
    }
}

async fn open(options: &RedisOptions, server: &RemoteServer) -> Result<RedisConnection, SinkError> {
    let master = connect(options, server).await?;
    SCRIPTS.load(&master).await?;
    Ok(master)
}

/// Parses `SLOT HOST:PORT`.
fn redirection(text: &str) -> Option<(&str, u16)> {
    let (host, port) = text.split_once(' ')?.1.rsplit_once(':')?;
    Some((host, port.parse().ok()?))
}

/// Parses the answer to `CLUSTER SLOTS`.
fn parse(answer: &RedisReply) -> Option<Vec<SlotRange>> {
    let RedisReply::Array(ranges) = answer else {
        return None;
    };
    let range = |range: &RedisReply| {
        let RedisReply::Array(range) = range else {
            return None;
        };
        let [
            RedisReply::Integer(first),
            RedisReply::Integer(last),
            RedisReply::Array(master),
            ..,
        ] = &range[..]
        else {
            return None;
        };
        let [host, RedisReply::Integer(port), ..] = &master[..] else {
            return None;
        };
        let host = match host {
            RedisReply::Bytes(host) => String::from_utf8(host.clone()).ok()?,
            _ => String::new(),
        };
        let slots = u16::try_from(*first).ok()?..=u16::try_from(*last).ok()?;
        Some((slots, host, u16::try_from(*port).ok()?))
    };
    ranges.iter().map(range).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_masters_and_their_slots_are_read() {
        let text = |text: &str| RedisReply::Bytes(text.as_bytes().to_vec());
        let node =
            |host, port| RedisReply::Array(vec![host, RedisReply::Integer(port), text("id")]);
        let range = |first, last, nodes: Vec<RedisReply>| {
            let slots = [RedisReply::Integer(first), RedisReply::Integer(last)];
            RedisReply::Array(slots.into_iter().chain(nodes).collect())
        };
        let answer = RedisReply::Array(vec![
            range(0, 9, vec![node(text("a"), 1), node(text("replica"), 2)]),
            range(10, 16383, vec![node(RedisReply::Nil, 3)]),
        ]);
        let expected = vec![(0..=9, "a".to_owned(), 1), (10..=16383, String::new(), 3)];
        assert_eq!(parse(&answer), Some(expected));
        assert_eq!(parse(&RedisReply::Nil), None);
        let beyond = RedisReply::Array(vec![range(0, 70_000, vec![node(text("a"), 1)])]);
        assert_eq!(parse(&beyond), None);
    }
}
