//! Sends log entries to a member, several messages before the first is answered.
//!
//! An append that follows entries and has none is a *commit notice*. It gets no answer, which would
//! only repeat that for the entries. If it is lost, the next heartbeat has the same news.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use meridian_proto::raft::v1;
use openraft::alias::VoteOf;
use openraft::entry::RaftEntry as _;
use openraft::error::RPCError;
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendError, AppendResult};

use super::MemberClient;
use crate::codec::{Id, Types, messages};
use crate::transport::{Link, PendingAnswer};

/// Maximum of unanswered append messages to one follower of one group.
const APPENDS_INFLIGHT_MAX: usize = 32;
/// Maximum of command bytes in them. A single message may be larger.
const APPENDS_INFLIGHT_BYTES_MAX: usize = 16 << 20;
/// Timeout of an append, after which it is sent again. The transport detects a dead follower
/// earlier.
const APPEND_TIMEOUT: Duration = Duration::from_secs(5);
/// An append gets a second more for so many bytes in it and before it. All groups share one queue,
/// and an append that has timed out stays in it, so its repetition would wait even longer.
const LINK_BYTES_PER_S_MIN: usize = 1 << 20;

/// An append without an answer so far.
struct Inflight {
    answer: PendingAnswer,
    vote: VoteOf<Types>,
    previous: Option<Id>,
    last: Option<Id>,
    bytes: usize,
    timeout: Duration,
}

impl Inflight {
    /// Waits for the answer. The time begins again while a long message is crossing a slow link.
    async fn answered(
        &mut self,
        member: &MemberClient,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let body = loop {
            match member.answer(&mut self.answer, self.timeout).await {
                Err(_)
                    if !member.sends_heartbeats && self.answer.waits_for_transfer(self.timeout) => {
                }
                answered => break answered?,
            }
        };
        let result = messages::append_response_from_wire(&body, self.previous, self.last);
        result.ok_or_else(|| member.unreachable("unexpected answer"))
    }
}

/// Several unanswered appends. Their answers are taken in order.
pub(super) struct Appends<'s, S> {
    member: &'s MemberClient,
    option: RPCOption,
    /// Set with the first append.
    link: Option<Arc<Link>>,
    /// `None` after the end of the stream, or after an answer that was not a success.
    input: Option<S>,
    inflight: VecDeque<Inflight>,
    bytes: usize,
    /// The last entry that this stream has sent.
    last_sent: Option<Id>,
    /// The error of an append that could not be sent. The answers to the earlier ones come first,
    /// or the leader would send their entries again, into the same full queue.
    unsent: Option<RPCError<Types>>,
}

impl<'s, S> Appends<'s, S> {
    pub(super) fn new(member: &'s MemberClient, input: S, option: RPCOption) -> Self {
        Appends {
            link: None,
            option,
            member,
            input: Some(input),
            inflight: VecDeque::new(),
            bytes: 0,
            last_sent: None,
            unsent: None,
        }
    }
}

