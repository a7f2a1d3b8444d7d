//! Sends log entries to a member, several messages before the first is answered.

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
        });
        Ok(())
    }

    /// Handles the answer to the first append.
    fn settle(
        &mut self,
        answered: Result<AppendEntriesResponse<Types>, RPCError<Types>>,
    ) -> Result<StreamAppendResult<Types>, RPCError<Types>> {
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
}
