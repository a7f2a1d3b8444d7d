//! Every key, with the range of its number.

use meridian_settings::ValueKind;

use super::*;

/// Every section and every kind of sink, so that every key is read. The service of `auth.http` has
/// no certificate, because the authorities of the system would be read each time.
pub(super) const EVERYTHING: &str = "[node]\n[cluster]\n[sharding]\n[auth]\n[auth.http]\nurl = \"http://127.0.0.1/\"\n[limits]\n[durability]\n[geo]\n\
    [auth.oidc]\nissuer = \"http://127.0.0.1\"\nclient_id = \"c\"\nredirect_urls = [\"https://h/\"]\nroles.g = \"viewer\"\n\
    [auth.ldap]\nurl = \"ldap://127.0.0.1\"\nstarttls = false\nbind_dn = \"d\"\nbind_password = \"p\"\nuser_base = \"b\"\nroles.g = \"viewer\"\n\
    [addresses]\nurl = \"http://127.0.0.1/\"\n\
    [listeners.tcp]\n[listeners.ws]\n[listeners.http]\ncert = \"c\"\nkey = \"k\"\n[listeners.tls]\ncert = \"c\"\nkey = \"k\"\n\
    [listeners.wss]\ncert = \"c\"\nkey = \"k\"\n[listeners.http_ingest]\ncert = \"c\"\nkey = \"k\"\n\
    [listeners.quic]\ncert = \"c\"\nkey = \"k\"\n[listeners.coap]\n[listeners.coaps]\ncert = \"c\"\nkey = \"k\"\n[sinks.s]\ntype = \"file\"\npath = \"f\"\n\
    [sinks.g]\ntype = \"grpc\"\nurl = \"https://h\"\n\
    [sinks.t]\ntype = \"timescale\"\nurl = \"postgres://m@127.0.0.1/m\"\n\
    [sinks.k]\ntype = \"kafka\"\nbootstrap_servers = \"h:9092\"\n\
    [sinks.m]\ntype = \"mqtt\"\nurl = \"mqtts://h\"\n\
    [sinks.o]\ntype = \"file\"\npath = \"s3://bucket\"\naccess_key_id = \"k\"\nsecret_access_key = \"s\"\n\
    [sinks.r]\ntype = \"redis\"\nurl = \"redis://h\"\n\
    [sinks.w]\ntype = \"webhook\"\nurl = \"https://h/\"\n[backup]\npath = \"b\"\n";

/// Every key that a node reads, with the kind of its values.
pub(super) fn all_keys() -> BTreeMap<String, ValueKind> {
    let mut reader = SettingsReader::parse(EVERYTHING, []).unwrap();
    let _config = read(&mut reader, Path::new(""));
    let mut known = reader.known().clone();
    // The group `g` is an entry of a required table, and no key.
    known.retain(|key, _| !key.ends_with(".roles.g"));
    assert_eq!(reader.finish(), [], "the file that has everything is right");
    known
}

/// The two ends of a range such as `from 1s to 7d`, and whether `off` is allowed.
fn ends(range: &str) -> (String, String, bool) {
    let (ends, off) = match range.strip_suffix(", or off") {
        Some(ends) => (ends, true),
        None => (range, false),
    };
    let (low, high) = ends
        .strip_prefix("from ")
        .unwrap()
        .split_once(" to ")
        .unwrap();
    (low.to_owned(), high.to_owned(), off)
}

/// The mistakes with `value` at `key`, set by an environment variable.
fn mistakes_with(key: &str, value: &str) -> Vec<Mistake> {
    let variable = format!("MERIDIAN__{}", key.to_ascii_uppercase().replace('.', "__"));
    let mut reader = SettingsReader::parse(EVERYTHING, [(variable, value.to_owned())]).unwrap();
    let _config = read(&mut reader, Path::new(""));
    reader.finish()
}

