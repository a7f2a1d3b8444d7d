//! A real broker process.

use std::ffi::OsString;
use std::fs::File;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use meridian_chaos_tests::shim::{Faults, Shim, Slot};
use serde_json::Value;

use super::polling::becomes_true;
use super::{free_port, testdata};

/// `meridian serve` in a folder of its own, on free ports of loopback. Killed when dropped.
pub struct Broker {
    pub folder: tempfile::TempDir,
    pub mqtt: u16,
    pub http: u16,
    child: Child,
    /// Further environment variables of the process.
    environment: Environment,
}

type Environment = Vec<(&'static str, OsString)>;

impl Broker {
    /// `more` is added to the configuration.
    pub fn start(more: &str) -> Broker {
        let folder = tempfile::tempdir().unwrap();
        let (mqtt, http) = (free_port(), free_port());
        let config = format!(
            "[node]\ndata_dir = {data:?}\n[listeners.tcp]\nbind = \"127.0.0.1:{mqtt}\"\n\
             [listeners.http]\nbind = \"127.0.0.1:{http}\"\n{more}",
            data = folder.path().join("data"),
        );
        let broker = Broker::configured(folder, &config, mqtt, http);
        broker.wait_until_ready();
        broker
    }

    /// Starts on the data directory that a release wrote, with its configuration. Both are in
    /// `stored`; see `testdata/released`.
    pub fn start_on(stored: &Path) -> Broker {
        let folder = tempfile::tempdir().unwrap();
        let unpacked = Command::new("tar")
            .args(["--no-same-owner", "-xJf"])
            .arg(stored.join("data.tar.xz"))
            .arg("-C")
            .arg(folder.path())
            .status()
            .unwrap();
        assert!(unpacked.success());
        std::fs::rename(folder.path().join("data"), folder.path().join("d")).unwrap();
        let config = std::fs::read_to_string(stored.join("node.toml")).unwrap();
        let mut config = config.replace("@DIR@", folder.path().to_str().unwrap());
        let (mqtt, http) = (free_port(), free_port());
        // The stored ports follow each other, beginning with that for MQTT.
        let port = |address: &str| address.split('"').next()?.parse::<u16>().ok();
        let stored_ports = config.split("127.0.0.1:").filter_map(port);
        let first = stored_ports.min().expect("the port for MQTT");
        let ports = [mqtt, http, free_port(), free_port()];
        for (old, new) in (first..).zip(ports) {
            config = config.replace(&format!(":{old}\""), &format!(":{new}\""));
        }
        // The mail of stored alert rules must not reach a server of this machine.
        let config = config.replace("\nport = 9\n", &format!("\nport = {}\n", free_port()));
        let environment = clock_of_data(folder.path());
        let broker = Broker::with_environment(folder, &config, (mqtt, http), environment);
        broker.wait_until_ready();
        broker
    }

    /// The same in a process that may open no more than `files_max` files.
    pub fn start_with_files(files_max: u32, more: &str) -> Broker {
        let mut broker = Broker::start(more);
        broker.terminate();
        broker.wait_until_stopped();
        let limited = format!("ulimit -n {files_max}; exec \"$0\" \"$@\"");
        let mut shell = Command::new("sh");
        shell.args(["-c", &limited, env!("CARGO_BIN_EXE_meridian")]);
        broker.child = serve(shell, broker.folder.path());
        broker.wait_until_ready();
        broker
    }

    /// The same on an empty volume of this size. Also returns the path of that volume for other
    /// processes. `None` if this system permits no mount namespaces.
    #[allow(clippy::print_stdout, reason = "says that the test was skipped")]
    pub fn start_on_volume(megabytes: u32, more: &str) -> Option<(Broker, PathBuf)> {
        let in_namespace = |script: &str| {
            let mut unshare = Command::new("unshare");
            unshare.args(["--map-root-user", "--mount", "sh", "-c", script]);
            unshare
        };
        if !in_namespace("true").status().unwrap().success() {
            println!("SKIPPED: this system permits no mount namespaces");
            return None;
        }
        let mut broker = Broker::start(more);
        broker.kill();
        let data = broker.folder.path().join("data");
        let mount = format!("mount -t tmpfs -o size={megabytes}m tmpfs \"$0\" && exec \"$@\"");
        let mut shell = in_namespace(&mount);
        shell.arg(&data).arg(env!("CARGO_BIN_EXE_meridian"));
        broker.child = serve(shell, broker.folder.path());
        broker.wait_until_ready();
        let volume = format!("/proc/{}/root{}", broker.process_id(), data.display());
        Some((broker, volume.into()))
    }

    /// Node `id` of a cluster that the nodes of `addresses` found. Does not wait for it.
    pub fn start_node(id: usize, addresses: &[String], more: &str) -> Broker {
        Broker::start_at(&addresses[id - 1], id, "", addresses, more)
    }

    /// Node `id`, which is missing in the configuration of the other nodes. Does not wait for it.
    pub fn join(id: usize, seeds: &[String], more: &str) -> Broker {
        Broker::start_at(&format!("127.0.0.1:{}", free_port()), id, "", seeds, more)
    }

    /// The same for a node of the site that stands by.
    pub fn join_standby(id: usize, seeds: &[String], more: &str) -> Broker {
        let own = format!("127.0.0.1:{}", free_port());
        Broker::start_at(&own, id, "standby = true\n", seeds, more)
    }

    /// The witness of a cluster, at `address`.
    pub fn witness(address: &str) -> Broker {
        let witness = Broker::start_at(address, 1, "witness = true\n", &[address.to_owned()], "");
        witness.wait_until_ready();
        witness
    }

    /// The address at which other nodes reach this one.
    pub fn address(&self) -> String {
        let config = std::fs::read_to_string(self.folder.path().join("meridian.toml")).unwrap();
        let (_, cluster) = config.split_once("[cluster]").unwrap();
        let bind = cluster
            .lines()
            .find_map(|line| line.strip_prefix("bind = "));
        bind.unwrap().trim_matches('"').to_owned()
    }

    /// `node` is added to the section `node` of the configuration.
    pub(super) fn start_at(
        own: &str,
        id: usize,
        node: &str,
        addresses: &[String],
        more: &str,
    ) -> Broker {
        let folder = tempfile::tempdir().unwrap();
        let (mqtt, http) = (free_port(), free_port());
        let config = format!(
            "[node]\nid = {id}\ndata_dir = {data:?}\n{node}[listeners.tcp]\nbind = \"127.0.0.1:{mqtt}\"\n\
             [listeners.http]\nbind = \"127.0.0.1:{http}\"\n[cluster]\nname = \"test\"\nbind = {own:?}\n\
             seeds = {addresses:?}\nbootstrap = [{first:?}]\n{more}",
            data = folder.path().join("data"),
            first = addresses[0],
        );
        Broker::configured(folder, &config, mqtt, http)
    }

    /// Starts a node with this configuration. Does not wait for it.
    fn configured(folder: tempfile::TempDir, config: &str, mqtt: u16, http: u16) -> Broker {
        Broker::with_environment(folder, config, (mqtt, http), Vec::new())
    }

    fn with_environment(
        folder: tempfile::TempDir,
        config: &str,
        (mqtt, http): (u16, u16),
        environment: Environment,
    ) -> Broker {
        std::fs::write(folder.path().join("meridian.toml"), config).unwrap();
        let child = spawn(folder.path(), &environment);
        Broker {
            folder,
            mqtt,
            http,
            child,
            environment,
        }
    }

    /// `kill -9`.
    pub fn kill(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
    }

    /// Starts again on the same data. Does not wait for the node.
    pub fn restart(&mut self) {
        self.child = spawn(self.folder.path(), &self.environment);
    }

    /// Starts the node again below the library that injects faults. Returns their controls.
    pub fn restart_with_faults(&mut self) -> Faults {
        let folder = self.folder.path();
        let faults = Faults::new(&Shim::build().unwrap(), folder, &folder.join("data")).unwrap();
        faults.reset().unwrap();
        self.environment = faults.environment();
        self.kill_and_restart();
        faults
    }

    /// Starts again on the same data with `program`, with its log on `stderr`. Does not wait for
    /// the node.
    pub fn restart_logging_to(&mut self, mut program: Command, stderr: impl Into<Stdio>) {
        program.stderr(stderr);
        self.child = serve_in(program, self.folder.path());
    }

    /// SIGSTOP, or SIGCONT.
    pub fn pause(&self, pause: bool) {
        let id = rustix::process::Pid::from_child(&self.child);
        let signal = if pause {
            rustix::process::Signal::STOP
        } else {
            rustix::process::Signal::CONT
        };
        rustix::process::kill_process(id, signal).unwrap();
    }

    pub fn post(&self, path: &str) -> u16 {
        let response = ureq::post(self.api(path))
            .config()
            .http_status_as_error(false)
            .build()
            .send_empty()
            .unwrap();
        response.status().as_u16()
    }

    /// Has all watched files read again. Returns the result of each.
    pub fn reload(&self) -> Value {
        let mut response = ureq::post(self.api("reload")).send_empty().unwrap();
        let text = response.body_mut().read_to_string().unwrap();
        serde_json::from_str(&text).unwrap()
    }

    pub fn wait_until_ready(&self) {
        let readiness = format!("http://127.0.0.1:{}/readyz", self.http);
        self.until("the broker to be ready", || {
            ureq::get(&readiness).call().is_ok()
        });
    }

    /// Waits until `is_so` returns true.
    pub fn until(&self, what: &str, is_so: impl Fn() -> bool) {
        assert!(
            becomes_true(Duration::from_secs(60), is_so),
            "waited in vain for {what}: {}",
            self.log()
        );
    }

    pub fn metrics(&self) -> String {
        let mut answer = ureq::get(format!("http://127.0.0.1:{}/metrics", self.http))
            .call()
            .unwrap();
        answer.body_mut().read_to_string().unwrap()
    }

    /// The entries of all logs, as this node has applied them.
    pub fn log_entries(&self) -> f64 {
        let metrics = self.metrics();
        let of_shards = metrics.lines().filter_map(|line| {
            let of_shard = line.strip_prefix("meridian_raft_applied_index{")?;
            of_shard.rsplit_once(' ')?.1.parse::<f64>().ok()
        });
        of_shards.sum()
    }

    pub fn process_id(&self) -> u32 {
        self.child.id()
    }

    /// The file `name` of the process below `/proc`.
    pub fn process(&self, name: &str) -> String {
        std::fs::read_to_string(format!("/proc/{}/{name}", self.child.id())).unwrap()
    }

    /// Resident memory, bytes.
    pub fn resident(&self) -> u64 {
        let status = self.process("status");
        let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:"));
        let kilobytes = line.unwrap().trim().trim_end_matches(" kB");
        1024 * kilobytes.parse::<u64>().unwrap()
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    /// Sends a signal by its name.
    pub fn signal(&self, name: &str) {
        let sent = Command::new("kill")
            .args([&format!("-{name}"), &self.child.id().to_string()])
            .status()
            .unwrap();
        assert!(sent.success());
    }

    /// Waits for the process to end by itself.
    pub fn wait_for_end(&mut self, wait: Duration) -> Option<i32> {
        let deadline = Instant::now() + wait;
        while Instant::now() < deadline {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status.code();
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        None
    }

    /// `kill -9`, and start again on the same data.
    pub fn kill_and_restart(&mut self) {
        self.child.kill().unwrap();
        self.child.wait().unwrap();
        self.child = spawn(self.folder.path(), &self.environment);
        self.wait_until_ready();
    }

    /// SIGTERM.
    pub fn terminate(&self) {
        let id = rustix::process::Pid::from_child(&self.child);
        rustix::process::kill_process(id, rustix::process::Signal::TERM).unwrap();
    }

    /// Waits for the process to end.
    pub fn wait_until_stopped(&mut self) -> std::process::ExitStatus {
        let deadline = Instant::now() + Duration::from_secs(60);
        while Instant::now() < deadline {
            if let Some(status) = self.child.try_wait().unwrap() {
                return status;
            }
            std::thread::sleep(Duration::from_millis(20));
        }
        panic!("the broker did not stop in time: {}", self.log());
    }

    pub fn api(&self, path: &str) -> String {
        format!("http://127.0.0.1:{}/api/v1/{path}", self.http)
    }

    pub fn get(&self, path: &str) -> Value {
        let text = ureq::get(self.api(path))
            .call()
            .unwrap()
            .body_mut()
            .with_config()
            .limit(1 << 30)
            .read_to_string()
            .unwrap();
        serde_json::from_str(&text).unwrap()
    }

    /// Puts all fences of the named files, as one collection.
    pub fn put_fences(&self, files: &[&str]) {
        let mut features = Vec::new();
        for file in files {
            let text =
                std::fs::read_to_string(testdata().join("fences").join(format!("{file}.geojson")))
                    .unwrap();
            let collection: Value = serde_json::from_str(&text).unwrap();
            features.extend(collection["features"].as_array().unwrap().iter().cloned());
        }
        let body =
            serde_json::json!({ "type": "FeatureCollection", "features": features }).to_string();
        let mut response = ureq::put(self.api("fences"))
            .config()
            .http_status_as_error(false)
            .build()
            .header("Content-Type", "application/json")
            .send(body)
            .unwrap();
        assert!(
            response.status().is_success(),
            "{}",
            response.body_mut().read_to_string().unwrap()
        );
    }
}

impl Drop for Broker {
    fn drop(&mut self) {
        let _already_gone = self.child.kill();
        let _reaped = self.child.wait();
    }
}

/// Sets the clock of a node back to shortly after the data in `folder` were written. Otherwise
/// their sessions and their history would expire as the data grow older.
fn clock_of_data(folder: &Path) -> Environment {
    let written = folder.join("d").metadata().unwrap().modified().unwrap();
    let age = (written + Duration::from_secs(600)).elapsed().unwrap();
    let no_disk_faults = folder.join("unused");
    let faults = Faults::new(&Shim::build().unwrap(), folder, &no_disk_faults).unwrap();
    faults.reset().unwrap();
    let age_ms = i64::try_from(age.as_millis()).unwrap();
    faults.set(Slot::ClockMs, -age_ms).unwrap();
    faults.environment()
}

fn spawn(folder: &Path, environment: &Environment) -> Child {
    let mut program = Command::new(env!("CARGO_BIN_EXE_meridian"));
    program.envs(environment.iter().cloned());
    serve(program, folder)
}

fn serve(mut program: Command, folder: &Path) -> Child {
    let log = File::options()
        .create(true)
        .append(true)
        .open(folder.join("log"))
        .unwrap();
    program.stderr(log);
    serve_in(program, folder)
}

fn serve_in(mut program: Command, folder: &Path) -> Child {
    program
        .args(["serve", "-c"])
        .arg(folder.join("meridian.toml"))
        .stdin(Stdio::null())
        .stdout(Stdio::null())
        .spawn()
        .unwrap()
}
