//! The client libraries without the sinks, for comparison.

use std::fs::File;
use std::io::{BufRead as _, BufReader, Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::path::Path;
use std::time::{Duration, Instant, SystemTime};

use futures::future::join_all;
use meridian_proto::sink;
use meridian_proto::sink::v1::event::Body;
use meridian_proto::sink::v1::{OpenRequest, OpenResponse, WriteRequest, WriteResponse};
use meridian_sinks::{Event, EventRecord};
use rdkafka::ClientConfig;
use rdkafka::producer::{FutureProducer, FutureRecord};
use rumqttc::v5::mqttbytes::QoS;
use rumqttc::v5::mqttbytes::v5::Packet;
use rumqttc::v5::{AsyncClient, Event as MqttEvent, EventLoop};
use service::event_receiver_client::EventReceiverClient;
use service::event_receiver_server::{EventReceiver, EventReceiverServer};
use tokio_postgres::binary_copy::BinaryCopyInWriter;
use tokio_postgres::types::{ToSql, Type};
use tonic::transport::{Channel, Endpoint};
use tonic::{Request, Response, Status};

use super::{BATCH, WEBHOOK_BATCH, as_json, rate};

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

/// Writes lines to a file, with a flush after each batch.
pub(super) fn file(path: &Path, events: &[EventRecord]) -> f64 {
    let batches: Vec<Vec<u8>> = events
        .chunks(BATCH)
        .map(|batch| batch.iter().flat_map(as_json).collect())
        .collect();
    let mut file = File::create(path).expect("a file");
    let started = Instant::now();
    for batch in &batches {
        file.write_all(batch).expect("room");
        file.sync_data().expect("a disk");
    }
    rate(events, started.elapsed())
}

fn device(record: &EventRecord) -> &str {
    match &record.event {
        Event::Position(position) => &position.device,
        Event::Alert(alert) => &alert.device,
    }
}

/// rumqttc, with up to a thousand messages in flight, as in the sink.
pub(super) struct Mqtt {
    client: AsyncClient,
    events: EventLoop,
}

impl Mqtt {
    pub(super) async fn connect(port: u16) -> Self {
        let mut options = rumqttc::v5::MqttOptions::new("bare", "127.0.0.1", port);
        options.set_outgoing_inflight_upper_limit(1000);
        let (client, events) = AsyncClient::new(options, BATCH);
        let mut mqtt = Mqtt { client, events };
        while !matches!(
            mqtt.events.poll().await,
            Ok(MqttEvent::Incoming(Packet::ConnAck(_)))
        ) {}
        mqtt
    }

    pub(super) async fn turn(&mut self, events: &[EventRecord]) -> f64 {
        let messages: Vec<(String, Vec<u8>)> = events
            .iter()
            .map(|record| {
                (
                    format!("bare/us-east/{}/x", device(record)),
                    as_json(record),
                )
            })
            .collect();
        let started = Instant::now();
        for batch in messages.chunks(BATCH) {
            for (topic, payload) in batch {
                let sent = self
                    .client
                    .try_publish(topic, QoS::AtLeastOnce, false, payload.clone());
                sent.expect("room for a batch");
            }
            let mut answered = 0;
            while answered < batch.len() {
                let event = self.events.poll().await.expect("a connection");
                if matches!(event, MqttEvent::Incoming(Packet::PubAck(_))) {
                    answered += 1;
                }
            }
        }
        rate(events, started.elapsed())
    }
}

/// The redis crate: writes the data that a dashboard needs for each event, and overwrites without a
/// check.
pub(super) struct Redis(redis::aio::MultiplexedConnection);

impl Redis {
    pub(super) async fn connect(url: &str) -> Self {
        let client = redis::Client::open(url).expect("a URL");
        let config = redis::AsyncConnectionConfig::new().set_response_timeout(None);
        let connection = client.get_multiplexed_async_connection_with_config(&config);
        Redis(connection.await.expect("a server"))
    }

    pub(super) async fn turn(&mut self, events: &[EventRecord]) -> f64 {
        let text = |bytes: Vec<u8>| String::from_utf8(bytes).expect("JSON");
        let values: Vec<(String, String)> = events
            .iter()
            .map(|record| (device(record).to_owned(), text(as_json(record))))
            .collect();
        let started = Instant::now();
        for batch in values.chunks(BATCH) {
            let mut pipe = redis::pipe();
            for (device, json) in batch {
                let key = format!("bare:device:{device}");
                pipe.cmd("HSET").arg(key).arg("event").arg(json).ignore();
                let place = ("bare:positions", -74.006, 40.7128, device);
                pipe.cmd("GEOADD").arg(place).ignore();
            }
            let done: redis::RedisResult<()> = pipe.query_async(&mut self.0).await;
            done.expect("a server");
        }
        rate(events, started.elapsed())
    }
}

/// tokio-postgres: COPY into a table with the same columns and indexes as the sink's table. Alerts
/// are written as positions.
pub(super) struct Postgres(tokio_postgres::Client);

impl Postgres {
    /// Connects after the sink has created its tables.
    pub(super) async fn connect(url: &str) -> Self {
        let connected = tokio_postgres::connect(url, tokio_postgres::NoTls).await;
        let (client, connection) = connected.expect("a server");
        tokio::spawn(connection);
        let create = "create table bare (like positions including all)";
        client.batch_execute(create).await.expect("a table");
        Postgres(client)
    }

    pub(super) async fn turn(&self, events: &[EventRecord]) -> f64 {
        const COLUMNS: [(&str, Type); 18] = [
            ("time", Type::TIMESTAMPTZ),
            ("device", Type::TEXT),
            ("region", Type::TEXT),
            ("lat", Type::FLOAT8),
            ("lon", Type::FLOAT8),
            ("speed_mps", Type::FLOAT8),
            ("course_deg", Type::FLOAT8),
            ("ignition", Type::BOOL),
            ("attrs", Type::JSONB),
            ("distance_m", Type::FLOAT8),
            ("odometer_calc_m", Type::FLOAT8),
            ("fences", Type::TEXT_ARRAY),
            ("suppressed", Type::INT8),
            ("late", Type::BOOL),
            ("received", Type::TIMESTAMPTZ),
            ("event_id", Type::TEXT),
            ("shard", Type::TEXT),
            ("\"offset\"", Type::INT8),
        ];
        let types = COLUMNS.map(|(_, of)| of);
        let names = COLUMNS.map(|(name, _)| name).join(", ");
        let copy = format!("copy bare ({names}) from stdin (format binary)");
        let attrs = serde_json::json!({ "driver": "ann", "load": [1, 2.5] });
        let fences = vec!["depot-3".to_owned(), "town".to_owned()];
        let rows: Vec<(String, String, i64)> = events
            .iter()
            .map(|record| {
                let offset = i64::try_from(record.offset).expect("a small one");
                (device(record).to_owned(), format!("s-{offset}"), offset)
            })
            .collect();
        let (now, nothing) = (SystemTime::now(), None::<f64>);
        let started = Instant::now();
        for batch in rows.chunks(BATCH) {
            let copy = self.0.copy_in(&copy).await;
            let writer = BinaryCopyInWriter::new(copy.expect("a table"), &types);
            let mut writer = std::pin::pin!(writer);
            for (device, event_id, offset) in batch {
                let row: [&(dyn ToSql + Sync); 18] = [
                    &now,
                    device,
                    &"us-east",
                    &40.7,
                    &-74.0,
                    &12.4,
                    &nothing,
                    &None::<bool>,
                    &attrs,
                    &51.5,
                    &1e6,
                    &fences,
                    &3_i64,
                    &false,
                    &now,
                    event_id,
                    &"s",
                    offset,
                ];
                writer.as_mut().write(&row).await.expect("a row");
            }
            writer.finish().await.expect("a commit");
        }
        rate(events, started.elapsed())
    }
}

/// rdkafka, with the same settings as the sink.
pub(super) struct Kafka(FutureProducer);

impl Kafka {
    pub(super) fn connect(servers: &str) -> Self {
        let mut config = ClientConfig::new();
        for (name, value) in [
            ("bootstrap.servers", servers),
            ("enable.idempotence", "true"),
            ("acks", "all"),
            ("compression.type", "zstd"),
            ("linger.ms", "5"),
        ] {
            config.set(name, value);
        }
        Kafka(config.create().expect("a producer"))
    }

    pub(super) async fn turn(&self, events: &[EventRecord]) -> f64 {
        let records: Vec<(&str, Vec<u8>)> = events
            .iter()
            .map(|record| (device(record), as_json(record)))
            .collect();
        let started = Instant::now();
        for batch in records.chunks(BATCH) {
            // The topic exists, because the sink has created it.
            let send = |(key, value): &(&str, Vec<u8>)| {
                let record = FutureRecord::to("meridian.positions")
                    .key(*key)
                    .payload(value);
                self.0.send_result(record).map_err(|(error, _)| error)
            };
            let deliveries: Result<Vec<_>, _> = batch.iter().map(send).collect();
            for delivered in join_all(deliveries.expect("room in the queue")).await {
                delivered.expect("a producer").expect("an acknowledgement");
            }
        }
        rate(events, started.elapsed())
    }
}

/// ureq, with one connection and request bodies prepared in advance.
pub(super) fn webhook(url: &str, events: &[EventRecord]) -> f64 {
    let body = |batch: &[EventRecord]| {
        let events: Vec<Vec<u8>> = batch.iter().map(as_json).collect();
        [&b"{\"events\":["[..], &events.join(&b','), b"]}"].concat()
    };
    let bodies: Vec<Vec<u8>> = events.chunks(WEBHOOK_BATCH).map(body).collect();
    let agent = ureq::agent();
    let started = Instant::now();
    for body in &bodies {
        agent.post(url).send(&body[..]).expect("an answer");
    }
    rate(events, started.elapsed())
}

/// Starts an HTTP server on loopback that accepts every request. It ends with the process.
pub(super) fn http_server() -> u16 {
    let listener = TcpListener::bind("127.0.0.1:0").expect("a port");
    let port = listener.local_addr().expect("an address").port();
    std::thread::spawn(move || {
        for stream in listener.incoming() {
            std::thread::spawn(move || serve(&stream.expect("a connection")));
        }
    });
    port
}

fn serve(stream: &TcpStream) {
    stream.set_nodelay(true).expect("a socket");
    stream
        .set_read_timeout(Some(Duration::from_secs(60)))
        .expect("a socket");
    let mut reader = BufReader::new(stream);
    loop {
        let mut length = 0;
        let mut line = String::new();
        loop {
            line.clear();
            if reader.read_line(&mut line).unwrap_or(0) == 0 {
                return;
            }
            if let Some(value) = line.to_ascii_lowercase().strip_prefix("content-length:") {
                length = value.trim().parse().expect("a length");
            }
            if line == "\r\n" {
                break;
            }
        }
        let mut body = vec![0; length];
        if reader.read_exact(&mut body).is_err() {
            return;
        }
        let mut stream = stream;
        let answer = stream.write_all(b"HTTP/1.1 200 OK\r\nContent-Length: 0\r\n\r\n");
        if answer.is_err() {
            return;
        }
    }
}

fn as_message(record: &EventRecord) -> sink::v1::Event {
    let (event_id, body) = match &record.event {
        Event::Position(position) => (&position.event_id, Body::Position(position.clone())),
        Event::Alert(alert) => (&alert.event_id, Body::Alert(alert.clone())),
    };
    sink::v1::Event {
        shard: record.shard.clone(),
        offset: record.offset,
        event_id: event_id.clone(),
        taken_ms: record.at_ms,
        body: Some(body),
        ..Default::default()
    }
}

/// tonic, with one call at a time, as in the sink, and with messages prepared in advance.
pub(super) struct Grpc(EventReceiverClient<Channel>);

impl Grpc {
    pub(super) async fn connect(port: u16) -> Self {
        let endpoint = Endpoint::from_shared(format!("http://127.0.0.1:{port}"));
        let channel = endpoint.expect("a URL").connect().await;
        Grpc(EventReceiverClient::new(channel.expect("a server")))
    }

    pub(super) async fn turn(&mut self, events: &[EventRecord]) -> f64 {
        let request = |batch: &[EventRecord]| WriteRequest {
            events: batch.iter().map(as_message).collect(),
            ..WriteRequest::default()
        };
        let requests: Vec<WriteRequest> = events.chunks(BATCH).map(request).collect();
        let started = Instant::now();
        for request in requests {
            self.0.write(request).await.expect("an answer");
        }
        rate(events, started.elapsed())
    }
}

/// A receiver that accepts everything and stores nothing.
struct Taker;

#[tonic::async_trait]
impl EventReceiver for Taker {
    async fn open(&self, _: Request<OpenRequest>) -> Result<Response<OpenResponse>, Status> {
        Ok(Response::new(Default::default()))
    }
    async fn write(&self, _: Request<WriteRequest>) -> Result<Response<WriteResponse>, Status> {
        Ok(Response::new(Default::default()))
    }
}

/// Starts a gRPC server on loopback that accepts everything. It ends with the process.
pub(super) async fn grpc_server() -> u16 {
    let listener = tokio::net::TcpListener::bind("127.0.0.1:0")
        .await
        .expect("a port");
    let port = listener.local_addr().expect("an address").port();
    let incoming = tonic::transport::server::TcpIncoming::from(listener).with_nodelay(Some(true));
    let server = tonic::transport::Server::builder().add_service(EventReceiverServer::new(Taker));
    tokio::spawn(server.serve_with_incoming(incoming));
    port
}
