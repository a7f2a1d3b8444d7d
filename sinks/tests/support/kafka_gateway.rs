//! A gateway before a Kafka broker that requires SASL extensions with each access token, as the one
//! of Confluent Cloud does to find the cluster.

use std::io::{self, Read as _, Write as _};
use std::net::{Shutdown, TcpListener, TcpStream};
use std::sync::Arc;
use std::sync::atomic::{AtomicUsize, Ordering};

/// The extensions that the gateway requires.
pub(super) const EXTENSIONS: [(&str, &str); 2] =
    [("logicalCluster", "lkc-7"), ("identityPoolId", "pool-3")];

pub(super) struct Gateway {
    pub(super) port: u16,
    refused: Arc<AtomicUsize>,
}

impl Gateway {
    /// Passes connections on to the broker at the loopback port `broker`, until the test process
    /// ends.
    pub(super) fn start(broker: u16) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let gateway = Gateway {
            port: listener.local_addr().unwrap().port(),
            refused: Arc::default(),
        };
        let refused = Arc::clone(&gateway.refused);
        std::thread::spawn(move || {
            for client in listener.incoming() {
                let refused = Arc::clone(&refused);
                // Each side may close its connection at any time.
                std::thread::spawn(move || drop(pass_on(client.unwrap(), broker, &refused)));
            }
        });
        gateway
    }

    /// Number of tokens that came without the extensions.
    pub(super) fn refused(&self) -> usize {
        self.refused.load(Ordering::Relaxed)
    }
}

fn pass_on(client: TcpStream, broker: u16, refused: &AtomicUsize) -> io::Result<()> {
    let broker = TcpStream::connect(("127.0.0.1", broker))?;
    let (mut answers, mut to_client) = (broker.try_clone()?, client.try_clone()?);
    std::thread::spawn(move || {
        let copied = io::copy(&mut answers, &mut to_client);
        to_client.shutdown(Shutdown::Both).and(copied)
    });
    let passed = pass_requests(&client, &broker, refused);
    broker.shutdown(Shutdown::Both).and(passed)
}

fn pass_requests(
    mut client: &TcpStream,
    mut broker: &TcpStream,
    refused: &AtomicUsize,
) -> io::Result<()> {
    loop {
        let mut length = [0; 4];
        client.read_exact(&mut length)?;
        let mut request = vec![0; u32::from_be_bytes(length) as usize];
        client.read_exact(&mut request)?;
        // RFC 7628 §3.1.
        let text = String::from_utf8_lossy(&request);
        let has = |(name, value): &(&str, &str)| text.contains(&format!("\x01{name}={value}\x01"));
        if text.contains("\x01auth=Bearer ") && !EXTENSIONS.iter().all(has) {
            refused.fetch_add(1, Ordering::Relaxed);
            return Ok(());
        }
        broker.write_all(&[&length[..], &request].concat())?;
    }
}
