//! Sends fixes to the leader of their shard. Only the leader may decide that a fix changes nothing.
//!
//! `publish ─► **fixes** ─► judge, on the leader ─► log`.
//!
//! If this node is the leader, it judges the fixes itself. Otherwise publishes are sent in batches,
//! one batch at a time, and on a busy node at its ticks. They wait for fixes that this node
//! accepted while it was the leader, so that the fixes of a device stay in order. After a failure
//! the batch is sent again and marked as resent: the leader then knows that it may have received it
//! before.

use std::borrow::Cow;
use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use meridian_base::runtime;
use meridian_geo_engine::QuietZone;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, reply, request};
use meridian_raft::{RequestError, Transport};
use meridian_shard::{PREFETCHED_MAX, PREFETCHED_MIN, Reply, log};
use prost::Message as _;
use tokio::sync::oneshot;

use super::Tracking;
use crate::agreed::LogVersion;
use crate::router::ShardIndex;
use crate::shards::{
    BatchSizes, COMMAND_TIMEOUT, CommandRefusal, FixesItem, FixesPublish, FixesQueue, FixesWait,
    PeerBatch, Proposal, Publisher, Queued, Redirected, SLOW_COMMAND_TIMEOUT, Shard, TickPhase,
    Waiter,
};

/// Maximum number of publishes in one batch.
const BATCH_MAX: usize = 512;
/// Batches shrink down to this size while they take longer than [`BATCH_LATENCY_MAX`].
const BATCH_MIN: usize = 128;
/// Under overload, all other work of a node waits for the batches, and has time limits of seconds.
/// A lower value costs throughput whenever the delay has another cause than the size of a batch.
const BATCH_LATENCY_MAX: Duration = Duration::from_millis(800);
/// Maximum size of the messages in one batch, unless the first one alone is larger.
const BATCH_BYTES_MAX: usize = 4 << 20;
/// Delay between two attempts.
const RETRY_DELAY: Duration = Duration::from_millis(50);
/// The publishers get an error if the attempts fail, and the log stands still, for this long.
const RETRY_TIMEOUT: Duration = Duration::from_secs(3);
/// A leader refuses the rest of another node's batch after this time. A node of release 0.3 has
/// given up on its request by then.
const JUDGE_TIMEOUT: Duration = Duration::from_secs(2);
/// Maximum wait of the leader for a log that stands still.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// Maximum wait until this node's replica has applied the acknowledged fixes.
const APPLY_TIMEOUT: Duration = Duration::from_millis(500);

/// Runs for one shard until all senders are dropped.
pub async fn run(tracking: Arc<Tracking>, shard: ShardIndex, mut queue: FixesQueue) {
    let of = tracking.shards.get(shard);
    let mut waiting: VecDeque<Queued<Box<FixesPublish>>> = VecDeque::new();
    let (mut count_max, mut batch_sizes) = (BATCH_MAX, BatchSizes::default());
    loop {
        if waiting.is_empty() {
            waiting = receive(of, &mut queue, count_max).await.into();
        }
        if waiting.is_empty() {
            return;
        }
        let mut bytes = 0;
        let fits = |size: &usize| {
            bytes += size;
            bytes <= BATCH_BYTES_MAX
        };
        let sizes = waiting.iter().map(|publish| publish.item.bytes());
        let count = sizes.take_while(fits).count().max(1);
        let mut batch: Vec<Queued<Box<FixesPublish>>> = waiting.drain(..count).collect();
        let devices = batch.iter().map(|publish| publish.device.clone());
        let devices: Vec<String> = devices.collect();
        let is_regular = batch_sizes.add(count)
            && of.ticks.are_on()
            && tracking.log_format.writes(LogVersion::V7)
            && batch.iter().all(|publish| publish.waits_for_tick());
        let begun = runtime::now();
        let mut known = CommandRefusal::Unavailable;
        let results = loop {
            match attempt(&tracking, of, &mut batch, is_regular, known).await {
                Ok(results) => break results,
                // Once the leader may have accepted the batch, a later refusal does not prove that
                // it has not.
                Err(CommandRefusal::Unknown) => {
                    known = CommandRefusal::Unknown;
                    let items = batch.iter_mut().map(|publish| &mut publish.element.item);
                    items.for_each(|item| item.resend = true);
                }
                Err(CommandRefusal::Unavailable | CommandRefusal::Moved) => {}
            }
            // The other publishes go on waiting, because their senders would not send them again.
            if of.is_isolated() {
                for publish in batch.extract_if(.., |publish| publish.is_answered()) {
                    publish.element.send_result(Err(known));
                }
            }
            let waited = runtime::since(begun);
            let is_stalled = waited.min(of.time_without_progress()) > RETRY_TIMEOUT;
            if is_stalled || waited > COMMAND_TIMEOUT {
                break vec![Err(known); batch.len()];
            }
            runtime::sleep(RETRY_DELAY).await;
        };
        for (publish, result) in batch.into_iter().zip(results) {
            let publish = publish.element;
            if result == Err(CommandRefusal::Moved) {
                tracking.redirect(of, publish);
            } else {
                publish.send_result(result);
            }
        }
        // Counted in one step, because other callers wait for the count of all earlier publishes.
        of.fixes_ended(&devices);
        count_max = next_count_max(count_max, count, runtime::since(begun));
    }
}

