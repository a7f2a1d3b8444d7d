//! Writes the reference of the configuration from the items of the keys, and tries its rows.

use std::fmt::Write as _;

use meridian_settings::KeyDescription;

use super::*;
use crate::listeners::DEFAULT_LISTENERS;

const PAGE: &str = concat!(
    env!("CARGO_MANIFEST_DIR"),
    "/../../docs/reference/configuration.md"
);
const UPDATE: &str = "MERIDIAN_UPDATE=1 cargo test -p meridian-config reference";

const INTRODUCTION: &str = "\
`meridian serve -c FILE` reads these keys from a TOML file. The environment overrides them:
`MERIDIAN__GEO__MIN_DISTANCE=20m`. `meridian config check FILE` reports mistakes with their keys.
[Install a node](../operating/install.md#the-configuration) has an example, and
[sinks](../sinks/index.md) the keys of each sink. A relative path begins at the folder of the file.

`GET /api/v1/config` shows an operator the values in force, by section. A number is in its base
unit, which ends its name (`connect_timeout_s`, `max_speed_mps`); a size is in bytes. A key that is
off or has no value is `null`, and a secret is `***`. The keys of sinks are in `sink_keys`.
";

/// The keys in the order in which a node reads them, if it has all optional sections.
fn descriptions() -> Vec<KeyDescription> {
    let listeners = ListenerKind::ALL.map(|kind| format!("[listeners.{}]\n", kind.name()));
    let sections = listeners.concat() + "[auth.http]\n[geo.payloads.NAME]\n";
    let sections = sections + "[notifications.services.NAME]\n[bridges.NAME]\n";
    let sections = sections + "[auth.oidc]\n[auth.ldap]\n";
    let mut reader = SettingsReader::parse(&sections, []).unwrap();
    let _config = read(&mut reader, Path::new(""));
    reader.descriptions().to_vec()
}

fn purpose(kind: ListenerKind) -> &'static str {
    match kind {
        ListenerKind::Tcp => "MQTT over TCP",
        ListenerKind::WebSocket => "MQTT over WebSocket, on any path",
        ListenerKind::Tls => "MQTT over TLS",
        ListenerKind::SecureWebSocket => "MQTT over WebSocket over TLS",
        ListenerKind::Quic => "MQTT over QUIC",
        ListenerKind::HttpIngest => "devices over HTTP; HTTPS with `cert` and `key`",
        ListenerKind::Coap => "devices over CoAP, without encryption",
        ListenerKind::SecureCoap => "devices over CoAP with DTLS 1.2",
        ListenerKind::Api => "the API and the dashboard; HTTPS with `cert` and `key`",
    }
}

/// The cells of a key after its name.
fn cells(key: &KeyDescription) -> String {
    format!("{} | {} | {} |", key.default, key.values, key.text)
}

/// The listeners with their addresses, and each other key once, with the listeners that have it.
fn listener_tables(keys: &[&KeyDescription]) -> String {
    let defaults = DEFAULT_LISTENERS.map(ListenerKind::name).join("`, `");
    let mut tables = format!(
        "A listener runs if its section exists. Without any of these sections, a node has\n\
         `{defaults}`.\n\n| section | default of `bind` | serves |\n| --- | --- | --- |\n"
    );
    let binds = keys.iter().filter(|key| key.name == "bind");
    for (bind, kind) in binds.zip(ListenerKind::ALL) {
        let (section, default, purpose) = (&bind.section, &bind.default, purpose(kind));
        writeln!(tables, "| `[{section}]` | {default} | {purpose} |").unwrap();
    }
    let mut rows: Vec<(&str, Vec<&str>, String)> = Vec::new();
    for key in keys {
        let mut key_cells = cells(key);
        if key.name == "bind" {
            key_cells = key_cells.replace(&key.default, "see above");
        }
        let kind = key.section.trim_start_matches("listeners.");
        match (rows.iter_mut()).find(|(name, _, row)| *name == key.name && *row == key_cells) {
            Some((_, kinds, _)) => kinds.push(kind),
            None => rows.push((&key.name, vec![kind], key_cells)),
        }
    }
    tables += "\n| key | KIND | default | values | meaning |\n| --- | --- | --- | --- | --- |\n";
    for (name, kinds, cells) in rows {
        writeln!(tables, "| `{name}` | `{}` | {cells}", kinds.join("`, `")).unwrap();
    }
    tables
}

