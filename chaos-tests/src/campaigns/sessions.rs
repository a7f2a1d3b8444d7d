//! Thousands of clients with persistent sessions are connected to one node, which is killed or
//! stopped while they receive messages. All reconnect to other nodes in time, each finds its
//! session, and no acknowledged message is lost (P14, P30).

use std::net::SocketAddr;
use std::sync::atomic::{AtomicU64, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex, PoisonError};
use std::time::{Duration, Instant};

use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::{Filter, Packet, PingReq, PubAck, Subscribe, SubscribeReasonCode};
use tokio::task::JoinSet;

use super::{Options, finish_round};
use crate::client::{Client, Hello};
use crate::cluster::{Cluster, SESSIONS_NODE};
use crate::history::{Arrival, End, Published, percentile};
use crate::message::Message;
use crate::publisher::{Content, Publisher, Task};
use crate::report::Report;
use crate::scene::{SHARD, blocking};

const NODES: usize = 3;
/// Sessions that are created in parallel before the first round.
const MADE_AT_ONCE: usize = 64;
/// Pause between two attempts to connect.
const RETRY_PAUSE: Duration = Duration::from_millis(100);
/// Interval of PINGREQs of a client on another node, which must be served all the time.
const PULSE: Duration = Duration::from_millis(50);
/// Time limit for all clients to reconnect (P30).
const BACK_MAX: Duration = Duration::from_secs(30);
/// Limit for the p99 from CONNECT to CONNACK (P30).
const CONNECT_P99_MAX: Duration = Duration::from_secs(5);
/// Limit for the p99 from PINGREQ to PINGRESP, for a client that stays connected to another node
/// (P30).
const ESTABLISHED_P99_MAX: Duration = Duration::from_secs(1);
/// Time limit for a node to end after SIGTERM (P33).
const STOP_MAX: Duration = Duration::from_secs(30);
/// Time limit for all other waits.
const RECOVERY_MAX: Duration = Duration::from_secs(180);

/// State that the sessions and the campaign share.
struct Crowd {
    /// Number of the sessions.
    sessions: usize,
    /// Index of the node to which the clients connect. They move when it changes, and try other
    /// nodes if it does not accept them.
    home: AtomicUsize,
    addresses: Vec<SocketAddr>,
    /// Number of connected clients, by node.
    connected: Vec<AtomicUsize>,
    /// CONNACKs without Session Present where the session must exist.
    forgotten: AtomicU64,
    /// Altered payloads, and messages for another session.
    wrong: AtomicU64,
    /// Time of each successful CONNACK, and how long it took.
    connects: Mutex<Vec<(Instant, Duration)>>,
    over: AtomicUsize,
}

pub(super) async fn run(options: &Options, report: &mut Report) -> Result<(), String> {
    let sessions = usize::try_from(options.clients).map_err(|error| error.to_string())?;
    let cluster = blocking(|| Cluster::start(options.setup(NODES, None)))?;
    let crowd = Arc::new(Crowd {
        sessions,
        home: AtomicUsize::new(victim(&cluster, 0)),
        addresses: cluster.mqtt(),
        connected: cluster.all().iter().map(|_| AtomicUsize::new(0)).collect(),
        forgotten: AtomicU64::new(0),
        wrong: AtomicU64::new(0),
        connects: Mutex::default(),
        over: AtomicUsize::new(0),
    });
    let started = Instant::now();
    let mut tasks = gather(&crowd).await?;
    report.figure(
        "sessions created per second, each with a subscription",
        (sessions as f64 / started.elapsed().as_secs_f64()).round(),
    );
    let mut trial = Trial {
        cluster,
        crowd: Arc::clone(&crowd),
        published: Vec::new(),
        backs: Vec::new(),
        connects: Vec::new(),
        pulses: Vec::new(),
    };
    for round in 0..options.rounds {
        trial.round(round, options.rate, report).await?;
    }
    let histories = settle(&crowd, &mut tasks).await?;
    judge(report, &trial.published, &histories, sessions);
    report.none("lost sessions", crowd.forgotten.load(Ordering::Relaxed));
    report.none(
        "altered messages, or messages of another session",
        crowd.wrong.load(Ordering::Relaxed),
    );
    report.at_least(
        "clients that had to reconnect, in all rounds",
        trial.connects.len() as u64,
        u64::from(options.rounds) * sessions as u64,
    );
    trial.add_times(report);
    let cluster = &trial.cluster;
    report.replicas(&blocking(|| cluster.replicas_agree(&cluster.all())));
    blocking(|| cluster.require_no_replica(SHARD, report))
}

