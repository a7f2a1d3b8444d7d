//! Gives access tokens to the clients of librdkafka.
//!
//! The callback that rdkafka offers for this cannot pass SASL extensions. It also needs a client
//! that is polled, and an administrative client never is. So a thread supplies each client.

use std::ffi::{CString, NulError, c_char};
use std::sync::Arc;
use std::time::Duration;

use rdkafka::bindings::rd_kafka_oauthbearer_set_token;
use rdkafka::client::{Client, ClientContext, OAuthToken};
use rdkafka::types::RDKafkaRespErr;

use super::AccessTokens;
use crate::clock::now_ms;
use crate::sink::SinkError;

/// Interval at which the thread of a client looks whether the client is gone or needs a token.
const POLL_INTERVAL: Duration = Duration::from_millis(500);
/// Pause after an attempt that found no token, milliseconds.
const AGAIN_MS: i64 = 5000;

/// Gives the current token to `client`, and the following ones until `client` is dropped. `native`
/// returns the client of librdkafka within it.
pub(in crate::kafka) fn supply<T: Send + Sync + 'static, C: ClientContext + 'static>(
    tokens: &Arc<AccessTokens>,
    client: &Arc<T>,
    native: fn(&T) -> &Client<C>,
) -> Result<(), SinkError> {
    let mut due_ms = give(tokens, native(client))?;
    let (tokens, client) = (Arc::clone(tokens), Arc::downgrade(client));
    std::thread::spawn(move || {
        loop {
            std::thread::sleep(POLL_INTERVAL);
            let Some(client) = client.upgrade() else {
                return;
            };
            if now_ms() >= due_ms {
                due_ms = give(&tokens, native(&client)).unwrap_or_else(|error| {
                    // The reason is logged where the token is fetched.
                    tracing::debug!(%error, "A Kafka client got no new access token");
                    now_ms() + AGAIN_MS
                });
            }
        }
    });
    Ok(())
}

/// Gives the current token to `client`. Returns the time for the next one, epoch milliseconds.
fn give<C: ClientContext>(
    tokens: &Arc<AccessTokens>,
    client: &Client<C>,
) -> Result<i64, SinkError> {
    let token = tokens.current();
    let token = token.map_err(|error| SinkError::Retry(error.to_string()))?;
    hand_over(client, &token, tokens.source().extensions()).map_err(SinkError::Blocked)?;
    let now_ms = now_ms();
    Ok(now_ms + (token.lifetime_ms - now_ms) / 2)
}

#[allow(unsafe_code, reason = "rdkafka has no safe call for it")]
fn hand_over<C: ClientContext>(
    client: &Client<C>,
    token: &OAuthToken,
    extensions: &[(String, String)],
) -> Result<(), String> {
    let text = |text: &str| CString::new(text).map_err(|error: NulError| error.to_string());
    let (value, principal) = (text(&token.token)?, text(&token.principal_name)?);
    let extensions = extensions.iter();
    let extensions = extensions.flat_map(|(name, value)| [text(name), text(value)]);
    let extensions: Vec<CString> = extensions.collect::<Result<_, _>>()?;
    let mut pointers: Vec<*const c_char> = extensions.iter().map(|text| text.as_ptr()).collect();
    let mut message: [c_char; 512] = [0; 512];
    // SAFETY: `client` and all texts live until the call returns, and librdkafka copies the texts.
    // It reads `pointers.len()` pointers, and writes at most `message.len()` bytes to `message`,
    // with a NUL at the end.
    let code = unsafe {
        rd_kafka_oauthbearer_set_token(
            client.native_ptr(),
            value.as_ptr(),
            token.lifetime_ms,
            principal.as_ptr(),
            pointers.as_mut_ptr(),
            pointers.len(),
            message.as_mut_ptr(),
            message.len(),
        )
    };
    if code == RDKafkaRespErr::RD_KAFKA_RESP_ERR_NO_ERROR {
        return Ok(());
    }
    let message = message.iter().take_while(|&&byte| byte != 0);
    let message: Vec<u8> = message.map(|byte| byte.to_ne_bytes()[0]).collect();
    Err(String::from_utf8_lossy(&message).into_owned())
}

#[cfg(test)]
mod tests {
    use rdkafka::ClientConfig;
    use rdkafka::admin::AdminClient;
    use rdkafka::client::DefaultClientContext;

    use super::*;

    fn given(mechanism: &str, token: &str) -> Result<(), String> {
        let mut config = ClientConfig::new();
        config
            .set("security.protocol", "sasl_plaintext")
            .set("sasl.mechanisms", mechanism)
            .set("sasl.username", "u")
            .set("sasl.password", "p");
        let client: AdminClient<DefaultClientContext> = config.create().unwrap();
        let token = OAuthToken {
            token: token.to_owned(),
            principal_name: "p".to_owned(),
            lifetime_ms: i64::MAX / 2000,
        };
        hand_over(client.inner(), &token, &[("pool".into(), "7".into())])
    }

    #[test]
    fn librdkafka_accepts_a_token_or_returns_the_reason() {
        given("OAUTHBEARER", "a.b.c").unwrap();
        let error = given("OAUTHBEARER", "a\u{7f}").unwrap_err();
        assert!(error.contains("visible characters"), "{error}");
        let error = given("PLAIN", "a.b.c").unwrap_err();
        assert!(error.contains("not the configured"), "{error}");
        assert!(given("OAUTHBEARER", "a\0b").is_err());
    }
}
