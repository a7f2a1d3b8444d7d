//! Several nodes in one process, with loopback sockets, real stores, and links that can be cut or
//! slowed down.
#![allow(
    dead_code,
    missing_docs,
    unreachable_pub,
    reason = "each test file uses its part"
)]

use std::collections::{BTreeMap, HashMap};
use std::net::SocketAddr;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_proto::NodeId;
use meridian_raft::{
    Attachment, Committed, Fingerprint, FingerprintOf, Group, GroupInit, GroupOptions, Handler,
    MembersProgress, ProposeError, StateMachine, StateReader, StateWrites, Storage, StorageOptions,
    Transport, TransportOptions, Volume,
};
use tempfile::TempDir;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWrite, AsyncWriteExt as _};
use tokio::net::{TcpListener, TcpStream};
use tokio::sync::watch;

use self::files::copied;

pub mod files;

pub const GROUP: &str = "shard-0";
/// Only a test that hangs may reach this limit, also on a busy machine.
pub const WAIT_TIMEOUT: Duration = Duration::from_secs(60);
/// A command that each replica applies differently.
pub const DIVERGE: &str = "diverge";
static APPLIED_HERE: AtomicU64 = AtomicU64::new(0);

/// Options of a store whose failure is a panic with its reason, and not the end of the process.
/// A test may end while its groups still flush. Its folders are then deleted under them.
pub fn store_options() -> StorageOptions {
    StorageOptions {
        on_failure: Arc::new(|reason| panic!("the store failed: {reason}")),
        ..StorageOptions::default()
    }
}

/// Stores all commands in order, as state and as events.
#[derive(Default)]
pub struct Record {
    count: u64,
    restorations: Arc<Restorations>,
    panics: Arc<AtomicBool>,
}

/// How often a state was read, at the start and after snapshots.
#[derive(Default)]
pub struct Restorations {
    pub count: AtomicU64,
    /// Makes one last for up to a minute, like that of a large state.
    pub stalls: AtomicBool,
}

impl StateMachine for Record {
    type Reply = u64;

    fn apply(&mut self, entries: &[Committed], writes: &mut StateWrites) -> Vec<u64> {
        assert!(!self.panics.load(Ordering::Relaxed), "a planted defect");
        entries
            .iter()
            .map(|entry| {
                let key = [b"c", &self.count.to_be_bytes()[..]].concat();
                writes.put(&key, &entry.payload);
                if let Some(bytes) = &entry.attachment {
                    writes.attach(&key, &Attachment::id_of(bytes), bytes.clone());
                }
                if entry.payload == DIVERGE {
                    // A state machine must never do this: the value differs on each replica.
                    let own = APPLIED_HERE.fetch_add(1, Ordering::Relaxed);
                    writes.put(b"own", &own.to_be_bytes());
                }
                writes.append_event(self.count, &entry.index.to_be_bytes());
                self.count += 1;
                self.count
            })
            .collect()
    }

    fn restore(&mut self, reader: &StateReader) {
        self.restorations.count.fetch_add(1, Ordering::Relaxed);
        let begun = Instant::now();
        while self.restorations.stalls.load(Ordering::Relaxed) && begun.elapsed().as_secs() < 60 {
            std::thread::sleep(Duration::from_millis(5));
        }
        self.count = 0;
        reader.scan(b"c", &mut |_, _| self.count += 1);
    }
}

/// Answers a request with the sender's id and the request. Ignores one-way messages.
pub struct Echo;

impl Handler for Echo {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(async move { [&from.0.to_be_bytes()[..], &body].concat().into() })
    }

    fn notify(&self, _from: NodeId, _body: Bytes) {}
}

pub struct Node {
    pub id: u64,
    pub storage: Storage,
    pub transport: Transport,
    pub group: Group<Record>,
    pub restorations: Arc<Restorations>,
    /// Makes `apply` panic.
    pub panics: Arc<AtomicBool>,
}

impl Node {
    async fn shutdown(&self) {
        self.group.shutdown().await;
        self.transport.shutdown().await;
        // A flush that begins after the folder is deleted would keep the test from ending.
        self.storage.stop_waiting();
    }

    /// All commands that this node has applied.
    pub fn applied(&self) -> Vec<Bytes> {
        let mut commands = Vec::new();
        self.storage.reader(GROUP).scan(b"c", &mut |_, command| {
            commands.push(Bytes::copy_from_slice(command));
        });
        commands
    }

    /// The attachments of these commands.
    pub fn attached(&self) -> Vec<Vec<u8>> {
        let mut all = Vec::new();
        let reader = self.storage.reader(GROUP);
        reader.scan_attached(b"c", &mut |_, bytes| all.push(bytes.to_vec()));
        all
    }

