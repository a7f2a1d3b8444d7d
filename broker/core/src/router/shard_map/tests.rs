//! Regions that are added, moved, split and removed, and the topics that follow them.

use std::collections::BTreeMap;

use meridian_mqtt::topic::{TopicFilter, TopicName};
use meridian_shard::hash_of;

use super::*;

fn map() -> ShardMap {
    let roots = ["gps", "geo", "cmd"].map(String::from).to_vec();
    let regions = ["us-east", "us-east-nyc", "eu"].map(String::from);
    let pattern = regex::Regex::new("^(?<region>[a-z]+-[a-z]+)[.:/]").unwrap();
    ShardMap::new(roots, &regions, 4, Some(pattern))
}
fn topic(map: &ShardMap, topic: &'static str) -> String {
    map.names()[map.of_topic(&TopicName::from_static(topic)).at()].clone()
}

#[test]
fn a_region_is_the_second_level_under_a_root_and_the_longest_prefix_wins() {
    let map = map();
    assert_eq!(topic(&map, "gps/us-east/truck-7/position"), "us-east");
    assert_eq!(
        topic(&map, "geo/us-east-nyc/truck-7/alert/geofenceEnter"),
        "us-east-nyc"
    );
    assert_eq!(topic(&map, "cmd/us-east-boston/x"), "us-east");
    assert_eq!(topic(&map, "$protobuf/geo/eu/truck-7/position"), "eu");
    assert!(topic(&map, "gps/us-eastern/x").starts_with("default-"));
    assert!(topic(&map, "other/us-east/x").starts_with("default-"));
}

#[test]
fn all_topics_of_a_device_in_no_configured_region_share_a_shard() {
    let map = map();
    assert_eq!(
        topic(&map, "gps/mars/rover/position"),
        topic(&map, "geo/mars/rover/alert/alarm")
    );
}

#[test]
fn a_filter_reaches_every_topic_that_it_matches() {
    let map = map();
    let topics = [
        "gps",
        "gps/eu",
        "gps/eu/d/position",
        "gps/mars/rover/position",
        "a",
        "a/b",
        "geo/us-east-nyc/t/x",
        "$protobuf/geo/eu/d/position",
        "other/eu",
    ];
    let filters = [
        "#",
        "+",
        "+/+",
        "gps/#",
        "gps/+/+/position",
        "gps/eu/#",
        "gps/mars/#",
        "gps/mars/rover/#",
        "a",
        "a/#",
        "a/+",
        "gps/eu",
        "gps",
        "geo/us-east-nyc/+/x",
        "other/+",
        "+/eu/#",
        "$protobuf/#",
        "$protobuf/geo/+/d/position",
        "$protobuf/geo/eu/#",
    ];
    for filter in filters.map(TopicFilter::from_static) {
        let reach = map.of_filter(&filter);
        for name in topics.map(TopicName::from_static) {
            if filter.matches(&name) {
                assert!(
                    reach.shards().contains(&map.of_topic(&name)),
                    "{filter:?} must reach {name:?}"
                );
            }
        }
    }
}

fn region(name: &str, sources: &[String]) -> log::Region {
    log::Region {
        name: name.to_owned(),
        sources: sources.to_vec(),
        ..Default::default()
    }
}

#[test]
fn a_part_of_a_region_takes_the_topics_of_its_devices() {
    let part = |number: usize, source: &str, first_hash, last_hash| log::Region {
        part: Some(log::Part {
            region: "eu".to_owned(),
            first_hash,
            last_hash,
        }),
        ..region(&format!("eu#{number}"), &[source.to_owned()])
    };
    let whole = map();
    let at = |map: &ShardMap, number: u32| {
        let topic = format!("gps/eu-north/d{number}/position");
        let shard = map.of_topic(&topic.parse().unwrap());
        map.names()[shard.at()].clone()
    };
    let everything = TopicFilter::from_static("gps/eu/+/position");
    let eu = whole.named("eu").unwrap();
    assert_eq!(whole.of_filter(&everything), Reach::One(eu));
    let opened = whole.with_region(&part(2, "eu", 1 << 31, u32::MAX));
    let second = opened.named("eu#2").unwrap();
    assert_eq!(opened.stage("eu#2"), Some(MoveStage::Opened));
    assert_eq!(opened.stage("eu"), Some(MoveStage::Routed));
    let halved = opened.with_stage(second, MoveStage::Routed);
    let both = Reach::Many(vec![eu, second]);
    assert_eq!(halved.of_filter(&everything), both);
    let quartered = halved.with_region(&part(3, "eu#2", 3 << 30, u32::MAX));
    let third = quartered.named("eu#3").unwrap();
    let quartered = quartered.with_stage(third, MoveStage::Routed);
    let mut counts = BTreeMap::new();
    for number in 0..400 {
        let hash = hash_of(&format!("d{number}"));
        let (before, after) = match hash >> 30 {
            0 | 1 => ("eu", "eu"),
            2 => ("eu#2", "eu#2"),
            _ => ("eu#2", "eu#3"),
        };
        assert_eq!(at(&opened, number), "eu");
        assert_eq!(at(&halved, number), before);
        assert_eq!(at(&quartered, number), after);
        *counts.entry(after).or_insert(0) += 1;
        // The home follows from the client id; the former home is where the id belonged before.
        let client = format!("eu-north.d{number}");
        let homes = quartered.former_homes(&client);
        let expected: &[ShardIndex] = match hash_of(&client) >> 30 {
            0 | 1 => &[],
            2 => &[eu],
            _ => &[second, eu],
        };
        assert_eq!(homes, expected);
    }
    assert!(counts["eu"] > 150 && counts["eu#2"] > 70 && counts["eu#3"] > 70);
}

