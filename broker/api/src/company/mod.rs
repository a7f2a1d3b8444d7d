//! Proves people by their company's accounts: OpenID Connect, and LDAP.
//!
//! `access::caller, access::redirect ─► **company** ─► provider, directory`. Their names get a
//! prefix, so they never pass for a local user, a token, or each other.

mod attempts;
mod claims;
mod directory;
mod directory_tls;
pub(crate) mod ldap;
pub(crate) mod oidc;
mod provider;
mod recent;

use std::path::Path;
use std::time::Duration;

use meridian_auth::Grant;
use meridian_config::CompanyConfig;
use meridian_node::node::Node;
use meridian_thread_safe::ThreadSafe;

use self::ldap::LdapSignIn;
use self::oidc::OidcSignIn;

/// Longest name of a user, bytes.
const NAME_BYTES_MAX: usize = 256;
/// Longest list of groups or claims in the log, characters.
const LOGGED_CHARS_MAX: usize = 8000;

/// The ways to sign in that the configuration has.
#[derive(ThreadSafe)]
pub struct CompanySignIn {
    pub(crate) oidc: Option<OidcSignIn>,
    pub(crate) ldap: Option<LdapSignIn>,
}

/// A proved person.
#[derive(Debug, Clone)]
pub(crate) struct CompanyUser {
    /// The name, after `oidc:` or `ldap:`.
    pub(crate) name: String,
    /// `None` if no group of the user has a role.
    pub(crate) grant: Option<Grant>,
}

/// Why a person is not proved. The texts are for the log.
#[derive(Debug, Clone, thiserror::Error)]
pub(crate) enum CompanyError {
    /// The credentials are wrong.
    #[error("{0}")]
    Refused(String),
    /// Further attempts must wait this long.
    #[error("too many wrong passwords")]
    Locked(Duration),
    /// The server gave no usable answer.
    #[error("{0}")]
    Unavailable(String),
}

impl CompanySignIn {
    /// Starts the task that fetches the provider's keys, and keeps them in `data_dir`.
    #[must_use]
    pub fn start(config: &CompanyConfig, node: &Node, data_dir: &Path) -> Self {
        let problems = &node.cluster.problems;
        let (oidc, ldap) = (config.oidc.clone(), config.ldap.clone());
        CompanySignIn {
            oidc: oidc.map(|config| OidcSignIn::start(config, node, data_dir)),
            ldap: ldap.map(|config| LdapSignIn::new(config, problems.clone())),
        }
    }
}

impl CompanyError {
    fn refused(reason: &str) -> Self {
        CompanyError::Refused(reason.to_owned())
    }
}

fn is_name(name: &str) -> bool {
    (1..=NAME_BYTES_MAX).contains(&name.len()) && !name.contains(char::is_control)
}

/// Names from the company's server as one text for the log.
fn logged(names: &[String]) -> String {
    names.join("; ").chars().take(LOGGED_CHARS_MAX).collect()
}
