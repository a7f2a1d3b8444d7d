//! Apache Kafka with one node (KRaft), from its published Java archives. It runs in a temporary
//! folder, on free loopback ports.
#![allow(
    unreachable_pub,
    dead_code,
    reason = "shared by several test binaries, each of which uses a part"
)]

use std::fs::File;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::process::{free_port, signal};

#[path = "kafka_consumer.rs"]
mod consumer;
pub use consumer::Consumed;

/// A Kafka process. It is killed by its pid when this value is dropped.
pub struct Kafka {
    folder: tempfile::TempDir,
    pub port: u16,
    child: Option<Child>,
    /// System properties of the Java process.
    system: Vec<String>,
}

/// Settings beyond those of a broker with one plaintext listener.
#[derive(Default)]
struct More {
    /// Additional listeners as `,NAME://HOST:PORT`: the local addresses, and the advertised ones.
    listeners: [String; 2],
    /// Additional lines of the configuration.
    properties: String,
    /// Additional arguments of the command that formats the data folder.
    format: Vec<String>,
    /// System properties of the Java process.
    system: Vec<String>,
}

/// The ports of [`Kafka::start_secured`].
pub struct Secured {
    /// TLS without a password.
    pub encrypted: u16,
    /// TLS with a password; only [`USER`] may connect.
    pub for_user: u16,
}

/// Name of the user that authenticates with SCRAM-SHA-512 or PLAIN.
pub const USER: &str = "meridian";
pub const PASSWORD: &str = "a good password";

impl Kafka {
    pub fn start() -> Self {
        let mut kafka = Self::prepare();
        kafka.run();
        kafka
    }

    /// Starts a broker that also listens on loopback port `restricted`. There, [`USER`] has only
    /// the rights that are granted. Clients of the other listener have all rights.
    pub fn start_with_rights(restricted: u16) -> Self {
        let at = format!(",RESTRICTED://127.0.0.1:{restricted}");
        let modules = "org.apache.kafka.common.security";
        let mut kafka = Self::with(&More {
            listeners: [at.clone(), at],
            properties: format!(
                "listener.name.restricted.sasl.enabled.mechanisms=PLAIN\n\
                 listener.name.restricted.plain.sasl.jaas.config={modules}.plain.PlainLoginModule required user_{USER}=\"{PASSWORD}\";\n\
                 authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                 super.users=User:ANONYMOUS\n"
            ),
            ..More::default()
        });
        kafka.run();
        kafka
    }

    /// Starts a broker that also listens on `port`, behind `gateway`. There, clients need an access
    /// token for the audience `kafka`, signed by a key of the JWKS file `keys`, and get only the
    /// rights that are granted. A connection ends with its token, unless the client sends a new
    /// one.
    pub fn start_with_tokens(keys: &Path, port: u16, gateway: u16) -> Self {
        let url = format!("file://{}", keys.display());
        let modules = "org.apache.kafka.common.security.oauthbearer";
        let of_listener = "listener.name.tokens.oauthbearer";
        let mut kafka = Self::with(&More {
            listeners: [port, gateway].map(|port| format!(",TOKENS://127.0.0.1:{port}")),
            properties: format!(
                "listener.name.tokens.sasl.enabled.mechanisms=OAUTHBEARER\n\
                 {of_listener}.sasl.jaas.config={modules}.OAuthBearerLoginModule required;\n\
                 {of_listener}.sasl.server.callback.handler.class={modules}.OAuthBearerValidatorCallbackHandler\n\
                 {of_listener}.sasl.oauthbearer.jwks.endpoint.url={url}\n\
                 {of_listener}.sasl.oauthbearer.expected.issuer=identity\n\
                 {of_listener}.sasl.oauthbearer.expected.audience=kafka\n\
                 {of_listener}.connections.max.reauth.ms=3600000\n\
                 authorizer.class.name=org.apache.kafka.metadata.authorizer.StandardAuthorizer\n\
                 super.users=User:ANONYMOUS\n"
            ),
            system: vec![format!(
                "-Dorg.apache.kafka.sasl.oauthbearer.allowed.urls={url}"
            )],
            ..More::default()
        });
        kafka.run();
        kafka
    }

    /// Returns a handle to a running server. Dropping the handle does not stop the server.
    pub fn at(port: u16) -> Self {
        Kafka {
            folder: tempfile::tempdir().unwrap(),
            port,
            child: None,
            system: Vec::new(),
        }
    }

    /// Keeps the server running until the process `runner` has ended.
    #[allow(clippy::zombie_processes, reason = "they outlive this process")]
    pub fn outlive(mut self, runner: u32) {
        let child = self.child.take().unwrap();
        let folder = std::mem::replace(&mut self.folder, tempfile::tempdir().unwrap()).keep();
        let watch = "while kill -0 $0 2>/dev/null; do sleep 1; done; kill -9 $1; rm -r \"$2\"";
        Command::new("sh")
            .args(["-c", watch, &runner.to_string(), &child.id().to_string()])
            .arg(folder)
            .stdin(Stdio::null())
            .stdout(Stdio::null())
            .stderr(Stdio::null())
            .process_group(0)
            .spawn()
            .unwrap();
    }

