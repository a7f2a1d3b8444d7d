//! Starts a cluster, and runs many seeds on all cores.
#![allow(unreachable_pub, reason = "a module of several test files")]

use std::any::Any;
use std::fmt;
use std::ops::Range;
use std::panic::{AssertUnwindSafe, catch_unwind};
use std::sync::{Arc, Mutex};

use meridian_simulation::cluster::{Cluster, THREE_NODES};
use meridian_simulation::defect::Plan;
use meridian_simulation::sim::{Nanos, SECOND, Sim};
use meridian_simulation::{Outcome, run};

/// Time limit for the start of the nodes, and for each request.
pub const WAIT_MAX: Nanos = 60 * SECOND;

/// Starts a cluster. Returns when each node serves, and knows all nodes.
pub fn start(sim: &Arc<Sim>) -> Arc<Cluster> {
    let cluster = Cluster::new(sim, THREE_NODES, Plan::Ordinary);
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
    plan: Plan,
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
            "to repeat the run with all its events: MERIDIAN_STORY=1 "
        )?;
        match self.plan {
            Plan::Ordinary => write!(f, "make simulate SEEDS={from}..{to}"),
            Plan::Planted(_) | Plan::Control(_) => {
                write!(f, "cargo test --workspace --test tests every_defect")
            }
        }
    }
}

/// Parses an environment variable of the form `from..to`.
pub fn range(variable: &str) -> Option<Range<u64>> {
    let value = std::env::var(variable).ok()?;
    let (from, to) = value.split_once("..").unwrap_or(("", ""));
    match (from.parse(), to.parse()) {
        (Ok(from), Ok(to)) => Some(from..to),
        _ => panic!("{variable} is to be from..to, such as 0..10000, and not {value:?}"),
    }
}

/// Calls `work` for each of `inputs`, in one thread per core. Returns the results in order.
pub fn on_all_cores<I, R: Send>(
    inputs: impl Iterator<Item = I> + Send,
    work: impl Fn(I) -> R + Sync,
) -> Vec<R> {
    let (inputs, results) = (Mutex::new(inputs.enumerate()), Mutex::new(Vec::new()));
    let next = || inputs.lock().unwrap().next();
    let threads = std::thread::available_parallelism().map_or(1, usize::from);
    std::thread::scope(|scope| {
        for _ in 0..threads {
            scope.spawn(|| {
                while let Some((number, input)) = next() {
                    let result = work(input);
                    results.lock().unwrap().push((number, result));
                }
            });
        }
    });
    let mut results = results.into_inner().unwrap();
    results.sort_by_key(|(number, _)| *number);
    results.into_iter().map(|(_, result)| result).collect()
}

/// Runs `seed`. A panic fails it, as a violated invariant does.
pub fn try_seed(seed: u64, plan: Plan) -> Result<Outcome, Failed> {
    let (faults, event_texts) = match catch_unwind(AssertUnwindSafe(|| run(seed, plan))) {
        Ok(outcome) if outcome.faults.is_empty() => return Ok(outcome),
        Ok(outcome) => (outcome.faults, outcome.event_texts),
        Err(panic) => {
            let fault = format!("it panics: {}", panic_message(&*panic));
            (vec![fault], Vec::new())
        }
    };
    Err(Failed {
        seed,
        faults,
        plan,
        event_texts,
    })
}

fn panic_message(panic: &(dyn Any + Send)) -> String {
    let text = panic.downcast_ref::<&str>().map(ToString::to_string);
    text.or_else(|| panic.downcast_ref::<String>().cloned())
        .unwrap_or_default()
}
