//! Access tokens for Amazon MSK with IAM.
//!
//! A token is a URL in base64, with a signature by the keys of an IAM user (AWS Signature Version
//! 4, in the query). MSK itself sends the request to the URL, and so learns which user it is.

use base64::Engine as _;
use base64::prelude::BASE64_URL_SAFE_NO_PAD;
use ring::{digest, hmac};

use super::{Token, percent_encoded};
use crate::hex::hex;
use crate::secret::ConfiguredSecret;
use crate::sink::SinkError;

/// Life of a token. MSK accepts no longer one.
const LIFETIME_S: i64 = 900;
const SERVICE: &str = "kafka-cluster";

/// The access key of an IAM user.
#[derive(Debug, Clone)]
pub struct AwsKeys {
    region: String,
    access_key_id: ConfiguredSecret,
    secret_access_key: ConfiguredSecret,
}

impl AwsKeys {
    /// The access key of an IAM user, for a cluster in `region`.
    ///
    /// # Errors
    /// A message that says which text is not valid.
    pub fn new(
        region: &str,
        access_key_id: ConfiguredSecret,
        secret_access_key: ConfiguredSecret,
    ) -> Result<Self, String> {
        let is_plain = |c: char| c.is_ascii_alphanumeric() || c == '-';
        if region.is_empty() || !region.chars().all(is_plain) {
            return Err("must be the region of the cluster, such as eu-north-1".into());
        }
        Ok(AwsKeys {
            region: region.to_owned(),
            access_key_id,
            secret_access_key,
        })
    }

    /// Makes a token that is valid from `now_ms` on.
    pub(super) fn sign(&self, now_ms: i64) -> Result<Token, SinkError> {
        let secret = self.secret_access_key.read()?;
        let access_key_id = self.access_key_id.read()?;
        let url = self.signed_url(&access_key_id, &secret, now_ms)?;
        Ok(Token {
            value: BASE64_URL_SAFE_NO_PAD.encode(url),
            principal: access_key_id,
            begins_ms: now_ms,
            ends_ms: now_ms + LIFETIME_S * 1000,
        })
    }

    fn signed_url(
        &self,
        access_key_id: &str,
        secret: &str,
        now_ms: i64,
    ) -> Result<String, SinkError> {
        let now = jiff::Timestamp::from_millisecond(now_ms);
        let now = now.map_err(|error| SinkError::Retry(error.to_string()))?;
        let time = now.strftime("%Y%m%dT%H%M%SZ").to_string();
        let (day, region) = (&time[..8], &*self.region);
        let scope = format!("{day}/{region}/{SERVICE}/aws4_request");
        let host = format!("kafka.{region}.amazonaws.com");
        let credential = percent_encoded(&format!("{access_key_id}/{scope}"));
        // In alphabetical order, which the signature requires.
        let query = format!(
            "Action=kafka-cluster%3AConnect&X-Amz-Algorithm=AWS4-HMAC-SHA256&X-Amz-Credential={credential}\
             &X-Amz-Date={time}&X-Amz-Expires={LIFETIME_S}&X-Amz-SignedHeaders=host"
        );
        let no_body = hex(digest::digest(&digest::SHA256, b"").as_ref());
        let request = format!("GET\n/\n{query}\nhost:{host}\n\nhost\n{no_body}");
        let request = hex(digest::digest(&digest::SHA256, request.as_bytes()).as_ref());
        let signed = format!("AWS4-HMAC-SHA256\n{time}\n{scope}\n{request}");
        let mut key = format!("AWS4{secret}").into_bytes();
        for part in [day, region, SERVICE, "aws4_request"] {
            key = mac(&key, part);
        }
        let signature = hex(&mac(&key, &signed));
        Ok(format!(
            "https://{host}/?{query}&X-Amz-Signature={signature}&User-Agent=meridian"
        ))
    }
}

fn mac(key: &[u8], text: &str) -> Vec<u8> {
    let key = hmac::Key::new(hmac::HMAC_SHA256, key);
    hmac::sign(&key, text.as_bytes()).as_ref().to_vec()
}

#[cfg(test)]
mod tests {
    use super::*;

    /// The URL that Amazon's signer for Python makes of these keys at this time.
    #[test]
    fn the_signature_is_that_of_amazons_own_signer() {
        let folder = tempfile::tempdir().unwrap();
        let file = |name: &str, text: &str| {
            let path = folder.path().join(name);
            std::fs::write(&path, text).unwrap();
            ConfiguredSecret::File(path)
        };
        let keys = AwsKeys::new("eu-north-1", file("id", "OLD"), file("secret", "old")).unwrap();
        let now_ms = 1_795_536_005_000;
        assert_eq!(keys.sign(now_ms).unwrap().principal, "OLD");
        // A new access key has another id, too.
        file("id", "AKID\n");
        file("secret", "a secret key\n");
        let token = keys.sign(now_ms).unwrap();
        let url = BASE64_URL_SAFE_NO_PAD.decode(&token.value).unwrap();
        assert_eq!(
            String::from_utf8(url).unwrap(),
            "https://kafka.eu-north-1.amazonaws.com/?Action=kafka-cluster%3AConnect&X-Amz-Algorithm=AWS4-HMAC-SHA256\
             &X-Amz-Credential=AKID%2F20261124%2Feu-north-1%2Fkafka-cluster%2Faws4_request&X-Amz-Date=20261124T160005Z\
             &X-Amz-Expires=900&X-Amz-SignedHeaders=host\
             &X-Amz-Signature=d29c87ba99ef41e6bc7a33745e3b3617c9e11435aee94148df94ab35192a1597&User-Agent=meridian"
        );
        assert_eq!(token.ends_ms, now_ms + 900_000);
        let secret = || ConfiguredSecret::Text("a secret key".into());
        let keys = AwsKeys::new("eu-north-1", secret(), secret()).unwrap();
        assert!(!format!("{keys:?}").contains("a secret"));
    }

    #[test]
    fn a_region_cannot_lead_to_another_host() {
        for region in ["", "eu/north", "x.example/?"] {
            let secret = ConfiguredSecret::Text("s".into());
            assert!(
                AwsKeys::new(region, secret.clone(), secret).is_err(),
                "{region}"
            );
        }
    }
}
