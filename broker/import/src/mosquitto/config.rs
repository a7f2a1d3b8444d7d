//! The configuration of mosquitto as sections of ours, and the options that have no equal.

use std::collections::{BTreeMap, BTreeSet, HashMap};

use super::listeners::{LISTENER_OPTIONS, MosquittoListener};
use crate::report::ImportReport;
use crate::source::{SourceFile, first_word};

/// Options with a number: the key in `[limits]`, its unit, its least and its largest value.
const LIMITS: [(&str, &str, &str, i64, i64); 9] = [
    ("max_connections", "max_connections", "", 1, 100_000_000),
    ("max_inflight_messages", "max_inflight", "", 1, 65_535),
    ("max_keepalive", "max_keep_alive", "s", 1, 65_535),
    ("max_packet_size", "max_packet", "B", 1024, 32_000_000),
    (
        "max_queued_bytes",
        "max_queued_bytes",
        "B",
        1024,
        64_000_000_000,
    ),
    ("max_queued_messages", "max_queued", "", 1, 65_000),
    (
        "memory_limit",
        "max_memory",
        "B",
        64 << 20,
        1_000_000_000_000,
    ),
    ("message_size_limit", "max_packet", "B", 1024, 32_000_000),
    (
        "persistent_client_expiration",
        "max_session_expiry",
        "s",
        1,
        4_294_967_294,
    ),
];

/// Beginnings of the options of a bridge.
const BRIDGE_OPTIONS: [&str; 17] = [
    "address",
    "bridge_",
    "cleansession",
    "clientid",
    "idle_timeout",
    "keepalive_interval",
    "local_",
    "notification",
    "password",
    "remote_",
    "restart_timeout",
    "round_robin",
    "start_type",
    "threshold",
    "topic",
    "try_private",
    "username",
];

/// Beginnings of the options for the process, its log and its storage.
const PROCESS_OPTIONS: [&str; 6] = [
    "autosave_",
    "connection_messages",
    "log_",
    "persistence",
    "pid_file",
    "user",
];

/// The options that load a plugin. Their values end with its path.
const PLUGIN_OPTIONS: [&str; 4] = ["plugin", "auth_plugin", "global_plugin", "plugin_load"];

struct MosquittoOption {
    place: String,
    name: String,
    value: String,
}

/// The options of `mosquitto.conf` and of the files that it includes.
pub struct MosquittoConfig {
    name: String,
    options: Vec<MosquittoOption>,
}

impl MosquittoConfig {
    /// Reads a configuration. `include` returns the files of an `include_dir`, in their order.
    ///
    /// # Errors
    /// A line is no option, or `include` has failed.
    pub fn read(
        file: &SourceFile,
        include: impl Fn(&str) -> Result<Vec<SourceFile>, String>,
    ) -> Result<Self, String> {
        let mut options = Vec::new();
        for option in parse(file)? {
            if option.name != "include_dir" {
                options.push(option);
                continue;
            }
            for included in include(&option.value)? {
                options.extend(parse(&included)?);
            }
        }
        let (name, options) = (file.name.clone(), without_file_plugins(options));
        Ok(MosquittoConfig { name, options })
    }

    /// The path that the option `password_file` or `acl_file` names.
    ///
    /// # Errors
    /// The listeners have different files.
    pub fn path(&self, option: &str) -> Result<Option<&str>, String> {
        let mut paths: BTreeSet<&str> = self.values(option).collect();
        if paths.len() > 1 {
            return Err(format!(
                "{}: the listeners have different files as {option}, and a cluster has one set of users and rules: choose the files with --passwd and --acl",
                self.name
            ));
        }
        Ok(paths.pop_first())
    }

    pub(super) fn is_client_id_the_user(&self) -> bool {
        self.values("use_username_as_clientid")
            .any(|value| value == "true")
    }

    fn values(&self, name: &str) -> impl Iterator<Item = &str> {
        let options = self
            .options
            .iter()
            .filter(move |option| option.name == name);
        options.map(|option| option.value.as_str())
    }

