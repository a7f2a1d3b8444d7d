//! Converts the messages between members of a group (`node.proto`).

use std::io;

use meridian_proto::raft::v1;
use openraft::alias::VoteOf;
use openraft::raft::{
    AppendEntriesRequest, AppendError, AppendResult, TransferLeaderRequest, VoteRequest,
    VoteResponse,
};

use super::{
    Id, Types, entry_from_disk, entry_to_disk, id_from_disk, id_to_disk, vote_from_disk,
    vote_to_disk,
};

fn invalid(reason: &str) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, reason)
}

fn lacking() -> io::Error {
    invalid("a Raft message has no vote")
}

pub(crate) fn append_to_wire(request: &AppendEntriesRequest<Types>) -> v1::Append {
    v1::Append {
        vote: Some(vote_to_disk(&request.vote)),
        previous: request.prev_log_id.as_ref().map(id_to_disk),
        entries: request.entries.iter().map(entry_to_disk).collect(),
        committed: request.leader_commit.as_ref().map(id_to_disk),
        history: None,
    }
}

pub(crate) fn append_from_wire(append: v1::Append) -> io::Result<AppendEntriesRequest<Types>> {
    let entries: Vec<_> = append
        .entries
        .into_iter()
        .map(entry_from_disk)
        .collect::<io::Result<_>>()?;
    let vote = append.vote.as_ref().ok_or_else(lacking)?;
    if !vote.committed {
        return Err(invalid(
            "the sender of log entries is not an elected leader",
        ));
    }
    let mut last = append.previous.as_ref().map(|id| id.index);
    for entry in &entries {
        let index = entry.log_id.index();
        // The very first entry has index 0.
        if last.map_or(Some(0), |last| last.checked_add(1)) != Some(index) {
            return Err(invalid("the log entries of a message are not consecutive"));
        }
        last = Some(index);
    }
    Ok(AppendEntriesRequest {
        vote: vote_from_disk(vote),
        prev_log_id: append.previous.as_ref().map(id_from_disk),
        entries,
        leader_commit: append.committed.as_ref().map(id_from_disk),
    })
}

pub(crate) fn append_response_to_wire(result: &AppendResult<Types>) -> v1::group_response::Body {
    match result {
        Ok(_) => v1::group_response::Body::Appended(true),
        Err(AppendError::Conflict { .. }) => v1::group_response::Body::Conflict(true),
        Err(AppendError::HigherVote(vote)) => {
            v1::group_response::Body::HigherVote(vote_to_disk(vote))
        }
    }
}

/// The answer to an append that follows `previous` and ends with `last`. Returns `None` if `body`
/// does not fit this request.
pub(crate) fn append_response_from_wire(
    body: &v1::group_response::Body,
    previous: Option<Id>,
    last: Option<Id>,
) -> Option<AppendResult<Types>> {
    match body {
        v1::group_response::Body::Appended(_) => Some(Ok(last)),
        v1::group_response::Body::Conflict(_) => {
            previous.map(|log_id| Err(AppendError::Conflict { log_id, hint: None }))
        }
        v1::group_response::Body::HigherVote(vote) => {
            Some(Err(AppendError::HigherVote(vote_from_disk(vote))))
        }
        _ => None,
    }
}

pub(crate) fn vote_request_to_wire(request: &VoteRequest<Types>) -> v1::Ballot {
    v1::Ballot {
        vote: Some(vote_to_disk(&request.vote)),
        last: request.last_log_id.as_ref().map(id_to_disk),
        transfer: request.leadership_transfer_from.is_some(),
        history: None,
    }
}

