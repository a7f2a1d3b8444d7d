//! `[auth]`: authentication and access rules.

use std::path::Path;
use std::sync::Arc;
use std::time::Duration;

use meridian_settings::Reader;

use super::from_file::{FromFile, read_file};
use super::{DAY, SECOND, auth_http, read_secret, units};
use meridian_access::{ResponseTopics, Rules};
use meridian_auth::{Demands, GrantClaims, HttpAuth, KeyAddress, KeyProvider, Tokens, Users};
use meridian_base::secret::Secret;

/// Default of `jwt_keys_refresh`.
const KEYS_REFRESH: Duration = Duration::from_secs(15 * 60);

/// `[auth]`: authentication and access rules.
#[derive(Debug, Clone)]
pub struct AuthConfig {
    /// `allow_anonymous`: whether clients without credentials may connect. Default: only if all
    /// listeners are on loopback and none has `proxy_protocol`, through which clients can come from
    /// anywhere.
    pub allow_anonymous: bool,
    /// `users_file`: names and password hashes of users. Default none.
    pub users: Option<FromFile<Users>>,
    /// - `jwt_keys`: a JSON Web Key Set. A password that is a token signed by one of its keys
    ///   proves the token's subject. Default none.
    /// - `jwt_keys_url`: the address of an identity provider's key set, in place of `jwt_keys`.
    ///   Requires `jwt_issuer`. Default none.
    /// - `jwt_discovery`: whether that address is taken from the OpenID Connect description of
    ///   `jwt_issuer`. Default false.
    /// - `jwt_keys_refresh`: interval at which the provider's keys are fetched; a withdrawn key
    ///   counts until then. A token with an unknown key has them fetched at once. Default 15m.
    /// - `jwt_ca`: PEM; the authorities that are trusted for the provider instead of the system's.
    /// - `jwt_issuer`, `jwt_audience`: if they are set, the token must match them. Default none.
    /// - `jwt_client_id_claim`: the claim with the only client id that may use the token. Default
    ///   `client_id`. Many identity providers set that claim to the name of an application.
    /// - `jwt_role_claim`: the claim with the role of the subject in the HTTP API, a text or a
    ///   list; a name that begins with `/` is a JSON pointer, such as `/realm_access/roles`.
    ///   Without it, tokens are not accepted there. Default none.
    /// - `jwt_roles`: the roles by the values of that claim, such as `{ "Night shift" = "viewer"
    ///   }`. Default: the values are the roles: viewer, dispatcher, operator or admin.
    /// - `jwt_regions_claim`: the claim with the regions that the subject sees in the HTTP API; `*`
    ///   stands for all. Default none: all regions.
    pub tokens: Option<TokenKeys>,
    /// `[auth.http]`: a service that is asked before all these methods. Default none.
    pub http: Option<Arc<HttpAuth>>,
    /// `acl_file`: access rules for topics. Default none: all clients may use all topics, except
    /// the broker's own.
    pub acl: Option<FromFile<Rules>>,
    /// `bind_client_id`: a client's id must be its user's name. Default false.
    pub bind_client_id: bool,
    /// `purge_retained`: whether a retained message is cleared when a change of the access rules
    /// takes from its publisher the right to publish it. Default false.
    pub purge_retained: bool,
    /// `publish_geo`: whether clients may publish under `geo/`. Default false.
    pub publish_geo: bool,
    /// `response_topics`: an MQTT 5 client that asks for response information gets the first of
    /// these topics below which it may subscribe. `%c`, `%u` and `${region}` work as in the access
    /// rules.
    ///
    /// Default `cmd/${region}/%c/response`, where a device has its commands, and `response/%c`.
    pub response_topics: ResponseTopics,
    /// `api_token`: a token for the HTTP API with the role admin. If there is no token and no user
    /// with a role, the API serves loopback only, and each client there is an admin.
    pub api_token: Option<Secret<String>>,
}

/// Where the keys that verify tokens come from.
#[derive(Debug, Clone)]
pub enum TokenKeys {
    /// A file.
    File(FromFile<Tokens>),
    /// An identity provider.
    Provider(Arc<KeyProvider>),
}

impl TokenKeys {
    /// Values of claims that a token must have.
    #[must_use]
    pub fn demands(&self) -> &Demands {
        match self {
            TokenKeys::File(file) => file.content.demands(),
            TokenKeys::Provider(provider) => &provider.demands,
        }
    }

    /// The keys at the start of the node.
    #[must_use]
    pub fn first(&self) -> Arc<Tokens> {
        match self {
            TokenKeys::File(file) => Arc::clone(&file.content),
            TokenKeys::Provider(provider) => Arc::new(provider.without_keys()),
        }
    }
}

