//! Sections of sinks.

use super::*;

/// Sections with one mistake each, and the beginning of its report.
const MISTAKES: &[(&str, &str)] = &[
    (
        "type = \"carrier-pigeon\"\nloft = 3",
        "sinks.x.type: unknown type of sink `carrier-pigeon`",
    ),
    ("path = \"events.ndjson\"", "sinks.x.type: is missing: "),
    ("type = \"file\"", "sinks.x.path: is missing"),
    (
        "type = \"file\"\npath = \"lake\"\nformat = \"orc\"",
        "sinks.x.format: unknown format `orc`: write ndjson or parquet",
    ),
    (
        "type = \"file\"\npath = \"s3://fleet\"",
        "sinks.x.access_key_id: is missing",
    ),
    (
        "type = \"file\"\npath = \"s3://fleet\"\naccess_key_id = \"k\"",
        "sinks.x.secret_access_key: is missing",
    ),
    (
        "type = \"file\"\npath = \"s3://fleet\"\nendpoint = \"http://10.0.0.1:9000\"",
        "sinks.x.endpoint: sends data to another machine without encryption",
    ),
    ("type = \"timescale\"", "sinks.x.url: is missing"),
    (
        "type = \"timescale\"\nurl = \"postgres://u@db.example/x\"",
        "sinks.x.url: connects to another machine",
    ),
    ("type = \"kafka\"", "sinks.x.bootstrap_servers: is missing"),
    (
        "type = \"kafka\"\nbootstrap_servers = \"h:1\"\n[sinks.x.properties]\nacks = \"1\"",
        "sinks.x.properties.acks: cannot be configured",
    ),
    (
        "type = \"kafka\"\nbootstrap_servers = \"h:1\"\ntopic_prefix = \"../\"",
        "sinks.x.topic_prefix: must be",
    ),
    (
        "type = \"kafka\"\nbootstrap_servers = \"h:1\"\ntopic = \"fleet/{region}\"",
        "sinks.x.topic: must consist of placeholders, letters",
    ),
    (
        "type = \"kafka\"\nbootstrap_servers = \"h:1\"\ntopic_prefix = \"\"\ntopic = \"{device}\"",
        "sinks.x.topic: requires a topic_prefix",
    ),
    ("type = \"mqtt\"", "sinks.x.url: is missing: write mqtts://"),
    (
        "type = \"mqtt\"\nurl = \"mqtt://ann:secret@h\"",
        "sinks.x.url: must not contain a user and a password",
    ),
    (
        "type = \"mqtt\"\nurl = \"mqtt://h\"\npassword = \"secret\"",
        "sinks.x.password: unknown key; did you mean sinks.x.password_file?",
    ),
    (
        "type = \"mqtt\"\nurl = \"mqtt://h\"\nca = \"ca.pem\"",
        "sinks.x.url: is not encrypted, so certificates have no effect: begin it with mqtts://",
    ),
    (
        "type = \"mqtt\"\nurl = \"mqtts://h\"\ncert = \"me.pem\"",
        "sinks.x.key: is missing",
    ),
    (
        "type = \"mqtt\"\nurl = \"mqtts://h\"\ntopic = \"fleet/{devise}\"",
        "sinks.x.topic: unknown placeholder `{devise}`; the placeholders are {region}, {device}",
    ),
    (
        "type = \"mqtt\"\nurl = \"mqtts://h\"\nprotocol = \"3.1\"",
        "sinks.x.protocol: unknown version `3.1`",
    ),
    ("type = \"grpc\"", "sinks.x.url: is missing: write https://"),
    (
        "type = \"grpc\"\nurl = \"grpc://h\"",
        "sinks.x.url: must begin with https:// or http://",
    ),
    (
        "type = \"grpc\"\nurl = \"http://h\"\nca = \"ca.pem\"",
        "sinks.x.url: is not encrypted",
    ),
    (
        "type = \"redis\"",
        "sinks.x.url: is missing: write redis://",
    ),
    (
        "type = \"redis\"\nurl = \"redis://:secret@h\"",
        "sinks.x.url: must not contain a user and a password",
    ),
    (
        "type = \"redis\"\nurl = \"redis://h/live\"",
        "sinks.x.url: must end with the number of a database",
    ),
    (
        "type = \"webhook\"\nurl = \"http://169.254.169.254/\"",
        "sinks.x.url: link-local",
    ),
    (
        "type = \"file\"\npath = \"a\"\nfence = [\"f\"]",
        "sinks.x.fence: unknown key; did you mean sinks.x.fences?",
    ),
];

#[test]
fn a_sink_is_told_what_it_lacks() {
    for (section, expected) in MISTAKES {
        let mistakes = load(&format!("[sinks.x]\n{section}\n"), &[]).unwrap_err();
        assert!(
            mistakes.len() == 1 && mistakes[0].starts_with(expected),
            "{section}: {mistakes:?}"
        );
    }
    let named = load("[sinks.\"a/b\"]\ntype = \"file\"\npath = \"x\"", &[]).unwrap_err();
    assert!(
        named[0].starts_with("sinks.a/b: the name must be"),
        "{named:?}"
    );
}

