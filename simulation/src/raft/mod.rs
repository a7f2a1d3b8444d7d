//! A model of one Raft group on all nodes. It gives the guarantees of Raft, and shows every
//! behaviour that Raft allows.
//!
//! `Group ─► **raft** ─► network, disks ─► the machines of the nodes`. It has terms, votes with
//! leases and pre-votes, truncated logs, commitment by flushed entries on a majority, and snapshots
//! that skip entries. It follows the Raft paper and the use of openraft in `raft`. The members are
//! fixed, but a node can begin another group of the same name with empty data, as its only member.
//! Two delays are not modelled: votes and truncations are on disk at once.
//!
//! The model checks itself: two leaders in one term, two commands committed at one index, or a
//! follower that lacks entries that it has acknowledged, fail the run.

mod disk;
mod log;
mod lossy_store;
mod message;
mod out;
mod replica;
mod stand_in;
mod store;

use std::collections::BTreeMap;
use std::sync::Arc;

use bytes::Bytes;
pub use disk::Disks;
use fastrand::Rng;
pub use log::{Entry, Log};
use lossy_store::LossyStore;
use meridian_base::runtime;
use meridian_raft::stand_in::AnyMachine;
use meridian_raft::{Committed, StateReader, StateWrites};
use meridian_shard::{fact_in, facts, log as records};
use message::Message;
use out::Out;
use parking_lot::Mutex;
use prost::Message as _;
use replica::Replica;
pub use replica::Role;
pub use stand_in::Member;
pub use store::{Shared, Store};

use crate::defect::Defect;
use crate::network::Network;
use crate::sim::{MS, Nanos, Sim};

/// Interval at which a replica checks its clock.
const TICK: Nanos = 100 * MS;

/// The observations of a group on all nodes.
#[derive(Default)]
struct Seen {
    /// Committed entries, by index.
    committed: BTreeMap<u64, Entry>,
    /// Leaders, by term.
    leaders: BTreeMap<u64, u64>,
    /// By index: the fingerprint of the state after that entry, and the first node that had it.
    fingerprints: BTreeMap<u64, (u64, u64)>,
    /// Number of fingerprints that matched another node's.
    compared: u64,
    /// Violations of Raft's guarantees.
    faults: Vec<String>,
}

/// The status of a group on one node.
#[derive(Debug, Clone, Copy)]
pub struct ReplicaStatus {
    /// The node.
    pub node: u64,
    /// Whether it leads, as far as this node knows.
    pub leads: bool,
    /// The last entry of its log.
    pub last: u64,
    /// The last applied entry.
    pub applied: u64,
    /// Fingerprint of its state.
    pub fingerprint: u64,
}

/// A simulated Raft group.
pub struct Group {
    /// Its name.
    pub name: String,
    sim: Arc<Sim>,
    network: Arc<Network>,
    disks: Arc<Disks>,
    rng: Mutex<Rng>,
    replicas: Mutex<BTreeMap<u64, Replica>>,
    /// The data of nodes that run with others, by node.
    set_aside: Mutex<BTreeMap<u64, Replica>>,
    seen: Mutex<Seen>,
    defect: Option<Defect>,
}

impl Group {
    /// Creates a group with `initial_entries` at the start of its logs on all `nodes`. No node is
    /// running yet.
    #[must_use]
    pub fn new(
        name: &str,
        sim: &Arc<Sim>,
        network: &Arc<Network>,
        disks: &Arc<Disks>,
        nodes: &[u64],
        initial_entries: &[Bytes],
        defect: Option<Defect>,
    ) -> Arc<Self> {
        let entries: Vec<Entry> = initial_entries
            .iter()
            .map(|command| Entry {
                term: 1,
                command: Some(command.clone()),
            })
            .collect();
        let replica = |node: &u64| {
            let replica = Replica::new(*node, nodes, entries.clone(), defect);
            (*node, replica)
        };
        Arc::new(Group {
            name: name.to_owned(),
            sim: Arc::clone(sim),
            network: Arc::clone(network),
            disks: Arc::clone(disks),
            rng: Mutex::new(sim.rng(&format!("group {name}"))),
            replicas: Mutex::new(nodes.iter().map(replica).collect()),
            set_aside: Mutex::default(),
            seen: Mutex::default(),
            defect,
        })
    }

