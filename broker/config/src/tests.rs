//! The configuration as a whole: the file, the environment, and how mistakes are reported.

mod auth;
mod company;
mod feeds;
mod generated;
mod inputs;
mod keys;
mod limits;
mod listeners;
mod reference;
mod shown;
mod sinks;
mod upgrade;
mod warnings;

use std::time::Duration;

use super::*;

fn load(text: &str, environment: &[(&str, &str)]) -> Result<Config, Vec<String>> {
    let folder = tempfile::tempdir().unwrap();
    let file = folder.path().join("meridian.toml");
    std::fs::write(&file, text).unwrap();
    let environment = environment
        .iter()
        .map(|(name, value)| ((*name).to_owned(), (*value).to_owned()));
    Config::load(Some(&file), environment)
        .map_err(|error| error.0.iter().map(ToString::to_string).collect())
}

#[test]
fn without_a_file_the_broker_listens_on_loopback_only_and_admits_anonymous_clients() {
    let config = Config::load(None, []).unwrap();
    let binds = ListenerKind::ALL.into_iter();
    let binds = binds.filter_map(|kind| Some(config.listeners.get(kind)?.bind.to_string()));
    let expected = ["127.0.0.1:1883", "127.0.0.1:8083", "127.0.0.1:18083"];
    assert_eq!(binds.collect::<Vec<_>>(), expected);
    assert!(config.auth.allow_anonymous && config.durability.fsync);
    assert_eq!(config.geo.max_silence, Some(Duration::from_secs(300)));
}

#[test]
fn an_unknown_key_names_the_nearest_one() {
    let text = "[geo]\nmin_distanse = \"50m\"\n[listners.tcp]\nbind = \"127.0.0.1:0\"\n\
                [listeners.tsl]\nkey = \"k\"";
    assert_eq!(
        load(text, &[]).unwrap_err(),
        [
            "geo.min_distanse: unknown key; did you mean geo.min_distance?",
            "listeners.tsl.key: unknown key; did you mean listeners.tls.key?",
            "listners.tcp.bind: unknown key; did you mean listeners.tcp.bind?",
        ]
    );
}

#[test]
fn all_mistakes_are_told_at_once_with_their_path() {
    let text = "[node]\nid = 0\n[limits]\nmax_inflight = 70000\nmax_packet = \"lots\"\n[geo]\ninput = [\"gps/x\"]\nmax_speed = \"0m/s\"";
    let mistakes = load(text, &[]).unwrap_err();
    for key in [
        "node.id",
        "limits.max_inflight",
        "limits.max_packet",
        "geo.input[0]",
        "geo.max_speed",
    ] {
        assert!(
            mistakes
                .iter()
                .any(|mistake| mistake.starts_with(&format!("{key}: "))),
            "{key} in {mistakes:?}"
        );
    }
}

#[test]
fn the_environment_lies_over_the_file() {
    let config = load(
        "[geo]\nmin_distance = \"10m\"",
        &[
            ("MERIDIAN__GEO__MIN_DISTANCE", "70m"),
            ("MERIDIAN__NODE__ID", "9"),
            ("PATH", "/"),
        ],
    )
    .unwrap();
    assert_eq!((config.geo.min_distance, config.node.id), (70.0, NodeId(9)));
}

#[test]
fn cluster_seeds_without_cluster_bind_are_refused() {
    let mistakes = load("[cluster]\nseeds = [\"10.0.0.1:7883\"]", &[]).unwrap_err();
    assert!(mistakes[0].starts_with("cluster.bind"), "{mistakes:?}");
}

#[test]
fn a_mistyped_key_gets_a_suggestion_from_its_own_section() {
    let text = "[sinks.k]\ntype = \"kafka\"\nbootstrap_servers = \"h:1\"\n\
                [sinks.t]\ntype = \"file\"\npath = \"a\"\ntopic = [\"can/#\"]";
    let mistakes = load(text, &[]).unwrap_err();
    assert_eq!(
        mistakes,
        ["sinks.t.topic: unknown key; did you mean sinks.t.topics?"]
    );
}

