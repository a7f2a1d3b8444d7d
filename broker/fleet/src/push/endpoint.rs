//! The addresses to which the node may send messages.
//!
//! A browser brings its own address, so a user with any role chooses it. Therefore it must belong
//! to a known push service.

use std::fmt;
use std::str::FromStr;

use meridian_sinks::http::HttpTarget;
use ureq::http::Uri;

/// Longest address, bytes. Those of today's browsers have up to 700.
const BYTES_MAX: usize = 2048;

/// The host of a push service, such as `fcm.googleapis.com` or `*.push.apple.com`, with a port if
/// it is not the usual one.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PushHost {
    text: String,
}

impl PushHost {
    /// The services of Chrome and its relatives, Firefox, Safari and Edge.
    pub const DEFAULT: [&str; 4] = [
        "fcm.googleapis.com",
        "updates.push.services.mozilla.com",
        "*.push.apple.com",
        "*.notify.windows.com",
    ];

    fn has(&self, url: &Uri) -> bool {
        // The authority may have any text after its host, which the HTTP client ignores.
        let host = url.host().unwrap_or_default().to_ascii_lowercase();
        let authority = match url.port_u16() {
            Some(port) => format!("{host}:{port}"),
            None => host,
        };
        match self.text.strip_prefix('*') {
            Some(end) => authority.len() > end.len() && authority.ends_with(end),
            None => authority == self.text,
        }
    }
}

/// A text that is no [`PushHost`].
#[derive(Debug, thiserror::Error)]
#[error(
    "`{text}` is not a host: write push.example.com, or *.push.example.com for all hosts below it"
)]
pub struct PushHostError {
    text: String,
}

impl FromStr for PushHost {
    type Err = PushHostError;

    fn from_str(text: &str) -> Result<Self, PushHostError> {
        let name = text.strip_prefix("*.").unwrap_or(text);
        let is_plain = |c: char| c.is_ascii_alphanumeric() || "-.:[]".contains(c);
        if name.is_empty() || !name.chars().all(is_plain) {
            return Err(PushHostError {
                text: text.to_owned(),
            });
        }
        Ok(PushHost {
            text: text.to_ascii_lowercase(),
        })
    }
}

impl fmt::Display for PushHost {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(&self.text)
    }
}

/// The address of a browser at its push service.
pub(super) struct Endpoint {
    pub(super) target: HttpTarget,
    /// Place of the service in the list of hosts.
    pub(super) service: usize,
}

/// Why the node sends nothing to an address.
#[derive(Debug, thiserror::Error)]
pub enum PushEndpointError {
    #[error("is longer than {BYTES_MAX} bytes")]
    TooLong,
    /// The HTTP client refuses the address.
    #[error("{reason}")]
    Url { reason: String },
    #[error(
        "belongs to no push service that the node may use: {}; an administrator adds others to \
         push.hosts",
        .hosts.join(", ")
    )]
    UnknownService { hosts: Vec<String> },
}

impl Endpoint {
    /// Reads an address, which must be on one of `hosts`. Only on this machine it may be without
    /// encryption.
    pub(super) fn read(url: &str, hosts: &[PushHost]) -> Result<Self, PushEndpointError> {
        if url.len() > BYTES_MAX {
            return Err(PushEndpointError::TooLong);
        }
        let target = HttpTarget::new(url, None).and_then(HttpTarget::with_cleartext_on_loopback);
        let target = target.map_err(|error| PushEndpointError::Url {
            reason: error.to_string(),
        })?;
        let service = hosts.iter().position(|host| host.has(target.url()));
        let service = service.ok_or_else(|| PushEndpointError::UnknownService {
            hosts: hosts.iter().map(ToString::to_string).collect(),
        })?;
        Ok(Endpoint { target, service })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn hosts(texts: &[&str]) -> Vec<PushHost> {
        texts.iter().map(|text| text.parse().unwrap()).collect()
    }

    #[test]
    fn only_addresses_of_push_services_are_accepted() {
        let usual = hosts(&PushHost::DEFAULT);
        for (url, service) in [
            ("https://fcm.googleapis.com/fcm/send/a:b", 0),
            ("https://FCM.googleapis.com/fcm/send/a:b", 0),
            ("https://updates.push.services.mozilla.com/wpush/v2/a", 1),
            ("https://web.push.apple.com/a", 2),
            ("https://wns2-by3p.notify.windows.com/w/?token=a", 3),
        ] {
            let read = Endpoint::read(url, &usual).map(|endpoint| endpoint.service);
            assert_eq!(read.ok(), Some(service), "{url}");
        }
        let long = format!("https://fcm.googleapis.com/{}", "a".repeat(BYTES_MAX));
        for url in [
            "https://push.apple.com/a",
            "https://evilpush.apple.com.example/a",
            "https://fcm.googleapis.com.example/a",
            "https://fcm.googleapis.com:8443/a",
            "https://evil.example:.push.apple.com/a",
            "https://[2001:db8::1].push.apple.com/a",
            "http://127.0.0.1:.push.apple.com/a",
            "https://fcm.googleapis.com@evil.example/a",
            "https://evil.example/fcm.googleapis.com",
            "http://fcm.googleapis.com/a",
            "https://127.0.0.1/a",
            "fcm.googleapis.com",
            "",
            &long,
        ] {
            assert!(Endpoint::read(url, &usual).is_err(), "{url}");
        }
        let foreign = Endpoint::read("https://evil.example/a", &usual)
            .err()
            .unwrap();
        assert!(foreign.to_string().contains("push.hosts"), "{foreign}");
    }

    #[test]
    fn a_service_on_this_machine_needs_no_encryption() {
        let own = hosts(&["127.0.0.1:9", "10.0.0.1:9"]);
        assert!(Endpoint::read("http://127.0.0.1:9/a", &own).is_ok());
        assert!(Endpoint::read("http://127.0.0.1:10/a", &own).is_err());
        assert!(Endpoint::read("http://10.0.0.1:9/a", &own).is_err());
        for wrong in [
            "",
            "*",
            "*.",
            "https://a.example",
            "a.*.example",
            "a/b",
            "a@b",
        ] {
            assert!(wrong.parse::<PushHost>().is_err(), "{wrong}");
        }
    }
}
