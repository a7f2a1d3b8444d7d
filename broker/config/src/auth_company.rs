//! `[auth.oidc]` and `[auth.ldap]`: people sign in to the HTTP API with their company's accounts.

mod distinguished_name;
mod ldap;
mod oidc;

use std::path::{Path, PathBuf};
use std::sync::Arc;

pub use distinguished_name::comparable_dn;
pub use ldap::{GroupSource, LdapConfig, LdapServer};
use meridian_auth::{GroupGrants, Role};
use meridian_base::secret::Secret;
use meridian_settings::{Key, SettingsReader, keys, region_mistake};
use meridian_sinks::ConfiguredSecret;
pub use oidc::OidcConfig;

/// A key of a section, and its mistake.
type SectionMistake = (&'static str, String);

/// The ways to sign in with an account of the company.
#[derive(Debug, Clone)]
pub struct CompanyConfig {
    /// `[auth.oidc]`
    pub oidc: Option<Arc<OidcConfig>>,
    /// `[auth.ldap]`
    pub ldap: Option<Arc<LdapConfig>>,
}

keys! {
    /// The keys that both sections have, as they are written.
    struct GroupKeys {
        /// The role of each group: viewer, dispatcher, operator or admin. The highest one of a user
        /// counts. Required.
        roles: Vec<(String, String)> = Key::table(),
        /// The regions of each group, with commas between them; `*` stands for all. A user sees
        /// those of all its groups.
        regions: Vec<(String, String)> = Key::table().by_default("each user sees all regions"),
    }
}

impl CompanyConfig {
    pub(super) fn read(reader: &mut SettingsReader) -> Self {
        CompanyConfig {
            oidc: optional_section(reader, "auth.oidc", oidc::read),
            ldap: optional_section(reader, "auth.ldap", ldap::read),
        }
    }

    /// The files with secrets, each with its key.
    pub(super) fn secret_files(&self) -> Vec<(&'static str, &Path)> {
        let client = (self.oidc.as_ref()).and_then(|oidc| oidc.client_secret.as_ref());
        let service = self.ldap.as_ref().map(|ldap| &ldap.bind_password);
        let mut files = Vec::new();
        for (key, secret) in [
            ("auth.oidc.client_secret_file", client),
            ("auth.ldap.bind_password_file", service),
        ] {
            if let Some(ConfiguredSecret::File(file)) = secret {
                files.push((key, file.as_path()));
            }
        }
        files
    }

    /// The highest role that a group gives.
    pub(super) fn highest_role(&self) -> Option<Role> {
        let oidc = self.oidc.iter().map(|oidc| &oidc.grants);
        let all = oidc.chain(self.ldap.iter().map(|ldap| &ldap.grants));
        all.filter_map(GroupGrants::highest_role).max()
    }
}

fn optional_section<T>(
    reader: &mut SettingsReader,
    section: &str,
    read: fn(&mut SettingsReader, &str) -> Result<T, SectionMistake>,
) -> Option<Arc<T>> {
    if !reader.has_section(section) {
        reader.show(section, ());
        return None;
    }
    let config = read(reader, section).map_err(|(key, detail)| {
        let key = format!("{section}.{key}");
        // A wrong value is reported already, and is not also missing.
        if !reader.has_mistake(&key) {
            reader.mistake(&key, detail);
        }
    });
    config.ok().map(Arc::new)
}

/// Reads `roles` and `regions`. `spelling` gives a group the form in which it is compared.
fn read_grants(
    reader: &mut SettingsReader,
    section: &str,
    spelling: fn(&str) -> String,
) -> GroupGrants {
    let keys = GroupKeys::read(reader, section);
    let mut grants = GroupGrants::default();
    if keys.roles.is_empty() {
        let detail = "is missing: give at least one group a role, such as \"GROUP\" = \"viewer\"";
        reader.mistake(&format!("{section}.roles"), detail.to_owned());
    }
    for (group, role) in keys.roles {
        match role.parse() {
            Ok(role) => {
                grants.roles.insert(spelling(&group), role);
            }
            Err(detail) => reader.mistake(&format!("{section}.roles.{group}"), detail),
        }
    }
    for (group, regions) in keys.regions {
        let regions = regions.split(',').map(|region| region.trim().to_owned());
        let regions: Vec<String> = regions.collect();
        let mut named = regions.iter().filter(|region| *region != "*");
        if let Some(detail) = named.find_map(|region| region_mistake(region)) {
            reader.mistake(&format!("{section}.regions.{group}"), detail);
        }
        grants.regions.insert(spelling(&group), regions);
    }
    grants
}

/// A key with one text or a list of texts. Operators see a single one as text.
fn one_or_more<'a>(values: &str, default: &'a [&str]) -> Key<'a, Vec<String>> {
    Key::list(&format!("{values}, or one"), default).then(|reader, key, texts| {
        if let [only] = &texts[..] {
            reader.show(key, only.as_str());
        }
        texts
    })
}

fn required(
    key: &'static str,
    value: Option<String>,
    example: &str,
) -> Result<String, SectionMistake> {
    let value = value.filter(|value| !value.is_empty());
    value.ok_or_else(|| (key, format!("is missing: write {example}")))
}

/// The secret of a key, or of the file at `file_key`.
fn either_secret(
    text: Option<Secret<String>>,
    file_key: &'static str,
    file: Option<PathBuf>,
) -> Result<Option<ConfiguredSecret>, SectionMistake> {
    let secret = match (text, file) {
        (None, None) => return Ok(None),
        (Some(text), None) => ConfiguredSecret::Text(text.expose().clone()),
        (None, Some(file)) => ConfiguredSecret::File(file),
        (Some(_), Some(_)) => {
            let key = file_key.trim_end_matches("_file");
            return Err((
                file_key,
                format!("cannot be combined with {key}: remove one of them"),
            ));
        }
    };
    secret
        .read()
        .map_err(|error| (file_key, error.to_string()))?;
    Ok(Some(secret))
}