impl<S: Stream<Item = AppendEntriesRequest<Types>> + Unpin> Appends<'_, S> {
    pub(super) async fn next(&mut self) -> Option<Result<AppendResult<Types>, RPCError<Types>>> {
        loop {
            let room = self.inflight.len() < APPENDS_INFLIGHT_MAX
                && self.bytes < APPENDS_INFLIGHT_BYTES_MAX;
            let request = match (&mut self.input, self.inflight.front_mut()) {
                (Some(input), None) => input.next().await,
                (Some(input), Some(first)) if room => {
                    let answered = first.answered(self.member);
                    tokio::select! {
                        biased;
                        answered = answered => return Some(self.settle(answered)),
                        request = input.next() => request,
                    }
                }
                (_, Some(first)) => {
                    let answered = first.answered(self.member).await;
                    return Some(self.settle(answered));
                }
                (None, None) => return self.unsent.take().map(Err),
            };
            let Some(request) = request else {
                self.input = None;
                continue;
            };
            if let Err(error) = self.send(&request).await {
                (self.input, self.unsent) = (None, Some(error));
            }
        }
    }

    async fn send(&mut self, request: &AppendEntriesRequest<Types>) -> Result<(), RPCError<Types>> {
        let link = match &self.link {
            Some(link) => Arc::clone(link),
            None => {
                let link = self.member.link(&self.option).await?;
                Arc::clone(self.link.insert(link))
            }
        };
        let append = self.member.append_to_wire(request);
        if let Some(last) = request.entries.last() {
            self.last_sent = Some(last.log_id());
        } else if self.last_sent.is_some() && self.last_sent == request.prev_log_id {
            return (self.member).notify(&link, v1::group_request::Body::Append(append));
        }
        let bytes = prost::Message::encoded_len(&append);
        let transfer_s = (link.queued_raft_bytes() + bytes) / LINK_BYTES_PER_S_MIN;
        // The next heartbeat waits for this one, and a follower with a slow disk must get it.
        let timeout = match self.member.sends_heartbeats {
            true => self.option.hard_ttl(),
            false => APPEND_TIMEOUT + Duration::from_secs(transfer_s as u64),
        };
        let answer = self
            .member
            .request(&link, v1::group_request::Body::Append(append))?;
        self.bytes += bytes;
        self.inflight.push_back(Inflight {
            answer,
            vote: request.vote,
            previous: request.prev_log_id,
            last: request
                .entries
                .last()
                .map(|entry| entry.log_id())
                .or(request.prev_log_id),
            bytes,
            timeout,
        });
        Ok(())
    }

    /// Handles the answer to the first append. Returns the result for openraft.
    fn settle(
        &mut self,
        answered: Result<AppendResult<Types>, RPCError<Types>>,
    ) -> Result<AppendResult<Types>, RPCError<Types>> {
        let first = self.inflight.pop_front().expect("it was answered");
        self.bytes -= first.bytes;
        let member = self.member;
        let result = match answered {
            Ok(Err(AppendError::Conflict { log_id, .. }))
                if !member.may_revert_log(&log_id, &first.vote) =>
            {
                Err(member.unreachable("the node has lost log entries that it had confirmed"))
            }
            other => other,
        };
        if let Ok(Ok(last)) = &result {
            member.forks.lead();
            if let Some(last) = last {
                member.record_confirmed(last, &first.vote);
            }
        } else {
            self.end();
        }
        result
    }

    fn end(&mut self) {
        (self.input, self.unsent) = (None, None);
        self.inflight.clear();
        self.bytes = 0;
    }
}

#[cfg(test)]
mod tests {
    use futures::FutureExt as _;
    use parking_lot::Mutex;

    use super::super::tests::{absent_member, empty_append, option};
    use super::*;
    use crate::codec::messages::append_response_to_wire;
    use crate::transport::{FrameReader, Lane};

    #[tokio::test]
    async fn an_append_behind_those_of_other_groups_gets_the_time_that_they_take() {
        let folder = tempfile::tempdir().expect("a folder");
        let member = absent_member(&folder);
        let reader = FrameReader::new(tokio::io::empty(), Duration::MAX);
        let (link, _never_sending) = Link::open(reader, tokio::io::sink(), Arc::default());
        let of_others = v1::frame::Body::Notify(vec![0; APPENDS_INFLIGHT_BYTES_MAX].into());
        link.send_one_way(Lane::Raft, of_others).expect("queued");
        let input = futures::stream::iter([empty_append()]);
        let mut appends = Appends::new(&member, input, option());
        appends.link = Some(link);
        let longer = APPEND_TIMEOUT + Duration::from_millis(200);
        let ended = tokio::time::timeout(longer, appends.next()).await;
        assert!(ended.is_err(), "it has given up");
    }

