//! A PostgreSQL server with a new cluster in a temporary folder, on a free loopback port.
#![allow(
    unreachable_pub,
    dead_code,
    reason = "shared by several test binaries, each of which uses a part"
)]

use std::fs::File;
use std::os::unix::fs::{MetadataExt as _, chown};
use std::os::unix::process::CommandExt as _;
use std::path::{Path, PathBuf};
use std::process::{Child, Command, Stdio};
use std::time::{Duration, Instant};

use super::process::{alive, free_port, signal};

/// A PostgreSQL server. It is ended by its pid when this value is dropped.
pub struct Postgres {
    folder: tempfile::TempDir,
    /// The folder with the programs of the server.
    programs: PathBuf,
    pub port: u16,
    options: Vec<String>,
    child: Option<Child>,
}

impl Postgres {
    /// Starts a server with a new cluster.
    pub fn start() -> Self {
        let mut postgres = Self::prepare();
        postgres.run();
        postgres
    }

    /// Starts a server whose database has TimescaleDB and PostGIS.
    pub fn with_extensions() -> Self {
        let mut postgres = Self::prepare_with(timescaledb_programs());
        postgres.option("shared_preload_libraries=timescaledb");
        postgres.option("timescaledb.telemetry_level=off");
        postgres.run();
        postgres.query("create extension timescaledb; create extension postgis");
        postgres
    }

    pub fn has_extensions(&self) -> bool {
        self.options
            .iter()
            .any(|option| option.contains("timescaledb"))
    }

    /// Prepares a server without starting it. Each of its `options` is passed to the server with
    /// `-c`.
    pub fn prepare() -> Self {
        Self::prepare_with(system_programs())
    }

    fn prepare_with(programs: PathBuf) -> Self {
        let folder = tempfile::tempdir().unwrap();
        if let Some((uid, gid)) = other_user() {
            chown(folder.path(), Some(uid), Some(gid)).unwrap();
        }
        let postgres = Postgres {
            folder,
            programs,
            port: free_port(),
            options: Vec::new(),
            child: None,
        };
        let copied = Command::new("cp")
            .arg("--archive")
            .arg(postgres.empty_cluster())
            .arg(postgres.folder.path().join("data"))
            .output()
            .unwrap();
        assert!(copied.status.success(), "cp: {copied:?}");
        postgres
    }

    /// Returns a data folder that all tests copy, because `initdb` takes a second.
    fn empty_cluster(&self) -> PathBuf {
        let program = std::fs::metadata(self.programs.join("initdb")).unwrap();
        let owner = std::fs::metadata(self.folder.path()).unwrap().uid();
        let name = format!(
            "meridian-initdb-{}-{}-{owner}",
            program.ino(),
            program.ctime()
        );
        let folder = std::env::temp_dir().join(name);
        // The lock is held until the folder is complete.
        let lock = File::create(folder.with_extension("lock")).unwrap();
        lock.lock().unwrap();
        if !folder.exists() {
            let done = self
                .command("initdb")
                .args(["--username=meridian", "--auth=trust", "--no-sync"])
                .args(["--no-instructions", "--encoding=UTF8", "--locale=C.UTF-8"])
                .output()
                .unwrap();
            assert!(done.status.success(), "initdb: {done:?}");
            std::fs::rename(self.folder.path().join("data"), &folder).unwrap();
        }
        folder
    }

    pub fn option(&mut self, option: &str) {
        self.options.push(option.to_owned());
    }

    /// Writes a file that the server can read and owns.
    pub fn put(&self, name: &str, text: &str) -> PathBuf {
        use std::os::unix::fs::PermissionsExt as _;
        let path = self.folder.path().join(name);
        std::fs::write(&path, text).unwrap();
        std::fs::set_permissions(&path, std::fs::Permissions::from_mode(0o600)).unwrap();
        if let Some((uid, gid)) = other_user() {
            chown(&path, Some(uid), Some(gid)).unwrap();
        }
        path
    }

    /// Starts the server with its existing data, and waits until it answers.
    pub fn run(&mut self) {
        assert!(self.child.is_none(), "it runs already");
        let log = File::options()
            .create(true)
            .append(true)
            .open(self.folder.path().join("log"))
            .unwrap();
        let mut command = self.command("postgres");
        let port = format!("port={}", self.port);
        let sockets = format!("unix_socket_directories={}", self.folder.path().display());
        for option in [
            "listen_addresses=127.0.0.1",
            &port,
            &sockets,
            // The writes of a killed process stay in the system's cache. Only a power failure would
            // require fsync.
            "fsync=off",
            "shared_buffers=16MB",
            // Otherwise a killed server leaves files in /dev/shm.
            "dynamic_shared_memory_type=mmap",
        ]
        .into_iter()
        .chain(self.options.iter().map(String::as_str))
        {
            command.args(["-c", option]);
        }
        let child = command.stdout(log.try_clone().unwrap()).stderr(log).spawn();
        self.child = Some(child.unwrap());
        let deadline = Instant::now() + Duration::from_secs(60);
        while self.psql("postgres", "select 1").is_err() {
            assert!(Instant::now() < deadline, "no answer: {}", self.log());
            std::thread::sleep(Duration::from_millis(50));
        }
        let there = "select count(*) from pg_database where datname = 'meridian'";
        if self.psql("postgres", there).unwrap() == "0" {
            self.psql("postgres", "create database meridian").unwrap();
        }
    }

    pub fn url(&self) -> String {
        format!("postgres://meridian@127.0.0.1:{}/meridian", self.port)
    }

