//! Addresses in the configuration: `host:port`, with IPv6 addresses in brackets (RFC 3986 §3.2.2).

use std::net::{Ipv6Addr, SocketAddr};

/// Reads an address of this machine to listen on.
pub(super) fn read_bind(text: &str) -> Result<SocketAddr, String> {
    text.parse().map_err(|_| {
        let hint = missing_brackets(text);
        hint.unwrap_or_else(|| {
            format!("`{text}` is not an IP address with a port: write 127.0.0.1:1883 or [::]:1883")
        })
    })
}

/// The reason why `text` is not a `host:port` that other machines can connect to; `example` is a
/// valid one.
pub(super) fn host_port_mistake(text: &str, example: &str) -> Option<String> {
    if let Some(hint) = missing_brackets(text) {
        return Some(hint);
    }
    let is_host = |host: &str| match host.strip_prefix('[') {
        Some(rest) => {
            // An interface may follow a `%` (RFC 4007 §11).
            let address = rest
                .strip_suffix(']')
                .and_then(|text| text.split('%').next());
            address.is_some_and(|address| address.parse::<Ipv6Addr>().is_ok())
        }
        None => {
            let is_foreign = |c: char| c.is_whitespace() || c.is_control() || "/@[]:".contains(c);
            !host.is_empty() && !host.contains(is_foreign)
        }
    };
    let is_port = |port: &str| port.parse::<u16>().is_ok_and(|port| port > 0);
    let parts = text.rsplit_once(':');
    let is_right = parts.is_some_and(|(host, port)| is_host(host) && is_port(port));
    (!is_right).then(|| format!("`{text}` is not host:port, such as {example}"))
}

/// The correct spelling of an IPv6 address without brackets. Its last group could be taken for the
/// port, or the port for its last group.
fn missing_brackets(text: &str) -> Option<String> {
    let is_ipv6 = |text: &str| text.parse::<Ipv6Addr>().is_ok();
    let (host, port) = match text.rsplit_once(':') {
        Some((host, port)) if is_ipv6(host) => (host, port),
        _ if is_ipv6(text) => (text, "PORT"),
        _ => return None,
    };
    Some(format!(
        "`{text}`: an IPv6 address needs brackets: write [{host}]:{port}"
    ))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_ipv6_address_without_brackets_is_refused_with_the_right_form() {
        for (text, right) in [
            ("fd00::2:7883", "[fd00::2]:7883"),
            ("::1:1883", "[::1]:1883"),
            ("fd00:0:0:0:0:0:0:2:7883", "[fd00:0:0:0:0:0:0:2]:7883"),
            ("fd00:0:0:0:0:0:0:2", "[fd00:0:0:0:0:0:0:2]:PORT"),
        ] {
            assert!(
                host_port_mistake(text, "x").unwrap().ends_with(right),
                "{text}"
            );
            assert!(read_bind(text).unwrap_err().ends_with(right), "{text}");
        }
    }

    #[test]
    fn a_host_and_a_port_are_an_address_and_nothing_else_is() {
        for right in [
            "10.0.0.1:7883",
            "[fd00::2]:7883",
            "[fe80::2%3]:7883",
            "node-1.example:1",
            "a_b:65535",
        ] {
            assert_eq!(host_port_mistake(right, "x"), None, "{right}");
        }
        for wrong in [
            "",
            "h",
            ":1",
            "h:",
            "h:0",
            "h:65536",
            "h:x",
            "a b:1",
            "[::2:1",
            "[h]:1",
            "http://h:1",
            "h:1:2",
        ] {
            assert!(host_port_mistake(wrong, "x").is_some(), "{wrong}");
        }
    }
}
