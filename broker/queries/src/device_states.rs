//! All that the shards know of the devices with given keys.
//!
//! `questions ─► **device states** ─► handlers, jobs`. A device that has changed its shard is known
//! to several of them, and the newest state counts. Its region decides which scopes cover it.

use std::collections::{BTreeSet, HashMap};
use std::time::Duration;

use meridian_auth::{Scope, VisibleRegions};
use meridian_core::router::ShardIndex;
use meridian_core::shards::Shard;
use meridian_geo_engine::{DeviceView, Located, PresenceStatus, Residence, key_prefix};
use meridian_node::node::Node;
use meridian_proto::cluster::v1;
use meridian_proto::cluster::v1::devices_by_key::Entry;
use meridian_proto::cluster::v1::shown_device::Presence;
use meridian_shard::{ShardState, fix_from_log, fix_to_log, log};

use crate::gaps;
use crate::questions::{
    ANSWER_DEVICES_MAX, AnswerError, QueryFailure, ShardQuery, ask, read_each, unanswered,
};
use crate::region_moves::{MoveEffect, MoveWatch, is_routed};

/// After a query with more keys, other tasks may run.
const KEYS_WITHOUT_PAUSE_MAX: usize = 100;
/// How often the shards are asked for devices that are in none of the answers.
const READS_MAX: usize = 4;
/// Maximum wait for the shard that has taken over such a device.
const CATCH_UP_TIMEOUT: Duration = Duration::from_secs(2);

/// The devices with some keys, as they were when they were read.
#[derive(Default)]
pub struct DeviceStates {
    /// The regions of the scope that has read them.
    regions: VisibleRegions,
    by_key: HashMap<String, Vec<(ShardIndex, Entry)>>,
    /// The devices that were not found, each with a missing shard that may have it.
    uncertain: HashMap<String, String>,
}

impl DeviceStates {
    /// Asks all shards for the devices with these keys. If a missing shard may have one of them,
    /// the rule for [`gaps`] decides.
    pub async fn read(node: &Node, scope: &Scope, keys: &[String]) -> Result<Self, QueryFailure> {
        let states = Self::read_available(node, scope, keys).await?;
        (states.uncertain.values()).try_for_each(|shard| gaps::leave_out(shard))?;
        Ok(states)
    }

    /// The same for a caller that needs only to know which devices are outside its regions.
    pub async fn read_for_rights(
        node: &Node,
        scope: &Scope,
        keys: &[String],
    ) -> Result<Self, QueryFailure> {
        if !scope.has_all_regions() {
            return Self::read(node, scope, keys).await;
        }
        let mut states = Self::read_available(node, scope, keys).await?;
        let rule = node.cluster.agreed.device_keys();
        let own = scope.regions().names().into_iter().flatten();
        let own = BTreeSet::from_iter(own.map(|region| rule.prefix(region)));
        (states.uncertain).retain(|key, _| !own.contains(&key_prefix(key)));
        Ok(states)
    }

    /// Asks the shards that are not missing. See [`DeviceStates::require`].
    pub async fn read_available(
        node: &Node,
        scope: &Scope,
        keys: &[String],
    ) -> Result<Self, QueryFailure> {
        let mut moves = MoveWatch::begin(node);
        loop {
            let mut states = Self::read_once(node, scope, keys).await?;
            let unseen = Vec::from_iter(keys.iter().filter(|key| !states.has_state(key)));
            let aside = Vec::from_iter(unseen.iter().copied().filter(|key| states.is_aside(key)));
            let rule = node.cluster.agreed.device_keys();
            let may_have = |shard: &Shard, key: &str| {
                (node.shards.map()).may_have_device(shard.index, rule, key)
            };
            // A former shard has an entry of each device that a move still holds up.
            let needs = |node: &Node, shard: &Shard| {
                let keys = if is_routed(node, shard) {
                    &unseen
                } else {
                    &aside
                };
                keys.iter().any(|key| may_have(shard, key))
            };
            match moves.effect(node, &needs).await {
                MoveEffect::None => {}
                MoveEffect::Outdated => continue,
                MoveEffect::Lacks(shards) => {
                    states.uncertain.extend(aside.into_iter().filter_map(|key| {
                        let shard = shards.iter().find(|shard| may_have(shard, key))?;
                        Some((key.clone(), shard.name.clone()))
                    }));
                }
            }
            return Ok(states);
        }
    }

    fn has_state(&self, key: &str) -> bool {
        (self.entries(key).iter()).any(|(_, entry)| entry.state.is_some())
    }