    /// Returns the sections for our configuration, and reports all other options.
    pub(super) fn translate(&self, report: &mut ImportReport) -> String {
        let listeners = self.listeners();
        let mut sections = BTreeMap::new();
        for listener in &listeners {
            match listener.section() {
                Ok((kind, _)) if sections.contains_key(kind) => {
                    let text = "a further listener of its kind: a node has one each of tcp, tls, ws and wss";
                    report.left_out(listener.place, text);
                }
                Ok((kind, lines)) => {
                    sections.insert(kind, format!("[listeners.{kind}]\n{lines}\n"));
                }
                Err(reason) => report.left_out(listener.place, reason),
            }
        }
        let is_separate = self
            .values("per_listener_settings")
            .any(|value| value == "true");
        if is_separate && listeners.len() > 1 {
            let text =
                "per_listener_settings: the users and their rules now apply on all listeners";
            report.wider(&self.name, text);
        }
        if self.values("plugin_use").next().is_some() && listeners.len() > 1 {
            let text = "plugin_use: the users and their rules now apply on all listeners";
            report.wider(&self.name, text);
        }
        let mut limits = BTreeMap::new();
        for option in &self.options {
            limits.extend(translate_option(option, report));
        }
        let text = "limits without a value have other defaults, such as 1MB for a packet and 7 days for a session. The page \"Differences from mosquitto\" has the rest";
        report.differs(&self.name, text);
        let anonymous: Vec<&str> = self.values("allow_anonymous").collect();
        let allows_anonymous = match anonymous.last() {
            _ if self
                .values("listener_allow_anonymous")
                .any(|value| value == "false") =>
            {
                false
            }
            // Without a listener, mosquitto serves anonymous clients on loopback.
            None => listeners.is_empty() && self.values("password_file").next().is_none(),
            Some(_) if is_separate => {
                anonymous.len() >= listeners.len() && !anonymous.contains(&"false")
            }
            Some(last) => *last == "true",
        };
        let mut text: String = sections.into_values().collect();
        text += &format!("[auth]\nallow_anonymous = {allows_anonymous}\n");
        if !limits.is_empty() {
            text += "\n[limits]\n";
            text.extend(
                limits
                    .iter()
                    .map(|(key, value)| format!("{key} = {value}\n")),
            );
        }
        text
    }

    fn listeners(&self) -> Vec<MosquittoListener<'_>> {
        let mut listeners: Vec<MosquittoListener<'_>> = Vec::new();
        for MosquittoOption { place, name, value } in &self.options {
            if name == "listener" {
                let (port, address) = first_word(value);
                let options = HashMap::from([("port", port), ("bind_address", address)]);
                listeners.push(MosquittoListener { place, options });
            } else if LISTENER_OPTIONS.contains(&name.as_str()) {
                // Options before the first `listener` are those of the default listener.
                match listeners.last_mut() {
                    Some(listener) => listener.options.extend([(name.as_str(), value.as_str())]),
                    None => {
                        let options = HashMap::from([(name.as_str(), value.as_str())]);
                        listeners.push(MosquittoListener { place, options });
                    }
                }
            }
        }
        listeners
    }
}

fn parse(file: &SourceFile) -> Result<Vec<MosquittoOption>, String> {
    let option = |(place, line): (String, &str)| {
        let (name, value) = first_word(line);
        // The report quotes names, so a line of a password file must not pass for one.
        if !name
            .bytes()
            .all(|byte| byte.is_ascii_alphanumeric() || b"_.-".contains(&byte))
        {
            return Err(format!("{place}: the line is no option of mosquitto"));
        }
        let (name, value) = (name.to_owned(), value.to_owned());
        Ok(MosquittoOption { place, name, value })
    };
    file.lines()?.into_iter().map(option).collect()
}

/// Replaces the plugins of mosquitto 2.1 that read a password file or an ACL file by the options
/// `password_file` and `acl_file`. The files of other plugins may have other formats.
fn without_file_plugins(options: Vec<MosquittoOption>) -> Vec<MosquittoOption> {
    let (mut kept, mut file_option) = (Vec::new(), None);
    for mut option in options {
        if PLUGIN_OPTIONS.contains(&option.name.as_str()) {
            let is_loaded = |name: &&str| option.value.contains(&format!("mosquitto_{name}."));
            file_option = ["password_file", "acl_file"].into_iter().find(is_loaded);
            if file_option.is_some() {
                continue;
            }
        } else if let Some(name) = file_option
            && ["plugin_opt_", "auth_opt_"].contains(&option.name.trim_end_matches(name))
        {
            name.clone_into(&mut option.name);
        }
        kept.push(option);
    }
    kept
}

