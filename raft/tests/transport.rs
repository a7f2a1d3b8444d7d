//! Messages between nodes, and connections that a node must refuse.

use std::path::Path;
use std::sync::Arc;
use std::time::{Duration, Instant};

use bytes::Bytes;
use futures::future::BoxFuture;
use meridian_proto::NodeId;
use meridian_raft::{
    BindError, Handler, RequestError, Transport, TransportOptions, TransportTls, Versions,
};
use parking_lot::Mutex;
use rcgen::{BasicConstraints, CertificateParams, IsCa, Issuer, KeyPair};
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};

use crate::support::WAIT_TIMEOUT;

const SOON: Duration = Duration::from_secs(5);
/// A request that gets no answer.
const UNANSWERED: Bytes = Bytes::from_static(&[255]);

/// Answers with the sender's id and the request, after as many milliseconds as the first byte of
/// the request says, except for [`UNANSWERED`]. Records one-way messages.
#[derive(Default)]
struct Answers {
    taken: Mutex<Vec<(NodeId, Bytes)>>,
}

impl Handler for Answers {
    fn request(&self, from: NodeId, body: Bytes) -> BoxFuture<'static, Bytes> {
        Box::pin(async move {
            if body == UNANSWERED {
                return std::future::pending().await;
            }
            let wait = body.first().copied().unwrap_or_default();
            tokio::time::sleep(Duration::from_millis(u64::from(wait))).await;
            [&from.0.to_be_bytes()[..], &body].concat().into()
        })
    }

    fn notify(&self, from: NodeId, body: Bytes) {
        self.taken.lock().push((from, body));
    }
}

fn options(node: u64, cluster: &str) -> TransportOptions {
    TransportOptions {
        node: NodeId(node),
        cluster: cluster.to_owned(),
        bind: "127.0.0.1:0".parse().expect("an address"),
        advertise: String::new(),
        tls: None,
        versions: Versions::default(),
        is_member: true,
    }
}

async fn bind(options: TransportOptions) -> (Transport, Arc<Answers>) {
    let answers = Arc::<Answers>::default();
    let transport = Transport::bind(options, answers.clone()).await;
    (transport.expect("binds"), answers)
}

fn addr(transport: &Transport) -> String {
    transport.local_addr().expect("listens").to_string()
}

