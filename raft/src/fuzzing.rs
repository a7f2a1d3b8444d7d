//! Decoding of bytes from another node or from the disk, for the targets in `fuzz/` only.

use std::io;
use std::path::Path;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt as _;
use meridian_proto::raft::v1;
use meridian_proto::raft::v1::frame::Body;
use meridian_proto::raft::v1::group_request::Body as Request;
use meridian_proto::raft::v1::group_response::Body as Response;
use tokio::io::AsyncRead;

use crate::codec::{self, messages};
use crate::stored_log::LogReader as _;
use crate::transport::frame::{self, FRAME_BYTES_MAX, FrameReader};
use crate::transport::{NodeIdentity, hello};
use crate::versions::Versions;

/// Each frame after decoding and encoding it again, or the reason for its rejection; and the error
/// that ended the stream, if any.
pub type ReceivedFrames = (Vec<Result<v1::Frame, String>>, Option<String>);

/// Reads a stream that is always ready. It starts with a Hello, or with a Welcome if this node has
/// `dialled`.
pub fn read_frames(stream: impl AsyncRead + Unpin, dialled: bool) -> ReceivedFrames {
    let mut frames = Vec::new();
    let ended = read(stream, dialled, &mut frames).now_or_never();
    (frames, ended.expect("the stream is always ready").err())
}

/// Encodes a frame as the transport sends it.
#[must_use]
pub fn write(frame: &v1::Frame) -> Bytes {
    frame::encode(frame)
}

/// Checks a whole snapshot file and returns its header.
///
/// # Errors
/// The first fault in the file.
pub fn verify_snapshot(path: &Path) -> io::Result<v1::Applied> {
    crate::replica::snapshot::verify(path)
}

/// The group, the index and the value of each entry.
pub type LogEntries = Vec<(String, u64, Bytes)>;

/// Reads the log files in `folder` as a start does. `None` if they are refused.
///
/// # Panics
/// If an entry of accepted files cannot be read.
#[must_use]
pub fn read_log_files(folder: &Path) -> Option<LogEntries> {
    let files = crate::log_files::recover(folder).ok()?.files;
    let mut entries = Vec::new();
    for group in files.groups().expect("they are in memory") {
        let read = files.entries(&group, 0..u64::MAX, usize::MAX, &mut |entry| {
            entries.push((group.clone(), entry.index, entry.value));
            Ok(true)
        });
        read.expect("the files were accepted");
    }
    Some(entries)
}

async fn read(
    stream: impl AsyncRead + Unpin,
    dialled: bool,
    frames: &mut Vec<Result<v1::Frame, String>>,
) -> Result<(), String> {
    let own = NodeIdentity {
        cluster: "a".to_owned(),
        node: 1,
        run: 1,
        versions: Versions::default(),
    };
    let mut reader = FrameReader::new(stream, Duration::MAX);
    if dialled {
        let met = hello::dial(&own, 2, false, &mut reader, &mut tokio::io::sink()).await;
        met.map_err(|error| error.to_string())?;
    } else {
        let hello = hello::receive(&mut reader).await;
        let hello = hello.map_err(|error| error.to_string())?;
        if let Some(objection) = hello::objection(&own, &hello) {
            return Err(objection);
        }
    }
    loop {
        let next = reader.next::<v1::Frame>(FRAME_BYTES_MAX).await;
        let Some(frame) = next.map_err(|error| error.to_string())? else {
            return Ok(());
        };
        frames.push(understood(frame).map_err(|error| error.to_string()));
    }
}

/// Converts a frame to the types of openraft and back.
fn understood(mut frame: v1::Frame) -> io::Result<v1::Frame> {
    match &mut frame.body {
        Some(Body::GroupRequest(of)) => of.body = of.body.take().map(asked).transpose()?,
        Some(Body::GroupResponse(of)) => of.body = of.body.take().map(answered).transpose()?,
        _ => {}
    }
    Ok(frame)
}

/// Converts a request as a follower reads it.
fn asked(request: Request) -> io::Result<Request> {
    let ballot = |ballot: &v1::Ballot| {
        // The follower of the leader that can have handed over.
        let own = ballot.vote.map(|vote| v1::Vote {
            term: vote.term.saturating_sub(1),
            ..vote
        });
        let read =
            messages::vote_request_from_wire(ballot, own.as_ref().map(codec::vote_from_disk))?;
        io::Result::Ok(messages::vote_request_to_wire(&read))
    };
    Ok(match request {
        Request::Append(append) => {
            let read = messages::append_from_wire(append)?;
            Request::Append(messages::append_to_wire(&read))
        }
        Request::Vote(vote) => Request::Vote(ballot(&vote)?),
        Request::PreVote(vote) => Request::PreVote(ballot(&vote)?),
        Request::TransferLeader(transfer) => {
            let read = messages::transfer_from_wire(&transfer)?;
            Request::TransferLeader(messages::transfer_to_wire(&read))
        }
        Request::SnapshotBegin(mut begin) => {
            if let Some(applied) = &mut begin.applied {
                let (last, membership) = codec::applied_from_disk(applied)?;
                *applied = codec::applied_to_disk(last.as_ref(), &membership);
            }
            Request::SnapshotBegin(begin)
        }
        // The rows are read from the file: see `verify_snapshot`.
        other => other,
    })
}

/// Converts a response as a leader or a candidate reads it.
fn answered(response: Response) -> io::Result<Response> {
    let previous = Some(codec::id_from_disk(&v1::LogId::default()));
    if let Some(appended) = messages::append_response_from_wire(&response, previous, previous) {
        return Ok(messages::append_response_to_wire(&appended));
    }
    Ok(match response {
        Response::Ballot(answer) => {
            let read = messages::vote_response_from_wire(&answer)?;
            Response::Ballot(messages::vote_response_to_wire(&read))
        }
        Response::SnapshotInstalled(vote) => {
            Response::SnapshotInstalled(codec::vote_to_disk(&codec::vote_from_disk(&vote)))
        }
        other => other,
    })
}