/// With `is_private`, only clients of this machine can reach the listeners.
pub(super) fn read(reader: &mut Reader, base: &Path, is_private: bool) -> AuthConfig {
    let auth = AuthConfig {
        allow_anonymous: reader.boolean("auth.allow_anonymous", is_private),
        users: read_file(reader, base, "auth.users_file", Users::load),
        tokens: read_tokens(reader, base),
        http: auth_http::read(reader, base),
        acl: read_file(reader, base, "auth.acl_file", Rules::load),
        bind_client_id: reader.boolean("auth.bind_client_id", false),
        purge_retained: reader.boolean("auth.purge_retained", false),
        publish_geo: reader.boolean("auth.publish_geo", false),
        response_topics: read_response_topics(reader),
        api_token: read_secret(reader, "auth.api_token"),
    };
    if auth.acl.is_some() && auth.publish_geo {
        reader.mistake(
            "auth.publish_geo",
            "has no effect with auth.acl_file, whose rules allow publishing under geo/: remove the key".into(),
        );
    }
    if auth.purge_retained && auth.acl.is_none() {
        reader.mistake("auth.purge_retained", "requires auth.acl_file".into());
    }
    auth
}

fn read_tokens(reader: &mut Reader, base: &Path) -> Option<TokenKeys> {
    let demands = Demands {
        issuer: reader.text("auth.jwt_issuer"),
        audience: reader.text("auth.jwt_audience"),
        client_id_claim: reader.text("auth.jwt_client_id_claim"),
        grants: read_grant_claims(reader),
    };
    let provider = read_key_provider(reader, base, &demands);
    let file = read_file(reader, base, "auth.jwt_keys", |path| {
        Tokens::load(path, demands)
    });
    if provider.is_some() && file.is_some() {
        let detail = "cannot be combined with the keys of a provider (jwt_keys_url, jwt_discovery): remove one of them";
        reader.mistake("auth.jwt_keys", detail.to_owned());
    }
    let provider = provider.map(|provider| TokenKeys::Provider(Arc::new(provider)));
    provider.or(file.map(TokenKeys::File))
}

fn read_key_provider(reader: &mut Reader, base: &Path, demands: &Demands) -> Option<KeyProvider> {
    let url = reader.text("auth.jwt_keys_url");
    let discovers = reader.boolean("auth.jwt_discovery", false);
    let refresh = reader.measured("auth.jwt_keys_refresh", &units::DURATION, SECOND..=DAY);
    let ca = reader.path("auth.jwt_ca", base);
    let (key, address) = match (url, discovers, &demands.issuer) {
        (None, false, _) => return None,
        (Some(_), true, _) => {
            let detail = "cannot be combined with jwt_keys_url: remove one of them";
            ("auth.jwt_discovery", Err(detail.to_owned()))
        }
        (_, _, None) => {
            let detail = "is missing: a provider may sign for several issuers with the same keys; write the claim iss of your tokens";
            ("auth.jwt_issuer", Err(detail.to_owned()))
        }
        (Some(url), false, Some(_)) => (
            "auth.jwt_keys_url",
            KeyAddress::key_set(&url, ca.as_deref()),
        ),
        (None, true, Some(issuer)) => (
            "auth.jwt_issuer",
            KeyAddress::discovery(issuer, ca.as_deref()),
        ),
    };
    let address = address.map_err(|detail| reader.mistake(key, detail)).ok()?;
    if let Err(detail) = address.target().check_ca() {
        reader.mistake("auth.jwt_ca", detail);
    }
    Some(KeyProvider {
        address,
        refresh: refresh.unwrap_or(KEYS_REFRESH),
        demands: demands.clone(),
    })
}

fn read_grant_claims(reader: &mut Reader) -> GrantClaims {
    let mut claims = GrantClaims {
        role: reader.text("auth.jwt_role_claim"),
        regions: reader.text("auth.jwt_regions_claim"),
        ..GrantClaims::default()
    };
    for (value, role) in reader.texts_below("auth.jwt_roles") {
        match role.parse() {
            Ok(role) => {
                claims.roles.insert(value, role);
            }
            Err(detail) => reader.mistake(&format!("auth.jwt_roles.{value}"), detail),
        }
    }
    if claims.role.is_none() && (claims.regions.is_some() || !claims.roles.is_empty()) {
        let detail = "is missing: without it, tokens give no role in the HTTP API";
        reader.mistake("auth.jwt_role_claim", detail.to_owned());
    }
    claims
}

fn read_response_topics(reader: &mut Reader) -> ResponseTopics {
    const KEY: &str = "auth.response_topics";
    let default = ["cmd/${region}/%c/response", "response/%c"];
    let mut topics = ResponseTopics::default();
    for (at, text) in reader.text_list(KEY, &default).iter().enumerate() {
        if let Err(detail) = topics.add(text) {
            reader.mistake(&format!("{KEY}[{at}]"), format!("`{text}`: {detail}"));
        }
    }
    topics
}
