//! A cluster with clients: publishers, a subscriber that stays connected, and offline subscribers
//! with queues. At the end it checks the outcome of each message.

use std::net::SocketAddr;
use std::time::{Duration, Instant};

use futures::future::try_join_all;

use crate::cluster::{Cluster, Setup};
use crate::history::{Published, Received, Verdict, judge};
use crate::publisher::{Content, Publisher, Task};
use crate::reader::{LiveReader, Reader};
use crate::report::Report;

/// The shard whose leader is the target of most faults.
pub const SHARD: &str = "hel";
/// All topics of the publishers, which belong to that shard.
pub const FILTER: &str = "cmd/hel/+/numbers";

/// The topic of one publisher.
fn topic(publisher: usize) -> String {
    format!("cmd/hel/chaos-{publisher}/numbers")
}
/// Time limit for the answers to the last publications.
const FINISH_MAX: Duration = Duration::from_secs(90);
/// A subscriber that receives no message for so long has received all.
const QUIET: Duration = Duration::from_secs(10);
/// The most messages that a queue may hold: some less than `limits.max_queued` of the nodes.
const QUEUED_MAX: u64 = 60_000;

/// The clients of a scene, and the nodes that they use.
pub struct Work {
    /// For each publisher, the nodes to which it connects in turn.
    pub publishers: Vec<Vec<usize>>,
    /// Publications a second, of all publishers together.
    pub rate: u32,
    /// Length of a payload.
    pub bytes: usize,
    /// Nodes for the subscriber that stays connected; empty for no such subscriber.
    pub live: Vec<usize>,
    /// Nodes from which the queues are read.
    pub queue: Vec<usize>,
}

impl Work {
    /// Same as [`Work::on_each`], but a publisher whose node is down goes to the next one.
    #[must_use]
    pub fn on_any(nodes: usize, rate: u32) -> Self {
        let from = |at: usize| (at..at + nodes).map(|at| at % nodes).collect();
        Work {
            publishers: (0..nodes).map(from).collect(),
            ..Work::on_each(nodes, rate)
        }
    }

    /// One publisher for each of `nodes` nodes, which connects to that node only, and a subscriber
    /// that may use all nodes.
    #[must_use]
    pub fn on_each(nodes: usize, rate: u32) -> Self {
        Work {
            publishers: (0..nodes).map(|at| vec![at]).collect(),
            rate,
            bytes: 0,
            live: (0..nodes).collect(),
            queue: (0..nodes).collect(),
        }
    }
}

/// The running cluster and its clients.
pub struct Scene {
    /// The cluster.
    pub cluster: Cluster,
    /// The publishers, in the order of [`Work::publishers`].
    pub publishers: Vec<Publisher>,
    /// One queue for each publisher.
    queues: Vec<Queue>,
    live: Option<LiveReader>,
    /// The most messages that have waited in a queue.
    queued: u64,
}

/// A subscriber that is mostly offline, with the queue of one publisher's messages.
pub struct Queue {
    reader: Reader,
    /// Index of the publisher.
    publisher: usize,
    /// All publications below this number have ended, and the acknowledged ones have arrived.
    whole_below: u64,
}