    pub fn events(&self) -> Vec<(u64, Bytes)> {
        let events = self.storage.reader(GROUP).events(0, usize::MAX);
        events.expect("readable")
    }
}

pub struct Cluster {
    pub nodes: BTreeMap<u64, Node>,
    pub folders: BTreeMap<u64, TempDir>,
    pub addrs: BTreeMap<u64, String>,
    links: HashMap<(u64, u64), Link>,
    pub options: GroupOptions,
    disks: BTreeMap<u64, Arc<AtomicU64>>,
}

/// Bytes that should stay free on a node's disk.
pub const MIN_FREE: u64 = 80 << 20;

/// One direction between two nodes.
struct Link {
    addr: SocketAddr,
    cut: watch::Sender<bool>,
    target: watch::Sender<String>,
    /// Each connection that carries bytes holds a clone.
    carrying: Arc<Traffic>,
}

/// The bytes from the node that has dialled.
#[derive(Default)]
struct Traffic {
    bytes: AtomicU64,
    /// 0 without a limit.
    bytes_per_s: AtomicU64,
}

impl Cluster {
    /// Starts `count` voters, one of which leads.
    pub async fn start(count: u64) -> Cluster {
        let options = GroupOptions {
            keep_entries: 10,
            ..GroupOptions::new(NodeId(0))
        };
        Self::start_with(count, options).await
    }

    pub async fn start_with(count: u64, options: GroupOptions) -> Cluster {
        let mut cluster = Cluster {
            nodes: BTreeMap::new(),
            folders: BTreeMap::new(),
            addrs: BTreeMap::new(),
            links: HashMap::new(),
            options,
            disks: BTreeMap::new(),
        };
        for id in 1..=count {
            let init = if id == 1 {
                GroupInit::Bootstrap
            } else {
                GroupInit::Join
            };
            cluster.add(id, init).await;
        }
        let all: Vec<u64> = (1..=count).collect();
        cluster.become_members(&all).await;
        cluster
    }

    /// Starts a new node, which is in no group yet.
    pub async fn add(&mut self, id: u64, init: GroupInit) {
        self.folders
            .insert(id, tempfile::tempdir().expect("a folder"));
        self.disks.insert(id, Arc::new(AtomicU64::new(1 << 40)));
        self.open(id, init).await;
    }

    /// Opens the store in the node's folder.
    pub async fn open(&mut self, id: u64, init: GroupInit) {
        let storage = self.storage(id);
        self.open_on(id, storage, init).await;
    }

    /// The same with a store that is open already.
    pub async fn open_on(&mut self, id: u64, storage: Storage, init: GroupInit) {
        let transport = Transport::bind(
            TransportOptions {
                node: NodeId(id),
                // Another test may get the port of a node that has stopped.
                cluster: format!("test-{}", std::process::id()),
                bind: "127.0.0.1:0".parse().expect("an address"),
                advertise: format!("127.0.0.1:{id}"),
                tls: None,
                versions: storage.versions(),
                is_member: true,
            },
            Arc::new(Echo),
        )
        .await
        .expect("binds");
        let addr = transport.local_addr().expect("listens").to_string();
        self.addrs.insert(id, addr.clone());
        let others: Vec<u64> = self.folders.keys().copied().filter(|o| *o != id).collect();
        for other in others {
            for pair in [(id, other), (other, id)] {
                if let std::collections::hash_map::Entry::Vacant(vacant) = self.links.entry(pair) {
                    vacant.insert(Link::open().await);
                }
            }
            self.links[&(other, id)].target.send_replace(addr.clone());
            if let Some(other_addr) = self.addrs.get(&other) {
                let target = &self.links[&(id, other)].target;
                target.send_replace(other_addr.clone());
            }
            transport.set_peer(NodeId(other), &self.links[&(id, other)].addr.to_string());
            if let Some(other) = self.nodes.get(&other) {
                other
                    .transport
                    .set_peer(NodeId(id), &self.links[&(other.id, id)].addr.to_string());
            }
        }
        let options = GroupOptions {
            node: NodeId(id),
            ..self.options.clone()
        };
        let record = Record::default();
        let restorations = Arc::clone(&record.restorations);
        let panics = Arc::clone(&record.panics);
        let group = Group::open(&storage, GROUP, &options, record, &transport, init)
            .await
            .expect("opens");
        let node = Node {
            id,
            storage,
            transport,
            group,
            restorations,
            panics,
        };
        self.nodes.insert(id, node);
    }

