//! A leader is killed between any two packets of a conversation.
//!
//! Many conversations run concurrently, each up to a gap of its own. When all have reached their
//! gaps, one node is killed, and they continue while it dies: their next packets race with its end.
//! In `elsewhere` the clients are on a node that leads nothing, and the conversation must continue
//! as if nothing had happened; in `own_node` the killed node is the client's own, and the client
//! reconnects to another. `light_node` is `elsewhere` on a node without the shard of the topics.
//!
//! `MERIDIAN_GAPS=all` plays every gap, a number selects that many for each kill; `MERIDIAN_SEED`
//! chooses others.

#[path = "gaps/elsewhere.rs"]
mod elsewhere;
#[path = "gaps/light_node.rs"]
mod light_node;
#[path = "gaps/own_node.rs"]
mod own_node;

use std::sync::OnceLock;
use std::sync::atomic::{AtomicUsize, Ordering};
use std::time::{Duration, Instant};

use crate::conformance::player::unique;
use crate::support::Cluster;

/// The last word of a client id selects the home shard of its session, and the second level of a
/// topic selects the topic's shard. So the node that is killed can lead either.
const CONFIG: &str = "[limits]\nreceive_maximum = 8\n[sharding]\nroots = [\"top\"]\nregions = [\"north\", \"south\"]\n\
     default_shards = 1\nclient_region = '(?<region>north|south).$'\n";
/// Leaders of the groups; nodes by their place. The third node leads nothing, so clients on it do
/// not lose their leader.
const LEADS: [(&str, usize); 4] = [("meta", 1), ("north", 0), ("south", 1), ("default-0", 0)];
/// Conversations that run at a time.
const AT_ONCE: usize = 150;
/// The next packets are sent at most this long before the kill, or after it.
const RACE: Duration = Duration::from_millis(12);

/// The home shard of a session, and the shard of its topics.
#[derive(Debug, Clone, Copy)]
struct Places {
    home: &'static str,
    topics: &'static str,
}

const TOPICS_ELSEWHERE: Places = Places {
    home: "north",
    topics: "south",
};
const SAME_SHARD: Places = Places {
    home: "north",
    topics: "north",
};
const SESSION_ELSEWHERE: Places = Places {
    home: "south",
    topics: "north",
};

impl Places {
    /// A unique name for client ids and topics that [`CONFIG`] maps to these shards.
    fn name(self, label: &str) -> String {
        format!("top/{}-{}-{}", self.topics, unique(label), self.home)
    }
}

/// The barrier at which all conversations wait until a node is killed.
#[derive(Default)]
struct KillBarrier {
    arrived: AtomicUsize,
    release: OnceLock<()>,
}

impl KillBarrier {
    /// Returns near the kill: at a random moment before or after it.
    fn wait_for_kill(&self, random: u64) {
        self.arrived.fetch_add(1, Ordering::SeqCst);
        self.release.wait();
        std::thread::sleep(RACE.mul_f64((random % 2000) as f64 / 1000.0));
    }

    /// Waits until `wanted` conversations have arrived, and kills.
    fn kill(&self, wanted: usize, kill: impl FnOnce()) {
        let deadline = Instant::now() + Duration::from_secs(120);
        while self.arrived.load(Ordering::SeqCst) < wanted {
            assert!(
                Instant::now() < deadline,
                "all reach their gaps: {} of {wanted} did",
                self.arrived.load(Ordering::SeqCst)
            );
            std::thread::sleep(Duration::from_millis(1));
        }
        self.release.get_or_init(|| ());
        std::thread::sleep(RACE);
        kill();
    }
}

/// The place of one conversation at the barrier. Dropping it counts as arriving, so that the others
/// do not wait for a failed conversation.
struct BarrierPlace<'a> {
    barrier: &'a KillBarrier,
    has_arrived: bool,
}

impl BarrierPlace<'_> {
    fn wait_for_kill(&mut self, random: u64) {
        assert!(!self.has_arrived, "each waits once");
        self.has_arrived = true;
        self.barrier.wait_for_kill(random);
    }
}

impl Drop for BarrierPlace<'_> {
    fn drop(&mut self) {
        if !self.has_arrived {
            self.barrier.arrived.fetch_add(1, Ordering::SeqCst);
        }
    }
}

/// Plays all of `gaps` at once, and kills node `victim` when each has reached its gap. Returns
/// those that failed.
fn round<G: std::fmt::Debug + Sync>(
    cluster: &mut Cluster,
    victim: usize,
    gaps: &[G],
    hold: impl Fn(&G, BarrierPlace<'_>, &[u16], u64) + Sync,
) -> Vec<String> {
    round_of((cluster, &LEADS), victim, gaps, hold)
}

/// The same for a cluster with other leaders than [`LEADS`].
fn round_of<G: std::fmt::Debug + Sync>(
    (cluster, leads): (&mut Cluster, &[(&str, usize)]),
    victim: usize,
    gaps: &[G],
    hold: impl Fn(&G, BarrierPlace<'_>, &[u16], u64) + Sync,
) -> Vec<String> {
    let ports: Vec<u16> = cluster.nodes.iter().map(|node| node.mqtt).collect();
    let barrier = KillBarrier::default();
    let failed = std::thread::scope(|scope| {
        let holding: Vec<_> = gaps
            .iter()
            .zip(0..)
            .map(|(gap, number)| {
                let place = BarrierPlace {
                    barrier: &barrier,
                    has_arrived: false,
                };
                let (hold, ports) = (&hold, &ports);
                let random = splitmix(seed().wrapping_add(number));
                scope.spawn(move || hold(gap, place, ports, random))
            })
            .collect();
        barrier.kill(gaps.len(), || cluster.nodes[victim].kill());
        let ended = holding.into_iter().map(std::thread::ScopedJoinHandle::join);
        let failed = gaps.iter().zip(ended).filter(|(_, ended)| ended.is_err());
        failed.map(|(gap, _)| format!("{gap:?}")).collect()
    });
    cluster.nodes[victim].restart();
    cluster.wait_for_all_replicas();
    cluster.lead(leads);
    failed
}

fn seed() -> u64 {
    std::env::var("MERIDIAN_SEED")
        .map_or(1, |seed| seed.parse().expect("MERIDIAN_SEED is a number"))
}

fn splitmix(seed: u64) -> u64 {
    let mut mixed = seed.wrapping_mul(0x9E37_79B9_7F4A_7C15);
    mixed = (mixed ^ (mixed >> 30)).wrapping_mul(0xBF58_476D_1CE4_E5B9);
    mixed = (mixed ^ (mixed >> 27)).wrapping_mul(0x94D0_49BB_1331_11EB);
    mixed ^ (mixed >> 31)
}

/// The gaps to play, in one portion for each kill.
fn portions<G>(mut all: Vec<G>) -> Vec<Vec<G>> {
    // Shuffled, so that each portion has some of every kind.
    for at in (1..all.len()).rev() {
        let other = splitmix(seed().wrapping_add(at as u64)) % (at as u64 + 1);
        all.swap(at, other as usize);
    }
    match std::env::var("MERIDIAN_GAPS").as_deref() {
        Ok("all") => {}
        Ok(count) => all.truncate(count.parse().expect("MERIDIAN_GAPS is `all` or a number")),
        Err(_) => all.truncate(AT_ONCE),
    }
    let mut portions = Vec::new();
    while !all.is_empty() {
        let rest = all.split_off(all.len().min(AT_ONCE));
        portions.push(std::mem::replace(&mut all, rest));
    }
    portions
}
