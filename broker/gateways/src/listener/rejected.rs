//! Sends the reason to clients that the connection limits reject, as far as that costs little.
//!
//! `accept ─► limit reached ─► **CONNACK**`. Only where MQTT begins at once, without a
//! handshake of TLS or WebSocket, and only for some clients at a time. The others are closed
//! without an answer.

use std::io;
use std::sync::Arc;
use std::time::Duration;

use bytes::BytesMut;
use meridian_mqtt::codec::{self, PACKET_BYTES_MAX, Protocol};
use meridian_mqtt::packet::{ConnAck, ConnAckProperties, Packet, Version};
use meridian_mqtt::reason::ReasonCode;
use meridian_mqtt::text::Text;
use tokio::io::{AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::TcpStream;
use tokio::sync::Semaphore;

use super::LimitReached;

/// Connections that get a reply at a time.
const REPLIES_MAX: usize = 64;
/// How long the beginning of CONNECT may take. A client sends it with the last packet of the TCP
/// handshake, or right behind.
const CONNECT_TIMEOUT: Duration = Duration::from_millis(200);
/// How long the client may take to close the connection after the reply.
const CLOSE_TIMEOUT: Duration = Duration::from_secs(1);
/// Bytes of CONNECT that say its version: the fixed header, the protocol's name and its level.
const VERSION_BYTES: usize = 14;

/// Replies to rejected connections; see the module.
#[derive(Debug, Clone)]
pub(super) struct RejectedClients(Arc<Semaphore>);

impl Default for RejectedClients {
    fn default() -> Self {
        RejectedClients(Arc::new(Semaphore::new(REPLIES_MAX)))
    }
}

impl RejectedClients {
    /// Sends the client the reason, unless too many replies are already under way. `instead`
    /// returns the servers that the client should use, if there are any.
    pub(super) fn reply(
        &self,
        stream: TcpStream,
        limit: LimitReached,
        instead: impl FnOnce() -> Option<Text>,
    ) {
        let Ok(turn) = Arc::clone(&self.0).try_acquire_owned() else {
            return;
        };
        let instead = instead();
        tokio::spawn(async move {
            let _turn = turn;
            if let Err(error) = send_connack(stream, limit, instead).await {
                tracing::debug!(%error, "Could not send the reason to a refused client");
            }
        });
    }
}

async fn send_connack(
    mut stream: TcpStream,
    limit: LimitReached,
    instead: Option<Text>,
) -> io::Result<()> {
    let mut start = [0; VERSION_BYTES];
    // No CONNECT is shorter.
    tokio::time::timeout(CONNECT_TIMEOUT, stream.read_exact(&mut start)).await??;
    let Some(version) = version(&start) else {
        return Ok(());
    };
    let instead = instead.filter(|_| version == Version::V5);
    let connack = Packet::ConnAck(Box::new(ConnAck {
        session_present: false,
        reason: match instead {
            Some(_) => ReasonCode::UseAnotherServer,
            None => reason(limit),
        },
        properties: ConnAckProperties {
            server_reference: instead,
            ..ConnAckProperties::default()
        },
    }));
    let mut encoded = BytesMut::new();
    codec::encode(&connack, version, PACKET_BYTES_MAX, &mut encoded).map_err(io::Error::other)?;
    stream.write_all(&encoded).await?;
    stream.shutdown().await?;
    // If data were left unread, the system would reset the connection, and the answer could be
    // lost.
    let mut rest = [0; 512];
    let leaves = async {
        while stream.read(&mut rest).await? > 0 {}
        io::Result::Ok(())
    };
    tokio::time::timeout(CLOSE_TIMEOUT, leaves).await?
}

/// Returns the reason code for CONNACK. In MQTT 3.1.1, each of them becomes 3, server unavailable.
fn reason(limit: LimitReached) -> ReasonCode {
    match limit {
        LimitReached::Total | LimitReached::Overload => ReasonCode::ServerBusy,
        LimitReached::Address => ReasonCode::QuotaExceeded,
        LimitReached::AddressRate => ReasonCode::ConnectionRateExceeded,
    }
}

/// Returns the client's version of MQTT, by the beginning of its CONNECT. `None` if that is no
/// CONNECT of a known version.
fn version(start: &[u8]) -> Option<Version> {
    let (0x10, rest) = (start.first()?, start.get(1..)?) else {
        return None;
    };
    let length_bytes = 1 + rest.iter().take(4).position(|byte| byte & 0x80 == 0)?;
    let (0, rest) = (rest.get(length_bytes)?, rest.get(length_bytes + 1..)?) else {
        return None;
    };
    let (&name_bytes, rest) = rest.split_first()?;
    let (name, rest) = rest.split_at_checked(name_bytes.into())?;
    Protocol::named(name, *rest.first()?).map(|protocol| protocol.version)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_version_stands_at_the_beginning_of_connect() {
        let name = |level| [0, 4, b'M', b'Q', b'T', b'T', level];
        let start = |length: &[u8], level| [&[0x10], length, &name(level), &[0; 4]].concat();
        assert_eq!(version(&start(&[12], 4)), Some(Version::V311));
        assert_eq!(
            version(&start(&[0xFF, 0xFF, 0xFF, 0x7F], 5)),
            Some(Version::V5)
        );
        let start_3_1 = b"\x10\x15\0\x06MQIsdp\x03\x02\x01\x2c";
        assert_eq!(version(start_3_1), Some(Version::V311));
        // Bridges set the highest bit of the level.
        assert_eq!(version(&start(&[12], 0x84)), Some(Version::V311));
        assert_eq!(version(&start(&[12], 0x85)), Some(Version::V5));
        for other in [
            start(&[12], 3),
            start(&[0xFF; 4], 5),
            b"GET / HTTP/1".to_vec(),
            vec![0x10],
            Vec::new(),
        ] {
            assert_eq!(version(&other), None, "{other:?}");
        }
    }
}
