//! Accepts a connection with records that are small enough for its client.
//!
//! `socket ─► **ClientHello** ─► size of records ─► handshake`. Devices have buffers of a few
//! kilobytes, and can read no record that is larger. Most say so in their ClientHello, which rustls
//! does not evaluate. So the limit is not confirmed to the client, but respected.

use std::io;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::Acceptor;
use tokio::net::TcpStream;
use tokio_rustls::server::TlsStream;
use tokio_rustls::{LazyConfigAcceptor, StartHandshake};
use tokio_util::io::InspectReader;

use super::socket::RecordSocket;

/// Size of the largest record for a client that names none, with its header and all that TLS adds,
/// bytes.
pub(super) const RECORD_BYTES_MAX: usize = 4096;
/// The smallest size that a client can ask for (RFC 8449 §4), bytes.
const RECORD_BYTES_MIN: usize = 64;
/// Header of a record, which rustls includes in `max_fragment_size`.
const HEADER_BYTES: usize = 5;
/// The most that a record has besides its content: header, nonce and authentication tag of TLS 1.2
/// with AES-GCM (RFC 5288 §3). In TLS 1.3, there is a byte for the type instead of the nonce.
const OVERHEAD_BYTES: usize = HEADER_BYTES + 8 + 16;

/// The largest record of TLS with its header (RFC 8446 §5.1), bytes.
const MAX_FRAGMENT_SIZE: usize = (16 << 10) + HEADER_BYTES;

/// Extensions of ClientHello: RFC 6066 §4, RFC 8449 §4.
const MAX_FRAGMENT_LENGTH: u16 = 1;
const RECORD_SIZE_LIMIT: u16 = 28;

/// The setting of rustls for records of at most `record_bytes`.
pub(super) fn max_fragment_size(record_bytes: usize) -> usize {
    record_bytes - OVERHEAD_BYTES + HEADER_BYTES
}

/// Does the handshake with a client.
pub(super) async fn accept(
    stream: TcpStream,
    config: Arc<ServerConfig>,
) -> io::Result<TlsStream<RecordSocket>> {
    let mut read = Vec::new();
    let recorded = InspectReader::new(stream, |bytes| read.extend_from_slice(bytes));
    let start = LazyConfigAcceptor::new(Acceptor::default(), recorded).await?;
    let start = StartHandshake::from_parts(start.accepted, RecordSocket(start.io.into_inner()));
    let config = with_records(config, record_bytes(&read));
    start.into_stream(config).await
}

/// The settings for a client that can read records of `wanted` bytes, if it says so.
fn with_records(config: Arc<ServerConfig>, wanted: Option<usize>) -> Arc<ServerConfig> {
    let Some(wanted) = wanted else { return config };
    let wanted = max_fragment_size(wanted).min(MAX_FRAGMENT_SIZE);
    if config.max_fragment_size == Some(wanted) {
        return config;
    }
    let mut config = ServerConfig::clone(&config);
    config.max_fragment_size = Some(wanted);
    Arc::new(config)
}

/// Returns the size of the largest record that the client can read, if its ClientHello says so.
/// `read`: the records that it has sent, which rustls has already checked.
fn record_bytes(mut read: &[u8]) -> Option<usize> {
    let mut hello = Vec::new();
    // Type, version and length; then a part of the message.
    while let Some(header) = take(&mut read, HEADER_BYTES) {
        let length = usize::from(u16::from_be_bytes([header[3], header[4]]));
        let length = length.min(read.len());
        hello.extend_from_slice(take(&mut read, length)?);
    }
    let mut hello = &hello[..];
    // Type and length of the message, version, random.
    take(&mut hello, 1 + 3 + 2 + 32)?;
    take_vector(&mut hello, 1)?; // session id
    take_vector(&mut hello, 2)?; // cipher suites
    take_vector(&mut hello, 1)?; // compression
    let mut extensions = take_vector(&mut hello, 2)?;
    let mut fragment_bytes = None;
    while let Some(kind) = take(&mut extensions, 2) {
        let content = take_vector(&mut extensions, 2)?;
        match (u16::from_be_bytes([kind[0], kind[1]]), content) {
            (MAX_FRAGMENT_LENGTH, [exponent @ 1..=4]) => {
                fragment_bytes = Some(256_usize << exponent);
            }
            // It replaces the other one (RFC 8449 §5).
            (RECORD_SIZE_LIMIT, &[high, low]) => {
                let limit = usize::from(u16::from_be_bytes([high, low]));
                return Some(limit.max(RECORD_BYTES_MIN));
            }
            _ => {}
        }
    }
    fragment_bytes
}