    fn is_aside(&self, key: &str) -> bool {
        self.entries(key).iter().any(|(_, entry)| is_aside(entry))
    }

    async fn read_once(node: &Node, scope: &Scope, keys: &[String]) -> Result<Self, QueryFailure> {
        let mut states = DeviceStates {
            regions: scope.regions().clone(),
            ..DeviceStates::default()
        };
        for keys in keys.chunks(ANSWER_DEVICES_MAX) {
            let query = v1::DevicesByKeyQuery {
                keys: keys.to_vec(),
                with_progress: false,
            };
            let found = ask_for_devices(node, &query).await?;
            for (shard, answer) in found.answers {
                states.add(shard.index, answer.devices);
            }
            states.uncertain.extend(found.uncertain);
        }
        Ok(states)
    }

    /// Asks all shards for one device.
    pub async fn of_one(node: &Node, scope: &Scope, key: &str) -> Result<Self, QueryFailure> {
        Self::read(node, scope, &[key.to_owned()]).await
    }

    /// Fails if a device was not found, and a missing shard may have it.
    pub fn require(&self, key: &str) -> Result<(), QueryFailure> {
        let shard = self.uncertain.get(key).cloned();
        shard.map_or(Ok(()), |shard| Err(QueryFailure::Missing { shard }))
    }

    fn add(&mut self, shard: ShardIndex, entries: Vec<Entry>) {
        for entry in entries {
            let known = self.by_key.entry(entry.key.clone()).or_default();
            known.push((shard, entry));
        }
    }

    fn entries(&self, key: &str) -> &[(ShardIndex, Entry)] {
        self.by_key.get(key).map(Vec::as_slice).unwrap_or_default()
    }

    /// The state of a device, if it is in a region of the scope.
    pub fn view(&self, key: &str) -> Option<DeviceView> {
        self.view_anywhere(key)
            .filter(|view| self.regions.has(&view.region))
    }

    /// Whether a device is in a region that the scope does not cover, or may be. A read then
    /// refuses other data about that device.
    pub fn is_hidden(&self, key: &str) -> bool {
        let is_outside = |view: DeviceView| !self.regions.has(&view.region);
        self.regions.names().is_some() && self.uncertain.contains_key(key)
            || self.view_anywhere(key).is_some_and(is_outside)
    }

    fn view_anywhere(&self, key: &str) -> Option<DeviceView> {
        let entries = self.entries(key).iter().map(|(_, entry)| entry);
        let states = entries.filter_map(|entry| Some((entry.state.as_ref()?, entry.moves)));
        // After an upgrade from an earlier release, several shards may have the device.
        let (newest, _) =
            states.max_by_key(|(state, moves)| (time_of(state.last.as_ref()), *moves))?;
        view_of(newest.clone()).map(|(_, view)| view)
    }

    /// The last position of a device, if that is in a region of the scope.
    pub fn position(&self, key: &str) -> Option<Located> {
        let positions = self.entries(key).iter();
        let positions = positions.filter_map(|(_, entry)| entry.position.as_ref());
        let newest = positions.max_by_key(|position| time_of(position.fix.as_ref()))?;
        located_of(newest.clone()).filter(|last| self.regions.has(&last.region))
    }

    /// Whether a shard has a device, or a record of its move to another one. Such a record stays
    /// until the device is deleted.
    pub(crate) fn is_known(&self, key: &str) -> bool {
        let mut entries = self.entries(key).iter();
        entries.any(|(_, entry)| entry.moves.is_some())
    }

    /// Whether `shard` has a state of a device, which may be moving with its region.
    pub fn is_in(&self, key: &str, shard: ShardIndex) -> bool {
        let mut entries = self.entries(key).iter();
        entries
            .any(|(of, entry)| *of == shard && entry.moves.is_some() && entry.departure.is_none())
    }

    /// Whether a shard has released a device, and no other one has taken it over. Its
    /// [`view`](Self::view) is then that of the region which it is leaving.
    pub fn is_between_shards(&self, key: &str) -> bool {
        let places = self.entries(key).iter().map(|(_, entry)| entry);
        let places = places.filter(|entry| entry.state.is_some() || entry.departure.is_some());
        let newest = places.max_by_key(|entry| (entry.moves, entry.departure.is_some()));
        newest.is_some_and(|entry| entry.departure.is_some())
    }
}

/// The result of [`ask_for_devices`].
pub(crate) struct DeviceAnswers<'a> {
    pub(crate) answers: Vec<(&'a Shard, v1::DevicesByKey)>,
    /// The devices that were not found, each with a missing shard that may have it.
    pub(crate) uncertain: HashMap<String, String>,
}