/// The node that is ended in a round. In a light cluster, the first one is the node without
/// regions. In the next two rounds, half of the clients go to that node.
fn victim(cluster: &Cluster, round: u32) -> usize {
    let nodes = cluster.all().len();
    let turn = usize::try_from(round).unwrap_or(0) % nodes;
    match cluster.is_light() {
        true => (SESSIONS_NODE + nodes - turn) % nodes,
        false => turn,
    }
}

/// Creates the sessions, and starts their clients.
async fn gather(crowd: &Arc<Crowd>) -> Result<JoinSet<Vec<Arrival>>, String> {
    let mut tasks = JoinSet::new();
    for first in (0..crowd.sessions).step_by(MADE_AT_ONCE) {
        let mut made = JoinSet::new();
        for number in first..(first + MADE_AT_ONCE).min(crowd.sessions) {
            made.spawn(make(Arc::clone(crowd), number));
        }
        while let Some(session) = made.join_next().await {
            let (number, client) = session.map_err(|error| error.to_string())??;
            tasks.spawn(live(Arc::clone(crowd), number, client));
        }
    }
    Ok(tasks)
}

/// The cluster, its clients, and the results of the rounds so far.
struct Trial {
    cluster: Cluster,
    crowd: Arc<Crowd>,
    /// The history of each round's publisher.
    published: Vec<Published>,
    /// For each round, the time until all clients had reconnected.
    backs: Vec<Duration>,
    /// Times from CONNECT to CONNACK after the loss of a node.
    connects: Vec<Duration>,
    /// Times from PINGREQ to PINGRESP on another node.
    pulses: Vec<Duration>,
}

