//! The kinds of listeners, for the configuration, the sockets and the connections.

/// The kind of a listener. A node has at most one of each.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ListenerKind {
    /// TCP.
    Tcp,
    /// TLS.
    Tls,
    /// WebSocket.
    WebSocket,
    /// WebSocket over TLS.
    SecureWebSocket,
    /// QUIC.
    Quic,
    /// HTTP for devices.
    HttpIngest,
    /// CoAP over UDP.
    Coap,
    /// CoAP over DTLS.
    SecureCoap,
    /// HTTP for the API and the dashboard.
    Api,
}

impl ListenerKind {
    /// All kinds.
    pub const ALL: [ListenerKind; 9] = [
        ListenerKind::Tcp,
        ListenerKind::WebSocket,
        ListenerKind::Tls,
        ListenerKind::SecureWebSocket,
        ListenerKind::Quic,
        ListenerKind::HttpIngest,
        ListenerKind::Coap,
        ListenerKind::SecureCoap,
        ListenerKind::Api,
    ];

    /// Returns its name in the configuration.
    #[must_use]
    pub fn name(self) -> &'static str {
        match self {
            ListenerKind::Tcp => "tcp",
            ListenerKind::Tls => "tls",
            ListenerKind::WebSocket => "ws",
            ListenerKind::SecureWebSocket => "wss",
            ListenerKind::Quic => "quic",
            ListenerKind::HttpIngest => "http_ingest",
            ListenerKind::Coap => "coap",
            ListenerKind::SecureCoap => "coaps",
            ListenerKind::Api => "http",
        }
    }

    /// Whether it listens on a port of UDP.
    #[must_use]
    pub fn has_datagrams(self) -> bool {
        matches!(self, Self::Quic | Self::Coap | Self::SecureCoap)
    }

    /// The names of the protocol inside TLS. A client that offers names, and none of these, is
    /// refused (RFC 7301 §3.2), so that no attacker can make a browser speak with the wrong service
    /// (the ALPACA attack). A client that offers no names is accepted.
    pub(crate) fn alpn_names(self) -> &'static [&'static str] {
        match self {
            // Clients made for another broker offer the second one.
            Self::Tcp | Self::Tls | Self::Quic => &["mqtt", "x-amzn-mqtt-ca"],
            Self::WebSocket | Self::SecureWebSocket | Self::Api => &["http/1.1"],
            // A client that offers both gets HTTP/2.
            Self::HttpIngest => &["h2", "http/1.1"],
            Self::Coap | Self::SecureCoap => &[],
        }
    }
}