/// Waits for up to `count_max` publishes, and for their tick. Returns none if the node stops.
async fn receive(
    shard: &Shard,
    queue: &mut FixesQueue,
    count_max: usize,
) -> Vec<Queued<Box<FixesPublish>>> {
    let mut received = Vec::new();
    if queue.recv_many(&mut received, count_max).await > 0
        && !shard.leading.leads()
        && let Some(tick) = shard.ticks.tick_of(TickPhase::Send, received[0].arrived)
    {
        let may_wait = |publish: &Queued<Box<FixesPublish>>| publish.waits_for_tick();
        let limits = (shard.ticks.begun(TickPhase::Send, tick), count_max);
        queue.gather(&mut received, limits, may_wait).await;
    }
    received.iter_mut().for_each(Queued::free_credits);
    received
}

/// The limit for the next batch, after one of `count` publishes that `took` so long. A small batch
/// was slow for another cause than its size, and the backlog behind it needs large batches.
fn next_count_max(count_max: usize, count: usize, took: Duration) -> usize {
    match took {
        _ if took > BATCH_LATENCY_MAX && count > count_max / 2 => BATCH_MIN.max(count_max / 2),
        _ if took < BATCH_LATENCY_MAX / 2 => BATCH_MAX.min(count_max * 2),
        _ => count_max,
    }
}

/// Returns `Err` if no leader has accepted the batch: certainly ([`CommandRefusal::Unavailable`])
/// or possibly. `known` is the result of earlier attempts.
async fn attempt(
    tracking: &Arc<Tracking>,
    shard: &Shard,
    batch: &mut Vec<Queued<Box<FixesPublish>>>,
    is_regular: bool,
    known: CommandRefusal,
) -> Result<Vec<Result<QuietZone, CommandRefusal>>, CommandRefusal> {
    if shard.is_isolated() && !batch.is_empty() {
        return Err(CommandRefusal::Unavailable);
    }
    let leads = shard.leading.leads();
    if !leads && tracking.has_fixes_before(shard, batch) {
        return Err(CommandRefusal::Unavailable);
    }
    tracking.redirect_followers(shard, batch)?;
    // Only now is it certain that no earlier publish will still be refused.
    if known == CommandRefusal::Unavailable {
        for publish in batch.extract_if(.., |publish| publish.is_refused()) {
            publish
                .element
                .send_result(Err(CommandRefusal::Unavailable));
        }
    }
    if batch.is_empty() {
        return Ok(Vec::new());
    }
    if leads {
        let with_publisher = |publish: &Queued<Box<FixesPublish>>| {
            let publisher = publish.publisher();
            let publisher =
                publisher.map(|(session, connection)| (Arc::clone(session), connection));
            (publish.item.clone(), publisher)
        };
        let items = batch.iter().map(with_publisher).collect();
        return Ok(tracking.take_fixes(shard.index, items, None).await);
    }
    let leader = shard.leader.node().filter(|leader| *leader != tracking.id);
    let leader = leader.ok_or(CommandRefusal::Unavailable)?;
    // The leader may have failed without an answer: a new leader is asked at once.
    let (results, applied_index) = tokio::select! {
        biased;
        answer = ask(&tracking.transport, leader, shard, batch, is_regular) => answer?,
        () = shard.leader.changed() => return Err(CommandRefusal::Unknown),
        () = shard.isolated() => return Err(CommandRefusal::Unknown),
    };
    // Fixes that this node acknowledges must be readable on this node.
    let _visible_or_late = shard.has_applied(applied_index, APPLY_TIMEOUT).await;
    Ok(results)
}

