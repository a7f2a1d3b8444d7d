//! Sections of listeners, and the clients that they admit by default.

use super::*;

#[test]
fn off_loopback_anonymous_clients_are_refused_by_default() {
    let config = load("[listeners.tcp]\nbind = \"0.0.0.0:1883\"", &[]).unwrap();
    assert!(!config.auth.allow_anonymous);
    assert!(
        config.listeners.get(ListenerKind::WebSocket).is_none(),
        "only what is named runs"
    );
}

/// A proxy on this machine forwards clients from anywhere, and all of them seem to be local.
#[test]
fn anonymous_clients_are_let_in_by_default_where_only_this_machine_comes_in() {
    for (listeners, are_let_in) in [
        ("", true),
        ("[listeners.tcp]\n[listeners.ws]", true),
        ("[listeners.tcp]\nbind = \"0.0.0.0:1883\"", false),
        ("[listeners.tcp]\nproxy_protocol = true", false),
        (
            "[listeners.tcp]\n[listeners.ws]\nproxy_protocol = true",
            false,
        ),
        (
            "[listeners.tcp]\nproxy_protocol = true\n[auth]\nallow_anonymous = true",
            true,
        ),
    ] {
        let config = load(listeners, &[]).unwrap();
        assert_eq!(config.auth.allow_anonymous, are_let_in, "{listeners}");
    }
}

#[test]
fn origins_of_web_pages_are_looked_at_one_by_one() {
    let text = "[listeners.ws]\nallowed_origins = [\"https://app.example\", \"app.example\"]";
    let mistakes = load(text, &[]).unwrap_err();
    assert_eq!(mistakes.len(), 1, "{mistakes:?}");
    assert!(
        mistakes[0].starts_with("listeners.ws.allowed_origins[1]: `app.example` is not an origin"),
        "{mistakes:?}"
    );
}

#[test]
fn the_listener_for_http_has_tls_if_it_has_a_certificate_and_knows_regions() {
    let text = "[listeners.http_ingest]\nregion = \"hel\"\n\
                [listeners.http_ingest.regions]\n\"bus-*\" = \"oulu\"\n\"v1.*\" = \"turku\"";
    let config = load(text, &[]).unwrap();
    assert!(config.auth.allow_anonymous, "it is on loopback");
    let ingest = config.listeners.get(ListenerKind::HttpIngest).unwrap();
    assert!(ingest.tls.is_none());
    assert_eq!(ingest.bind, "127.0.0.1:8085".parse().unwrap());
    for (device, region) in [("bus-1", "oulu"), ("v1.7", "turku"), ("truck", "hel")] {
        assert_eq!(config.regions_at(ingest).of(device, None), region);
    }
    let text = "[listeners.http_ingest]\nbind = \"0.0.0.0:443\"\ncert = \"c\"\nkey = \"k\"\n\
                [limits]\npublish_rate = \"off\"";
    let config = load(text, &[]).unwrap();
    assert!(!config.auth.allow_anonymous);
    let ingest = config.listeners.get(ListenerKind::HttpIngest).unwrap();
    assert!(ingest.tls.is_some());
    for (text, key) in [
        ("key = \"k\"", "listeners.http_ingest.cert: is missing"),
        ("region = \"a/b\"", "listeners.http_ingest.region: "),
        (
            "regions = { x = \"#\" }",
            "listeners.http_ingest.regions.x: ",
        ),
        ("port = 1", "listeners.http_ingest.port: unknown key"),
    ] {
        let mistakes = load(&format!("[listeners.http_ingest]\n{text}"), &[]).unwrap_err();
        assert!(mistakes[0].starts_with(key), "{mistakes:?}");
    }
}

#[test]
fn coap_with_dtls_needs_keys_of_devices_or_a_certificate() {
    let config = load("[listeners.coap]\n[listeners.coaps]\npsk_file = \"k\"", &[]).unwrap();
    assert!(config.auth.allow_anonymous, "both are on loopback");
    assert_eq!(
        config
            .listeners
            .get(ListenerKind::Coap)
            .unwrap()
            .bind
            .port(),
        5683
    );
    let secured = config.listeners.get(ListenerKind::SecureCoap).unwrap();
    assert_eq!(secured.bind.port(), 5684);
    assert!(secured.tls.is_none());
    for (text, key) in [
        ("", "listeners.coaps: needs the keys of devices"),
        ("cert = \"c\"", "listeners.coaps.key: is missing"),
        ("client_ca = \"c\"", "listeners.coaps.cert: is missing"),
        (
            "psk_file = \"k\"\nmin_version = \"1.3\"",
            "listeners.coaps.min_version: unknown key",
        ),
    ] {
        let mistakes = load(&format!("[listeners.coaps]\n{text}"), &[]).unwrap_err();
        assert!(mistakes[0].starts_with(key), "{mistakes:?}");
    }
    let open = "[listeners.coap]\nbind = \"0.0.0.0:5683\"";
    assert!(!load(open, &[]).unwrap().auth.allow_anonymous);
}

#[test]
fn two_listeners_conflict_where_the_system_would_refuse_the_second() {
    let conflict = |tcp: &str, ws: &str| {
        let text = format!("[listeners.tcp]\nbind = {tcp:?}\n[listeners.ws]\nbind = {ws:?}");
        let checked = Config::parse_with(&text, Path::new(""), [], check::check);
        checked.is_err()
    };
    for (tcp, ws) in [
        ("127.0.0.1:1", "127.0.0.1:1"),
        ("0.0.0.0:1", "127.0.0.1:1"),
        ("127.0.0.1:1", "[::]:1"),
        ("[::1]:1", "[::]:1"),
    ] {
        assert!(conflict(tcp, ws), "{tcp} {ws}");
    }
    for (tcp, ws) in [
        ("127.0.0.1:1", "127.0.0.1:2"),
        ("127.0.0.1:1", "127.0.0.2:1"),
        ("127.0.0.1:0", "127.0.0.1:0"),
        ("0.0.0.0:1", "[::1]:1"),
    ] {
        assert!(!conflict(tcp, ws), "{tcp} {ws}");
    }
}

#[test]
fn a_listener_without_proxy_headers_says_why() {
    for name in ["http", "quic"] {
        let section = format!("[listeners.{name}]\ncert = \"c\"\nkey = \"k\"\nproxy_protocol = ");
        assert!(load(&format!("{section}false"), &[]).is_ok(), "{name}");
        let mistakes = load(&format!("{section}true"), &[]).unwrap_err();
        let expected = format!("listeners.{name}.proxy_protocol: is not supported");
        assert!(mistakes[0].starts_with(&expected), "{mistakes:?}");
    }
}
