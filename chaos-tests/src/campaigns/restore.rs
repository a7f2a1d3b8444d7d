//! All nodes are lost with their disks under load, and the cluster is restored from its bucket: the
//! backup from before the load, and the copy of the log (P37).

use std::time::{Duration, Instant};

use super::{Options, finish_round, require_acknowledged};
use crate::cluster::{Cluster, Node};
use crate::destinations::s3::{KEY_ID, S3Server, SECRET};
use crate::fixes::{Fix, REGION};
use crate::history::{End, Published};
use crate::publisher::{Content, Publisher, Task};
use crate::random::Random;
use crate::report::Report;
use crate::scene::blocking;

const NODES: usize = 3;
/// Each has an equal part of the rate.
const PUBLISHERS: u32 = 5;
/// Devices of each publisher.
const DEVICES: u64 = 20;
/// The shortest load before the loss. It is longer than [`LOSS_MAX`], so that a restoration of the
/// backup alone fails.
const LOAD_MIN: Duration = Duration::from_secs(65);
/// The same if times are not judged.
const LOAD_MIN_LENIENT: Duration = Duration::from_secs(1);
/// The most that the loss of all nodes may cost.
const LOSS_MAX: Duration = Duration::from_secs(60);

pub(super) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let mut random = Random::new(options.seed);
    let (mut losses, mut restorations, mut published) = (Vec::new(), Vec::new(), Vec::new());
    let mut rates = Vec::new();
    for round in 0..options.rounds {
        let folder = tempfile::tempdir().map_err(|error| error.to_string())?;
        let (_bucket, mut cluster) = blocking(|| start(options, folder.path()))?;
        let load = if options.lenient {
            LOAD_MIN_LENIENT
        } else {
            LOAD_MIN
        };
        let load = load + Duration::from_millis(random.below(5000));
        let lost = lose_all(options, &mut cluster, load, round % 2 == 1, report).await?;
        let begun = Instant::now();
        blocking(|| restore(&mut cluster))?;
        restorations.push(begun.elapsed());
        let found = blocking(|| lost.compare(cluster.node(0)))?;
        report.none("devices at a place that they never reported", found.wrong);
        report.none(
            "rounds that restored no fix",
            u64::from(found.restored == 0),
        );
        let rate = (found.restored + found.missing) * 1000 / lost.load_ms;
        finish_round(
            report,
            format!(
                "{rate} fixes acknowledged a second; {} restored; {} lost, the first one {:.1?} before the end",
                found.restored, found.missing, found.loss
            ),
        );
        blocking(|| {
            let all = cluster.all();
            cluster.restart(&all[1..])?;
            cluster.wait_for_all_replicas(&all)?;
            cluster.replicas_agree(&all)
        })?;
        rates.push(rate);
        losses.push(found.loss);
        published.extend(lost.published);
    }
    let loss = losses.iter().copied().max().unwrap_or_default();
    report.within(
        "age of the oldest acknowledged fix that was lost (RPO)",
        loss,
        LOSS_MAX,
    );
    report.figure(
        "loss in seconds, at most",
        (loss.as_secs_f64() * 10.0).ceil() / 10.0,
    );
    let rate = rates.into_iter().min().unwrap_or_default();
    let wanted = if options.lenient {
        1
    } else {
        u64::from(options.rate) * 9 / 10
    };
    report.at_least(
        "fixes acknowledged a second, in the slowest round",
        rate,
        wanted,
    );
    report.times("RPO", &losses);
    report.times(
        "from the command until the first node is ready",
        &restorations,
    );
    require_acknowledged(report, options, &published);
    Ok(())
}

/// Starts a bucket, and a cluster with encrypted backups in it. Returns after the first backup.
fn start(options: &Options, folder: &std::path::Path) -> Result<(S3Server, Cluster), String> {
    let bucket = S3Server::start(&folder.join("objects"));
    bucket.create_bucket("fleet");
    let key = folder.join("backup.key");
    std::fs::write(&key, "0a".repeat(32)).map_err(|error| error.to_string())?;
    let mut setup = options.setup(NODES, None);
    setup.more = format!(
        "[backup]\npath = \"s3://fleet/backups\"\nendpoint = {:?}\naccess_key_id = {KEY_ID:?}\n\
         secret_access_key = {SECRET:?}\nkey_file = {key:?}\n",
        bucket.url()
    );
    let cluster = Cluster::start(setup)?;
    cluster.wait_until("the cluster makes no backup", |cluster| {
        let schedule = cluster.node(0).get("backup");
        schedule.is_some_and(|schedule| schedule["last_at"].is_string())
    })?;
    cluster.put_fence()?;
    Ok((bucket, cluster))
}

/// The publishers of a cluster that was lost.
struct Lost {
    at: Instant,
    load_ms: u64,
    published: Vec<Published>,
}

