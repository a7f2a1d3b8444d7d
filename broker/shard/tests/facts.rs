//! Facts of the cluster: their entries, their records, and the move from the form of release 0.2.

use meridian_shard::{
    FenceCatalog, MemoryStore, MetaState, facts, log, replacing, standby, still_replaces,
};
use prost::Message as _;

/// Facts as release 0.2 writes them, with the entries of this release that mean the same.
fn samples() -> Vec<(log::MetaEntry, log::MetaEntry)> {
    let numbers = |key: &str, numbers: &[u64]| {
        let old = place(&format!("\0{key}"), numbers);
        (old, facts::put_numbers(key, numbers))
    };
    let ann = u64::from_be_bytes(*b"\"ann\"\0\0\0");
    vec![
        numbers("cluster-id", &[7, 9]),
        numbers("accepted", &[1, 2, 3]),
        numbers("backup", &[1_800_000_000]),
        numbers("session-keys-2", &[1, 2, 3, 4, 5]),
        numbers("ended-sessions-2", &[77, u64::MAX]),
        (place("\0promoted", &[1]), standby::promotion(true)),
        (
            place("\0settings", &[8, u64::from_be_bytes(*b"12345678")]),
            facts::put(facts::SETTINGS, b"12345678".to_vec()),
        ),
        (
            place("\0backup-scheduled", &[5, ann]),
            facts::put_json(facts::SCHEDULED_BACKUP, &"ann"),
        ),
        (
            place("\0acknowledged-7", &[5, ann]),
            facts::put_json("acknowledged-7", &"ann"),
        ),
        (
            place("\0acknowledged-8", &[]),
            facts::delete("acknowledged-8"),
        ),
    ]
}

fn place(group: &str, voters: &[u64]) -> log::MetaEntry {
    log::MetaEntry {
        place: Some(log::Placement {
            group: group.to_owned(),
            voters: voters.to_vec(),
            leader: 0,
        }),
        ..Default::default()
    }
}

fn move_facts() -> log::MetaEntry {
    log::MetaEntry {
        move_facts: true,
        ..Default::default()
    }
}

/// Applies `entries`, with a restart before each one.
fn apply(store: &mut MemoryStore, entries: impl IntoIterator<Item = log::MetaEntry>) -> MetaState {
    let mut meta = MetaState::restore(store, FenceCatalog::default());
    for entry in entries {
        meta.apply(&entry, store);
        let restarted = MetaState::restore(store, FenceCatalog::default());
        assert_eq!(restarted.facts(), meta.facts(), "after {entry:?}");
        meta = restarted;
    }
    meta
}

fn keys(store: &MemoryStore) -> Vec<String> {
    let keys = store.state.keys();
    keys.map(|key| String::from_utf8_lossy(key).into())
        .collect()
}

fn groups_in_record(store: &MemoryStore) -> Vec<String> {
    let record = log::MetaRecord::decode(&store.state[&b"m"[..]][..]).unwrap();
    record.placements.into_iter().map(|of| of.group).collect()
}

#[test]
fn a_fact_is_a_record_of_its_own_until_it_is_deleted() {
    let mut store = MemoryStore::default();
    let entries = [("x-1", "ann"), ("x-20", "bob"), ("y", "eve")];
    let entries = entries.map(|(key, value)| facts::put_json(key, &value));
    let mut meta = apply(&mut store, entries);
    let values = meta.facts().values_below("x-".to_owned());
    let names = values.filter_map(|(_, value)| Some(value.parsed::<String>()?.to_string()));
    assert_eq!(Vec::from_iter(names), ["ann", "bob"]);

    let mut written = MemoryStore::default();
    meta.apply(&facts::put_numbers("z", &[3, 4]), &mut written);
    assert_eq!(keys(&written), ["t/z"]);
    assert_eq!(meta.facts().numbers("z"), [3, 4]);

    let meta = apply(&mut store, [facts::delete("x-1")]);
    assert_eq!(meta.facts().get("x-1"), None);
    assert_eq!(keys(&store), ["m", "t/x-20", "t/y"]);
}

#[test]
fn a_fact_that_is_written_before_the_move_replaces_its_old_form_and_keeps_the_others() {
    let (old, new): (Vec<_>, Vec<_>) = samples().into_iter().unzip();
    let changes = [
        facts::put_numbers(facts::ACCEPTED, &[4]),
        facts::delete("acknowledged-7"),
    ];
    for change in changes {
        let [upgraded, never_old] = [&old, &new].map(|entries| {
            let mut store = MemoryStore::default();
            apply(&mut store, entries.clone());
            apply(&mut store, [change.clone(), move_facts()]);
            store
        });
        assert_eq!(upgraded, never_old);
    }
}