/// Takes `count` bytes from the beginning.
fn take<'a>(bytes: &mut &'a [u8], count: usize) -> Option<&'a [u8]> {
    bytes.split_off(..count)
}

/// Takes a vector whose length stands in the `length_bytes` before it.
fn take_vector<'a>(bytes: &mut &'a [u8], length_bytes: usize) -> Option<&'a [u8]> {
    let length = take(bytes, length_bytes)?.iter();
    let length = length.fold(0, |length, byte| length << 8 | usize::from(*byte));
    take(bytes, length)
}

#[cfg(test)]
mod tests {
    use std::io::{Read as _, Write as _};

    use rcgen::{CertificateParams, KeyPair};
    use rustls::pki_types::pem::PemObject as _;
    use rustls::pki_types::{CertificateDer, ServerName};
    use rustls::{
        ClientConfig, ClientConnection, NamedGroup, RootCertStore, SupportedProtocolVersion,
    };
    use tokio::io::AsyncWriteExt as _;
    use tokio::net::TcpListener;
    use tokio_rustls::TlsConnector;

    use super::super::{IdentityField, ListenerKind, ListenerTls, ListenerTlsFiles};
    use super::*;

    fn vector(length_bytes: usize, content: &[u8]) -> Vec<u8> {
        let length = u32::try_from(content.len()).unwrap().to_be_bytes();
        [&length[4 - length_bytes..], content].concat()
    }

    /// A ClientHello with these extensions, in records with at most `part_bytes` of it.
    fn hello(extensions: &[(u16, &[u8])], part_bytes: usize) -> Vec<u8> {
        let extension = |(kind, content): &(u16, &[u8])| {
            [kind.to_be_bytes().to_vec(), vector(2, content)].concat()
        };
        let extensions: Vec<u8> = extensions.iter().flat_map(extension).collect();
        let body = [
            vec![3; 2 + 32],
            vector(1, &[7; 32]),
            vector(2, &[0x13, 0x01]),
            vector(1, &[0]),
            vector(2, &extensions),
        ];
        let message = [vec![1], vector(3, &body.concat())].concat();
        let record = |part: &[u8]| [vec![22, 3, 1], vector(2, part)].concat();
        message.chunks(part_bytes).flat_map(record).collect()
    }

    #[test]
    fn a_client_names_the_size_of_its_buffer_in_either_extension() {
        let name: (u16, &[u8]) = (0, b"\0\x05\0\0\x02ab");
        for (extensions, expected) in [
            (&[name][..], None),
            (&[(1, &[1]), name], Some(512)),
            (&[name, (1, &[4])], Some(4096)),
            (&[(1, &[0])], None),
            (&[(1, &[5])], None),
            (&[(1, &[1, 1])], None),
            (&[(28, &[0x04, 0x01])], Some(1025)),
            (&[(28, &[0x40, 0x01]), (1, &[1])], Some(16_385)),
            (&[(1, &[1]), (28, &[0x08, 0x00])], Some(2048)),
            (&[(28, &[0, 1])], Some(RECORD_BYTES_MIN)),
            (&[(28, &[1])], None),
        ] {
            for part_bytes in [10, 1 << 14] {
                let read = hello(extensions, part_bytes);
                assert_eq!(record_bytes(&read), expected, "{extensions:?}");
            }
        }
    }

    #[test]
    fn a_hello_that_is_cut_names_no_size_and_does_no_harm() {
        let whole = hello(&[(1, &[1])], 20);
        for end in 0..whole.len() {
            assert_eq!(record_bytes(&whole[..end]), None, "{end}");
        }
    }

    /// A certificate that is larger than a record, because it has many names.
    fn large_certificate(folder: &std::path::Path) -> ListenerTls {
        let mut names: Vec<String> = (0..500).map(|at| format!("host-{at}.example")).collect();
        names.push("localhost".to_owned());
        let key = KeyPair::generate().unwrap();
        let certificate = CertificateParams::new(names).unwrap().self_signed(&key);
        let (cert, key_file) = (folder.join("cert.pem"), folder.join("key.pem"));
        std::fs::write(&cert, certificate.unwrap().pem()).unwrap();
        std::fs::write(&key_file, key.serialize_pem()).unwrap();
        let files = ListenerTlsFiles {
            cert,
            key: key_file,
            client_ca: None,
            client_crl: None,
            identity: IdentityField::Off,
            tls12: true,
            listener: ListenerKind::Tls,
        };
        ListenerTls::load(files).unwrap()
    }

