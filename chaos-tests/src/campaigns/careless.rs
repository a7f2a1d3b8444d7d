//! Ordinary mistakes of operators, each in a cluster of its own that serves clients. No
//! acknowledged message is lost, and no node reports that it is ready while it is not. Where an
//! operator has to act, `/readyz`, `cluster status` or the log names the problem (P23, P24).

mod configuration;
mod foreign_nodes;
mod processes;
mod volumes;

use std::time::{Duration, Instant};

use super::{Options, finish_round, require_acknowledged};
use crate::cluster::Cluster;
use crate::history::Published;
use crate::publisher::Publisher;
use crate::report::Report;
use crate::scene::{Scene, Work, blocking};

const NODES: usize = 3;
const ALL: [usize; NODES] = [0, 1, 2];
/// How long a mistake lasts before it is corrected, where the nodes would do harm only later.
const AWAY: Duration = Duration::from_secs(6);
/// Acknowledgements after which a publisher counts as served.
const SERVED: u64 = 50;

/// A mistake, with its correction.
struct Mistake {
    name: &'static str,
    /// The part before there are clients.
    founding: fn(&mut Cluster, &mut Report) -> Result<(), String>,
    /// The part while clients publish.
    operation: fn(&mut Scene, &mut Report) -> Result<(), String>,
}

/// They are made in this order, from the one that the seed chooses.
static MISTAKES: [Mistake; ROUNDS as usize] = [
    Mistake::in_operation("other settings in one file", configuration::other_settings),
    Mistake::in_operation("two of three volumes empty", volumes::two_of_three_empty),
    Mistake::in_operation("all nodes stopped at once", processes::all_stopped),
    Mistake::in_operation("nodes of a test installation", foreign_nodes::staging),
    Mistake::in_operation("empty founder starts first", volumes::empty_founder_first),
    Mistake::at_founding("seeds without the others", configuration::own_seeds),
    Mistake::in_operation("log that is not read", processes::unread_logs),
    Mistake::in_operation("started before the end", processes::started_too_early),
    Mistake {
        name: "node of a cluster before",
        founding: foreign_nodes::begun_anew,
        operation: foreign_nodes::forgotten_node,
    },
    Mistake::in_operation("new addresses", configuration::new_addresses),
    Mistake::in_operation("two of three nodes lost", volumes::two_lost_for_good),
    Mistake::in_operation("ordered start", processes::ordered_start),
    Mistake::in_operation("address of another cluster", foreign_nodes::reused_address),
    Mistake::at_founding("every node is to found", configuration::own_bootstrap),
    Mistake::in_operation("empty founder, silent nodes", volumes::empty_founder_alone),
    Mistake::in_operation("expired certificate", configuration::expired_certificate),
    Mistake::in_operation("one empty volume", volumes::one_empty),
    Mistake::in_operation(
        "empty founder without seeds",
        volumes::empty_founder_unaware,
    ),
    Mistake {
        name: "one copy in the founder's file",
        founding: configuration::found_with_one_copy,
        operation: configuration::correct_copies,
    },
    Mistake::in_operation("removed node returns", foreign_nodes::removed_node),
    Mistake::in_operation("two nodes set back", volumes::two_set_back),
    Mistake::in_operation("two set back, third late", volumes::two_set_back_alone),
    Mistake::in_operation("volumes not mounted", volumes::not_mounted),
];

pub(super) const ROUNDS: u32 = 23;

pub(super) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let mut published = Vec::new();
    let first = options.seed % u64::from(ROUNDS);
    let order = MISTAKES.iter().cycle();
    for mistake in order.skip(first as usize).take(options.rounds as usize) {
        let started = Instant::now();
        let mut of_round = Report::new(mistake.name, "", &[], !options.lenient);
        match mistake.make(options, &mut of_round).await {
            Ok(of_clients) => published.extend(of_clients),
            Err(why) => of_round.check("put right", false, "yes", why),
        }
        let result = if of_round.passed() {
            "passed"
        } else {
            "FAILED"
        };
        let took = started.elapsed();
        finish_round(report, format!("{}: {result} in {took:.1?}", mistake.name));
        report.include(of_round);
    }
    require_acknowledged(report, options, &published);
    Ok(())
}

impl Mistake {
    const fn at_founding(
        name: &'static str,
        founding: fn(&mut Cluster, &mut Report) -> Result<(), String>,
    ) -> Self {
        Mistake {
            name,
            founding,
            operation: |_, _| Ok(()),
        }
    }

