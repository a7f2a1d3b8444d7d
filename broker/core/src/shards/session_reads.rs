//! Reads any session of a shard, also one that the excerpt of this node lacks.
//!
//! `HTTP API, commands, removal ─► **session reads** ─► a replica`.

use std::collections::BTreeMap;
use std::ops::ControlFlow;

use bytes::Bytes;
use meridian_proto::cluster::v1;
use meridian_shard::{Offset, ShardState, StoredSession};
use prost::Message as _;

use super::{Question, Respondent, Shard, Shards, Unanswered};

/// An answer ends with the session that reaches this size.
const ANSWER_BYTES_MAX: usize = 1 << 20;
/// Sessions that are visited while the state of their shard is locked.
const VISITED_MAX: usize = 1000;

pub(super) struct SummariesQuestion;

impl Question for SummariesQuestion {
    const NAME: &'static str = "session_summaries";
    type Query = v1::SessionSummariesQuery;
    type Answer = v1::SessionSummaries;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let (mut answer, mut bytes) = (v1::SessionSummaries::default(), 0);
        for client_id in &query.client_ids {
            answer.looked_at += 1;
            if let Some(session) = shard.answering_replica()?.session(client_id) {
                let summary = summarize(session, query.correlation_data.as_deref());
                bytes += summary.encoded_len();
                answer.sessions.push(summary);
            }
            if bytes >= ANSWER_BYTES_MAX {
                break;
            }
        }
        Ok(answer)
    }
}

fn summarize(session: &StoredSession, correlation_data: Option<&[u8]>) -> v1::SessionSummary {
    let places = correlation_data.into_iter().flat_map(|wanted| {
        session.queue.iter().filter_map(move |(seq, entry)| {
            let message = entry.queued.as_ref()?.message.as_ref()?;
            (message.correlation_data.as_deref()? == wanted).then_some(*seq)
        })
    });
    v1::SessionSummary {
        client_id: session.record.client_id.clone(),
        heading: Some(session.heading()),
        filters: session
            .subscriptions()
            .map(|it| it.filter.clone())
            .collect(),
        queued_messages: session.queue_len(),
        queued_bytes: session.queue_size(),
        oldest_queued_ms: session.oldest_queued_ms(),
        lost_count: session.record.lost_count,
        unsent_from: session.record.unsent_from,
        places: places.collect(),
    }
}

pub(super) struct LogReadersQuestion;

impl Question for LogReadersQuestion {
    const NAME: &'static str = "log_readers";
    type Query = v1::LogReadersQuery;
    type Answer = v1::LogReaders;

    async fn answer(
        &self,
        _: &Shards,
        shard: &Shard,
        query: Self::Query,
    ) -> Result<Self::Answer, String> {
        let oldest = (shard.answering_replica()?.log_readers()).oldest_offset(&shard.name);
        let (mut lagging, mut bytes) = (BTreeMap::new(), 0);
        if let Some(upto_ms) = query.upto_ms {
            let mut note = |session: &StoredSession| {
                let (client_id, owner) = (&session.record.client_id, &session.record.owner);
                if session.oldest_queued_ms().is_some_and(|it| it <= upto_ms) {
                    bytes += client_id.len() + owner.len();
                    lagging.insert(client_id.clone(), owner.clone());
                }
                match bytes < ANSWER_BYTES_MAX {
                    true => ControlFlow::Continue(()),
                    false => ControlFlow::Break(()),
                }
            };
            shard.visit_log_readers(&query.after, &mut note).await;
            // The excerpt that takes the place of a replica lacks sessions.
            drop(shard.answering_replica()?);
        }
        Ok(v1::LogReaders {
            lagging,
            oldest_offset: oldest.map(|offset| offset.0),
        })
    }
}

impl Shard {
    /// Visits the sessions of [`Shard::home_state`] behind the client id `after`, in order, until
    /// `visit` breaks. The shard applies entries between two pages. Returns false if this node
    /// does not know the sessions, or no longer.
    pub async fn visit_sessions(
        &self,
        after: &str,
        visit: &mut (dyn FnMut(&StoredSession) -> ControlFlow<()> + Send),
    ) -> bool {
        self.visit_pages(after, |state, after| stored_page(state, after, visit))
            .await
    }

