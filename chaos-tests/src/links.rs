//! Nodes in separate network namespaces, with links that can be cut in one direction or both.
//!
//! The campaign runs itself again in a new network and mount namespace ([`enter`]). It therefore
//! does not touch the machine's network, and leaves nothing behind, however it ends. Inside, each
//! node has a namespace with one interface. A bridge joins them, and the clients, which are on the
//! bridge itself, reach every node at any time. A cut sets a wrong hardware address for the other
//! node. Its packets are lost without an error, as with a broken cable.

use std::net::{Ipv4Addr, SocketAddr};
use std::os::unix::process::CommandExt as _;
use std::process::Command;

use crate::authority::Authority;

/// Environment variable that is set in the inner run.
const INSIDE: &str = "MERIDIAN_CHAOS_INSIDE";
/// A hardware address that no interface has (locally administered).
const NOBODY: &str = "02:00:00:00:ff:ff";

/// Replaces this process with one in new namespaces, with the same arguments. Returns only in that
/// inner run.
///
/// # Errors
/// If the system does not permit it, or a tool is missing.
pub fn enter() -> Result<(), String> {
    if std::env::var_os(INSIDE).is_some() {
        run("mount", &["-t", "tmpfs", "meridian-chaos", "/run"])?;
        run("ip", &["link", "set", "lo", "up"])?;
        return Ok(());
    }
    let mut unshare = Command::new("unshare");
    unshare.args(["--net", "--mount"]);
    if !rustix::process::geteuid().is_root() {
        unshare.args(["--user", "--map-root-user"]);
    }
    let program = std::env::current_exe().map_err(|error| error.to_string())?;
    let error = unshare
        .arg("--")
        .arg(program)
        .args(std::env::args_os().skip(1))
        .env(INSIDE, "1")
        .exec();
    Err(format!("unshare (of util-linux): {error}"))
}

/// The bridge, the nodes' namespaces, and the authority for their certificates.
#[derive(Debug)]
pub struct Network {
    /// The authority for their certificates.
    pub authority: Authority,
    /// Names of the namespaces that were created.
    joined: Vec<String>,
}

impl Drop for Network {
    /// Frees the names for the next campaign of the same run.
    fn drop(&mut self) {
        let _gone = run("ip", &["link", "delete", "bridge"]);
        for name in &self.joined {
            let _gone = run("ip", &["netns", "delete", name]);
        }
    }
}

impl Network {
    /// Creates the bridge, with only the clients on it.
    ///
    /// # Errors
    /// If the system does not permit it.
    pub fn new() -> Result<Self, String> {
        run("ip", &["link", "add", "bridge", "type", "bridge"])?;
        run("ip", &["address", "add", "10.77.0.254/24", "dev", "bridge"])?;
        run("ip", &["link", "set", "bridge", "up"])?;
        Ok(Network {
            authority: Authority::new()?,
            joined: Vec::new(),
        })
    }

    /// Creates a namespace for node `at`, linked to all others.
    ///
    /// # Errors
    /// If the system does not permit it.
    pub fn join(&mut self, at: usize) -> Result<(), String> {
        let (name, port) = (self.namespace(at), format!("port-{}", at + 1));
        let address = format!("{}/24", self.address(at));
        run("ip", &["netns", "add", &name])?;
        self.joined.push(name.clone());
        let pair = ["type", "veth", "peer", "name", "eth0", "netns", &name];
        run("ip", &[&["link", "add", &port][..], &pair].concat())?;
        run("ip", &["link", "set", &port, "master", "bridge", "up"])?;
        run(
            "ip",
            &["-n", &name, "address", "add", &address, "dev", "eth0"],
        )?;
        run("ip", &["-n", &name, "link", "set", "eth0", "up"])?;
        run("ip", &["-n", &name, "link", "set", "lo", "up"])
    }

    /// The namespace of node `at`.
    #[must_use]
    pub fn namespace(&self, at: usize) -> String {
        format!("node-{}", at + 1)
    }

    /// The address of node `at`.
    #[must_use]
    pub fn address(&self, at: usize) -> Ipv4Addr {
        Ipv4Addr::new(10, 77, 0, u8::try_from(at + 1).unwrap_or(253))
    }

    /// Drops all packets from node `from` to node `to` from now on.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn cut(&self, from: usize, to: usize) -> Result<(), String> {
        let (name, address) = (self.namespace(from), self.address(to).to_string());
        let nobody = ["lladdr", NOBODY, "dev", "eth0", "nud", "permanent"];
        run(
            "ip",
            &[
                &["-n", &name, "neighbour", "replace", &address][..],
                &nobody,
            ]
            .concat(),
        )
    }

    /// Restores the link from node `from` to node `to`.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn restore(&self, from: usize, to: usize) -> Result<(), String> {
        let (name, address) = (self.namespace(from), self.address(to).to_string());
        run(
            "ip",
            &["-n", &name, "neighbour", "delete", &address, "dev", "eth0"],
        )
    }

    /// Closes or opens the way from node `from` to the port `to`, as a firewall does. Connections
    /// in the other direction are not affected.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn close_port(&self, from: usize, to: SocketAddr, closed: bool) -> Result<(), String> {
        let (name, ip, port) = (
            self.namespace(from),
            to.ip().to_string(),
            to.port().to_string(),
        );
        let change = ["-n", &name, "rule", if closed { "add" } else { "delete" }];
        let rule = ["to", &ip, "ipproto", "tcp", "dport", &port, "blackhole"];
        run("ip", &[&change[..], &rule].concat())
    }

    /// Cuts or restores all links between node `alone` and the `others`, in both directions.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub fn isolate(&self, alone: usize, others: &[usize], cut: bool) -> Result<(), String> {
        let change = if cut { Self::cut } else { Self::restore };
        others.iter().filter(|at| **at != alone).try_for_each(|at| {
            change(self, alone, *at)?;
            change(self, *at, alone)
        })
    }
}

pub(crate) fn run(program: &str, arguments: &[&str]) -> Result<(), String> {
    let output = Command::new(program).args(arguments).output();
    let output = output.map_err(|error| format!("{program}: {error}"))?;
    if output.status.success() {
        return Ok(());
    }
    let stderr = String::from_utf8_lossy(&output.stderr);
    Err(format!(
        "{program} {}: {}",
        arguments.join(" "),
        stderr.trim()
    ))
}
