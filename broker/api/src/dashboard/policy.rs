//! The servers that the page may connect to, and the security policy that permits them.

use axum::http::uri::Authority;
use axum::http::{HeaderMap, HeaderValue, header};
use meridian_config::{DashboardConfig, is_plain_host, origin_of};

/// The page runs its own scripts only, and no other page can contain it. `connect-src` follows.
const POLICY: &str = "default-src 'none'; script-src 'self'; style-src 'self'; img-src 'self' data: blob:; \
                      worker-src 'self'; manifest-src 'self'; base-uri 'none'; form-action 'none'; \
                      frame-ancestors 'none'; connect-src 'self'";

/// The servers that the page connects to, besides its own.
#[derive(Debug, Clone, Default)]
pub struct PageServers {
    /// Other nodes, and the tiles of the map.
    pub config: DashboardConfig,
    /// The WebSocket listener for MQTT: its address for clients, or `:port` on the page's host.
    pub ws: Option<String>,
    /// The same with TLS.
    pub wss: Option<String>,
}

impl PageServers {
    /// The security policy of the page, for the host that `request` names.
    pub(super) fn policy(&self, request: &HeaderMap) -> HeaderValue {
        let host = request.get(header::HOST);
        let host: Option<Authority> = host.and_then(|host| host.to_str().ok()?.parse().ok());
        let mut policy = POLICY.to_owned();
        for (scheme, listener) in [("ws", &self.ws), ("wss", &self.wss)] {
            let address = listener
                .as_deref()
                .and_then(|listener| address(listener, host.as_ref()));
            if let Some(address) = address {
                policy.push_str(&format!(" {scheme}://{address}"));
            }
        }
        for url in self.config.nodes.iter().chain(&self.config.tiles) {
            if let Some(origin) = origin_of(url) {
                policy.push_str(&format!(" {origin}"));
            }
        }
        // All parts are ASCII, so this never fails; the other policy permits less.
        HeaderValue::from_str(&policy).unwrap_or(HeaderValue::from_static(POLICY))
    }
}

/// The address of a listener for a page that came from `host`.
fn address(listener: &str, host: Option<&Authority>) -> Option<String> {
    let address = if listener.starts_with(':') {
        format!("{}{listener}", host?.host())
    } else {
        listener.to_owned()
    };
    is_plain_host(&address).then_some(address)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn policy(servers: &PageServers, host: &'static str) -> String {
        let request = HeaderMap::from_iter([(header::HOST, HeaderValue::from_static(host))]);
        servers.policy(&request).to_str().unwrap().to_owned()
    }

    #[test]
    fn the_page_connects_to_its_own_node_and_to_configured_servers_only() {
        let mut servers = PageServers::default();
        assert!(policy(&servers, "localhost:18083").ends_with("; connect-src 'self'"));
        servers.ws = Some(":8083".to_owned());
        servers.wss = Some("mqtt.example.com:8084".to_owned());
        servers.config.nodes = vec!["http://10.0.0.2:18083/".to_owned()];
        servers.config.tiles = Some("https://tiles.example.com/{z}/{x}/{y}.png".to_owned());
        let expected = "connect-src 'self' ws://10.0.0.1:8083 wss://mqtt.example.com:8084 \
                        http://10.0.0.2:18083 https://tiles.example.com";
        let found = policy(&servers, "10.0.0.1:18083");
        assert!(found.ends_with(expected), "{found}");
    }

    #[test]
    fn a_host_cannot_add_rules() {
        let servers = PageServers {
            ws: Some(":8083".to_owned()),
            ..PageServers::default()
        };
        for host in ["a;script-src", "a,b", "a'b", "", "a b"] {
            let found = policy(&servers, host);
            assert!(found.ends_with("connect-src 'self'"), "{host}: {found}");
        }
    }
}
