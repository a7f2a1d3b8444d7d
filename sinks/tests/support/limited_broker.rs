//! An MQTT broker that accepts a number of messages in each period, as cloud services do. It
//! answers further ones with 0x97, or not at all.

use std::io::{Read as _, Write as _};
use std::net::{TcpListener, TcpStream};
use std::sync::{Arc, Mutex};
use std::time::{Duration, Instant};

use bytes::BytesMut;
use meridian_mqtt::codec::{Decoder, PACKET_BYTES_MAX, encode};
use meridian_mqtt::packet::{Ack, ConnAck, ConnAckProperties, Packet, Version};
use meridian_mqtt::reason::ReasonCode;

/// Time after which the broker accepts messages again.
const PERIOD: Duration = Duration::from_millis(100);

pub(super) struct LimitedBroker {
    pub(super) port: u16,
    /// Payloads of the accepted messages, in order.
    pub(super) accepted: Arc<Mutex<Vec<String>>>,
}

impl LimitedBroker {
    /// Starts a broker that accepts `limit` messages in each period. Its threads end with the test
    /// process.
    pub(super) fn start(limit: usize, is_silent: bool) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let broker = LimitedBroker {
            port: listener.local_addr().unwrap().port(),
            accepted: Arc::default(),
        };
        let accepted = Arc::clone(&broker.accepted);
        std::thread::spawn(move || {
            let mut period = (Instant::now(), 0);
            for client in listener.incoming() {
                // An error means that the client has closed its connection.
                let _closed = serve(client.unwrap(), |payload| {
                    if period.0.elapsed() >= PERIOD {
                        period = (Instant::now(), 0);
                    }
                    period.1 += 1;
                    if period.1 > limit {
                        return (!is_silent).then_some(ReasonCode::QuotaExceeded);
                    }
                    accepted.lock().unwrap().push(payload);
                    Some(ReasonCode::Success)
                });
            }
        });
        broker
    }

    /// Starts a broker that accepts `limit` messages, and then closes the connection.
    pub(super) fn closing(limit: usize) -> Self {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let broker = LimitedBroker {
            port: listener.local_addr().unwrap().port(),
            accepted: Arc::default(),
        };
        let accepted = Arc::clone(&broker.accepted);
        std::thread::spawn(move || {
            let (client, _) = listener.accept().unwrap();
            let socket = client.try_clone().unwrap();
            let _closed = serve(client, |payload| {
                let mut accepted = accepted.lock().unwrap();
                if accepted.len() == limit {
                    // It goes on reading: a reset could take the PUBACKs with it.
                    let _closed_already = socket.shutdown(std::net::Shutdown::Write);
                    return None;
                }
                accepted.push(payload);
                Some(ReasonCode::Success)
            });
        });
        broker
    }
}

fn serve(
    mut client: TcpStream,
    mut answer: impl FnMut(String) -> Option<ReasonCode>,
) -> std::io::Result<()> {
    let mut decoder = Decoder::server(PACKET_BYTES_MAX);
    let (mut input, mut chunk) = (BytesMut::new(), [0; 4096]);
    loop {
        while let Some(packet) = decoder.decode(&mut input).unwrap() {
            let packet = match packet {
                Packet::Connect(_) => Packet::ConnAck(Box::new(ConnAck {
                    session_present: false,
                    reason: ReasonCode::Success,
                    properties: ConnAckProperties::default(),
                })),
                Packet::Publish(publish) => {
                    let payload = String::from_utf8(publish.payload.to_vec()).unwrap();
                    let Some(reason) = answer(payload) else {
                        continue;
                    };
                    Packet::PubAck(Ack::new(publish.packet_id.unwrap(), reason))
                }
                Packet::PingReq => Packet::PingResp,
                _ => return Ok(()),
            };
            let mut out = BytesMut::new();
            encode(&packet, Version::V5, PACKET_BYTES_MAX, &mut out).unwrap();
            client.write_all(&out)?;
        }
        match client.read(&mut chunk)? {
            0 => return Ok(()),
            read => input.extend_from_slice(&chunk[..read]),
        }
    }
}
