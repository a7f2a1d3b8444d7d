//! Keeps the keys of an identity provider current.
//!
//! `provider ─► **refresh** ─► keys of the node`. The keys are fetched regularly, and when a token
//! names an unknown key. The last set stays in force while the provider fails. It is also kept in
//! the data directory, so that a restart at such a time locks no client out.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use meridian_base::problems::Problems;
use meridian_base::runtime;
use serde::{Deserialize, Serialize};
use tokio::sync::watch;

use super::provider::KeyFetchError;
use super::{KeyProvider, TokenValidator};

/// Shortest time between two fetches that clients cause. Any client can send an unknown key id.
const FETCH_INTERVAL_MIN: Duration = Duration::from_secs(10);
/// Longest time that a client waits for a fetch.
const FETCH_WAIT_TIMEOUT: Duration = Duration::from_secs(5);
/// Pause after the first failure. It doubles with each further one.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(1);
/// Longest pause after a failure.
const RETRY_DELAY_MAX: Duration = Duration::from_secs(60);
/// Code of the problem while fetches fail.
const PROBLEM: &str = "token_keys";
/// Name of the file with the last key set.
const SAVED: &str = "token-keys.json";
/// The same for the provider that people sign in with.
const SAVED_FOR_SIGN_IN: &str = "sign-in-keys.json";

/// Lets clients ask for a fetch, and wait for it.
#[derive(Debug, Clone)]
pub(crate) struct Fetches(watch::Sender<RefreshProgress>);

#[derive(Debug, Default)]
struct RefreshProgress {
    /// Whether a fetch is running, or about to begin.
    is_running: bool,
    /// Whether the last fetch has returned a key set.
    has_succeeded: bool,
    /// When a client has last caused a fetch.
    asked_at: Option<Instant>,
}

impl RefreshProgress {
    /// Begins a fetch for a client, if one may begin.
    fn ask(&mut self, now: Instant) -> bool {
        let is_early = self
            .asked_at
            .is_some_and(|at| now < at + FETCH_INTERVAL_MIN);
        if self.is_running || is_early {
            return false;
        }
        (self.is_running, self.asked_at) = (true, Some(now));
        true
    }
}

impl Fetches {
    /// Has the keys fetched, unless that was asked for a moment ago, and waits for them at most
    /// until `until`. Returns whether the provider has answered the last fetch.
    pub(crate) async fn ask(&self, until: Instant) -> bool {
        let now = runtime::now();
        self.0.send_if_modified(|progress| progress.ask(now));
        let mut progress = self.0.subscribe();
        let ended = progress.wait_for(|progress| !progress.is_running);
        let ended = runtime::timeout(
            until.saturating_duration_since(now).min(FETCH_WAIT_TIMEOUT),
            ended,
        )
        .await;
        matches!(ended, Ok(Ok(progress)) if progress.has_succeeded)
    }
}

/// The file with the last key set.
#[derive(Serialize, Deserialize)]
struct Saved {
    /// The keys count only as long as the configuration names this address.
    address: String,
    key_set: String,
}

/// The task that fetches the keys.
pub struct KeyRefresh {
    provider: Arc<KeyProvider>,
    fetches: Fetches,
    file: PathBuf,
    /// The section of the configuration that names the provider.
    section: &'static str,
    /// Text of the key set that is in force.
    key_set: Option<String>,
}

impl KeyRefresh {
    /// Prepares the task, which keeps the last key set in `data_dir`.
    #[must_use]
    pub fn new(provider: Arc<KeyProvider>, data_dir: &Path) -> Self {
        let first = RefreshProgress {
            is_running: true,
            ..RefreshProgress::default()
        };
        KeyRefresh {
            provider,
            fetches: Fetches(watch::Sender::new(first)),
            file: data_dir.join(SAVED),
            section: "auth",
            key_set: None,
        }
    }

    /// The same for the provider of `[auth.oidc]`.
    pub(super) fn for_sign_in(provider: Arc<KeyProvider>, data_dir: &Path) -> Self {
        KeyRefresh {
            file: data_dir.join(SAVED_FOR_SIGN_IN),
            section: "auth.oidc",
            ..KeyRefresh::new(provider, data_dir)
        }
    }