/// Asks all shards for some devices. One shard may answer before it takes a device over, and the
/// former one after it has deleted its copy, because replicas lag or answer late. The new shard
/// must then catch up, and all are asked again.
pub(crate) async fn ask_for_devices<'a>(
    node: &'a Node,
    query: &'a v1::DevicesByKeyQuery,
) -> Result<DeviceAnswers<'a>, QueryFailure> {
    let mut followed = BTreeSet::new();
    for _ in 0..READS_MAX {
        let (missing, readable): (Vec<&Shard>, Vec<&Shard>) =
            node.shards.iter().partition(|shard| shard.is_missing());
        let answers = read_each(readable, |shard| ask(node, shard, query)).await?;
        let mut uncertain = unfound_devices(node, &query.keys, &answers, &missing);
        let entries = || answers.iter().flat_map(|(_, answer)| &answer.devices);
        for (entry, departure) in last_departures(entries()) {
            // The copy in the former shard is outdated if the new one has taken the device.
            let is_lost = |to: &Shard| to.is_missing() || to.is_down() && entry.position.is_none();
            if node.shards.named(&departure.to).is_some_and(is_lost) {
                uncertain.insert(entry.key.clone(), departure.to.clone());
            }
        }
        let mut missed = missed_moves(entries());
        missed.retain(|(key, _)| !uncertain.contains_key(*key));
        // A device that is missed again after the same move is being deleted.
        missed.retain(|(key, departure)| followed.insert(((*key).to_owned(), departure.moves)));
        let behind: BTreeSet<&str> = missed.iter().map(|(_, departure)| &*departure.to).collect();
        if behind.is_empty() {
            return Ok(DeviceAnswers { answers, uncertain });
        }
        for shard in behind.into_iter().filter_map(|to| node.shards.named(to)) {
            if !Box::pin(node.shards.catch_up_with(shard, CATCH_UP_TIMEOUT)).await {
                let name = &shard.name;
                return Err(unanswered(&format!("the shard {name} has no leader")));
            }
        }
    }
    Err(unanswered(&"devices change their shards during each read"))
}

/// Whether a shard has set the device aside, because its region has got another shard.
fn is_aside(entry: &Entry) -> bool {
    entry.state.is_none() && entry.departure.is_none()
}

/// The devices that are in no answer, each with one of the `missing` shards that can have it.
fn unfound_devices(
    node: &Node,
    keys: &[String],
    answers: &[(&Shard, v1::DevicesByKey)],
    missing: &[&Shard],
) -> HashMap<String, String> {
    if missing.is_empty() {
        return HashMap::new();
    }
    let entries = answers.iter().flat_map(|(_, answer)| &answer.devices);
    let entries = entries.filter(|entry| !is_aside(entry));
    let found: BTreeSet<&String> = entries.map(|entry| &entry.key).collect();
    let (map, rule) = (node.shards.map(), node.cluster.agreed.device_keys());
    let with_shard = |key: &String| {
        let shard = missing
            .iter()
            .find(|shard| map.may_have_device(shard.index, rule, key))?;
        Some((key.clone(), shard.name.clone()))
    };
    keys.iter()
        .filter(|key| !found.contains(key))
        .filter_map(with_shard)
        .collect()
}

/// The devices whose newest entry is a move that has ended, so that it has no position.
fn missed_moves<'a>(
    entries: impl Iterator<Item = &'a Entry>,
) -> Vec<(&'a str, &'a v1::DeviceDeparture)> {
    let ended = last_departures(entries).filter(|(entry, _)| entry.position.is_none());
    Vec::from_iter(ended.map(|(entry, departure)| (entry.key.as_str(), departure)))
}

/// The newest entries of the devices, if they are departures.
fn last_departures<'a>(
    entries: impl Iterator<Item = &'a Entry>,
) -> impl Iterator<Item = (&'a Entry, &'a v1::DeviceDeparture)> {
    let order = |entry: &Entry| (entry.moves, entry.departure.is_some());
    let mut newest: HashMap<&str, &Entry> = HashMap::new();
    for entry in entries {
        let known = newest.entry(&entry.key).or_insert(entry);
        if order(entry) > order(known) {
            *known = entry;
        }
    }
    (newest.into_values()).filter_map(|entry| Some((entry, entry.departure.as_ref()?)))
}