async fn ask(
    transport: &Transport,
    leader: NodeId,
    shard: &Shard,
    batch: &[Queued<Box<FixesPublish>>],
    is_regular: bool,
) -> Result<(Vec<Result<QuietZone, CommandRefusal>>, u64), CommandRefusal> {
    let item = |publish: &Queued<Box<FixesPublish>>| {
        let item = &publish.item;
        v1::FixesItem {
            message: Some(item.message.to_message()),
            once: item.once.clone(),
            resend: item.resend,
            connection: item.connection.clone(),
            carrier: item.carrier,
            part: item.part.clone(),
            presumes_home: item.presumes_home,
        }
    };
    let request = v1::Request {
        body: Some(request::Body::Fixes(v1::Fixes {
            shard: shard.name.clone(),
            items: batch.iter().map(item).collect(),
            is_regular,
        })),
    };
    let request = Bytes::from(request.encode_to_vec());
    let begun = runtime::now();
    let reply = match transport
        .request(leader, request, SLOW_COMMAND_TIMEOUT)
        .await
    {
        Ok(reply) => reply,
        Err(RequestError::Unsent { .. }) => return Err(CommandRefusal::Unavailable),
        Err(_) => return Err(CommandRefusal::Unknown),
    };
    match v1::Reply::decode(reply).map(|reply| reply.body) {
        Ok(Some(reply::Body::Fixes(fixes))) if fixes.accepted.len() == batch.len() => {
            let result = |(at, accepted): (usize, &bool)| {
                let is_so = |list: &[bool]| list.get(at) == Some(&true);
                match accepted {
                    true => Ok(quiet_of(&fixes, at)),
                    false if is_so(&fixes.moved) => Err(CommandRefusal::Moved),
                    false if is_so(&fixes.refused) => Err(CommandRefusal::Unavailable),
                    false => Err(CommandRefusal::Unknown),
                }
            };
            shard.acknowledge(fixes.acknowledged_index);
            // The leader may only have lacked the time for these fixes.
            if runtime::since(begun) > JUDGE_TIMEOUT && fixes.refused.contains(&true) {
                return Err(CommandRefusal::Unknown);
            }
            let results = fixes.accepted.iter().enumerate().map(result);
            Ok((results.collect(), fixes.applied_index))
        }
        Ok(Some(reply::Body::Refusal(_))) => Err(CommandRefusal::Unavailable),
        _ => Err(CommandRefusal::Unknown),
    }
}

fn quiet_of(reply: &v1::FixesReply, at: usize) -> QuietZone {
    let v1::FixesQuiet { radius_m, time_s } =
        reply.quiet.get(&(at as u32)).copied().unwrap_or_default();
    QuietZone { radius_m, time_s }
}

/// Gives all fixes of a device in one batch the number of moves of the first ones. The device may
/// arrive while the batch is judged. The log then refuses the first fixes, and must refuse the
/// later ones, too.
fn keep_moves(
    known: &mut BTreeMap<String, u64>,
    device: Option<&str>,
    command: &mut log::command::Body,
) {
    if let (Some(device), log::command::Body::Fixes(fixes)) = (device, command) {
        fixes.moves = *known.entry(device.to_owned()).or_insert(fixes.moves);
    }
}

