//! Starts a node: builds its parts, connects them, and starts its tasks.
//!
//! `options, data directory ─► parts ─► **start** ─► readiness`. The node gets to know the other
//! nodes and the shard map before it opens its shards.

use std::sync::Arc;
use std::time::Duration;

use meridian_base::memory::Memory;
use meridian_base::runtime;
use meridian_base::startup::{REACH_TIMEOUT, StartError, Startup};
use meridian_cluster::{
    Calls, FirstStart, JoiningNode, PasswordFetcher, QUORUM_TIMEOUT, absent_nodes, adopt_settings,
    adopt_sink_topics, bootstrap_or_join, missing_section_in, role_on_disk, run_balance,
    run_exports, run_kept_out, run_links, run_lost_directory, run_members, run_new_regions,
    run_presence, run_readiness, run_region_moves, run_regions, run_removal, run_seeds,
    run_standby, run_verify, run_vitals, watch_lease,
};
use meridian_core::accounts::CurrentAccounts;
use meridian_core::areas;
use meridian_core::delivery::{run_follow_ups, run_purge, run_redeliveries};
use meridian_core::shards::{GroupBackend, run_overload_check};
use meridian_core::sys::{self, Observed};
use meridian_core::tracking::{run_crossings, run_redirects};
use meridian_raft::stand_in::NodeStandIn;
use meridian_raft::{GroupInit, GroupOptions, SpaceLevel, Storage, StorageOptions, Transport};
use meridian_shard::META_GROUP;
use tokio::sync::watch;

use super::parts::{Inboxes, MetaGroup, Parts, base};
use super::right_to_serve::{lost_data, refuse_replaced};
use super::transport::bind;
use super::{Node, NodeOptions, RunIdentity};

/// How long a group of one may take to elect itself.
const ELECTION_TIMEOUT: Duration = Duration::from_secs(30);
/// After this time without a leader, a starting node of a cluster reports what it waits for.
const ELECTION_REPORT_DELAY: Duration = Duration::from_secs(3);