    /// Reads `content_bytes` from a TLS server. Returns the sizes of all records from there.
    fn sizes_of_records(
        address: std::net::SocketAddr,
        roots: RootCertStore,
        version: &'static SupportedProtocolVersion,
        content_bytes: usize,
    ) -> Vec<usize> {
        let provider = meridian_crypto::provider();
        let config = ClientConfig::builder_with_provider(provider)
            .with_protocol_versions(&[version])
            .unwrap()
            .with_root_certificates(roots)
            .with_no_client_auth();
        let name = ServerName::try_from("localhost").unwrap();
        let mut client = ClientConnection::new(Arc::new(config), name).unwrap();
        let mut socket = std::net::TcpStream::connect(address).unwrap();
        let (mut seen, mut content, mut buffer) = (Vec::new(), 0, [0; 1000]);
        while content < content_bytes {
            while client.wants_write() {
                client.write_tls(&mut socket).unwrap();
            }
            let read = socket.read(&mut buffer).unwrap();
            assert!(read > 0, "closed after {content} bytes");
            seen.extend_from_slice(&buffer[..read]);
            let mut rest = &buffer[..read];
            while !rest.is_empty() {
                client.read_tls(&mut rest).unwrap();
                client.process_new_packets().unwrap();
                let mut plain = Vec::new();
                let _more_to_come = client.reader().read_to_end(&mut plain);
                content += plain.len();
            }
        }
        socket.write_all(b"x").unwrap();
        let (mut sizes, mut seen) = (Vec::new(), &seen[..]);
        while let Some(header) = take(&mut seen, HEADER_BYTES) {
            let length = usize::from(u16::from_be_bytes([header[3], header[4]]));
            sizes.push(HEADER_BYTES + length);
            take(&mut seen, length);
        }
        sizes
    }

    #[tokio::test]
    async fn no_record_is_larger_than_the_buffer_of_a_device_not_even_in_the_handshake() {
        let folder = tempfile::tempdir().unwrap();
        let tls = large_certificate(folder.path());
        let certificate = CertificateDer::from_pem_file(tls.cert_file()).unwrap();
        assert!(certificate.len() > 2 * RECORD_BYTES_MAX);
        for version in [&rustls::version::TLS12, &rustls::version::TLS13] {
            let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
            let address = listener.local_addr().unwrap();
            let mut roots = RootCertStore::empty();
            roots.add(certificate.clone()).unwrap();
            let client = tokio::task::spawn_blocking(move || {
                sizes_of_records(address, roots, version, 100_000)
            });
            let (stream, _) = listener.accept().await.unwrap();
            let (mut stream, _) = tls.accept(stream).await.unwrap();
            stream.write_all(&[7; 100_000]).await.unwrap();
            stream.flush().await.unwrap();
            let sizes = client.await.unwrap();
            let largest = sizes.iter().max().copied().unwrap();
            // Not much smaller, either: a small record costs as much as a large one.
            assert!((4000..=RECORD_BYTES_MAX).contains(&largest), "{sizes:?}");
        }
    }

    /// Any other one costs the device a round trip, and P-384 costs both sides much processor time.
    #[tokio::test]
    async fn the_listener_takes_the_exchange_of_keys_that_the_client_has_begun() {
        let folder = tempfile::tempdir().unwrap();
        let tls = large_certificate(folder.path());
        let mut roots = RootCertStore::empty();
        let certificate = CertificateDer::from_pem_file(tls.cert_file()).unwrap();
        roots.add(certificate).unwrap();
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        for first in [
            NamedGroup::X25519,
            NamedGroup::secp256r1,
            NamedGroup::secp384r1,
        ] {
            let mut provider = Arc::unwrap_or_clone(meridian_crypto::provider());
            (provider.kx_groups).sort_by_key(|group| group.name() != first);
            let config = ClientConfig::builder_with_provider(Arc::new(provider))
                .with_safe_default_protocol_versions()
                .unwrap()
                .with_root_certificates(roots.clone())
                .with_no_client_auth();
            let socket = TcpStream::connect(listener.local_addr().unwrap()).await;
            let name = ServerName::try_from("localhost").unwrap();
            let client = TlsConnector::from(Arc::new(config)).connect(name, socket.unwrap());
            let server = tls.accept(listener.accept().await.unwrap().0);
            let (client, _server) = tokio::try_join!(client, server).unwrap();
            let chosen = client.get_ref().1.negotiated_key_exchange_group();
            assert_eq!(chosen.map(|group| group.name()), Some(first));
        }
    }
}
