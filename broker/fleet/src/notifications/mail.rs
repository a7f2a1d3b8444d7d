//! Sends mail through the SMTP server of the configuration.

use std::fmt::{self, Write as _};
use std::io;
use std::path::{Path, PathBuf};
use std::time::Duration;

use lettre::address::AddressError;
use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::message::{Attachment, Mailbox, MultiPart, SinglePart};
use lettre::transport::smtp;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{Address, AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor};
use meridian_base::runtime;
use ring::digest;

use super::mail_login::{MailLogin, MailLoginError};
use super::mail_turns::{MailLane, MailTurns};

/// Time limit of one mail, and the further time for each megabyte of an attachment.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a mail waits for its turn, so that a server that hangs holds up no rule for long. It
/// suffices for the 20 recipients of a rule at 30 mails a minute.
const TURN_TIMEOUT: Duration = Duration::from_secs(40);
/// Time limit for each address of the host, so that a silent one leaves time for the next.
const CONNECT_TIMEOUT: Duration = Duration::from_secs(5);

/// The encryption of the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MailSecurity {
    /// Begins in clear text, and sends nothing before STARTTLS has succeeded (RFC 3207).
    StartTls,
    /// TLS from the first byte (RFC 8314).
    Tls,
    None,
}

/// How the node reaches the mail server.
#[derive(Debug)]
pub struct MailConnection {
    pub host: String,
    pub port: u16,
    pub security: MailSecurity,
    /// A PEM file of the authorities to trust instead of the system's.
    pub ca: Option<PathBuf>,
}

/// `[notifications.mail]`
pub struct MailServer {
    host: String,
    port: u16,
    tls: Tls,
    from: Mailbox,
    pub login: Option<MailLogin>,
    turns: MailTurns,
}

/// A mail without its recipient.
pub struct OutgoingMail {
    /// The same for each attempt to send this mail, so that mailboxes recognise a second copy.
    pub identity: Option<String>,
    pub subject: String,
    pub text: String,
    pub html: Option<String>,
    /// The name and the content of an attachment.
    pub csv: Option<(String, Vec<u8>)>,
}