#[test]
fn a_new_region_takes_its_topics_when_it_is_routed_and_not_before() {
    let before = map();
    let defaults: Vec<String> = (0..4).map(|number| format!("default-{number}")).collect();
    let opened = before.with_region(&region("eu-north", &["eu".to_owned()]));
    let opened = opened.with_region(&region("mars", &defaults));
    let rover = TopicName::from_static("gps/mars/rover/position");
    let mars = opened.named("mars").unwrap();
    assert_eq!(opened.of_topic(&rover), before.of_topic(&rover));
    assert!(!opened.holds(&rover) && opened.all().all(|shard| shard != mars));
    let held = opened.with_stage(mars, MoveStage::Held);
    assert_eq!(held.of_topic(&rover), before.of_topic(&rover));
    assert!(held.holds(&rover) && held.next_of_topic(&rover) == mars);
    assert!(!held.holds(&TopicName::from_static("gps/venus/rover/position")));
    let routed = held.with_stage(mars, MoveStage::Routed);
    assert_eq!(routed.of_topic(&rover), mars);
    assert_eq!(topic(&routed, "gps/mars-1/rover/position"), "mars");
    assert_eq!(topic(&routed, "gps/eu-north/x"), "eu");
    let source = before.of_topic(&rover);
    assert!(routed.topic_has_left(source, &rover) && !routed.topic_has_left(mars, &rover));
    let reach = routed.of_filter(&TopicFilter::from_static("geo/mars/#"));
    assert_eq!(reach.shards().len(), 5, "its own, and where it was");
    // Existing shards keep their index.
    assert_eq!(routed.names()[..before.names().len()], *before.names());
}

#[test]
fn topics_of_a_removed_region_wait_and_then_belong_to_the_next_shorter_name() {
    let defaults: Vec<String> = (0..4).map(|number| format!("default-{number}")).collect();
    let before = map();
    let with = |map: &ShardMap, name: &str, sources: &[String]| {
        let map = map.with_region(&region(name, sources));
        let shard = map.named(name).unwrap();
        map.with_stage(shard, MoveStage::Routed)
    };
    let all = with(&before, "mars", &defaults);
    let all = with(&all, "eu-north", &["eu".to_owned()]);
    let all = with(&all, "eu-north-1", &["eu-north".to_owned()]);
    let (mars, north) = (all.named("mars").unwrap(), all.named("eu-north").unwrap());
    let rover = TopicName::from_static("gps/mars/rover/position");
    let closing = all.with_stage(mars, MoveStage::Closing);
    assert!(closing.holds(&rover) && closing.of_topic(&rover) == mars);
    assert_eq!(closing.next_of_topic(&rover), before.of_topic(&rover));
    let filter = TopicFilter::from_static("gps/mars/+/position");
    assert_eq!(closing.of_filter(&filter).shards().len(), 4);
    let left = closing.without_region(mars).without_region(north);
    assert!(!left.holds(&rover));
    assert_eq!(left.of_topic(&rover), before.of_topic(&rover));
    assert_eq!(topic(&left, "gps/eu-north/x"), "eu");
    assert_eq!(topic(&left, "gps/eu-north-1/x"), "eu-north-1");
    assert!(left.has_removed("mars") && !left.has_removed("eu"));
    assert_eq!((left.named("mars"), left.stage("mars")), (None, None));
    assert!(left.all().all(|shard| shard != mars && shard != north));
    // The places of all others stay, and no filter reaches a removed shard.
    let last = left.named("eu-north-1").unwrap();
    assert_eq!(last, all.named("eu-north-1").unwrap());
    assert_eq!(
        left.of_filter(&TopicFilter::from_static("gps/eu-north-1/#")),
        Reach::One(last)
    );
    assert!(left.sources(last).is_empty());
    assert_eq!(left.founding(), before.names().len());
    let again = left.with_region(&region("mars#r2", &defaults));
    assert_eq!(again.named("mars#r2").unwrap().at(), all.names().len());
}

#[test]
fn a_session_may_live_where_its_region_was_before() {
    let by_hash = map().by_hash(&["mars-north.rover"]);
    let defaults: Vec<String> = (0..4).map(|number| format!("default-{number}")).collect();
    let map = map().with_region(&region("mars", &defaults));
    let mars = map.named("mars").unwrap();
    let map = map.with_stage(mars, MoveStage::Routed);
    let map = map.with_region(&region("mars-north", &["mars".to_owned()]));
    let north = map.named("mars-north").unwrap();
    assert_eq!(map.of_client("mars-north.rover"), mars);
    assert_eq!(map.former_homes("mars-north.rover"), [by_hash]);
    let map = map.with_stage(north, MoveStage::Routed);
    assert_eq!(map.of_client("mars-north.rover"), north);
    assert_eq!(map.former_homes("mars-north.rover"), [mars, by_hash]);
    assert!(map.former_homes("us-east.truck-7").is_empty());
    assert!(map.former_homes("nobody").is_empty());
}

#[test]
fn a_client_lives_in_the_region_that_its_id_names() {
    let map = map();
    assert_eq!(
        map.names()[map.of_client("us-east.truck-7").at()],
        "us-east"
    );
    assert!(map.names()[map.of_client("truck-7").at()].starts_with("default-"));
}
