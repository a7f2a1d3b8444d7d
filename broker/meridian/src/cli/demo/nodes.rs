//! The nodes of the demo: child processes on loopback, which end with this process.

use std::fs::File;
use std::net::TcpListener;
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use meridian_mqtt::packet::Version;
use tokio::sync::mpsc::Receiver;

use crate::cli::CommandResult;
use crate::cli::api::ApiArgs;
use crate::cli::client::ConnectOptions;

const MAP: &[u8] = include_bytes!("helsinki/map.pmtiles");
/// A node that was killed on request stays away long enough for the dashboard to show its loss.
const RESTART_DELAY: Duration = Duration::from_secs(20);
const CHECK_INTERVAL: Duration = Duration::from_millis(500);
pub(super) const RECONNECT_DELAY: Duration = Duration::from_secs(1);
/// Time limit until all nodes serve.
const READY_TIMEOUT: Duration = Duration::from_secs(90);
/// How long a port may stay in use before the start.
const PORT_TIMEOUT: Duration = Duration::from_secs(5);
/// Time limit for one node to stop.
const STOP_TIMEOUT: Duration = Duration::from_secs(30);

/// The ports of the first node; each further node uses the next ones.
#[derive(Debug, Clone, Copy)]
pub(super) struct Ports {
    pub(super) mqtt: u16,
    pub(super) ws: u16,
    pub(super) http: u16,
    pub(super) cluster: u16,
}

/// See the module.
pub(super) struct DemoNodes {
    nodes: Vec<DemoNode>,
}

struct DemoNode {
    /// The node ends when its standard input is closed, even if this process is killed.
    child: Child,
    command: Command,
    restart_at: Option<Instant>,
    api: ApiArgs,
    folder: PathBuf,
}

/// Gives the region its own shard, with the sessions of its vehicles.
fn region_settings(region: &str) -> [(&str, &str); 4] {
    [
        ("MERIDIAN__SHARDING__REGIONS", region),
        ("MERIDIAN__SHARDING__SESSIONS_BY_REGION", "true"),
        ("MERIDIAN__GEO__REGION", region),
        ("MERIDIAN__GEO__REGIONS__DEMO-*", region),
    ]
}

/// Without this check, the demo would take another node on that port for its own, and send it the
/// company. The nodes of a demo that was just killed get some seconds to stop.
pub(super) fn require_free(http_port: u16) -> Result<(), String> {
    let deadline = Instant::now() + PORT_TIMEOUT;
    while let Err(error) = TcpListener::bind(("127.0.0.1", http_port)) {
        if Instant::now() >= deadline {
            return Err(format!(
                "127.0.0.1:{http_port}: {error}; stop the other demo or node, or choose other ports with --http-port, --port, --ws-port and --cluster-port"
            ));
        }
        std::thread::sleep(Duration::from_millis(100));
    }
    Ok(())
}

impl DemoNodes {
    /// Starts `count` nodes with their data below `data_dir`.
    pub(super) fn start(
        count: u16,
        data_dir: &Path,
        ports: Ports,
        region: &str,
    ) -> Result<DemoNodes, String> {
        let program = std::env::current_exe().map_err(|error| error.to_string())?;
        let address = |at: u16| format!("127.0.0.1:{}", ports.cluster + at);
        let seeds: Vec<String> = (0..count).map(address).collect();
        let page = |at: u16| format!("http://127.0.0.1:{}", ports.http + at);
        let pages: Vec<String> = (0..count).map(page).collect();
        let mut nodes = Vec::new();
        for at in 0..count {
            let folder = data_dir.join(format!("node-{}", at + 1));
            let failed = |error: std::io::Error| format!("{}: {error}", folder.display());
            std::fs::create_dir_all(&folder).map_err(failed)?;
            let log = File::create(folder.join("log")).map_err(failed)?;
            let map = folder.join("helsinki.pmtiles");
            std::fs::write(&map, MAP).map_err(failed)?;
            let on = |port: u16| format!("127.0.0.1:{}", port + at);
            let mut command = Command::new(&program);
            command
                .args(["serve", "--until-stdin-ends"])
                .env("MERIDIAN__NODE__ID", (at + 1).to_string())
                .env("MERIDIAN__NODE__DATA_DIR", folder.join("data"))
                .envs(region_settings(region))
                .env("MERIDIAN__LISTENERS__TCP__BIND", on(ports.mqtt))
                .env("MERIDIAN__LISTENERS__WS__BIND", on(ports.ws))
                .env("MERIDIAN__LISTENERS__HTTP__BIND", on(ports.http))
                .env("MERIDIAN__DASHBOARD__NODES", pages.join(","))
                .env("MERIDIAN__DASHBOARD__CUSTOMER_URL", page(at))
                .env("MERIDIAN__DASHBOARD__DEMO", "true")
                // The blocks of the town are short, and a trail must not cut through them.
                .env("MERIDIAN__GEO__MIN_DISTANCE", "10m")
                // A trip then begins and ends within the small fence of a customer.
                .env("MERIDIAN__GEO__STOP_DISTANCE", "15m")
                .env("MERIDIAN__GEO__STOP_AFTER", "2m")
                // The vehicles race with `--speed`.
                .env("MERIDIAN__GEO__MAX_SPEED", "off")
                .env("MERIDIAN__SINKS__EVENTS__TYPE", "file")
                .env(
                    "MERIDIAN__SINKS__EVENTS__PATH",
                    folder.join("events.ndjson"),
                );
            if count > 1 {
                command
                    .env("MERIDIAN__CLUSTER__NAME", "demo")
                    .env("MERIDIAN__CLUSTER__BIND", address(at))
                    .env("MERIDIAN__CLUSTER__SEEDS", seeds.join(","))
                    .env("MERIDIAN__CLUSTER__BOOTSTRAP", &seeds[0]);
            }
            if !has_own_map() {
                command.env("MERIDIAN__DASHBOARD__MAP", map);
            }
            command
                .stdin(Stdio::piped())
                .stdout(log.try_clone().map_err(failed)?)
                .stderr(log)
                // Ctrl-C must only reach this process, which stops the nodes one after the other.
                .process_group(0);
            nodes.push(DemoNode {
                child: spawn(&mut command, &folder)?,
                command,
                restart_at: None,
                api: ApiArgs::at(format!("http://{}", on(ports.http))),
                folder,
            });
        }
        Ok(DemoNodes { nodes })
    }

