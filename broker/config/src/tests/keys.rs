//! Every key, with the range of its number.

use meridian_settings::Kind;

use super::*;

/// Every section and every kind of sink, so that every key is read. The service of `auth.http` has
/// no certificate, because the authorities of the system would be read each time.
const EVERYTHING: &str = "[node]\n[cluster]\n[sharding]\n[auth]\n[auth.http]\nurl = \"http://127.0.0.1/\"\n[limits]\n[durability]\n[geo]\n\
    [listeners.tcp]\n[listeners.ws]\n[listeners.http]\ncert = \"c\"\nkey = \"k\"\n[listeners.tls]\ncert = \"c\"\nkey = \"k\"\n\
    [listeners.wss]\ncert = \"c\"\nkey = \"k\"\n[listeners.http_ingest]\ncert = \"c\"\nkey = \"k\"\n\
    [listeners.coap]\n[listeners.coaps]\ncert = \"c\"\nkey = \"k\"\n[sinks.s]\ntype = \"file\"\npath = \"f\"\n\
    [sinks.g]\ntype = \"grpc\"\nurl = \"https://h\"\n\
    [sinks.t]\ntype = \"timescale\"\nurl = \"postgres://m@127.0.0.1/m\"\n\
    [sinks.k]\ntype = \"kafka\"\nbootstrap_servers = \"h:9092\"\n\
    [sinks.m]\ntype = \"mqtt\"\nurl = \"mqtts://h\"\n\
    [sinks.o]\ntype = \"file\"\npath = \"s3://bucket\"\naccess_key_id = \"k\"\nsecret_access_key = \"s\"\n\
    [sinks.r]\ntype = \"redis\"\nurl = \"redis://h\"\n\
    [sinks.w]\ntype = \"webhook\"\nurl = \"https://h/\"\n[backup]\npath = \"b\"\n";

