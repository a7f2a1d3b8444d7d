//! Links between nodes are cut, in one direction or both (P6). Clients can reach every node at any
//! time.

use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::v5::{Packet, PingReq};

use super::{Options, finish_round, require_acknowledged};
use crate::client::{Client, Hello};
use crate::history::{Published, percentile};
use crate::links::Network;
use crate::random::Random;
use crate::report::Report;
use crate::scene::{SHARD, Scene, Work, blocking};

/// Number of nodes. The shard has three voters among them.
const NODES: usize = 4;
/// Idle clients for each node.
const IDLE: usize = 8;
/// How long links stay cut.
const CUT_FOR: Duration = Duration::from_secs(12);
/// How long an isolated leader may still acknowledge earlier messages: its lease, and the way to
/// the client.
const LEASE: Duration = Duration::from_secs(1);
/// Time limit for a publisher on the minority's side to learn that it is not served, and for the
/// cluster to recover.
const ANSWER_TIMEOUT: Duration = Duration::from_secs(5);

/// The links that are cut. In the order of the rounds.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Shape {
    /// The leader is cut off from all other nodes.
    LeaderAlone,
    /// A follower is cut off from all other nodes.
    FollowerAlone,
    /// The leader and one more node are cut off from the other two.
    Halves,
    /// The leader is cut off from one follower. Both reach the other nodes.
    Bridge,
    /// Packets from the leader are lost.
    LeaderMute,
    /// Packets to the leader are lost.
    LeaderDeaf,
}

const SHAPES: [Shape; 6] = [
    Shape::LeaderAlone,
    Shape::FollowerAlone,
    Shape::Halves,
    Shape::Bridge,
    Shape::LeaderMute,
    Shape::LeaderDeaf,
];

/// Roles of the nodes at the beginning of a round.
struct Roles {
    leader: usize,
    voters: Vec<usize>,
}

impl Shape {
    /// The links to cut, as pairs of sender and receiver.
    fn cuts(self, roles: &Roles, random: &mut Random) -> Vec<(usize, usize)> {
        let others: Vec<usize> = (0..NODES).filter(|at| *at != roles.leader).collect();
        let followers: Vec<usize> = roles
            .voters
            .iter()
            .copied()
            .filter(|at| *at != roles.leader)
            .collect();
        let between = |one: &[usize], two: &[usize]| -> Vec<(usize, usize)> {
            let pairs = one.iter().flat_map(|a| two.iter().map(|b| (*a, *b)));
            pairs.flat_map(|(a, b)| [(a, b), (b, a)]).collect()
        };
        match self {
            Shape::LeaderAlone => between(&[roles.leader], &others),
            Shape::FollowerAlone => {
                let alone = random.choose(&followers);
                let rest: Vec<usize> = (0..NODES).filter(|at| *at != alone).collect();
                between(&[alone], &rest)
            }
            Shape::Halves => {
                let follower = random.choose(&others);
                let rest: Vec<usize> = others
                    .iter()
                    .copied()
                    .filter(|at| *at != follower)
                    .collect();
                between(&[roles.leader, follower], &rest)
            }
            Shape::Bridge => between(&[roles.leader], &[random.choose(&followers)]),
            Shape::LeaderMute => others.iter().map(|other| (roles.leader, *other)).collect(),
            Shape::LeaderDeaf => others.iter().map(|other| (*other, roles.leader)).collect(),
        }
    }
}

/// The nodes that cannot be part of a majority of the voters while `cuts` last. A node counts the
/// voters with which it can exchange messages in both directions.
fn minority(cuts: &[(usize, usize)], voters: &[usize]) -> Vec<usize> {
    let talks = |a: usize, b: usize| a == b || !cuts.contains(&(a, b)) && !cuts.contains(&(b, a));
    let alone = |node: &usize| {
        voters.iter().filter(|voter| talks(*node, **voter)).count() * 2 <= voters.len()
    };
    (0..NODES).filter(alone).collect()
}