#[test]
fn records_have_the_form_of_release_0_2_until_the_facts_are_moved() {
    let mut store = MemoryStore::default();
    let meta = apply(&mut store, [place("hel", &[1]), place("\0backup", &[5])]);
    assert_eq!(meta.placed_groups(), ["hel"]);
    assert_eq!(keys(&store), ["m"]);
    assert_eq!(groups_in_record(&store), ["\0backup", "hel"]);

    let deleted = place("\0promoted", &[]);
    apply(&mut store, [place("\0separate", &[1]), deleted.clone()]);
    let separate = ["m", "p/\0backup", "p/\0promoted", "p/\0separate"];
    assert_eq!(keys(&store), separate);
    assert_eq!(groups_in_record(&store), ["hel"]);
    let record = deleted.place.unwrap().encode_to_vec();
    assert_eq!(store.state[&b"p/\0promoted"[..]], record);
}

#[test]
fn moved_facts_are_stored_like_those_that_never_had_the_old_form() {
    let (old, new): (Vec<_>, Vec<_>) = samples().into_iter().unzip();
    let mut expected = MemoryStore::default();
    apply(&mut expected, [place("hel", &[1])]);
    let never_old = apply(&mut expected, new);
    for separation in [None, Some(place("\0separate", &[1]))] {
        // The later entries of the old form were on their way during the move.
        for moved_after in 0..=old.len() {
            let mut store = MemoryStore::default();
            apply(&mut store, [place("hel", &[1])]);
            apply(&mut store, separation.clone());
            let mut entries = old.clone();
            entries.insert(moved_after, move_facts());
            entries.push(move_facts());
            assert_eq!(apply(&mut store, entries).facts(), never_old.facts());
            assert_eq!(store, expected);
        }
    }
}

#[test]
fn rebalance_of_release_0_1_deletes_facts_only_before_the_move() {
    let rebalance = log::MetaEntry {
        rebalance: true,
        ..Default::default()
    };
    let backup = || place("\0backup", &[5]);
    let mut store = MemoryStore::default();
    let meta = apply(&mut store, [backup(), rebalance.clone()]);
    assert_eq!(meta.facts().get(facts::BACKUP), None);
    let meta = apply(&mut store, [backup(), move_facts(), rebalance]);
    assert_eq!(meta.facts().numbers(facts::BACKUP), [5]);
}

#[test]
fn a_condition_on_a_fact_holds_before_across_and_after_the_move() {
    let mut store = MemoryStore::default();
    let accept =
        |meta: &MetaState, node| replacing(meta, facts::put_numbers(facts::ACCEPTED, &[node]));
    let lagging = accept(&MetaState::default(), 9);
    let mut meta = apply(&mut store, [place("\0accepted", &[7])]);
    let of_release_0_3 = replacing(&meta, place("\0accepted", &[6]));
    assert!(still_replaces(&meta, &mut of_release_0_3.clone()));
    assert!(!still_replaces(&meta, &mut lagging.clone()));
    // The first of these changes moves the facts.
    for node in [1, 2] {
        let (mut first, second) = (accept(&meta, node), accept(&meta, 8));
        assert!(still_replaces(&meta, &mut first));
        meta = apply(&mut store, [first]);
        for mut overtaken in [second, lagging.clone(), of_release_0_3.clone()] {
            assert!(!still_replaces(&meta, &mut overtaken));
        }
    }
}

/// Before the move, such a leader gives the entry the old form, and leaves its condition as it is.
#[test]
fn a_leader_of_release_0_3_overwrites_no_fact_for_a_condition_of_this_release() {
    let empty = MetaState::default();
    let [earlier, present] =
        [1, 2].map(|node| apply(&mut MemoryStore::default(), [place("\0accepted", &[node])]));
    let is_made = |read: &MetaState, leader: &MetaState| {
        let mut entry = place("\0accepted", &[3]);
        entry.replaces = replacing(read, facts::put_numbers(facts::ACCEPTED, &[3])).replaces;
        still_replaces(leader, &mut entry)
    };
    assert!(is_made(&empty, &empty));
    assert!(!is_made(&empty, &present));
    assert!(!is_made(&earlier, &present));
}
