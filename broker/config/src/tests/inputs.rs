//! Topics and payloads of positions.

use super::*;

/// Feeds that people have: a tracker with both coordinates in one text, messages without a time,
/// and all ships on one topic.
const FEEDS: &str = r#"
[geo.payloads.teltonika]
input = ["{device}/data"]
[geo.payloads.teltonika.fields]
ts = "/state/reported/ts"
lat = "/state/reported/latlng"
lon = "/state/reported/latlng"

[geo.payloads.teslamate]
input = ["teslamate/{region}/{device}/location"]
[geo.payloads.teslamate.fields]
lat = "/latitude"
lon = "/longitude"

[geo.payloads.ais]
input = ["ais/data"]
[geo.payloads.ais.fields]
device = "/mmsi"
ts = "/rxuxtime"
lat = "/lat"
lon = "/lon"
"#;

fn inputs(text: &str) -> Vec<String> {
    let inputs = load(text, &[]).unwrap().geo.inputs;
    inputs.iter().map(ToString::to_string).collect()
}

#[test]
fn topics_without_a_region_or_a_device_need_the_topic_of_meridians_own_positions() {
    const POSITIONS: &str = "gps/{region}/{device}/position";
    let own = ["teslamate/{region}/{device}/location", "ais/data"];
    let found = inputs(FEEDS);
    assert!(own.iter().all(|own| found.iter().any(|input| input == own)));
    let only = |input: &str| inputs(&format!("[geo]\ninput = [\"{input}\"]\n"));
    let phones = "owntracks/{user}/{device}";
    assert_eq!(only(phones), [phones, POSITIONS]);
    assert_eq!(only("acme/{region}/{device}"), ["acme/{region}/{device}"]);
    let taken = format!(
        "{FEEDS}[geo]\ninput = []\n[geo.payloads.own]\ninput = [\"{POSITIONS}\"]\n[geo.payloads.own.fields]\n\
         lat = \"/y\"\nlon = \"/x\"\n"
    );
    let mistakes = load(&taken, &[]).unwrap_err();
    assert!(mistakes[0].contains("use another topic"), "{mistakes:?}");
}

#[test]
fn devices_without_a_region_in_their_topic_have_the_region_of_devices_over_http() {
    let http = "[listeners.http_ingest]\nbind = \"127.0.0.1:0\"\n";
    let one = "[sharding]\nregions = [\"hel\"]\n";
    let two = "[sharding]\nregions = [\"hel\", \"oulu\"]\n";
    let geo = "[geo]\nregion = \"turku\"\n[geo.regions]\n\"bus-*\" = \"oulu\"\n";
    for (text, truck, bus, over_http) in [
        (String::new(), "default", "default", None),
        (one.to_owned(), "hel", "hel", None),
        (two.to_owned(), "default", "default", None),
        (
            format!("{one}{http}"),
            "default",
            "default",
            Some("default"),
        ),
        (
            format!("{one}{http}region = \"espoo\"\n"),
            "espoo",
            "espoo",
            Some("espoo"),
        ),
        (format!("{http}{geo}"), "turku", "oulu", Some("turku")),
        (
            format!("{http}region = \"espoo\"\n{geo}"),
            "turku",
            "oulu",
            Some("espoo"),
        ),
    ] {
        let config = load(&text, &[]).unwrap();
        let regions = &config.geo.regions;
        assert_eq!(regions.of("truck", None), truck, "{text}");
        assert_eq!(regions.of("bus-1", None), bus, "{text}");
        let ingest = config.listeners.get(ListenerKind::HttpIngest);
        let ingest = ingest.map(|ingest| config.regions_at(ingest).of("truck", None).to_owned());
        assert_eq!(ingest.as_deref(), over_http, "{text}");
    }
}

#[test]
fn a_mistake_in_a_mapping_is_told_with_its_key_and_what_to_write() {
    let changed = |from: &str, to: &str| {
        assert!(FEEDS.contains(from), "{from}");
        load(&FEEDS.replace(from, to), &[]).unwrap_err().join("\n")
    };
    for (from, to, expected) in [
        (
            "{device}/data",
            "{imei}/data",
            "geo.payloads.teltonika.input[0]: contains the level `{imei}`",
        ),
        (
            "device = \"/mmsi\"",
            "",
            "geo.payloads.ais.input[0]: names no device: write {device}",
        ),
        (
            "ais/data",
            "ais/{device}",
            "geo.payloads.ais.input[0]: contains {device}, but `device` is among the fields",
        ),
        (
            "lat = \"/latitude\"",
            "",
            "geo.payloads.teslamate.fields.lat: is missing: write where",
        ),
        (
            "ts = \"/rxuxtime\"",
            "ts = \"now\"",
            "geo.payloads.ais.fields.ts: must begin with a JSON pointer",
        ),
    ] {
        let mistakes = changed(from, to);
        assert!(mistakes.starts_with(expected), "{mistakes}");
    }
    let both = "[geo]\ninput = [\"owntracks/{region}/{device}\", \"owntracks/{user}/{device}\"]\n";
    let mistakes = load(both, &[]).unwrap_err();
    assert!(mistakes[0].contains("remove one of them"), "{mistakes:?}");
}
