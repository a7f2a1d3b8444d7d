//! A node without data that decides which region serves when the regions lose each other.
//!
//! `leases, takeovers ─► **witness** ─► verdicts`. It records each takeover before it agrees, and
//! from then on tells the nodes of that cluster that they were replaced.

use std::collections::BTreeMap;
use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_base::small_file;
use meridian_base::startup::StartError;
use meridian_core::call::Call as _;
use meridian_proto::NodeId;
use meridian_proto::cluster::v1::{self, reply, request};
use meridian_raft::{Handler, Transport, TransportOptions, Versions};
use parking_lot::Mutex;
use prost::Message as _;
use serde_json::json;

use super::ClusterOptions;
use super::node_status::NodeStatus;
use super::requests::{StatusCall, refusal, refuse};
use super::silence::{LeaseSilence, verdict};

/// The number of a witness in handshakes. It ignores `node.id`, which a member may have, too.
const WITNESS: NodeId = NodeId(u64::MAX - 1);

/// For so long after a succession, a second successor is the result of a race, and has next to no
/// data of its own. Later, only an operator can tell which one should serve.
const RACE_WINDOW: Duration = Duration::from_secs(60);

/// By the identity of each replaced cluster: the node that has replaced it, and the identity of the
/// new cluster, which is empty until that has asked for a lease.
type Takeovers = BTreeMap<String, (u64, String)>;

/// Answers the nodes of the cluster `options` as their witness, until the transport is shut down.
///
/// # Errors
/// [`StartError`].
pub async fn start_witness(
    options: &ClusterOptions,
    data_dir: &Path,
) -> Result<Transport, StartError> {
    std::fs::create_dir_all(data_dir).map_err(|error| small_file::named(data_dir, &error))?;
    let witness = Witness::open(data_dir.join("takeovers.json"), Instant::now())?;
    let options = TransportOptions {
        node: WITNESS,
        cluster: options.name.clone(),
        bind: options.bind,
        advertise: options.advertise.clone(),
        tls: options.transport_tls(),
        versions: Versions::default(),
        is_member: true,
    };
    Ok(Transport::bind(options, Arc::new(WitnessHandler(Mutex::new(witness)))).await?)
}

struct Witness {
    file: PathBuf,
    started: Instant,
    takeovers: Takeovers,
    /// By cluster.
    silences: BTreeMap<String, LeaseSilence>,
    /// By cluster: until when it counts as serving.
    serving: BTreeMap<String, Instant>,
    /// By replaced cluster: when this process has recorded its successor.
    succeeded: BTreeMap<String, Instant>,
}

impl Witness {
    fn open(file: PathBuf, started: Instant) -> io::Result<Self> {
        let stored = small_file::read(&file)?.map(|text| serde_json::from_str(&text));
        let stored = stored.transpose();
        let stored = stored.map_err(|error| small_file::named(&file, &error.into()))?;
        let witness = Witness {
            file,
            started,
            takeovers: stored.unwrap_or_default(),
            silences: BTreeMap::new(),
            serving: BTreeMap::new(),
            succeeded: BTreeMap::new(),
        };
        // A folder that cannot be written must not show first in a disaster.
        witness.save(&witness.takeovers)?;
        Ok(witness)
    }

    fn save(&self, takeovers: &Takeovers) -> io::Result<()> {
        small_file::write(&self.file, &json!(takeovers).to_string())
    }

    /// Records that `node` has replaced `cluster`.
    fn record(&mut self, cluster: &str, node: NodeId, successor: &str) -> io::Result<()> {
        let mut takeovers = self.takeovers.clone();
        takeovers.insert(cluster.to_owned(), (node.0, successor.to_owned()));
        self.save(&takeovers)?;
        self.takeovers = takeovers;
        self.silences.remove(cluster);
        self.serving.remove(cluster);
        tracing::warn!(cluster, node = node.0, successor, "A cluster was replaced");
        Ok(())
    }

