//! Sends MQTT bytes in messages of any form between two sides that wait for each other. Each side
//! must read what the other writes. The fuzz target `websocket` covers frames that no library would
//! send.

use futures::{FutureExt as _, SinkExt as _, StreamExt as _};
use proptest::prelude::*;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _, DuplexStream};
use tokio_tungstenite::tungstenite::protocol::frame::Frame;
use tokio_tungstenite::tungstenite::protocol::frame::coding::{Data, OpCode};

use super::*;

/// Form in which a client sends a piece of the stream.
#[derive(Debug, Clone, Copy)]
enum Form {
    /// In a message of its own.
    Whole,
    /// In frames of one message, cut at this share of it.
    Cut(u8),
    /// Behind a ping.
    Pinged,
    /// Behind an empty message.
    Emptied,
}

fn form() -> impl Strategy<Value = Form> {
    prop_oneof![
        3 => Just(Form::Whole),
        2 => any::<u8>().prop_map(Form::Cut),
        1 => Just(Form::Pinged),
        1 => Just(Form::Emptied),
    ]
}

fn pieces() -> impl Strategy<Value = Vec<(Vec<u8>, Form)>> {
    let piece = prop::collection::vec(any::<u8>(), 1..300);
    prop::collection::vec((piece, form()), 1..12)
}

fn runtime() -> tokio::runtime::Runtime {
    tokio::runtime::Builder::new_current_thread()
        .build()
        .unwrap()
}

fn request() -> tungstenite::http::Request<()> {
    let mut request = "ws://broker/mqtt".into_client_request().unwrap();
    let protocol = HeaderValue::from_static("mqtt");
    request
        .headers_mut()
        .insert(SEC_WEBSOCKET_PROTOCOL, protocol);
    request
}

/// Connects two sides and does the handshake. The buffer between them has `between` bytes.
async fn pair(between: usize) -> (WebSocketBytes<DuplexStream>, WebSocketStream<DuplexStream>) {
    let (server, client) = tokio::io::duplex(between);
    let (server, client) = tokio::join!(
        accept(server, 0),
        tokio_tungstenite::client_async(request(), client)
    );
    (server.unwrap().0, client.unwrap().0)
}

fn messages(piece: &[u8], form: Form) -> Vec<Message> {
    let binary = |bytes: &[u8]| Message::Binary(Bytes::copy_from_slice(bytes));
    match form {
        Form::Whole => vec![binary(piece)],
        Form::Pinged => vec![Message::Ping(Bytes::from_static(b"?")), binary(piece)],
        Form::Emptied => vec![binary(b""), binary(piece)],
        Form::Cut(share) => {
            let (head, tail) = piece.split_at(piece.len() * usize::from(share) / 256);
            let frame = |bytes: &[u8], data, is_last| {
                let bytes = Bytes::copy_from_slice(bytes);
                Message::Frame(Frame::message(bytes, OpCode::Data(data), is_last))
            };
            vec![
                frame(head, Data::Binary, false),
                frame(tail, Data::Continue, true),
            ]
        }
    }
}

#[test]
fn a_packet_of_the_largest_size_fits_into_one_frame() {
    let large = 2 * FRAME_MAX;
    let packet_bytes_max = u32::try_from(large).unwrap();
    let got = runtime().block_on(async {
        let (server, client) = tokio::io::duplex(1 << 16);
        let (server, client) = tokio::join!(
            accept(server, packet_bytes_max),
            tokio_tungstenite::client_async(request(), client)
        );
        let (mut server, mut client) = (server.unwrap().0, client.unwrap().0);
        let mut got = vec![0; large];
        let sends = client.send(Message::Binary(Bytes::from(vec![7; large])));
        let (sent, read) = tokio::join!(sends, server.read_exact(&mut got));
        sent.unwrap();
        read.unwrap();
        got
    });
    assert!(got == vec![7; large]);
}

#[test]
fn a_part_of_a_frame_is_progress() {
    runtime().block_on(async {
        let (mut server, mut client) = pair(1 << 16).await;
        let whole = Message::Binary(Bytes::from_static(b"whole"));
        client.send(whole).await.unwrap();
        let mut got = [0; 5];
        server.read_exact(&mut got).await.unwrap();
        assert!(!server.take_progress());
        // The beginning of a frame with 100 bytes.
        let start = [0x82, 0x80 | 100, 0, 0, 0, 0, 1];
        client.get_mut().write_all(&start).await.unwrap();
        assert!(server.read(&mut got).now_or_never().is_none());
        assert!(server.take_progress());
        assert!(!server.take_progress(), "nothing has come since");
    });
}

