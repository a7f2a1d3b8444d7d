//! Checks the addresses that a URL leads to.
//!
//! The name is resolved once for each connection, and the connection uses the checked addresses. An
//! answer that changes between the check and the connect (DNS rebinding) therefore has no effect.

use std::io;
use std::net::{IpAddr, Ipv4Addr, Ipv6Addr};

use ureq::config::Config;
use ureq::http::Uri;
use ureq::unversioned::resolver::{DefaultResolver, ResolvedSocketAddrs, Resolver};
use ureq::unversioned::transport::NextTimeout;

/// Resolves names with the default resolver, and refuses forbidden addresses.
#[derive(Debug, Default)]
pub(super) struct Guard {
    resolver: DefaultResolver,
    /// Whether addresses other than loopback are refused, too.
    loopback_only: bool,
}

impl Guard {
    pub(super) fn new(loopback_only: bool) -> Self {
        Guard {
            resolver: DefaultResolver::default(),
            loopback_only,
        }
    }
}

impl Resolver for Guard {
    fn resolve(
        &self,
        uri: &Uri,
        config: &Config,
        timeout: NextTimeout,
    ) -> Result<ResolvedSocketAddrs, ureq::Error> {
        let addresses = self.resolver.resolve(uri, config, timeout)?;
        let host = uri.host().unwrap_or_default();
        for address in &*addresses {
            let permitted = match permitted(host, address.ip()) {
                Ok(()) if self.loopback_only && !address.ip().to_canonical().is_loopback() => {
                    Err("unencrypted requests are allowed only to this machine")
                }
                other => other,
            };
            if let Err(reason) = permitted {
                let reason = format!("{host} is {}: {reason}", address.ip());
                let error = io::Error::new(io::ErrorKind::PermissionDenied, reason);
                return Err(ureq::Error::Io(error));
            }
        }
        Ok(addresses)
    }
}

/// Checks an address. Loopback is allowed only if `host` itself names loopback; the rest is checked
/// by [`refuse_metadata_address`].
pub(super) fn permitted(host: &str, address: IpAddr) -> Result<(), &'static str> {
    let address = address.to_canonical();
    if address.is_loopback() && !is_loopback_name(host) {
        return Err("the name resolves to this machine: write localhost if that is intended");
    }
    refuse_metadata_address(address)
}

/// Refuses link-local and metadata addresses, where clouds serve credentials. Applies to every
/// connection to an address from a URL.
pub fn refuse_metadata_address(address: IpAddr) -> Result<(), &'static str> {
    let address = address.to_canonical();
    if address.is_unspecified() || address.is_multicast() {
        return Err("the address does not belong to a host");
    }
    let (link_local, metadata) = match address {
        IpAddr::V4(ip) => (
            ip.is_link_local(),
            ip == ALIBABA_METADATA || ip.is_broadcast(),
        ),
        IpAddr::V6(ip) => (ip.is_unicast_link_local(), ip == AWS_METADATA),
    };
    if link_local || metadata {
        return Err("link-local and metadata addresses are not allowed");
    }
    Ok(())
}

/// Whether `host` itself names loopback: `localhost` or a loopback address.
pub fn is_loopback_name(host: &str) -> bool {
    host == "localhost"
        || host
            .trim_matches(['[', ']'])
            .parse()
            .is_ok_and(|ip: IpAddr| ip.is_loopback())
}

/// The instance metadata service of AWS over IPv6. Those of other clouds are link-local.
const AWS_METADATA: Ipv6Addr = Ipv6Addr::new(0xfd00, 0xec2, 0, 0, 0, 0, 0, 0x254);
/// The instance metadata service of Alibaba Cloud.
const ALIBABA_METADATA: Ipv4Addr = Ipv4Addr::new(100, 100, 100, 200);

#[cfg(test)]
mod tests {
    use super::permitted;

    #[test]
    fn metadata_and_link_local_addresses_are_refused_however_they_are_written() {
        for address in [
            "169.254.169.254",
            "169.254.0.1",
            "::ffff:169.254.169.254",
            "fe80::1",
            "fd00:ec2::254",
            "100.100.100.200",
            "0.0.0.0",
            "::",
            "224.0.0.1",
            "255.255.255.255",
        ] {
            let result = permitted(address, address.parse().unwrap());
            assert!(result.is_err(), "{address}");
        }
    }

    #[test]
    fn this_machine_is_reached_by_its_own_names_only() {
        let (v4, v6) = ("127.0.0.1".parse().unwrap(), "::1".parse().unwrap());
        for host in ["localhost", "127.0.0.1", "[::1]", "127.9.9.9"] {
            assert!(
                permitted(host, v4).is_ok() && permitted(host, v6).is_ok(),
                "{host}"
            );
        }
        for host in ["rebound.example", "localhost.example", "10.0.0.1"] {
            assert!(
                permitted(host, v4).is_err() && permitted(host, v6).is_err(),
                "{host}"
            );
        }
        assert!(permitted("rebound.example", "::ffff:127.0.0.1".parse().unwrap()).is_err());
        assert!(permitted("hooks.example", "203.0.113.9".parse().unwrap()).is_ok());
        assert!(permitted("hooks.intern", "10.1.2.3".parse().unwrap()).is_ok());
    }
}