/// The waiter for the command of a publish. If the command has fixes, the admission of their
/// `device` is told the outcome, too.
pub(super) fn waiter(
    device: Option<String>,
    publisher: Option<Publisher>,
    wait: FixesWait,
    done: oneshot::Sender<Result<Reply, CommandRefusal>>,
) -> Waiter {
    match device {
        Some(device) => Waiter::Fixes {
            device,
            publisher,
            wait,
            done,
        },
        None => Waiter::Reply(done),
    }
}

/// Waits until a publish is in the log and applied.
pub(super) async fn outcome(
    shard: &Shard,
    mut answer: oneshot::Receiver<Result<Reply, CommandRefusal>>,
) -> Result<QuietZone, CommandRefusal> {
    // The publishes of a batch are answered together, so only the first one needs a time limit.
    let answered = match (&mut answer).now_or_never() {
        Some(answered) => Ok(answered),
        None => shard.timeout_without_progress(APPEND_TIMEOUT, answer).await,
    };
    match answered {
        // The client is connected elsewhere.
        Ok(Ok(Ok(Reply::Stale))) => Err(CommandRefusal::Unknown),
        Ok(Ok(Ok(Reply::Moved(_)))) => Err(CommandRefusal::Moved),
        Ok(Ok(Ok(Reply::Quiet(quiet)))) => Ok(quiet),
        Ok(Ok(reply)) => reply.map(|_| QuietZone::default()),
        Ok(Err(_)) | Err(_) => Err(CommandRefusal::Unknown),
    }
}

/// The answer of the log to a publish; `None` if the publish needs no log.
type Awaited = Option<oneshot::Receiver<Result<Reply, CommandRefusal>>>;

/// Waits for the outcomes of the publishes in a batch.
async fn outcomes(
    shard: &Shard,
    waiting: Vec<Result<Awaited, CommandRefusal>>,
) -> Vec<Result<QuietZone, CommandRefusal>> {
    let mut results = Vec::with_capacity(waiting.len());
    for one in waiting {
        results.push(match one {
            Ok(Some(answer)) => outcome(shard, answer).await,
            Ok(None) => Ok(QuietZone::default()),
            Err(refused) => Err(refused),
        });
    }
    results
}

impl Tracking {
    /// Accepts publishes of fixes as the leader of their shard, in order. Returns when all outcomes
    /// are known. Each item has the connection of this node that sent it, if that connection waits
    /// for the outcome. `batch` is set if the items come from another node.
    pub async fn take_fixes(
        &self,
        index: ShardIndex,
        items: Vec<(FixesItem, Option<Publisher>)>,
        batch: Option<PeerBatch>,
    ) -> Vec<Result<QuietZone, CommandRefusal>> {
        let shard = self.shards.get(index);
        if let Some(batch) = batch {
            shard.leader.peer_batches.begin_batch(batch);
            if !batch.is_regular {
                shard.ticks.note_irregular_batch();
            }
        }
        let waiting = self.judge_and_queue(shard, items, batch).await;
        if batch.is_some_and(|batch| shard.leader.peer_batches.end_batch(batch)) {
            shard.ticks.note_batches();
        }
        outcomes(shard, waiting).await
    }

