//! Settings that the owner of a public service does not accept.

use meridian_settings::Mistake;

use crate::dashboard::origin_of;
use crate::{AddressesConfig, Config};

/// The usage policy of the Nominatim server in these domains forbids vehicle tracking.
const FORBIDDEN_GEOCODER_DOMAINS: [&str; 2] = ["openstreetmap.org", "osm.org"];
const LOCAL_DOMAINS: [&str; 2] = ["localhost", "local"];

impl Config {
    /// The server of `[addresses]`, if the node may use it.
    #[must_use]
    pub fn allowed_geocoder(&self) -> Option<&AddressesConfig> {
        self.addresses.as_ref().filter(|addresses| {
            let host = addresses.target.url().host().unwrap_or_default();
            !is_in(host, &FORBIDDEN_GEOCODER_DOMAINS)
        })
    }

    /// The settings that a public service does not accept. A node starts with them.
    #[must_use]
    pub fn unaccepted_settings(&self) -> Vec<Mistake> {
        let mut found = Vec::new();
        if self.addresses.is_some() && self.allowed_geocoder().is_none() {
            let detail = "OpenStreetMap forbids vehicle tracking on its public Nominatim server, \
                so the node looks up no addresses: name your own server, or that of a provider";
            found.push(Mistake::new("addresses.url", detail));
        }
        if self
            .push
            .as_ref()
            .is_some_and(|push| is_local(&push.contact))
        {
            let detail = "the push service of Safari refuses a contact at localhost or .local: \
                write an address in a public domain, such as mailto:ops@example.com";
            found.push(Mistake::new("push.contact", detail));
        }
        found
    }
}

fn is_local(contact: &str) -> bool {
    let address = origin_of(contact).unwrap_or_else(|| contact.to_owned());
    let host = address.rsplit(['@', '/']).next().unwrap_or_default();
    is_in(
        host.split([':', '?']).next().unwrap_or_default(),
        &LOCAL_DOMAINS,
    )
}

fn is_in(host: &str, domains: &[&str]) -> bool {
    let host = format!(".{}", host.trim_end_matches('.').to_ascii_lowercase());
    domains
        .iter()
        .any(|domain| host.ends_with(&format!(".{domain}")))
}