#[test]
fn a_sink_is_told_which_messages_it_cannot_get() {
    let file = "type = \"file\"\npath = \"a\"";
    let mqtt = "type = \"mqtt\"\nurl = \"mqtts://h\"";
    let kafka = "type = \"kafka\"\nbootstrap_servers = \"h:1\"";
    for (kind, more, expected) in [
        (
            file,
            "topics = [\"$SYS/#\"]",
            "sinks.x.topics: $SYS/# selects no message",
        ),
        (
            file,
            "topics = [\"geo/+/+/position\"]",
            "sinks.x.topics: geo/+/+/position selects topics of the broker",
        ),
        (
            file,
            "topics = [\"can/#\"]\ndevices = [\"truck-*\"]",
            "sinks.x.devices: cannot choose among the messages of can/#: put {region} and {device}",
        ),
        (
            file,
            "topics = [\"can/+/+/engine\"]\nfences = [\"depot\"]",
            "sinks.x.fences: cannot choose among messages",
        ),
        (
            mqtt,
            "topics = [\"can/#\"]\nprotocol = \"3.1.1\"",
            "sinks.x.protocol: must be 5.0 for a sink with topics",
        ),
        (
            kafka,
            "message_topic = \"{kind}\"",
            "sinks.x.message_topic: unknown placeholder `{kind}`",
        ),
    ] {
        let mistakes = load(&format!("[sinks.x]\n{kind}\n{more}\n"), &[]).unwrap_err();
        assert!(
            mistakes.len() == 1 && mistakes[0].starts_with(expected),
            "{more}: {mistakes:?}"
        );
    }
    let both = "topics = [\"can/+/+/engine/#\"]\ndevices = [\"truck-*\"]";
    let config = load(&format!("[sinks.x]\n{file}\n{both}"), &[]).unwrap();
    let topics = &config.sinks["x"].filter.topics;
    assert_eq!(topics[0].to_string(), "can/+/+/engine/#");
}

#[test]
fn corrections_and_figures_select_topics_of_kafka_and_are_a_mistake_for_redis() {
    for (event, expected) in [
        ("alert", (false, false)),
        ("correction", (true, false)),
        ("corrections", (true, false)),
        ("figures", (false, true)),
    ] {
        let read = |keys: &str| load(&format!("[sinks.x]\nevents = [\"{event}\"]\n{keys}"), &[]);
        let config = read("type = \"kafka\"\nbootstrap_servers = \"h:1\"").unwrap();
        let SinkKind::Kafka(kafka) = &config.sinks["x"].kind else {
            panic!("the type is kafka")
        };
        assert_eq!((kafka.takes_corrections, kafka.takes_figures), expected);
        let mistakes = read("type = \"redis\"\nurl = \"redis://127.0.0.1\"").err();
        let is_named = mistakes.map(|all| all[0].starts_with("sinks.x.events: must not name"));
        assert_eq!(is_named, (event != "alert").then_some(true), "{event}");
    }
}

#[test]
fn access_tokens_for_kafka_need_a_complete_section_and_their_secret_is_not_shown() {
    let kafka = "[sinks.x]\ntype = \"kafka\"\nbootstrap_servers = \"h:1\"\n";
    let oauth = "[sinks.x.oauth]\ntoken_url = \"https://id.example/token\"\nclient_id = \"m\"\n";
    let aws = "[sinks.x.aws]\nregion = \"eu-north-1\"\naccess_key_id = \"AKID\"\n";
    for (section, name) in [
        (oauth, "OAUTH__CLIENT_SECRET"),
        (aws, "AWS__SECRET_ACCESS_KEY"),
    ] {
        let secret = (&*format!("MERIDIAN__SINKS__X__{name}"), "hunter2");
        let config = load(&format!("{kafka}{section}"), &[secret]).unwrap();
        let shown = format!("{config:?}");
        assert!(shown.contains("tokens: Some") && !shown.contains("hunter2"));
        let mistakes = load(&format!("{kafka}{section}"), &[]).unwrap_err();
        let key = name.to_lowercase().replace("__", ".");
        assert_eq!(mistakes.len(), 1, "{mistakes:?}");
        assert!(
            mistakes[0].starts_with(&format!("sinks.x.{key}: is missing")),
            "{mistakes:?}"
        );
    }
    let cleartext = oauth.replace("https", "http") + "client_secret = \"hunter2\"";
    let mistakes = load(&format!("{kafka}{cleartext}"), &[]).unwrap_err();
    assert!(
        mistakes[0].starts_with("sinks.x.oauth.token_url: sends data"),
        "{mistakes:?}"
    );
}

