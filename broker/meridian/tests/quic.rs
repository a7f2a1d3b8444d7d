//! MQTT over QUIC, on the real binary.

use std::net::SocketAddr;
use std::sync::Arc;

use bytes::BytesMut;
use meridian_mqtt::codec::{Decoder, PACKET_BYTES_MAX, encode};
use meridian_mqtt::packet::{Packet, QoS, Version};
use meridian_mqtt::reason::ReasonCode;
use quinn::crypto::rustls::QuicClientConfig;
use quinn::{ClientConfig, Endpoint, RecvStream};
use tokio::time::timeout;

use crate::support::client::{Login, WAIT, publication};
use crate::support::{Authority, Broker, free_port};

async fn next(receive: &mut RecvStream, decoder: &mut Decoder, input: &mut BytesMut) -> Packet {
    loop {
        if let Some(packet) = decoder.decode(input).unwrap() {
            return packet;
        }
        let mut buffer = [0; 1024];
        let read = timeout(WAIT, receive.read(&mut buffer)).await;
        let read = read.expect("an answer").unwrap().expect("no end");
        input.extend_from_slice(&buffer[..read]);
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_client_is_known_by_its_certificate_and_gets_its_acknowledgement_over_quic() {
    let authority = Authority::new();
    let port = free_port();
    let more = format!("client_ca = {:?}", authority.path("ca.pem"));
    let listener = authority.listener("quic", port, &more);
    let broker = Broker::start(&format!("{listener}[auth]\nbind_client_id = true\n"));
    let mut tls = authority.client(Some(&authority.device("truck", 1)));
    tls.alpn_protocols = vec![b"mqtt".to_vec()];
    let config = ClientConfig::new(Arc::new(QuicClientConfig::try_from(tls).unwrap()));
    let endpoint = Endpoint::client(SocketAddr::from(([127, 0, 0, 1], 0))).unwrap();
    let address = SocketAddr::from(([127, 0, 0, 1], port));
    let connecting = endpoint.connect_with(config, address, "127.0.0.1");
    let connection = timeout(WAIT, connecting.unwrap()).await;
    let connection = connection.expect("a handshake").unwrap();
    let (mut send, mut receive) = connection.open_bi().await.unwrap();
    let (mut decoder, mut input) = (
        Decoder::client(Version::V5, PACKET_BYTES_MAX),
        BytesMut::new(),
    );
    let mut answers = Vec::new();
    for packet in [
        Login::new("truck").packet(Version::V5),
        publication("t", "x", QoS::AtLeastOnce, 1),
    ] {
        let mut bytes = BytesMut::new();
        encode(&packet, Version::V5, PACKET_BYTES_MAX, &mut bytes).unwrap();
        send.write_all(&bytes).await.unwrap();
        answers.push(next(&mut receive, &mut decoder, &mut input).await);
    }
    let [Packet::ConnAck(connack), Packet::PubAck(puback)] = &answers[..] else {
        panic!("{answers:?}");
    };
    assert_eq!(connack.reason, ReasonCode::Success);
    assert!(!puback.reason.is_error());
    assert_eq!(broker.get("clients/truck")["connected"], true);
}
