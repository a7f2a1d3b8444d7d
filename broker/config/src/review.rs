//! Finds the mistakes with which a node starts, and then does not work as intended.
//!
//! `check ─► **review** ─► config check, log`. `serve` starts in spite of them, because a running
//! node can tell its operator more than one that ends. A finding is a doubt, not a fault, if some
//! set-up works with it.

mod certificates;
mod map_file;
mod outside_rules;
mod service_user;

use std::net::{IpAddr, SocketAddr};
use std::path::Path;

use meridian_backup::ArchiveLocation;
use meridian_cluster::ClusterOptions;
use meridian_settings::{Mistake, parse_table};
use rustix::fs::{AtFlags, CWD, StatxFlags, statx};

use super::Config;

/// The findings about a configuration, by key.
#[derive(Debug, Default)]
pub struct Review {
    /// The node cannot work with these.
    pub faults: Vec<Mistake>,
    /// These are mistakes in most set-ups.
    pub doubts: Vec<Mistake>,
}

impl Review {
    /// Reviews a configuration that [`Config::load_checked`] has accepted.
    #[must_use]
    pub fn of(config: &Config) -> Review {
        let mut review = Review::default();
        review.empty_files(config);
        review.listener_certificates(config);
        review.map_file(config);
        review.faults.extend(config.unaccepted_settings());
        if let Some(cluster) = &config.cluster.options {
            review.node_certificate(cluster);
            review.own_address(cluster);
            review.replication(config, cluster);
            review.backup_folder(config, cluster);
        }
        review.service_user(config);
        review
    }

    fn doubt(&mut self, key: &str, detail: impl Into<String>) {
        self.doubts.push(Mistake::new(key, detail));
    }

    /// Records a fault if the finding `is_certain` to do harm, and otherwise a doubt.
    fn add(&mut self, is_certain: bool, key: &str, detail: String) {
        match is_certain {
            true => self.faults.push(Mistake::new(key, detail)),
            false => self.doubt(key, detail),
        }
    }

    /// A copy to a full disk leaves an empty file, which is valid.
    fn empty_files(&mut self, config: &Config) {
        if let Some(file) = &config.file
            && let Ok(text) = std::fs::read_to_string(&file.path)
            && parse_table(&text).is_ok_and(|table| table.is_empty())
        {
            self.doubt(
                &file.path.display().to_string(),
                "has no settings; was its disk full? Without MERIDIAN__ variables, the node begins a cluster of its \
                 own on loopback, with its data in ./meridian-data",
            );
        }
        // A service for authentication can give each client rules of its own.
        if let Some(acl) = &config.auth.acl_file
            && acl.content.is_empty()
            && config.auth.http.is_none()
        {
            let detail = format!(
                "{} has no rule for topics, so no client may publish or subscribe: write access rules \
                 (docs/guide/access-rules.md)",
                acl.path.display()
            );
            self.doubt("auth.acl_file", detail);
        }
    }

    /// Whether the other nodes reach this one at the address that it advertises.
    fn own_address(&mut self, cluster: &ClusterOptions) {
        const KEY: &str = "cluster.advertise";
        let (advertise, bind) = (&cluster.advertise, cluster.bind);
        let port = advertise.rsplit(':').next();
        let is_other_port = port.and_then(|port| port.parse().ok()) != Some(bind.port());
        let is_other_ip = |ip: IpAddr| !bind.ip().is_unspecified() && ip != bind.ip();
        if is_other_port || ip_of(advertise).is_some_and(is_other_ip) {
            let detail = format!(
                "other nodes connect to {advertise}, but this node listens on {bind} (cluster.bind): correct one of \
                 them, unless the connections are forwarded"
            );
            self.doubt(KEY, detail);
        }
        let is_remote = |seed: &&str| ip_of(seed).is_some_and(|ip| !ip.is_loopback());
        if is_on_this_machine(advertise)
            && let Some(remote) = cluster.others().find(is_remote)
        {
            let detail = format!(
                "the node at {remote} cannot reach this one at {advertise}: write the address of this machine in \
                 their network"
            );
            self.doubt(KEY, detail);
        } else if !cluster.seeds.is_empty() && !cluster.seeds.contains(advertise) {
            let detail = format!(
                "{advertise} is not in cluster.seeds: correct it if this node is one of {}, and otherwise add it to \
                 the seeds of all nodes",
                cluster.seeds.join(", ")
            );
            self.doubt(KEY, detail);
        }
    }

    fn replication(&mut self, config: &Config, cluster: &ClusterOptions) {
        let (replicas, nodes) = (config.cluster.replication, 1 + cluster.others().count());
        if replicas < 3 && nodes >= 3 {
            let detail = format!(
                "is {replicas}, so the loss of one of the {nodes} nodes stops the shards that have a replica there: \
                 write 3 on all nodes"
            );
            self.doubt("cluster.replication", detail);
        }
    }

    /// Any node may make the next backup, so all need the same folder.
    fn backup_folder(&mut self, config: &Config, cluster: &ClusterOptions) {
        let Some(ArchiveLocation::Disk(folder)) =
            config.backup.as_ref().map(|backup| &backup.place)
        else {
            return;
        };
        let own_mounts = [Path::new("/"), &config.node.data_dir].map(mount_of);
        let mount = mount_of(folder);
        if mount.is_some()
            && own_mounts.contains(&mount)
            && !cluster.others().all(is_on_this_machine)
        {
            let detail = format!(
                "{} is on a disk of this machine, so each node would have only some of the backups, and lose them \
                 with that disk: mount a shared folder there on all nodes, or use s3://",
                folder.display()
            );
            self.doubt("backup.path", detail);
        }
    }
}

/// Identifies the mount that has `path`, or would have it. The device alone does not: the machine
/// that shares a folder may mount it from its own disk. Linux before 5.8 reports only the device.
fn mount_of(path: &Path) -> Option<(u32, u32, u64)> {
    let look_at = |path| statx(CWD, path, AtFlags::empty(), StatxFlags::MNT_ID).ok();
    let found = path.ancestors().find_map(look_at)?;
    Some((found.stx_dev_major, found.stx_dev_minor, found.stx_mnt_id))
}

/// The IP address in `host:port`; `None` for a name.
fn ip_of(address: &str) -> Option<IpAddr> {
    let address: SocketAddr = address.parse().ok()?;
    Some(address.ip())
}

fn is_on_this_machine(address: &str) -> bool {
    address.starts_with("localhost:") || ip_of(address).is_some_and(|ip| ip.is_loopback())
}
