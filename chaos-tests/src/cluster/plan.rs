//! Settings of a cluster, and the start of a new node with them.

use std::net::{Ipv4Addr, SocketAddr};
use std::path::PathBuf;

use super::node::prepare;
use super::process::Start;
use super::{Node, Roles, TOKEN};
use crate::authority::in_days;
use crate::destinations::free_port;
use crate::links::Network;
use crate::memory::Memory;
use crate::shim::{Faults, Shim};
use crate::volume::Volume;

/// Settings for nodes that are added later.
pub(super) struct Plan {
    pub(super) folder: PathBuf,
    pub(super) program: PathBuf,
    pub(super) roles: Roles,
    pub(super) fsync: bool,
    pub(super) shim: Option<Shim>,
    pub(super) network: Option<Network>,
    pub(super) volume_bytes: Option<u64>,
    pub(super) limits_memory: bool,
    pub(super) more: String,
    pub(super) seeds: Vec<SocketAddr>,
}

impl Plan {
    /// Prepares the network for node `at`. Returns its addresses for other nodes, MQTT clients and
    /// HTTP.
    pub(super) fn addresses(&mut self, at: usize) -> Result<[SocketAddr; 3], String> {
        if let Some(network) = &mut self.network {
            network.join(at)?;
            let ip = network.address(at);
            return Ok([7883, 1883, 18083].map(|port| SocketAddr::from((ip, port))));
        }
        Ok([(); 3].map(|()| SocketAddr::from((Ipv4Addr::LOCALHOST, free_port()))))
    }

    pub(super) fn node(
        &self,
        at: usize,
        [raft, mqtt, http]: [SocketAddr; 3],
        change: impl FnOnce(&str) -> String,
    ) -> Result<Node, String> {
        let folder = self.folder.join(format!("node-{}", at + 1));
        let describe = |error: std::io::Error| error.to_string();
        std::fs::create_dir_all(&folder).map_err(describe)?;
        let volume = self
            .volume_bytes
            .map(|bytes| Volume::mount(&folder.join("volume"), bytes))
            .transpose()?;
        let data = volume
            .as_ref()
            .map_or(&*folder, Volume::folder)
            .join("data");
        let quoted = |address: &SocketAddr| format!("\"{address}\"");
        let seeds: Vec<String> = self.seeds.iter().map(quoted).collect();
        let secured = match &self.network {
            Some(network) => network.authority.certify(&folder, in_days(365))?,
            None => String::new(),
        };
        let config = format!(
            "[node]\nid = {id}\ndata_dir = {data:?}\n[cluster]\nname = \"chaos\"\nbind = \"{raft}\"\nseeds = [{seeds}]\n\
             bootstrap = [{first}]\n{secured}[sharding]\nregions = [\"hel\", \"osl\"]\ndefault_shards = 2\n[listeners.tcp]\n\
             bind = \"{mqtt}\"\n[listeners.http]\nbind = \"{http}\"\n[auth]\nallow_anonymous = true\n\
             api_token = \"{TOKEN}\"\n[limits]\npublish_rate = \"off\"\nmax_queued = 65000\nmax_queued_bytes = \"1GB\"\nmax_inflight = 500\n\
             [durability]\nfsync = {fsync}\n{more}",
            id = at + 1,
            first = seeds[0],
            seeds = seeds.join(", "),
            fsync = self.fsync,
            more = self.more,
        );
        std::fs::write(folder.join("meridian.toml"), change(&config)).map_err(describe)?;
        let faults = self
            .shim
            .as_ref()
            .map(|shim| Faults::new(shim, &folder, &data));
        let faults = faults.transpose().map_err(describe)?;
        let memory = self
            .limits_memory
            .then(|| Memory::unlimited(&format!("meridian-chaos-{}-{at}", std::process::id())))
            .transpose()?;
        let mut through = Vec::new();
        if let Some(network) = &self.network {
            through = ["ip", "netns", "exec", &network.namespace(at)]
                .map(str::to_owned)
                .to_vec();
        }
        through.extend(memory.iter().flat_map(Memory::command));
        let plan = Start {
            program: self.program.clone(),
            through,
        };
        let start = prepare(faults.as_ref())?;
        Ok(Node {
            process: plan.spawn(&folder, faults.as_ref())?,
            folder,
            plan,
            mqtt,
            http,
            faults,
            data,
            volume,
            memory,
            start,
        })
    }
}