impl Trial {
    /// Ends the node to which all clients are connected, while they receive messages. Returns when
    /// all have reconnected, and the node is back.
    async fn round(&mut self, round: u32, rate: u32, report: &mut Report) -> Result<(), String> {
        let (victim, all) = (victim(&self.cluster, round), self.cluster.all());
        let (publishes_at, pulse_at) = ((victim + 1) % all.len(), (victim + 2) % all.len());
        let crowd = Arc::clone(&self.crowd);
        crowd.home.store(victim, Ordering::Relaxed);
        crowd
            .wait_until(
                "the clients did not connect to the node that will be killed",
                |crowd| crowd.connected_at(victim) == crowd.sessions,
            )
            .await?;
        let publisher = crowd.publish(self.published.len(), publishes_at, rate);
        let pulse = tokio::spawn(pulse(crowd.addresses[pulse_at], Arc::clone(&crowd)));
        while publisher.acknowledged() < u64::from(rate) {
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        let ended = Instant::now();
        // Every second time the node is stopped with SIGTERM, as in a rolling restart.
        let is_told = round % 2 == 1;
        if is_told {
            let status = blocking(|| self.cluster.node_mut(victim).stop(STOP_MAX))?;
            report.none("exit codes other than 0", u64::from(!status.success()));
        } else {
            self.cluster.kill(&[victim])?;
        }
        let (back, took) = crowd.reconnected(victim, ended).await?;
        publish_to_all(&publisher, crowd.sessions).await?;
        self.published.push(publisher.finish(RECOVERY_MAX).await?);
        crowd.over.store(self.published.len(), Ordering::Relaxed);
        let took_ms = pulse.await.map_err(|error| error.to_string())??;
        finish_round(
            report,
            format!(
                "node {} {}: {} of {} clients reconnected within {back:.1?}; \
                 CONNECT p99 {:.2?}, PINGREQ on another node p99 {:.2?}",
                victim + 1,
                if is_told { "stopped" } else { "killed" },
                took.len(),
                crowd.sessions,
                percentile(&took, 99),
                percentile(&took_ms, 99),
            ),
        );
        self.backs.push(back);
        self.connects.extend(took);
        self.pulses.extend(took_ms);
        self.cluster.restart(&[victim])?;
        blocking(|| self.cluster.wait_for_all_replicas(&all))
    }

    fn add_times(&self, report: &mut Report) {
        report.times("until all clients had reconnected, by round", &self.backs);
        report.within(
            "longest time until all clients had reconnected",
            percentile(&self.backs, 100),
            BACK_MAX,
        );
        report.times(
            "CONNECT to CONNACK after the loss of a node",
            &self.connects,
        );
        report.within(
            "p99 of CONNECT to CONNACK",
            percentile(&self.connects, 99),
            CONNECT_P99_MAX,
        );
        report.times("PINGREQ to PINGRESP on another node", &self.pulses);
        report.within(
            "p99 of PINGREQ to PINGRESP",
            percentile(&self.pulses, 99),
            ESTABLISHED_P99_MAX,
        );
    }
}

/// Publishes one more message to each session, so that a lost subscription is detected.
async fn publish_to_all(publisher: &Publisher, sessions: usize) -> Result<(), String> {
    let until = publisher.acknowledged() + sessions as u64;
    let deadline = Instant::now() + RECOVERY_MAX;
    while publisher.acknowledged() < until {
        if Instant::now() > deadline {
            return Err("the publisher gets no more acknowledgements".to_owned());
        }
        tokio::time::sleep(Duration::from_millis(50)).await;
    }
    Ok(())
}

fn topic(session: usize) -> String {
    format!("cmd/hel/session-{session}/numbers")
}

impl Crowd {
    fn connected_at(&self, node: usize) -> usize {
        self.connected[node].load(Ordering::Relaxed)
    }

    fn connected(&self) -> usize {
        let nodes = 0..self.addresses.len();
        nodes.map(|node| self.connected_at(node)).sum()
    }

    async fn wait_until(&self, failure: &str, is_so: impl Fn(&Self) -> bool) -> Result<(), String> {
        let deadline = Instant::now() + RECOVERY_MAX;
        while !is_so(self) {
            if Instant::now() > deadline {
                let connected = &self.connected;
                return Err(format!(
                    "{failure}: connected clients by node: {connected:?}"
                ));
            }
            tokio::time::sleep(Duration::from_millis(20)).await;
        }
        Ok(())
    }

    /// Starts a publisher that sends to all sessions in turn, at one node.
    fn publish(&self, number: usize, node: usize, rate: u32) -> Publisher {
        Publisher::start(Task {
            number,
            addresses: vec![self.addresses[node]],
            content: Content::Numbers {
                topics: (0..self.sessions).map(topic).collect(),
                bytes: 0,
            },
            rate,
        })
    }

    /// Waits until all clients of node `victim`, which ended at `ended`, are connected to other
    /// nodes. Returns how long that took, and how long each CONNECT took.
    async fn reconnected(
        &self,
        victim: usize,
        ended: Instant,
    ) -> Result<(Duration, Vec<Duration>), String> {
        self.wait_until("the clients did not reconnect", |crowd| {
            crowd.connected_at(victim) == 0 && crowd.connected() == crowd.sessions
        })
        .await?;
        let connects = self.since(ended);
        let back = connects.iter().map(|(at, _)| at.duration_since(ended));
        let back = back.max().ok_or("no client had to reconnect")?;
        Ok((back, connects.into_iter().map(|(_, took)| took).collect()))
    }