impl Queue {
    /// Subscribes to `filter`, which matches topics of `publisher` only, and disconnects.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn subscribe(
        id: &str,
        addresses: &[SocketAddr],
        filter: &str,
        publisher: usize,
    ) -> Result<Self, String> {
        Ok(Queue {
            reader: Reader::subscribe(id, addresses, filter).await?,
            publisher,
            whole_below: 0,
        })
    }

    /// Reads the queue. Returns how many messages waited in it, and how many acknowledged messages
    /// are missing.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn catch_up(&mut self, publisher: &Publisher) -> Result<(u64, u64), String> {
        let (of, from) = (self.publisher, self.whole_below);
        let publications = publisher.since(from);
        let numbered = || (from..).zip(&publications);
        let wanted = numbered().filter(|(_, publication)| publication.is_acknowledged());
        let wanted: Vec<(usize, u64)> = wanted.map(|(number, _)| (of, number)).collect();
        let waited = self.reader.read(&wanted, QUIET).await?;
        let is_missing = |number| !self.reader.has(of, number);
        let missing = wanted.iter().filter(|(_, number)| is_missing(*number));
        let missing = missing.count() as u64;
        let open = numbered().find(|(number, publication)| {
            publication.end.is_none() || publication.is_acknowledged() && is_missing(*number)
        });
        let end = from + publications.len() as u64;
        self.whole_below = open.map_or(end, |(number, _)| number);
        Ok((waited, missing))
    }

    /// Reads the queue until the `wanted` messages of its publisher have arrived, or none arrives
    /// any more. Returns how many had waited.
    async fn read(&mut self, wanted: &[(usize, u64)]) -> Result<u64, String> {
        let wanted = wanted.iter().filter(|(of, _)| *of == self.publisher);
        let wanted: Vec<(usize, u64)> = wanted.copied().collect();
        self.reader.read(&wanted, QUIET).await
    }

    /// Reads the queue until all acknowledged messages have arrived. Returns all that it ever
    /// received.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn finish(mut self, published: &[Published]) -> Result<Received, String> {
        self.read(&acknowledged(published)).await?;
        Ok(self.reader.received)
    }
}

/// Runs blocking work without holding up the clients.
pub fn blocking<T>(work: impl FnOnce() -> T) -> T {
    tokio::task::block_in_place(work)
}

