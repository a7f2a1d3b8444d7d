//! A gRPC receiver in its own runtime. A kill loses all data that it had not made durable.
#![allow(
    unreachable_pub,
    dead_code,
    reason = "shared by several test binaries, each of which uses a part"
)]

use std::net::SocketAddr;
use std::sync::{Arc, Mutex, MutexGuard};
use std::time::Duration;

use meridian_proto::sink::v1::{
    OpenRequest, OpenResponse, Refusal, WriteRequest, WriteResponse, event,
};
use meridian_sinks::Cursors;
use service::event_receiver_server::{EventReceiver, EventReceiverServer};
use tokio::runtime::Runtime;
use tonic::{Code, Request, Response, Status};

use crate::support::process::free_port;

#[allow(
    unreachable_pub,
    dead_code,
    clippy::all,
    clippy::pedantic,
    reason = "generated"
)]
mod service {
    include!("../../../proto/generated/service/meridian.sink.v1.rs");
}

/// The data of a receiver.
#[derive(Debug, Clone, Default)]
pub struct Stored {
    /// Shard, offset and id of each event, in order of arrival.
    pub events: Vec<(String, u64, String)>,
    pub cursors: Cursors,
}

/// The behaviour of a receiver.
#[derive(Debug, Clone, Default)]
pub struct Behaviour {
    /// Whether the receiver leaves the storage of cursors to the broker.
    pub forgets_cursors: bool,
    /// Number of later writes after which a write becomes durable. All writes are confirmed at
    /// once.
    pub lazy: usize,
    /// Whether writes get no answer.
    pub hangs: bool,
    /// The error code for all writes.
    pub refuses: Option<Code>,
    /// Offsets that the receiver rejects permanently. Each entry is reported, so an offset can be
    /// reported several times.
    pub poison: Vec<u64>,
    /// Maximum number of events that the receiver stores from one write. It reports the rest as not
    /// stored.
    pub room: Option<usize>,
    /// The token that clients must send.
    pub token: Option<String>,
    /// Whether the receiver takes messages of clients.
    pub takes_messages: bool,
}

/// The data that outlives the receiver's process.
#[derive(Debug, Default)]
pub struct Disk {
    pub durable: Stored,
    pub behaviour: Behaviour,
    /// All write requests so far.
    pub writes: Vec<WriteRequest>,
    pub opens: Vec<OpenRequest>,
    /// The deadline in the header of the last call.
    pub timeout_header: Option<String>,
}

pub struct Receiver {
    pub port: u16,
    disk: Arc<Mutex<Disk>>,
    runtime: Option<Runtime>,
}

impl Receiver {
    pub fn start(behaviour: Behaviour) -> Self {
        let disk = Disk {
            behaviour,
            ..Disk::default()
        };
        let mut receiver = Receiver {
            port: free_port(),
            disk: Arc::new(Mutex::new(disk)),
            runtime: None,
        };
        receiver.run();
        receiver
    }

    /// Starts the receiver on the same port, with its durable data.
    pub fn run(&mut self) {
        assert!(self.runtime.is_none(), "it runs already");
        let address = SocketAddr::from(([127, 0, 0, 1], self.port));
        let listener = std::net::TcpListener::bind(address).unwrap();
        listener.set_nonblocking(true).unwrap();
        let runtime = tokio::runtime::Builder::new_multi_thread()
            .worker_threads(1)
            .enable_all()
            .build()
            .unwrap();
        let service = Service {
            held: Mutex::new(self.disk().durable.clone()),
            recent: Mutex::default(),
            disk: Arc::clone(&self.disk),
        };
        runtime.spawn(async move {
            let listener = tokio::net::TcpListener::from_std(listener).unwrap();
            let incoming = tonic::transport::server::TcpIncoming::from(listener);
            tonic::transport::Server::builder()
                .add_service(EventReceiverServer::new(service))
                .serve_with_incoming(incoming)
                .await
                .unwrap();
        });
        self.runtime = Some(runtime);
    }

    /// Stops the receiver abruptly, with all its connections.
    pub fn kill(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            // This drops the receiver's tasks, which releases the port.
            runtime.shutdown_background();
        }
        while std::net::TcpListener::bind(("127.0.0.1", self.port)).is_err() {
            std::thread::sleep(Duration::from_millis(5));
        }
    }

    pub fn url(&self) -> String {
        format!("http://127.0.0.1:{}", self.port)
    }

    pub fn disk(&self) -> MutexGuard<'_, Disk> {
        self.disk.lock().unwrap()
    }
}

