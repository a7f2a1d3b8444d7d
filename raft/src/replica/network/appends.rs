//! Sends log entries to a member, several messages before the first is answered.
//!
//! An append that follows entries and has none is a *commit notice*. It gets no answer, which would
//! only repeat that for the entries. If it is lost, the next heartbeat has the same news.
//!
//! openraft takes the answer for the entries as one for their notices, too, and begins the leader's
//! lease at the last notice. An answer that was long on its way could so renew the lease of a
//! deposed leader. A late notice therefore gets its own answer, and only that one counts.

use std::collections::VecDeque;
use std::sync::Arc;
use std::time::Duration;

use futures::{Stream, StreamExt as _};
use meridian_proto::raft::v1;
use openraft::alias::VoteOf;
use openraft::entry::RaftEntry as _;
use openraft::error::RPCError;
use openraft::network::RPCOption;
use openraft::raft::{AppendEntriesRequest, AppendEntriesResponse, StreamAppendResult};

use super::MemberClient;
use crate::codec::{Id, Types};
use crate::runtime::Instant;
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
/// A commit notice is late if the append before it has been unanswered for so long. A lease can
/// begin too late by this time, so it must be that much shorter than the promise of the followers.
const NOTICE_DELAY_MAX: Duration = Duration::from_millis(100);

/// An append without an answer so far.
struct Inflight {
    answer: PendingAnswer,
    vote: VoteOf<Types>,
    previous: Option<Id>,
    last: Option<Id>,
    bytes: usize,
    timeout: Duration,
    sent: Instant,
    /// A late commit notice follows, so openraft must not learn of the success of this append.
    is_superseded: bool,
}

impl Inflight {
    /// Waits for the answer. The time begins again while a long message is crossing a slow link.
    async fn answered(
        &mut self,
        member: &MemberClient,
    ) -> Result<AppendEntriesResponse<Types>, RPCError<Types>> {
        loop {
            let answered = member.appended(&mut self.answer, self.timeout).await;
            if answered.is_ok() || !self.answer.waits_for_transfer(self.timeout) {
                return answered;
            }
        }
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
    pub(super) async fn next(
        &mut self,
    ) -> Option<Result<StreamAppendResult<Types>, RPCError<Types>>> {
        loop {
            let room = self.inflight.len() < APPENDS_INFLIGHT_MAX
                && self.bytes < APPENDS_INFLIGHT_BYTES_MAX;
            let request = match (&mut self.input, self.inflight.front_mut()) {
                (Some(input), None) => input.next().await,
                (Some(input), Some(first)) if room => {
                    let answered = first.answered(self.member);
                    tokio::select! {
                        biased;
                        answered = answered => match self.settle(answered) {
                            Some(result) => return Some(result),
                            None => continue,
                        },
                        request = input.next() => request,
                    }
                }
                (_, Some(first)) => {
                    let answered = first.answered(self.member).await;
                    match self.settle(answered) {
                        Some(result) => return Some(result),
                        None => continue,
                    }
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
            match self.inflight.back_mut() {
                Some(before) if before.sent.elapsed() >= NOTICE_DELAY_MAX => {
                    before.is_superseded = true
                }
                _ => return (self.member).notify(&link, v1::group_request::Body::Append(append)),
            }
        }
        let bytes = prost::Message::encoded_len(&append);
        let transfer_s = (link.queued_raft_bytes() + bytes) / LINK_BYTES_PER_S_MIN;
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
            timeout: APPEND_TIMEOUT + Duration::from_secs(transfer_s as u64),
            sent: Instant::now(),
            is_superseded: false,
        });
        Ok(())
    }

    /// Handles the answer to the first append. Returns the result for openraft, if it gets one.
    fn settle(
        &mut self,
        answered: Result<AppendEntriesResponse<Types>, RPCError<Types>>,
    ) -> Option<Result<StreamAppendResult<Types>, RPCError<Types>>> {
        let first = self.inflight.pop_front().expect("it was answered");
        self.bytes -= first.bytes;
        let member = self.member;
        let result = answered.and_then(|answered| {
            match (&answered, &first.previous, &first.last) {
                (AppendEntriesResponse::Conflict, None, _) => {
                    return Err(member.unreachable("the node cannot append the first entry"));
                }
                (AppendEntriesResponse::Conflict, Some(previous), _)
                    if !member.may_revert_log(previous, &first.vote) =>
                {
                    return Err(
                        member.unreachable("the node has lost log entries that it had confirmed")
                    );
                }
                (AppendEntriesResponse::Success, _, Some(last)) => {
                    member.record_confirmed(last, &first.vote);
                }
                _ => {}
            }
            Ok(answered.into_stream_result(first.previous, first.last))
        });
        if !matches!(result, Ok(Ok(_))) {
            self.end();
        } else if first.is_superseded {
            return None;
        }
        Some(result)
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
            let body = Some(append_response_to_wire(&AppendEntriesResponse::Success));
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
        let body = Some(append_response_to_wire(&AppendEntriesResponse::Success));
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
            let body = Some(append_response_to_wire(&AppendEntriesResponse::Success));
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
    async fn an_old_answer_does_not_confirm_the_leader_at_the_time_of_a_later_notice() {
        let folder = tempfile::tempdir().expect("a folder");
        let member = absent_member(&folder);
        let last = crate::codec::id_from_disk(&v1::LogId::default());
        for still_follows in [false, true] {
            let (input, requests) = futures::channel::mpsc::unbounded();
            let mut appends = Appends::new(&member, requests, option());
            let (sent, answers) = std::sync::mpsc::channel();
            appends.link = Some(Link::simulated(Box::new(move |_, it| {
                sent.send(it).is_ok()
            })));
            let answer = |response| {
                let body = Some(append_response_to_wire(&response));
                let body = v1::frame::Body::GroupResponse(v1::GroupResponse { body });
                answers
                    .try_recv()
                    .unwrap()
                    .send(body)
                    .expect("it is awaited");
            };
            let (mut with_entry, mut notice) = (empty_append(), empty_append());
            with_entry.entries = vec![crate::codec::ConsensusEntry::new_blank(last)];
            notice.prev_log_id = Some(last);
            input.unbounded_send(with_entry).unwrap();
            assert!(appends.next().now_or_never().is_none());
            tokio::time::sleep(NOTICE_DELAY_MAX).await;
            input.unbounded_send(notice).unwrap();
            assert!(appends.next().now_or_never().is_none());
            answer(AppendEntriesResponse::Success);
            assert!(
                appends.next().now_or_never().is_none(),
                "the lease is renewed"
            );
            answer(match still_follows {
                true => AppendEntriesResponse::Success,
                false => AppendEntriesResponse::HigherVote(empty_append().vote),
            });
            let result = appends.next().await.unwrap().unwrap();
            assert_eq!(result.ok(), still_follows.then_some(Some(last)));
        }
    }
}