pub(super) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let mut random = Random::new(options.seed);
    let mut setup = options.setup(NODES, None);
    setup.network = Some(Network::new()?);
    let mut scene = Scene::start(setup, &Work::on_each(NODES, options.rate)).await?;
    // These nodes are not on loopback, where the API requires a token from all clients (S39).
    let unauthorised = blocking(|| scene.cluster.node(0).status_without_token("api/v1/nodes"));
    report.check(
        "answer to a node without the token",
        unauthorised == Some(401),
        "401",
        format!("{unauthorised:?}"),
    );
    let all = scene.cluster.all();
    let mut found = Found::default();
    for round in 0..options.rounds {
        tokio::time::sleep(Duration::from_secs(2)).await;
        let shape = SHAPES[usize::try_from(round).unwrap_or(0) % SHAPES.len()];
        let roles = roles(&scene).await?;
        let cuts = shape.cuts(&roles, &mut random);
        let alone = minority(&cuts, &roles.voters);
        let idle = idle(&scene, round, &alone).await?;
        let cut = Instant::now();
        apply(&scene, &cuts, Network::cut)?;
        tokio::time::sleep(CUT_FOR).await;
        let active = blocking(|| active_cut_links(&scene, &cuts));
        let healed = Instant::now();
        apply(&scene, &cuts, Network::restore)?;
        let mut again = Duration::ZERO;
        for publisher in &all {
            again = again.max(scene.served_again(*publisher, healed).await?);
        }
        blocking(|| scene.cluster.wait_for_all_replicas(&all))?;
        let missing = scene.missing().await?;
        report.none(
            "messages missing in the queue at the end of a round",
            missing,
        );
        report.none("cut links that still transferred data", active);
        let lost = lost(idle).await;
        report.none(
            "lost connections of idle clients on the majority side",
            lost,
        );
        let round = found.add(&scene.published(), &alone, &cuts, cut, healed, again);
        let places: Vec<String> = alone.iter().map(|at| (at + 1).to_string()).collect();
        finish_round(
            report,
            format!(
                "{shape:?}, leader node {}, minority [{}]: {round}; {missing} messages missing",
                roles.leader + 1,
                places.join(" ")
            ),
        );
    }
    let (_cluster, published) = scene.finish(report, NODES).await?;
    found.add_to_report(report);
    require_acknowledged(report, options, &published);
    Ok(())
}

/// Connects idle clients to all nodes except those in `alone`. Their sessions belong to different
/// shards.
async fn idle(scene: &Scene, round: u32, alone: &[usize]) -> Result<Vec<Client>, String> {
    let mut clients = Vec::new();
    for at in (0..NODES).filter(|at| !alone.contains(at)) {
        for number in 0..IDLE {
            let hello = Hello::persistent(&format!("idle-{round}-{at}-{number}"));
            let (client, _) =
                Client::connect_patiently(scene.cluster.node(at).mqtt, &hello).await?;
            clients.push(client);
        }
    }
    Ok(clients)
}

/// The number of clients whose connection is lost.
async fn lost(clients: Vec<Client>) -> u64 {
    let mut lost = 0;
    for mut client in clients {
        let answered = async {
            client.send(&Packet::PingReq(PingReq)).await?;
            client.receive().await
        };
        let answer = tokio::time::timeout(ANSWER_TIMEOUT, answered).await;
        lost += u64::from(!matches!(answer, Ok(Ok(Packet::PingResp(_)))));
    }
    lost
}

async fn roles(scene: &Scene) -> Result<Roles, String> {
    let leader = scene.leader(0, |_| true).await?;
    let shard =
        blocking(|| scene.cluster.node(leader).shard(SHARD)).ok_or("the leader does not answer")?;
    let voters = shard["voters"].as_object().ok_or("a shard has no voters")?;
    let places = voters
        .keys()
        .filter_map(|id| id.parse::<usize>().ok()?.checked_sub(1));
    Ok(Roles {
        leader,
        voters: places.collect(),
    })
}

fn apply(
    scene: &Scene,
    cuts: &[(usize, usize)],
    change: fn(&Network, usize, usize) -> Result<(), String>,
) -> Result<(), String> {
    let network = scene
        .cluster
        .network()
        .ok_or("the cluster runs without its own network")?;
    blocking(|| {
        cuts.iter()
            .try_for_each(|(from, to)| change(network, *from, *to))
    })
}