    #[tokio::test]
    async fn a_node_that_has_just_led_does_not_lack_a_leader_when_it_refuses_another_one() {
        let folder = tempfile::tempdir().expect("a folder");
        let (member, refused) = (absent_member(&folder), empty_append().vote);
        assert!(member.forks.refuses(&refused, |_| true));
        assert!(member.forks.refused_leader().is_some());
        let input = futures::stream::iter([empty_append()]);
        let mut appends = Appends::new(&member, input, option());
        appends.link = Some(Link::simulated(Box::new(|_, answer| {
            let body = Some(append_response_to_wire(&Ok(None)));
            let success = v1::frame::Body::GroupResponse(v1::GroupResponse { body });
            answer.send(success).is_ok()
        })));
        assert!(matches!(appends.next().await, Some(Ok(Ok(_)))));
        assert_eq!(member.forks.refused_leader(), None);
        assert!(member.forks.refuses(&refused, |_| true));
        assert_eq!(member.forks.refused_leader(), None);
        assert!(!member.forks.has_followed_lately(), "it may be dropped");
    }

    #[tokio::test]
    async fn the_appends_before_one_that_finds_the_queue_full_get_their_answers() {
        let folder = tempfile::tempdir().expect("a folder");
        let member = absent_member(&folder);
        let input = futures::stream::iter([empty_append(), empty_append(), empty_append()]);
        let mut appends = Appends::new(&member, input, option());
        let queued = Arc::new(Mutex::new(None));
        let queue = Arc::clone(&queued);
        appends.link = Some(Link::simulated(Box::new(move |_, answer| {
            let mut queue = queue.lock();
            queue.is_none() && queue.replace(answer).is_none()
        })));
        assert!(appends.next().now_or_never().is_none(), "it has given up");
        let body = Some(append_response_to_wire(&Ok(None)));
        let answer = v1::frame::Body::GroupResponse(v1::GroupResponse { body });
        let first = queued.lock().take().expect("one append is queued");
        first.send(answer).expect("it is awaited");
        assert!(matches!(appends.next().await, Some(Ok(Ok(_)))));
        assert!(matches!(appends.next().await, Some(Err(_))));
        assert!(appends.next().await.is_none());
    }

    #[tokio::test]
    async fn only_an_empty_append_that_follows_entries_needs_no_answer() {
        let folder = tempfile::tempdir().expect("a folder");
        let member = absent_member(&folder);
        let [before, last] = [4, 5].map(|index| {
            crate::codec::id_from_disk(&v1::LogId {
                index,
                ..Default::default()
            })
        });
        let after = |previous| AppendEntriesRequest {
            prev_log_id: Some(previous),
            ..empty_append()
        };
        let mut with_entry = after(before);
        with_entry
            .entries
            .push(crate::codec::ConsensusEntry::new_blank(last));
        let input = futures::stream::iter([after(before), with_entry, after(last)]);
        let mut appends = Appends::new(&member, input, option());
        let (sent, are_awaited) = std::sync::mpsc::channel();
        appends.link = Some(Link::simulated(Box::new(move |_, answer| {
            let body = Some(append_response_to_wire(&Ok(None)));
            let success = v1::frame::Body::GroupResponse(v1::GroupResponse { body });
            sent.send(answer.send(success).is_ok()).is_ok()
        })));
        for matched in [before, last] {
            assert!(matches!(appends.next().await, Some(Ok(Ok(Some(id)))) if id == matched));
        }
        assert!(appends.next().await.is_none(), "a notice has no result");
        assert_eq!(Vec::from_iter(are_awaited.try_iter()), [true, true, false]);
    }

    #[tokio::test]
    async fn an_unanswered_heartbeat_makes_way_for_the_next_one() {
        let folder = tempfile::tempdir().expect("a folder");
        let mut member = absent_member(&folder);
        member.sends_heartbeats = true;
        let mut appends = Appends::new(&member, futures::stream::iter([empty_append()]), option());
        let (sent, _unanswered) = std::sync::mpsc::channel();
        appends.link = Some(Link::simulated(Box::new(move |_, it| {
            sent.send(it).is_ok()
        })));
        let ended = tokio::time::timeout(APPEND_TIMEOUT / 2, appends.next()).await;
        assert!(matches!(ended, Ok(Some(Err(_)))));
    }
}