    /// The same for the sessions of which this node has only the client id and the heading.
    pub async fn visit_absent_sessions(
        &self,
        after: &str,
        visit: &mut (dyn FnMut(&str, &v1::SessionHeading) -> ControlFlow<()> + Send),
    ) -> bool {
        let page = |state: &ShardState, after: &str| {
            let headings = state.absent_sessions().after(after);
            last_of_page(headings.map(|(id, heading)| (id, visit(id, heading))))
        };
        self.visit_pages(after, page).await
    }

    /// The same for the sessions that need event logs.
    pub async fn visit_log_readers(
        &self,
        after: &str,
        visit: &mut (dyn FnMut(&StoredSession) -> ControlFlow<()> + Send),
    ) -> bool {
        let page = |state: &ShardState, after: &str| {
            let readers = state.log_readers().after(after);
            last_of_page(readers.map(|it| (it.record.client_id.as_str(), visit(it))))
        };
        self.visit_pages(after, page).await
    }

    /// Visits the headings of all sessions, also of one that becomes whole or absent meanwhile.
    pub async fn visit_headings(
        &self,
        visit: &mut (dyn FnMut(&str, &v1::SessionHeading) + Send),
    ) -> bool {
        self.visit_pages("", |state, after| heading_page(state, after, visit))
            .await
    }

    /// `visit_page` returns the client id after which the visit goes on.
    async fn visit_pages(
        &self,
        after: &str,
        mut visit_page: impl FnMut(&ShardState, &str) -> Option<String>,
    ) -> bool {
        let mut after = after.to_owned();
        loop {
            let page = self.home_state().map(|state| visit_page(&state, &after));
            match page {
                Some(Some(last)) => after = last,
                Some(None) => return true,
                None => return false,
            }
            tokio::task::yield_now().await;
        }
    }
}

fn stored_page(
    state: &ShardState,
    after: &str,
    visit: &mut (dyn FnMut(&StoredSession) -> ControlFlow<()> + Send),
) -> Option<String> {
    let sessions = state.sessions_after(after);
    last_of_page(sessions.map(|session| (session.record.client_id.as_str(), visit(session))))
}

fn heading_page(
    state: &ShardState,
    after: &str,
    visit: &mut (dyn FnMut(&str, &v1::SessionHeading) + Send),
) -> Option<String> {
    let mut whole = state.sessions_after(after).peekable();
    let mut absent = state.absent_sessions().after(after).peekable();
    let visits = std::iter::from_fn(|| {
        let next_absent = absent.peek().map(|(id, _)| *id);
        match whole.next_if(|it| next_absent.is_none_or(|id| *it.record.client_id < *id)) {
            Some(session) => {
                visit(&session.record.client_id, &session.heading());
                Some(session.record.client_id.as_str())
            }
            None => absent
                .next()
                .inspect(|(id, it)| visit(id, it))
                .map(|it| it.0),
        }
    });
    last_of_page(visits.map(|id| (id, ControlFlow::Continue(()))))
}

/// Makes the visits of one page. Returns its last client id, if it is full and no visit breaks.
fn last_of_page<'a>(visits: impl Iterator<Item = (&'a str, ControlFlow<()>)>) -> Option<String> {
    let mut unbroken = visits.take_while(|(_, flow)| flow.is_continue());
    unbroken.nth(VISITED_MAX - 1).map(|(id, _)| id.to_owned())
}

impl Shards {
    /// The sessions that these clients have in `home`, each with the places of its copies that have
    /// the `correlation_data`.
    ///
    /// # Errors
    /// [`Unanswered`].
    pub async fn session_summaries(
        &self,
        home: &Shard,
        mut client_ids: &[String],
        correlation_data: Option<&str>,
    ) -> Result<Vec<v1::SessionSummary>, Unanswered> {
        let mut found = Vec::new();
        while !client_ids.is_empty() {
            let query = v1::SessionSummariesQuery {
                client_ids: client_ids.to_vec(),
                correlation_data: correlation_data.map(|data| Bytes::from(data.to_owned())),
            };
            let page = self
                .ask(home, &SummariesQuestion, query, Respondent::Replica)
                .await?;
            found.extend(page.sessions);
            client_ids = client_ids
                .get(page.looked_at as usize..)
                .unwrap_or_default();
        }
        Ok(found)
    }