#[test]
fn a_node_founds_the_cluster_if_configured_to_or_if_it_knows_no_other_node() {
    let founds = |cluster: &str| {
        let config = load(
            &format!("[cluster]\nbind = \"127.0.0.1:7883\"\n{cluster}"),
            &[],
        );
        config.unwrap().cluster.options.unwrap().bootstrap
    };
    assert!(founds(""));
    assert!(founds("seeds = [\"127.0.0.1:7883\"]"));
    assert!(founds(
        "seeds = [\"10.0.0.2:7883\"]\nbootstrap = [\"127.0.0.1:7883\"]"
    ));
    assert!(!founds("seeds = [\"10.0.0.2:7883\"]"));
    assert!(!founds(
        "seeds = [\"10.0.0.2:7883\"]\nbootstrap = [\"10.0.0.2:7883\"]"
    ));
    let mistakes = load("[cluster]\nbind = \"0.0.0.0:7883\"", &[]).unwrap_err();
    assert!(mistakes[0].starts_with("cluster.advertise"), "{mistakes:?}");
    let mistakes = load(
        "[cluster]\nbind = \"127.0.0.1:7883\"\nseeds = [\"x\"]\ncert = \"a\"",
        &[],
    )
    .unwrap_err();
    assert!(mistakes[0].starts_with("cluster.cert"), "{mistakes:?}");
    assert!(mistakes[1].starts_with("cluster.seeds[0]"), "{mistakes:?}");
}

#[test]
fn a_file_that_is_no_toml_says_the_line() {
    assert!(load("[node]\nid = = 1", &[]).unwrap_err()[0].starts_with("line 2"));
}

/// The sample in the documentation, without keys that this version does not have. AUTH stands for
/// the files of users and rights.
const SAMPLE: &str = r#"
[node]
id = 1
data_dir = "/var/lib/meridian"
zone = "us-east-1a"
[cluster]
name = "prod"
bind = "0.0.0.0:7883"
advertise = "10.0.0.1:7883"
bootstrap = ["10.0.0.1:7883"]
[sharding]
roots = ["gps", "geo", "cmd"]
regions = ["us-east", "us-west", "eu-central"]
default_shards = 4
client_region = "^(?<region>[a-z]+-[a-z]+)[.:/]"
[listeners.tcp]
bind = "0.0.0.0:1883"
[listeners.tls]
bind = "0.0.0.0:8883"
cert = "server.pem"
key = "server.key"
client_ca = "devices-ca.pem"
[listeners.ws]
bind = "0.0.0.0:8083"
[listeners.http]
bind = "127.0.0.1:18083"
[auth]
allow_anonymous = false
AUTH
[limits]
max_packet = "256KB"
max_inflight = 32
max_queued = 1000
max_sessions = 1000000
publish_rate = "100/s"
[durability]
fsync = true
[geo]
input = ["gps/{region}/{device}/position"]
min_distance = "50m"
max_silence = "300s"
max_speed = "100m/s"
max_future = "120s"
[sinks.lake]
type = "kafka"
bootstrap_servers = "127.0.0.1:9092"
[sinks.history]
type = "timescale"
url = "postgres://meridian@127.0.0.1/meridian"
[sinks.audit]
type = "file"
path = "events.ndjson"
"#;

#[test]
fn the_documented_sample_is_accepted() {
    let folder = tempfile::tempdir().unwrap();
    let file = |name: &str, content: &str| {
        let path = folder.path().join(name);
        std::fs::write(&path, content).unwrap();
        path
    };
    let auth = format!(
        "users_file = {:?}\nacl_file = {:?}",
        file("users.toml", ""),
        file(
            "acl.toml",
            "[[rule]]\npublish = [\"gps/${region}/%c/position\"]"
        )
    );
    let config = load(&SAMPLE.replace("AUTH", &auth), &[]).unwrap();
    assert_eq!(config.limits.max_packet, 256 << 10);
    assert_eq!(config.limits.publish_rate, Some(100));
    assert!(config.auth.users_file.is_some() && config.auth.acl_file.is_some());
    assert_eq!(
        config.listeners.get(ListenerKind::Tls).unwrap().bind.port(),
        8883
    );
    assert_eq!(config.limits.max_sessions, 1_000_000);
    assert!(
        config
            .sharding
            .client_region
            .unwrap()
            .is_match("us-east.truck")
    );
}

