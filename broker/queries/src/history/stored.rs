//! Past positions and alerts from the history of the shards, in the order of their own time.
//!
//! A cursor has the place of the last result, and the ends of the event logs at the first page.
//! Later pages have only events below those ends, and `meta.next` of the last page goes on there.
//! So a client that follows the events misses none whose time lies in a page that it has read.

use std::collections::BTreeSet;
use std::fmt::Write as _;
use std::time::Duration;

use meridian_auth::Scope;
use meridian_core::shards::Shard;
use meridian_node::node::Node;
use meridian_shard::history::{AlertsOf, EventPlace, HistoryReader};
use meridian_shard::{DeviceKeys, log};

use super::{EventPage, HistoryQueryError, HistoryRequest, StoredEvents, TimeRange};
use crate::covered::{has_unlocated_previous, locate_previous};
use crate::device_states::DeviceStates;
use crate::gaps::readable_shards;
use crate::history::events::{Pick, cursor_places};
use crate::located;
use crate::questions::{QueryFailure, end_of_events, read_all, wait_for_outlines};

/// Beginnings of the cursors: oldest first, and newest first.
const CURSORS: [&str; 2] = ["after.", "before."];
/// Alerts of a fence or of all devices that one answer looks at.
const ALERTS_MAX: usize = 50_000;
/// A look into a track counts as so many alerts.
const TRACK_LOOKUP_COST: usize = 25;
/// Maximum wait for the events that the node of the first page had.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// Where a page begins.
#[derive(Debug, PartialEq)]
pub(crate) struct StoredCursor {
    pub(crate) is_reverse: bool,
    /// The place of the last result before.
    last: Option<EventPlace>,
    /// The next offset of each shard, in the order of the shard map.
    ends: Vec<u64>,
}

impl StoredCursor {
    /// The cursor of a first page.
    pub(crate) async fn first(node: &Node, is_reverse: bool) -> Result<Self, QueryFailure> {
        // A missing shard keeps the end 0, so that `meta.next` brings its events after its return.
        let found = read_all(node, |shard| end_of_events(node, shard)).await?;
        let mut ends = vec![0; cursor_places(node)];
        for (shard, end) in found {
            if let Some(place) = ends.get_mut(shard.index.at()) {
                *place = end.0;
            }
        }
        Ok(StoredCursor {
            is_reverse,
            last: None,
            ends,
        })
    }

    /// `None` if the text is no cursor of this order.
    pub(crate) fn read(text: &str, is_reverse: bool) -> Option<Self> {
        let mut parts = text
            .strip_prefix(CURSORS[usize::from(is_reverse)])?
            .split('.');
        let (ts_ms, offset) = (parts.next()?.parse().ok()?, parts.next()?.parse().ok()?);
        let shard = parts.next()?.as_bytes().chunks(2);
        let shard = shard.map(|byte| u8::from_str_radix(std::str::from_utf8(byte).ok()?, 16).ok());
        let shard = String::from_utf8(shard.collect::<Option<_>>()?).ok()?;
        Some(StoredCursor {
            is_reverse,
            last: Some(EventPlace {
                ts_ms,
                offset,
                shard,
            }),
            ends: parts.map(|end| end.parse().ok()).collect::<Option<_>>()?,
        })
    }

    /// Waits until this node can read all events below the ends. Another node may have given the
    /// first page, and the events that this one lacks would be on no page.
    pub(crate) async fn wait_for_ends(&self, node: &Node) -> Result<(), HistoryQueryError> {
        for (shard, own) in read_all(node, |shard| end_of_events(node, shard)).await? {
            let end = self.ends.get(shard.index.at()).copied().unwrap_or(0);
            if own.0 >= end || shard.is_down() {
                continue;
            }
            let has_caught_up = node.shards.catch_up_with(shard, CATCH_UP_TIMEOUT).await;
            if end_of_events(node, shard).await?.0 < end {
                return Err(match has_caught_up {
                    true => HistoryQueryError::WrongCursor,
                    false => QueryFailure::Unanswered.into(),
                });
            }
        }
        Ok(())
    }

    fn behind(&self, last: &EventPlace) -> String {
        let order = CURSORS[usize::from(self.is_reverse)];
        let shard = last.shard.bytes().fold(String::new(), |mut text, byte| {
            write!(text, "{byte:02x}").expect("a text takes all");
            text
        });
        format!(
            "{order}{}.{}.{shard}.{}",
            last.ts_ms,
            last.offset,
            self.ends_text()
        )
    }

    fn ends_text(&self) -> String {
        let ends: Vec<String> = self.ends.iter().map(u64::to_string).collect();
        ends.join(".")
    }