#[test]
fn every_path_and_the_subprotocols_of_all_versions_are_served() {
    let chosen = |path: &str, offered: Option<&'static str>| {
        let url = format!("ws://broker{path}");
        let mut request = url.into_client_request().unwrap();
        if let Some(offered) = offered {
            let offered = HeaderValue::from_static(offered);
            let headers = request.headers_mut();
            headers.insert(SEC_WEBSOCKET_PROTOCOL, offered);
        }
        runtime().block_on(async {
            let (server, client) = tokio::io::duplex(1000);
            let asks = tokio_tungstenite::client_async(request, client);
            let (_accepted, asked) = tokio::join!(accept(server, 0), asks);
            let (_socket, response) = asked.ok()?;
            let chosen = response.headers().get(SEC_WEBSOCKET_PROTOCOL)?;
            Some(chosen.to_str().unwrap().to_owned())
        })
    };
    for path in ["", "/", "//", "/ws", "/mqtt", "/mqtt/", "/a/b?c=d"] {
        assert_eq!(
            chosen(path, Some("mqtt")).as_deref(),
            Some("mqtt"),
            "{path}"
        );
    }
    for (offered, expected) in [
        ("mqttv3.1", Some("mqttv3.1")),
        ("mqttv3.1, mqtt", Some("mqtt")),
        ("chat,mqtt", Some("mqtt")),
        ("mqttv3.1.1", None),
        ("MQTT", None),
    ] {
        assert_eq!(chosen("/", Some(offered)).as_deref(), expected, "{offered}");
    }
    assert_eq!(chosen("/mqtt", None), None, "a subprotocol is required");
}

#[test]
fn the_origin_and_host_of_a_web_page_are_returned() {
    let mut request = request();
    let origin = HeaderValue::from_static("https://evil.example");
    request.headers_mut().insert(ORIGIN, origin);
    let page = runtime().block_on(async {
        let (server, client) = tokio::io::duplex(1000);
        let asks = tokio_tungstenite::client_async(request, client);
        let (accepted, _asked) = tokio::join!(accept(server, 0), asks);
        accepted.unwrap().1
    });
    let expected = WebOrigin {
        origin: "https://evil.example".to_owned(),
        host: "broker".to_owned(),
    };
    assert_eq!(page, Some(expected));
}

proptest! {
    #![proptest_config(ProptestConfig::with_cases(200))]

    /// Proves [MQTT-6.0.0-2].
    #[test]
    fn the_payloads_of_all_client_frames_form_one_byte_stream(
        pieces in pieces(), between in 16..2048_usize, step in 1..500_usize,
    ) {
        let expected: Vec<u8> = pieces.iter().flat_map(|(piece, _)| piece.clone()).collect();
        let got = runtime().block_on(async {
            let (mut server, client) = pair(between).await;
            let (mut sending, mut receiving) = client.split();
            let sends = async {
                for (piece, form) in &pieces {
                    for message in messages(piece, *form) {
                        sending.send(message).await.unwrap();
                    }
                }
                sending.close().await.unwrap();
            };
            // Pongs are read, so that neither side waits for room in the buffer.
            let listens = async { while let Some(Ok(_)) = receiving.next().await {} };
            let reads = async {
                let mut got = Vec::new();
                let mut buffer = vec![0; step];
                loop {
                    match server.read(&mut buffer).await.unwrap() {
                        0 => break,
                        read => got.extend_from_slice(&buffer[..read]),
                    }
                }
                drop(server);
                got
            };
            tokio::join!(sends, listens, reads).2
        });
        prop_assert_eq!(got, expected);
    }

    /// Proves [MQTT-6.0.0-1].
    #[test]
    fn the_server_sends_all_data_in_binary_frames(
        pieces in prop::collection::vec(prop::collection::vec(any::<u8>(), 1..300), 1..12), between in 16..2048_usize,
    ) {
        let expected = pieces.concat();
        let got = runtime().block_on(async {
            let (mut server, mut client) = pair(between).await;
            let writes = async {
                for piece in &pieces {
                    server.write_all(piece).await.unwrap();
                }
                server.shutdown().await.unwrap();
                drop(server);
            };
            let reads = async {
                let mut got = Vec::new();
                while let Some(Ok(message)) = client.next().await {
                    match message {
                        Message::Binary(bytes) => got.extend_from_slice(&bytes),
                        Message::Close(_) => break,
                        other => panic!("{other:?}"),
                    }
                }
                got
            };
            tokio::join!(writes, reads).1
        });
        prop_assert_eq!(got, expected);
    }
}
