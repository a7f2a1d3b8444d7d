//! The other end of a client's connection, as its listener found it.

use std::net::{IpAddr, Ipv6Addr, SocketAddr};
use std::time::Instant;

use meridian_mqtt::text::Text;

pub use crate::listener_kind::ListenerKind;
use crate::tls::CertificateCheck;

/// The origin of a connection.
#[derive(Debug)]
pub struct ClientOrigin {
    /// Address of the client itself, not of a proxy in between.
    pub address: SocketAddr,
    /// When its socket was accepted. The time limit for CONNECT begins here.
    pub since: Instant,
    /// The listener that accepted it.
    pub listener: ListenerKind,
    /// The user that its certificate names.
    pub user: Option<Text>,
    /// The check that its certificate has passed. It is repeated when the trusted files change.
    pub certificate_check: Option<CertificateCheck>,
    /// Whether the client is a web page of a foreign origin. A browser connects for any page that
    /// it shows, so such a page must prove a user.
    pub is_foreign_page: bool,
}

/// Addresses that count as one: an IPv4 address, or the /64 network of an IPv6 address, since a
/// customer has one of these.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct AddressGroup(IpAddr);

impl AddressGroup {
    /// The origin of `address`.
    #[must_use]
    pub fn of(address: IpAddr) -> Self {
        AddressGroup(match address.to_canonical() {
            IpAddr::V6(v6) if !v6.is_loopback() => {
                let [a, b, c, d, ..] = v6.segments();
                IpAddr::V6(Ipv6Addr::new(a, b, c, d, 0, 0, 0, 0))
            }
            other => other,
        })
    }
}