    /// Judges `items` in order, and gives the pipeline those that need the log.
    async fn judge_and_queue(
        &self,
        shard: &Shard,
        items: Vec<(FixesItem, Option<Publisher>)>,
        batch: Option<PeerBatch>,
    ) -> Vec<Result<Awaited, CommandRefusal>> {
        let deadline = batch.map(|_| runtime::now() + JUDGE_TIMEOUT);
        let mut waiting = Vec::with_capacity(items.len());
        // Devices with a refused publish. Later publishes must not be accepted before the refused
        // one is sent again.
        let mut refused: BTreeSet<String> = BTreeSet::new();
        let (mut moves, mut elsewhere) = (BTreeMap::new(), BTreeSet::new());
        // The commands from the first one on that has found no room.
        let (mut without_room, mut has_stalled) = (VecDeque::new(), false);
        let mut items = items.into_iter();
        loop {
            if waiting.len() % PREFETCHED_MAX == 0 && items.len() >= PREFETCHED_MIN {
                self.prefetch(shard, items.as_slice());
            }
            let Some((item, publisher)) = items.next() else {
                break;
            };
            has_stalled |= !self.wait_for_hold(shard, &item, &mut without_room).await;
            let is_behind = has_stalled || self.is_of_any(&item, &refused);
            // The other node will send the batch again.
            let is_given_up = deadline.is_some_and(|deadline| runtime::now() > deadline);
            if is_given_up || is_behind || !shard.has_replica() {
                waiting.push(Err(CommandRefusal::Unavailable));
                continue;
            }
            if self.is_elsewhere(shard, &item, &mut elsewhere) {
                waiting.push(Err(CommandRefusal::Moved));
                continue;
            }
            let (connection, wait) = (item.connection.clone(), FixesWait::of(item.may_wait, batch));
            let sender = publisher
                .as_ref()
                .map(|(session, connection)| (&**session, *connection));
            let Some((mut command, device)) = self.judge(shard.index, item, sender) else {
                waiting.push(Ok(None));
                continue;
            };
            if !shard.gate.takes_publications() {
                if let Some(device) = device {
                    shard.admission.lock().failed(&device);
                    refused.insert(device);
                }
                waiting.push(Err(CommandRefusal::Unavailable));
                continue;
            }
            keep_moves(&mut moves, device.as_deref(), &mut command);
            let (done, answer) = oneshot::channel();
            let proposal = Box::new(Proposal {
                command,
                connection,
                waiter: waiter(device, publisher, wait, done),
            });
            without_room.extend(match without_room.is_empty() {
                true => shard.try_submit(proposal).err(),
                false => Some(proposal),
            });
            waiting.push(Ok(Some(answer)));
        }
        if !without_room.is_empty() {
            shard.submit_batch(without_room, deadline).await;
        }
        waiting
    }

    /// Reads the device states for the first `items` together, so that the cache misses overlap.
    fn prefetch(&self, shard: &Shard, items: &[(FixesItem, Option<Publisher>)]) {
        let first = items.iter().take(PREFETCHED_MAX);
        let inputs = first.filter_map(|(item, _)| self.geo.input(&item.message.topic));
        let mut keys = Vec::with_capacity(PREFETCHED_MAX);
        keys.extend(inputs.map(|(region, device)| self.device_key(region, device)));
        let keys = Vec::from_iter(keys.iter().map(|key| &**key));
        if let Some(state) = shard.replica() {
            state.prefetch_for_admission(&keys);
        }
    }

    /// Whether `item` must follow its device: it presumes the device here by mistake, or an earlier
    /// item of the batch has done so. `elsewhere` has the devices of such items.
    fn is_elsewhere(
        &self,
        shard: &Shard,
        item: &FixesItem,
        elsewhere: &mut BTreeSet<String>,
    ) -> bool {
        if !item.presumes_home && elsewhere.is_empty() {
            return false;
        }
        let Some((region, device)) = self.geo.input(&item.message.topic) else {
            return false;
        };
        let key = self.device_key(region, device);
        if item.presumes_home && !self.confirms_home(shard, region, &key) {
            elsewhere.insert(key.into_owned());
            return true;
        }
        elsewhere.contains(&*key)
    }

    fn is_of_any(&self, item: &FixesItem, devices: &BTreeSet<String>) -> bool {
        let is_one = |(region, device)| devices.contains(&*self.device_key(region, device));
        !devices.is_empty() && self.geo.input(&item.message.topic).is_some_and(is_one)
    }