/// Loses all nodes after some time under load. `kills_leader`: the leader of the devices' shard is
/// killed and started again halfway.
async fn lose_all(
    options: &Options,
    cluster: &mut Cluster,
    load: Duration,
    kills_leader: bool,
    report: &mut Report,
) -> Result<Lost, String> {
    blocking(|| cluster.require_no_replica(REGION, report))?;
    let all = cluster.all();
    let begun = Instant::now();
    let publishers = (0..PUBLISHERS as usize).map(|number| {
        let mut addresses = cluster.mqtt();
        addresses.rotate_left(number % all.len());
        Publisher::start(Task {
            number,
            addresses,
            content: Content::Fixes {
                devices: DEVICES,
                has_border: false,
            },
            rate: options.rate.div_ceil(PUBLISHERS),
        })
    });
    let publishers: Vec<Publisher> = publishers.collect();
    tokio::time::sleep(load / 2).await;
    if kills_leader {
        let leader = blocking(|| cluster.leader(REGION, 0)).ok_or("the shard has no leader")?;
        cluster.kill(&[leader])?;
        cluster.restart(&[leader])?;
    }
    tokio::time::sleep(load / 2).await;
    if options.lenient {
        blocking(|| wait_for_copy(cluster, &publishers))?;
    }
    blocking(|| cluster.require_questions(report));
    cluster.kill(&all)?;
    let at = Instant::now();
    for node in all {
        cluster.node(node).lose_data()?;
    }
    Ok(Lost {
        at,
        load_ms: u64::try_from((at - begun).as_millis()).unwrap_or(u64::MAX),
        published: publishers.iter().map(Publisher::so_far).collect(),
    })
}

/// Waits until the bucket has some fixes, which a short load on a busy machine does not ensure.
fn wait_for_copy(cluster: &Cluster, publishers: &[Publisher]) -> Result<(), String> {
    cluster.wait_until("too few fixes are acknowledged", |_| {
        publishers
            .iter()
            .all(|publisher| publisher.acknowledged() >= 2 * DEVICES)
    })?;
    let reached = |cluster: &Cluster| {
        let verified = cluster.node(0).backup("verify").unwrap_or_default();
        let mut lines = verified.lines();
        lines.find_map(|line| Some(line.split_once("continues it until ")?.1.to_owned()))
    };
    // Times of this format are ordered as texts. The log goes by the clock of this machine.
    let now = humantime::format_rfc3339_millis(std::time::SystemTime::now()).to_string();
    cluster.wait_until("the copy of the log does not advance", |cluster| {
        std::thread::sleep(Duration::from_millis(400));
        reached(cluster).is_some_and(|reached| reached > now)
    })
}

/// Restores the first node as the documentation says, and waits until it is ready.
fn restore(cluster: &mut Cluster) -> Result<(), String> {
    cluster.node(0).backup("restore")?;
    cluster.restart(&[0])?;
    cluster.wait_until("the restored node is not ready", |cluster| {
        cluster.node(0).is_ready()
    })
}

/// The acknowledged fixes, compared with a restored node.
#[derive(Default)]
struct Found {
    restored: u64,
    missing: u64,
    /// From the acknowledgement of the first missing one to the loss of the nodes.
    loss: Duration,
    /// Devices whose position is none of their fixes.
    wrong: u64,
}

impl Lost {
    fn compare(&self, node: &Node) -> Result<Found, String> {
        let (api, mut found) = (node.api_client(), Found::default());
        for (publisher, published) in self.published.iter().enumerate() {
            let fix = |number| Fix {
                publisher,
                number,
                devices: DEVICES,
            };
            // By device: the number of its fixes that the node has.
            let mut counts = Vec::new();
            for device in 0..DEVICES {
                let path = format!(
                    "positions/{}?consistency=linearizable",
                    fix(device).device()
                );
                counts.push(
                    match (0..10).find_map(|_| api.get(&path).filter(|of| of.0 < 500)) {
                        Some((200, position)) => {
                            let step = position["ts"].as_u64().and_then(Fix::number_at);
                            let step = step.unwrap_or_default();
                            found.wrong +=
                                u64::from(!fix(step * DEVICES + device).is_at(&position));
                            step + 1
                        }
                        Some((404, _)) => 0,
                        other => {
                            return Err(format!("{path}: the restored node answers {other:?}"));
                        }
                    },
                );
            }
            let publications = (0..).zip(&published.publications);
            for ((number, publication), count) in publications.zip(counts.iter().cycle()) {
                let Some((at, End::Acknowledged)) = publication.end else {
                    continue;
                };
                if number / DEVICES < *count {
                    found.restored += 1;
                } else {
                    found.missing += 1;
                    found.loss = found.loss.max(self.at.saturating_duration_since(at));
                }
            }
        }
        Ok(found)
    }
}
