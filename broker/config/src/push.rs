//! `[push]`: notifications of browsers whose dashboard is closed.

use std::collections::BTreeMap;
use std::path::Path;
use std::sync::Arc;

use meridian_settings::Reader;
use meridian_sinks::{DeadLetters, Filter};

use super::from_file::read_file;
use super::{SECOND, SinkConfig, SinkKind, origin_of};
use meridian_node::push::{PushHost, PushKey, PushOptions};

/// Name of the sink that sends the notifications.
const SINK: &str = "push";

/// Reads `[push]`, and adds its sink to `sinks`:
///
/// - `key_file`: file with the key that identifies the cluster to push services, 64 hexadecimal
///   digits. The same on all nodes. Default none: browsers get notifications only while the
///   dashboard is open.
/// - `contact`: address at which the push services reach you if there is a problem, such as
///   `mailto:ops@example.com`, or an `https://` page. Required with a key.
/// - `hosts`: hosts of the push services to which the node may send alerts. A name that begins with
///   `*.` stands for all hosts below it. Default: those of Chrome, Edge, Firefox and Safari.
pub(super) fn read(
    reader: &mut Reader,
    base: &Path,
    sinks: &mut BTreeMap<String, SinkConfig>,
) -> Option<Arc<PushOptions>> {
    let has_section = reader.has_section("push");
    let key = read_file(reader, base, "push.key_file", PushKey::load);
    let contact = reader.parsed("push.contact", contact);
    let hosts = reader.text_list("push.hosts", &PushHost::DEFAULT);
    let hosts = hosts.iter().enumerate().filter_map(|(at, text)| {
        let host = text.parse::<PushHost>();
        host.map_err(|detail| reader.mistake(&format!("push.hosts[{at}]"), detail))
            .ok()
    });
    let hosts: Vec<PushHost> = hosts.collect();
    if !has_section {
        return None;
    }
    for (place, is_wrong, detail) in [
        (
            "push.key_file",
            key.is_none(),
            "is missing: create a key with `openssl rand -hex 32 > push.key`, and copy the file to all nodes",
        ),
        (
            "push.contact",
            contact.is_none(),
            "is missing: write mailto:you@example.com, for the operators of push services",
        ),
        (
            "sinks.push",
            sinks.contains_key(SINK),
            "needs another name: the sink of the section `push` has this one",
        ),
    ] {
        if is_wrong && !reader.has_mistake(place) {
            reader.mistake(place, detail.to_owned());
        }
    }
    let key = key?;
    let options = Arc::new(PushOptions {
        key: key.content,
        key_file: key.path,
        contact: contact?,
        hosts,
    });
    let sink = SinkConfig {
        filter: Filter {
            events: vec!["alert".to_owned()],
            ..Filter::default()
        },
        timeout: 30 * SECOND,
        batch_max: 2000,
        dead_letters_max: DeadLetters::MAX,
        kind: SinkKind::Push(Arc::clone(&options)),
    };
    sinks.insert(SINK.to_owned(), sink);
    Some(options)
}

/// An address that push services accept (RFC 8292 §2.1).
fn contact(text: &str) -> Result<String, String> {
    let is_mail = text
        .strip_prefix("mailto:")
        .is_some_and(|address| address.contains('@') && !address.contains(char::is_whitespace));
    let is_page = text.starts_with("https://") && origin_of(text).is_some();
    match is_mail || is_page {
        true => Ok(text.to_owned()),
        false => Err(format!(
            "`{text}` is no address: write mailto:you@example.com, or https://example.com/contact"
        )),
    }
}