/// The state of the device with this key, if it is in a region of `scope`.
pub async fn view(
    node: &Node,
    scope: &Scope,
    key: &str,
) -> Result<Option<DeviceView>, QueryFailure> {
    let states = DeviceStates::of_one(node, scope, key).await?;
    states.require(key)?;
    Ok(states.view(key))
}

fn time_of(fix: Option<&log::Fix>) -> Option<i64> {
    fix.map(|fix| fix.ts_ms)
}

impl ShardQuery for v1::DevicesByKeyQuery {
    const NAME: &'static str = "api_devices_by_key";
    type Answer = v1::DevicesByKey;

    async fn answer(&self, node: &Node, shard: &Shard) -> Result<v1::DevicesByKey, AnswerError> {
        let mut answer = v1::DevicesByKey::default();
        if self.with_progress {
            // Read first, so that the devices are at least as new.
            answer.applied_index = shard.group.applied_index();
        }
        answer.devices = entries_in(&*shard.replica().ok_or(AnswerError::NoReplica)?, &self.keys);
        if self.with_progress && !answer.devices.is_empty() {
            let groups = &node.cluster.groups;
            answer.leader_heard_ms = meridian_cluster::leader_silence_ms(groups, shard);
        }
        if self.keys.len() > KEYS_WITHOUT_PAUSE_MAX {
            tokio::task::yield_now().await;
        }
        Ok(answer)
    }
}

fn entries_in(state: &ShardState, keys: &[String]) -> Vec<Entry> {
    let entry = |key: &String| {
        let (moves, position) = (state.residence(key).moves(), state.positions().get(key));
        (moves.is_some() || position.is_some()).then(|| Entry {
            key: key.clone(),
            state: state.last_view(key).map(|view| shown_device(key, view)),
            position: position.map(shown_position),
            moves,
            departure: departure(state, key),
        })
    };
    keys.iter().filter_map(entry).collect()
}

/// Where a device has gone, if the shard has released it.
pub(crate) fn departure(state: &ShardState, key: &str) -> Option<v1::DeviceDeparture> {
    match state.residence(key) {
        Residence::Released { to, moves, .. } => Some(v1::DeviceDeparture {
            to: to.to_owned(),
            moves,
        }),
        _ => None,
    }
}

/// A device in an answer.
pub(crate) fn shown_device(key: &str, view: DeviceView) -> v1::ShownDevice {
    let presence = match view.presence {
        PresenceStatus::Online => Presence::Online,
        PresenceStatus::Offline => Presence::Offline,
        PresenceStatus::Inactive => Presence::Inactive,
    };
    v1::ShownDevice {
        key: key.to_owned(),
        region: view.region,
        last: Some(fix_to_log(&view.last)),
        presence: presence.into(),
        heard_ms: view.heard_ms,
        stopped: view.stopped,
        since_ms: view.since_ms,
        odometer_m: view.odometer_m,
        fences: view.fences.iter().map(ToString::to_string).collect(),
    }
}

/// The key and the state of a device from an answer. `None` for a fix that no shard admits.
pub(crate) fn view_of(shown: v1::ShownDevice) -> Option<(String, DeviceView)> {
    let presence = match shown.presence() {
        Presence::Online => PresenceStatus::Online,
        Presence::Offline => PresenceStatus::Offline,
        Presence::Inactive => PresenceStatus::Inactive,
    };
    let view = DeviceView {
        region: shown.region,
        last: fix_from_log(shown.last.as_ref()?)?,
        presence,
        heard_ms: shown.heard_ms,
        stopped: shown.stopped,
        since_ms: shown.since_ms,
        odometer_m: shown.odometer_m,
        fences: shown.fences.into_iter().map(Into::into).collect(),
    };
    Some((shown.key, view))
}

/// A position in an answer, without a departure.
pub(crate) fn shown_position(located: Located) -> v1::ShownPosition {
    v1::ShownPosition {
        key: located.device,
        region: located.region,
        fix: Some(fix_to_log(&located.fix)),
        distance_m: located.distance_m,
        departure: None,
    }
}

/// A position from an answer. `None` for a fix that no shard admits.
pub(crate) fn located_of(shown: v1::ShownPosition) -> Option<Located> {
    Some(Located {
        device: shown.key,
        region: shown.region,
        fix: fix_from_log(shown.fix.as_ref()?)?,
        distance_m: shown.distance_m,
    })
}

#[cfg(test)]
mod tests {
    use meridian_shard::log::command::Body as Command;
    use meridian_shard::{FenceCatalog, MemoryStore, Reply};

    use super::*;

