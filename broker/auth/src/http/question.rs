//! Request to the authentication service, with the data of one client.

use std::net::SocketAddr;

use base64::Engine as _;
use base64::engine::general_purpose::STANDARD;
use meridian_base::secret::Secret;
use meridian_mqtt::packet::Version;
use serde::Serialize;

use crate::{Attempt, Credentials};

/// The body of a call.
#[derive(Serialize)]
pub(crate) struct AuthQuestion<'a> {
    client_id: &'a str,
    /// The value in CONNECT: 4 is 3.1.1 [MQTT-3.1.2-2].
    protocol_version: u8,
    peer: SocketAddr,
    listener: &'static str,
    #[serde(skip_serializing_if = "Option::is_none")]
    username: Option<&'a str>,
    #[serde(skip_serializing_if = "Option::is_none")]
    password: Option<&'a str>,
    /// Replaces `password` if that is not UTF-8.
    #[serde(skip_serializing_if = "Option::is_none")]
    password_base64: Option<String>,
    /// User that the client's certificate names.
    #[serde(skip_serializing_if = "Option::is_none")]
    certificate: Option<&'a str>,
}

impl<'a> AuthQuestion<'a> {
    pub(crate) fn new(credentials: &Credentials<'a>, attempt: &Attempt<'a>) -> Self {
        let password = credentials.password.map(|bytes| &bytes[..]);
        let text = password.and_then(|bytes| std::str::from_utf8(bytes).ok());
        AuthQuestion {
            client_id: attempt.client_id,
            protocol_version: match attempt.version {
                Version::V311 => 4,
                Version::V5 => 5,
            },
            peer: attempt.peer,
            listener: attempt.listener,
            username: credentials.username.map(|name| name.as_str()),
            password: text,
            password_base64: password
                .filter(|_| text.is_none())
                .map(|bytes| STANDARD.encode(bytes)),
            certificate: credentials.certificate.map(|name| name.as_str()),
        }
    }

    /// The request as JSON.
    pub(super) fn to_body(&self) -> Secret<Vec<u8>> {
        // JSON can express all of the fields: texts, numbers and an address.
        Secret::new(serde_json::to_vec(self).expect("it is JSON"))
    }
}

#[cfg(test)]
mod tests {
    use std::time::Instant;

    use bytes::Bytes;
    use meridian_mqtt::text::Text;
    use serde_json::{Value, json};

    use super::*;

    fn asked(username: Option<&'static str>, password: Option<&'static [u8]>) -> Value {
        let username = username.map(Text::from_static);
        let password = password.map(Bytes::from_static);
        let credentials = Credentials {
            certificate: None,
            username: username.as_ref(),
            password: password.as_ref(),
        };
        let attempt = Attempt {
            client_id: &Text::from_static("truck-\"7\""),
            version: Version::V311,
            peer: ([192, 0, 2, 7], 50_000).into(),
            listener: "tcp",
            until: Instant::now(),
        };
        let body = AuthQuestion::new(&credentials, &attempt).to_body();
        serde_json::from_slice(body.expose()).unwrap()
    }

    #[test]
    fn the_request_omits_credentials_that_connect_did_not_contain() {
        let expected = json!({
            "client_id": "truck-\"7\"", "protocol_version": 4, "peer": "192.0.2.7:50000", "listener": "tcp",
        });
        assert_eq!(asked(None, None), expected);
    }

    #[test]
    fn a_password_that_is_no_text_is_told_in_base64() {
        let text = asked(Some("anna"), Some("pä".as_bytes()));
        assert_eq!(
            (&text["username"], &text["password"]),
            (&json!("anna"), &json!("pä"))
        );
        assert!(text.get("password_base64").is_none());
        let bytes = asked(Some("anna"), Some(b"\xff\x00"));
        assert_eq!(bytes["password_base64"], "/wA=");
        assert!(bytes.get("password").is_none());
        assert_eq!(asked(None, Some(b""))["password"], "");
    }
}
