//! The site that serves is lost under load, and the one that stands by is promoted (P34). Then
//! the lost site runs again with its data, and must acknowledge nothing, and not disturb the
//! sinks of the other one (P35).

use std::collections::BTreeSet;
use std::time::{Duration, Instant};

use super::{Options, finish_round, require_acknowledged};
use crate::cluster::{Cluster, Node, Setup};
use crate::destinations::{Database, free_port};
use crate::fixes::Fix;
use crate::history::{End, Published, gaps};
use crate::publisher::{Content, Publisher, Task};
use crate::random::Random;
use crate::report::Report;
use crate::scene::blocking;

/// The nodes of the site that serves at first.
const FIRST: [usize; 3] = [0, 1, 2];
const DEVICES: u64 = 20;
/// The shortest load before the region is lost.
const LOAD_MIN: Duration = Duration::from_secs(3);
/// How long the lost site runs beside the other one. Its sinks would write in this time.
const BESIDE: Duration = Duration::from_secs(5);
/// The publisher may still read answers of killed nodes for so long.
const ANSWERS_UNDER_WAY: Duration = Duration::from_secs(1);
/// Time limit for the answers to the last publications.
const FINISH_MAX: Duration = Duration::from_secs(90);
/// The most that a lost region may take with it.
const LOSS_MAX: Duration = Duration::from_secs(60);
/// Time limit for the first acknowledgement of the promoted region.
const SERVED_MAX: Duration = Duration::from_secs(15 * 60);

/// The source of the decision that the second region takes over.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum Decider {
    Operator,
    Witness,
}

pub(super) async fn run(
    options: &Options,
    report: &mut Report,
    decider: Decider,
) -> Result<(), String> {
    let database = blocking(Database::start);
    let mut random = Random::new(options.seed);
    let (mut losses, mut outages, mut published) = (Vec::new(), Vec::new(), Vec::new());
    for round in 0..options.rounds {
        let load = LOAD_MIN + Duration::from_millis(random.below(2000));
        let number = usize::try_from(round).unwrap_or(0);
        let round = lose_region(options, &database, (number, decider), load).await?;
        let outage = gaps(&[round.lost_at], &round.published.acknowledgements());
        let outage = outage.first().copied().unwrap_or_default();
        let missing = round.missing(&database, round.number, &round.published);
        let after_return = round.missing(&database, round.number + 1, &round.after_return);
        report.none(
            "fixes that were acknowledged after the loss, without a row",
            missing.after_loss + after_return.count,
        );
        report.none(
            "nodes of the lost site that were ready again",
            round.ready_again,
        );
        let acknowledged = round.after_return.acknowledgements().len() as u64;
        report.at_least("acknowledged after its return", acknowledged, 1);
        finish_round(
            report,
            format!(
                "served again after {outage:.1?}; {} acknowledged fixes lost, the first one {:.0?} before the region",
                missing.count, missing.loss
            ),
        );
        losses.push(missing.loss);
        outages.push(outage);
        published.push(round.published);
    }
    let rows = database.positions();
    let distinct: BTreeSet<&(String, u64)> = rows.iter().collect();
    report.none(
        "positions written again",
        (rows.len() - distinct.len()) as u64,
    );
    let (alerts, repeated) = database.alerts();
    report.none("alerts written again", repeated);
    report.at_least("alerts", alerts, u64::from(options.rounds));
    report.within(
        "age of the oldest acknowledged fix that was lost (RPO)",
        losses.iter().copied().max().unwrap_or_default(),
        LOSS_MAX,
    );
    report.within(
        "from the loss until the first PUBACK (RTO)",
        outages.iter().copied().max().unwrap_or_default(),
        SERVED_MAX,
    );
    report.times("RPO", &losses);
    report.times("RTO", &outages);
    require_acknowledged(report, options, &published);
    Ok(())
}

/// A region that was lost, and the publisher that went to the other one.
struct Lost {
    /// Number of the publisher.
    number: usize,
    lost_at: Instant,
    published: Published,
    /// The publications of the publisher with the next number, which tries the lost site first
    /// when that returns.
    after_return: Published,
    /// Nodes of the lost site that were ready after a restart.
    ready_again: u64,
}

/// Acknowledged fixes without a row in the database.
#[derive(Default)]
struct Missing {
    count: u64,
    /// Those that were acknowledged after the loss of the region.
    after_loss: u64,
    /// From the acknowledgement of the first one to the loss of the region.
    loss: Duration,
}

impl Lost {
    fn missing(&self, database: &Database, publisher: usize, published: &Published) -> Missing {
        let rows: BTreeSet<(String, u64)> = blocking(|| database.positions()).into_iter().collect();
        let mut missing = Missing::default();
        for (number, publication) in (0..).zip(&published.publications) {
            let fix = Fix {
                publisher,
                number,
                devices: DEVICES,
            };
            let Some((at, End::Acknowledged)) = publication.end else {
                continue;
            };
            if rows.contains(&(fix.device(), fix.ts_ms())) {
                continue;
            }
            missing.count += 1;
            if at > self.lost_at + ANSWERS_UNDER_WAY {
                missing.after_loss += 1;
            }
            let before = self.lost_at.saturating_duration_since(at);
            missing.loss = missing.loss.max(before);
        }
        missing
    }
}

