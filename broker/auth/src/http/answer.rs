//! Answer of the authentication service.
//!
//! ```json
//! {"result": "allow", "user": "truck-7", "expire_at": 1764003600,
//!  "rules": [{"publish": ["gps/+/truck-7/position"]}]}
//! ```
//!
//! Unexpected keys and values are refused: an access rule under an unknown key would have no
//! effect, and an expiry that the broker cannot read would never come.

use std::time::{Duration, SystemTime};

use meridian_access::OwnRules;
use meridian_mqtt::text::Text;
use serde_json::Value;

/// Decision of the service.
#[derive(Debug)]
pub(crate) enum AuthDecision {
    Allow(Box<ServiceGrant>),
    Deny,
    /// The next authentication method decides.
    Ignore,
}

/// Data of a client that the service allows.
#[derive(Debug, Default)]
pub(crate) struct ServiceGrant {
    /// User name, if the service gives one.
    pub(crate) user: Option<Text>,
    /// Access rules for this client alone.
    pub(crate) rules: Option<OwnRules>,
    /// Time at which the client is disconnected.
    pub(crate) expires: Option<SystemTime>,
}

impl AuthDecision {
    pub(super) fn label(&self) -> &'static str {
        match self {
            AuthDecision::Allow(_) => "allow",
            AuthDecision::Deny => "deny",
            AuthDecision::Ignore => "ignore",
        }
    }

    /// Parses an answer. Error messages do not quote it, since it may repeat data of the client.
    pub(super) fn parse(body: &[u8]) -> Result<Self, String> {
        let mut fields: serde_json::Map<String, Value> =
            serde_json::from_slice(body).map_err(|error| {
                let (line, column) = (error.line(), error.column());
                format!("not a JSON object: error at line {line} column {column}")
            })?;
        let mut take = |key| fields.remove(key).filter(|value| !value.is_null());
        let result = take("result");
        let (user, rules, expires) = (take("user"), take("rules"), take("expire_at"));
        if let Some(key) = fields.keys().next() {
            return Err(format!(
                "unknown field `{key}`; the fields are result, user, rules and expire_at"
            ));
        }
        match result.as_ref().and_then(Value::as_str) {
            Some("allow") => {}
            Some("deny") => return Ok(AuthDecision::Deny),
            Some("ignore") => return Ok(AuthDecision::Ignore),
            _ => return Err("result must be allow, deny or ignore".into()),
        }
        Ok(AuthDecision::Allow(Box::new(ServiceGrant {
            user: user.map(name).transpose()?,
            rules: rules.map(|rules| OwnRules::read(&rules)).transpose()?,
            expires: expires.map(moment).transpose()?,
        })))
    }
}

fn name(value: Value) -> Result<Text, String> {
    let Value::String(name) = value else {
        return Err("user must be a string".into());
    };
    Text::try_from(name)
        .ok()
        .filter(|name| !name.is_empty())
        .ok_or_else(|| "user must be a valid MQTT user name, and not empty".into())
}

fn moment(value: Value) -> Result<SystemTime, String> {
    let since = value
        .as_f64()
        .and_then(|seconds| Duration::try_from_secs_f64(seconds).ok());
    since
        .and_then(|since| SystemTime::UNIX_EPOCH.checked_add(since))
        .ok_or_else(|| "expire_at must be a time in seconds since 1970".into())
}

#[cfg(test)]
mod tests {
    use super::*;

    fn granted(body: &str) -> ServiceGrant {
        match AuthDecision::parse(body.as_bytes()) {
            Ok(AuthDecision::Allow(granted)) => *granted,
            other => panic!("{body}: {other:?}"),
        }
    }

    #[test]
    fn an_answer_allows_denies_or_leaves_it_to_others() {
        let plain = granted(r#"{"result":"allow","user":null}"#);
        assert!(plain.user.is_none() && plain.rules.is_none() && plain.expires.is_none());
        let all = granted(
            r#"{"result":"allow","user":"anna","expire_at":1764003600,"rules":[{"publish":["a/%c"]},{"effect":"deny","subscribe":["b"]}]}"#,
        );
        assert_eq!(all.user.as_deref(), Some("anna"));
        assert_eq!(
            all.expires,
            Some(SystemTime::UNIX_EPOCH + Duration::from_secs(1_764_003_600))
        );
        assert!(all.rules.is_some());
        for (body, label) in [
            (r#"{"result":"deny"}"#, "deny"),
            (r#"{"result":"ignore","user":"x"}"#, "ignore"),
        ] {
            assert_eq!(AuthDecision::parse(body.as_bytes()).unwrap().label(), label);
        }
    }

    #[test]
    fn an_invalid_answer_is_refused_with_an_error_that_does_not_quote_it() {
        for (body, expected) in [
            ("", "not a JSON object"),
            ("<html>hunter2</html>", "not a JSON object"),
            ("\"hunter2\"", "not a JSON object"),
            (r#"["allow"]"#, "not a JSON object"),
            (r#"{"result":"allow"} x"#, "not a JSON object"),
            ("{}", "result"),
            (r#"{"result":true}"#, "result"),
            (r#"{"result":"hunter2"}"#, "result"),
            (r#"{"result":"Allow"}"#, "result"),
            (r#"{"result":"allow","rule":[]}"#, "`rule`"),
            (r#"{"result":"allow","user":["hunter2"]}"#, "user"),
            (r#"{"result":"allow","user":""}"#, "user"),
            (r#"{"result":"allow","user":"a\u0000b"}"#, "user"),
            (r#"{"result":"allow","expire_at":"hunter2"}"#, "expire_at"),
            (r#"{"result":"allow","expire_at":-1}"#, "expire_at"),
            (r#"{"result":"allow","expire_at":1e300}"#, "expire_at"),
            (r#"{"result":"allow","rules":{}}"#, "rules"),
            (
                r#"{"result":"allow","rules":[{"publishes":["a"]}]}"#,
                "publishes",
            ),
            (
                r#"{"result":"allow","rules":[{},{"publish":["a/#/b"]}]}"#,
                "rules[1].publish[0]",
            ),
        ] {
            let error = AuthDecision::parse(body.as_bytes()).unwrap_err();
            assert!(error.contains(expected), "{body}: {error}");
            assert!(!error.contains("hunter2"), "{body}: {error}");
        }
    }
}
