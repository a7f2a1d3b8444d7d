//! Collects the rows of sessions for the nodes that have no replica of this shard.
//!
//! `apply ─► **excerpt streams** ─► pages`. The streams are only in the memory of the replica that
//! is asked, and change no result of `apply`. A node whose stream is gone begins a new one.

use std::collections::{BTreeMap, BTreeSet, VecDeque};

use bytes::Bytes;
use meridian_proto::cluster::v1::{ExcerptPage, ExcerptQuery, ExcerptRow, excerpt_row::Content};
use prost::Message as _;

use super::ShardState;
use crate::effect::{Effect, Reply};
use crate::session::{SessionRow, StoredSession, classify};
use crate::store::Writes;
use crate::{keys, log};

/// A page ends with the row that reaches this size.
const PAGE_BYTES_MAX: usize = 1 << 20;
/// Sessions that are looked at under one lock.
const PAGE_SESSIONS_MAX: usize = 2048;
/// A stream ends if so many bytes are written before its node has a whole state again. That also
/// limits the pages that the node collects.
const UNSHOWN_BYTES_MAX: usize = 64 << 20;
/// It also ends if its node does not ask for this time.
const UNASKED_MS_MAX: i64 = 30_000;

/// The changes that wait for a node.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ExcerptNews {
    /// There are none.
    Nothing,
    /// Only headings and cursors, for which no client waits.
    Headings,
    /// Rows of the sessions in the excerpt.
    Rows,
}

/// The streams, by node.
pub(super) type ExcerptStreams = BTreeMap<u64, ExcerptStream>;

#[derive(Default)]
pub(super) struct ExcerptStream {
    id: u64,
    next_page: u64,
    /// See [`ExcerptPage::shards`].
    shards: u64,
    /// The sessions whose rows the node gets.
    members: BTreeSet<String>,
    /// The sessions that may have to join or leave `members`, or have another heading.
    changed: BTreeSet<String>,
    rows: VecDeque<ExcerptRow>,
    bytes: usize,
    is_urgent: bool,
    sent_cursors: log::ShardMeta,
    /// The time of the first command after the last page.
    unasked_since_ms: Option<i64>,
    /// The bytes that commands have added since the last whole state.
    unshown_bytes: usize,
}

impl ExcerptStream {
    fn push(&mut self, row: ExcerptRow) {
        self.bytes += row.encoded_len();
        self.rows.push_back(row);
    }

    fn is_asked_by(&self, query: &ExcerptQuery) -> bool {
        self.id == query.stream && Some(self.next_page) == query.page
    }
}

impl ShardState {
    /// Begins the stream that `query` names, unless it has begun.
    pub fn begin_excerpt(&mut self, query: &ExcerptQuery) {
        let known = self.excerpt_streams.get(&query.node);
        if query.page == Some(0) && known.is_none_or(|known| known.id != query.stream) {
            let mut stream = ExcerptStream {
                id: query.stream,
                ..Default::default()
            };
            self.sessions.common_rows().for_each(|row| stream.push(row));
            self.excerpt_streams.insert(query.node, stream);
        }
    }

    /// Fills the page that `query` asks for. Returns `None` if its stream has ended. `is_local`:
    /// whether a filter has all its topics in this shard, by a map with so many `shards`.
    pub fn prepare_excerpt(
        &mut self,
        query: &ExcerptQuery,
        shards: u64,
        is_local: impl Fn(&str) -> bool,
    ) -> Option<ExcerptNews> {
        let cursors = self.session_cursors();
        let stream =
            (self.excerpt_streams.get_mut(&query.node)).filter(|it| it.is_asked_by(query))?;
        if std::mem::replace(&mut stream.shards, shards) != shards {
            (stream.changed).extend(self.sessions.iter().map(|it| it.record.client_id.clone()));
            stream.is_urgent = true;
        }
        for _ in 0..PAGE_SESSIONS_MAX {
            let has_room = stream.bytes < PAGE_BYTES_MAX;
            let Some(client_id) = has_room.then(|| stream.changed.pop_first()).flatten() else {
                break;
            };
            match self.sessions.get(&client_id) {
                Some(session) if is_needed(session, query.node, &self.shard, &is_local) => {
                    if stream.members.insert(client_id) {
                        session.rows().into_iter().for_each(|row| stream.push(row));
                        stream.is_urgent = true;
                    }
                }
                other => {
                    stream.members.remove(&client_id);
                    stream.push(ExcerptRow {
                        key: keys::named(keys::SESSION, &client_id).into(),
                        content: other.map(|session| Content::Heading(session.heading())),
                    });
                }
            }
        }
        Some(if stream.is_urgent || !stream.changed.is_empty() {
            ExcerptNews::Rows
        } else if stream.rows.is_empty() && stream.sent_cursors == cursors {
            ExcerptNews::Nothing
        } else {
            ExcerptNews::Headings
        })
    }

