//! One connection to the LDAP server: finds a user with its groups, and tries its password.

use ldap3::{
    Ldap, LdapConnAsync, LdapConnSettings, Scope, SearchEntry, SearchOptions, SearchResult,
    StdStream, ldap_escape,
};
use meridian_config::{GroupSource, LdapConfig};
use tokio::net::TcpStream;

use super::{CompanyUser, is_name};

const MEMBER_OF: &str = "memberOf";
/// Asks for no attribute (RFC 4511 §4.5.1.8).
const NO_ATTRIBUTES: &str = "1.1";
/// Result code of a search that finds more than it may return.
const SIZE_LIMIT_EXCEEDED: u32 = 4;
/// Result codes with which servers refuse a password, or an account that is locked or disabled
/// (RFC 4511 §A.2).
const BIND_REFUSALS: [u32; 5] = [19, 48, 49, 50, 53];

/// The entry of a user.
#[derive(Debug, Clone)]
pub(crate) struct DirectoryEntry {
    pub(crate) dn: String,
    pub(crate) user: CompanyUser,
}

/// See the module. Errors are texts for the operator.
pub(super) struct DirectoryConnection<'a> {
    config: &'a LdapConfig,
    ldap: Ldap,
}

impl<'a> DirectoryConnection<'a> {
    /// Connects. The caller drives the first part, which ends when the second one is dropped.
    pub(super) async fn open(config: &'a LdapConfig) -> Result<(LdapConnAsync, Self), String> {
        let addresses = meridian_sinks::resolve(&config.host, config.port).await;
        let addresses = addresses.map_err(|error| error.to_string())?;
        let stream = TcpStream::connect(&addresses[..]).await;
        let stream = stream.and_then(TcpStream::into_std);
        let stream = stream.map_err(|error| error.to_string())?;
        let mut settings = LdapConnSettings::new().set_std_stream(StdStream::Tcp(stream));
        if let Some(tls) = config.tls.clone() {
            // `ldaps://` ignores StartTLS.
            settings = settings.set_config(tls).set_starttls(true);
        }
        let opened = LdapConnAsync::with_settings(settings, &config.url).await;
        let (driver, ldap) = opened.map_err(|error| error.to_string())?;
        Ok((driver, DirectoryConnection { config, ldap }))
    }

    /// Searches as the service account. Returns `None` unless exactly one entry matches.
    pub(super) async fn find(&mut self, login: &str) -> Result<Option<DirectoryEntry>, String> {
        let config = self.config;
        let password = config.bind_password.read();
        let password = password.map_err(|error| error.to_string())?;
        if !self.bind(&config.bind_dn, &password).await? {
            return Err("it refuses bind_dn with its password".to_owned());
        }
        let Some(entry) = self.search_user(login).await? else {
            return Ok(None);
        };
        // Values have no order, and the name must stay the same.
        let names = values(&entry, &config.name_attribute).iter();
        let name = names.filter(|name| is_name(name)).min();
        let Some(name) = name else {
            let (dn, attribute) = (&entry.dn, &config.name_attribute);
            return Err(format!(
                "{dn} has no attribute {attribute}: set name_attribute"
            ));
        };
        let groups = match &config.groups {
            GroupSource::MemberOf => values(&entry, MEMBER_OF).to_vec(),
            GroupSource::Search { base, filter } => {
                let filter = fill(filter, name, &entry.dn);
                self.search_groups(base, &filter).await?
            }
        };
        let groups: Vec<String> = groups.iter().map(|group| group.to_lowercase()).collect();
        let user = CompanyUser {
            name: format!("ldap:{name}"),
            grant: config.grants.grant(&groups),
        };
        Ok(Some(DirectoryEntry { dn: entry.dn, user }))
    }

    /// Whether `password` is that of the entry `dn`.
    pub(super) async fn bind(&mut self, dn: &str, password: &str) -> Result<bool, String> {
        // Servers accept such a bind as an anonymous one (RFC 4513 §5.1.2). Some end a password at
        // its first zero.
        if dn.is_empty() || password.is_empty() || password.contains('\0') {
            return Ok(false);
        }
        let result = self.ldap.simple_bind(dn, password).await;
        match result.map_err(|error| error.to_string())? {
            result if result.rc == 0 => Ok(true),
            result if BIND_REFUSALS.contains(&result.rc) => Ok(false),
            result => Err(format!("the bind has failed: {result}")),
        }
    }

    pub(super) async fn close(mut self) {
        if let Err(error) = self.ldap.unbind().await {
            tracing::debug!(%error, "The LDAP server has closed the connection first");
        }
    }

    async fn search_user(&mut self, login: &str) -> Result<Option<SearchEntry>, String> {
        let config = self.config;
        let filter = fill(&config.user_filter, login, "");
        let attributes = vec![config.name_attribute.clone(), MEMBER_OF.to_owned()];
        let two_at_most = SearchOptions::new().sizelimit(2);
        let ldap = self.ldap.with_search_options(two_at_most);
        let found = ldap.search(&config.user_base, Scope::Subtree, &filter, attributes);
        let SearchResult(mut entries, result) = found.await.map_err(|error| error.to_string())?;
        match result.rc {
            0 if entries.len() == 1 => Ok(entries.pop().map(SearchEntry::construct)),
            0 | SIZE_LIMIT_EXCEEDED => Ok(None),
            _ => Err(format!("the search in user_base has failed: {result}")),
        }
    }

    async fn search_groups(&mut self, base: &str, filter: &str) -> Result<Vec<String>, String> {
        let found = self
            .ldap
            .search(base, Scope::Subtree, filter, vec![NO_ATTRIBUTES.to_owned()]);
        let found = found.await.and_then(SearchResult::success);
        let (entries, _) =
            found.map_err(|error| format!("the search in group_base has failed: {error}"))?;
        let entries = entries.into_iter().map(SearchEntry::construct);
        Ok(entries.map(|entry| entry.dn).collect())
    }
}

/// Names of attributes have no case.
fn values<'a>(entry: &'a SearchEntry, attribute: &str) -> &'a [String] {
    let mut attributes = entry.attrs.iter();
    let found = attributes.find(|(name, _)| name.eq_ignore_ascii_case(attribute));
    found.map_or(&[], |(_, values)| values.as_slice())
}

/// Replaces the placeholders of a filter with escaped values (RFC 4515 §3). A placeholder in a
/// value stays as it is.
fn fill(filter: &str, user: &str, dn: &str) -> String {
    let (user, dn) = (ldap_escape(user), ldap_escape(dn));
    let parts = filter
        .split("{dn}")
        .map(|part| part.replace("{user}", &user));
    parts.collect::<Vec<_>>().join(&*dn)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_value_cannot_change_the_structure_of_a_filter() {
        assert_eq!(
            fill("(|(uid={user})(member={dn}))", "*)({dn}", r"cn=a\,{user}"),
            r"(|(uid=\2a\29\28{dn})(member=cn=a\5c,{user}))"
        );
    }
}
