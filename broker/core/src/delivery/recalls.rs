//! Takes the waiting events back from the members of a group that divides its devices anew.
//!
//! `queues ─► **recalls** ─► orphans`. The orphans of the group wait until no queue has a reference
//! of another division, so no member gets an event while another one has an older event of the
//! device. The references name their division, so a new leader finds what is left to do.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::atomic::Ordering;
use std::time::{Duration, Instant};

use meridian_base::runtime;
use meridian_shard::{Offset, StoredSession, log};

use crate::shards::Shard;

/// How long a group waits for the acknowledgements of a member. The messages that it has not
/// acknowledged by then are delivered again.
const ACKNOWLEDGE_TIMEOUT: Duration = Duration::from_secs(10);
/// Events that are searched for choices which a home lacks. It is more than the handover passes
/// without telling the home, together with one of its rounds.
const SEARCHED_MAX: u64 = 16_384;
/// Recalls in one command.
const RECALLS_MAX: usize = 16;

/// The kinds of the references to `source` that `group` has given to a session by their devices.
pub(super) fn divided_kinds<'a>(
    session: &'a StoredSession,
    source: &'a str,
    group: &'a str,
) -> impl Iterator<Item = &'a log::RefKind> {
    let kinds = session.refs.kinds_of(source);
    kinds.filter(move |kind| kind.division != 0 && kind.group == group)
}

/// Whether references of this kind must leave their queue before `division` begins.
pub(super) fn is_outdated(kind: &log::RefKind, division: u64) -> bool {
    kind.recalled || kind.division != division
}

/// The groups of one source that have orphans.
#[derive(Default)]
pub(super) struct Recalls(BTreeMap<String, RecallProgress>);

struct RecallProgress {
    division: u64,
    /// The first event that is newer than the division. An earlier one may get its member by
    /// another division, in a command that is not committed yet.
    first_event: Offset,
    /// The time of the last recall, while the group waits for its members.
    waits_since: Option<Instant>,
}

impl Recalls {
    /// Recalls what the members of each group have by another division than the given one.
    pub(super) async fn advance(
        &mut self,
        source: &Shard,
        homes: &[&Shard],
        divisions: Vec<(&str, u64)>,
    ) {
        let before = std::mem::take(&mut self.0);
        for (group, division) in divisions {
            let known = before.get(group);
            let same = known.filter(|it| it.division == division);
            let first_event = same.map_or_else(|| source.tail.head(), |it| it.first_event);
            let since = known.and_then(|it| it.waits_since);
            let mut recall = GroupRecall {
                source,
                group,
                division,
                since: since.unwrap_or_else(runtime::now),
            };
            let knows_choices = source.chosen_below.load(Ordering::Acquire) >= first_event.0;
            let is_done = knows_choices && recall.advance(homes).await;
            let progress = RecallProgress {
                division,
                first_event,
                waits_since: (!is_done).then_some(recall.since),
            };
            self.0.insert(group.to_owned(), progress);
        }
    }

    /// Whether the orphans of `group` have to wait.
    pub(super) fn holds(&self, group: &str) -> bool {
        self.0.get(group).is_some_and(|it| it.waits_since.is_some())
    }
}

struct GroupRecall<'a> {
    source: &'a Shard,
    group: &'a str,
    division: u64,
    /// When references were last found that were not recalled yet.
    since: Instant,
}

impl GroupRecall<'_> {
    /// Returns whether nothing was left to recall.
    async fn advance(&mut self, homes: &[&Shard]) -> bool {
        // A reference that reached its queue after the recall would overtake the recalled ones.
        if homes
            .iter()
            .any(|home| !home.is_down() && self.is_on_its_way(home))
        {
            return false;
        }
        let mut is_done = true;
        for home in homes {
            let Some(recalls) = self.due_in(home) else {
                continue;
            };
            is_done = false;
            if recalls.is_empty() {
                continue;
            }
            let reassign = log::Reassign {
                recalls,
                ..Default::default()
            };
            if let Err(error) = home.propose(log::command::Body::Reassign(reassign)).await {
                tracing::debug!(shard = home.name, %error, "Could not recall the events of a member yet");
            }
        }
        is_done
    }

    /// Whether the handover has yet to bring `home` a reference of another division.
    fn is_on_its_way(&self, home: &Shard) -> bool {
        let handed = home.state.lock().handed(&self.source.name).0;
        let first = handed.max(self.source.handed_over.load(Ordering::Acquire));
        let state = self.source.state.lock();
        let offsets = first..state.next_offset().0.min(first + SEARCHED_MAX);
        offsets
            .flat_map(|offset| state.choices(Offset(offset)))
            .any(|choice| {
                ![0, self.division].contains(&choice.division)
                    && choice.home_at == u32::from(home.index.0)
                    && choice.group == self.group
            })
    }

    /// The next recalls for the queues in `home`, or `None` if the group need not wait for them.
    fn due_in(&mut self, home: &Shard) -> Option<Vec<log::Recall>> {
        if home.is_down() {
            return None;
        }
        let (state, mut recalls) = (home.state.lock(), None);
        let readers = state.log_readers().referring_to(&self.source.name, None);
        for (_, session) in readers.filter(|(_, it)| it.has_subscription(self.group)) {
            let kinds = divided_kinds(session, &self.source.name, self.group);
            let outdated: Vec<_> = kinds
                .filter(|kind| is_outdated(kind, self.division))
                .collect();
            if outdated.is_empty() {
                continue;
            }
            if outdated.iter().any(|kind| !kind.recalled) {
                self.since = runtime::now();
            }
            let is_overdue = runtime::since(self.since) >= ACKNOWLEDGE_TIMEOUT;
            let takes_sent = is_overdue || !session.record.connected;
            let due = outdated.iter().filter(|kind| takes_sent || !kind.recalled);
            let divisions: BTreeSet<u64> = due.map(|kind| kind.division).collect();
            let all: &mut Vec<_> = recalls.get_or_insert_default();
            all.extend(divisions.into_iter().map(|division| log::Recall {
                client_id: session.record.client_id.clone(),
                session_epoch: session.record.epoch,
                source: self.source.name.clone(),
                group: self.group.to_owned(),
                division,
                is_overdue,
            }));
            all.truncate(RECALLS_MAX);
        }
        recalls
    }
}
