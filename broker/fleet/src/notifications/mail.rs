//! Sends mail through the SMTP server of the configuration.

use std::fmt::{self, Write as _};
use std::path::{Path, PathBuf};
use std::time::Duration;

use lettre::message::header::{ContentType, HeaderName, HeaderValue};
use lettre::message::{Attachment, Mailbox, MultiPart, SinglePart};
use lettre::transport::smtp::authentication::Credentials;
use lettre::transport::smtp::client::{Certificate, CertificateStore, Tls, TlsParameters};
use lettre::transport::smtp::extension::ClientId;
use lettre::{Address, AsyncSmtpTransport, AsyncTransport as _, Message, Tokio1Executor};
use ring::digest;
use tokio::sync::Semaphore;

/// Time limit of one mail, and the further time for each megabyte of an attachment.
const SEND_TIMEOUT: Duration = Duration::from_secs(20);
/// How long a mail waits for a connection, so that a server that hangs holds up no rule for long.
const TURN_TIMEOUT: Duration = Duration::from_secs(30);
/// Simultaneous connections. Providers refuse more than a few.
const CONNECTIONS_MAX: usize = 3;

/// The encryption of the connection.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum MailSecurity {
    /// Begins in clear text, and sends nothing before STARTTLS has succeeded (RFC 3207).
    StartTls,
    /// TLS from the first byte (RFC 8314).
    Tls,
    None,
}

/// The user at the mail server.
#[derive(Debug)]
pub struct MailLogin {
    pub username: String,
    /// Read for each mail, so that a new password needs no restart.
    pub password_file: PathBuf,
}

/// `[notifications.mail]`
pub struct MailServer {
    host: String,
    port: u16,
    tls: Tls,
    from: Mailbox,
    pub login: Option<MailLogin>,
    connections: Semaphore,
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

/// Checks the address of a recipient.
pub(super) fn check_address(address: &str) -> Result<(), String> {
    read_address(address).map(drop)
}

fn read_address(address: &str) -> Result<Address, String> {
    let wrong = |_| "must be a mail address, such as dispatch@example.com".to_owned();
    address.parse().map_err(wrong)
}

/// Reads a password, without the line break at its end.
pub fn read_password(file: &Path) -> Result<String, String> {
    let text = std::fs::read_to_string(file);
    let text = text.map_err(|error| format!("{}: {error}", file.display()))?;
    match text.trim_end_matches(['\r', '\n']) {
        "" => Err(format!("{} is empty", file.display())),
        password => Ok(password.to_owned()),
    }
}

impl MailServer {
    /// `ca` is a PEM file of the authorities to trust instead of the system's.
    ///
    /// # Errors
    /// The wrong key of the section, and its mistake.
    pub fn new(
        (host, port): (String, u16),
        (security, ca): (MailSecurity, Option<&Path>),
        from: &str,
        login: Option<MailLogin>,
    ) -> Result<Self, (&'static str, String)> {
        let from = from.parse().map_err(|_| {
            let detail = "is no mail address: write \"Fleet <fleet@example.com>\"";
            ("from", detail.to_owned())
        })?;
        let parameters = || tls_parameters(&host, ca).map_err(|detail| ("ca", detail));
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
            connections: Semaphore::new(CONNECTIONS_MAX),
        })
    }

    /// Returns when the server has accepted the mail.
    ///
    /// # Errors
    /// The reason why it has not.
    pub async fn send(&self, to: &str, mail: &OutgoingMail) -> Result<(), String> {
        let message = self.message(to, mail)?;
        let mut transport = AsyncSmtpTransport::<Tokio1Executor>::builder_dangerous(&self.host)
            .port(self.port)
            .tls(self.tls.clone())
            .hello_name(ClientId::Domain(self.from.email.domain().to_owned()));
        if let Some(login) = &self.login {
            let password = read_password(&login.password_file)?;
            transport = transport.credentials(Credentials::new(login.username.clone(), password));
        }
        let transport = transport.build::<Tokio1Executor>();
        let megabytes = mail.csv.as_ref().map_or(0, |(_, csv)| csv.len() >> 20);
        let limit = SEND_TIMEOUT * (1 + megabytes as u32);
        let turn = tokio::time::timeout(TURN_TIMEOUT, self.connections.acquire()).await;
        let _connection = turn.map_err(|_| format!("too many mails wait for {}", self.host))?;
        let error = match tokio::time::timeout(limit, transport.send(message)).await {
            Ok(Ok(_)) => return Ok(()),
            Ok(Err(error)) => error.to_string(),
            Err(_) => format!("no answer within {limit:?}"),
        };
        Err(format!("the mail server {}: {error}", self.host))
    }

    fn message(&self, to: &str, mail: &OutgoingMail) -> Result<Message, String> {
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
            return builder.singlepart(text).map_err(|error| error.to_string());
        };
        let both = MultiPart::alternative().singlepart(text);
        let mut parts =
            MultiPart::mixed().multipart(both.singlepart(SinglePart::html(html.clone())));
        if let Some((name, content)) = &mail.csv {
            let kind = ContentType::parse("text/csv; charset=utf-8").expect("it is a media type");
            parts = parts.singlepart(Attachment::new(name.clone()).body(content.clone(), kind));
        }
        builder.multipart(parts).map_err(|error| error.to_string())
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

fn tls_parameters(host: &str, ca: Option<&Path>) -> Result<TlsParameters, String> {
    let mut builder = TlsParameters::builder(host.to_owned());
    if let Some(file) = ca {
        let wrong = |error: &dyn fmt::Display| format!("{}: {error}", file.display());
        let pem = std::fs::read_to_string(file).map_err(|error| wrong(&error))?;
        if !pem.contains("BEGIN CERTIFICATE") {
            return Err(wrong(&"the file has no certificate in PEM format"));
        }
        let roots = Certificate::from_pem(pem.as_bytes()).map_err(|error| wrong(&error))?;
        builder = builder.certificate_store(CertificateStore::None);
        builder = builder.add_root_certificate(roots);
    }
    builder.build_rustls().map_err(|error| error.to_string())
}

impl fmt::Debug for MailServer {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "MailServer({}:{})", self.host, self.port)
    }
}