fn page() -> String {
    let descriptions = descriptions();
    let mut sections: Vec<(&str, Vec<&KeyDescription>)> = Vec::new();
    for key in &descriptions {
        let is_listener = key.section.starts_with("listeners.");
        let heading = if is_listener {
            "listeners.KIND"
        } else {
            &key.section
        };
        match sections.iter_mut().find(|(known, _)| *known == heading) {
            Some((_, keys)) => keys.push(key),
            None => sections.push((heading, vec![key])),
        }
    }
    let mut page = format!("# Configuration\n\n<!-- Written by: {UPDATE} -->\n\n{INTRODUCTION}");
    for (heading, keys) in sections {
        write!(page, "\n## `[{heading}]`\n\n").unwrap();
        if heading == "listeners.KIND" {
            page += &listener_tables(&keys);
            continue;
        }
        page += "| key | default | values | meaning |\n| --- | --- | --- | --- |\n";
        for key in keys {
            writeln!(page, "| `{}` | {}", key.name, cells(key)).unwrap();
        }
    }
    page
}

/// The section, the name and the cell `values` of each key, as a reader of the page finds them.
fn rows(page: &str) -> Vec<(String, &str, &str)> {
    let (mut heading, mut rows) = ("", Vec::new());
    for line in page.lines() {
        if let Some(section) = line.strip_prefix("## ") {
            heading = section.trim_matches(['`', '[', ']']);
        }
        let cells: Vec<&str> = line
            .split('|')
            .map(|cell| cell.trim_matches([' ', '`']))
            .collect();
        match cells[..] {
            [_, "key" | "---", ..] if !line.starts_with("| `") => {}
            [_, name, _, values, _, _] => rows.push((heading.to_owned(), name, values)),
            [_, name, kinds, _, values, _, _] => {
                let kinds = kinds.split("`, `");
                rows.extend(kinds.map(|kind| (heading.replace("KIND", kind), name, values)));
            }
            _ => {}
        }
    }
    rows
}

#[test]
fn the_page_is_current() {
    let page = page();
    if std::env::var_os("MERIDIAN_UPDATE").is_some() {
        std::fs::write(PAGE, &page).unwrap();
    }
    let is_current = std::fs::read_to_string(PAGE).unwrap() == page;
    assert!(is_current, "{PAGE} differs from the code: run {UPDATE}");
}

#[test]
fn each_key_of_the_page_is_accepted_at_its_place() {
    let page = page();
    let rows = rows(&page);
    assert_eq!(rows.len(), descriptions().len());
    for (section, name, values) in rows {
        let value = if values == "table" {
            "{ a = \"1\" }"
        } else {
            "\"1\""
        };
        let text = format!("[{section}]\n{name} = {value}");
        // The value may be wrong, and other keys may be missing.
        let mistakes = load(&text, &[]).err().unwrap_or_default();
        let is_unknown = mistakes.iter().any(|text| text.contains("unknown key"));
        assert!(!is_unknown, "{text}: {mistakes:?}");
    }
}

#[test]
fn each_key_outside_the_sinks_is_on_the_page() {
    let page = page();
    let rows = rows(&page).into_iter();
    let listed: Vec<String> = rows
        .map(|(section, name, _)| format!("{section}.{name}"))
        .collect();
    for key in keys::all_keys().into_keys() {
        assert!(key.starts_with("sinks.") || listed.contains(&key), "{key}");
    }
}
