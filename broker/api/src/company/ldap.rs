//! Proves a name and a password by the directory, and keeps its answers for `auth.ldap.recheck`.
//!
//! Programs send their password with each request, and a session is looked up for each one.

use std::hash::{BuildHasher as _, RandomState};
use std::net::IpAddr;
use std::sync::Arc;

use meridian_auth::peer::AddressGroup;
use meridian_base::problems::Problems;
use meridian_base::runtime;
use meridian_config::LdapConfig;
use parking_lot::Mutex;
use ring::hmac;
use ring::rand::SystemRandom;

use super::attempts::WrongAttempts;
use super::directory::{DirectoryConnection, DirectoryEntry, PasswordVerdict};
use super::recent::RecentMap;
use super::{CompanyError, is_name, logged};

/// Connections to the directory at one time. Further requests wait.
const CONNECTIONS_MAX: usize = 16;
/// Wrong passwords from one address, for any names. All users behind a proxy share them.
const ADDRESS_ATTEMPTS_MAX: u32 = 100;
const PASSWORD_BYTES_MAX: usize = 1024;
/// Code of the problem while the directory gives no usable answer.
const PROBLEM: &str = "ldap";

/// See the module.
pub(crate) struct LdapSignIn(Arc<LdapState>);

struct LdapState {
    config: Arc<LdapConfig>,
    problems: Problems,
    /// Requests for one name take the same turn: simultaneous guesses cannot pass the limit, and
    /// the requests of a page cause one search.
    turns: [tokio::sync::Mutex<()>; CONNECTIONS_MAX],
    turn_hasher: RandomState,
    /// The results of searches for proved users, by the typed name.
    entries: Mutex<RecentMap<String, Option<DirectoryEntry>>>,
    /// Right passwords, by the typed name.
    passwords: Mutex<RecentMap<String, (hmac::Tag, DirectoryEntry)>>,
    password_key: hmac::Key,
    wrong_by_address: WrongAttempts<AddressGroup>,
    /// Unknown names are limited too, so that the limit does not tell which ones exist.
    wrong_by_name: WrongAttempts<String>,
    /// A directory finds one entry by many spellings of its name.
    wrong_by_entry: WrongAttempts<String>,
}

/// A password, and the address that it comes from.
type PasswordAttempt = (String, AddressGroup);

impl LdapSignIn {
    pub(super) fn new(config: Arc<LdapConfig>, problems: Problems) -> Self {
        let password_key = hmac::Key::generate(hmac::HMAC_SHA256, &SystemRandom::new());
        LdapSignIn(Arc::new(LdapState {
            problems,
            turns: Default::default(),
            turn_hasher: RandomState::new(),
            entries: Mutex::new(RecentMap::new(config.recheck)),
            passwords: Mutex::new(RecentMap::new(config.recheck)),
            password_key: password_key.expect("the system gives random bytes"),
            wrong_by_address: WrongAttempts::new(ADDRESS_ATTEMPTS_MAX),
            wrong_by_name: WrongAttempts::new(config.attempts_max),
            wrong_by_entry: WrongAttempts::new(config.attempts_max),
            config,
        }))
    }

    /// The entry that `login` finds, if `password` is its password.
    pub(crate) async fn prove(
        &self,
        login: &str,
        password: &[u8],
        address: IpAddr,
    ) -> Result<DirectoryEntry, CompanyError> {
        let password = std::str::from_utf8(password).unwrap_or_default();
        if !is_name(login) || !(1..=PASSWORD_BYTES_MAX).contains(&password.len()) {
            return Err(CompanyError::refused(
                "the name or the password is empty, or not valid",
            ));
        }
        if let Some(entry) = self.0.proved_before(login, password) {
            return Ok(entry);
        }
        let attempt = (password.to_owned(), AddressGroup::of(address));
        self.ask(login, Some(attempt)).await
    }

    /// The entry of the user of a session, with its present groups.
    pub(crate) async fn look_up(&self, login: &str) -> Result<DirectoryEntry, CompanyError> {
        match self.0.found_before(login) {
            Some(found) => found,
            None => self.ask(login, None).await,
        }
    }