    /// The owners of the sessions that wait for an event of `upto_ms` or earlier, by client id.
    ///
    /// # Errors
    /// [`Unanswered`].
    pub async fn lagging_sessions(
        &self,
        upto_ms: i64,
    ) -> Result<BTreeMap<String, String>, Unanswered> {
        let mut found = BTreeMap::new();
        for home in self.iter() {
            let mut next = self.may_have_sessions(home).then(String::new);
            while let Some(after) = next {
                let query = v1::LogReadersQuery {
                    after,
                    upto_ms: Some(upto_ms),
                };
                let page = self
                    .ask(home, &LogReadersQuestion, query, Respondent::Replica)
                    .await?;
                next = page.lagging.keys().next_back().cloned();
                found.extend(page.lagging);
            }
        }
        Ok(found)
    }

    /// The oldest event of `source` that a session of any shard has yet to get.
    ///
    /// # Errors
    /// [`Unanswered`].
    pub async fn oldest_awaited(&self, source: &Shard) -> Result<Option<Offset>, Unanswered> {
        let mut offsets = Vec::new();
        if self.may_have_sessions(source) {
            let query = v1::LogReadersQuery::default();
            let own = self
                .ask(source, &LogReadersQuestion, query, Respondent::Replica)
                .await?;
            offsets.extend(own.oldest_offset.map(Offset));
        }
        for state in self.iter().filter_map(Shard::home_state) {
            offsets.extend(state.log_readers().oldest_offset(&source.name));
            offsets.extend(state.orphans().oldest_offset(&source.name));
        }
        Ok(offsets.into_iter().min())
    }
}

#[cfg(test)]
mod tests {
    use meridian_shard::{FenceCatalog, MemoryStore, log};

    use super::*;

    #[test]
    fn the_pages_of_a_visit_have_each_session_once_and_end_at_a_break() {
        let ids: Vec<String> = (0..=VISITED_MAX).map(|at| format!("van-{at:04}")).collect();
        let open = |id: &String| log::Command {
            connection: None,
            body: Some(log::command::Body::OpenSession(log::OpenSession {
                client_id: id.clone(),
                expiry_s: 60,
                ..Default::default()
            })),
        };
        let entry = log::Entry {
            commands: ids.iter().map(open).collect(),
            ..Default::default()
        };
        let mut store = MemoryStore::default();
        let mut state = ShardState::restore("s", FenceCatalog::default(), &store);
        state.apply(entry, &mut store, &mut Vec::new());
        let mut visited = Vec::new();
        let mut note = |session: &StoredSession| -> ControlFlow<()> {
            visited.push(session.record.client_id.clone());
            ControlFlow::Continue(())
        };
        let last = stored_page(&state, "", &mut note).expect("a full page");
        assert_eq!(stored_page(&state, &last, &mut note), None);
        assert_eq!(visited, ids);
        assert_eq!(
            stored_page(&state, "", &mut |_| ControlFlow::Break(())),
            None
        );
    }

    #[test]
    fn the_pages_of_headings_have_the_whole_and_the_absent_sessions_in_order() {
        let ids: Vec<String> = (0..=VISITED_MAX).map(|at| format!("van-{at:04}")).collect();
        let row = |(at, id): (usize, &String)| {
            let record = log::Session {
                client_id: id.clone(),
                ..Default::default()
            };
            v1::ExcerptRow {
                key: format!("s/{id}").into(),
                content: Some(match at % 3 {
                    0 => v1::excerpt_row::Content::Value(record.encode_to_vec().into()),
                    _ => v1::excerpt_row::Content::Heading(Default::default()),
                }),
            }
        };
        let mut state = ShardState::restore("s", FenceCatalog::default(), &MemoryStore::default());
        let rows = ids.iter().enumerate().map(row).collect();
        state.show_excerpt(rows, log::ShardMeta::default(), true);
        let mut visited = Vec::new();
        let mut note = |id: &str, _: &v1::SessionHeading| visited.push(id.to_owned());
        let last = heading_page(&state, "", &mut note).expect("a full page");
        assert_eq!(heading_page(&state, &last, &mut note), None);
        assert_eq!(visited, ids);
    }
}
