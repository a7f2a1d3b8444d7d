//! `meridian pub` and `meridian sub`, with mosquitto's option letters.

use std::env::VarError;
use std::future::Future;
use std::io::{BufRead as _, Read as _};
use std::net::IpAddr;
use std::path::PathBuf;
use std::process::ExitCode;
use std::time::{Duration, SystemTime};

use bytes::Bytes;
use clap::{ArgAction, Args};
use meridian_mqtt::packet::{Packet, Publish, QoS, Version};
use meridian_mqtt::topic::TopicFilter;
use tokio::sync::mpsc;
use tokio::time::Instant;

use super::address::AddressParts;
use super::client::{ConnectOptions, MqttClient, TlsArguments};
use super::format::OutputFormat;
use super::terminal::{printable, write_output};
use super::{CommandResult, properties, wrong_usage};

#[derive(Debug, Args)]
#[command(disable_help_flag = true)]
struct ConnectArgs {
    /// Print help
    #[arg(long, action = ArgAction::Help)]
    help: Option<bool>,
    /// Host of the broker
    #[arg(short = 'h', long, default_value = "127.0.0.1")]
    host: String,
    /// Port of the broker. Default: 1883; with --cafile 8883; with --ws 8083; with both 8084
    #[arg(short, long)]
    port: Option<u16>,
    /// Broker, user and topic as one URL: mqtt://user@host:port/topic, or mqtts:// with --cafile.
    /// Other users of this machine can see a password in it (user:password@)
    #[arg(short = 'L', long, conflicts_with_all = ["host", "port", "username", "pw"])]
    url: Option<AddressParts>,
    /// Local address to connect from
    #[arg(short = 'A', long)]
    bind: Option<IpAddr>,
    /// Print a line for each packet on standard error
    #[arg(short, long)]
    debug: bool,
    /// Client id. Default: a unique one that begins with the user name
    #[arg(short = 'i', long)]
    id: Option<String>,
    /// User name
    #[arg(short, long)]
    username: Option<String>,
    /// Password. Other users of this machine can see it in the list of processes, so prefer the
    /// environment variable MERIDIAN_PASSWORD, which is used if -u has no -P, or --ask-password
    #[arg(short = 'P', long, allow_hyphen_values = true)]
    pw: Option<String>,
    /// Ask for the password on the terminal
    #[arg(long, conflicts_with = "pw")]
    ask_password: bool,
    /// Protocol version: 5 or 311
    #[arg(short = 'V', long, default_value = "5")]
    protocol_version: String,
    /// Keep alive in seconds
    #[arg(short, long, default_value_t = 60)]
    keepalive: u16,
    /// Use TLS, and trust the certificate authorities in this file (PEM)
    #[arg(long)]
    cafile: Option<PathBuf>,
    /// Do not compare the host name with the broker's certificate; for tests only
    #[arg(long, requires = "cafile")]
    insecure: bool,
    /// Use MQTT over WebSocket (path /mqtt)
    #[arg(long)]
    ws: bool,
    /// Certificate of the client (PEM)
    #[arg(long, requires = "key", requires = "cafile")]
    cert: Option<PathBuf>,
    /// Private key of the client (PEM)
    #[arg(long, requires = "cert")]
    key: Option<PathBuf>,
    /// Quality of service
    #[arg(short, long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    qos: u8,
    /// Topic of the will
    #[arg(long)]
    will_topic: Option<String>,
    /// Payload of the will
    #[arg(
        long,
        requires = "will_topic",
        default_value = "",
        allow_hyphen_values = true
    )]
    will_payload: String,
    /// Retain the will
    #[arg(long, requires = "will_topic")]
    will_retain: bool,
    /// Quality of service of the will
    #[arg(long, default_value_t = 0, value_parser = clap::value_parser!(u8).range(0..=2))]
    will_qos: u8,
}

#[derive(Debug, Args)]
pub(super) struct PubArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Topic
    #[arg(short, long, required_unless_present = "url", conflicts_with = "url")]
    topic: Option<String>,
    #[command(flatten)]
    payload: PayloadSource,
    /// Retain the message
    #[arg(short, long)]
    retain: bool,
    /// MQTT 5 property of the message, such as `publish content-type application/x-protobuf`; can
    /// be repeated
    #[arg(short = 'D', long = "property", num_args = 3..=4, value_names = ["COMMAND", "PROPERTY", "VALUE"])]
    property: Vec<String>,
}

/// The payload to publish: one of these.
#[derive(Debug, Args)]
#[group(required = true, multiple = false)]
struct PayloadSource {
    /// Payload
    #[arg(short, long, allow_hyphen_values = true)]
    message: Option<String>,
    /// Publish the content of a file
    #[arg(short, long)]
    file: Option<PathBuf>,
    /// Publish standard input as one message
    #[arg(short = 's', long = "stdin-file")]
    stdin: bool,
    /// Publish each line of standard input as a message
    #[arg(short, long = "stdin-line", alias = "lines")]
    lines: bool,
    /// Publish an empty payload
    #[arg(short, long = "null-message", alias = "null")]
    null: bool,
}

