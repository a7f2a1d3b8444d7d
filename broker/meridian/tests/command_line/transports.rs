//! `meridian pub` and `meridian sub` over WebSocket and TLS.

use std::time::Duration;

use super::{run, subscriber, text};
use crate::support::Broker;

#[test]
fn pub_and_sub_work_over_websocket_and_tls_and_check_the_host_of_the_certificate() {
    let (_folder, cert, key) = crate::support::certificate(Duration::from_secs(86_400));
    let ports = [(); 3].map(|()| crate::support::free_port());
    let [ws, tls, wss] = ports;
    let broker = Broker::start(&format!(
        "[listeners.ws]\nbind = \"127.0.0.1:{ws}\"\n\
         [listeners.tls]\nbind = \"127.0.0.1:{tls}\"\ncert = {cert:?}\nkey = {key:?}\n\
         [listeners.wss]\nbind = \"127.0.0.1:{wss}\"\ncert = {cert:?}\nkey = {key:?}\n"
    ));
    let ca = cert.to_str().unwrap();
    let [ws, tls, wss] = ports.map(|port| port.to_string());
    let ways: [&[&str]; 4] = [
        &["-p", &ws, "--ws"],
        &["-p", &tls, "-h", "localhost", "--cafile", ca],
        &["-p", &wss, "-h", "localhost", "--cafile", ca, "--ws"],
        &["-p", &tls, "--cafile", ca, "--insecure"],
    ];
    for way in ways {
        let child = subscriber(&broker, &[way, &["-t", "a", "-C", "1"]].concat());
        let sent = run(&[&["pub"], way, &["-t", "a", "-m", "hello", "-q", "1"]].concat());
        assert!(sent.status.success(), "{way:?}: {}", text(&sent.stderr));
        let output = child.wait_with_output().unwrap();
        assert_eq!(
            text(&output.stdout),
            "hello\n",
            "{way:?}: {}",
            text(&output.stderr)
        );
    }
    let another_host = run(&["pub", "-p", &tls, "--cafile", ca, "-t", "a", "-n"]);
    assert_eq!(another_host.status.code(), Some(1));
    let (_folder, stranger, _) = crate::support::certificate(Duration::from_secs(86_400));
    let stranger = stranger.to_str().unwrap();
    let unknown = run(&[
        "pub",
        "-p",
        &tls,
        "--cafile",
        stranger,
        "--insecure",
        "-t",
        "a",
        "-n",
    ]);
    assert_eq!(
        unknown.status.code(),
        Some(1),
        "the signer is checked all the same"
    );
}

#[test]
fn a_client_at_the_wrong_port_or_with_the_wrong_certificate_gets_the_next_step() {
    let (_folder, cert, key) = crate::support::certificate(Duration::from_secs(86_400));
    let folder = tempfile::tempdir().unwrap();
    let authority = [folder.path().join("ca.pem"), folder.path().join("ca.key")];
    let mut parameters = rcgen::CertificateParams::new(vec!["localhost".to_owned()]).unwrap();
    parameters.is_ca = rcgen::IsCa::Ca(rcgen::BasicConstraints::Unconstrained);
    let pair = rcgen::KeyPair::generate().unwrap();
    let certificate = parameters.self_signed(&pair).unwrap();
    std::fs::write(&authority[0], certificate.pem()).unwrap();
    std::fs::write(&authority[1], pair.serialize_pem()).unwrap();
    let (tls, wss) = (crate::support::free_port(), crate::support::free_port());
    let broker = Broker::start(&format!(
        "[listeners.tls]\nbind = \"127.0.0.1:{tls}\"\ncert = {cert:?}\nkey = {key:?}\n\
         [listeners.wss]\nbind = \"127.0.0.1:{wss}\"\ncert = {:?}\nkey = {:?}\n",
        authority[0], authority[1]
    ));
    let (ca, own) = (cert.to_str().unwrap(), authority[0].to_str().unwrap());
    for (port, more, expected) in [
        (tls, &[][..], "requires TLS: use --cafile"),
        (broker.http, &[], "is an HTTP port"),
        (broker.mqtt, &["--cafile", ca], "does not speak TLS"),
        (broker.http, &["--cafile", ca], "does not speak TLS"),
        (
            wss,
            &["--ws", "--cafile", own],
            "the server's certificate is a CA certificate",
        ),
    ] {
        let port = port.to_string();
        let arguments = ["pub", "-h", "localhost", "-p", &port, "-t", "a", "-n"];
        let refused = run(&[&arguments, more].concat());
        let stderr = text(&refused.stderr);
        assert!(
            refused.status.code() == Some(1) && stderr.contains(expected),
            "{more:?}: {stderr}"
        );
    }
}