impl Node {
    /// Opens the data directory, replays the log, and restores the sessions.
    ///
    /// A node of a cluster returns from here when it is a member, or after a while without a
    /// majority: then it waits for one, and `/readyz` reports it.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start(
        mut options: NodeOptions,
        startup: &Startup,
    ) -> Result<Arc<Node>, StartError> {
        let lost_data = lost_data(&options)?;
        let storage = Storage::open(
            &options.data_dir,
            StorageOptions {
                fsync: options.fsync,
                min_free: options.min_free,
                repeats_failed_writes: true,
                memory_bytes_max: Some(Memory::new(options.limits.max_memory).bytes_max()),
                ..Default::default()
            },
        )?;
        let incarnation = storage.identify(options.id)?;
        refuse_replaced(&options, &storage, startup).await?;
        let (transport, calls, init) = loop {
            options.id = storage.given_number()?.unwrap_or(options.id);
            let calls = Arc::new(Calls::default());
            let member = options.member(incarnation);
            let (Some(cluster), Some(member)) = (&options.cluster, member) else {
                break (Transport::alone(options.id), calls, GroupInit::Bootstrap);
            };
            let role = role_on_disk(&storage, cluster)?;
            let transport = bind(options.id, cluster, &storage, &calls, role.is_some()).await?;
            if let Some(init) = role {
                break (transport, calls, init);
            }
            let newcomer = JoiningNode {
                storage: &storage,
                data_dir: &options.data_dir,
                lost_data: lost_data.as_deref(),
                transport: &transport,
                options: cluster,
                member: &member,
                startup,
                calls: &calls,
            };
            match bootstrap_or_join(&newcomer).await? {
                FirstStart::Member(init) => break (transport, calls, init),
                FirstStart::Renumbered => transport.shutdown().await,
            }
        };
        let identity = RunIdentity {
            boot: storage.boot(),
            incarnation,
        };
        let backend = GroupBackend::Disk {
            storage: storage.clone(),
            options: GroupOptions {
                uncopied_bytes_max: options.uncopied_bytes_max,
                ..GroupOptions::new(options.id)
            },
            init,
        };
        let node = tokio::select! {
            biased;
            _ = storage.replaced() => return Err(StartError::Replaced),
            node = Self::start_on(options, identity, backend, transport, &calls, startup) => node?,
        };
        let readiness = Arc::clone(&node.cluster.readiness);
        node.spawn(run_readiness(readiness, node.stop.subscribe()));
        node.spawn(watch_lease(Arc::clone(&node.cluster.lease)));
        Box::pin(node.fetch_passwords()).await;
        Ok(node)
    }

    /// Fetches the passwords that other nodes have verified, now and from now on. The start waits
    /// for the first round: in a rolling upgrade, the next node stops when this one is ready.
    async fn fetch_passwords(&self) {
        let broker = Arc::clone(&self.broker);
        let hash_of = Box::new(move |user: &str| broker.auth.has_hash(user));
        let mut fetcher = PasswordFetcher::new(Arc::clone(&self.cluster.passwords), hash_of);
        fetcher.round().await;
        self.spawn(fetcher.run(self.stop.subscribe()));
    }

    /// Starts a node of a cluster in a simulation, with the groups and the transport of the
    /// simulation. Its nodes are those that the meta group begins with.
    ///
    /// # Errors
    /// [`StartError`].
    pub async fn start_simulated(
        options: NodeOptions,
        identity: RunIdentity,
        groups: Arc<dyn NodeStandIn>,
        transport: Transport,
        calls: &Calls,
    ) -> Result<Arc<Node>, StartError> {
        let backend = GroupBackend::StandIn(groups);
        let startup = Startup::default();
        Self::start_on(options, identity, backend, transport, calls, &startup).await
    }

    #[runtime::boxed_future]
    async fn start_on(
        mut options: NodeOptions,
        identity: RunIdentity,
        backend: GroupBackend,
        transport: Transport,
        calls: &Calls,
        startup: &Startup,
    ) -> Result<Arc<Node>, StartError> {
        let purges_retained = options.purge_retained;
        let verify_every = (options.cluster.as_ref()).and_then(|cluster| cluster.verify_every);
        let identity_file = options.identity_file.take();
        let (stop, stopped) = watch::channel(false);
        let (base, inboxes) = base(
            &options,
            (&backend, identity.boot),
            transport,
            stopped.clone(),
        );
        let accounts = CurrentAccounts::of(&options.auth, &options.access);
        let meta = MetaGroup::open(&backend, &base, accounts.clone()).await?;
        let parts = Parts { base, meta, stop };
        let node = Arc::new(Node::new(options, identity.incarnation, backend, parts));
        let cluster = &node.cluster;
        node.refuse_missing_section()?;
        meridian_cluster::check_role(cluster).map_err(StartError::Configuration)?;
        cluster.others.know_members();
        calls.serve(cluster);
        node.run_membership(&stopped);
        node.run_accounts(accounts);
        let asked = node.ask_for_right_to_serve(identity_file)?;
        node.wait_for_map(startup).await?;
        adopt_settings(&cluster.meta, &cluster.tracking);
        adopt_sink_topics(&cluster.meta, &cluster.tracking.sink_topics);
        let settings = cluster.agreed.settings().shards;
        cluster.tracking.dispatch.fix_history.set_settings(settings);
        meridian_cluster::find_new_regions(&cluster.regions)?;
        cluster.regions.open_shards().await?;
        node.refuse_missing_section()?;
        // These publishes go from one shard to any other.
        if purges_retained {
            let (shards, access) = (Arc::clone(&node.shards), Arc::clone(&node.broker.access));
            let (accounts, stopped) = (Arc::clone(node.broker.auth.cluster()), stopped.clone());
            node.spawn(async move {
                // A rule that this node lacks may allow a message.
                accounts.until_current().await;
                run_purge(shards, access, stopped).await;
            });
        }
        node.run_beside(inboxes, verify_every, &stopped);
        node.spawn(Arc::clone(&cluster.readiness).watch_outages());
        let registry = Arc::clone(&node.broker.registry);
        node.spawn(Arc::clone(&cluster.readiness).watch_isolation(registry));
        cluster.allow_replica_tasks();
        node.wait_for_right_to_serve(asked, startup).await?;
        node.wait_until_served(startup).await?;
        node.spawn(Arc::clone(&cluster.readiness).announce_started());
        Ok(node)
    }

    fn refuse_missing_section(&self) -> Result<(), StartError> {
        let mistake = missing_section_in(&self.cluster.groups, &self.cluster.data_dir);
        mistake.map_or(Ok(()), |mistake| Err(StartError::Configuration(mistake)))
    }

    /// Reports that the start waits for other nodes, with the `effect` of their absence. Returns
    /// whether they run, and keep this node out.
    fn report_wait(&self, startup: &Startup, effect: &str) -> bool {
        let readiness = &self.cluster.readiness;
        let kept_out = readiness.kept_out();
        let catching_up = || readiness.catching_up(&readiness.lacking_groups());
        let (reason, next_step) = match kept_out.clone().or_else(catching_up) {
            Some(known) => (known.reason(), known.next_step()),
            None => absent_nodes(effect, &self.cluster.groups.transport.peers()),
        };
        startup.wait(reason, next_step, self.cluster.readiness.lacks_nodes());
        kept_out.is_some()
    }

    /// Waits until the meta group has a shard map. The group's first leader creates the map; other
    /// nodes receive it from there.
    async fn wait_for_map(&self, startup: &Startup) -> Result<(), StartError> {
        let (begun, cluster) = (runtime::now(), &self.cluster);
        while cluster.meta.lock().map().is_none() {
            if cluster.membership.is_removed() {
                return Err(StartError::NotAdmitted {
                    reason: format!(
                        "node {} was removed; start it with a new number and an empty data directory",
                        self.id
                    ),
                });
            }
            if cluster.meta.group().is_leader()
                && cluster.meta.group().linearize(QUORUM_TIMEOUT).await.is_ok()
            {
                if cluster.meta.lock().map().is_none()
                    && let Err(error) = cluster.regions.found_map().await
                {
                    tracing::debug!(%error, "Could not create the shard map yet");
                }
            } else if cluster.member.is_none() && runtime::since(begun) > ELECTION_TIMEOUT {
                return Err(StartError::NoLeader {
                    group: META_GROUP.to_owned(),
                    waited_s: ELECTION_TIMEOUT.as_secs(),
                });
            }
            if cluster.member.is_some() && runtime::since(begun) > ELECTION_REPORT_DELAY {
                let effect = "the list of shards is not known without a majority of the nodes";
                self.report_wait(startup, effect);
            }
            runtime::sleep(Duration::from_millis(10)).await;
        }
        startup.go_on();
        Ok(())
    }

    /// Waits until every group has a leader or is down, and the shards that this node leads have
    /// their settings.
    async fn wait_until_served(&self, startup: &Startup) -> Result<(), StartError> {
        let (begun, cluster) = (runtime::now(), &self.cluster);
        loop {
            let waiting = cluster.readiness.lacking_groups();
            // A removed node waits for nothing: it reports that it is removed, and refuses clients.
            // One whose data contradict those of the others waits for an operator, and says so.
            if cluster.membership.is_removed()
                || waiting.is_empty() && !cluster.membership.is_awaited()
                || !cluster.readiness.forked_groups().is_empty()
            {
                return Ok(());
            }
            let is_late = cluster.member.is_some() && runtime::since(begun) > ELECTION_REPORT_DELAY;
            // Replicas on a full disk cannot catch up. The node refers its clients to the others.
            if is_late && cluster.vitals.space().level() == SpaceLevel::Exhausted {
                return Ok(());
            }
            if is_late && !waiting.is_empty() {
                let effect = format!("no leader yet for {}", waiting.join(", "));
                // An operator has to act, and needs the API and the metrics of this node.
                if self.report_wait(startup, &effect) && runtime::since(begun) > REACH_TIMEOUT {
                    return Ok(());
                }
            }
            if runtime::since(begun) > ELECTION_TIMEOUT {
                if cluster.member.is_none() {
                    return Err(StartError::NoLeader {
                        group: waiting.join(", "),
                        waited_s: ELECTION_TIMEOUT.as_secs(),
                    });
                }
                if cluster.readiness.catching_up(&waiting).is_none() {
                    tracing::warn!(
                        groups = waiting.join(", "),
                        "Waiting for a majority of the nodes; until then, this node serves only requests that need none"
                    );
                }
                return Ok(());
            }
            runtime::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Tasks of a node that run before it has any shard: it and the other nodes must get to know
    /// each other.
    fn run_membership(&self, stopped: &watch::Receiver<bool>) {
        let node = &self.cluster;
        let (links, membership) = (|| Arc::clone(&node.links), || Arc::clone(&node.membership));
        self.spawn(run_vitals(
            links(),
            Arc::clone(&node.agreed),
            Arc::clone(&node.references),
            Arc::clone(&node.device_rates),
            Arc::clone(&node.tracking.dispatch),
            stopped.clone(),
        ));
        self.spawn(run_presence(Arc::clone(node), stopped.clone()));
        if node.member.is_some() && node.groups.backend.changes_members() {
            self.spawn(run_members(Arc::clone(&node.placer), stopped.clone()));
        }
        if self.cluster.member.is_some() && self.cluster.groups.backend.storage().is_some() {
            self.spawn(run_links(links(), membership(), stopped.clone()));
            let (readiness, registry) = (
                Arc::clone(&node.readiness),
                Arc::clone(&node.clients.registry),
            );
            self.spawn(run_kept_out(readiness, registry, stopped.clone()));
            self.spawn(run_removal(membership(), stopped.clone()));
            self.spawn(run_seeds(Arc::clone(&node.others), stopped.clone()));
        }
    }

    /// Keeps clients out until this node has the users and rules of the cluster, and then applies
    /// their changes to connections. A simulation has none.
    fn run_accounts(&self, accounts: CurrentAccounts) {
        if self.cluster.groups.backend.storage().is_none() {
            return;
        }
        let (cluster, broker) = (Arc::clone(&self.cluster), Arc::clone(&self.broker));
        broker.auth.cluster().set_current(false);
        let own = Arc::clone(&broker);
        self.spawn(async move {
            let rechecks = &own.rights_rechecks;
            rechecks.run(&own.registry, own.auth.cluster()).await;
        });
        let by_region = cluster.agreed.watch_device_scope();
        self.spawn(accounts.clone().follow_device_scope(by_region));
        self.spawn(async move {
            let admit = || broker.auth.cluster().set_current(true);
            cluster.meta.catch_up_after_start(admit).await;
            let recheck = |tenants: &_| broker.rights_of_tenants_changed(tenants);
            accounts.follow(recheck).await;
        });
    }

    /// Tasks for all shards together. Some carry work from one shard to any other.
    fn run_beside(
        &self,
        inboxes: Inboxes,
        verify_every: Option<Duration>,
        stopped: &watch::Receiver<bool>,
    ) {
        let (broker, dispatch) = (&self.broker, &self.broker.dispatch);
        let (own, stop) = (Arc::clone(broker), stopped.clone());
        self.spawn(async move {
            run_follow_ups(
                Arc::clone(&own.shards),
                Arc::clone(&own.tracking.meta),
                (&own.auth, &own.access),
                Arc::clone(&own.retained_quota),
                Arc::clone(&own.dispatch.clocks),
                inboxes.follow_ups,
                stop,
            )
            .await;
        });
        self.spawn(run_redeliveries(
            Arc::clone(&self.shards),
            inboxes.returned,
            stopped.clone(),
        ));
        let node = &self.cluster;
        let (groups, regions) = (|| Arc::clone(&node.groups), || Arc::clone(&node.regions));
        if let Some(every) = verify_every {
            self.spawn(run_verify(groups(), every, stopped.clone()));
        }
        // A simulation has no sinks, no second region and no configuration file.
        if self.cluster.groups.backend.storage().is_some() {
            let (membership, vitals) = (Arc::clone(&node.membership), Arc::clone(&node.vitals));
            self.spawn(run_new_regions(regions(), membership, stopped.clone()));
            self.spawn(run_exports(groups(), stopped.clone()));
            self.spawn(run_balance(Arc::clone(node), stopped.clone()));
            self.spawn(run_standby(Arc::clone(&node.standby), stopped.clone()));
            self.spawn(run_lost_directory(groups(), vitals, stopped.clone()));
        }
        let observed = Observed {
            topics: Arc::clone(&broker.sys),
            shards: Arc::clone(&self.shards),
            registry: Arc::clone(&broker.registry),
            dispatch: Arc::clone(dispatch),
            started: self.cluster.started(),
        };
        self.spawn(sys::run(observed, stopped.clone()));
        let problems = node.problems.clone();
        self.spawn(run_overload_check(Arc::clone(&self.shards), problems));
        self.spawn(areas::run(Arc::clone(&broker.areas), stopped.clone()));
        let tracking = || Arc::clone(&broker.tracking);
        let usage = broker.tenant_usage.clone();
        self.spawn(run_redirects(tracking(), usage, inboxes.redirected));
        self.spawn(run_crossings(tracking(), stopped.clone()));
        self.spawn(run_regions(regions(), stopped.clone()));
        self.spawn(run_region_moves(regions(), stopped.clone()));
    }
}