#[derive(Debug, Args)]
pub(super) struct SubArgs {
    #[command(flatten)]
    connect: ConnectArgs,
    /// Topic filter; can be repeated
    #[arg(short, long, required_unless_present = "url")]
    topic: Vec<String>,
    /// Do not print or count messages that match this topic filter; can be repeated
    #[arg(short = 'T', long)]
    filter_out: Vec<TopicFilter>,
    /// Unsubscribe from this topic filter, which the session has from an earlier connection (with
    /// -c); can be repeated
    #[arg(short = 'U', long)]
    unsubscribe: Vec<TopicFilter>,
    /// Print the topic before the payload
    #[arg(short, long)]
    verbose: bool,
    /// Print each message in this format: %t topic, %p payload, %x %X hexadecimal, %l length, %q
    /// QoS, %r retained, %m packet identifier, %I ISO time, %U Unix time, %j JSON, %J JSON with a
    /// JSON payload
    #[arg(short = 'F', long = "output-format", conflicts_with = "verbose")]
    format: Option<String>,
    /// Do not print a line break after each message
    #[arg(short = 'N', long)]
    no_eol: bool,
    /// Exit after this number of messages
    #[arg(short = 'C', long, value_parser = clap::value_parser!(u64).range(1..))]
    count: Option<u64>,
    /// Exit after this number of seconds, with exit code 27
    #[arg(short = 'W', long, value_parser = clap::value_parser!(u64).range(1..=31_536_000))]
    timeout: Option<u64>,
    /// Keep the session after the connection ends (needs -i)
    #[arg(short = 'c', long, requires = "id")]
    disable_clean_session: bool,
    /// How long the session is kept, in seconds (with -c)
    #[arg(short = 'x', long, default_value_t = u32::MAX)]
    session_expiry_interval: u32,
    /// Do not receive retained messages
    #[arg(short = 'R', long)]
    no_retained: bool,
    /// Begin with past events: since a duration (2h), since a time in UTC (2026-12-28T10:00:00Z),
    /// or after event ids (hel-120,tku-88). A lost connection ends the command, unless -c and -q 1
    /// keep its place. Ignored for a subscription that the session already has
    #[arg(long, value_name = "START", value_parser = replay_start)]
    since: Option<String>,
}

/// Writes the start of a replay as one level of a topic filter. The broker checks its meaning.
fn replay_start(start: &str) -> Result<String, &'static str> {
    if start.is_empty() || start.contains(['/', '+']) {
        return Err("write a duration (2h), a time in UTC (2026-12-28T10:00:00Z), or event ids");
    }
    Ok(start.replace('#', "%23"))
}

pub(super) fn publish(args: PubArgs) -> CommandResult {
    let options = args.connect.options(true, 0)?;
    let qos = level(args.connect.qos);
    let properties = properties::of_publish(&args.property);
    let properties = properties.unwrap_or_else(|mistake| wrong_usage(&mistake));
    let topic = args.topic.as_deref().or(args.connect.url_topic());
    let topic = topic.unwrap_or_else(|| wrong_usage(NO_TOPIC));
    super::runtime()?.block_on(async {
        let mut client = MqttClient::connect(&options).await?;
        client.properties = properties;
        if args.payload.lines {
            let mut lines = lines_of_stdin();
            while let Some(line) = client.meanwhile(lines.recv()).await? {
                let line = line.map_err(|error| format!("standard input: {error}"))?;
                client
                    .publish(topic, Bytes::from(line), qos, args.retain)
                    .await?;
            }
        } else {
            let payload = args.payload.read()?;
            client.publish(topic, payload, qos, args.retain).await?;
        }
        client.disconnect().await
    })
}

/// Lines of standard input, read on a thread: the next one may take any time, and the client has to
/// send PINGREQ meanwhile. They are bytes, because a payload need not be text.
fn lines_of_stdin() -> mpsc::Receiver<std::io::Result<Vec<u8>>> {
    let (sender, lines) = mpsc::channel(LINES_AHEAD_MAX);
    // The thread is never joined: a read of standard input cannot be cancelled.
    std::thread::spawn(move || {
        for line in std::io::stdin().lock().split(b'\n') {
            if sender.blocking_send(line).is_err() {
                return;
            }
        }
    });
    lines
}