    /// The group on `node`, for the broker of that node.
    #[must_use]
    pub fn member(self: &Arc<Self>, node: u64) -> Member {
        Member {
            group: Arc::clone(self),
            node,
        }
    }

    /// Called when `node` starts. It has its last flushed state, and the flushed part of its log.
    pub fn open(self: &Arc<Self>, node: u64, mut machine: Box<dyn AnyMachine>) -> Shared {
        let store = self.with(node, |replica| replica.store.clone());
        machine.restore(&self.readable(&store));
        let random_delay = self.rng.lock().u64(50 * MS..600 * MS);
        let life = self.with(node, |replica| {
            replica.machine = Some(machine);
            replica.is_up = true;
            replica.life += 1;
            replica.campaigns_at = self.sim.now() + random_delay;
            replica.life
        });
        self.tick(node, life);
        store
    }

    /// Gives `node`, which has not opened the group, empty data. It begins a group of its own.
    pub fn begin_alone(&self, node: u64) {
        let alone = Replica::new(node, &[node], Vec::new(), self.defect);
        let own = self.exchange(node, alone);
        self.set_aside.lock().entry(node).or_insert(own);
    }

    /// Gives `node`, which is not running, its own data again.
    pub fn return_data(&self, node: u64) {
        let own = self.set_aside.lock().remove(&node);
        drop(own.map(|own| self.exchange(node, own)));
    }

    /// Returns the previous data of the node.
    fn exchange(&self, node: u64, mut data: Replica) -> Replica {
        self.with(node, |replica| {
            // Events for an earlier life must not reach a later one.
            data.life = replica.life;
            std::mem::replace(replica, data)
        })
    }

    /// Called when `node` crashes. It loses all unflushed data.
    pub fn crash(&self, node: u64) {
        // The state machine and the pending callers are dropped without a lock.
        let unflushed = match self.defect {
            Some(Defect::AcknowledgesUnflushed) => self.rng.lock().u64(1..20),
            _ => 0,
        };
        let gone = self.with(node, |replica| replica.crash(unflushed));
        drop(gone);
    }

    /// The running leader with the highest term.
    #[must_use]
    pub fn leader(&self) -> Option<u64> {
        let replicas = self.replicas.lock();
        let leads = |replica: &&Replica| replica.is_up && replica.role == Role::Leader;
        let leaders = replicas.values().filter(leads);
        leaders
            .max_by_key(|replica| replica.term)
            .map(|replica| replica.node)
    }

    /// The status on all running nodes.
    #[must_use]
    pub fn statuses(&self) -> Vec<ReplicaStatus> {
        let replicas = self.replicas.lock();
        let up = replicas.values().filter(|replica| replica.is_up);
        up.map(|replica| ReplicaStatus {
            node: replica.node,
            leads: replica.role == Role::Leader,
            last: replica.log.last(),
            applied: replica.applied,
            fingerprint: replica.store.0.lock().fingerprint(),
        })
        .collect()
    }

    /// The records of the event log, by running node.
    #[must_use]
    pub fn events(&self) -> Vec<(u64, Vec<Vec<u8>>)> {
        let replicas = self.replicas.lock();
        let up = replicas.values().filter(|replica| replica.is_up);
        up.map(|replica| {
            let store = replica.store.0.lock();
            (
                replica.node,
                store.rows().events.values().cloned().collect(),
            )
        })
        .collect()
    }

    /// The committed entries, by index.
    #[must_use]
    pub fn committed(&self) -> BTreeMap<u64, Entry> {
        self.seen.lock().committed.clone()
    }

    /// Violations of Raft's guarantees, such as replicas that differ.
    #[must_use]
    pub fn faults(&self) -> Vec<String> {
        self.seen.lock().faults.clone()
    }

    /// Number of comparisons between replicas.
    #[must_use]
    pub fn compared(&self) -> u64 {
        self.seen.lock().compared
    }

    /// Whether a defect loses the command before it is in the log.
    fn loses(&self, command: &Bytes) -> bool {
        if self.defect != Some(Defect::LosesSettings) || self.name != "meta" {
            return false;
        }
        let entry = records::MetaEntry::decode(command.clone()).unwrap_or_default();
        let fact = entry.fact.or_else(|| fact_in(&entry.place?));
        fact.is_some_and(|fact| fact.key == facts::SETTINGS)
    }