    /// Waits until every node serves.
    pub(super) async fn wait_until_ready(&mut self) -> Result<(), String> {
        let deadline = Instant::now() + READY_TIMEOUT;
        loop {
            let mut waiting = 0;
            for node in &mut self.nodes {
                if let Some(status) = node.child.try_wait().map_err(|error| error.to_string())? {
                    return Err(node.error_with_log(&format!("ended with {status}")));
                }
                let ready = tokio::task::block_in_place(|| node.api.is_ready());
                waiting += usize::from(!ready);
            }
            if waiting == 0 {
                return Ok(());
            }
            if Instant::now() > deadline {
                let all = self.nodes.len();
                return Err(format!(
                    "not ready after {READY_TIMEOUT:?}: {waiting} of {all} nodes; see their logs"
                ));
            }
            tokio::time::sleep(Duration::from_millis(100)).await;
        }
    }

    /// Kills the nodes that `requests` names, and starts them again. Fails when no node is left.
    pub(super) async fn supervise(&mut self, mut requests: Receiver<usize>) -> CommandResult {
        while self.running() > 0 {
            tokio::select! {
                Some(node) = requests.recv() => match self.kill(node) {
                    Ok(()) => print_stdout!("\nkilled node {node}; it starts again in {RESTART_DELAY:?}"),
                    Err(reason) => print_stdout!("\ndid not kill node {node}: {reason}"),
                },
                () = tokio::time::sleep(CHECK_INTERVAL) => {}
            }
            for node in &mut self.nodes {
                if node
                    .restart_at
                    .take_if(|at| *at <= Instant::now())
                    .is_some()
                {
                    node.child = spawn(&mut node.command, &node.folder)?;
                }
            }
        }
        Err(self.nodes[0].error_with_log("has ended, and so have all other nodes"))
    }

    fn kill(&mut self, number: usize) -> CommandResult {
        if self.running() < self.nodes.len().max(3) {
            return Err("the demo needs at least three nodes for that, and all must run".into());
        }
        let node = number.checked_sub(1).and_then(|at| self.nodes.get_mut(at));
        let node = node.ok_or("the demo has no such node")?;
        let ended = node.child.kill().and_then(|()| node.child.wait());
        ended.map_err(|error| error.to_string())?;
        node.restart_at = Some(Instant::now() + RESTART_DELAY);
        Ok(())
    }

    fn running(&mut self) -> usize {
        let states = self.nodes.iter_mut().map(|node| node.child.try_wait());
        states.filter(|state| matches!(state, Ok(None))).count()
    }

    /// Stops the nodes one after the other, each with time to hand over.
    pub(super) async fn stop(&mut self) {
        for node in &mut self.nodes {
            drop(node.child.stdin.take());
            let deadline = Instant::now() + STOP_TIMEOUT;
            while node.child.try_wait().is_ok_and(|status| status.is_none()) {
                if Instant::now() > deadline {
                    // The time limit is over; the node's log survives a kill as well.
                    let _gone = node.child.kill();
                }
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
    }
}

/// Whether the environment, which the nodes inherit, names other streets.
fn has_own_map() -> bool {
    let keys = ["MERIDIAN__DASHBOARD__MAP", "MERIDIAN__DASHBOARD__TILES"];
    keys.iter().any(|key| std::env::var_os(key).is_some())
}

fn spawn(command: &mut Command, folder: &Path) -> Result<Child, String> {
    let failed = |error| format!("could not start {}: {error}", folder.display());
    let child = command.spawn().map_err(failed)?;
    std::fs::write(folder.join("pid"), format!("{}\n", child.id())).map_err(failed)?;
    Ok(child)
}

/// The options of a client of the node with this MQTT port.
pub(super) fn client_options(client_id: String, port: u16) -> ConnectOptions {
    ConnectOptions {
        host: "127.0.0.1".into(),
        port,
        source: None,
        tls: None,
        websocket: false,
        version: Version::V5,
        client_id,
        clean_start: true,
        session_expiry_s: 0,
        keep_alive_s: 60,
        username: None,
        password: None,
        will: None,
        debug: false,
    }
}

impl DemoNode {
    fn error_with_log(&self, event: &str) -> String {
        let log = self.folder.join("log");
        let text = std::fs::read_to_string(&log).unwrap_or_default();
        let last: Vec<&str> = text.lines().rev().take(3).collect();
        let last: Vec<&str> = last.into_iter().rev().collect();
        format!("{} {event}:\n{}", self.folder.display(), last.join("\n"))
    }
}