    pub fn storage(&self, id: u64) -> Storage {
        let free = Arc::clone(&self.disks[&id]);
        let options = StorageOptions {
            min_free: Some(MIN_FREE),
            measure: Arc::new(move |_| {
                Ok(Volume {
                    total: 1 << 40,
                    free: free.load(Ordering::Relaxed),
                })
            }),
            ..store_options()
        };
        let folder = self.folders[&id].path();
        // Tasks of a node that was stopped may hold its store for a moment.
        meridian_raft::wait_until_free(folder, Duration::from_secs(30)).expect("is closed");
        let storage = Storage::open(folder, options).expect("opens");
        // The newest version has the logs in log files.
        let raised = storage.versions().raise(meridian_raft::NEWEST_VERSION);
        raised.expect("recorded");
        storage
    }

    /// Sets the free bytes of the node's disk.
    pub fn set_free(&self, id: u64, free: u64) {
        self.disks[&id].store(free, Ordering::Relaxed);
    }

    /// Shuts a node down.
    pub async fn stop(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("it runs");
        node.shutdown().await;
    }

    /// Ends a node as a kill does: data that were not written to files are lost.
    pub async fn kill(&mut self, id: u64) {
        let node = self.nodes.remove(&id).expect("it runs");
        node.shutdown().await;
        // The store is still open, so the copy lacks the data in its memory.
        let copy = copied(self.folders[&id].path());
        drop(node);
        self.folders.insert(id, copy);
    }

    /// A copy of the node's current files.
    pub fn copy_of(&self, id: u64) -> TempDir {
        copied(self.folders[&id].path())
    }

    /// Makes these nodes the voters, and waits until the change is complete.
    pub async fn become_members(&mut self, ids: &[u64]) {
        self.change_members(ids, &[]).await;
    }