impl Drop for Receiver {
    fn drop(&mut self) {
        if let Some(runtime) = self.runtime.take() {
            runtime.shutdown_background();
        }
    }
}

struct Service {
    /// All data, durable or not.
    held: Mutex<Stored>,
    /// Copies of the data after the most recent writes. The oldest copy becomes durable next.
    recent: Mutex<Vec<Stored>>,
    disk: Arc<Mutex<Disk>>,
}

impl Service {
    fn permit<T>(&self, request: &Request<T>) -> Result<(), Status> {
        let mut disk = self.disk.lock().unwrap();
        let header = |name: &str| {
            let value = request.metadata().get(name)?;
            Some(value.to_str().unwrap().to_owned())
        };
        disk.timeout_header = header("grpc-timeout");
        let wanted = disk
            .behaviour
            .token
            .as_ref()
            .map(|token| format!("Bearer {token}"));
        if wanted.is_some() && wanted != header("authorization") {
            return Err(Status::unauthenticated("unknown token"));
        }
        Ok(())
    }

    fn store(&self, request: &WriteRequest) -> Result<WriteResponse, Status> {
        let mut disk = self.disk.lock().unwrap();
        let mut held = self.held.lock().unwrap();
        disk.writes.push(request.clone());
        if let Some(code) = disk.behaviour.refuses {
            return Err(Status::new(code, "not now"));
        }
        let behaviour = disk.behaviour.clone();
        let stands = |held: &Stored, shard: &str| held.cursors.get(shard).copied().unwrap_or(0);
        for (shard, before) in &request.cursors_before {
            if !behaviour.forgets_cursors && stands(&held, shard) != *before {
                return Err(Status::failed_precondition(format!(
                    "{shard} stands at {}, and not at {before}",
                    stands(&held, shard)
                )));
            }
        }
        let mut response = WriteResponse::default();
        for (index, event) in request.events.iter().enumerate() {
            if behaviour.room.is_some_and(|room| index >= room) {
                response.cursors.insert(event.shard.clone(), event.offset);
                held.cursors.insert(event.shard.clone(), event.offset);
                break;
            }
            let refusals = behaviour.poison.iter().filter(|of| **of == event.offset);
            let refusals = refusals.map(|offset| Refusal {
                shard: event.shard.clone(),
                offset: *offset,
                reason: "poison".into(),
            });
            let before = response.refused.len();
            response.refused.extend(refusals);
            if response.refused.len() > before {
                continue;
            }
            let body_id = match event.body.as_ref() {
                Some(event::Body::Position(position)) => &position.event_id,
                Some(event::Body::Alert(alert)) => &alert.event_id,
                None => &event.message.as_ref().unwrap().event_id,
            };
            assert_eq!(*body_id, event.event_id);
            held.events
                .push((event.shard.clone(), event.offset, event.event_id.clone()));
        }
        if response.cursors.is_empty() {
            held.cursors.extend(request.cursors_after.clone());
        }
        let mut recent = self.recent.lock().unwrap();
        recent.push(held.clone());
        while recent.len() > behaviour.lazy {
            disk.durable = recent.remove(0);
        }
        Ok(response)
    }
}

#[tonic::async_trait]
impl EventReceiver for Service {
    async fn open(&self, request: Request<OpenRequest>) -> Result<Response<OpenResponse>, Status> {
        self.permit(&request)?;
        let mut disk = self.disk.lock().unwrap();
        disk.opens.push(request.into_inner());
        let keeps_cursors = !disk.behaviour.forgets_cursors;
        let cursors = self.held.lock().unwrap().cursors.clone();
        Ok(Response::new(OpenResponse {
            keeps_cursors,
            cursors: if keeps_cursors {
                cursors
            } else {
                Cursors::new()
            },
            takes_messages: disk.behaviour.takes_messages,
        }))
    }

    async fn write(
        &self,
        request: Request<WriteRequest>,
    ) -> Result<Response<WriteResponse>, Status> {
        self.permit(&request)?;
        let hangs = self.disk.lock().unwrap().behaviour.hangs;
        if hangs {
            std::future::pending::<()>().await;
        }
        self.store(request.get_ref()).map(Response::new)
    }
}
