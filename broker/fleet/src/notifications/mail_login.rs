//! Signs in at the mail server, with a password or with an access token.
//!
//! Providers lock an account after many failed sign-ins. So a refusal pauses all mail of the node.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use lettre::transport::smtp;
use lettre::transport::smtp::authentication::{Credentials, DEFAULT_MECHANISMS, Mechanism};
use meridian_base::runtime;
use meridian_sinks::{AccessTokens, SinkError};
use parking_lot::Mutex;

/// Reply codes that refuse the mechanism or the credentials (RFC 4954 §6).
const LOGIN_REFUSALS: [u16; 2] = [534, 535];
/// The first pause is short, because critical alerts wait, too. It doubles with each refusal.
const RETRY_DELAY_MIN: Duration = Duration::from_secs(60);
const RETRY_DELAY_MAX: Duration = Duration::from_secs(30 * 60);

/// The user at the mail server.
pub struct MailLogin {
    username: String,
    /// Has the password, or the client's secret. Read for each mail, so a new one needs no restart.
    pub secret_file: PathBuf,
    tokens: Option<Arc<AccessTokens>>,
    state: Mutex<LoginState>,
}

#[derive(Default)]
struct LoginState {
    /// The secret of the last attempt. Another one ends the pause.
    secret: String,
    pause: Option<LoginPause>,
}

struct LoginPause {
    cause: String,
    length: Duration,
    until: Instant,
}

/// Why the node is not signed in.
#[derive(Debug, thiserror::Error)]
pub enum MailLoginError {
    #[error(transparent)]
    Secret(#[from] MailPasswordError),
    #[error(transparent)]
    Token(SinkError),
    #[error(
        "{cause}; all mail pauses for {minutes} min, or until the file has another secret: check \
         [notifications.mail], and use its section `oauth` if the server takes no passwords"
    )]
    Refused { cause: String, minutes: u64 },
}

/// Why a file gives no password.
#[derive(Debug, thiserror::Error)]
pub enum MailPasswordError {
    #[error("{file}: {source}")]
    Unreadable { file: PathBuf, source: io::Error },
    #[error("{file} is empty")]
    Empty { file: PathBuf },
}

/// Reads a password, without the line break at its end.
pub fn read_password(file: &Path) -> Result<String, MailPasswordError> {
    let text = std::fs::read_to_string(file);
    let text = text.map_err(|source| MailPasswordError::Unreadable {
        file: file.into(),
        source,
    })?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(MailPasswordError::Empty { file: file.into() }),
        password => Ok(password.to_owned()),
    }
}

impl MailLogin {
    /// With `tokens`, the user signs in with one of them instead of the secret.
    pub fn new(username: String, secret_file: PathBuf, tokens: Option<Arc<AccessTokens>>) -> Self {
        MailLogin {
            username,
            secret_file,
            tokens,
            state: Mutex::default(),
        }
    }

    /// The key of `[notifications.mail]` that names the file of the secret.
    pub fn secret_key(&self) -> &'static str {
        match self.tokens {
            Some(_) => "oauth.client_secret_file",
            None => "password_file",
        }
    }

    pub(super) fn mechanisms(&self) -> Vec<Mechanism> {
        match self.tokens {
            Some(_) => vec![Mechanism::Xoauth2],
            None => DEFAULT_MECHANISMS.to_vec(),
        }
    }

    /// The credentials for the next mail. Fails at once during a pause.
    pub(super) async fn credentials(&self) -> Result<Credentials, MailLoginError> {
        let mut secret = read_password(&self.secret_file)?;
        self.state.lock().begin(&secret, runtime::now())?;
        if let Some(tokens) = &self.tokens {
            secret = tokens.valid().await.map_err(|error| match error {
                SinkError::Blocked(cause) => self.state.lock().refuse(cause, runtime::now()),
                SinkError::Retry(_) => MailLoginError::Token(error),
            })?;
        }
        Ok(Credentials::new(self.username.clone(), secret))
    }

    /// Records the result of a mail. Fails if the server has refused the sign-in.
    pub(super) fn record(&self, error: Option<&smtp::Error>) -> Result<(), MailLoginError> {
        let Some(error) = error else {
            self.state.lock().pause = None;
            return Ok(());
        };
        if !error
            .status()
            .is_some_and(|code| LOGIN_REFUSALS.contains(&code.into()))
        {
            return Ok(());
        }
        if let Some(tokens) = &self.tokens {
            tokens.discard();
        }
        Err(self.state.lock().refuse(error.to_string(), runtime::now()))
    }
}

impl LoginState {
    fn begin(&mut self, secret: &str, now: Instant) -> Result<(), MailLoginError> {
        if self.secret != secret {
            (self.secret, self.pause) = (secret.to_owned(), None);
        }
        match &self.pause {
            Some(pause) if now < pause.until => Err(pause.error(now)),
            _ => Ok(()),
        }
    }

    fn refuse(&mut self, cause: String, now: Instant) -> MailLoginError {
        let length = match &self.pause {
            None => RETRY_DELAY_MIN,
            // Simultaneous mails count as one refusal.
            Some(pause) if now < pause.until => pause.length,
            Some(pause) => (2 * pause.length).min(RETRY_DELAY_MAX),
        };
        let until = now + length;
        self.pause
            .insert(LoginPause {
                cause,
                length,
                until,
            })
            .error(now)
    }
}

impl LoginPause {
    fn error(&self, now: Instant) -> MailLoginError {
        MailLoginError::Refused {
            cause: self.cause.clone(),
            minutes: (self.until - now).as_secs().div_ceil(60).max(1),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_pause_doubles_up_to_its_limit_and_ends_with_another_secret() {
        let (mut state, start) = (LoginState::default(), Instant::now());
        let mut attempts = Vec::new();
        for minute in 0..100 {
            let now = start + minute * RETRY_DELAY_MIN;
            if state.begin("wrong", now).is_ok() {
                attempts.push(minute);
                state.refuse("one mail".to_owned(), now);
                state.refuse("a simultaneous one".to_owned(), now);
            }
        }
        assert_eq!(attempts, [0, 1, 3, 7, 15, 31, 61, 91]);
        assert!(state.begin("right", start + 100 * RETRY_DELAY_MIN).is_ok());
    }
}
