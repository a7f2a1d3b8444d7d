//! The part of the configuration with which a node starts.

use std::collections::BTreeSet;

use meridian_backup::UNCOPIED_BYTES_MAX;
use meridian_node::node::NodeOptions;
use meridian_shard::standby;

use crate::Config;

impl Config {
    /// The options of the node, without its listeners, its API and its sinks.
    #[must_use]
    pub fn node_options(&self) -> NodeOptions {
        let topics = self.sinks.values().flat_map(|sink| &sink.filter.topics);
        let topics: BTreeSet<String> = topics.map(ToString::to_string).collect();
        let advertised = self.listeners.for_clients().filter_map(|listener| {
            Some((listener.kind.name().to_owned(), listener.advertise.clone()?))
        });
        let witness = (self.cluster.options.as_ref()).and_then(|cluster| cluster.witness.as_ref());
        let log_every = self.backup.as_ref().and_then(|backup| backup.log_every);
        let history = self.history.rules(&self.figures, self.geo.max_late);
        NodeOptions {
            id: self.node.id,
            data_dir: self.node.data_dir.clone(),
            identity_file: self.node.identity_file.clone(),
            zone: self.node.zone.clone().unwrap_or_default(),
            copies: self.node.copies,
            fsync: self.durability.fsync,
            min_free: self.durability.min_free,
            sharding: self.sharding.clone(),
            limits: self.limits.clone(),
            inputs: self.geo.inputs.clone(),
            device_regions: self.geo.regions.clone(),
            max_hold: self.geo.max_hold,
            settings: self.geo.settings(&self.limits, history),
            history_bytes_max: self.history.max_bytes,
            shared: self.subscriptions.shared.clone(),
            has_sinks: !self.sinks.is_empty(),
            sink_topics: topics.into_iter().collect(),
            uncopied_bytes_max: log_every.map(|_| UNCOPIED_BYTES_MAX),
            auth: self.auth.authentication(),
            access: self.auth.access(),
            purge_retained: self.auth.purge_retained,
            cluster: self.cluster.options.clone(),
            client_addresses: advertised
                .chain(self.node.standby.then(standby::mark))
                .chain(witness.map(|witness| standby::witness_mark(&witness.address)))
                .collect(),
            server_reference: self.cluster.server_reference,
            replication: self.cluster.replication,
        }
    }
}
