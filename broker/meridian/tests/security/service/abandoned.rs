//! Clients that give up while the service has not answered yet.

use std::io::Write as _;
use std::net::TcpStream;
use std::sync::{Mutex, mpsc};
use std::time::Duration;

use meridian_mqtt::packet::{QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use serde_json::json;

use super::login;
use super::mock::{Reaction, Service, yes};
use crate::security::access::Files;
use crate::security::tls::handshake;
use crate::support::client::Login;
use crate::support::{Authority, free_port};

/// CONNECT of MQTT 3.1.1 with the client id `bus`.
const CONNECT: &[u8] = b"\x10\x0f\x00\x04MQTT\x04\x02\x00\x3c\x00\x03bus";
/// Longer than a login after which the broker does not look whether the client has left.
const SLOW_LOGIN: Duration = Duration::from_millis(1100);

#[test]
fn an_abandoned_login_does_not_take_over_the_next_connection_of_its_client() {
    let (release, released) = mpsc::channel();
    let released = Mutex::new(released);
    let service = Service::that(move |asked| match asked.body["protocol_version"].as_u64() {
        Some(4) => {
            released.lock().unwrap().recv().unwrap();
            Reaction::Hang(SLOW_LOGIN)
        }
        _ => yes(&json!({"result": "allow"})),
    });
    let (authority, tls, files) = (Authority::new(), free_port(), Files::new());
    let listener = authority.listener("tls", tls, "");
    let broker = service.broker(&files, &format!("timeout = \"60s\"\n{listener}"));

    let mut plain = TcpStream::connect(("127.0.0.1", broker.mqtt)).unwrap();
    plain.write_all(CONNECT).unwrap();
    let mut secure = handshake(tls, authority.client(None)).unwrap();
    secure.write_all(CONNECT).unwrap();
    secure.flush().unwrap();
    broker.until("both calls", || service.asked().len() == 2);
    secure.conn.send_close_notify();
    secure.flush().unwrap();
    drop(plain);

    let (reason, mut client) = login(&broker, Version::V5, Login::new("bus"));
    assert_eq!(reason, ReasonCode::Success);
    (0..2).for_each(|_| release.send(()).unwrap());
    let gone = "meridian_connections_refused_total{reason=\"gone\"} 2";
    broker.until("both refusals", || broker.metrics().contains(gone));
    let granted = client.subscribe(&["a"], QoS::AtMostOnce);
    assert_eq!(granted, [ReasonCode::Success]);
}