    /// The command that a leader proposes. Some defects change it.
    fn stamped(&self, command: Bytes) -> Bytes {
        let read = || records::Entry::decode(command.clone());
        match (self.defect, read()) {
            (Some(Defect::TrustsWallClocks), Ok(entry)) => {
                let proposed_at_ms = runtime::wall_ms();
                let entry = records::Entry {
                    proposed_at_ms,
                    ..entry
                };
                entry.encode_to_vec().into()
            }
            (Some(Defect::ForgetsConnections), Ok(mut entry)) => {
                for command in &mut entry.commands {
                    command.connection = None;
                }
                entry.encode_to_vec().into()
            }
            _ => command,
        }
    }

    fn readable(&self, store: &Shared) -> StateReader {
        StateReader::standing_in(match self.defect {
            Some(defect) => Arc::new(LossyStore(store.clone(), defect)),
            None => Arc::new(store.clone()),
        })
    }

    fn with<T>(&self, node: u64, act: impl FnOnce(&mut Replica) -> T) -> T {
        let mut replicas = self.replicas.lock();
        act(replicas.get_mut(&node).expect("a member of the group"))
    }

    /// Lets `act` change the replica of `node`, and executes the resulting actions.
    fn drive<T>(self: &Arc<Self>, node: u64, act: impl FnOnce(&mut Replica, &mut Out) -> T) -> T {
        let mut out = Out::new(self.sim.now(), self.sim.clock(node));
        let (result, leads_alone) = self.with(node, |replica| {
            let result = act(replica, &mut out);
            replica.announce_leader();
            (result, replica.leads_alone())
        });
        if !leads_alone {
            if let Some(term) = out.won {
                self.leads(term, node);
            }
            for (index, entry) in out.committed {
                self.commits(index, entry);
            }
        }
        if let Some(follower) = out.reverted {
            let name = &self.name;
            let fault = format!("{name}: node {follower} lacks entries that it has acknowledged");
            let mut seen = self.seen.lock();
            if !seen.faults.contains(&fault) {
                seen.faults.push(fault);
            }
        }
        for (to, message) in out.messages {
            let group = Arc::clone(self);
            self.network
                .send(node, to, move |_| group.receive(node, to, message));
        }
        if let Some(index) = out.written {
            self.flush(node, index);
        }
        if out.restores {
            self.restore(node);
        }
        if out.applies {
            self.apply_soon(node);
        }
        for (waiter, result) in out.answers {
            // The caller may have stopped waiting.
            let _gone = waiter.send(result);
        }
        for (reader, result) in out.read {
            let _gone = reader.send(result);
        }
        result
    }

    /// Restores the state machine after the installation of a snapshot.
    fn restore(&self, node: u64) {
        self.sim
            .record(|| format!("a snapshot of {} arrives at node {node}", self.name));
        let (machine, store) = self.with(node, |replica| {
            (replica.machine.take(), replica.store.clone())
        });
        let Some(mut machine) = machine else { return };
        machine.restore(&self.readable(&store));
        self.with(node, |replica| replica.machine = Some(machine));
    }

    fn receive(self: &Arc<Self>, from: u64, to: u64, message: Message) {
        let random_delay = self.rng.lock().u64(..400 * MS);
        self.drive(to, |replica, out| {
            if replica.is_up {
                replica.receive(from, message, random_delay, out);
            }
        });
    }

    fn tick(self: &Arc<Self>, node: u64, life: u64) {
        let group = Arc::clone(self);
        self.sim.after(TICK, move |sim| {
            sim.on_node(node, move |_| {
                if group.with(node, |replica| replica.life != life || !replica.is_up) {
                    return;
                }
                let random_delay = group.rng.lock().u64(..400 * MS);
                group.drive(node, |replica, out| replica.tick(random_delay, out));
                group.tick(node, life);
            });
        });
    }

    fn flush(self: &Arc<Self>, node: u64, index: u64) {
        let at = self.disks.flush(node, self.sim.now());
        let (life, term) = self.with(node, |replica| (replica.life, replica.log.term(index)));
        let group = Arc::clone(self);
        self.sim.at(at, move |sim| {
            sim.on_node(node, move |_| {
                group.drive(node, |replica, out| {
                    // The entry may have been truncated meanwhile.
                    let is_there = replica.log.term(index) == term;
                    if replica.is_up && replica.life == life && is_there {
                        replica.flushed(index, out);
                    }
                });
            });
        });
    }

