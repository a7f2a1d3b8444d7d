//! Starts a cluster, and runs many seeds on all cores.
#![allow(unreachable_pub, reason = "a module of several test files")]

use std::any::Any;
use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::atomic::{AtomicU64, Ordering};
use std::sync::{Arc, Mutex};

use meridian_simulation::cluster::{Cluster, THREE_NODES};
use meridian_simulation::defect::Defect;
use meridian_simulation::run;
use meridian_simulation::sim::{Nanos, SECOND, Sim};

/// Time limit for the start of the nodes, and for each request.
pub const WAIT_MAX: Nanos = 60 * SECOND;

/// Starts a cluster. Returns when each node serves, and knows all nodes.
pub fn start(sim: &Arc<Sim>) -> Arc<Cluster> {
    let cluster = Cluster::new(sim, THREE_NODES, None);
    for &id in THREE_NODES {
        cluster.start(id);
    }
    let knows_all = |id: &u64| {
        let node = cluster.node(*id);
        node.is_some_and(|node| node.cluster.meta.lock().nodes().len() == THREE_NODES.len())
    };
    sim.run_until(WAIT_MAX, || THREE_NODES.iter().all(knows_all));
    assert!(THREE_NODES.iter().all(knows_all), "a node has not started");
    cluster
}

/// A failed seed.
#[derive(Debug)]
pub struct Failed {
    /// The seed.
    pub seed: u64,
    /// The violations.
    pub faults: Vec<String>,
    event_texts: Vec<String>,
}

impl fmt::Display for Failed {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        for line in &self.event_texts {
            writeln!(f, "{line}")?;
        }
        writeln!(f, "seed {} fails:", self.seed)?;
        for fault in self.faults.iter().take(8) {
            writeln!(f, "- {fault}")?;
        }
        let (from, to) = (self.seed, self.seed + 1);
        write!(
            f,
            "to repeat the run with all its events: MERIDIAN_STORY=1 make simulate SEEDS={from}..{to}"
        )
    }
}

/// The results of many seeds.
#[derive(Default)]
pub struct Searched {
    /// The failed seeds in order.
    pub failed: Vec<Failed>,
    /// Number of acknowledged messages.
    pub acked: usize,
    /// Number of messages that arrived.
    pub arrived: usize,
    /// Number of comparisons between replicas.
    pub compared: u64,
}

/// Parses an environment variable of the form `from..to`.
#[allow(dead_code, reason = "of one test file only")]
pub fn range(variable: &str) -> Option<Range<u64>> {
    let value = std::env::var(variable).ok()?;
    let (from, to) = value.split_once("..").unwrap_or(("", ""));
    match (from.parse(), to.parse()) {
        (Ok(from), Ok(to)) => Some(from..to),
        _ => panic!("{variable} is to be from..to, such as 0..10000, and not {value:?}"),
    }
}

/// Runs `seeds` until `enough` of them have failed.
pub fn search(seeds: Range<u64>, defect: Option<Defect>, enough: usize) -> Searched {
    let next = AtomicU64::new(seeds.start);
    let searched = Mutex::new(Searched::default());
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                loop {
                    let seed = next.fetch_add(1, Ordering::Relaxed);
                    let is_over = || searched.lock().unwrap().failed.len() >= enough;
                    if seed >= seeds.end || is_over() {
                        return;
                    }
                    one(seed, defect, &searched);
                }
            });
        }
    });
    let mut searched = searched.into_inner().unwrap();
    searched.failed.sort_by_key(|failed| failed.seed);
    searched
}

fn one(seed: u64, defect: Option<Defect>, searched: &Mutex<Searched>) {
    let outcome = catch_unwind(AssertUnwindSafe(|| run(seed, defect)));
    let mut searched = searched.lock().unwrap();
    let (faults, event_texts) = match outcome {
        Ok(outcome) => {
            searched.acked += outcome.acked;
            searched.arrived += outcome.arrived;
            searched.compared += outcome.compared;
            (outcome.faults, outcome.event_texts)
        }
        Err(panic) => (
            vec![format!("it panics: {}", panic_message(&*panic))],
            Vec::new(),
        ),
    };
    if !faults.is_empty() {
        searched.failed.push(Failed {
            seed,
            faults,
            event_texts,
        });
    }
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_default()
}
