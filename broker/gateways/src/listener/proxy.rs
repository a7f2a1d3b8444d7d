//! PROXY protocol, versions 1 (text) and 2 (binary): finds the client behind a load balancer.
//!
//! Only for listeners that no client can reach except through the balancer: the sender of the
//! header can claim any address.

use std::io;
use std::net::SocketAddr;

use ppp::{v1, v2};
use tokio::io::{AsyncRead, AsyncReadExt as _};

use crate::connection::NothingSent;

/// Bytes that tell the versions apart. No header is shorter.
const PREFIX_BYTES: usize = v2::PROTOCOL_PREFIX.len();
/// Beginning of version 1.
const TEXT_PREFIX: &[u8] = b"PROXY ";
/// Maximum length of version 1 with its CRLF, bytes.
const TEXT_BYTES_MAX: usize = 107;
/// Bytes of the fixed part of version 2: prefix, version and command, family, length.
const FIXED_BYTES: usize = 16;
/// Limit for the bytes of addresses and extensions in version 2. Balancers send some hundred.
const REST_BYTES_MAX: usize = 4096;

/// Reads the header and not a byte more. Returns the address that it names, or `direct` if the
/// balancer connects for itself.
pub(super) async fn read(
    stream: &mut (impl AsyncRead + Unpin),
    direct: SocketAddr,
) -> io::Result<SocketAddr> {
    let mut header = vec![0; PREFIX_BYTES];
    let first = stream.read(&mut header).await?;
    if first == 0 {
        return Err(NothingSent.into());
    }
    read_exact(stream, &mut header[first..]).await?;
    if header == v2::PROTOCOL_PREFIX {
        read_binary(stream, header, direct).await
    } else if header.starts_with(TEXT_PREFIX) {
        read_text(stream, header, direct).await
    } else {
        Err(wrong(
            "the connection does not begin with a PROXY protocol header, as proxy_protocol = true requires",
        ))
    }
}

/// The error if no complete header has come in time.
pub(super) fn timed_out() -> io::Error {
    let message =
        "no complete PROXY protocol header came in time; does the load balancer send one?";
    io::Error::new(io::ErrorKind::TimedOut, message)
}

fn wrong(message: impl Into<String>) -> io::Error {
    io::Error::new(io::ErrorKind::InvalidData, message.into())
}

async fn read_exact(stream: &mut (impl AsyncRead + Unpin), bytes: &mut [u8]) -> io::Result<()> {
    match stream.read_exact(bytes).await {
        Ok(_) => Ok(()),
        Err(error) if error.kind() == io::ErrorKind::UnexpectedEof => Err(wrong(
            "the connection ended within the PROXY protocol header",
        )),
        Err(error) => Err(error),
    }
}

async fn read_text(
    stream: &mut (impl AsyncRead + Unpin),
    mut line: Vec<u8>,
    direct: SocketAddr,
) -> io::Result<SocketAddr> {
    while !line.ends_with(b"\r\n") {
        if line.len() >= TEXT_BYTES_MAX {
            return Err(wrong(format!(
                "the PROXY protocol header has no end within {TEXT_BYTES_MAX} bytes"
            )));
        }
        // The end has two bytes, so none behind it is read.
        let missing = if line.ends_with(b"\r") { 1 } else { 2 };
        let at = line.len();
        line.resize(at + missing, 0);
        read_exact(stream, &mut line[at..]).await?;
    }
    // A health check, for instance. The rest of the line means nothing.
    let words = line.strip_prefix(TEXT_PREFIX).unwrap_or_default();
    if words.starts_with(b"UNKNOWN ") || words.starts_with(b"UNKNOWN\r") {
        return Ok(direct);
    }
    let header = v1::Header::try_from(line.as_slice()).map_err(|error| invalid(&error))?;
    Ok(match header.addresses {
        v1::Addresses::Tcp4(ip) => (ip.source_address, ip.source_port).into(),
        v1::Addresses::Tcp6(ip) => (ip.source_address, ip.source_port).into(),
        v1::Addresses::Unknown => direct,
    })
}

async fn read_binary(
    stream: &mut (impl AsyncRead + Unpin),
    mut header: Vec<u8>,
    direct: SocketAddr,
) -> io::Result<SocketAddr> {
    header.resize(FIXED_BYTES, 0);
    read_exact(stream, &mut header[PREFIX_BYTES..]).await?;
    let rest = usize::from(u16::from_be_bytes([header[14], header[15]]));
    if rest > REST_BYTES_MAX {
        return Err(wrong(format!(
            "the PROXY protocol header is too long: {rest} bytes"
        )));
    }
    header.resize(FIXED_BYTES + rest, 0);
    read_exact(stream, &mut header[FIXED_BYTES..]).await?;
    let header = v2::Header::try_from(header.as_slice()).map_err(|error| invalid(&error))?;
    Ok(match (header.command, &header.addresses) {
        // A health check, for instance.
        (v2::Command::Local, _) => direct,
        (v2::Command::Proxy, v2::Addresses::IPv4(ip)) => (ip.source_address, ip.source_port).into(),
        (v2::Command::Proxy, v2::Addresses::IPv6(ip)) => (ip.source_address, ip.source_port).into(),
        (v2::Command::Proxy, v2::Addresses::Unspecified | v2::Addresses::Unix(_)) => direct,
    })
}