    /// Asks in a task of its own. So a guess counts also if its client leaves, and a panic of
    /// `ldap3` over a malformed answer is an error.
    async fn ask(
        &self,
        login: &str,
        attempt: Option<PasswordAttempt>,
    ) -> Result<DirectoryEntry, CompanyError> {
        let (state, login) = (Arc::clone(&self.0), login.to_owned());
        let timeout = state.config.timeout;
        let asked = tokio::spawn(async move {
            let in_turn = Box::pin(state.ask_in_turn(&login, attempt));
            runtime::timeout(timeout, in_turn).await
        });
        let reason = match asked.await {
            Ok(Ok(Err(CompanyError::Unavailable(reason)))) => reason,
            Ok(Ok(answer)) => return answer,
            Ok(Err(_)) => format!("no answer within {timeout:?}"),
            Err(_) => "its answer cannot be read".to_owned(),
        };
        let urls = Vec::from_iter(self.0.config.servers.iter().map(|server| &*server.url));
        let reason = format!("the LDAP server {}: {reason}", urls.join(", "));
        let next_step = "check the server, and [auth.ldap]".to_owned();
        (self.0.problems).report(PROBLEM, "", reason.clone(), next_step);
        Err(CompanyError::Unavailable(reason))
    }
}

impl LdapState {
    /// A wrong password removes the right one from memory, where guesses would not be counted.
    fn proved_before(&self, login: &str, password: &str) -> Option<DirectoryEntry> {
        let mut passwords = self.passwords.lock();
        let ((tag, entry), _) = passwords.get(login, runtime::now())?;
        if hmac::verify(&self.password_key, password.as_bytes(), tag.as_ref()).is_ok() {
            return Some(entry.clone());
        }
        passwords.remove(login);
        None
    }

    fn found_before(&self, login: &str) -> Option<Result<DirectoryEntry, CompanyError>> {
        let entries = self.entries.lock();
        let (entry, _) = entries.get(login, runtime::now())?;
        Some(entry.clone().ok_or_else(unknown_user))
    }

    async fn ask_in_turn(
        &self,
        login: &str,
        attempt: Option<PasswordAttempt>,
    ) -> Result<DirectoryEntry, CompanyError> {
        let name = login.trim().to_lowercase();
        let turn = self.turn_hasher.hash_one(&name) as usize % CONNECTIONS_MAX;
        let _turn = self.turns[turn].lock().await;
        let known = match &attempt {
            Some((password, _)) => self.proved_before(login, password).map(Ok),
            None => self.found_before(login),
        };
        if let Some(known) = known {
            return known;
        }
        if let Some((_, address)) = &attempt {
            self.wrong_by_address.check(address, runtime::now())?;
            self.wrong_by_name.check(&name, runtime::now())?;
        }
        let opened = DirectoryConnection::open(&self.config).await;
        let (driver, mut connection) = opened?;
        let password = attempt.as_ref().map(|(password, _)| password.as_str());
        let exchange = async move {
            let answer = self.exchange(&mut connection, login, password).await;
            connection.close().await;
            answer
        };
        // An error of the connection also fails the exchange, unless that is complete.
        let (_closed, answer) = tokio::join!(driver.drive(), exchange);
        if let (Err(CompanyError::Refused(_)), Some((_, address))) = (&answer, &attempt) {
            self.wrong_by_address.add(*address, runtime::now());
            self.wrong_by_name.add(name, runtime::now());
        }
        answer
    }

    async fn exchange(
        &self,
        connection: &mut DirectoryConnection<'_>,
        login: &str,
        password: Option<&str>,
    ) -> Result<DirectoryEntry, CompanyError> {
        let now = runtime::now();
        let (found, groups) = connection.find(login).await?.unzip();
        self.problems.resolve(PROBLEM, "");
        if let Some(password) = password {
            let entry = found.clone().ok_or_else(unknown_user)?;
            self.wrong_by_entry.check(&entry.dn, now)?;
            match connection.bind(&entry.dn, password).await? {
                PasswordVerdict::Right => {}
                PasswordVerdict::Wrong => {
                    self.wrong_by_entry.add(entry.dn, now);
                    return Err(CompanyError::refused("the directory refuses the password"));
                }
                PasswordVerdict::Temporary => {
                    let reason = "the password was reset: the user must change it in the directory";
                    return Err(CompanyError::refused(reason));
                }
            }
            let tag = hmac::sign(&self.password_key, password.as_bytes());
            (self.passwords.lock()).insert(login.to_owned(), (tag, entry), now);
        }
        if let (Some(DirectoryEntry { user, .. }), Some(groups)) = (&found, &groups)
            && user.grant.is_none()
        {
            let (user, groups) = (&user.name, logged(groups));
            tracing::warn!(user, groups, "No group of the user is in auth.ldap.roles");
        }
        (self.entries.lock()).insert(login.to_owned(), found.clone(), now);
        found.ok_or_else(unknown_user)
    }
}

fn unknown_user() -> CompanyError {
    CompanyError::refused("auth.ldap.user_filter finds no entry for this name, or several")
}