    pub async fn change_members(&mut self, voters: &[u64], learners: &[u64]) {
        let named = |ids: &[u64]| -> BTreeMap<NodeId, String> {
            ids.iter()
                .map(|id| (NodeId(*id), format!("127.0.0.1:{id}")))
                .collect()
        };
        let (voters, learners) = (named(voters), named(learners));
        let started = Instant::now();
        let mut last = String::new();
        while started.elapsed() < WAIT_TIMEOUT {
            for node in self.nodes.values().filter(|node| node.group.is_leader()) {
                match node.group.set_members(&voters, &learners).await {
                    Ok(MembersProgress::Done) => return,
                    other => last = format!("{other:?}"),
                }
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
        panic!("the members did not become {voters:?}: {last}");
    }

    /// The leader that a majority follows.
    pub async fn leader(&self) -> u64 {
        let started = Instant::now();
        while started.elapsed() < WAIT_TIMEOUT {
            for node in self.nodes.values() {
                if node.group.is_leader()
                    && node.group.linearize(Duration::from_secs(1)).await.is_ok()
                {
                    return node.id;
                }
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        let all: Vec<_> = self
            .nodes
            .values()
            .map(|node| node.group.status())
            .collect();
        panic!("no node leads: {all:#?}");
    }

    /// Proposes a command to the leader until it is acknowledged. Repeats it only if it was
    /// certainly not applied.
    pub async fn propose(&self, command: &str) {
        self.propose_with(command, None).await;
    }

    pub async fn propose_with(&self, command: &str, attachment: Option<&[u8]>) {
        let attachment = attachment.map(|bytes| Arc::new(Attachment::new(bytes.to_vec().into())));
        let started = Instant::now();
        while started.elapsed() < WAIT_TIMEOUT {
            let leader = self.leader().await;
            match self.nodes[&leader]
                .group
                .propose_with(Bytes::from(command.to_owned()), attachment.clone())
                .await
            {
                Ok(_) => return,
                Err(ProposeError::NotLeader { .. }) => {}
                Err(error) => panic!("{command}: {error}"),
            }
        }
        panic!("{command} was not acknowledged");
    }

    /// Waits until all running nodes have applied all entries of the leader. Returns the commands.
    pub async fn agreed(&self) -> Vec<Bytes> {
        let leader = &self.nodes[&self.leader().await];
        let index = leader.group.status().last_index;
        for node in self.nodes.values() {
            let started = Instant::now();
            while node.group.status().applied_index < index {
                assert!(
                    started.elapsed() < WAIT_TIMEOUT,
                    "node {} stays behind {index}: {:?}",
                    node.id,
                    node.group.status()
                );
                tokio::time::sleep(Duration::from_millis(20)).await;
            }
        }
        let expected = leader.applied();
        for node in self.nodes.values() {
            assert_eq!(node.applied(), expected, "node {}", node.id);
            assert!(node.attached() == leader.attached(), "node {}", node.id);
            assert_eq!(node.events(), leader.events(), "node {}", node.id);
        }
        expected
    }

    /// The fingerprints of all running nodes at one log entry.
    pub async fn fingerprints(&self) -> BTreeMap<u64, Fingerprint> {
        let leader = &self.nodes[&self.leader().await];
        let index = leader.group.take_fingerprints().await.expect("it leads");
        let started = Instant::now();
        loop {
            let taken = self.nodes.values().map(|node| {
                let FingerprintOf::Taken(taken) = node.group.fingerprint(index) else {
                    return None;
                };
                Some((node.id, taken))
            });
            if let Some(taken) = taken.collect() {
                return taken;
            }
            assert!(started.elapsed() < WAIT_TIMEOUT, "no fingerprint");
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
    }

    /// Cuts the link between `a` and `b`. No byte passes once this returns, but the sockets stay
    /// open.
    pub async fn cut(&self, a: u64, b: u64) {
        for ends in [(a, b), (b, a)] {
            let link = &self.links[&ends];
            link.cut.send_replace(true);
            while Arc::strong_count(&link.carrying) > 1 {
                tokio::time::sleep(Duration::from_millis(1)).await;
            }
        }
    }

    /// Limits the bytes that `from` sends to `to` over the connection that it has dialled.
    pub fn slow_down(&self, from: u64, to: u64, bytes_per_s: u64) {
        let traffic = &self.links[&(from, to)].carrying;
        traffic.bytes_per_s.store(bytes_per_s, Ordering::Relaxed);
    }

    /// These bytes so far.
    pub fn sent_bytes(&self, from: u64, to: u64) -> u64 {
        let traffic = &self.links[&(from, to)].carrying;
        traffic.bytes.load(Ordering::Relaxed)
    }

    pub fn heal(&self) {
        for link in self.links.values() {
            link.cut.send_replace(false);
        }
    }

    pub async fn shutdown(mut self) {
        let ids: Vec<u64> = self.nodes.keys().copied().collect();
        for id in ids {
            self.stop(id).await;
        }
    }
}

impl Link {
    async fn open() -> Link {
        let listener = TcpListener::bind("127.0.0.1:0").await.expect("binds");
        let addr = listener.local_addr().expect("bound");
        let cut = watch::Sender::new(false);
        let target = watch::Sender::new(String::new());
        let (cuts, targets) = (cut.subscribe(), target.subscribe());
        let carrying = Arc::<Traffic>::default();
        let carries = Arc::downgrade(&carrying);
        tokio::spawn(async move {
            while let Ok((client, _)) = listener.accept().await {
                let Some(carrying) = carries.upgrade() else {
                    return;
                };
                let target = targets.borrow().clone();
                tokio::spawn(forward(client, target, cuts.clone(), carrying));
            }
        });
        Link {
            addr,
            cut,
            target,
            carrying,
        }
    }
}

/// Forwards a connection. While the link is cut, bytes and new connections are lost, and no socket
/// is closed.
async fn forward(
    mut client: TcpStream,
    target: String,
    mut cut: watch::Receiver<bool>,
    carrying: Arc<Traffic>,
) {
    if *cut.borrow() {
        drop(carrying);
    } else {
        let carried = async {
            let traffic = carrying;
            let Ok(mut server) = TcpStream::connect(target).await else {
                return;
            };
            let ((requests, mut to_client), (mut answers, to_server)) =
                (client.split(), server.split());
            let _ended = tokio::select! {
                ended = traffic.carry(requests, to_server) => ended,
                ended = tokio::io::copy(&mut answers, &mut to_client) => ended.map(drop),
            };
        };
        tokio::select! {
            () = carried => return,
            changed = cut.wait_for(|cut| *cut) => if changed.is_err() { return },
        }
    }
    let _healed = cut.wait_for(|cut| !*cut).await;
}

impl Traffic {
    async fn carry(
        &self,
        mut from: impl AsyncRead + Unpin,
        mut to: impl AsyncWrite + Unpin,
    ) -> std::io::Result<()> {
        let mut buffer = vec![0; 32 << 10];
        while let read @ 1.. = from.read(&mut buffer).await? {
            let bytes_per_s = self.bytes_per_s.load(Ordering::Relaxed);
            if let Some(time_ms) = (1000 * read as u64).checked_div(bytes_per_s) {
                tokio::time::sleep(Duration::from_millis(time_ms)).await;
            }
            self.bytes.fetch_add(read as u64, Ordering::Relaxed);
            to.write_all(&buffer[..read]).await?;
        }
        Ok(())
    }
}