/// `own` is the vote of this node. A ballot does not name the leader that has handed over to its
/// candidate. That leader had the term before, so a late ballot ends no lease of a later term.
pub(crate) fn vote_request_from_wire(
    ballot: &v1::Ballot,
    own: Option<VoteOf<Types>>,
) -> io::Result<VoteRequest<Types>> {
    let vote = ballot.vote.as_ref().ok_or_else(lacking)?;
    let is_predecessor = |own: &VoteOf<Types>| {
        ballot.transfer && vote.term.checked_sub(1) == Some(vote_to_disk(own).term)
    };
    Ok(VoteRequest {
        vote: vote_from_disk(vote),
        last_log_id: ballot.last.as_ref().map(id_from_disk),
        leadership_transfer_from: own.filter(is_predecessor),
    })
}

pub(crate) fn vote_response_to_wire(response: &VoteResponse<Types>) -> v1::BallotAnswer {
    v1::BallotAnswer {
        vote: Some(vote_to_disk(&response.vote)),
        granted: response.vote_granted,
        last: response.last_log_id.as_ref().map(id_to_disk),
    }
}

pub(crate) fn vote_response_from_wire(
    answer: &v1::BallotAnswer,
) -> io::Result<VoteResponse<Types>> {
    Ok(VoteResponse {
        vote: vote_from_disk(answer.vote.as_ref().ok_or_else(lacking)?),
        vote_granted: answer.granted,
        last_log_id: answer.last.as_ref().map(id_from_disk),
    })
}

pub(crate) fn transfer_to_wire(request: &TransferLeaderRequest<Types>) -> v1::TransferLeader {
    v1::TransferLeader {
        from: Some(vote_to_disk(request.from_leader())),
        to: *request.to_node_id(),
        last: request.last_log_id().map(id_to_disk),
    }
}

pub(crate) fn transfer_from_wire(
    transfer: &v1::TransferLeader,
) -> io::Result<TransferLeaderRequest<Types>> {
    let from = vote_from_disk(transfer.from.as_ref().ok_or_else(lacking)?);
    let last = transfer.last.as_ref().map(id_from_disk);
    Ok(TransferLeaderRequest::new(from, transfer.to, last))
}

#[cfg(test)]
mod tests {
    use super::*;

    fn append(committed: bool, previous: Option<u64>, indexes: &[u64]) -> v1::Append {
        let id = |index| v1::LogId {
            term: 1,
            node: 1,
            index,
        };
        let entry = |index: &u64| v1::Entry {
            log_id: Some(id(*index)),
            payload: Some(v1::entry::Payload::Blank(true)),
        };
        v1::Append {
            vote: Some(v1::Vote {
                term: 1,
                node: 1,
                committed,
            }),
            previous: previous.map(id),
            history: None,
            entries: indexes.iter().map(entry).collect(),
            committed: None,
        }
    }

    #[test]
    fn entries_are_taken_from_a_leader_only_and_without_a_gap() {
        let takes = |append| append_from_wire(append).is_ok();
        assert!(takes(append(true, None, &[0, 1, 2])));
        assert!(takes(append(true, Some(6), &[7, 8])));
        assert!(takes(append(true, Some(u64::MAX), &[])));
        assert!(!takes(append(false, Some(6), &[7])), "of a mere candidate");
        assert!(!takes(append(true, Some(6), &[8])));
        assert!(!takes(append(true, None, &[5])), "behind nothing");
        assert!(!takes(append(true, Some(6), &[7, 7])));
        assert!(!takes(append(true, Some(u64::MAX), &[0])));
    }

    #[test]
    fn only_the_successor_of_the_own_leader_may_end_its_lease() {
        let vote = |term, committed| v1::Vote {
            term,
            node: 1,
            committed,
        };
        let own = Some(vote_from_disk(&vote(4, true)));
        let authority = |term, transfer| {
            let ballot = v1::Ballot {
                vote: Some(vote(term, false)),
                transfer,
                ..Default::default()
            };
            vote_request_from_wire(&ballot, own)
                .unwrap()
                .leadership_transfer_from
        };
        assert_eq!(authority(5, true), own);
        assert_eq!(
            [authority(5, false), authority(4, true), authority(0, true)],
            [None; 3]
        );
    }
}
