//! One connection to the LDAP server: finds a user with its groups, and tries its password.

use std::net::SocketAddr;

use ldap3::asn1::{PL, TagClass, parse_tag};
use ldap3::controls::{Control, RawControl};
use ldap3::{
    Ldap, LdapConnAsync, LdapConnSettings, LdapError, LdapResult, Scope, SearchEntry,
    SearchOptions, SearchResult, StdStream, ldap_escape,
};
use meridian_config::{GroupSource, LdapConfig, LdapServer, comparable_dn};
use meridian_sinks::first_success;
use tokio::net::TcpStream;

use super::directory_tls::encrypt;
use super::{CompanyError, CompanyUser, is_name};

const MEMBER_OF: &str = "memberOf";
/// Asks for no attribute (RFC 4511 §4.5.1.8).
const NO_ATTRIBUTES: &str = "1.1";
/// Result code of a search that finds more than it may return.
const SIZE_LIMIT_EXCEEDED: u32 = 4;
/// Result codes with which servers refuse a password, or an account that is locked or disabled
/// (RFC 4511 §A.2).
const BIND_REFUSALS: [u32; 5] = [19, 48, 49, 50, 53];
/// The control that asks for the state of a password (draft-behera-ldap-password-policy §6).
const PASSWORD_POLICY: &str = "1.3.6.1.4.1.42.2.27.8.5.1";
/// The tag of the error in its answer, and the error `changeAfterReset`.
const POLICY_ERROR_TAG: u64 = 1;
const CHANGE_AFTER_RESET: u8 = 2;

/// The answer of the directory to a password.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum PasswordVerdict {
    Right,
    Wrong,
    /// An administrator has set it, and it is only good for choosing a new one.
    Temporary,
}

/// The entry of a user.
#[derive(Debug, Clone)]
pub(crate) struct DirectoryEntry {
    pub(crate) dn: String,
    pub(crate) user: CompanyUser,
}

