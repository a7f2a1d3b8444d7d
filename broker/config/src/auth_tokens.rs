//! The keys `jwt_…` of `[auth]`: tokens as passwords.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::{Demands, GrantClaims, KeyAddress, KeyProvider, TokenValidator};
use meridian_settings::units::{DAY, DURATION, SECOND};
use meridian_settings::{Key, SettingsReader, keys};

use crate::from_file::FromFile;

keys! {
    /// The keys, as they are written.
    struct JwtKeys {
        /// A JSON Web Key Set. A password that is a token signed by one of its keys proves the
        /// token's subject.
        jwt_keys: Option<PathBuf> = Key::path(),
        /// The address of an identity provider's key set, in place of `jwt_keys`. Requires
        /// `jwt_issuer`.
        jwt_keys_url: Option<String> = Key::hidden("URL"),
        /// Whether that address is taken from the OpenID Connect description of `jwt_issuer`.
        jwt_discovery: bool = Key::boolean().or(false),
        /// Interval at which the provider's keys are fetched; a withdrawn key counts until then. A
        /// token with an unknown key has them fetched at once.
        jwt_keys_refresh: Duration = Key::measured(&DURATION, SECOND..=DAY).or("15m"),
        /// PEM; the authorities that are trusted for the provider instead of the system's.
        jwt_ca: Option<PathBuf> = Key::path(),
        /// The claim `iss` that a token must have.
        jwt_issuer: Option<String> = Key::text(),
        /// The claim `aud` that a token must have.
        jwt_audience: Option<String> = Key::text(),
        /// The claim with the only client id that may use the token. Many identity providers set
        /// the default claim to the name of an application.
        jwt_client_id_claim: String = Key::text().or(Demands::CLIENT_ID_CLAIM),
        /// The claim with the role of the subject in the HTTP API, a text or a list; a name that
        /// begins with `/` is a JSON pointer, such as `/realm_access/roles`. Without it, tokens are
        /// not accepted there.
        jwt_role_claim: Option<String> = Key::text(),
        /// The roles by the values of that claim, such as `{ "Night shift" = "viewer" }`.
        jwt_roles: Vec<(String, String)> = Key::table()
            .by_default("the values are the roles: viewer, dispatcher, operator or admin"),
        /// The claim with the regions that the subject sees in the HTTP API; `*` stands for all.
        jwt_regions_claim: Option<String> = Key::text().by_default("none: all regions"),
    }
}

/// Where the keys that verify tokens come from.
#[derive(Debug, Clone)]
pub enum TokenKeys {
    /// A file.
    File(FromFile<TokenValidator>),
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
    pub(super) fn first(&self) -> Arc<TokenValidator> {
        match self {
            TokenKeys::File(file) => Arc::clone(&file.content),
            TokenKeys::Provider(provider) => Arc::new(provider.without_keys()),
        }
    }
}

pub(super) fn read(reader: &mut SettingsReader, section: &str) -> Option<TokenKeys> {
    let keys = JwtKeys::read(reader, section);
    let demands = Demands {
        issuer: keys.jwt_issuer.clone(),
        audience: keys.jwt_audience.clone(),
        client_id_claim: Some(keys.jwt_client_id_claim.clone()),
        grants: grant_claims(reader, &keys),
    };
    let provider = key_provider(reader, &keys, &demands);
    let file = keys.jwt_keys.and_then(|path| {
        FromFile::load(reader, "auth.jwt_keys", path, |path| {
            TokenValidator::load(path, demands)
        })
    });
    if provider.is_some() && file.is_some() {
        let detail = "cannot be combined with the keys of a provider (jwt_keys_url, jwt_discovery): remove one of them";
        reader.mistake("auth.jwt_keys", detail.to_owned());
    }
    let provider = provider.map(|provider| TokenKeys::Provider(Arc::new(provider)));
    provider.or(file.map(TokenKeys::File))
}

fn key_provider(
    reader: &mut SettingsReader,
    keys: &JwtKeys,
    demands: &Demands,
) -> Option<KeyProvider> {
    let ca = keys.jwt_ca.as_deref();
    let (key, address) = match (&keys.jwt_keys_url, keys.jwt_discovery, &demands.issuer) {
        (None, false, _) => return None,
        (Some(_), true, _) => {
            let detail = "cannot be combined with jwt_keys_url: remove one of them";
            ("auth.jwt_discovery", Err(detail.to_owned()))
        }
        (_, _, None) => {
            let detail = "is missing: a provider may sign for several issuers with the same keys; write the claim iss of your tokens";
            ("auth.jwt_issuer", Err(detail.to_owned()))
        }
        (Some(url), false, Some(_)) => ("auth.jwt_keys_url", KeyAddress::key_set(url, ca)),
        (None, true, Some(issuer)) => ("auth.jwt_issuer", KeyAddress::discovery(issuer, ca)),
    };
    let address = address.map_err(|detail| reader.mistake(key, detail)).ok()?;
    if let Err(detail) = address.target().check_ca() {
        reader.mistake("auth.jwt_ca", detail);
    }
    if keys.jwt_keys_url.is_some() {
        reader.show(key, address.target().place());
    }
    Some(KeyProvider {
        address,
        refresh: keys.jwt_keys_refresh,
        demands: demands.clone(),
    })
}

fn grant_claims(reader: &mut SettingsReader, keys: &JwtKeys) -> GrantClaims {
    let mut claims = GrantClaims {
        role: keys.jwt_role_claim.clone(),
        regions: keys.jwt_regions_claim.clone(),
        ..GrantClaims::default()
    };
    for (value, role) in &keys.jwt_roles {
        match role.parse() {
            Ok(role) => {
                claims.roles.insert(value.clone(), role);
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