    /// Waits while the fixes of the device of `item` are held back for a repair. The repair waits
    /// for the `judged` commands, so these are submitted first. Returns false if that has failed.
    async fn wait_for_hold(
        &self,
        shard: &Shard,
        item: &FixesItem,
        judged: &mut VecDeque<Box<Proposal>>,
    ) -> bool {
        if shard.hold.is_active()
            && let Some((region, device)) = self.geo.input(&item.message.topic)
        {
            if !shard.submit_batch(std::mem::take(judged), None).await {
                return false;
            }
            shard.hold.wait_for(&self.device_key(region, device)).await;
        }
        true
    }

    /// Returns the engine's key for a device.
    pub fn device_key<'a>(&self, region: &str, device: &'a str) -> Cow<'a, str> {
        self.agreed.device_keys().key(region, device)
    }

    /// Whether this node, as the former leader, is still logging earlier fixes of one of these
    /// devices. The batch must not overtake them.
    fn has_fixes_before(&self, shard: &Shard, batch: &[Queued<Box<FixesPublish>>]) -> bool {
        let admission = shard.admission.lock();
        let is_under_way = |publish: &Queued<Box<FixesPublish>>| {
            let input = self.geo.input(&publish.item.message.topic);
            input.is_some_and(|(region, device)| {
                admission.is_under_way(&self.device_key(region, device))
            })
        };
        admission.has_any_under_way() && batch.iter().any(is_under_way)
    }

    /// Takes the publishes out of `batch` that must follow redirected fixes of their device.
    ///
    /// # Errors
    /// [`CommandRefusal::Unavailable`] while the log may still refuse fixes that go between them.
    fn redirect_followers(
        &self,
        shard: &Shard,
        batch: &mut Vec<Queued<Box<FixesPublish>>>,
    ) -> Result<(), CommandRefusal> {
        // Asked before the first publish leaves, so that the answer holds for all of a device.
        let behind: BTreeSet<String> = batch
            .iter()
            .filter(|publish| publish.round.is_none() && self.redirects.has(&publish.device))
            .map(|publish| publish.device.clone())
            .collect();
        let is_under_way = |device: &String| shard.admission.lock().is_under_way(device);
        if behind.iter().any(is_under_way) {
            return Err(CommandRefusal::Unavailable);
        }
        let is_behind = |publish: &mut Queued<Box<FixesPublish>>| match &publish.round {
            Some(round) => round.has_refused(),
            None => behind.contains(&publish.device),
        };
        for publish in batch.extract_if(.., is_behind) {
            self.redirect(shard, publish.element);
        }
        Ok(())
    }

    /// Redirects a publish. If it was redirected before, it keeps its place among the fixes of its
    /// device.
    fn redirect(&self, shard: &Shard, mut publish: Box<FixesPublish>) {
        match publish.round.take() {
            Some(round) => round.give_back(publish),
            None => {
                let redirected = Redirected::Fixes(publish);
                self.redirects.give(redirected, &shard.admission);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn batches_shrink_only_after_a_slow_one_that_was_large() {
        let (slow, fast) = (2 * BATCH_LATENCY_MAX, BATCH_LATENCY_MAX / 4);
        assert_eq!(next_count_max(512, 13, slow), 512);
        assert_eq!(next_count_max(512, 300, slow), 256);
        assert_eq!(next_count_max(128, 128, slow), 128);
        assert_eq!(next_count_max(128, 13, fast), 256);
    }

    #[test]
    fn a_device_that_arrives_within_a_batch_keeps_the_moves_of_its_first_fixes() {
        let mut known = BTreeMap::new();
        let with_moves = |moves| {
            log::command::Body::Fixes(Box::new(log::Fixes {
                moves,
                ..Default::default()
            }))
        };
        for (device, judged, logged) in [("truck", 4, 4), ("van", 1, 1), ("truck", 6, 4)] {
            let mut command = with_moves(judged);
            keep_moves(&mut known, Some(device), &mut command);
            assert_eq!(command, with_moves(logged), "{device}");
        }
    }
}
