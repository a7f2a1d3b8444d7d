//! `[sinks.NAME.oauth]` and `[sinks.NAME.aws]`: access tokens for the brokers of a Kafka cluster.

use meridian_sinks::kafka::{AwsKeys, ClientCredentials, TokenSource};

use super::SinkSection;

impl SinkSection<'_> {
    /// `[sinks.NAME.oauth]`: an identity provider that issues access tokens for the brokers.
    pub(super) fn oauth(&mut self) -> Option<TokenSource> {
        let is_given = self.reader.has_section(&self.key("oauth"));
        let url = self.reader.hidden_text(&self.key("oauth.token_url"));
        let [client_id, scope, audience] =
            ["client_id", "scope", "audience"].map(|key| self.text(&format!("oauth.{key}")));
        let extensions = self.reader.texts_below(&self.key("oauth.extensions"));
        let secret = self.secret("oauth.client_secret", is_given);
        let ca = self.path("oauth.ca");
        if !is_given {
            return None;
        }
        for (key, value) in [("token_url", &url), ("client_id", &client_id)] {
            if value.is_none() {
                self.mistake(&format!("oauth.{key}"), "is missing".into());
            }
        }
        match ClientCredentials::new(&url?, ca.as_deref(), &client_id?, secret?) {
            Ok(mut client) => {
                client.scope = scope;
                client.audience = audience;
                for (name, value) in extensions {
                    if let Err(detail) = client.extension(&name, &value) {
                        self.mistake(&format!("oauth.extensions.{name}"), detail);
                    }
                }
                Some(TokenSource::Endpoint(client))
            }
            Err(detail) => {
                self.mistake("oauth.token_url", detail);
                None
            }
        }
    }

    /// `[sinks.NAME.aws]`: the access key of an IAM user, for Amazon MSK.
    pub(super) fn aws(&mut self) -> Option<TokenSource> {
        let is_given = self.reader.has_section(&self.key("aws"));
        let region = self.text("aws.region");
        let access_key_id = self.secret("aws.access_key_id", is_given);
        let secret = self.secret("aws.secret_access_key", is_given);
        if !is_given {
            return None;
        }
        if self.reader.has_section(&self.key("oauth")) {
            self.mistake(
                "aws",
                "cannot be combined with the section `oauth`: remove one of them".into(),
            );
        }
        match AwsKeys::new(&region.unwrap_or_default(), access_key_id?, secret?) {
            Ok(keys) => Some(TokenSource::Aws(keys)),
            Err(detail) => {
                self.mistake("aws.region", detail);
                None
            }
        }
    }
}