    /// Takes the page that [`ShardState::prepare_excerpt`] has filled. The caller sets its indexes.
    pub fn take_excerpt(&mut self, query: &ExcerptQuery) -> Option<ExcerptPage> {
        let cursors = self.session_cursors();
        let stream =
            (self.excerpt_streams.get_mut(&query.node)).filter(|it| it.is_asked_by(query))?;
        let mut page = ExcerptPage {
            shards: stream.shards,
            ..Default::default()
        };
        let before = stream.bytes;
        while before - stream.bytes < PAGE_BYTES_MAX
            && let Some(row) = stream.rows.pop_front()
        {
            stream.bytes -= row.encoded_len();
            page.rows.push(row);
        }
        stream.next_page += 1;
        stream.unasked_since_ms = None;
        stream.is_urgent = !stream.rows.is_empty() || !stream.changed.is_empty();
        if !stream.is_urgent {
            stream.unshown_bytes = 0;
            stream.rows.shrink_to_fit();
            stream.sent_cursors.clone_from(&cursors);
            page.cursors = Some(cursors);
        }
        Some(page)
    }

    /// Carries out a command, and copies the rows that it writes into the streams.
    pub(super) fn carry_out_for_streams(
        &mut self,
        body: log::command::Body,
        writes: &mut dyn Writes,
        effects: &mut Vec<Effect>,
    ) -> Reply {
        let streams = std::mem::take(&mut self.excerpt_streams);
        let mut streamed = StreamedWrites { writes, streams };
        let reply = self.carry_out(body, &mut streamed, effects);
        streamed.streams.retain(|_, stream| {
            let unasked_ms = self.now_ms - *stream.unasked_since_ms.get_or_insert(self.now_ms);
            unasked_ms < UNASKED_MS_MAX && stream.unshown_bytes < UNSHOWN_BYTES_MAX
        });
        self.excerpt_streams = streamed.streams;
        effects.push(Effect::ExcerptsDue);
        reply
    }
}

/// Whether `node` needs the whole session: it serves the client, or it may lead another shard that
/// has messages for the session, or it may choose among the members of a shared subscription.
fn is_needed(
    session: &StoredSession,
    node: u64,
    home: &str,
    is_local: impl Fn(&str) -> bool,
) -> bool {
    let reaches_out = |it: &log::Subscription| {
        let is_queued = it.options.is_some_and(|options| options.qos > 0);
        it.filter.starts_with("$share/") || is_queued && !is_local(&it.filter)
    };
    let record = &session.record;
    record.connected && record.node == node
        || !record.replays.is_empty()
        || session.refs.sources().any(|source| source != home)
        || session.subscriptions().any(reaches_out)
}

struct StreamedWrites<'a> {
    writes: &'a mut dyn Writes,
    streams: ExcerptStreams,
}

impl StreamedWrites<'_> {
    fn copy(&mut self, key: &[u8], value: Option<&[u8]>) {
        use SessionRow::{Orphans, Record, Refs, Subscription, Will};
        let Some((client_id, kind)) = classify(key) else {
            return;
        };
        let mut row = None;
        for stream in self.streams.values_mut() {
            if matches!(kind, Record | Subscription(_) | Refs(_)) {
                stream.changed.insert(client_id.to_owned());
            }
            if matches!(kind, Orphans(_) | Will(_)) || stream.members.contains(client_id) {
                let row = row.get_or_insert_with(|| ExcerptRow {
                    key: Bytes::copy_from_slice(key),
                    content: value.map(|value| Content::Value(Bytes::copy_from_slice(value))),
                });
                stream.unshown_bytes += row.encoded_len();
                stream.is_urgent = true;
                stream.push(row.clone());
            }
        }
    }
}

impl Writes for StreamedWrites<'_> {
    fn put(&mut self, key: &[u8], value: &[u8]) {
        self.copy(key, Some(value));
        self.writes.put(key, value);
    }

    fn delete(&mut self, key: &[u8]) {
        self.copy(key, None);
        self.writes.delete(key);
    }

    fn delete_range(&mut self, from: &[u8], to: &[u8]) {
        debug_assert!(classify(from).is_none(), "an excerpt would keep these rows");
        self.writes.delete_range(from, to);
    }

    fn append_event(&mut self, offset: u64, record: &[u8]) {
        self.writes.append_event(offset, record);
    }

    fn purge_events_below(&mut self, offset: u64) {
        self.writes.purge_events_below(offset);
    }

    fn attach(&mut self, key: &[u8], id: &str, value: Bytes) {
        self.writes.attach(key, id, value);
    }

    fn detach(&mut self, key: &[u8]) {
        self.writes.detach(key);
    }

    fn put_section(&mut self, prefix: &[u8], version: u64, bytes: u64) {
        self.writes.put_section(prefix, version, bytes);
    }

    fn end_section(&mut self, prefix: &[u8]) {
        self.writes.end_section(prefix);
    }
}
