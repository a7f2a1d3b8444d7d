//! `[push]`: notifications of browsers whose dashboard is closed.

use std::collections::BTreeMap;
use std::sync::Arc;

use meridian_fleet::push::{PushHost, PushKey, PushOptions};
use meridian_settings::{Key, SettingsReader, keys};

use crate::dashboard::origin_of;
use crate::from_file::{FromFile, file_key};
use crate::sinks::{SinkConfig, SinkKind};

/// Name of the sink that sends the notifications.
const SINK: &str = "push";

keys! {
    /// `[push]`, as it is written.
    struct PushKeys {
        /// File with the key that identifies the cluster to push services, 64 hexadecimal digits.
        /// The same on all nodes. Without it, browsers get notifications only while the dashboard
        /// is open.
        key_file: Option<FromFile<PushKey>> = file_key(PushKey::load),
        /// Address at which the push services reach you if there is a problem, such as
        /// `mailto:ops@example.com`, or an `https://` page. Required with a key.
        contact: Option<String> = Key::parsed("URL", contact_address),
        /// Hosts of the push services to which the node may send alerts. A name that begins with
        /// `*.` stands for all hosts below it. The default serves Chrome, Edge, Firefox and Safari.
        hosts: Vec<PushHost> = Key::list("hosts", &PushHost::DEFAULT).each(push_host),
    }
}

/// Reads `[push]`, and adds its sink to `sinks`.
pub(super) fn read(
    reader: &mut SettingsReader,
    sinks: &mut BTreeMap<String, SinkConfig>,
) -> Option<Arc<PushOptions>> {
    let keys = PushKeys::read(reader, "push");
    if !reader.has_section("push") {
        return None;
    }
    for (place, is_wrong, detail) in [
        (
            "push.key_file",
            keys.key_file.is_none(),
            "is missing: create a key with `openssl rand -hex 32 > push.key`, and copy the file to all nodes",
        ),
        (
            "push.contact",
            keys.contact.is_none(),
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
    let key = keys.key_file?;
    let options = Arc::new(PushOptions {
        key: key.content,
        key_file: key.path,
        contact: keys.contact?,
        hosts: keys.hosts,
    });
    let sink = SinkConfig::for_alerts(SinkKind::Push(Arc::clone(&options)));
    sinks.insert(SINK.to_owned(), sink);
    Some(options)
}

fn push_host(text: &str) -> Result<PushHost, String> {
    text.parse::<PushHost>().map_err(|error| error.to_string())
}

/// An address that push services accept (RFC 8292 §2.1).
fn contact_address(text: &str) -> Result<String, String> {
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