    /// The answer to all requests for a cluster that was replaced.
    fn replaced(&self, cluster: &str) -> Option<v1::Verdict> {
        let (node, successor) = self.takeovers.get(cluster)?;
        Some(v1::Verdict {
            taken_over_by: *node,
            successor: successor.clone(),
            ..verdict(Some(format!("node {node} has taken over")))
        })
    }

    /// Returns a cluster that has just replaced the same cluster as the asking one, with its node.
    /// Neither of the two knows the other, as after two promotions at the same time.
    fn rival(&self, lease: &v1::Lease, now: Instant) -> Option<(u64, String)> {
        let is_recent = |old: &&String| {
            let succeeded = self.succeeded.get(*old);
            succeeded.is_some_and(|at| now < *at + RACE_WINDOW)
        };
        let recent = lease.replaces.iter().filter(is_recent);
        let mut successors = recent.filter_map(|old| self.takeovers.get(old));
        let is_rival = |successor: &String| {
            *successor != lease.cluster_id
                && !lease.replaces.contains(successor)
                && !self.takeovers.contains_key(successor)
        };
        successors
            .find(|(_, successor)| is_rival(successor))
            .cloned()
    }

    fn lease(&mut self, from: NodeId, lease: &v1::Lease, now: Instant) -> io::Result<v1::Verdict> {
        let cluster = &lease.cluster_id;
        if !self.takeovers.contains_key(cluster)
            && let Some((node, rival)) = self.rival(lease, now)
        {
            self.record(cluster, NodeId(node), &rival)?;
        }
        if let Some(replaced) = self.replaced(cluster) {
            return Ok(replaced);
        }
        for replaced in &lease.replaces {
            let known = self.takeovers.get(replaced);
            if known.is_none_or(|(_, successor)| successor.is_empty()) {
                self.record(replaced, from, cluster)?;
                self.succeeded.insert(replaced.clone(), now);
            }
        }
        let silence = self.silences.entry(cluster.clone());
        silence.or_insert(LeaseSilence::since(now)).end(lease, now);
        if lease.serves {
            // A node asks ten times within `takeover_after`.
            let recent = Duration::from_millis(lease.takeover_after_ms / 4);
            self.serving.insert(cluster.clone(), now + recent);
        }
        Ok(verdict(None))
    }

    fn takeover(
        &mut self,
        from: NodeId,
        takeover: &v1::Takeover,
        now: Instant,
    ) -> io::Result<v1::Verdict> {
        let cluster = &takeover.cluster_id;
        if let Some(replaced) = self.replaced(cluster) {
            return Ok(replaced);
        }
        let silence = self.silences.get(cluster).copied();
        let silence = silence.unwrap_or(LeaseSilence::since(self.started));
        let objection = silence.objection(takeover, now);
        if objection.is_none() && !takeover.trial {
            self.record(cluster, from, "")?;
        }
        Ok(verdict(objection))
    }

    fn answer(
        &mut self,
        from: NodeId,
        request: Option<request::Body>,
        now: Instant,
    ) -> reply::Body {
        let unrecorded = |error| {
            tracing::error!(%error, "Could not record a takeover");
            refusal(format!("the witness could not write {error}"))
        };
        match request {
            Some(request::Body::Lease(lease)) => {
                v1::Lease::write_result(self.lease(from, &lease, now).map_err(unrecorded))
            }
            Some(request::Body::Takeover(takeover)) => {
                v1::Takeover::write_result(self.takeover(from, &takeover, now).map_err(unrecorded))
            }
            Some(request::Body::Status(_)) => {
                self.serving.retain(|_, until| now < *until);
                let serving = self.serving.keys().cloned().collect();
                StatusCall::write_reply(NodeStatus::Witness { serving })
            }
            _ => refuse("this node is a witness, and has no data", None),
        }
    }
}

struct WitnessHandler(Mutex<Witness>);