    /// Prepares a broker without starting it.
    pub fn prepare() -> Self {
        Self::with(&More::default())
    }

    /// Prepares a broker that also listens on loopback `port`, and advertises `relay` to clients of
    /// that listener.
    pub fn prepare_behind(relay: &str, port: u16) -> Self {
        let at = |place: &str| format!(",RELAYED://{place}");
        Self::with(&More {
            listeners: [at(&format!("127.0.0.1:{port}")), at(relay)],
            ..More::default()
        })
    }

    /// Starts a broker that also listens with TLS. `keystore` is a PEM file with its key and
    /// certificate.
    pub fn start_secured(keystore: &Path) -> (Self, Secured) {
        let [encrypted, for_user] = [free_port(), free_port()];
        let listeners =
            format!(",ENCRYPTED://127.0.0.1:{encrypted},SECURED://127.0.0.1:{for_user}");
        let modules = "org.apache.kafka.common.security";
        let properties = format!(
            "ssl.keystore.type=PEM\nssl.keystore.location={}\n\
             listener.name.secured.sasl.enabled.mechanisms=PLAIN,SCRAM-SHA-512\n\
             listener.name.secured.plain.sasl.jaas.config={modules}.plain.PlainLoginModule required user_{USER}=\"{PASSWORD}\";\n\
             listener.name.secured.scram-sha-512.sasl.jaas.config={modules}.scram.ScramLoginModule required;\n",
            keystore.display()
        );
        let scram = format!("SCRAM-SHA-512=[name={USER},password={PASSWORD}]");
        let mut kafka = Self::with(&More {
            listeners: [listeners.clone(), listeners],
            properties,
            format: vec!["--add-scram".into(), scram],
            ..More::default()
        });
        kafka.run();
        (
            kafka,
            Secured {
                encrypted,
                for_user,
            },
        )
    }

    fn with(more: &More) -> Self {
        let folder = tempfile::tempdir().unwrap();
        let (port, controller) = (free_port(), free_port());
        let [listener, advertised] = &more.listeners;
        let properties = format!(
            "process.roles=broker,controller\nnode.id=1\n\
             controller.quorum.voters=1@127.0.0.1:{controller}\n\
             listeners=PLAINTEXT://127.0.0.1:{port},CONTROLLER://127.0.0.1:{controller}{listener}\n\
             advertised.listeners=PLAINTEXT://127.0.0.1:{port}{advertised}\n\
             listener.security.protocol.map=PLAINTEXT:PLAINTEXT,CONTROLLER:PLAINTEXT,RELAYED:PLAINTEXT,\
             ENCRYPTED:SSL,SECURED:SASL_SSL,RESTRICTED:SASL_PLAINTEXT,TOKENS:SASL_PLAINTEXT\n\
             controller.listener.names=CONTROLLER\ninter.broker.listener.name=PLAINTEXT\n\
             log.dirs={data}\nnum.partitions=3\nauto.create.topics.enable=false\n\
             offsets.topic.replication.factor=1\noffsets.topic.num.partitions=1\n\
             transaction.state.log.replication.factor=1\ntransaction.state.log.min.isr=1\n\
             transaction.state.log.num.partitions=1\ngroup.initial.rebalance.delay.ms=0\n\
             log.message.timestamp.after.max.ms=3600000\n\
             log.message.timestamp.before.max.ms={forty_years}\nlog.retention.ms=-1\n{more}",
            data = folder.path().join("data").display(),
            forty_years = 40 * 365 * 86_400_000_i64,
            more = more.properties,
        );
        std::fs::write(folder.path().join("server.properties"), properties).unwrap();
        let kafka = Kafka {
            folder,
            port,
            child: None,
            system: more.system.clone(),
        };
        let mut format = vec![
            "format",
            "-t",
            "AAAAAAAAAAAAAAAAAAAAAQ",
            "-c",
            "server.properties",
        ];
        format.extend(more.format.iter().map(String::as_str));
        kafka.java("kafka.tools.StorageTool", &format);
        kafka
    }