#[test]
fn members_of_a_group_divide_the_devices_unless_it_is_said() {
    assert_eq!(
        load("", &[]).unwrap().subscriptions.shared,
        SharedStrategy::Devices
    );
    let sticky = "[subscriptions]\nshared = \"sticky\"\n[sharding]\nroots = [\"fleet\"]";
    let roots = vec!["fleet".to_owned()];
    assert_eq!(
        load(sticky, &[]).unwrap().subscriptions.shared,
        SharedStrategy::Sticky { roots }
    );
    let mistakes = load("[subscriptions]\nshared = \"random\"", &[]).unwrap_err();
    assert!(
        mistakes[0].starts_with("subscriptions.shared: unknown strategy `random`"),
        "{mistakes:?}"
    );
}

#[test]
fn a_mistake_in_a_named_file_says_what_to_do() {
    let folder = tempfile::tempdir().unwrap();
    let pair = rcgen::generate_simple_self_signed(["localhost".to_owned()]).unwrap();
    for (name, content) in [
        ("acl.toml", "[[rule]]\nuser = [\"dispatch\"]\n"),
        ("cert.pem", &pair.cert.pem()),
    ] {
        std::fs::write(folder.path().join(name), content).unwrap();
    }
    for (text, expected) in [
        (
            "[auth]\nusers_file = \"users.toml\"",
            "users.toml does not exist: create it with `meridian user add NAME --file ",
        ),
        (
            "[auth]\nacl_file = \"acl.toml\"",
            "acl.toml, line 2: unknown key \"user\"; did you mean \"users\"?",
        ),
        (
            "[listeners.tls]\nbind = \"127.0.0.1:0\"\ncert = \"cert.pem\"\nkey = \"cert.pem\"",
            "cert.pem: the file has no private key in PEM format",
        ),
        (
            "[cluster]\nbind = \"127.0.0.1:7883\"\ncert = \"no.pem\"\nkey = \"no.key\"\nca = \"no.pem\"",
            "cluster.cert: ",
        ),
    ] {
        let checked = Config::parse_with(text, folder.path(), [], check::check);
        let mistakes = checked.unwrap_err().0;
        let [mistake] = &mistakes[..] else {
            panic!("{text}: {mistakes:?}")
        };
        assert!(mistake.to_string().contains(expected), "{mistake}");
    }
}

#[test]
fn a_number_in_the_environment_that_is_a_secret_keeps_its_zeros() {
    let config = load("", &[("MERIDIAN__AUTH__API_TOKEN", "007")]).unwrap();
    assert_eq!(config.auth.api_token.unwrap().expose(), "007");
}

#[test]
fn a_value_in_the_environment_may_look_like_one_of_another_type() {
    let environment = [
        ("MERIDIAN__SHARDING__REGIONS", "49"),
        ("MERIDIAN__NODE__ZONE", "true"),
        ("MERIDIAN__DURABILITY__FSYNC", "false"),
    ];
    let config = load("", &environment).unwrap();
    assert_eq!(config.sharding.regions, ["49"]);
    assert_eq!(config.node.zone.as_deref(), Some("true"));
    assert!(!config.durability.fsync);
}