/// Returns the key in `[limits]` and its value, if the option is a limit.
fn translate_option(
    option: &MosquittoOption,
    report: &mut ImportReport,
) -> Option<(&'static str, String)> {
    let (place, name) = (option.place.as_str(), option.name.as_str());
    let is_among = |beginnings: &[&str]| beginnings.iter().any(|first| name.starts_with(first));
    match (name, option.value.as_str()) {
        _ if PLUGIN_OPTIONS.contains(&name) => {
            report.wider(
                place,
                "a plugin is not imported: its prohibitions no longer apply",
            );
        }
        ("mount_point", _) => {
            report.wider(
                place,
                "mount_point: its clients are no longer kept below its topic",
            );
        }
        ("clientid_prefixes", _) => {
            let text = "clientid_prefixes: other client ids are accepted, until a rule with `bind` limits them";
            report.wider(place, text);
        }
        ("use_username_as_clientid", "true") => {
            let text = "use_username_as_clientid: clients keep their own ids, so %c in patterns becomes %u";
            report.differs(place, text);
        }
        ("connection", _) => {
            report.left_out(
                place,
                "a bridge: connect the other broker to the cluster, or add a sink of the type mqtt",
            );
        }
        ("listener" | "password_file" | "acl_file" | "allow_anonymous", _)
        | ("per_listener_settings" | "plugin_use" | "use_username_as_clientid", _) => {}
        _ if LISTENER_OPTIONS.contains(&name) || is_among(&BRIDGE_OPTIONS) => {}
        _ if is_among(&PROCESS_OPTIONS) => {
            let text = "options for the process, its log and its storage. Retained messages and sessions do not move";
            report.left_out(place, text);
        }
        _ => return translate_limit(option, report),
    }
    None
}

fn translate_limit(
    option: &MosquittoOption,
    report: &mut ImportReport,
) -> Option<(&'static str, String)> {
    let MosquittoOption { place, name, value } = option;
    let limit = LIMITS.into_iter().find(|limit| limit.0 == name);
    let Some(((_, key, unit, min, max), number)) = limit.zip(number_of(value)) else {
        report.left_out(place, &format!("the option {name} has no equal"));
        return None;
    };
    // mosquitto writes 0 or -1 for no limit.
    let limited = if number > 0 {
        number.clamp(min, max)
    } else {
        max
    };
    if limited != number {
        report.differs(
            place,
            &format!("{name} becomes the nearest value that limits.{key} can have"),
        );
    }
    Some(match unit {
        "" => (key, limited.to_string()),
        _ => (key, format!("\"{limited}{unit}\"")),
    })
}

/// A number, or the seconds of a time such as `2w`. `m` is a month.
fn number_of(value: &str) -> Option<i64> {
    let hours = [("h", 1), ("d", 24), ("w", 168), ("m", 720), ("y", 8760)];
    let with_unit = |(unit, hours): (&str, i64)| Some((value.strip_suffix(unit)?, hours * 3600));
    let (digits, factor) = hours.into_iter().find_map(with_unit).unwrap_or((value, 1));
    digits.parse::<i64>().ok()?.checked_mul(factor)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::report::FindingKind;

    #[test]
    fn only_the_file_plugins_of_mosquitto_name_its_files() {
        for (load, ending, prefix) in [
            ("global_plugin /usr/lib/", "so", "plugin_opt"),
            ("plugin_load files /usr/lib/", "so", "plugin_opt"),
            ("plugin C:\\Program Files\\", "dll", "auth_opt"),
        ] {
            let text = format!(
                "{load}mosquitto_password_file.{ending}\n{prefix}_password_file users\n\
                 {load}mosquitto_acl_file.{ending}\n{prefix}_acl_file rules\n\
                 {load}other.{ending}\n{prefix}_acl_file foreign"
            );
            let config = MosquittoConfig::read(&SourceFile::of(&text), |_| Ok(Vec::new())).unwrap();
            assert_eq!(config.path("password_file"), Ok(Some("users")));
            assert_eq!(config.path("acl_file"), Ok(Some("rules")));
            let mut report = ImportReport::default();
            assert!(config.translate(&mut report).contains("anonymous = false"));
            assert_eq!(report.places(FindingKind::Wider, "plugin").len(), 1);
        }
    }

    #[test]
    fn a_listener_that_would_admit_other_clients_is_left_out() {
        let text = "listener 1884\npsk_hint a\nlistener 1885\nbind_interface lo\nlistener 1886\n\
                    certfile c\nrequire_certificate true\ncapath d\nlistener 1887 ::1\nlistener 1888";
        let config = MosquittoConfig::read(&SourceFile::of(text), |_| Ok(Vec::new())).unwrap();
        let mut report = ImportReport::default();
        assert_eq!(
            config.translate(&mut report),
            "[listeners.tcp]\nbind = \"[::1]:1887\"\n\n[auth]\nallow_anonymous = false\n"
        );
        assert_eq!(report.places(FindingKind::LeftOut, "listener").len(), 4);
    }
}