    const fn in_operation(
        name: &'static str,
        operation: fn(&mut Scene, &mut Report) -> Result<(), String>,
    ) -> Self {
        Mistake {
            name,
            founding: |_, _| Ok(()),
            operation,
        }
    }

    /// Makes the mistake and corrects it. Afterwards the cluster must be whole again, and report no
    /// problem.
    async fn make(&self, options: &Options, report: &mut Report) -> Result<Vec<Published>, String> {
        let mut cluster = blocking(|| Cluster::start(options.setup(NODES, None)))?;
        blocking(|| (self.founding)(&mut cluster, report))?;
        let mut scene = Scene::with(cluster, &Work::on_any(NODES, options.rate)).await?;
        blocking(|| {
            serves(&scene)?;
            (self.operation)(&mut scene, report)?;
            scene.cluster.wait_for_all_replicas(&ALL)?;
            is_without_problems(&scene.cluster)?;
            serves(&scene)
        })?;
        let (_cluster, published) = scene.finish(report, NODES).await?;
        Ok(published)
    }
}

/// Waits until every publisher gets acknowledgements.
fn serves(scene: &Scene) -> Result<(), String> {
    let acknowledged = scene.publishers.iter().map(Publisher::acknowledged);
    let before: Vec<u64> = acknowledged.collect();
    let failure = "a publisher gets no acknowledgements";
    scene.cluster.wait_until(failure, |_| {
        let mut publishers = scene.publishers.iter().zip(&before);
        publishers.all(|(publisher, before)| publisher.acknowledged() >= before + SERVED)
    })
}

/// Waits until `cluster status` lists no problem, whichever node it asks.
fn is_without_problems(cluster: &Cluster) -> Result<(), String> {
    let mut problems = Vec::new();
    let waited = cluster.wait_until("problems remain", |cluster| {
        problems = ALL.map(|at| cluster.node(at).problems()).concat();
        problems.is_empty()
    });
    waited.map_err(|why| format!("{}\n{why}", problems.join("\n")))
}

/// Waits until `cluster status` of node `at` lists a problem that contains `expected`. Returns the
/// problem.
fn lists(cluster: &Cluster, at: usize, expected: &str) -> Result<String, String> {
    let mut problems = Vec::new();
    let failure = format!(
        "`cluster status` of node {} does not say {expected:?}",
        at + 1
    );
    let is_listed = |problem: &String| problem.contains(expected);
    let waited = cluster.wait_until(&failure, |cluster| {
        problems = cluster.node(at).problems();
        problems.iter().any(is_listed)
    });
    waited.map_err(|why| format!("{why}\n{}", problems.join("\n")))?;
    Ok(problems.into_iter().find(is_listed).unwrap_or_default())
}

/// Waits until node `at` is not ready, and `/readyz` gives a reason that contains `expected`.
fn refuses(cluster: &Cluster, at: usize, expected: &str) -> Result<(), String> {
    let failure = format!("/readyz of node {} does not say {expected:?}", at + 1);
    cluster.wait_until(&failure, |cluster| {
        let readiness = cluster.node(at).readiness();
        readiness.is_some_and(|(status, text)| status == 503 && text.contains(expected))
    })
}

/// Same as [`refuses`], for a node that has just started and must not become ready for a while.
fn waits(cluster: &Cluster, at: usize, expected: &str, report: &mut Report) -> Result<(), String> {
    let started = Instant::now();
    let mut is_ready = false;
    while started.elapsed() < AWAY {
        is_ready |= cluster.node(at).is_ready();
        std::thread::sleep(Duration::from_millis(100));
    }
    report.none("nodes that were wrongly ready", u64::from(is_ready));
    refuses(cluster, at, expected)
}

/// Restarts a stopped or running node without its data.
fn replace(cluster: &mut Cluster, at: usize) -> Result<(), String> {
    cluster.kill(&[at])?;
    cluster.node(at).lose_data()?;
    cluster.restart(&[at])
}

/// The configuration with other values for the first key of each name.
fn with_values(config: &str, values: &[(&str, &str)]) -> String {
    let mut lines: Vec<String> = config.lines().map(str::to_owned).collect();
    for (key, value) in values {
        let is_key = |line: &&mut String| line.starts_with(&format!("{key} = "));
        if let Some(line) = lines.iter_mut().find(is_key) {
            *line = format!("{key} = {value}");
        }
    }
    lines.join("\n")
}
