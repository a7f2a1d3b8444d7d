//! Any text as a configuration: it is accepted, or each mistake has its key and is reported the
//! same way again.

use proptest::prelude::*;

use super::*;

const SECTIONS: [&str; 12] = [
    "node",
    "cluster",
    "sharding",
    "listeners.tcp",
    "listeners.tls",
    "listeners.http",
    "auth",
    "limits",
    "durability",
    "geo",
    "sinks.x",
    "subscriptions",
];
const KEYS: [&str; 30] = [
    "id",
    "data_dir",
    "zone",
    "name",
    "bind",
    "advertise",
    "seeds",
    "replication",
    "bootstrap",
    "roots",
    "regions",
    "default_shards",
    "client_region",
    "cert",
    "key",
    "client_ca",
    "allow_anonymous",
    "users_file",
    "acl_file",
    "publish_rate",
    "max_packet",
    "max_inflight",
    "max_queued",
    "max_sessions",
    "fsync",
    "input",
    "min_distance",
    "max_silence",
    "type",
    "url",
];

fn value() -> impl Strategy<Value = String> {
    let word = prop::sample::select(vec![
        "",
        "off",
        "30s",
        "64KB",
        "50m",
        "90km/h",
        "100/s",
        "127.0.0.1:1883",
        "[::1]:0",
        "0.0.0.0:99999",
        "us-east",
        "a/b",
        "+",
        "(",
        "(?<region>a)",
        "kafka",
        "file",
        "gps/{region}/{device}/position",
        "18446744073709551616MB",
        "-1s",
        "1e400s",
        "NaNm",
        "\u{0}",
    ]);
    let text = prop_oneof![3 => word.prop_map(str::to_owned), 1 => ".{0,20}"]
        .prop_map(|text| toml::Value::String(text).to_string());
    let number = prop_oneof![
        any::<i64>().prop_map(|number| number.to_string()),
        (-3..300_i64).prop_map(|number| number.to_string()),
        any::<f64>()
            .prop_filter("TOML has it", |number| number.is_finite())
            .prop_map(|number| format!("{number:?}")),
    ];
    let one =
        prop_oneof![4 => text, 2 => number, 1 => any::<bool>().prop_map(|truth| truth.to_string())]
            .boxed();
    prop_oneof![
        4 => one.clone(),
        1 => prop::collection::vec(one.clone(), 0..4).prop_map(|values| format!("[{}]", values.join(", "))),
        1 => one.prop_map(|value| format!("{{ inside = {value} }}")),
    ]
}

fn lines() -> impl Strategy<Value = Vec<(usize, usize, String)>> {
    prop::collection::vec((0..SECTIONS.len(), 0..KEYS.len(), value()), 0..14)
}

/// The text of a file in which each section and key occurs once.
fn text_of(lines: &[(usize, usize, String)]) -> String {
    let mut sections = std::collections::BTreeMap::<_, std::collections::BTreeMap<_, _>>::new();
    for (section, key, value) in lines {
        sections
            .entry(SECTIONS[*section])
            .or_default()
            .insert(KEYS[*key], value);
    }
    let keys = |keys: std::collections::BTreeMap<&str, &String>| -> String {
        keys.into_iter()
            .map(|(key, value)| format!("{key} = {value}\n"))
            .collect()
    };
    sections
        .into_iter()
        .map(|(section, inside)| format!("[{section}]\n{}", keys(inside)))
        .collect()
}

fn parse(text: &str, environment: &[(String, String)]) -> Result<String, Vec<Mistake>> {
    let folder = std::path::Path::new("/nowhere");
    Config::parse(text, folder, environment.iter().cloned())
        .map(|config| format!("{config:?}"))
        .map_err(|error| error.0)
}

fn cases() -> u32 {
    std::env::var_os("MERIDIAN_LONG").map_or(60, |_| 400)
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(cases()))]

    #[test]
    fn known_keys_with_any_values_are_taken_or_named(lines in lines(), environment in lines()) {
        let environment: Vec<(String, String)> = environment
            .into_iter()
            .take(3)
            .map(|(section, key, value)| {
                let section = SECTIONS[section].replace('.', "__").to_uppercase();
                (format!("MERIDIAN__{section}__{}", KEYS[key].to_uppercase()), value)
            })
            .collect();
        let text = text_of(&lines);
        let result = parse(&text, &environment);
        if let Err(mistakes) = &result {
            prop_assert!(!mistakes.is_empty());
            for mistake in mistakes {
                prop_assert!(!mistake.key.is_empty() && !mistake.what.is_empty(), "{:?} of\n{}", mistake, text);
            }
        }
        prop_assert_eq!(result.err(), parse(&text, &environment).err(), "the same is said again");
    }

    #[test]
    fn any_text_is_taken_or_refused(text in ".{0,300}", lines in lines(), at in any::<prop::sample::Index>()) {
        let _any = parse(&text, &[]);
        let mut mangled = text_of(&lines);
        let at = at.index(mangled.len() + 1);
        if mangled.is_char_boundary(at) {
            mangled.insert_str(at, &text);
        }
        let _any = parse(&mangled, &[]);
    }
}
