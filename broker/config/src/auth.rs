//! `[auth]`: authentication and access rules.

use std::sync::Arc;

use meridian_access::{Access, AccessRules, ResponseTopics};
use meridian_auth::{Authenticator, HttpAuth, Users};
use meridian_base::secret::Secret;
use meridian_settings::{Key, SettingsReader, keys};

use crate::auth_company::CompanyConfig;
use crate::auth_http;
use crate::auth_tokens::{self, TokenKeys};
use crate::from_file::{FromFile, file_key};
use crate::secrets::secret_key;

keys! {
    /// `[auth]`. With `is_private`, only clients of this machine can reach the listeners.
    #[derive(Debug, Clone)]
    pub struct AuthConfig(is_private: bool) {
        /// Whether clients without credentials may connect.
        allow_anonymous: bool = Key::boolean().or(is_private).by_default(
            "only if all listeners are on loopback and none has `proxy_protocol`, through which \
             clients can come from anywhere",
        ),
        /// Names and password hashes of users.
        users_file: Option<FromFile<Users>> = file_key(Users::load),
        /// The keys that verify tokens.
        tokens: Option<TokenKeys> = Key::composed(auth_tokens::read),
        /// Access rules for topics. Without them, all clients may use all topics, except the
        /// broker's own.
        acl_file: Option<FromFile<AccessRules>> = file_key(AccessRules::load),
        /// A client's id must be its user's name.
        bind_client_id: bool = Key::boolean().or(false),
        /// Whether a retained message is cleared when a change of the access rules takes from its
        /// publisher the right to publish it.
        purge_retained: bool = Key::boolean().or(false),
        /// Whether clients may publish under `geo/`.
        publish_geo: bool = Key::boolean().or(false),
        /// An MQTT 5 client that asks for response information gets the first of these topics below
        /// which it may subscribe. `%c`, `%u` and `${region}` work as in the access rules.
        response_topics: ResponseTopics =
            Key::list("topics", &["cmd/${region}/%c/response", "response/%c"])
                .collected(add_response_topic),
        /// A token for the HTTP API with the role admin. If there is no token and no user with a
        /// role, the API serves loopback only, and each client there is an admin.
        api_token: Option<Secret<String>> = secret_key(),
        /// A service that is asked before all other methods.
        http: Option<Arc<HttpAuth>> = Key::composed(|reader, _| auth_http::read(reader)),
        /// The accounts of the company with which people sign in to the HTTP API.
        company: CompanyConfig = Key::composed(|reader, _| CompanyConfig::read(reader)),
    }
}

fn add_response_topic(topics: &mut ResponseTopics, text: &str) -> Result<(), String> {
    let added = topics.add(text);
    added.map_err(|detail| format!("`{text}`: {detail}"))
}

impl AuthConfig {
    pub(super) fn check(&self, reader: &mut SettingsReader) {
        if self.acl_file.is_some() && self.publish_geo {
            reader.mistake(
                "auth.publish_geo",
                "has no effect with auth.acl_file, whose rules allow publishing under geo/: remove the key".into(),
            );
        }
        if self.purge_retained && self.acl_file.is_none() {
            reader.mistake("auth.purge_retained", "requires auth.acl_file".into());
        }
    }

    /// The authentication of clients at the start of the node.
    pub(super) fn authentication(&self) -> Authenticator {
        let users = self.users_file.as_ref();
        let users = users.map(|file| Arc::clone(&file.content));
        Authenticator::new(self.allow_anonymous, users)
            .with_tokens(self.tokens.as_ref().map(TokenKeys::first))
            .with_company_role(self.company.highest_role())
            .with_service(self.http.clone())
            .with_bound_client_ids(self.bind_client_id)
    }

    /// The rights of clients at the start of the node.
    pub(super) fn access(&self) -> Access {
        let rules = self.acl_file.as_ref().map(|file| Arc::clone(&file.content));
        Access::new(rules, self.publish_geo).with_response_topics(self.response_topics.clone())
    }
}