impl PayloadSource {
    /// The one payload that the options give.
    fn read(&self) -> Result<Bytes, String> {
        if let Some(message) = &self.message {
            return Ok(Bytes::from(message.clone()));
        }
        if let Some(file) = &self.file {
            let content = std::fs::read(file);
            return content
                .map(Bytes::from)
                .map_err(|error| format!("{}: {error}", file.display()));
        }
        let mut all = Vec::new();
        if self.stdin {
            std::io::stdin()
                .read_to_end(&mut all)
                .map_err(|error| format!("standard input: {error}"))?;
        }
        Ok(Bytes::from(all))
    }
}

/// Lines of standard input that are read before they can be published.
const LINES_AHEAD_MAX: usize = 16;
const NO_TOPIC: &str = "-L has no topic: write mqtt://host/topic";
/// Exit code of `sub` after its time limit, the same as mosquitto_sub's.
const TIMED_OUT: u8 = 27;

pub(super) fn subscribe(args: SubArgs) -> Result<ExitCode, String> {
    let expiry = if args.disable_clean_session {
        args.session_expiry_interval
    } else {
        0
    };
    let options = args.connect.options(!args.disable_clean_session, expiry)?;
    let format = match (&args.format, args.verbose) {
        (Some(format), _) => format,
        (None, true) => "%t %p",
        (None, false) => "%p",
    };
    let format = OutputFormat::read(format).unwrap_or_else(|mistake| wrong_usage(&mistake));
    let mut topics = args.topic.clone();
    topics.extend(args.connect.url_topic().map(str::to_owned));
    if topics.is_empty() {
        wrong_usage(NO_TOPIC);
    }
    if let Some(start) = &args.since {
        // Unlike the user property, the prefix works in both versions of MQTT.
        for topic in &mut topics {
            *topic = format!("$since/{start}/{topic}");
        }
    }
    super::runtime()?.block_on(async {
        let deadline = args
            .timeout
            .map(|seconds| Instant::now() + Duration::from_secs(seconds));
        let subscriber = SubCommand {
            args: &args,
            topics: &topics,
            options: &options,
            format: &format,
            deadline,
        };
        Ok(match subscriber.run().await? {
            Some(()) => ExitCode::SUCCESS,
            None => ExitCode::from(TIMED_OUT),
        })
    })
}

/// `meridian sub`, while it runs.
struct SubCommand<'a> {
    args: &'a SubArgs,
    topics: &'a [String],
    options: &'a ConnectOptions,
    format: &'a OutputFormat,
    deadline: Option<Instant>,
}

impl SubCommand<'_> {
    /// Prints messages until the count is reached, or returns `None` at the time limit. If an
    /// established connection is lost, connects again.
    async fn run(&self) -> Result<Option<()>, String> {
        let mut left = self.args.count.unwrap_or(u64::MAX);
        let Some(client) = self.within(self.connect(&self.args.unsubscribe)).await else {
            return Ok(None);
        };
        let mut client = client?;
        while left > 0 {
            let Some(received) = self.within(client.receive()).await else {
                client.disconnect().await?;
                return Ok(None);
            };
            let lost = match received {
                Ok(Packet::Publish(publish)) => {
                    if self.is_wanted(&publish) {
                        self.print(&publish);
                        left -= 1;
                    }
                    client.acknowledge(&publish).await.err()
                }
                Ok(Packet::PubRel(ack)) => client.send(&Packet::PubComp(ack)).await.err(),
                Ok(Packet::Disconnect(disconnect)) => {
                    let detail = disconnect.reason_string.map(|text| format!(": {text}"));
                    let (reason, detail) = (disconnect.reason, detail.unwrap_or_default());
                    Some(format!(
                        "the broker closed the connection: {reason}{detail}"
                    ))
                }
                Ok(_) => None,
                Err(error) => Some(error),
            };
            let Some(lost) = lost else { continue };
            // A new session would repeat the replay, or leave a gap.
            if self.args.since.is_some() && self.options.session_expiry_s == 0 {
                return Err(format!(
                    "{lost}; to continue after a lost connection, --since needs -c, -i and -q 1"
                ));
            }
            print_stderr!("meridian: {}; reconnecting", printable(&lost));
            let Some(again) = self.within(self.connect_again()).await else {
                return Ok(None);
            };
            client = again;
        }
        client.disconnect().await.map(Some)
    }

    /// The result of `future`, or `None` at the time limit.
    async fn within<T>(&self, future: impl Future<Output = T>) -> Option<T> {
        match self.deadline {
            None => Some(future.await),
            Some(deadline) => tokio::time::timeout_at(deadline, future).await.ok(),
        }
    }

    async fn connect(&self, unsubscribed: &[TopicFilter]) -> Result<MqttClient, String> {
        let mut client = MqttClient::connect(self.options).await?;
        if !unsubscribed.is_empty() {
            client.unsubscribe(unsubscribed).await?;
        }
        let qos = level(self.args.connect.qos);
        let subscribed = client
            .subscribe(self.topics, qos, !self.args.no_retained)
            .await;
        match subscribed {
            Ok(()) => Ok(client),
            // The SUBACK of MQTT 3.1.1 has no reason string.
            Err(error) if self.args.since.is_some() && self.options.version == Version::V311 => {
                Err(format!("{error}; -V 5 shows the reason of a refusal"))
            }
            Err(error) => Err(error),
        }
    }

    async fn connect_again(&self) -> MqttClient {
        loop {
            tokio::time::sleep(Duration::from_secs(1)).await;
            // To unsubscribe again would lose the queue, or repeat a replay.
            match self.connect(&[]).await {
                Ok(client) => return client,
                Err(error) => print_stderr!("meridian: {}", printable(&error)),
            }
        }
    }

    fn is_wanted(&self, publish: &Publish) -> bool {
        // Only a subscription of MQTT 5 can leave out retained messages. Before, the flag marks no
        // others [MQTT-3.3.1-9 v3.1.1].
        if self.args.no_retained && self.options.version == Version::V311 && publish.retain {
            return false;
        }
        let mut left_out = self.args.filter_out.iter();
        let topic = publish.topic.as_ref();
        !topic.is_some_and(|topic| left_out.any(|filter| filter.matches(topic)))
    }

    fn print(&self, publish: &Publish) {
        let mut line = match self.format.line(publish, SystemTime::now()) {
            Ok(line) => line,
            // A message that does not fit the format must not prevent the next ones from being
            // printed.
            Err(error) => {
                print_stderr!("meridian: {}", printable(&error));
                return;
            }
        };
        if self.args.no_eol {
            line.pop();
        }
        write_output(&line);
    }
}