    /// The places of the page, without the second one.
    fn places(&self, times: TimeRange) -> [EventPlace; 2] {
        let [from, to] = [times.since_ms, times.until_ms.saturating_add(1)].map(EventPlace::before);
        match self.last.clone() {
            None => [from, to],
            Some(last) if self.is_reverse => [from, to.min(last)],
            Some(mut last) => {
                last.shard.push('\0');
                [from.max(last), to]
            }
        }
    }
}

/// Whether the history of each shard has all that its event log has. It lacks that for a moment
/// after an upgrade from release 0.2.
pub fn is_complete(node: &Node) -> bool {
    node.shards.iter().all(has_whole_history)
}

fn has_whole_history(shard: &Shard) -> bool {
    let outline = shard.outline();
    let history = outline.history();
    shard.is_known()
        && history.map_or(outline.next_offset().0 == 0, |history| {
            history.import_next >= history.import_end
        })
}

/// [`is_complete`] for the shards that this node knows, as soon as all others are down.
pub async fn is_ready(node: &Node) -> Result<bool, QueryFailure> {
    wait_for_outlines(node).await?;
    let mut known = node.shards.iter().filter(|shard| shard.is_known());
    Ok(known.all(has_whole_history))
}

/// Refuses a request that only the history can answer, unless that [`is_ready`].
pub(crate) async fn require_ready(node: &Node) -> Result<(), HistoryQueryError> {
    if is_ready(node).await? {
        return Ok(());
    }
    Err(HistoryQueryError::NotReady)
}

/// The time from which the history is complete; `None` if nothing was deleted yet.
pub fn complete_since_ms(node: &Node) -> Option<i64> {
    let histories = node
        .shards
        .iter()
        .filter_map(|shard| shard.outline().history());
    histories
        .filter_map(|history| history.complete_since_ms)
        .max()
}

/// Calls `read` with the history, on a thread that may block.
pub(crate) async fn read<T: Send + 'static>(
    node: &Node,
    read: impl FnOnce(&HistoryReader<'_>) -> T + Send + 'static,
) -> Result<T, HistoryQueryError> {
    require_ready(node).await?;
    let readable = BTreeSet::from_iter(readable_shards(node)?.iter().map(|shard| shard.index));
    let mut left_out = Vec::from_iter(node.shards.iter().map(|shard| shard.index));
    left_out.retain(|shard| !readable.contains(shard));
    let result = node
        .cluster
        .regions
        .replicas
        .history
        .read_without(&left_out, read)
        .await;
    result.map_err(HistoryQueryError::Rows)
}

/// The keys of the devices with a name, in `region` or in all regions of `scope`.
pub async fn keys_of(
    node: &Node,
    scope: &Scope,
    device: &str,
    region: Option<&str>,
) -> Result<Vec<String>, QueryFailure> {
    let keys = node.cluster.agreed.device_keys();
    if keys.are_names() {
        return Ok(vec![device.to_owned()]);
    }
    let regions = match (region, scope.regions().names()) {
        (Some(region), _) => return Ok(vec![keys.key(region, device).into_owned()]),
        (None, Some(names)) => names.clone(),
        (None, None) => located::regions(node).await?,
    };
    let mut found = BTreeSet::new();
    found.extend((regions.iter()).map(|region| keys.key(region, device).into_owned()));
    if !keys.by_region && scope.regions().names().is_none() {
        found.insert(device.to_owned());
    }
    // No tenant can add its points to the track of one of the provider's devices.
    if found.contains(device)
        && DeviceStates::of_one(node, scope, device)
            .await?
            .is_known(device)
    {
        return Ok(vec![device.to_owned()]);
    }
    Ok(found.into_iter().collect())
}

/// One page of the results of `pick`. `cursor` replaces the cursor and the order of `request`.
pub(crate) async fn page<T: Send + 'static>(
    node: &Node,
    scope: &Scope,
    request: HistoryRequest,
    cursor: StoredCursor,
    pick: impl Fn(&log::Event) -> Option<(i64, T)> + Send + 'static,
) -> Result<EventPage<T>, HistoryQueryError> {
    let limit = request.limit;
    let end_of = |at: usize| cursor.ends.get(at).copied().unwrap_or(0);
    let ends = node
        .shards
        .iter()
        .map(|shard| (shard.name.clone(), end_of(shard.index.at())));
    let ends: Vec<(String, u64)> = ends.collect();
    let (scope, rule) = (scope.clone(), node.cluster.agreed.device_keys());
    let find = move |history: &HistoryReader<'_>| {
        let mut search = EventSearch {
            scope,
            rule,
            places: cursor.places(request.range),
            is_reverse: cursor.is_reverse,
            ends,
            pick: &pick,
            found: Vec::new(),
            wanted: 0,
            stopped_at: None,
        };
        search.run(history, &request.events, limit + 1);
        let mut found = search.found;
        found.sort_by(|(a, _), (b, _)| {
            if cursor.is_reverse {
                b.cmp(a)
            } else {
                a.cmp(b)
            }
        });
        let last = (found.len() > limit).then(|| found[limit - 1].0.clone());
        found.truncate(limit);
        let more = last.or(search.stopped_at).map(|last| cursor.behind(&last));
        let next = more.clone().unwrap_or_else(|| cursor.ends_text());
        let mut page = EventPage::new(found.into_iter().map(|(_, result)| result).collect(), more);
        page.next = (!cursor.is_reverse).then_some(next);
        page
    };
    let mut page = read(node, find).await?;
    page.complete_since_ms = complete_since_ms(node);
    Ok(page)
}

