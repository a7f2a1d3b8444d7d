//! Checks the origin of web pages that connect by WebSocket.
//!
//! `handshake ─► **origin** ─► CONNECT`. A browser lets any page connect to any address that the
//! browser reaches, this machine and its network included. It names the page's origin in the Origin
//! header (RFC 6455 §10.2). The browser's place in the network must therefore not speak for its
//! pages: a page of a foreign origin has to prove a user.

use std::net::IpAddr;

use hyper::http::uri::Authority;
use meridian_websocket::WebOrigin;

/// Origins of pages that may do the same as any client, in addition to those of this machine.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub struct AllowedOrigins {
    any: bool,
    listed: Vec<String>,
}

impl AllowedOrigins {
    /// Adds `https://host`, with `:port` unless it is the usual one, or `*` for every page.
    ///
    /// # Errors
    /// Describes a valid origin.
    pub fn add(&mut self, origin: &str) -> Result<(), String> {
        if origin == "*" {
            self.any = true;
            return Ok(());
        }
        match authority(origin) {
            Some(_) => self.listed.push(origin.to_ascii_lowercase()),
            None => {
                return Err(format!(
                    "`{origin}` is not an origin: write https://app.example.com, without a path, or *"
                ));
            }
        }
        Ok(())
    }

    /// Whether no origin was added.
    #[must_use]
    pub fn is_empty(&self) -> bool {
        !self.any && self.listed.is_empty()
    }

    /// Whether `*` was added.
    #[must_use]
    pub fn has_any(&self) -> bool {
        self.any
    }

    /// Whether `origin` was added by its name.
    #[must_use]
    pub fn names(&self, origin: &str) -> bool {
        let mut listed = self.listed.iter();
        listed.any(|listed| listed.eq_ignore_ascii_case(origin))
    }

    /// Whether `page` has to prove a user. With `is_local`, it has connected to a loopback address.
    /// The host name that it used then proves nothing, because a page can have its own name point
    /// to this machine (DNS rebinding).
    pub(super) fn is_foreign(&self, page: &WebOrigin, is_local: bool) -> bool {
        let origin = page.origin.to_ascii_lowercase();
        if self.any || self.listed.contains(&origin) {
            return false;
        }
        let Some(authority) = authority(&origin) else {
            return true;
        };
        let is_own = !is_local && authority.as_str() == page.host.to_ascii_lowercase();
        !is_loopback_name(&authority) && !is_own
    }
}

/// The host and the port of `scheme://host:port`.
fn authority(origin: &str) -> Option<Authority> {
    let (scheme, authority) = origin.split_once("://")?;
    let is_scheme = !scheme.is_empty() && scheme.bytes().all(|byte| byte.is_ascii_alphanumeric());
    let authority: Authority = authority.parse().ok().filter(|_| is_scheme)?;
    (!authority.host().is_empty() && !authority.as_str().contains('@')).then_some(authority)
}

/// Whether the host is `localhost` or a name below it (RFC 6761 §6.3), in 127.0.0.0/8, or `[::1]`;
/// with any port.
pub fn is_loopback_name(authority: &Authority) -> bool {
    let host = authority.host();
    let name = host.strip_suffix('.').unwrap_or(host).to_ascii_lowercase();
    name == "localhost"
        || name.ends_with(".localhost")
        || host
            .trim_matches(['[', ']'])
            .parse()
            .is_ok_and(|address: IpAddr| address.is_loopback())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn page(origin: &str, host: &str) -> WebOrigin {
        WebOrigin {
            origin: origin.to_owned(),
            host: host.to_owned(),
        }
    }

    #[test]
    fn pages_of_this_machine_and_listed_ones_are_at_home() {
        let mut origins = AllowedOrigins::default();
        origins.add("https://App.example:8443").unwrap();
        for (origin, host, is_local, is_foreign) in [
            ("http://localhost:3000", "127.0.0.1:8083", true, false),
            ("http://127.0.0.1:18083", "localhost:8083", true, false),
            ("http://[::1]", "localhost:8083", true, false),
            ("https://app.example:8443", "localhost:8083", true, false),
            ("https://app.example", "localhost:8083", true, true),
            ("https://evil.example", "localhost:8083", true, true),
            (
                "https://localhost.evil.example",
                "localhost:8083",
                true,
                true,
            ),
            (
                "http://localhost@evil.example",
                "localhost:8083",
                true,
                true,
            ),
            // A sandboxed page, or a file.
            ("null", "localhost:8083", true, true),
            ("", "", true, true),
            // The page's own name points to this machine.
            ("http://evil.example:8083", "evil.example:8083", true, true),
            // Clients other than browsers give the server's own name as the origin.
            ("http://broker.lan:8083", "broker.lan:8083", false, false),
            ("http://evil.example", "broker.lan:8083", false, true),
        ] {
            let page = page(origin, host);
            assert_eq!(origins.is_foreign(&page, is_local), is_foreign, "{page:?}");
        }
        origins.add("*").unwrap();
        assert!(!origins.is_foreign(&page("null", ""), true));
    }

    #[test]
    fn an_origin_has_a_scheme_and_a_host_and_nothing_else() {
        for wrong in [
            "",
            "app.example",
            "https://",
            "https://a/b",
            "https://u@a",
            "://a",
        ] {
            assert!(AllowedOrigins::default().add(wrong).is_err(), "{wrong}");
        }
    }
}