    pub(crate) fn fetches(&self) -> Fetches {
        self.fetches.clone()
    }

    /// The keys that an earlier run has fetched from the same address.
    pub(crate) fn saved(&self) -> Option<TokenValidator> {
        let read = std::fs::read(&self.file);
        let saved = match read.and_then(|bytes| Ok(serde_json::from_slice::<Saved>(&bytes)?)) {
            Ok(saved) if saved.address == self.address() => self.parse(&saved.key_set),
            Ok(_) => return None,
            Err(error) if error.kind() == io::ErrorKind::NotFound => return None,
            Err(error) => Err(error.to_string()),
        };
        let file = self.file.display();
        let unusable =
            |error: &String| tracing::warn!(%file, error, "Ignored the saved keys of tokens");
        saved.inspect_err(unusable).ok()
    }

    /// Fetches the keys for ever, and calls `replace` with each new set.
    pub async fn run(mut self, problems: Problems, replace: impl Fn(TokenValidator)) {
        let mut asked = self.fetches.0.subscribe();
        let mut retry = RETRY_DELAY_MIN;
        loop {
            let fetched = self.fetch().await.map(|tokens| tokens.map(&replace));
            self.fetches.0.send_modify(|progress| {
                (progress.is_running, progress.has_succeeded) = (false, fetched.is_ok());
            });
            let result = if fetched.is_ok() { "done" } else { "failed" };
            metrics::counter!("meridian_token_key_fetches_total", "result" => result).increment(1);
            let pause = match fetched {
                Ok(_) => {
                    problems.resolve(PROBLEM, self.section);
                    retry = RETRY_DELAY_MIN;
                    self.provider.refresh
                }
                Err(error) => {
                    let reason = format!(
                        "could not fetch the keys of tokens, so only known keys count: {error}"
                    );
                    let section = self.section;
                    let next_step =
                        format!("check the identity provider, and its address in [{section}]");
                    problems.report(PROBLEM, section, reason, next_step);
                    let pause = retry.min(self.provider.refresh);
                    retry = (2 * retry).min(RETRY_DELAY_MAX);
                    pause
                }
            };
            let is_asked = asked.wait_for(|progress| progress.is_running);
            if runtime::timeout(pause, is_asked).await.is_err() {
                self.fetches
                    .0
                    .send_modify(|progress| progress.is_running = true);
            }
        }
    }

    /// Returns the keys of the provider; `None` if they are those in force.
    async fn fetch(&mut self) -> Result<Option<TokenValidator>, KeyFetchError> {
        let key_set = self.provider.fetch().await?;
        if self.key_set.as_ref() == Some(&key_set) {
            return Ok(None);
        }
        let address = self.address();
        let tokens = self.parse(&key_set);
        let tokens = tokens.map_err(|mistake| KeyFetchError::KeySet {
            place: address.clone(),
            mistake,
        })?;
        tracing::info!(address, keys = tokens.len(), "Fetched the keys of tokens");
        self.key_set = Some(key_set.clone());
        let file = self.file.clone();
        let saved = runtime::blocking(move || save(&file, &Saved { address, key_set }));
        if let Err(error) = saved.await {
            tracing::warn!(file = %self.file.display(), %error, "Could not save the keys of tokens for the next start");
        }
        Ok(Some(tokens))
    }

    fn address(&self) -> String {
        self.provider.address.target().place()
    }

    fn parse(&self, key_set: &str) -> Result<TokenValidator, String> {
        TokenValidator::parse(key_set, self.provider.demands.clone())
    }
}

/// Overwrites the earlier set in place: on a full disk, its withdrawn keys must not stay. A file
/// that is cut off is no JSON, and is ignored.
fn save(file: &Path, saved: &Saved) -> io::Result<()> {
    std::fs::write(file, serde_json::to_vec(saved)?)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn clients_cause_one_fetch_at_a_time_and_pause_between_two() {
        let (mut progress, now) = (RefreshProgress::default(), Instant::now());
        assert!(progress.ask(now));
        assert!(!progress.ask(now + FETCH_INTERVAL_MIN), "it still runs");
        progress.is_running = false;
        assert!(!progress.ask(now + FETCH_INTERVAL_MIN / 2));
        assert!(progress.ask(now + FETCH_INTERVAL_MIN));
    }
}