    fn apply_soon(self: &Arc<Self>, node: u64) {
        let delay = self.rng.lock().u64(..MS / 2);
        let life = self.with(node, |replica| {
            let first = !std::mem::replace(&mut replica.is_applying, true);
            first.then_some(replica.life)
        });
        let Some(life) = life else { return };
        let group = Arc::clone(self);
        self.sim.after(delay, move |sim| {
            sim.on_node(node, move |_| group.apply(node, life));
        });
    }

    fn apply(self: &Arc<Self>, node: u64, life: u64) {
        let most = self.rng.lock().u64(1..16);
        let taken = self.with(node, |replica| {
            if !replica.is_up || replica.life != life {
                return None;
            }
            replica.is_applying = false;
            let from = replica.applied + 1;
            let upto = replica.committed.min(replica.applied + most);
            let entries: Vec<(u64, Entry)> = (from..=upto)
                .filter_map(|index| Some((index, replica.log.get(index)?.clone())))
                .collect();
            Some((entries, replica.machine.take()?, replica.store.clone()))
        });
        let Some((entries, mut machine, store)) = taken else {
            return;
        };
        let skips = self.defect == Some(Defect::SkipsEntries) && self.rng.lock().u64(..50) == 0;
        let commands: Vec<Committed> = entries
            .iter()
            .filter_map(|(index, entry)| {
                let payload = entry.command.clone()?;
                Some(Committed {
                    index: *index,
                    payload,
                    attachment: None,
                })
            })
            .collect();
        // No lock is held, because `apply` may cause calls that ask for the status of this group.
        let mut replies = machine
            .apply(
                &commands[usize::from(skips && !commands.is_empty())..],
                &mut StateWrites::standing_in(Box::new(store.clone())),
            )
            .into_iter();
        let fingerprint = store.0.lock().fingerprint();
        let flushes = self.rng.lock().u64(..40) == 0;
        let keep = self.rng.lock().u64(..40);
        self.drive(node, |replica, out| {
            replica.machine = Some(machine);
            for (index, entry) in &entries {
                let reply = entry.command.as_ref().and_then(|_| replies.next());
                replica.applied(*index, entry.term, reply, out);
            }
            if flushes {
                replica.flush_state(keep);
            }
            replica.serve_readers(out);
            out.applies |= replica.applied < replica.committed;
        });
        let leads_alone = self.with(node, |replica| replica.leads_alone());
        if let Some((index, _)) = entries.last().filter(|_| !leads_alone) {
            self.compare(*index, node, fingerprint);
        }
    }

    fn compare(&self, index: u64, node: u64, fingerprint: u64) {
        let mut seen = self.seen.lock();
        match seen.fingerprints.get(&index).copied() {
            None => {
                seen.fingerprints.insert(index, (fingerprint, node));
            }
            Some((known, _)) if known == fingerprint => seen.compared += 1,
            Some((known, first)) => seen.faults.push(format!(
                "{}: node {node} has {fingerprint:x} at entry {index}, node {first} has {known:x}",
                self.name
            )),
        }
    }

    fn leads(&self, term: u64, node: u64) {
        self.sim
            .record(|| format!("node {node} leads {} in term {term}", self.name));
        let leader = *self.seen.lock().leaders.entry(term).or_insert(node);
        // A node of another cluster may vote in a term in which the member has voted.
        assert!(
            leader == node || self.defect == Some(Defect::MixesClusters),
            "the model of Raft: two leaders of {} in term {term}",
            self.name
        );
    }

    fn commits(&self, index: u64, entry: Entry) {
        self.sim
            .record(|| format!("{} {index} {}", self.name, describe(entry.command.as_ref())));
        let mut seen = self.seen.lock();
        let known = seen.committed.entry(index).or_insert_with(|| entry.clone());
        assert!(
            known.term == entry.term || self.defect.is_some(),
            "the model of Raft: two entries of {} are committed at {index}",
            self.name
        );
    }
}

/// An entry as text, for the log of the run.
fn describe(command: Option<&Bytes>) -> String {
    let entry = command.map(|command| records::Entry::decode(command.clone()));
    match entry {
        Some(Ok(entry)) => format!("{entry:?}"),
        _ => "-".to_owned(),
    }
}
