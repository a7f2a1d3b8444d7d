//! `[auth.ldap]`: the directory that checks the passwords of people.

use std::path::PathBuf;
use std::sync::Arc;
use std::time::Duration;

use meridian_auth::GroupGrants;
use meridian_base::secret::Secret;
use meridian_settings::units::{DAY, DURATION, SECOND};
use meridian_settings::{Key, SettingsReader, keys};
use meridian_sinks::http::{HttpTarget, is_loopback_name};
use meridian_sinks::{ConfiguredSecret, TlsFiles};
use rustls::ClientConfig;

use super::{SectionMistake, comparable_dn, either_secret, one_or_more, read_grants, required};
use crate::secrets::secret_key;

keys! {
    /// `[auth.ldap]`, as it is written.
    struct LdapKeys {
        /// The directory that checks the passwords of people in the HTTP API: `ldaps://host` or
        /// `ldap://host`, with or without a port. Of several servers, the first one that answers
        /// is used. Required.
        url: Vec<String> = one_or_more("URLs", &[]),
        /// Whether `ldap://` is encrypted by StartTLS. Only a server on this machine may do
        /// without.
        starttls: bool = Key::boolean().or(true),
        /// PEM; the authorities that are trusted instead of the system's.
        ca: Option<PathBuf> = Key::path(),
        /// The service account that searches for users and groups. Required.
        bind_dn: Option<String> = Key::text(),
        /// Its password. This key or the next one is required.
        bind_password: Option<Secret<String>> = secret_key(),
        /// File with that password. It is read for each search.
        bind_password_file: Option<PathBuf> = Key::path(),
        /// The entry below which users are searched. Required.
        user_base: Option<String> = Key::text(),
        /// Finds the one entry of a user. `{user}` is the name that was typed.
        user_filter: String = Key::text().or("(uid={user})"),
        /// The attribute with the name of the user in the audit log.
        name_attribute: String = Key::text().or("uid"),
        /// The entry below which groups are searched.
        group_base: Option<String> =
            Key::text().by_default("none: the attribute `memberOf` of the user names its groups"),
        /// Finds the groups of a user there. `{dn}` is its entry, and `{user}` its name.
        group_filter: String = Key::text().or("(member={dn})"),
        /// How long a sign-in may take.
        timeout: Duration = Key::measured(&DURATION, SECOND / 10..=30 * SECOND).or("5s"),
        /// How long a node uses an answer of the directory before it asks again.
        recheck: Duration = Key::measured(&DURATION, SECOND..=DAY / 24).or("1m"),
        /// Wrong passwords of one user after which a node refuses that user for five minutes.
        max_attempts: u32 = Key::count(1..=100).or(5).narrow(),
    }
}

/// `[auth.ldap]`, checked.
#[derive(Debug)]
pub struct LdapConfig {
    /// The servers of the directory, in the order in which they are tried.
    pub servers: Vec<LdapServer>,
    /// The service account.
    pub bind_dn: String,
    /// Its password.
    pub bind_password: ConfiguredSecret,
    /// The entry below which users are.
    pub user_base: String,
    /// The filter for a user, with `{user}`.
    pub user_filter: String,
    /// The attribute with the name of a user.
    pub name_attribute: String,
    /// Where the groups of a user are.
    pub groups: GroupSource,
    /// The rights of the groups, by the [`comparable_dn`] of each.
    pub grants: GroupGrants,
    /// How long a sign-in may take.
    pub timeout: Duration,
    /// How long an answer of the directory counts.
    pub recheck: Duration,
    /// Wrong passwords after which a user is refused.
    pub attempts_max: u32,
}

/// One server of the directory.
#[derive(Debug)]
pub struct LdapServer {
    /// Scheme, host and port.
    pub url: String,
    /// Name or address of the server.
    pub host: String,
    /// Its port.
    pub port: u16,
    /// `None` without encryption. With it, `ldap://` uses StartTLS.
    pub tls: Option<Arc<ClientConfig>>,
}