/// The number of cut links on which the receiver reports a recent message.
fn active_cut_links(scene: &Scene, cuts: &[(usize, usize)]) -> u64 {
    let is_active = |(from, to): &&(usize, usize)| {
        let nodes = scene.cluster.node(*to).get("nodes");
        let nodes = nodes.as_ref().and_then(|nodes| nodes["data"].as_array());
        let id = from + 1;
        let other = nodes.and_then(|nodes| nodes.iter().find(|node| node["id"] == id));
        other
            .and_then(|other| other["heard_ms_ago"].as_u64())
            .is_some_and(|ms| ms < 3000)
    };
    cuts.iter().filter(is_active).count() as u64
}

/// Results of all rounds.
#[derive(Default)]
struct Found {
    /// Acknowledged on the minority's side after the lease.
    late: u64,
    /// Acknowledged on the majority's side meanwhile.
    majority: u64,
    /// How long publications on the minority's side waited for an answer, or for the end of their
    /// connection.
    waits: Vec<Duration>,
    heals: Vec<Duration>,
}

impl Found {
    fn add(
        &mut self,
        published: &[Published],
        alone: &[usize],
        cuts: &[(usize, usize)],
        cut: Instant,
        healed: Instant,
        again: Duration,
    ) -> String {
        let (mut late, mut majority, mut waits) = (0, 0, Vec::new());
        for (at, published) in published.iter().enumerate() {
            let acknowledgements = published.acknowledgements();
            let within = |from: Instant| {
                acknowledgements
                    .iter()
                    .filter(|at| (from..healed).contains(*at))
                    .count() as u64
            };
            if alone.contains(&at) {
                late += within(cut + LEASE);
                // Later publications may be answered after the links are restored.
                waits.extend(published.waits(cut, healed - ANSWER_TIMEOUT, Instant::now()));
            } else if !cuts.is_empty() {
                majority += within(cut + LEASE);
            }
        }
        let longest = percentile(&waits, 100);
        self.late += late;
        self.majority += majority;
        self.waits.extend(waits);
        self.heals.push(again);
        format!(
            "{late} late acknowledgements, {majority} by the majority, answers within {longest:.1?}, recovered after {again:.1?}"
        )
    }

    fn add_to_report(&self, report: &mut Report) {
        report.none(
            "acknowledged by a minority after its lease had expired",
            self.late,
        );
        report.at_least(
            "acknowledged by majorities at the same time",
            self.majority,
            1,
        );
        report.times(
            "publications on the minority side, until an answer or the end of the connection",
            &self.waits,
        );
        report.within(
            "longest wait for an answer on the minority side",
            percentile(&self.waits, 100),
            ANSWER_TIMEOUT,
        );
        report.times(
            "from the repair of the links to acknowledgements on all nodes",
            &self.heals,
        );
        report.within(
            "longest recovery",
            percentile(&self.heals, 100),
            ANSWER_TIMEOUT,
        );
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_node_that_cannot_reach_two_of_three_voters_is_in_the_minority() {
        let roles = Roles {
            leader: 1,
            voters: vec![0, 1, 3],
        };
        let mut random = Random::new(1);
        let of = |shape: Shape, random: &mut Random| {
            minority(&shape.cuts(&roles, random), &roles.voters)
        };
        assert_eq!(of(Shape::LeaderAlone, &mut random), [1]);
        assert_eq!(of(Shape::LeaderMute, &mut random), [1]);
        assert_eq!(of(Shape::LeaderDeaf, &mut random), [1]);
        assert!(of(Shape::Bridge, &mut random).is_empty());
        let follower = of(Shape::FollowerAlone, &mut random);
        assert!(follower == [0] || follower == [3], "{follower:?}");
        for _ in 0..20 {
            let half = of(Shape::Halves, &mut random);
            assert!(
                [vec![1, 2], vec![0, 2], vec![2, 3]].contains(&half),
                "{half:?}"
            );
        }
    }
}