#[test]
fn every_number_is_refused_outside_its_range_with_key_and_range() {
    let mut tried = 0;
    for (key, kind) in all_keys() {
        let ValueKind::Measured(range) = kind else {
            continue;
        };
        tried += 1;
        let (low, high, off) = ends(&range);
        let unit = low.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.');
        // Other mistakes may concern the number itself, such as a replication that needs more
        // nodes.
        let concerns = |mistake: &&Mistake| mistake.key == key && mistake.what.contains(" to ");
        for right in [&low, &high] {
            let mistakes = mistakes_with(&key, right);
            assert_eq!(mistakes.iter().find(concerns), None, "{key} = {right}");
        }
        let off_is_wrong = mistakes_with(&key, "off").iter().any(|one| one.key == key);
        assert_eq!(off_is_wrong, !off, "{key} = off");
        let number = |text: &str| -> f64 {
            let end = text.find(|c: char| !c.is_ascii_digit() && c != '.');
            text[..end.unwrap_or(text.len())].parse().unwrap()
        };
        let mut wrong = vec![
            "-1".to_owned(),
            format!("-1{unit}"),
            "-9223372036854775808".to_owned(),
            "9223372036854775807".to_owned(),
            format!("18446744073709551615{unit}"),
            format!("18446744073709551616{unit}"),
            format!("1e400{unit}"),
            format!(
                "{}{}",
                number(&high) + 1.0,
                high.trim_start_matches(|c: char| c.is_ascii_digit() || c == '.')
            ),
            "NaN".to_owned(),
            "inf".to_owned(),
            String::new(),
        ];
        // Where `off` is not allowed, zero is a mistake.
        if number(&low) > 0.0 {
            wrong.extend(["0".to_owned(), format!("0{unit}")]);
        }
        for wrong in wrong {
            let mistakes = mistakes_with(&key, &wrong);
            let is_reported = mistakes
                .iter()
                .any(|mistake| mistake.key == key && mistake.what.contains(&range));
            assert!(is_reported, "{key} = {wrong:?}: {mistakes:?}");
        }
    }
    assert!(tried >= 20, "only {tried} keys are measured");
}

/// Zero has a special meaning at these keys, and nowhere else.
#[test]
fn zero_is_accepted_only_where_it_means_something() {
    let zero: Vec<String> = all_keys()
        .into_iter()
        .filter(|(_, kind)| *kind != ValueKind::Other)
        .map(|(key, _)| key)
        .filter(|key| {
            ["0", "0m", "0s", "0B"]
                .iter()
                .any(|zero| mistakes_with(key, zero).is_empty())
        })
        .collect();
    // A period is closed at its end; every movement is reported; an overspeed counts at once; the
    // number is the Kafka cluster's default; all rotated files are kept; no event may become a dead
    // letter.
    assert_eq!(
        zero,
        [
            "figures.final_after",
            "geo.min_distance",
            "geo.speed_limit_after",
            "sinks.g.dead_letters_max",
            "sinks.k.dead_letters_max",
            "sinks.k.partitions",
            "sinks.k.replication",
            "sinks.m.dead_letters_max",
            "sinks.o.dead_letters_max",
            "sinks.r.dead_letters_max",
            "sinks.s.dead_letters_max",
            "sinks.s.keep",
            "sinks.t.dead_letters_max",
            "sinks.w.dead_letters_max"
        ]
    );
}

#[test]
fn a_number_of_another_type_is_refused_with_the_range() {
    for wrong in [
        "nan",
        "1.5",
        "true",
        "\"many\"",
        "[1]",
        "9223372036854775807",
        "-1",
    ] {
        let mistakes = load(&format!("[limits]\nmax_inflight = {wrong}"), &[]).unwrap_err();
        assert!(
            mistakes[0].starts_with("limits.max_inflight: ")
                && mistakes[0].contains("from 1 to 65535"),
            "{mistakes:?}"
        );
    }
}