/// Where the groups of a user are.
#[derive(Debug)]
pub enum GroupSource {
    /// In the attribute `memberOf` of the user.
    MemberOf,
    /// In the entries that a search finds.
    Search {
        /// The entry below which groups are.
        base: String,
        /// The filter, with `{dn}` or `{user}`.
        filter: String,
    },
}

pub(super) fn read(
    reader: &mut SettingsReader,
    section: &str,
) -> Result<LdapConfig, SectionMistake> {
    let keys = LdapKeys::read(reader, section);
    let grants = read_grants(reader, section, comparable_dn);
    required("url", keys.url.first().cloned(), "ldaps://host")?;
    let servers = keys.url.iter().map(|url| server(url, &keys));
    let servers = servers.collect::<Result<_, _>>()?;
    let bind_dn = required("bind_dn", keys.bind_dn, "cn=meridian,dc=example,dc=com")?;
    let password_file = keys.bind_password_file;
    let password = either_secret(keys.bind_password, "bind_password_file", password_file)?;
    let missing = || {
        (
            "bind_password",
            "is missing: set it, or bind_password_file".to_owned(),
        )
    };
    let groups = match keys.group_base {
        None => GroupSource::MemberOf,
        Some(base) => GroupSource::Search {
            base,
            filter: filter("group_filter", keys.group_filter, &["{dn}", "{user}"])?,
        },
    };
    Ok(LdapConfig {
        servers,
        bind_dn,
        bind_password: password.ok_or_else(missing)?,
        user_base: required("user_base", keys.user_base, "ou=people,dc=example,dc=com")?,
        user_filter: filter("user_filter", keys.user_filter, &["{user}"])?,
        name_attribute: keys.name_attribute,
        groups,
        grants,
        timeout: keys.timeout,
        recheck: keys.recheck,
        attempts_max: keys.max_attempts,
    })
}

fn server(url: &str, keys: &LdapKeys) -> Result<LdapServer, SectionMistake> {
    let (is_ldaps, host, port) = url_parts(url).map_err(|detail| ("url", detail))?;
    let tls = if is_ldaps || keys.starttls {
        let files = TlsFiles {
            ca: keys.ca.clone(),
            pair: None,
        };
        Some(Arc::new(files.config().map_err(|detail| ("ca", detail))?))
    } else if is_loopback_name(&host) {
        None
    } else {
        let detail = "sends passwords to another machine without encryption: remove the key";
        return Err(("starttls", detail.to_owned()));
    };
    Ok(LdapServer {
        url: url.to_owned(),
        host,
        port,
        tls,
    })
}

/// Whether the scheme of `url` is `ldaps`, its host, and its port.
fn url_parts(url: &str) -> Result<(bool, String, u16), String> {
    let (is_ldaps, rest, default_port) = match url.split_once("://") {
        Some(("ldaps", rest)) => (true, rest, 636),
        Some(("ldap", rest)) => (false, rest, 389),
        _ => return Err("must begin with ldaps:// or ldap://".to_owned()),
    };
    // The rules for the host are those of all other servers.
    let target = HttpTarget::new(&format!("https://{rest}"), None)?;
    if rest.trim_end_matches('/').contains(['/', '?', '#']) {
        return Err("must have only a host and a port: user_base names the entry".to_owned());
    }
    let host = target.url().host().unwrap_or_default();
    let port = target.url().port_u16().unwrap_or(default_port);
    Ok((is_ldaps, host.trim_matches(['[', ']']).to_owned(), port))
}

/// A filter without a placeholder would give each user the same entries.
fn filter(
    key: &'static str,
    text: String,
    placeholders: &[&str],
) -> Result<String, SectionMistake> {
    if !placeholders.iter().any(|name| text.contains(name)) {
        return Err((key, format!("must contain {}", placeholders.join(" or "))));
    }
    match ldap3::parse_filter(&text) {
        Ok(_) => Ok(text),
        Err(_) => Err((key, "is no filter of LDAP, such as (uid={user})".to_owned())),
    }
}