/// Why the server has not accepted a mail.
#[derive(Debug, thiserror::Error)]
pub enum MailError {
    #[error("must be a mail address, such as dispatch@example.com")]
    Address(#[from] AddressError),
    #[error(transparent)]
    Content(#[from] lettre::error::Error),
    #[error("the sign-in at the mail server {host}: {source}")]
    Login {
        host: String,
        source: MailLoginError,
    },
    #[error("too many mails wait for {host}")]
    Busy { host: String },
    #[error("the mail server {host}: {source}")]
    Server { host: String, source: smtp::Error },
    #[error("the mail server {host}: no answer within {limit:?}")]
    Silent { host: String, limit: Duration },
}

/// A mistake in `[notifications.mail]`.
#[derive(Debug, thiserror::Error)]
pub enum MailSetupError {
    #[error("is no mail address: write \"Fleet <fleet@example.com>\"")]
    Sender(#[source] AddressError),
    #[error("{file}: {source}")]
    UnreadableCa { file: PathBuf, source: io::Error },
    #[error("{file}: the file has no certificate in PEM format")]
    EmptyCa { file: PathBuf },
    #[error("{file}: {source}")]
    InvalidCa { file: PathBuf, source: smtp::Error },
    #[error(transparent)]
    Tls(smtp::Error),
}

impl MailSetupError {
    /// The wrong key of the section.
    pub fn key(&self) -> &'static str {
        match self {
            Self::Sender(_) => "from",
            Self::UnreadableCa { .. }
            | Self::EmptyCa { .. }
            | Self::InvalidCa { .. }
            | Self::Tls(_) => "ca",
        }
    }
}

/// Reads the address of a recipient.
pub(super) fn read_address(address: &str) -> Result<Address, MailError> {
    Ok(address.parse()?)
}

impl MailServer {
    /// Checks the settings, and opens no connection.
    pub fn new(
        connection: MailConnection,
        from: &str,
        login: Option<MailLogin>,
    ) -> Result<Self, MailSetupError> {
        let MailConnection {
            host,
            port,
            security,
            ca,
        } = connection;
        let from = from.parse().map_err(MailSetupError::Sender)?;
        let parameters = || tls_parameters(&host, ca.as_deref());
        Ok(MailServer {
            tls: match security {
                MailSecurity::StartTls => Tls::Required(parameters()?),
                MailSecurity::Tls => Tls::Wrapper(parameters()?),
                MailSecurity::None => Tls::None,
            },
            host,
            port,
            from,
            login,
            turns: MailTurns::new(None),
        })
    }

    /// Limits the mails in a minute.
    #[must_use]
    pub fn with_rate(mut self, rate_per_min: Option<u64>) -> Self {
        self.turns = MailTurns::new(rate_per_min);
        self
    }

    /// Returns when the server has accepted the mail.
    pub(super) async fn send(
        &self,
        lane: MailLane,
        to: &str,
        mail: &OutgoingMail,
    ) -> Result<(), MailError> {
        let host = self.host.clone();
        let Ok(_turn) = runtime::timeout(TURN_TIMEOUT, self.turns.take(lane)).await else {
            return Err(MailError::Busy { host });
        };
        let megabytes = mail.csv.as_ref().map_or(0, |(_, csv)| csv.len() >> 20);
        let limit = SEND_TIMEOUT * (1 + megabytes as u32);
        let sent = runtime::timeout(limit, self.transmit(self.message(to, mail)?)).await;
        sent.unwrap_or(Err(MailError::Silent { host, limit }))
    }

    async fn transmit(&self, message: Message) -> Result<(), MailError> {
        let transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&self.host)
            .port(self.port)
            .timeout(Some(CONNECT_TIMEOUT))
            .tls(self.tls.clone())
            .hello_name(ClientId::Domain(self.from.email.domain().to_owned()));
        let host = || self.host.clone();
        let sent = if let Some(login) = &self.login {
            let not_signed_in = |source| MailError::Login {
                host: host(),
                source,
            };
            let credentials = login.credentials().await.map_err(not_signed_in)?;
            let transport = transport
                .credentials(credentials)
                .authentication(login.mechanisms());
            let sent = transport.build::<Tokio1Executor>().send(message).await;
            login.record(sent.as_ref().err()).map_err(not_signed_in)?;
            sent
        } else {
            transport.build::<Tokio1Executor>().send(message).await
        };
        sent.map(drop).map_err(|source| MailError::Server {
            host: host(),
            source,
        })
    }

    fn message(&self, to: &str, mail: &OutgoingMail) -> Result<Message, MailError> {
        let identity = mail.identity.as_ref();
        let automatic = HeaderName::new_from_ascii_str("Auto-Submitted");
        let builder = Message::builder()
            .from(self.from.clone())
            .to(read_address(to)?.into())
            .subject(&mail.subject)
            .message_id(Some(self.message_id(identity, to)))
            // RFC 3834 §5: no replies about holidays.
            .raw_header(HeaderValue::new(automatic, "auto-generated".to_owned()));
        let text = SinglePart::plain(mail.text.clone());
        let Some(html) = &mail.html else {
            return builder.singlepart(text).map_err(MailError::Content);
        };
        let both = MultiPart::alternative().singlepart(text);
        let mut parts =
            MultiPart::mixed().multipart(both.singlepart(SinglePart::html(html.clone())));
        if let Some((name, content)) = &mail.csv {
            let kind = ContentType::parse("text/csv; charset=utf-8").expect("it is a media type");
            parts = parts.singlepart(Attachment::new(name.clone()).body(content.clone(), kind));
        }
        builder.multipart(parts).map_err(MailError::Content)
    }

    fn message_id(&self, identity: Option<&String>, to: &str) -> String {
        let now = || format!("{:?}", std::time::SystemTime::now());
        let text = format!("{} {to}", identity.cloned().unwrap_or_else(now));
        let hash = digest::digest(&digest::SHA256, text.as_bytes());
        let mut id = String::new();
        for byte in &hash.as_ref()[..16] {
            write!(id, "{byte:02x}").expect("a text takes all");
        }
        format!("<{id}@{}>", self.from.email.domain())
    }
}

fn tls_parameters(host: &str, ca: Option<&Path>) -> Result<TlsParameters, MailSetupError> {
    let mut builder = TlsParameters::builder(host.to_owned());
    if let Some(file) = ca {
        let pem = std::fs::read_to_string(file);
        let pem = pem.map_err(|source| MailSetupError::UnreadableCa {
            file: file.into(),
            source,
        })?;
        let file = file.to_owned();
        if !pem.contains("BEGIN CERTIFICATE") {
            return Err(MailSetupError::EmptyCa { file });
        }
        let roots = Certificate::from_pem(pem.as_bytes());
        let roots = roots.map_err(|source| MailSetupError::InvalidCa { file, source })?;
        builder = builder.certificate_store(CertificateStore::None);
        builder = builder.add_root_certificate(roots);
    }
    builder.build_rustls().map_err(MailSetupError::Tls)
}

impl fmt::Debug for MailServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MailServer({}:{})", self.host, self.port)
    }
}
