//! `mqtt://user:password@host:port/topic`, as in mosquitto's `-L`: broker, user and topic in one
//! option.

use std::str::FromStr;

/// The parts of the address, unchanged.
#[derive(Debug, Clone, PartialEq, Eq, Default)]
pub(super) struct AddressParts {
    /// `mqtts://`
    pub(super) is_tls: bool,
    pub(super) username: Option<String>,
    pub(super) password: Option<String>,
    pub(super) host: String,
    pub(super) port: Option<u16>,
    pub(super) topic: Option<String>,
}

impl FromStr for AddressParts {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let (is_tls, rest) = match text.split_once("://") {
            Some(("mqtt", rest)) => (false, rest),
            Some(("mqtts", rest)) => (true, rest),
            _ => return Err("must begin with mqtt:// or mqtts://".to_owned()),
        };
        let (place, topic) = match rest.split_once('/') {
            Some((place, topic)) => (place, Some(topic).filter(|topic| !topic.is_empty())),
            None => (rest, None),
        };
        // A password may hold `@`, and a host may not.
        let (user, place) = match place.rsplit_once('@') {
            Some((user, place)) => (Some(user), place),
            None => (None, place),
        };
        let (username, password) = match user.map(|user| user.split_once(':')) {
            Some(Some((username, password))) => (Some(username), Some(password)),
            Some(None) => (user, None),
            None => (None, None),
        };
        // The colons of an IPv6 address are inside of its brackets.
        let (host, port) = match place.rsplit_once(':') {
            Some((host, port)) if !port.ends_with(']') => {
                let port = port
                    .parse()
                    .map_err(|_| format!("{port} is not a port number"))?;
                (host, Some(port))
            }
            _ => (place, None),
        };
        if host.is_empty() {
            return Err("has no host".to_owned());
        }
        Ok(AddressParts {
            is_tls,
            username: username.map(str::to_owned),
            password: password.map(str::to_owned),
            host: host.to_owned(),
            port,
            topic: topic.map(str::to_owned),
        })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_address_has_what_it_says_and_no_more() {
        let all: AddressParts = "mqtts://anna:p@:s@h.example:18883/a/b#c".parse().unwrap();
        let expected = AddressParts {
            is_tls: true,
            username: Some("anna".into()),
            password: Some("p@:s".into()),
            host: "h.example".into(),
            port: Some(18883),
            topic: Some("a/b#c".into()),
        };
        assert_eq!(all, expected);
        let host_alone = |host: &str| AddressParts {
            host: host.into(),
            ..Default::default()
        };
        assert_eq!("mqtt://h".parse(), Ok(host_alone("h")));
        assert_eq!("mqtt://[::1]/".parse(), Ok(host_alone("[::1]")));
        for wrong in [
            "h",
            "http://h/t",
            "mqtt:///t",
            "mqtt://h:99999/t",
            "mqtt://a@/t",
        ] {
            assert!(wrong.parse::<AddressParts>().is_err(), "{wrong}");
        }
    }
}