struct EventSearch<'a, T> {
    scope: Scope,
    rule: DeviceKeys,
    places: [EventPlace; 2],
    is_reverse: bool,
    /// By shard: the first offset that is too new.
    ends: Vec<(String, u64)>,
    pick: &'a Pick<T>,
    found: Vec<(EventPlace, T)>,
    /// The size of `found` at which the present source has given enough.
    wanted: usize,
    /// The last place that was looked at, if the search has given up there.
    stopped_at: Option<EventPlace>,
}

impl<T> EventSearch<'_, T> {
    /// Finds the first `count` results of each source.
    fn run(&mut self, history: &HistoryReader<'_>, events: &StoredEvents, count: usize) {
        match events {
            StoredEvents::Tracks(devices) => {
                for device in devices {
                    self.wanted = self.found.len() + count;
                    self.in_track(history, device);
                }
            }
            StoredEvents::AlertsOfDevices(devices) => {
                for device in devices {
                    self.wanted = self.found.len() + count;
                    self.in_alerts(history, AlertsOf::Device(device), usize::MAX);
                }
            }
            StoredEvents::Alerts(fence) => {
                self.wanted = count;
                let of = fence.as_deref().map_or(AlertsOf::Fleet, AlertsOf::Fence);
                self.in_alerts(history, of, ALERTS_MAX);
            }
        }
    }

    fn in_track(&mut self, history: &HistoryReader<'_>, device: &str) {
        let times = self.places[0].ts_ms..=self.places[1].ts_ms;
        history
            .of_device(device)
            .reported_hours(times, self.is_reverse, &mut |points| {
                let mut placed: Vec<_> = (points.iter())
                    .filter_map(|point| {
                        let published = point.published.as_ref()?;
                        let (offset, shard) = (published.offset, published.shard.to_string());
                        Some((
                            EventPlace {
                                ts_ms: point.fix.ts_ms,
                                offset,
                                shard,
                            },
                            point,
                        ))
                    })
                    .filter(|(place, _)| self.places[0] <= *place && *place < self.places[1])
                    .collect();
                placed.sort_by(|(a, _), (b, _)| if self.is_reverse { b.cmp(a) } else { a.cmp(b) });
                placed.into_iter().all(|(place, point)| {
                    self.take(place, point.event(device).map(log::event::Body::Position))
                })
            });
    }

    fn in_alerts(&mut self, history: &HistoryReader<'_>, of: AlertsOf<'_>, mut visits_left: usize) {
        let [from, to] = self.places.clone();
        let own = self.rule.selection(self.scope.regions().names());
        history.alerts_among(of, &own, &from..&to, self.is_reverse, &mut |mut alert| {
            let place = EventPlace::of(&alert);
            visits_left -= 1;
            if has_unlocated_previous(&self.scope, &alert) {
                let key = self.rule.key(&alert.region, &alert.device).into_owned();
                locate_previous(&history.of_device(&key), &mut alert);
                visits_left = visits_left.saturating_sub(TRACK_LOOKUP_COST);
            }
            if visits_left == 0 {
                self.stopped_at = Some(place.clone());
            }
            self.take(place, Some(log::event::Body::Alert(Box::new(alert)))) && visits_left > 0
        });
    }

    /// Adds an event if it is a result. Returns whether more are wanted.
    fn take(&mut self, place: EventPlace, body: Option<log::event::Body>) -> bool {
        let mut ends = self.ends.iter();
        if !ends.any(|(shard, end)| *shard == place.shard && place.offset >= *end) {
            let result = (self.pick)(&log::Event { at_ms: 0, body });
            self.found.extend(result.map(|(_, result)| (place, result)));
        }
        self.found.len() < self.wanted
    }
}