    /// Applies a command to a shard, and returns what the shard then knows of the device `bus`.
    fn after(shard: &mut ShardState, command: Command) -> DeviceStates {
        let command = log::Command {
            body: Some(command),
            ..Default::default()
        };
        let entry = log::Entry {
            proposed_at_ms: 1_000_000,
            commands: vec![command],
            ..Default::default()
        };
        let applied = shard.apply(entry, &mut MemoryStore::default(), &mut Vec::new());
        assert_eq!(applied.replies, [Reply::Done]);
        let mut states = DeviceStates::default();
        states.add(ShardIndex(0), entries_in(shard, &["bus".to_owned()]));
        assert_eq!(states.view("bus"), shard.last_view("bus"));
        assert_eq!(states.position("bus"), shard.positions().get("bus"));
        states
    }

    #[test]
    fn a_device_that_has_left_the_scope_does_not_show_its_older_state() {
        let entry = |region: &str, ts_ms| {
            let fix = || {
                Some(log::Fix {
                    ts_ms,
                    ..Default::default()
                })
            };
            Entry {
                key: "bus".to_owned(),
                state: Some(v1::ShownDevice {
                    region: region.to_owned(),
                    last: fix(),
                    ..Default::default()
                }),
                position: Some(v1::ShownPosition {
                    region: region.to_owned(),
                    fix: fix(),
                    ..Default::default()
                }),
                ..Default::default()
            }
        };
        for (region, is_covered) in [("hel", false), ("oulu", true)] {
            let mut states = DeviceStates {
                regions: VisibleRegions::only([region.to_owned()]),
                ..DeviceStates::default()
            };
            states.add(ShardIndex(0), vec![entry("hel", 1000)]);
            states.add(ShardIndex(1), vec![entry("oulu", 2000)]);
            assert_eq!(states.view("bus").is_some(), is_covered);
            assert_eq!(states.position("bus").is_some(), is_covered);
            assert_eq!(states.is_hidden("bus"), !is_covered);
            assert!(!states.is_hidden("tram"));
        }
    }

    #[test]
    fn a_move_is_missed_if_no_answer_has_the_position_behind_it() {
        let entry = |moves, to: Option<&str>, has_position: bool| Entry {
            key: "bus".to_owned(),
            position: has_position.then(v1::ShownPosition::default),
            moves: Some(moves),
            departure: to.map(|to| v1::DeviceDeparture {
                to: to.to_owned(),
                moves,
            }),
            state: None,
        };
        let (moving, gone) = (entry(1, Some("oulu"), true), entry(1, Some("oulu"), false));
        let (left_before, arrived) = (entry(0, Some("hel"), true), entry(2, None, true));
        let behind = |entries: &[&Entry]| -> Vec<String> {
            let missed = missed_moves(entries.iter().copied()).into_iter();
            missed.map(|(_, departure)| departure.to.clone()).collect()
        };
        assert_eq!(behind(&[&gone]), ["oulu"]);
        assert_eq!(behind(&[&left_before, &gone]), ["oulu"]);
        assert!(behind(&[&moving]).is_empty());
        assert!(behind(&[&arrived, &gone]).is_empty());
        assert!(behind(&[&gone, &arrived]).is_empty());
    }

    #[test]
    fn a_device_that_has_moved_is_between_shards_and_a_deleted_one_is_not() {
        let nothing = MemoryStore::default();
        let mut shard = ShardState::restore("hel", FenceCatalog::default(), &nothing);
        let mut is_between_after = |command| after(&mut shard, command).is_between_shards("bus");
        let fixes = log::Fixes {
            device: "bus".to_owned(),
            region: "hel".to_owned(),
            fixes: vec![log::Fix {
                ts_ms: 1000,
                ..Default::default()
            }],
            ..Default::default()
        };
        assert!(
            !is_between_after(Command::Fixes(Box::new(fixes))),
            "it is here"
        );
        let release = Command::ReleaseDevice(log::ReleaseDevice {
            device: "bus".to_owned(),
            to: "oulu".to_owned(),
            region: "oulu".to_owned(),
            ..Default::default()
        });
        assert!(is_between_after(release), "no shard has taken it over");
        let settle = Command::SettleDevice(log::SettleDevice {
            device: "bus".to_owned(),
            region: "hel".to_owned(),
            ..Default::default()
        });
        assert!(is_between_after(settle), "the other replica may lag behind");
        let forget = Command::ForgetDevices(log::ForgetDevices {
            devices: vec!["bus".to_owned()],
            inputs: Vec::new(),
        });
        assert!(!is_between_after(forget), "it was deleted");
    }
}