#[tokio::test]
async fn requests_are_answered_side_by_side_and_one_way_messages_keep_their_order() {
    let (one, _) = bind(options(1, "a")).await;
    let (two, taken) = bind(options(2, "a")).await;
    one.set_peer(NodeId(2), &addr(&two));
    // The requests wait for the first connection. The first one does not delay the others.
    let unanswered = one.request(NodeId(2), UNANSWERED, 2 * WAIT_TIMEOUT);
    let slow = one.request(NodeId(2), Bytes::from_static(&[250]), WAIT_TIMEOUT);
    let fast = one.request(NodeId(2), Bytes::from_static(&[0, 7]), WAIT_TIMEOUT);
    let (slow, fast) = tokio::select! {
        biased;
        result = unanswered => panic!("{result:?}"),
        answers = futures::future::join(slow, fast) => answers,
    };
    let sender = 1_u64.to_be_bytes();
    assert_eq!(slow.expect("answered"), [&sender[..], &[250]].concat());
    assert_eq!(fast.expect("answered"), [&sender[..], &[0, 7]].concat());
    for number in 0..1000_u32 {
        assert!(one.notify(NodeId(2), Bytes::from(number.to_be_bytes().to_vec())));
    }
    // This request comes after all of them in the same queue.
    one.request(NodeId(2), Bytes::new(), SOON)
        .await
        .expect("answered");
    let started = Instant::now();
    while taken.taken.lock().len() < 1000 {
        assert!(started.elapsed() < WAIT_TIMEOUT);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    for (number, (from, body)) in taken.taken.lock().iter().enumerate() {
        assert_eq!(*from, NodeId(1));
        assert_eq!(
            &body[..],
            u32::try_from(number).expect("small").to_be_bytes()
        );
    }
    let large = Bytes::from(vec![0; 3 << 20]);
    let whole = one.request_addr(&addr(&two), large, SOON).await;
    assert_eq!(whole.expect("answered").len(), 8 + (3 << 20));
    let status = &one.peers()[0];
    assert!(status.node == NodeId(2) && status.connected && status.heard.is_some());
    // A late answer is an unknown outcome. An unknown or stopped peer certainly did nothing.
    let late = one.request(NodeId(2), UNANSWERED, Duration::from_millis(20));
    assert!(matches!(late.await, Err(RequestError::Unknown { .. })));
    let nobody = one.request(NodeId(9), Bytes::new(), SOON).await;
    assert!(matches!(nobody, Err(RequestError::Unsent { .. })));
    two.shutdown().await;
    let started = Instant::now();
    while one.peers()[0].connected {
        assert!(started.elapsed() < WAIT_TIMEOUT);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let gone = one.request(NodeId(2), Bytes::new(), SOON).await;
    assert!(matches!(gone, Err(RequestError::Unsent { .. })), "{gone:?}");
    assert!(!one.notify(NodeId(2), Bytes::new()));
    one.shutdown().await;
}

#[tokio::test]
async fn a_peer_that_falls_silent_is_found_dead_and_holds_no_request() {
    let (one, _) = bind(options(1, "a")).await;
    // Sends a Welcome as node 2, then nothing more, like a stopped process.
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("binds");
    one.set_peer(
        NodeId(2),
        &listener.local_addr().expect("bound").to_string(),
    );
    let (mut socket, _) = listener.accept().await.expect("dialled");
    let mut hello = vec![0; 1024];
    assert!(socket.read(&mut hello).await.expect("a Hello") > 4);
    // Welcome { protocol: 6, cluster: "a", node: 2, reads: 6 }
    let welcome = [0, 0, 0, 9, 0x08, 6, 0x12, 1, b'a', 0x18, 2, 0x28, 6];
    socket.write_all(&welcome).await.expect("sent");
    let started = Instant::now();
    while !one.peers()[0].connected {
        assert!(started.elapsed() < WAIT_TIMEOUT);
        tokio::time::sleep(Duration::from_millis(5)).await;
    }
    let started = Instant::now();
    let lost = one
        .request(NodeId(2), Bytes::new(), Duration::from_secs(30))
        .await;
    assert!(
        matches!(lost, Err(RequestError::Unknown { .. })),
        "{lost:?}"
    );
    assert!(
        started.elapsed() < Duration::from_secs(6),
        "{:?}",
        started.elapsed()
    );
    one.shutdown().await;
}

async fn refusal(transport: &Transport, addr: &str) -> String {
    match transport.request_addr(addr, Bytes::new(), SOON).await {
        Err(RequestError::Unsent { reason }) => reason,
        other => panic!("{addr} answers: {other:?}"),
    }
}

#[tokio::test]
async fn a_node_of_another_cluster_the_node_itself_and_a_twin_are_refused_by_name() {
    let (one, _) = bind(options(1, "a")).await;
    let (foreign, _) = bind(options(2, "b")).await;
    let reason = refusal(&foreign, &addr(&one)).await;
    assert!(
        reason.contains("different clusters, \"b\" and \"a\""),
        "{reason}"
    );
    let reason = refusal(&one, &addr(&one)).await;
    assert!(reason.contains("dialled itself"), "{reason}");
    let (twin, _) = bind(options(1, "a")).await;
    let reason = refusal(&twin, &addr(&one)).await;
    assert!(reason.contains("two nodes have the id 1"), "{reason}");
    // Two processes claim to be node 3: the connected one stays.
    let (three, _) = bind(options(3, "a")).await;
    three.set_peer(NodeId(1), &addr(&one));
    three
        .request(NodeId(1), Bytes::new(), SOON)
        .await
        .expect("answered");
    let (impostor, _) = bind(options(3, "a")).await;
    let reason = refusal(&impostor, &addr(&one)).await;
    assert!(
        reason.contains("another process is connected as node 3"),
        "{reason}"
    );
    three
        .request(NodeId(1), Bytes::new(), SOON)
        .await
        .expect("answered still");
    // Once the first one has ended, the second one is accepted.
    three.shutdown().await;
    let started = Instant::now();
    impostor.set_peer(NodeId(1), &addr(&one));
    while impostor
        .request(NodeId(1), Bytes::new(), SOON)
        .await
        .is_err()
    {
        assert!(started.elapsed() < WAIT_TIMEOUT);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    // Node 1 answers at the address where node 2 is expected.
    impostor.set_peer(NodeId(2), &addr(&one));
    let wrong = impostor.request(NodeId(2), Bytes::new(), SOON).await;
    assert!(
        matches!(wrong, Err(RequestError::Unsent { .. })),
        "{wrong:?}"
    );
}

#[tokio::test]
async fn a_node_without_data_refuses_members_until_it_is_one_and_remembers_the_first_one() {
    let (new, _) = bind(TransportOptions {
        is_member: false,
        ..options(1, "a")
    })
    .await;
    let (member, _) = bind(options(2, "a")).await;
    let (foreign, _) = bind(options(3, "b")).await;
    let ask = |from: &Transport, node| {
        let from = from.clone();
        async move { from.request(NodeId(node), Bytes::new(), SOON).await }
    };
    let single = member.request_addr(&addr(&new), Bytes::new(), SOON).await;
    assert!(single.is_ok(), "{single:?}");
    foreign.set_peer(NodeId(1), &addr(&new));
    assert!(ask(&foreign, 1).await.is_err());
    assert_eq!(new.expected_by(), None);
    // The address belonged to node 4 before.
    member.set_peer(NodeId(4), &addr(&new));
    assert!(ask(&member, 4).await.is_err());
    let expected = new.expected_by().expect("a member has connected");
    assert_eq!((expected.member, expected.expects), (NodeId(2), NodeId(4)));
    member.set_peer(NodeId(1), &addr(&new));
    assert!(ask(&member, 1).await.is_err());
    new.become_member();
    let started = Instant::now();
    while ask(&member, 1).await.is_err() {
        assert!(started.elapsed() < WAIT_TIMEOUT);
        tokio::time::sleep(Duration::from_millis(20)).await;
    }
    assert_eq!(new.expected_by(), Some(expected));
}

#[tokio::test]
async fn garbage_and_oversized_frames_end_the_connection() {
    let (one, _) = bind(options(1, "a")).await;
    let hello = [0, 0, 0, 9, 0x08, 1, 0x12, 1, b'a', 0x18, 2, 0x20, 1];
    let garbage: [&[u8]; 6] = [
        b"GET / HTTP/1.1\r\n\r\n",
        &[0xFF; 64],
        // Longer than a Hello may be: 4 KiB.
        &[0, 0, 0x10, 1, 0],
        &[0, 0, 0, 4, 0xFF, 0xFF, 0xFF, 0xFF],
        // After a valid Hello: a frame of 4 GiB, and one that cannot be decoded.
        &[&hello[..], &[0xFF, 0xFF, 0xFF, 0xFF]].concat(),
        &[&hello[..], &[0, 0, 0, 2, 0x0A, 0x7F]].concat(),
    ];
    for bytes in garbage {
        let mut socket = tokio::net::TcpStream::connect(addr(&one))
            .await
            .expect("connects");
        socket.write_all(bytes).await.expect("sent");
        let mut rest = Vec::new();
        let closed = tokio::time::timeout(SOON, socket.read_to_end(&mut rest)).await;
        assert!(closed.is_ok(), "{bytes:?} is not answered by closing");
    }
    let (two, _) = bind(options(2, "a")).await;
    let fine = two.request_addr(&addr(&one), Bytes::new(), SOON).await;
    assert!(fine.is_ok(), "others are served: {fine:?}");
    let larger = Bytes::from(vec![0; 65 << 20]);
    let refused = two.request_addr(&addr(&one), larger, SOON).await;
    assert!(
        matches!(refused, Err(RequestError::Unsent { .. })),
        "{refused:?}"
    );
}

/// A certificate authority.
struct Authority {
    issuer: Issuer<'static, KeyPair>,
    pem: String,
}

impl Authority {
    fn new() -> Self {
        let mut params = CertificateParams::new(Vec::new()).expect("no names");
        params.is_ca = IsCa::Ca(BasicConstraints::Unconstrained);
        let key = KeyPair::generate().expect("a key");
        let pem = params.self_signed(&key).expect("signed").pem();
        Authority {
            issuer: Issuer::new(params, key),
            pem,
        }
    }

    /// A certificate for `name`, with this authority as the trusted CA.
    fn files(&self, folder: &Path, name: &str) -> TransportTls {
        let key = KeyPair::generate().expect("a key");
        let params = CertificateParams::new(vec![name.to_owned()]).expect("a name");
        let certificate = params.signed_by(&key, &self.issuer).expect("signed");
        let write = |file: &str, text: &str| {
            let path = folder.join(file);
            std::fs::write(&path, text).expect("written");
            path
        };
        let id = key.serialize_pem().len() + folder.read_dir().expect("listed").count();
        TransportTls {
            cert: write(&format!("{id}.crt"), &certificate.pem()),
            key: write(&format!("{id}.key"), &key.serialize_pem()),
            ca: write(&format!("{id}.ca"), &self.pem),
        }
    }
}

#[tokio::test]
async fn only_certificates_of_the_cluster_from_its_ca_are_accepted_on_both_sides() {
    let folder = tempfile::tempdir().expect("a folder");
    let (ours, theirs) = (Authority::new(), Authority::new());
    let with = |node, tls| TransportOptions {
        tls: Some(tls),
        ..options(node, "fleet")
    };
    let (one, _) = bind(with(1, ours.files(folder.path(), "fleet.meridian"))).await;
    let (two, _) = bind(with(2, ours.files(folder.path(), "fleet.meridian"))).await;
    let answer = two
        .request_addr(&addr(&one), Bytes::from_static(&[0]), SOON)
        .await;
    assert_eq!(answer.expect("answered").len(), 9);
    two.set_peer(NodeId(1), &addr(&one));
    two.request(NodeId(1), Bytes::new(), SOON)
        .await
        .expect("answered");

    let (foreign, _) = bind(with(3, ours.files(folder.path(), "other.meridian"))).await;
    let (stranger, _) = bind(with(4, theirs.files(folder.path(), "fleet.meridian"))).await;
    let (plain, _) = bind(options(5, "fleet")).await;
    // This node trusts our CA, but shows a certificate of another one.
    let mut mixed = theirs.files(folder.path(), "fleet.meridian");
    mixed.ca = ours.files(folder.path(), "fleet.meridian").ca;
    let (mixed, _) = bind(with(6, mixed)).await;
    for intruder in [&foreign, &stranger, &plain, &mixed] {
        for (from, to) in [(intruder, &one), (&one, intruder)] {
            let refused = from
                .request_addr(&addr(to), Bytes::from_static(&[0]), SOON)
                .await;
            assert!(
                matches!(
                    refused,
                    Err(RequestError::Unsent { .. } | RequestError::Unknown { .. })
                ),
                "node {} is answered by node {}: {refused:?}",
                from.node(),
                to.node()
            );
        }
    }
}

#[tokio::test]
async fn off_loopback_there_is_no_cluster_without_tls() {
    let mut unprotected = options(1, "a");
    unprotected.bind = "0.0.0.0:0".parse().expect("an address");
    let refused = Transport::bind(unprotected, Arc::<Answers>::default()).await;
    let Err(refused @ BindError::Unprotected { .. }) = refused else {
        panic!("it listens");
    };
    assert!(
        refused.to_string().contains("set cluster.cert"),
        "{refused}"
    );
    let folder = tempfile::tempdir().expect("a folder");
    let mut nameless = options(1, "no.label");
    nameless.tls = Some(Authority::new().files(folder.path(), "no.label.meridian"));
    let refused = Transport::bind(nameless, Arc::<Answers>::default()).await;
    assert!(matches!(refused, Err(BindError::Tls(_))));
}