/// Starts both regions. Returns the place of the node that stands by.
fn start_regions(setup: Setup<'_>, decider: Decider) -> Result<(Cluster, usize), String> {
    let mut cluster = Cluster::start(setup)?;
    let mut keys = "[cluster]\n".to_owned();
    if decider == Decider::Witness {
        let address = format!("\"127.0.0.1:{}\"", free_port());
        cluster.add_with(|config| {
            let (node, _) = config.split_once("[cluster]").unwrap_or_default();
            format!(
                "{node}witness = true\n[cluster]\nname = \"chaos\"\nbind = {address}\n\
                 [listeners.http]\nbind = \"127.0.0.1:0\"\n"
            )
        })?;
        keys.push_str(&format!("witness = {address}\n"));
        cluster.kill(&FIRST)?;
        for node in FIRST.map(|at| cluster.node(at)) {
            node.configure(|config| config.replacen("[cluster]\n", &keys, 1))?;
        }
        cluster.restart(&FIRST)?;
        cluster.wait_for_all_replicas(&FIRST)?;
    }
    let standby = cluster.add_with(|config| {
        let config = config.replacen("[cluster]\n", &keys, 1);
        config.replacen("[node]\n", "[node]\nstandby = true\n", 1)
    })?;
    cluster.put_fence()?;
    cluster.wait_until("the second region does not stand by", |cluster| {
        stands_by(cluster.node(standby))
    })?;
    Ok((cluster, standby))
}

/// Loses a region after some time under load, waits for the other one or promotes it, and lets the
/// first one run again.
async fn lose_region(
    options: &Options,
    database: &Database,
    (round, decider): (usize, Decider),
    load: Duration,
) -> Result<Lost, String> {
    let mut setup = options.setup(FIRST.len(), None);
    setup.more = database.section(&format!("history-{round}"));
    let (mut cluster, standby) = blocking(|| start_regions(setup, decider))?;
    let places = FIRST.into_iter().chain([standby]);
    let addresses: Vec<_> = places.map(|at| cluster.node(at).mqtt).collect();
    let publish = |number| {
        Publisher::start(Task {
            number,
            addresses: addresses.clone(),
            content: Content::Fixes {
                devices: DEVICES,
                has_border: false,
            },
            rate: options.rate,
        })
    };
    let number = 2 * round;
    let publisher = publish(number);
    tokio::time::sleep(load).await;
    // Without a witness, a region that continues serves until it reaches the other one.
    let pauses = decider == Decider::Witness && round % 2 == 1;
    match pauses {
        true => FIRST
            .iter()
            .try_for_each(|at| cluster.node(*at).pause(true))?,
        false => cluster.kill(&FIRST)?,
    }
    let lost_at = Instant::now();
    if decider == Decider::Operator {
        blocking(|| cluster.node(standby).promote())?;
    }
    let is_served = |cluster: &Cluster| cluster.node(standby).is_ready();
    blocking(|| cluster.wait_until("the second region does not take over", is_served))?;
    let before = publisher.acknowledged();
    let is_served = |_: &Cluster| publisher.acknowledged() > before;
    blocking(|| cluster.wait_until("the promoted region acknowledges nothing", is_served))?;
    let returning = publish(number + 1);
    match pauses {
        true => FIRST
            .iter()
            .try_for_each(|at| cluster.node(*at).pause(false))?,
        false => cluster.restart(&FIRST)?,
    }
    let ready_again = blocking(|| wait_until_replaced(&cluster))?;
    tokio::time::sleep(BESIDE).await;
    let published = publisher.finish(FINISH_MAX).await?;
    let after_return = returning.finish(FINISH_MAX).await?;
    let has_written = |cluster: &Cluster| has_written_all(cluster.node(standby));
    blocking(|| cluster.wait_until("the sink of the promoted region is behind", has_written))?;
    Ok(Lost {
        number,
        lost_at,
        published,
        after_return,
        ready_again,
    })
}

/// Waits until each node of the lost site says that it was replaced. Returns how many of them
/// were ready before.
fn wait_until_replaced(cluster: &Cluster) -> Result<u64, String> {
    let mut ready = BTreeSet::new();
    cluster.wait_until(
        "the lost site does not learn that it was replaced",
        |cluster| {
            let answers = FIRST.map(|at| cluster.node(at).readiness().unwrap_or_default());
            ready.extend(FIRST.into_iter().filter(|at| answers[*at].0 == 200));
            answers
                .iter()
                .all(|(_, text)| text.contains("was replaced by"))
        },
    )?;
    Ok(ready.len() as u64)
}

fn stands_by(node: &Node) -> bool {
    let readiness = node.readiness();
    readiness.is_some_and(|(_, text)| text.starts_with("standby: ") && text.contains(" s behind"))
}

fn has_written_all(node: &Node) -> bool {
    let sinks = node.get("sinks");
    let sinks = sinks.as_ref().and_then(|sinks| sinks["data"].as_array());
    sinks.is_some_and(|sinks| {
        let mut sinks = sinks.iter();
        sinks.all(|sink| sink["state"] == "running" && sink["lag_seconds"] == 0.0)
    })
}
