//! The planted defects of light nodes. They change the messages that such a node gets, so that it
//! acts as a node with the defect would.

use std::collections::BTreeMap;

use bytes::Bytes;
use meridian_proto::cluster::v1::{self, command_answer, notice, reply, request};
use parking_lot::Mutex;
use prost::Message as _;

use crate::defect::Defect;

/// The names of the questions for the next events, and for the end of the event log.
pub(super) const FOLLOW: &str = "follow";
const LOG_ENDS: &str = "log_ends";

/// The question in `request`, if it is one.
pub(super) fn question(request: &Bytes) -> Option<v1::Ask> {
    match v1::Request::decode(request.clone()).ok()?.body? {
        request::Body::Ask(ask) => Some(ask),
        _ => None,
    }
}

/// See the module.
pub(super) struct Tampering {
    defect: Defect,
    /// The source that has last sent events, by follower and shard.
    sources: Mutex<BTreeMap<(u64, String), u64>>,
}

impl Tampering {
    pub(super) fn new(defect: Defect) -> Self {
        Tampering {
            defect,
            sources: Mutex::default(),
        }
    }

    /// The reply of `node` to the `request` of `asker`, if the defect changes it.
    pub(super) fn reply(
        &self,
        (asker, node): (u64, u64),
        request: &Bytes,
        reply: &Bytes,
    ) -> Option<Bytes> {
        let body = match (self.defect, v1::Reply::decode(reply.clone()).ok()?.body?) {
            (Defect::CountsReturnedAsDone, reply::Body::Answers(mut answers)) => {
                let is_returned =
                    |reply: &_| matches!(reply, Some(command_answer::Reply::Moved(_)));
                answers.others.retain(|other| !is_returned(&other.reply));
                answers.may_have_returned = false;
                reply::Body::Answers(answers)
            }
            (Defect::ContinuesAtEnd, reply::Body::Answer(answer)) => {
                let ask = question(request).filter(|ask| ask.question == FOLLOW)?;
                let former = self.sources.lock().insert((asker, ask.shard), node);
                former.filter(|former| *former != node)?;
                let mut answer = v1::FollowAnswer::decode(answer).ok()?;
                answer.events.clear();
                reply::Body::Answer(answer.encode_to_vec().into())
            }
            (Defect::PlacesRouteEarly, reply::Body::Answer(answer)) => {
                question(request).filter(|ask| ask.question == LOG_ENDS)?;
                let mut answer = v1::LogEndsAnswer::decode(answer).ok()?;
                answer.next = answer.first;
                reply::Body::Answer(answer.encode_to_vec().into())
            }
            _ => return None,
        };
        Some(v1::Reply { body: Some(body) }.encode_to_vec().into())
    }

    /// The one-way message `notice`, if the defect changes it.
    pub(super) fn notice(&self, notice: &Bytes) -> Option<Bytes> {
        if self.defect != Defect::ReportsSealEarly {
            return None;
        }
        let mut notice = v1::Notice::decode(notice.clone()).ok()?;
        let Some(notice::Body::ShardReports(reports)) = &mut notice.body else {
            return None;
        };
        // The node shows an outline when it has read the events below this offset.
        for report in &mut reports.reports {
            report.outline.as_mut()?.next_offset = 0;
        }
        Some(notice.encode_to_vec().into())
    }
}
