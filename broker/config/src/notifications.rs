//! `[notifications]`: the mail server and the services through which rules reach people.

use std::collections::BTreeMap;
use std::path::PathBuf;
use std::sync::Arc;

use meridian_base::request_headers::RequestHeader;
use meridian_base::secret::Secret;
use meridian_fleet::notifications::{
    BodyFormat, BodyTemplate, MailConnection, MailLogin, MailSecurity, MailServer, MessageService,
    NotificationOptions, read_password,
};
use meridian_fleet::push::PushOptions;
use meridian_settings::units::MINUTE_RATE;
use meridian_settings::{Key, SettingsReader, keys};
use meridian_sinks::http::{HttpTarget, is_loopback_name};
use meridian_sinks::{AccessTokens, ClientCredentials, ConfiguredSecret, TokenSource};

use crate::dashboard::origin_of;
use crate::secrets::headers_key;
use crate::sinks::{SinkConfig, SinkKind};

/// Name of the section, and of the sink that selects the alerts.
const SECTION: &str = "notifications";
const MAIL: &str = "notifications.mail";
const OAUTH: &str = "notifications.mail.oauth";
const SERVICES: &str = "notifications.services";

/// A key of a section, and its mistake.
type KeyMistake = (&'static str, String);

keys! {
    /// `[notifications]`, as it is written.
    struct NotificationKeys {
        /// Address at which recipients open the dashboard, for links in messages. Rules for alerts
        /// and reports by mail need this section, which may be empty, on all nodes.
        dashboard_url: Option<String> = Key::parsed("URL", dashboard_url),
    }
}

keys! {
    /// `[notifications.mail]`, as it is written.
    struct MailKeys {
        /// Name of the SMTP server. Required.
        host: Option<String> = Key::text(),
        /// Encryption of the connection. With `starttls`, a server without it gets no mail.
        security: MailSecurity = Key::parsed("`starttls`, `tls`, `none`", security).or("starttls"),
        /// Port of the server.
        port: Option<u64> = Key::count(1..=65_535).by_default("587, 465 or 25, by `security`"),
        /// Sender of all mail, such as `fleet@example.com`, with or without a name. Required.
        from: Option<String> = Key::text(),
        /// User at the server.
        username: Option<String> = Key::text(),
        /// File with the password of that user. It is read for each mail.
        password_file: Option<PathBuf> = Key::path(),
        /// PEM; the authorities that are trusted instead of the system's.
        ca: Option<PathBuf> = Key::path(),
        /// Mails that a node sends at most, at even intervals.
        rate: Option<u64> = Key::measured_or_off(&MINUTE_RATE, 1..=60_000).or("off"),
    }
}

keys! {
    /// `[notifications.mail.oauth]`, as it is written.
    struct MailTokenKeys {
        /// The endpoint that issues access tokens for client credentials. With this section,
        /// `username` signs in with such a token (XOAUTH2) instead of a password. Required.
        token_url: Option<String> = Key::hidden("URL"),
        /// The name of Meridian there. Required.
        client_id: Option<String> = Key::text(),
        /// File with its secret. It is read for each mail. Required.
        client_secret_file: Option<PathBuf> = Key::path(),
        /// The scope to ask for.
        scope: Option<String> = Key::text(),
        /// PEM; the authorities that are trusted instead of the system's.
        ca: Option<PathBuf> = Key::path(),
    }
}

keys! {
    /// `[notifications.services.NAME]`, as it is written.
    struct MessageServiceKeys {
        /// Address of a service for SMS or chat, which gets one POST for each message. Required.
        url: Option<String> = Key::hidden("URL"),
        /// Kind of the body. Values are escaped for it.
        format: BodyFormat = Key::parsed("`json`, `form`", body_format).or("json"),
        /// Body of the request, with the placeholders `{{to}}`, `{{subject}}` and `{{text}}`.
        /// Required.
        body: Option<String> = Key::hidden("text"),
        /// Longest `{{text}}`, characters. A longer one lists fewer alerts.
        max_text: usize = Key::count(70..=100_000).or(1500).narrow(),
        /// Headers of each request, such as `Authorization`.
        headers: Vec<RequestHeader> = headers_key(),
        /// PEM; the authorities that are trusted instead of the system's.
        ca: Option<PathBuf> = Key::path(),
        /// Whether `http://` may leave this machine.
        allow_cleartext: bool = Key::boolean().or(false),
    }
}

/// Reads `[notifications]`, and adds its sink to `sinks`.
pub(super) fn read(
    reader: &mut SettingsReader,
    push: Option<Arc<PushOptions>>,
    sinks: &mut BTreeMap<String, SinkConfig>,
) -> Option<Arc<NotificationOptions>> {
    let keys = NotificationKeys::read(reader, SECTION);
    let mail_keys = MailKeys::read(reader, MAIL);
    let token_keys = MailTokenKeys::read(reader, OAUTH);
    let token_keys = reader.has_section(OAUTH).then_some(token_keys);
    if !reader.has_section(SECTION) {
        return None;
    }
    let mail = match reader.has_section(MAIL) {
        true => reported(reader, MAIL, mail_server(mail_keys, token_keys)),
        false => None,
    };
    let mut services = BTreeMap::new();
    for name in reader.subsections(SERVICES) {
        let section = format!("{SERVICES}.{name}");
        let made = service(&name, MessageServiceKeys::read(reader, &section));
        services.extend(reported(reader, &section, made).map(|made| (name, Arc::new(made))));
    }
    let sink = SinkConfig::for_alerts(SinkKind::Notifications);
    if sinks.insert(SECTION.to_owned(), sink).is_some() {
        let detail = "needs another name: the sink of the section `notifications` has this one";
        reader.mistake("sinks.notifications", detail.to_owned());
    }
    Some(Arc::new(NotificationOptions {
        dashboard_url: keys.dashboard_url,
        mail,
        services,
        push,
    }))
}

fn reported<T>(
    reader: &mut SettingsReader,
    section: &str,
    made: Result<T, KeyMistake>,
) -> Option<T> {
    let report = |(key, detail): KeyMistake| reader.mistake(&format!("{section}.{key}"), detail);
    made.map_err(report).ok()
}

fn missing(key: &'static str, example: &str) -> KeyMistake {
    (key, format!("is missing: write {example}"))
}

fn mail_server(keys: MailKeys, oauth: Option<MailTokenKeys>) -> Result<MailServer, KeyMistake> {
    let host = keys.host.filter(|host| !host.is_empty());
    let host = host.ok_or_else(|| missing("host", "smtp.example.com"))?;
    let from = (keys.from).ok_or_else(|| missing("from", "fleet@example.com"))?;
    let login = mail_login(keys.username, keys.password_file, oauth)?;
    if login.is_some() && keys.security == MailSecurity::None && !is_loopback_name(&host) {
        let detail = "sends the password to another machine without encryption: write starttls";
        return Err(("security", detail.to_owned()));
    }
    let port = keys.port.and_then(|port| u16::try_from(port).ok());
    let port = port.unwrap_or(match keys.security {
        MailSecurity::StartTls => 587,
        MailSecurity::Tls => 465,
        MailSecurity::None => 25,
    });
    let connection = MailConnection {
        host,
        port,
        security: keys.security,
        ca: keys.ca,
    };
    let server = MailServer::new(connection, &from, login);
    let server = server.map_err(|error| (error.key(), error.to_string()))?;
    Ok(server.with_rate(keys.rate))
}

fn mail_login(
    username: Option<String>,
    password_file: Option<PathBuf>,
    oauth: Option<MailTokenKeys>,
) -> Result<Option<MailLogin>, KeyMistake> {
    let login = match (username, password_file, oauth) {
        (None, None, None) => return Ok(None),
        (None, ..) => return Err(missing("username", "the user at the mail server")),
        (_, None, None) => return Err(missing("password_file", "the file of the password")),
        (_, Some(_), Some(_)) => {
            let detail = "cannot be combined with the section `oauth`: remove one of them";
            return Err(("password_file", detail.to_owned()));
        }
        (Some(username), Some(file), None) => MailLogin::new(username, file, None),
        (Some(username), None, Some(keys)) => token_login(username, keys)?,
    };
    read_password(&login.secret_file).map_err(|error| (login.secret_key(), error.to_string()))?;
    Ok(Some(login))
}

fn token_login(username: String, keys: MailTokenKeys) -> Result<MailLogin, KeyMistake> {
    let url = (keys.token_url).ok_or_else(|| missing("oauth.token_url", "https://host/token"))?;
    let id = (keys.client_id).ok_or_else(|| missing("oauth.client_id", "the id of the client"))?;
    let file = keys.client_secret_file;
    let file = file.ok_or_else(|| missing("oauth.client_secret_file", "the file of its secret"))?;
    let secret = ConfiguredSecret::File(file.clone());
    let client = ClientCredentials::new(&url, keys.ca.as_deref(), &id, secret);
    let mut client = client.map_err(|detail| ("oauth.token_url", detail))?;
    client.check_ca().map_err(|detail| ("oauth.ca", detail))?;
    client.scope = keys.scope;
    let tokens = AccessTokens::new(TokenSource::Endpoint(client));
    Ok(MailLogin::new(username, file, Some(tokens)))
}

fn service(name: &str, keys: MessageServiceKeys) -> Result<MessageService, KeyMistake> {
    let url = (keys.url).ok_or_else(|| missing("url", "https://host/path"))?;
    let mut target = HttpTarget::new(&url, keys.ca.as_deref()).map_err(|detail| ("url", detail))?;
    if !keys.allow_cleartext {
        target = target.with_cleartext_on_loopback().map_err(|detail| {
            let advice = "use https://, or set allow_cleartext = true";
            ("url", format!("{detail}: {advice}"))
        })?;
    }
    target.check_ca().map_err(|detail| ("ca", detail))?;
    let body = (keys.body).ok_or_else(|| missing("body", r#"'{"text": "{{text}}"}'"#))?;
    let body =
        BodyTemplate::new(keys.format, &body).map_err(|error| ("body", error.to_string()))?;
    Ok(MessageService {
        name: name.to_owned(),
        target: Secret::new(target),
        headers: keys.headers,
        body: Secret::new(body),
        text_chars_max: keys.max_text,
    })
}

fn dashboard_url(text: &str) -> Result<String, String> {
    match origin_of(text) {
        Some(_) => Ok(text.trim_end_matches('/').to_owned()),
        None => Err(format!(
            "`{text}` is no address: write https://fleet.example.com"
        )),
    }
}

fn security(name: &str) -> Result<MailSecurity, String> {
    match name {
        "starttls" => Ok(MailSecurity::StartTls),
        "tls" => Ok(MailSecurity::Tls),
        "none" => Ok(MailSecurity::None),
        other => Err(format!(
            "unknown encryption `{other}`: write starttls, tls or none"
        )),
    }
}

fn body_format(name: &str) -> Result<BodyFormat, String> {
    match name {
        "json" => Ok(BodyFormat::Json),
        "form" => Ok(BodyFormat::Form),
        other => Err(format!("unknown format `{other}`: write json or form")),
    }
}

#[cfg(test)]
mod tests {
    use std::path::Path;

    use meridian_proto::NodeId;

    use crate::Config;

    const MAIL_TEXT: &str = "[notifications.mail]\nhost = 'm.example'\nfrom = 'a@b.example'\n";
    const CHAT_TEXT: &str = "[notifications.services.chat]\nurl = 'https://c.example/hunter2'\n\
        body = '{\"key\": \"hunter2\", \"text\": \"{{text}}\"}'\nheaders = { key = 'hunter2' }\n";

    #[test]
    fn the_section_adds_a_sink_and_shows_no_secret() {
        let parse = |text: &str| Config::parse(text, Path::new(""), []).unwrap();
        assert!(parse("").notifications.is_none());
        assert!(parse("[notifications]").sinks.contains_key("notifications"));
        let config = parse(&format!("{MAIL_TEXT}{CHAT_TEXT}"));
        let options = config.notifications.as_ref().unwrap();
        assert!(options.mail.is_some() && options.services.contains_key("chat"));
        let shown = format!("{} {options:?}", config.shown(NodeId(1)));
        assert!(!shown.contains("hunter2"), "{shown}");
    }

    #[test]
    fn each_mistake_has_its_key() {
        let folder = tempfile::tempdir().unwrap();
        std::fs::write(folder.path().join("password"), "hunter2\n").unwrap();
        let login = format!("{MAIL_TEXT}username = 'a'\npassword_file = 'password'\n");
        for (text, key) in [
            (MAIL_TEXT.replace("host", "#"), "mail.host"),
            (MAIL_TEXT.replace('@', ""), "mail.from"),
            (
                login.replace("'password'", "'absent'"),
                "mail.password_file",
            ),
            (format!("{login}security = 'none'"), "mail.security"),
            (format!("{login}ca = 'password'"), "mail.ca"),
            (format!("{login}rate = '1/s'"), "mail.rate"),
            (
                format!("{login}[notifications.mail.oauth]"),
                "mail.password_file",
            ),
            (CHAT_TEXT.replace("https", "http"), "services.chat.url"),
            (CHAT_TEXT.replace("{{text", "{{tekst"), "services.chat.body"),
        ] {
            let mistakes = Config::parse(&text, folder.path(), []).unwrap_err().0;
            assert_eq!(mistakes.len(), 1, "{mistakes:?}");
            assert_eq!(mistakes[0].key, format!("notifications.{key}"));
        }
    }
}