#[test]
fn the_dashboard_takes_whole_addresses() {
    let text = "[dashboard]\nnodes = [\"http://10.0.0.1:18083\", \"https://fleet-2.example.com/\"]\n\
                tiles = \"https://tiles.example.com/{z}/{x}/{y}.png?style=day\"";
    let config = load(text, &[]).unwrap().dashboard;
    assert_eq!(
        origin_of(&config.nodes[1]).as_deref(),
        Some("https://fleet-2.example.com")
    );
    assert_eq!(
        origin_of(&config.tiles.unwrap()).as_deref(),
        Some("https://tiles.example.com")
    );
    for (wrong, expected) in [
        (
            "nodes = [\"10.0.0.1:18083\"]",
            "dashboard.nodes[0]: `10.0.0.1:18083` is not an address",
        ),
        // Would add a rule to the security policy of the page.
        ("nodes = [\"http://a; script-src *\"]", "dashboard.nodes[0]"),
        (
            "tiles = \"https://tiles.example.com/\"",
            "dashboard.tiles: `https://tiles.example.com/`",
        ),
        ("tiles = \"/tiles/{z}/{x}/{y}.png\"", "dashboard.tiles"),
    ] {
        let mistakes = load(&format!("[dashboard]\n{wrong}"), &[]).unwrap_err();
        assert!(
            mistakes.len() == 1 && mistakes[0].starts_with(expected),
            "{wrong}: {mistakes:?}"
        );
    }
}

#[test]
fn backups_are_scheduled_by_their_folder_alone() {
    let parse = |text: &str| Config::parse(text, Path::new("/etc/meridian"), []);
    assert!(parse("").unwrap().backup.is_none());
    let schedule = parse("[backup]\npath = \"/mnt/backups\"\n").unwrap();
    let schedule = schedule.backup.unwrap();
    assert_eq!(schedule.place.to_string(), "/mnt/backups");
    let days = [schedule.every, schedule.keep].map(|time| time.as_secs() / 86_400);
    assert_eq!((days, schedule.key_file), ([1, 30], None));
    let bucket =
        "[backup]\npath = \"s3://fleet/b\"\naccess_key_id = \"k\"\nsecret_access_key = \"s\"\n";
    let schedule = parse(bucket).unwrap().backup.unwrap();
    assert_eq!(schedule.place.to_string(), "s3://fleet/b");
    for (text, key) in [
        ("every = \"1h\"", "backup.path"),
        ("path = \"s3://fleet\"", "backup.access_key_id"),
        ("path = \"b\"\nendpoint = \"https://h\"", "backup.endpoint"),
        ("path = \"b\"\nkeep = \"1d\"", "backup.keep"),
    ] {
        let mistakes = parse(&format!("[backup]\n{text}\n")).unwrap_err().0;
        assert_eq!(mistakes[0].key, key, "{mistakes:?}");
    }
}

#[test]
fn notifications_need_a_key_and_a_contact() {
    let folder = tempfile::tempdir().unwrap();
    std::fs::write(folder.path().join("push.key"), "5a".repeat(32)).unwrap();
    let parse = |text: &str| Config::parse(text, folder.path(), []);
    assert!(parse("").unwrap().push.is_none());
    let whole = "[push]\nkey_file = \"push.key\"\ncontact = \"mailto:a@b.example\"\n";
    let config = parse(whole).unwrap();
    assert!(config.push.is_some() && config.sinks.contains_key("push"));
    let [no_address, no_host, taken] = [
        whole.replace("mailto:", ""),
        format!("{whole}hosts = [\"https://a.example\"]\n"),
        format!("{whole}[sinks.push]\ntype = \"file\"\npath = \"f\"\n"),
    ];
    for (text, key) in [
        (
            "[push]\ncontact = \"mailto:a@b.example\"\n",
            "push.key_file",
        ),
        ("[push]\nkey_file = \"push.key\"\n", "push.contact"),
        (no_address.as_str(), "push.contact"),
        (no_host.as_str(), "push.hosts[0]"),
        (taken.as_str(), "sinks.push"),
    ] {
        let mistakes = parse(text).unwrap_err().0;
        assert_eq!(mistakes.len(), 1, "{mistakes:?}");
        assert_eq!(mistakes[0].key, key);
    }
}