/// Why the server has given no usable answer. The texts are for the operator.
#[derive(Debug, thiserror::Error)]
pub(super) enum DirectoryError {
    /// Its name was not resolved, or the password of `bind_dn` was not read.
    #[error(transparent)]
    Setting(#[from] meridian_sinks::SinkError),
    #[error(transparent)]
    Connection(#[from] std::io::Error),
    #[error(transparent)]
    Protocol(#[from] LdapError),
    /// The failures of all servers, or of all addresses of one.
    #[error("{}", Vec::from_iter(.0.iter().map(ToString::to_string)).join("; "))]
    Unreachable(Vec<DirectoryError>),
    #[error("it refuses bind_dn with its password")]
    ServiceAccount,
    #[error("{dn} has no attribute {attribute}: set name_attribute")]
    NoName { dn: String, attribute: String },
    #[error("the bind has failed: {0}")]
    Bind(#[source] LdapResult),
    #[error("the search in user_base has failed: {0}")]
    UserSearch(#[source] LdapResult),
    #[error("the search in group_base has failed: {0}")]
    GroupSearch(#[source] LdapError),
}

impl From<DirectoryError> for CompanyError {
    fn from(error: DirectoryError) -> Self {
        CompanyError::Unavailable(error.to_string())
    }
}

/// See the module.
pub(super) struct DirectoryConnection<'a> {
    config: &'a LdapConfig,
    ldap: Ldap,
}

impl<'a> DirectoryConnection<'a> {
    /// Connects. The caller drives the first part, which ends when the second one is dropped.
    pub(super) async fn open(
        config: &'a LdapConfig,
    ) -> Result<(LdapConnAsync, Self), DirectoryError> {
        let attempts = Vec::from_iter(config.servers.iter().map(connect));
        let (driver, ldap) = first_success(attempts)
            .await
            .map_err(DirectoryError::Unreachable)?;
        Ok((driver, DirectoryConnection { config, ldap }))
    }

    /// Searches as the service account. Returns the entry with its groups, or `None` unless exactly
    /// one entry matches.
    pub(super) async fn find(
        &mut self,
        login: &str,
    ) -> Result<Option<(DirectoryEntry, Vec<String>)>, DirectoryError> {
        let config = self.config;
        let password = config.bind_password.read()?;
        if self.bind(&config.bind_dn, &password).await? == PasswordVerdict::Wrong {
            return Err(DirectoryError::ServiceAccount);
        }
        let Some(entry) = self.search_user(login).await? else {
            return Ok(None);
        };
        // Values have no order, and the name must stay the same.
        let names = values(&entry, &config.name_attribute).iter();
        let name = names.filter(|name| is_name(name)).min();
        let Some(name) = name else {
            let (dn, attribute) = (entry.dn.clone(), config.name_attribute.clone());
            return Err(DirectoryError::NoName { dn, attribute });
        };
        let groups = match &config.groups {
            GroupSource::MemberOf => values(&entry, MEMBER_OF).to_vec(),
            GroupSource::Search { base, filter } => {
                let filter = fill(filter, name, &entry.dn);
                self.search_groups(base, &filter).await?
            }
        };
        let comparable = Vec::from_iter(groups.iter().map(|group| comparable_dn(group)));
        let user = CompanyUser {
            name: format!("ldap:{name}"),
            grant: config.grants.grant(&comparable),
        };
        Ok(Some((DirectoryEntry { dn: entry.dn, user }, groups)))
    }

    /// Tries `password` for the entry `dn`.
    pub(super) async fn bind(
        &mut self,
        dn: &str,
        password: &str,
    ) -> Result<PasswordVerdict, DirectoryError> {
        // Servers accept such a bind as an anonymous one (RFC 4513 §5.1.2). Some end a password at
        // its first zero.
        if dn.is_empty() || password.is_empty() || password.contains('\0') {
            return Ok(PasswordVerdict::Wrong);
        }
        // Not critical, so a server without password policies ignores it.
        let policy = RawControl {
            ctype: PASSWORD_POLICY.to_owned(),
            crit: false,
            val: None,
        };
        let result = self
            .ldap
            .with_controls(policy)
            .simple_bind(dn, password)
            .await;
        match result? {
            result if result.rc == 0 => Ok(match result.ctrls.iter().any(demands_change) {
                true => PasswordVerdict::Temporary,
                false => PasswordVerdict::Right,
            }),
            result if BIND_REFUSALS.contains(&result.rc) => Ok(PasswordVerdict::Wrong),
            result => Err(DirectoryError::Bind(result)),
        }
    }

    pub(super) async fn close(mut self) {
        if let Err(error) = self.ldap.unbind().await {
            tracing::debug!(%error, "The LDAP server has closed the connection first");
        }
    }

    async fn search_user(&mut self, login: &str) -> Result<Option<SearchEntry>, DirectoryError> {
        let config = self.config;
        let filter = fill(&config.user_filter, login, "");
        let attributes = vec![config.name_attribute.clone(), MEMBER_OF.to_owned()];
        let two_at_most = SearchOptions::new().sizelimit(2);
        let ldap = self.ldap.with_search_options(two_at_most);
        let found = ldap.search(&config.user_base, Scope::Subtree, &filter, attributes);
        let SearchResult(mut entries, result) = found.await?;
        match result.rc {
            0 if entries.len() == 1 => Ok(entries.pop().map(SearchEntry::construct)),
            0 | SIZE_LIMIT_EXCEEDED => Ok(None),
            _ => Err(DirectoryError::UserSearch(result)),
        }
    }

    async fn search_groups(
        &mut self,
        base: &str,
        filter: &str,
    ) -> Result<Vec<String>, DirectoryError> {
        let found = self
            .ldap
            .search(base, Scope::Subtree, filter, vec![NO_ATTRIBUTES.to_owned()]);
        let found = found.await.and_then(SearchResult::success);
        let (entries, _) = found.map_err(DirectoryError::GroupSearch)?;
        let entries = entries.into_iter().map(SearchEntry::construct);
        Ok(entries.map(|entry| entry.dn).collect())
    }
}

async fn connect(server: &LdapServer) -> Result<(LdapConnAsync, Ldap), DirectoryError> {
    let addresses = meridian_sinks::resolve(&server.host, server.port).await?;
    let attempts = Vec::from_iter(addresses.into_iter().map(|to| connect_to(server, to)));
    first_success(attempts)
        .await
        .map_err(DirectoryError::Unreachable)
}

/// Includes the TLS handshake, because the system of a server that hangs still accepts connections.
async fn connect_to(
    server: &LdapServer,
    address: SocketAddr,
) -> Result<(LdapConnAsync, Ldap), DirectoryError> {
    let tcp = TcpStream::connect(address).await?;
    // The scheme tells `ldap3` the kind of the socket.
    let (url, stream) = match server.tls.clone() {
        Some(tls) => (
            "ldapi://relay",
            StdStream::Unix(encrypt(tcp, server, tls).await?.into_std()?),
        ),
        None => (&*server.url, StdStream::Tcp(tcp.into_std()?)),
    };
    let settings = LdapConnSettings::new().set_std_stream(stream);
    Ok(LdapConnAsync::with_settings(settings, url).await?)
}

fn demands_change(Control(_, control): &Control) -> bool {
    let value = control
        .val
        .as_deref()
        .filter(|_| control.ctype == PASSWORD_POLICY);
    let parts = value.and_then(|value| parse_tag(value).ok()?.1.expect_constructed());
    parts.into_iter().flatten().any(|part| {
        (part.class, part.id) == (TagClass::Context, POLICY_ERROR_TAG)
            && part.payload == PL::P(vec![CHANGE_AFTER_RESET])
    })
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
