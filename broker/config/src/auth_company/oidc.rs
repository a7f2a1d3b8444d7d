//! `[auth.oidc]`: the provider to which the dashboard sends people to sign in.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::{Demands, GroupGrants, KeyAddress, KeyProvider};
use meridian_base::secret::Secret;
use meridian_settings::units::{DAY, DURATION, SECOND};
use meridian_settings::{Key, SettingsReader, keys};
use meridian_sinks::ConfiguredSecret;
use meridian_sinks::http::HttpTarget;

use super::{SectionMistake, either_secret, one_or_more, read_grants, required};
use crate::secrets::secret_key;

keys! {
    /// `[auth.oidc]`, as it is written.
    struct OidcKeys {
        /// The OpenID Connect provider to which the dashboard sends people to sign in. Required.
        issuer: Option<String> = Key::text(),
        /// The name of Meridian at the provider. Required.
        client_id: Option<String> = Key::text(),
        /// Its secret there. A public client has none.
        client_secret: Option<Secret<String>> = secret_key(),
        /// File with that secret. It is read for each sign-in.
        client_secret_file: Option<PathBuf> = Key::path(),
        /// The addresses of the dashboard, as they are registered at the provider. Required.
        redirect_urls: Vec<String> = Key::list("URLs", &[]).each(dashboard_url),
        /// The name of the provider on the button of the dashboard.
        label: Option<String> = Key::text(),
        /// The scopes to ask for. `openid` is always among them.
        scopes: Vec<String> = Key::list("scopes", &["openid", "profile"]),
        /// The claim with the name of the user. If the provider does not send it, `sub` counts.
        name_claim: String = Key::text().or("preferred_username"),
        /// The claim with the groups of the user; a name that begins with `/` is a JSON pointer.
        /// The values of several claims count together. `email` counts only if it is verified.
        groups_claim: Vec<String> = one_or_more("claims", &["groups"]),
        /// How long a session lasts. Changes of a user at the provider count from the next sign-in.
        session_lifetime: Duration = Key::measured(&DURATION, SECOND..=DAY / 2).or("12h"),
        /// Interval at which the provider's keys are fetched. An unknown key has them fetched at
        /// once.
        keys_refresh: Duration = Key::measured(&DURATION, SECOND..=DAY).or("15m"),
        /// PEM; the authorities that are trusted instead of the system's.
        ca: Option<PathBuf> = Key::path(),
    }
}

/// `[auth.oidc]`, checked.
#[derive(Debug)]
pub struct OidcConfig {
    /// The claim `iss` of the provider's tokens.
    pub issuer: String,
    /// Where the description and the keys of the provider are.
    pub provider: Arc<KeyProvider>,
    /// The name of Meridian at the provider.
    pub client_id: String,
    /// `None` for a public client.
    pub client_secret: Option<ConfiguredSecret>,
    /// The addresses to which the provider may send a browser back.
    pub redirect_urls: Vec<String>,
    /// The name of the provider for people.
    pub label: Option<String>,
    /// The scopes, with spaces between them.
    pub scope: String,
    /// The claim with the name of the user.
    pub name_claim: String,
    /// The claims with its groups.
    pub groups_claims: Vec<String>,
    /// The rights of the groups.
    pub grants: GroupGrants,
    /// How long a session lasts.
    pub session_lifetime: Duration,
}

pub(super) fn read(
    reader: &mut SettingsReader,
    section: &str,
) -> Result<OidcConfig, SectionMistake> {
    let mut keys = OidcKeys::read(reader, section);
    let grants = read_grants(reader, section, str::to_owned);
    let issuer = required("issuer", keys.issuer, "https://login.example/realms/fleet")?;
    let client_id = required("client_id", keys.client_id, "the name at the provider")?;
    if keys.redirect_urls.is_empty() {
        let detail = "is missing: write the address of the dashboard, [\"https://fleet.example/\"]";
        return Err(("redirect_urls", detail.to_owned()));
    }
    if keys.groups_claim.is_empty() {
        return Err((
            "groups_claim",
            "is empty: name a claim, such as \"groups\"".to_owned(),
        ));
    }
    let address = KeyAddress::discovery(&issuer, keys.ca.as_deref());
    let address = address.map_err(|detail| ("issuer", detail))?;
    let trusted = address.target().check_ca();
    trusted.map_err(|detail| ("ca", detail))?;
    if !keys.scopes.iter().any(|scope| scope == "openid") {
        keys.scopes.insert(0, "openid".to_owned());
    }
    let provider = KeyProvider {
        address,
        refresh: keys.keys_refresh,
        demands: Demands {
            issuer: Some(issuer.clone()),
            audience: Some(client_id.clone()),
            ..Demands::default()
        },
    };
    let secret_file = keys.client_secret_file;
    Ok(OidcConfig {
        issuer,
        provider: Arc::new(provider),
        client_id,
        client_secret: either_secret(keys.client_secret, "client_secret_file", secret_file)?,
        redirect_urls: keys.redirect_urls,
        label: keys.label,
        scope: keys.scopes.join(" "),
        name_claim: keys.name_claim,
        groups_claims: keys.groups_claim,
        grants,
        session_lifetime: keys.session_lifetime,
    })
}

/// Keeps the address as it is written, because providers compare its text.
fn dashboard_url(url: &str) -> Result<String, String> {
    let target = HttpTarget::new(url, None)?.with_cleartext_on_loopback();
    let target = target.map_err(|_| "must begin with https://, except on this machine")?;
    if target.url().path() != "/" || url.contains(['?', '#']) {
        return Err("must be the address of the dashboard, such as https://fleet.example/".into());
    }
    Ok(url.to_owned())
}