    /// Starts the broker with its existing data, and waits until it answers.
    pub fn run(&mut self) {
        assert!(self.child.is_none(), "it runs already");
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.folder.path().join("log"))
            .unwrap();
        let mut command = self.command("kafka.Kafka");
        command.arg("server.properties");
        let command = command.stdout(log.try_clone().unwrap()).stderr(log);
        self.child = Some(command.spawn().unwrap());
        let deadline = Instant::now() + Duration::from_secs(120);
        while std::net::TcpStream::connect(("127.0.0.1", self.port)).is_err() {
            let log = || std::fs::read_to_string(self.folder.path().join("log"));
            assert!(
                Instant::now() < deadline,
                "Kafka does not start: {:?}",
                log()
            );
            std::thread::sleep(Duration::from_millis(100));
        }
    }

    pub fn servers(&self) -> String {
        format!("127.0.0.1:{}", self.port)
    }

    /// Returns the records that Kafka's own consumer reads from a topic, or from all topics that
    /// match a pattern. They are sorted by partition, and in order within each. Waits for at least
    /// `at_least` records.
    pub fn consume(&self, topic: &str, isolation: &str, at_least: usize) -> Vec<Consumed> {
        self.consume_as(topic, isolation, at_least, "StringDeserializer")
    }

    /// Same as [`Kafka::consume`], with a `deserializer` for the values. `BytesDeserializer` prints
    /// bytes outside plain ASCII as `\xHH`.
    pub fn consume_as(
        &self,
        topic: &str,
        isolation: &str,
        at_least: usize,
        deserializer: &str,
    ) -> Vec<Consumed> {
        let mut consumer = self.command(consumer::CLASS);
        consumer.args(["--bootstrap-server", &self.servers(), "--include", topic]);
        consumer.args(["--isolation-level", isolation]);
        consumer::read(consumer, deserializer, at_least)
    }

    /// Runs a command line tool against this broker, with `options` as its arguments. Returns the
    /// output.
    pub fn run_tool(&self, class: &str, options: &str) -> String {
        let servers = self.servers();
        let mut arguments = vec!["--bootstrap-server", &servers];
        arguments.extend(options.split(' '));
        self.java(class, &arguments)
    }

    /// Runs a command line tool, and returns its output.
    fn java(&self, class: &str, arguments: &[&str]) -> String {
        let done = self.command(class).args(arguments).output().unwrap();
        let output = String::from_utf8(done.stdout).unwrap();
        let errors = String::from_utf8_lossy(&done.stderr);
        assert!(
            done.status.success(),
            "{class} {arguments:?}: {output}{errors}"
        );
        output
    }

    /// Whether a partition has an open transaction that its coordinator does not know. This happens
    /// if the broker is killed after the decision to commit, but before all partitions got the
    /// result. After a restart, the broker may take partitions that it has not opened yet for
    /// deleted ones. These partitions never get the result, and wait forever (KAFKA-20734).
    pub fn has_forgotten_transactions(&self) -> bool {
        let found = self.run_tool(
            "org.apache.kafka.tools.TransactionsCommand",
            "find-hanging --broker-id 1 --max-transaction-timeout 0",
        );
        // The first line contains the column names.
        found.lines().count() > 1
    }

    pub fn kill(&mut self) {
        if let Some(mut child) = self.child.take() {
            signal("KILL", &[child.id()]);
            child.wait().unwrap();
        }
    }

    /// Suspends the process: its connections stay open, but it does not answer.
    pub fn freeze(&self) {
        signal("STOP", &[self.child.as_ref().unwrap().id()]);
    }

    pub fn thaw(&self) {
        signal("CONT", &[self.child.as_ref().unwrap().id()]);
    }

    fn command(&self, class: &str) -> Command {
        let classes = archives().join("classes.jsa");
        let mut command = Command::new("java");
        command
            .args(["-Xmx256m", "-XX:+UseSerialGC", "-XX:TieredStopAtLevel=1"])
            // These classes halve the time of a start. A newer Java ignores them, and must not say
            // so in the output of a tool.
            .arg(format!("-XX:SharedArchiveFile={}", classes.display()))
            .arg("-Xlog:disable")
            .args(&self.system)
            .arg("-cp")
            .arg(archives().join("*"))
            .arg(class)
            .current_dir(self.folder.path())
            .stdin(Stdio::null());
        command
    }
}

impl Drop for Kafka {
    fn drop(&mut self) {
        self.kill();
    }
}

/// The folder into which `scripts/setup-kafka` puts the archives.
fn archives() -> PathBuf {
    let cache = std::env::var_os("XDG_CACHE_HOME").map_or_else(
        || PathBuf::from(std::env::var_os("HOME").unwrap()).join(".cache"),
        PathBuf::from,
    );
    let mut found: Vec<PathBuf> = std::fs::read_dir(cache.join("meridian"))
        .into_iter()
        .flatten()
        .map(|entry| entry.unwrap().path())
        .filter(|path| {
            let name = path.file_name().unwrap().to_string_lossy().into_owned();
            name.starts_with("kafka-") && !name.ends_with(".partial")
        })
        .collect();
    found.sort();
    found
        .pop()
        .unwrap_or_else(|| panic!("Kafka's archives are missing: run scripts/setup --tests"))
}