fn level(qos: u8) -> QoS {
    match qos {
        0 => QoS::AtMostOnce,
        1 => QoS::AtLeastOnce,
        _ => QoS::ExactlyOnce,
    }
}

/// Password for a user name that is given without one.
const PASSWORD_VARIABLE: &str = "MERIDIAN_PASSWORD";

impl ConnectArgs {
    fn password(&self, address: &AddressParts) -> Result<Option<String>, String> {
        if self.ask_password {
            let asked = rpassword::prompt_password("password: ");
            return asked.map(Some).map_err(|error| {
                format!("could not read the password from the terminal: {error}; set {PASSWORD_VARIABLE} instead")
            });
        }
        if address.password.is_some() || address.username.is_none() {
            return Ok(address.password.clone());
        }
        match std::env::var(PASSWORD_VARIABLE) {
            Ok(password) => Ok(Some(password)),
            Err(VarError::NotPresent) => Ok(None),
            Err(VarError::NotUnicode(_)) => Err(format!("{PASSWORD_VARIABLE} is not valid UTF-8")),
        }
    }

    fn url_topic(&self) -> Option<&str> {
        self.url.as_ref()?.topic.as_deref()
    }

    fn options(&self, clean_start: bool, session_expiry_s: u32) -> Result<ConnectOptions, String> {
        let version = match self.protocol_version.as_str() {
            "5" | "mqttv5" => Version::V5,
            "311" | "4" | "mqttv311" => Version::V311,
            other => wrong_usage(&format!("unknown protocol version {other}: write 5 or 311")),
        };
        let tls = self.cafile.clone().map(|cafile| TlsArguments {
            cafile,
            pair: self.cert.clone().zip(self.key.clone()),
            any_host: self.insecure,
        });
        let address = match &self.url {
            Some(url) if url.is_tls && tls.is_none() => {
                wrong_usage("mqtts:// needs --cafile, with the certificate authorities to trust")
            }
            Some(url) => url.clone(),
            None => AddressParts {
                is_tls: tls.is_some(),
                username: self.username.clone(),
                password: self.pw.clone(),
                host: self.host.clone(),
                port: self.port,
                topic: None,
            },
        };
        let password = self.password(&address)?;
        let port = address.port.unwrap_or(match (self.ws, tls.is_some()) {
            (false, false) => 1883,
            (false, true) => 8883,
            (true, false) => 8083,
            (true, true) => 8084,
        });
        // Access rules may want client ids to begin with the user's name.
        let unique = format!(
            "{}-{}-{}",
            address.username.as_deref().unwrap_or("meridian"),
            std::process::id(),
            meridian_base::clock::wall_ms()
        );
        Ok(ConnectOptions {
            host: address.host,
            port,
            source: self.bind,
            tls,
            websocket: self.ws,
            version,
            client_id: self.id.clone().unwrap_or(unique),
            clean_start,
            session_expiry_s,
            keep_alive_s: self.keepalive,
            username: address.username,
            password,
            debug: self.debug,
            will: self.will_topic.clone().map(|topic| {
                (
                    topic,
                    Bytes::from(self.will_payload.clone()),
                    level(self.will_qos),
                    self.will_retain,
                )
            }),
        })
    }
}