/// The keys that hold no number. A new key is either here, or read with a range.
const NOT_MEASURED: &[&str] = &[
    "auth.acl_file",
    "auth.allow_anonymous",
    "auth.api_token",
    "auth.bind_client_id",
    "auth.http.allow_cleartext",
    "auth.http.ca",
    "auth.http.url",
    "auth.jwt_audience",
    "auth.jwt_ca",
    "auth.jwt_client_id_claim",
    "auth.jwt_discovery",
    "auth.jwt_issuer",
    "auth.jwt_keys",
    "auth.jwt_keys_url",
    "auth.jwt_regions_claim",
    "auth.jwt_role_claim",
    "auth.publish_geo",
    "auth.purge_retained",
    "auth.response_topics",
    "auth.users_file",
    "backup.access_key_id",
    "backup.allow_cleartext",
    "backup.ca",
    "backup.endpoint",
    "backup.key_file",
    "backup.path",
    "backup.s3_region",
    "backup.secret_access_key",
    "backup.secret_access_key_file",
    "backup.session_token",
    "backup.session_token_file",
    "cluster.advertise",
    "cluster.bind",
    "cluster.bootstrap",
    "cluster.ca",
    "cluster.cert",
    "cluster.join_token",
    "cluster.key",
    "cluster.name",
    "cluster.seeds",
    "cluster.server_reference",
    "cluster.witness",
    "dashboard.nodes",
    "dashboard.tiles",
    "dashboard.tiles_credit",
    "dashboard.tiles_credit_url",
    "durability.fsync",
    "geo.device_scope",
    "geo.ignition_alerts",
    "geo.input",
    "geo.protobuf_input",
    "geo.region",
    "listeners.coap.bind",
    "listeners.coaps.bind",
    "listeners.coaps.cert",
    "listeners.coaps.client_ca",
    "listeners.coaps.client_crl",
    "listeners.coaps.identity",
    "listeners.coaps.key",
    "listeners.coaps.psk_file",
    "listeners.http.bind",
    "listeners.http.cert",
    "listeners.http.client_ca",
    "listeners.http.client_crl",
    "listeners.http.identity",
    "listeners.http.key",
    "listeners.http.min_version",
    "listeners.http.proxy_protocol",
    "listeners.http_ingest.bind",
    "listeners.http_ingest.cert",
    "listeners.http_ingest.client_ca",
    "listeners.http_ingest.client_crl",
    "listeners.http_ingest.identity",
    "listeners.http_ingest.key",
    "listeners.http_ingest.min_version",
    "listeners.http_ingest.proxy_protocol",
    "listeners.http_ingest.region",
    "listeners.quic.bind",
    "listeners.quic.cert",
    "listeners.quic.client_ca",
    "listeners.quic.client_crl",
    "listeners.quic.identity",
    "listeners.quic.key",
    "listeners.quic.min_version",
    "listeners.tcp.advertise",
    "listeners.tcp.bind",
    "listeners.tcp.proxy_protocol",
    "listeners.tls.advertise",
    "listeners.tls.bind",
    "listeners.tls.cert",
    "listeners.tls.client_ca",
    "listeners.tls.client_crl",
    "listeners.tls.identity",
    "listeners.tls.key",
    "listeners.tls.min_version",
    "listeners.tls.proxy_protocol",
    "listeners.ws.advertise",
    "listeners.ws.allowed_origins",
    "listeners.ws.bind",
    "listeners.ws.proxy_protocol",
    "listeners.wss.advertise",
    "listeners.wss.allowed_origins",
    "listeners.wss.bind",
    "listeners.wss.cert",
    "listeners.wss.client_ca",
    "listeners.wss.client_crl",
    "listeners.wss.identity",
    "listeners.wss.key",
    "listeners.wss.min_version",
    "listeners.wss.proxy_protocol",
    "node.data_dir",
    "node.identity_file",
    "node.standby",
    "node.witness",
    "node.zone",
    "push.contact",
    "push.hosts",
    "push.key_file",
    "sharding.client_region",
    "sharding.regions",
    "sharding.roots",
    "sinks.g.ca",
    "sinks.g.cert",
    "sinks.g.devices",
    "sinks.g.events",
    "sinks.g.fences",
    "sinks.g.key",
    "sinks.g.regions",
    "sinks.g.token_file",
    "sinks.g.topics",
    "sinks.g.type",
    "sinks.g.url",
    "sinks.k.aws.access_key_id",
    "sinks.k.aws.access_key_id_file",
    "sinks.k.aws.region",
    "sinks.k.aws.secret_access_key",
    "sinks.k.aws.secret_access_key_file",
    "sinks.k.bootstrap_servers",
    "sinks.k.devices",
    "sinks.k.events",
    "sinks.k.fences",
    "sinks.k.format",
    "sinks.k.message_topic",
    "sinks.k.oauth.audience",
    "sinks.k.oauth.ca",
    "sinks.k.oauth.client_id",
    "sinks.k.oauth.client_secret",
    "sinks.k.oauth.client_secret_file",
    "sinks.k.oauth.scope",
    "sinks.k.oauth.token_url",
    "sinks.k.property_files.sasl.password",
    "sinks.k.property_files.sasl.username",
    "sinks.k.property_files.ssl.key.password",
    "sinks.k.property_files.ssl.key.pem",
    "sinks.k.property_files.ssl.keystore.password",
    "sinks.k.regions",
    "sinks.k.topic",
    "sinks.k.topic_prefix",
    "sinks.k.topics",
    "sinks.k.transactional",
    "sinks.k.type",
    "sinks.m.ca",
    "sinks.m.cert",
    "sinks.m.client_id",
    "sinks.m.devices",
    "sinks.m.events",
    "sinks.m.fences",
    "sinks.m.key",
    "sinks.m.password_file",
    "sinks.m.protocol",
    "sinks.m.regions",
    "sinks.m.retain",
    "sinks.m.topic",
    "sinks.m.topics",
    "sinks.m.type",
    "sinks.m.url",
    "sinks.m.username",
    "sinks.o.access_key_id",
    "sinks.o.allow_cleartext",
    "sinks.o.ca",
    "sinks.o.devices",
    "sinks.o.endpoint",
    "sinks.o.events",
    "sinks.o.fences",
    "sinks.o.format",
    "sinks.o.path",
    "sinks.o.regions",
    "sinks.o.s3_region",
    "sinks.o.secret_access_key",
    "sinks.o.secret_access_key_file",
    "sinks.o.session_token",
    "sinks.o.session_token_file",
    "sinks.o.topics",
    "sinks.o.type",
    "sinks.r.ca",
    "sinks.r.cert",
    "sinks.r.devices",
    "sinks.r.events",
    "sinks.r.fences",
    "sinks.r.key",
    "sinks.r.password_file",
    "sinks.r.prefix",
    "sinks.r.regions",
    "sinks.r.topics",
    "sinks.r.type",
    "sinks.r.url",
    "sinks.r.username",
    "sinks.s.devices",
    "sinks.s.events",
    "sinks.s.fences",
    "sinks.s.format",
    "sinks.s.path",
    "sinks.s.regions",
    "sinks.s.topics",
    "sinks.s.type",
    "sinks.t.ca",
    "sinks.t.devices",
    "sinks.t.events",
    "sinks.t.fences",
    "sinks.t.password_file",
    "sinks.t.regions",
    "sinks.t.topics",
    "sinks.t.type",
    "sinks.t.url",
    "sinks.w.ca",
    "sinks.w.devices",
    "sinks.w.events",
    "sinks.w.fences",
    "sinks.w.regions",
    "sinks.w.secret",
    "sinks.w.secret_file",
    "sinks.w.topics",
    "sinks.w.type",
    "sinks.w.url",
    "subscriptions.shared",
    "tracing.ca",
    "tracing.endpoint",
];

/// Every key that a node reads, with the kind of its values.
fn all_keys() -> BTreeMap<String, Kind> {
    let mut reader = Reader::parse(EVERYTHING, []).unwrap();
    let _config = read(&mut reader, Path::new(""));
    let known = reader.known().clone();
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
    let mut reader = Reader::parse(EVERYTHING, [(variable, value.to_owned())]).unwrap();
    let _config = read(&mut reader, Path::new(""));
    reader.finish()
}

#[test]
fn every_key_is_measured_or_known_not_to_be() {
    for (key, kind) in all_keys() {
        let listed = NOT_MEASURED.contains(&key.as_str());
        assert_eq!(kind == Kind::Other, listed, "{key}");
    }
}

#[test]
fn every_number_is_refused_outside_its_range_with_key_and_range() {
    let mut tried = 0;
    for (key, kind) in all_keys() {
        let Kind::Measured(range) = kind else {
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
        let off_is_wrong = !mistakes_with(&key, "off").is_empty();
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
        .filter(|(_, kind)| *kind != Kind::Other)
        .map(|(key, _)| key)
        .filter(|key| {
            ["0", "0m", "0s", "0B"]
                .iter()
                .any(|zero| mistakes_with(key, zero).is_empty())
        })
        .collect();
    // Every movement is reported; an overspeed counts at once; the number is the Kafka cluster's
    // default; all rotated files are kept; no event may become a dead letter.
    assert_eq!(
        zero,
        [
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