#[test]
fn secrets_of_sinks_come_from_files_or_the_configuration_but_not_from_both() {
    let kafka = "type = \"kafka\"\nbootstrap_servers = \"h:1\"\n";
    let oauth = "oauth = { token_url = \"https://id.example/t\", client_id = \"m\", \
                 client_secret_file = \"f\", audience = \"lake\", extensions = { NAME = \"7\" } }";
    let password = "property_files.\"sasl.password\" = \"the.file\"\n";
    let database = "type = \"timescale\"\npassword_file = \"the.file\"\nurl = ";
    let webhook = "type = \"webhook\"\nurl = \"https://h/\"\nsecret_file = \"the.file\"\n";
    let read = |keys: &str| load(&format!("[sinks.x]\n{keys}"), &[]);
    for (keys, shown) in [
        (format!("{kafka}{password}"), "the.file"),
        (
            format!("{kafka}{oauth}"),
            "Some(\"lake\"), extensions: [(\"NAME\", \"7\")]",
        ),
        (
            format!("{database}\"postgres://m@127.0.0.1/m\""),
            "the.file",
        ),
        (webhook.to_owned(), "signed: true"),
    ] {
        let config = format!("{:?}", read(&keys).unwrap().sinks);
        assert!(config.contains(shown), "{config}");
    }
    for (keys, key) in [
        (
            format!("{kafka}{password}properties.\"sasl.password\" = \"p\""),
            "property_files.sasl.password",
        ),
        (
            format!("{kafka}property_files.acks = \"f\""),
            "property_files.acks",
        ),
        (
            format!("{kafka}{}", oauth.replace("NAME", "auth")),
            "oauth.extensions.auth",
        ),
        (
            format!("{kafka}{}", oauth.replace("NAME", "a_b")),
            "oauth.extensions.a_b",
        ),
        (
            format!("{database}\"postgres://m:p@127.0.0.1/m\""),
            "password_file",
        ),
        (format!("{webhook}secret = \"s\""), "secret"),
    ] {
        let mistakes = read(&keys).unwrap_err();
        assert!(
            mistakes[0].starts_with(&format!("sinks.x.{key}: ")),
            "{mistakes:?}"
        );
    }
}

#[test]
fn a_sinks_filter_and_patience_are_read() {
    let text = "[sinks.x]\ntype = \"timescale\"\nurl = \"postgres://m@127.0.0.1/m\"\ntimeout = \"3s\"\n\
                retention = \"90d\"\nevents = [\"alert\"]\ndevices = [\"truck-*\"]";
    let config = load(text, &[]).unwrap();
    let sink = &config.sinks["x"];
    assert_eq!(sink.timeout, Duration::from_secs(3));
    assert_eq!(
        (sink.filter.events.len(), &*sink.filter.devices[0]),
        (1, "truck-*")
    );
    let SinkKind::Timescale(options) = &sink.kind else {
        panic!("{sink:?}")
    };
    assert_eq!(options.retention, Some(Duration::from_secs(90 * 86_400)));
}

#[test]
fn parquet_files_are_finished_in_time_unless_it_is_said_otherwise() {
    let read = |more: &str| {
        let text = format!("[sinks.x]\ntype = \"file\"\npath = \"lake\"\n{more}");
        match load(&text, &[]).unwrap().sinks["x"].kind.clone() {
            SinkKind::File(options) => options,
            other => panic!("{other:?}"),
        }
    };
    let (lines, parquet) = (read(""), read("format = \"parquet\""));
    assert_eq!((lines.rotate_bytes, lines.rotate_age), (256 << 20, None));
    assert_eq!(parquet.rotate_bytes, 64 << 20);
    assert_eq!(parquet.rotate_age, Some(Duration::from_secs(15 * 60)));
    let sink = read("format = \"parquet\"\nrotate_size = \"1MB\"\nrotate_age = \"off\"");
    assert_eq!((sink.rotate_bytes, sink.rotate_age), (1 << 20, None));
}

#[test]
fn a_file_sink_with_a_bucket_writes_parquet_to_a_folder_of_the_node() {
    let text = "[node]\nid = 7\n[sinks.x]\ntype = \"file\"\npath = \"s3://fleet/lake/\"\naccess_key_id = \"k\"\n";
    let secret = ("MERIDIAN__SINKS__X__SECRET_ACCESS_KEY", "hunter2");
    let config = load(text, &[secret]).unwrap();
    let SinkKind::Bucket { files, bucket } = &config.sinks["x"].kind else {
        panic!("{config:?}")
    };
    assert_eq!(files.format, meridian_sinks::file::FileFormat::Parquet);
    assert_eq!(bucket.place(), "s3://fleet/lake/node=7");
    assert!(!format!("{config:?}").contains("hunter2"));
    let more = format!("{text}format = \"ndjson\"\nkeep = 3\n");
    let mistakes = load(&more, &[secret]).unwrap_err();
    assert_eq!(mistakes.len(), 2, "{mistakes:?}");
    assert!(mistakes[0].starts_with("sinks.x.format: must be parquet"));
    assert!(mistakes[1].starts_with("sinks.x.keep: has no effect"));
}