impl Handler for WitnessHandler {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Bytes> {
        let body = match v1::Request::decode(body) {
            Ok(request) => self.0.lock().answer(from, request.body, Instant::now()),
            Err(error) => refuse(&error.to_string(), None),
        };
        let reply = v1::Reply { body: Some(body) }.encode_to_vec();
        Box::pin(async { reply.into() })
    }

    fn notify(&self, _from: NodeId, _body: Bytes) {}
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lease(cluster: &str, replaces: &[&str]) -> v1::Lease {
        v1::Lease {
            cluster_id: cluster.to_owned(),
            takeover_after_ms: 20_000,
            replaces: replaces.iter().map(|id| (*id).to_owned()).collect(),
            serves: true,
        }
    }

    #[test]
    fn one_node_takes_over_and_the_old_cluster_gets_no_lease_again_after_a_restart() {
        let folder = tempfile::tempdir().unwrap();
        let start = Instant::now();
        let at = |seconds| start + Duration::from_secs(seconds);
        let open = |seconds| Witness::open(folder.path().join("file"), at(seconds)).unwrap();
        let takeover = |trial| v1::Takeover {
            cluster_id: "a".to_owned(),
            takeover_after_ms: 20_000,
            lag_ms: Some(20_000),
            entries: 0,
            trial,
        };
        let mut witness = open(0);
        assert!(
            witness
                .takeover(NodeId(4), &takeover(true), at(20))
                .unwrap()
                .granted
        );
        assert!(
            witness
                .lease(NodeId(1), &lease("a", &[]), at(21))
                .unwrap()
                .granted
        );
        assert!(
            !witness
                .takeover(NodeId(4), &takeover(false), at(40))
                .unwrap()
                .granted
        );
        assert!(
            witness
                .takeover(NodeId(4), &takeover(false), at(41))
                .unwrap()
                .granted
        );

        let mut witness = open(50);
        let second = witness
            .takeover(NodeId(5), &takeover(false), at(70))
            .unwrap();
        assert_eq!((second.granted, second.taken_over_by), (false, 4));
        let old = witness.lease(NodeId(1), &lease("a", &[]), at(71)).unwrap();
        assert_eq!((old.granted, old.successor.as_str()), (false, ""));
        assert!(
            witness
                .lease(NodeId(4), &lease("b", &["a"]), at(72))
                .unwrap()
                .granted
        );
        let old = witness.lease(NodeId(1), &lease("a", &[]), at(73)).unwrap();
        assert_eq!((old.granted, old.successor.as_str()), (false, "b"));
    }

    #[test]
    fn of_two_successors_at_the_same_time_the_first_one_goes_on() {
        let folder = tempfile::tempdir().unwrap();
        let start = Instant::now();
        let mut witness = Witness::open(folder.path().join("file"), start).unwrap();
        let mut ask = |cluster, replaces: &[&str], seconds| {
            let now = start + Duration::from_secs(seconds);
            let verdict = witness
                .lease(NodeId(4), &lease(cluster, replaces), now)
                .unwrap();
            (verdict.granted, verdict.successor)
        };
        assert!(ask("b", &["a"], 0).0);
        assert_eq!(ask("c", &["a"], 1), (false, "b".to_owned()));
        assert!(ask("b", &["a"], 2).0);
        assert!(ask("d", &["a", "b"], 3).0, "it knows the first successor");
        assert!(ask("d", &["a", "b"], 4).0);
        assert!(ask("e", &["a"], 600).0, "an old backup is restored");
    }

    #[test]
    fn a_cluster_that_an_operator_has_replaced_gets_no_lease() {
        let folder = tempfile::tempdir().unwrap();
        let now = Instant::now();
        let mut witness = Witness::open(folder.path().join("file"), now).unwrap();
        let mut granted = |cluster, replaces: &[&str]| {
            let verdict = witness.lease(NodeId(1), &lease(cluster, replaces), now);
            verdict.unwrap().granted
        };
        assert!(granted("a", &[]) && granted("b", &["a"]));
        assert!(!granted("a", &[]) && granted("b", &["a"]));
    }
}