    pub fn log(&self) -> String {
        std::fs::read_to_string(self.folder.path().join("log")).unwrap_or_default()
    }

    /// Returns the output of `psql`: one row on each line, with columns separated by `|`.
    pub fn query(&self, sql: &str) -> String {
        Self::query_at(self.port, sql)
    }

    /// Same as [`Postgres::query`], through another port, such as that of a pooler.
    pub fn query_at(port: u16, sql: &str) -> String {
        let result = psql(port, "meridian", sql);
        result.unwrap_or_else(|error| panic!("{sql}: {error}"))
    }

    pub fn count(&self, table: &str) -> u64 {
        self.query(&format!("select count(*) from {table}"))
            .parse()
            .unwrap()
    }

    fn psql(&self, database: &str, sql: &str) -> Result<String, String> {
        psql(self.port, database, sql)
    }

    /// Kills the server and all its processes with `kill -9`. Committed data is still there after
    /// the next [`Postgres::run`].
    pub fn kill(&mut self) {
        let pids = self.pids();
        signal("KILL", &pids);
        if let Some(mut child) = self.child.take() {
            child.wait().unwrap();
        }
        // The backends are not child processes of the test. Wait for their end, because the next
        // server requires it.
        let deadline = Instant::now() + Duration::from_secs(20);
        while pids.iter().any(|pid| alive(*pid)) {
            assert!(Instant::now() < deadline, "a backend does not end");
            std::thread::sleep(Duration::from_millis(10));
        }
    }

    /// Suspends the server's processes: their connections stay open, but they do not answer.
    pub fn freeze(&self) {
        signal("STOP", &self.pids());
    }

    pub fn thaw(&self) {
        signal("CONT", &self.pids());
    }

    /// Returns the pid of the postmaster, followed by those of its children.
    fn pids(&self) -> Vec<u32> {
        let Some(child) = &self.child else {
            return Vec::new();
        };
        let pid = child.id();
        let children = std::fs::read_to_string(format!("/proc/{pid}/task/{pid}/children"));
        let children = children.unwrap_or_default();
        let children = children.split_whitespace().map(|pid| pid.parse().unwrap());
        std::iter::once(pid).chain(children).collect()
    }

    fn command(&self, name: &str) -> Command {
        let mut command = Command::new(self.programs.join(name));
        command
            .arg("-D")
            .arg(self.folder.path().join("data"))
            .current_dir(self.folder.path())
            .stdin(Stdio::null());
        if let Some((uid, gid)) = other_user() {
            command.uid(uid).gid(gid);
        }
        command
    }
}

impl Drop for Postgres {
    fn drop(&mut self) {
        self.kill();
    }
}

fn psql(port: u16, database: &str, sql: &str) -> Result<String, String> {
    let done = Command::new(system_programs().join("psql"))
        .args(["-h", "127.0.0.1", "-U", "meridian", "-d", database, "-At"])
        .args(["-p", &port.to_string(), "-v", "ON_ERROR_STOP=1"])
        .args(["-X", "-q", "-c", sql])
        .env("PGSSLMODE", "prefer")
        .env("PGCONNECT_TIMEOUT", "5")
        .output()
        .unwrap();
    if done.status.success() {
        Ok(String::from_utf8(done.stdout)
            .unwrap()
            .trim_end()
            .to_owned())
    } else {
        Err(String::from_utf8_lossy(&done.stderr).into_owned())
    }
}

/// Returns the user and group for the server, because PostgreSQL refuses to run as root. Debian's
/// package creates this user.
pub fn other_user() -> Option<(u32, u32)> {
    let id = |arguments: &[&str]| {
        let done = Command::new("id").args(arguments).output().unwrap();
        assert!(
            done.status.success(),
            "there is no user postgres: run scripts/setup --tests"
        );
        String::from_utf8(done.stdout)
            .unwrap()
            .trim()
            .parse::<u32>()
            .unwrap()
    };
    (id(&["-u"]) == 0).then(|| (id(&["-u", "postgres"]), id(&["-g", "postgres"])))
}

/// Returns the program folder that `MERIDIAN_TIMESCALEDB` names, or else that of
/// `scripts/setup-timescaledb`.
fn timescaledb_programs() -> PathBuf {
    let variable = |name: &str| std::env::var_os(name).map(PathBuf::from);
    let folder = variable("MERIDIAN_TIMESCALEDB").unwrap_or_else(|| {
        let cache =
            variable("XDG_CACHE_HOME").unwrap_or_else(|| variable("HOME").unwrap().join(".cache"));
        cache.join("meridian/timescaledb")
    });
    // The user of the server may be unable to read the folder of the link.
    folder
        .canonicalize()
        .expect("TimescaleDB is missing: run scripts/setup --tests")
}

/// Returns the program folder of the system's PostgreSQL. Debian installs the programs by version,
/// outside the search path; the newest version is used.
fn system_programs() -> PathBuf {
    let mut versions: Vec<PathBuf> = std::fs::read_dir("/usr/lib/postgresql")
        .into_iter()
        .flatten()
        .map(|version| version.unwrap().path())
        .collect();
    let number = |path: &Path| {
        let name = path
            .file_name()
            .map(|name| name.to_string_lossy().into_owned());
        name.and_then(|name| name.parse::<u32>().ok()).unwrap_or(0)
    };
    versions.sort_by_key(|path| number(path));
    let newest = versions
        .pop()
        .expect("PostgreSQL is missing: run scripts/setup --tests");
    newest.join("bin")
}