    /// Successful CONNECTs that ended after `from`.
    fn since(&self, from: Instant) -> Vec<(Instant, Duration)> {
        let connects = self.connects.lock().unwrap_or_else(PoisonError::into_inner);
        connects
            .iter()
            .filter(|(at, _)| *at > from)
            .copied()
            .collect()
    }
}

/// Creates a session with a subscription at QoS 1.
async fn make(crowd: Arc<Crowd>, number: usize) -> Result<(usize, Client), String> {
    let home = crowd.addresses[crowd.home.load(Ordering::Relaxed)];
    let (mut client, _) = Client::connect_patiently(home, &hello(number)).await?;
    let mut subscribe = Subscribe::new_many([Filter::new(topic(number), QoS::AtLeastOnce)], None);
    subscribe.pkid = 1;
    client.send(&Packet::Subscribe(subscribe)).await?;
    match client.receive().await? {
        Packet::SubAck(ack)
            if ack.return_codes == [SubscribeReasonCode::Success(QoS::AtLeastOnce)] =>
        {
            Ok((number, client))
        }
        other => Err(format!("{other:?} instead of SUBACK")),
    }
}

fn hello(number: usize) -> Hello {
    Hello::persistent(&format!("session-{number}"))
}

/// Runs the client of one session until the campaign ends. Returns the received messages.
async fn live(crowd: Arc<Crowd>, number: usize, first: Client) -> Vec<Arrival> {
    let mut arrivals = Vec::new();
    let mut place = crowd.home.load(Ordering::Relaxed);
    let mut client = Some(first);
    while crowd.over.load(Ordering::Relaxed) != usize::MAX {
        let Some(connected) = &mut client else {
            let started = Instant::now();
            match Client::connect(crowd.addresses[place], &hello(number)).await {
                Ok((opened, ack)) => {
                    let mut connects = crowd
                        .connects
                        .lock()
                        .unwrap_or_else(PoisonError::into_inner);
                    connects.push((Instant::now(), started.elapsed()));
                    crowd
                        .forgotten
                        .fetch_add(u64::from(!ack.session_present), Ordering::Relaxed);
                    client = Some(opened);
                }
                Err(_) => {
                    // The clients divide: half of them try each of the next two nodes first.
                    place = (place + 1 + number % 2) % crowd.addresses.len();
                    tokio::time::sleep(RETRY_PAUSE).await;
                }
            }
            continue;
        };
        crowd.connected[place].fetch_add(1, Ordering::Relaxed);
        let ended = serve(&crowd, number, place, connected, &mut arrivals).await;
        crowd.connected[place].fetch_sub(1, Ordering::Relaxed);
        if let (Ended::Moves(to), Some(left)) = (ended, client.take()) {
            // If the connection is lost here, the server redelivers with DUP.
            let _lost = left.leave().await;
            place = to;
        }
    }
    arrivals
}

enum Ended {
    Lost,
    Moves(usize),
}

/// Receives messages until the connection is lost, or the client has to move.
async fn serve(
    crowd: &Crowd,
    number: usize,
    place: usize,
    client: &mut Client,
    arrivals: &mut Vec<Arrival>,
) -> Ended {
    let home = crowd.home.load(Ordering::Relaxed);
    let connection = arrivals.last().map_or(0, |last| last.connection + 1);
    let mut pinged = Instant::now();
    loop {
        let wanted = crowd.home.load(Ordering::Relaxed);
        if wanted != home && wanted != place || crowd.over.load(Ordering::Relaxed) == usize::MAX {
            return Ended::Moves(wanted);
        }
        if pinged.elapsed() > Duration::from_secs(10) {
            pinged = Instant::now();
            if client.send(&Packet::PingReq(PingReq)).await.is_err() {
                return Ended::Lost;
            }
        }
        let packet = match tokio::time::timeout(Duration::from_millis(500), client.receive()).await
        {
            Ok(Ok(packet)) => packet,
            Ok(Err(_)) => return Ended::Lost,
            Err(_) => continue,
        };
        let Packet::Publish(publish) = packet else {
            continue;
        };
        match Message::decode(&publish.payload) {
            Some(message) if publish.topic == topic(number).as_bytes() => arrivals.push(Arrival {
                publisher: message.publisher,
                number: message.number,
                at: Instant::now(),
                again: publish.dup,
                connection,
            }),
            _ => {
                crowd.wrong.fetch_add(1, Ordering::Relaxed);
            }
        }
        let ack = PubAck::new(publish.pkid, None);
        if client.send(&Packet::PubAck(ack)).await.is_err() {
            return Ended::Lost;
        }
    }
}

/// A client that stays connected to one node and sends PINGREQs until the round is over. Returns
/// the response times.
async fn pulse(address: SocketAddr, crowd: Arc<Crowd>) -> Result<Vec<Duration>, String> {
    let round = crowd.over.load(Ordering::Relaxed);
    let (mut client, _) = Client::connect_patiently(address, &Hello::persistent("pulse")).await?;
    let mut took = Vec::new();
    while crowd.over.load(Ordering::Relaxed) == round {
        let started = Instant::now();
        client.send(&Packet::PingReq(PingReq)).await?;
        client.receive().await?;
        took.push(started.elapsed());
        tokio::time::sleep(PULSE).await;
    }
    client.leave().await?;
    Ok(took)
}

/// Waits until all messages have been delivered, and ends the clients. Returns the messages of each
/// session.
async fn settle(
    crowd: &Crowd,
    tasks: &mut JoinSet<Vec<Arrival>>,
) -> Result<Vec<Vec<Arrival>>, String> {
    crowd
        .wait_until("the clients did not reconnect", |crowd| {
            crowd.connected() == crowd.sessions
        })
        .await?;
    // Queued messages arrive at once after a reconnect, and each session has had a message since.
    // The pause is for those in transit.
    tokio::time::sleep(Duration::from_secs(10)).await;
    crowd.over.store(usize::MAX, Ordering::Relaxed);
    let mut histories = Vec::new();
    while let Some(history) = tasks.join_next().await {
        histories.push(history.map_err(|error| error.to_string())?);
    }
    Ok(histories)
}

/// Compares the messages that all sessions received with the acknowledged ones.
fn judge(
    report: &mut Report,
    published: &[Published],
    histories: &[Vec<Arrival>],
    sessions: usize,
) {
    let mut counts: Vec<Vec<u32>> = published
        .iter()
        .map(|published| vec![0; published.publications.len()])
        .collect();
    let (mut overtaken, mut unknown, mut again) = (0, 0, 0);
    for history in histories {
        let mut last = None;
        for arrival in history {
            let at = usize::try_from(arrival.number).unwrap_or(usize::MAX);
            let Some(count) = counts
                .get_mut(arrival.publisher)
                .and_then(|counts| counts.get_mut(at))
            else {
                unknown += 1;
                continue;
            };
            again += u64::from(arrival.again);
            if *count == 0 {
                let key = Some((arrival.publisher, arrival.number));
                overtaken += u64::from(key < last);
                last = last.max(key);
            }
            *count += u32::from(*count == 0 || !arrival.again);
        }
    }
    let (mut acknowledged, mut lost, mut repeated) = (0_u64, 0, 0);
    for (published, counts) in published.iter().zip(&counts) {
        for (publication, count) in published.publications.iter().zip(counts) {
            repeated += u64::from(count.saturating_sub(publication.attempts));
            if matches!(publication.end, Some((_, End::Acknowledged))) {
                acknowledged += 1;
                lost += u64::from(*count == 0);
            }
        }
    }
    report.figure("acknowledged", acknowledged);
    report.figure("delivered again with DUP", again);
    report.none("acknowledged and lost", lost);
    report.none("repeated without a resend", repeated);
    report.none("out of order within a session", overtaken);
    report.none("never published", unknown);
    report.at_least(
        "acknowledged in total",
        acknowledged,
        published.len() as u64 * sessions as u64,
    );
}
