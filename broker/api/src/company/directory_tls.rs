//! TLS to the LDAP server, from the first byte or after StartTLS.
//!
//! `ldap3 ─► pair of sockets ─► **relay** ─► TLS ─► server`. The TLS of `ldap3` would add a parser
//! of certificates to the build. That crate takes no stream of its caller, only a socket.

use std::io;
use std::sync::Arc;

use ldap3::asn1::{PL, TagClass, parse_tag};
use meridian_base::runtime;
use meridian_config::LdapServer;
use rustls::ClientConfig;
use rustls::pki_types::ServerName;
use tokio::io::{AsyncRead, AsyncReadExt as _, AsyncWriteExt as _};
use tokio::net::{TcpStream, UnixStream};
use tokio_rustls::TlsConnector;
use tokio_rustls::client::TlsStream;

/// The message with the id 1 that asks for StartTLS (RFC 4511 §4.14.1).
const START_TLS: &[u8] = b"\x30\x1d\x02\x01\x01\x77\x18\x80\x161.3.6.1.4.1.1466.20037";
/// The tag of its response.
const EXTENDED_RESPONSE: u64 = 24;
/// Longest response. It has a code and a line of text.
const RESPONSE_BYTES_MAX: usize = 4096;

/// Begins TLS on `tcp`. Returns a socket with the plain text, whose end also closes `tcp`.
pub(super) async fn encrypt(
    mut tcp: TcpStream,
    server: &LdapServer,
    config: Arc<ClientConfig>,
) -> io::Result<UnixStream> {
    if !server.url.starts_with("ldaps:") {
        tcp.write_all(START_TLS).await?;
        read_consent(&mut tcp).await?;
    }
    let name = ServerName::try_from(server.host.clone()).map_err(io::Error::other)?;
    let tls = TlsConnector::from(config).connect(name, tcp).await?;
    let (near, far) = UnixStream::pair()?;
    runtime::spawn(relay(far, tls));
    Ok(near)
}

/// Reads the response to StartTLS, and not a byte more: all that follows must pass through TLS.
async fn read_consent(stream: &mut (impl AsyncRead + Unpin)) -> io::Result<()> {
    let mut bytes = Vec::new();
    let response = loop {
        bytes.push(stream.read_u8().await?);
        match parse_tag(&bytes) {
            Ok((_, message)) => {
                break message
                    .expect_constructed()
                    .and_then(|parts| parts.into_iter().nth(1));
            }
            Err(error) if error.is_incomplete() && bytes.len() < RESPONSE_BYTES_MAX => {}
            Err(_) => break None,
        }
    };
    let response =
        response.filter(|tag| (tag.class, tag.id) == (TagClass::Application, EXTENDED_RESPONSE));
    let fields = response.and_then(|response| response.expect_constructed());
    let failure = match fields
        .as_deref()
        .and_then(<[_]>::first)
        .map(|code| &code.payload)
    {
        Some(PL::P(code)) if code[..] == [0] => return Ok(()),
        Some(PL::P(code)) if code.len() == 1 => format!(
            "it refuses StartTLS with the code {}: give it a certificate, or use ldaps://",
            code[0]
        ),
        _ => "its answer to StartTLS is not LDAP: check the port, or use ldaps://".to_owned(),
    };
    Err(io::Error::other(failure))
}

/// Copies in both directions until one of them ends. So a server that hangs keeps no socket open.
async fn relay(mut plain: UnixStream, tls: TlsStream<TcpStream>) {
    let (mut requests, mut to_client) = plain.split();
    let (mut responses, mut to_server) = tokio::io::split(tls);
    let ended = tokio::select! {
        sent = tokio::io::copy(&mut requests, &mut to_server) => sent,
        received = tokio::io::copy(&mut responses, &mut to_client) => received,
    };
    if let Err(error) = ended {
        tracing::debug!(%error, "The connection to the LDAP server has failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const CONSENT: &[u8] = b"\x30\x0c\x02\x01\x01\x78\x07\x0a\x01\x00\x04\x00\x04\x00";

    /// Otherwise a machine in between could add an answer that seems to have come through TLS.
    #[tokio::test]
    async fn the_bytes_after_the_consent_are_left_to_tls() {
        let bytes = [CONSENT, b"\x30\x00"].concat();
        let mut stream = &bytes[..];
        read_consent(&mut stream).await.unwrap();
        assert_eq!(stream, b"\x30\x00");
    }

    #[tokio::test]
    async fn each_other_answer_is_a_failure() {
        let changed = |at: usize, byte| {
            let mut bytes = CONSENT.to_vec();
            bytes[at] = byte;
            bytes
        };
        let endless = [&b"\x30\x83\xff\xff\xff"[..], &[0; RESPONSE_BYTES_MAX]].concat();
        for (bytes, expected) in [
            (changed(9, 52), "refuses StartTLS with the code 52"),
            (changed(5, 0x61), "not LDAP"),
            (endless, "not LDAP"),
            (CONSENT[..8].to_vec(), "end of file"),
        ] {
            let error = read_consent(&mut &bytes[..]).await.unwrap_err().to_string();
            assert!(error.contains(expected), "{error}");
        }
    }
}