fn invalid(error: &dyn std::error::Error) -> io::Error {
    wrong(format!("the PROXY protocol header is invalid: {error}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    const DIRECT: ([u8; 4], u16) = ([10, 0, 0, 1], 1234);

    async fn address(bytes: &[u8]) -> io::Result<(SocketAddr, Vec<u8>)> {
        let mut stream = bytes;
        let address = read(&mut stream, DIRECT.into()).await?;
        Ok((address, stream.to_vec()))
    }
    fn header(command: u8, family: u8, rest: &[u8]) -> Vec<u8> {
        let length = u16::try_from(rest.len()).unwrap().to_be_bytes();
        [v2::PROTOCOL_PREFIX, &[command, family], &length, rest].concat()
    }

    #[tokio::test]
    async fn the_source_is_read_and_what_follows_is_left_alone() {
        let v4 = [192, 0, 2, 7, 10, 0, 0, 1, 0xC0, 0x00, 0x22, 0xB3];
        let bytes = [header(0x21, 0x11, &v4), b"\x10\x0c".to_vec()].concat();
        let (source, left) = address(&bytes).await.unwrap();
        assert_eq!(source, "192.0.2.7:49152".parse().unwrap());
        assert_eq!(left, b"\x10\x0c");
        let mut v6 = [0; 36];
        v6[..2].copy_from_slice(&[0x20, 0x01]);
        v6[32..34].copy_from_slice(&[0, 80]);
        let (source, _) = address(&header(0x21, 0x21, &v6)).await.unwrap();
        assert_eq!(source, "[2001::]:80".parse().unwrap());
        let (local, _) = address(&header(0x20, 0x00, &[])).await.unwrap();
        assert_eq!(local, DIRECT.into());
    }

    /// Lines of the specification and of real balancers, each directly before a CONNECT.
    #[tokio::test]
    async fn version_1_names_the_source_in_words() {
        let longest = "PROXY UNKNOWN ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff \
                       ffff:ffff:ffff:ffff:ffff:ffff:ffff:ffff 65535 65535\r\n";
        assert_eq!(longest.len(), TEXT_BYTES_MAX);
        for (line, source) in [
            (
                "PROXY TCP4 192.0.2.7 10.0.0.1 49152 1883\r\n",
                "192.0.2.7:49152",
            ),
            ("PROXY TCP4 1.1.1.1 1.1.1.1 1 1\r\n", "1.1.1.1:1"),
            (
                "PROXY TCP4 255.255.255.255 255.255.255.255 65535 65535\r\n",
                "255.255.255.255:65535",
            ),
            (
                "PROXY TCP6 2001:db8::7 2001:db8::1 49152 1883\r\n",
                "[2001:db8::7]:49152",
            ),
            ("PROXY UNKNOWN\r\n", "10.0.0.1:1234"),
            ("PROXY UNKNOWN a b c d e f g h\r\n", "10.0.0.1:1234"),
            (longest, "10.0.0.1:1234"),
        ] {
            for next in [&b"\x10\x0c"[..], b"\r\n", b""] {
                let bytes = [line.as_bytes(), next].concat();
                let (found, left) = address(&bytes).await.unwrap();
                assert_eq!(found, source.parse().unwrap(), "{line}");
                assert_eq!(left, next, "{line}");
            }
        }
    }

    #[tokio::test]
    async fn an_invalid_proxy_header_is_refused_with_a_reason() {
        let long = [header(0x21, 0x11, &[])[..14].to_vec(), vec![0xFF, 0xFF]].concat();
        let cut = header(0x21, 0x11, &[1, 2, 3]);
        let endless = format!("PROXY TCP4 {}", "1".repeat(200));
        for (wrong, reason) in [
            (&b"PROXY TCP4 1.2.3.4 "[..], "ended within"),
            (
                b"PROXY TCP4 1.2.3.4 1.2.3.4 1 1\n0123456789",
                "ended within",
            ),
            (b"PROXY TCP4 1.2.3.4 1.2.3.4 1 x\r\n", "invalid"),
            (b"PROXY TCP4 1.2.3.4 1.2.3.4 1 65536\r\n", "invalid"),
            (b"PROXY TCP4 ::1 ::1 1 1\r\n", "invalid"),
            (b"PROXY TCP5 1.2.3.4 1.2.3.4 1 1\r\n", "invalid"),
            (b"PROXY \r\n          ", "ended within"),
            (endless.as_bytes(), "no end within"),
            (
                b"\x10\x0c\0\x04MQTT\x05\x02\0\x3c\0\0\0\0",
                "does not begin",
            ),
            (b"GET /mqtt HTTP/1.1\r\n", "does not begin"),
            (b"\x10\x0c", "ended within"),
            (&long, "too long"),
            (&cut, "invalid"),
            (b"", "before it sent anything"),
        ] {
            let error = address(wrong).await.unwrap_err().to_string();
            assert!(error.contains(reason), "{wrong:?}: {error}");
        }
    }
}