impl Scene {
    /// Starts the cluster, then the subscribers, then the publishers.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn start(setup: Setup<'_>, work: &Work) -> Result<Self, String> {
        Self::with(blocking(|| Cluster::start(setup))?, work).await
    }

    /// Starts the subscribers, then the publishers, for a cluster that serves.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn with(cluster: Cluster, work: &Work) -> Result<Self, String> {
        let mqtt = cluster.mqtt();
        let at =
            |places: &[usize]| -> Vec<SocketAddr> { places.iter().map(|at| mqtt[*at]).collect() };
        let mut queues = Vec::new();
        for number in 0..work.publishers.len() {
            let id = format!("chaos-queue-{number}");
            queues.push(Queue::subscribe(&id, &at(&work.queue), &topic(number), number).await?);
        }
        let live = match &*work.live {
            [] => None,
            places => Some(LiveReader::start("chaos-live", &at(places), FILTER).await?),
        };
        let count = u32::try_from(work.publishers.len())
            .unwrap_or(u32::MAX)
            .max(1);
        let publisher = |(number, places): (usize, &Vec<usize>)| {
            Publisher::start(Task {
                number,
                addresses: at(places),
                content: Content::Numbers {
                    topics: vec![topic(number)],
                    bytes: work.bytes,
                },
                rate: (work.rate / count).max(1),
            })
        };
        Ok(Scene {
            cluster,
            publishers: work.publishers.iter().enumerate().map(publisher).collect(),
            queues,
            live,
            queued: 0,
        })
    }

    /// The node that leads the shard, as node `of` reports it. Waits until `fits` accepts it.
    ///
    /// # Errors
    /// If there is none after a minute.
    pub async fn leader(&self, of: usize, fits: impl Fn(usize) -> bool) -> Result<usize, String> {
        let deadline = Instant::now() + Duration::from_secs(60);
        while Instant::now() < deadline {
            let leader = blocking(|| self.cluster.leader(SHARD, of));
            if let Some(leader) = leader.filter(|leader| fits(*leader)) {
                return Ok(leader);
            }
            tokio::time::sleep(Duration::from_millis(200)).await;
        }
        Err(format!(
            "no node that may be harmed is the leader of {SHARD}"
        ))
    }

    /// Waits for the next acknowledgement to publisher `number`. Returns the time since `from`.
    ///
    /// # Errors
    /// If there is none within two minutes.
    pub async fn served_again(&self, number: usize, from: Instant) -> Result<Duration, String> {
        let deadline = Instant::now() + Duration::from_secs(120);
        while Instant::now() < deadline {
            let last = self.publishers[number].last_acknowledged();
            if let Some(last) = last.filter(|last| *last > from) {
                return Ok(last.duration_since(from));
            }
            tokio::time::sleep(Duration::from_millis(10)).await;
        }
        Err(format!("publisher {number} gets no more acknowledgements"))
    }

    /// The publishers' histories so far.
    #[must_use]
    pub fn published(&self) -> Vec<Published> {
        self.publishers.iter().map(Publisher::so_far).collect()
    }

    /// Reads the queues of the offline subscribers. Returns how many acknowledged messages are
    /// missing from them.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn missing(&mut self) -> Result<u64, String> {
        let queues = self.queues.iter_mut().zip(&self.publishers);
        let read = queues.map(|(queue, publisher)| queue.catch_up(publisher));
        let read = try_join_all(read).await?;
        let longest = read.iter().map(|(waited, _)| *waited).max();
        self.queued = self.queued.max(longest.unwrap_or(0));
        Ok(read.iter().map(|(_, missing)| missing).sum())
    }

    /// Reads all queues at the same time, until the `wanted` messages have arrived or none arrives
    /// any more.
    async fn read(&mut self, wanted: &[(usize, u64)]) -> Result<(), String> {
        let read = self.queues.iter_mut().map(|queue| queue.read(wanted));
        let waited = try_join_all(read).await?;
        self.queued = waited.into_iter().fold(self.queued, u64::max);
        Ok(())
    }

    /// All messages from all queues, in the order of each queue.
    fn queued(&self) -> Received {
        let mut all = Received::default();
        for queue in &self.queues {
            let received = &queue.reader.received;
            all.arrivals.extend(&received.arrivals);
            all.wrong.extend_from_slice(&received.wrong);
        }
        all
    }

    /// Makes the queues connect to node `at` next, if it can be reached.
    pub fn read_at(&mut self, at: usize) {
        for queue in &mut self.queues {
            queue.reader.go_to(self.cluster.node(at).mqtt);
        }
    }

    /// Ends the clients, compares the received messages with the published ones, and compares the
    /// replicas of the first `members` nodes.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn finish(
        mut self,
        report: &mut Report,
        members: usize,
    ) -> Result<(Cluster, Vec<Published>), String> {
        let mut published = Vec::new();
        for publisher in self.publishers.drain(..) {
            published.push(publisher.finish(FINISH_MAX).await?);
        }
        let members: Vec<usize> = (0..members).collect();
        report.replicas(&blocking(|| self.cluster.replicas_agree(&members)));
        let wanted = acknowledged(&published);
        self.read(&wanted).await?;
        let verdict = judge(&published, &self.queued());
        add_counts(report, &verdict);
        report.verdict("queue", &verdict);
        report.check(
            "messages waiting in one queue",
            self.queued < QUEUED_MAX,
            &format!("fewer than {QUEUED_MAX}, so that it does not overflow"),
            self.queued,
        );
        if let Some(live) = self.live.take() {
            let received = live.finish(wanted).await?;
            report.verdict("live", &judge(&published, &received));
        }
        Ok((self.cluster, published))
    }

    /// Ends the clients, and returns the verdict without judging it: for a run that must lose
    /// messages.
    ///
    /// # Errors
    /// Returns a description of the failure.
    pub async fn finish_lost(mut self) -> Result<Verdict, String> {
        let published = self.published();
        self.publishers.clear();
        let wanted = acknowledged(&published);
        self.read(&wanted).await?;
        Ok(judge(&published, &self.queued()))
    }
}

fn add_counts(report: &mut Report, verdict: &Verdict) {
    report.figure("acknowledged", verdict.acknowledged);
    report.figure("refused", verdict.refused);
    report.figure("received", verdict.received);
}

/// All acknowledged publications, as publisher and number.
#[must_use]
pub fn acknowledged(published: &[Published]) -> Vec<(usize, u64)> {
    let of = |(publisher, published): (usize, &Published)| {
        let numbered = (0..).zip(&published.publications);
        let acknowledged = numbered.filter(|(_, publication)| publication.is_acknowledged());
        acknowledged
            .map(|(number, _)| (publisher, number))
            .collect::<Vec<_>>()
    };
    published.iter().enumerate().flat_map(of).collect()
}
