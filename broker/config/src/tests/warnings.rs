//! Warnings about settings that are valid and unsafe.

use super::*;

/// The keys of the warnings about `text`, which must be valid.
fn warnings(text: &str) -> Vec<String> {
    let folder = tempfile::tempdir().unwrap();
    let hash = "$argon2id$v=19$m=19456,t=2,p=1$c2FsdHNhbHQ$aGFzaGhhc2g";
    let pair = rcgen::generate_simple_self_signed(["prod.meridian".to_owned()]).unwrap();
    for (name, content) in [
        ("meridian.toml", text.to_owned()),
        ("users.toml", format!("[users.ann]\npassword = {hash:?}\n")),
        ("without-users.toml", String::new()),
        ("acl.toml", "[[rule]]\npublish = [\"gps/#\"]\n".to_owned()),
        (
            "bound.toml",
            "[[rule]]\neffect = \"bind\"\nclients = [\"%u\"]\n".to_owned(),
        ),
        ("cert.pem", pair.cert.pem()),
        ("key.pem", pair.signing_key.serialize_pem()),
    ] {
        let path = folder.path().join(name);
        std::fs::write(&path, content).unwrap();
        let private = std::os::unix::fs::PermissionsExt::from_mode(0o600);
        std::fs::set_permissions(&path, private).unwrap();
    }
    let config = Config::load_checked(Some(&folder.path().join("meridian.toml")), []);
    let config = config.unwrap_or_else(|error| panic!("{text}: {error}"));
    config
        .warnings
        .into_iter()
        .map(|warning| warning.key)
        .collect()
}

#[test]
fn unsafe_settings_cause_a_warning_and_no_error() {
    const OPEN: &str = "[listeners.tcp]\nbind = \"0.0.0.0:1883\"\n";
    const SECURED: &str =
        "[listeners.tls]\nbind = \"0.0.0.0:8883\"\ncert = \"cert.pem\"\nkey = \"key.pem\"\n";
    let cases: [(String, &[&str]); 20] = [
        (String::new(), &[]),
        ("[listeners.tcp]\n[auth]\nusers_file = \"users.toml\"".to_owned(), &[]),
        (format!("{SECURED}[auth]\nusers_file = \"users.toml\"\nacl_file = \"bound.toml\""), &[]),
        (OPEN.to_owned(), &["auth.allow_anonymous"]),
        (format!("{OPEN}[auth]\nallow_anonymous = true"), &["auth.allow_anonymous", "auth.acl_file"]),
        (
            format!("{OPEN}[auth]\nusers_file = \"users.toml\"\nbind_client_id = true\nacl_file = \"acl.toml\""),
            &["listeners.tcp.bind"],
        ),
        (
            format!("{SECURED}[auth]\nusers_file = \"without-users.toml\""),
            &["auth.users_file", "auth.acl_file", "auth.bind_client_id"],
        ),
        ("[auth]\napi_token = \"secret\"".to_owned(), &["auth.api_token"]),
        ("[listeners.http]\nbind = \"0.0.0.0:18083\"".to_owned(), &["auth.api_token"]),
        (
            "[listeners.http]\nbind = \"0.0.0.0:18083\"\n[auth]\napi_token = \"0123456789abcdef\"".to_owned(),
            &["listeners.http.bind"],
        ),
        (
            "[listeners.http]\nbind = \"0.0.0.0:18083\"\ncert = \"cert.pem\"\nkey = \"key.pem\"\n\
             [auth]\napi_token = \"0123456789abcdef\"".to_owned(),
            &[],
        ),
        ("[sharding]\nregions = [\"hel\", \"Åland\", \"Oulu!\"]".to_owned(), &["sharding.regions[2]"]),
        (
            "[listeners.http_ingest]\nbind = \"0.0.0.0:8085\"\n[auth]\nusers_file = \"users.toml\"\n\
             bind_client_id = true\nacl_file = \"acl.toml\"".to_owned(),
            &["listeners.http_ingest.bind"],
        ),
        (
            "[listeners.http_ingest]\n[geo]\ninput = [\"fleet/{region}/{device}\"]".to_owned(),
            &["geo.input"],
        ),
        (
            "[listeners.http_ingest]\n[geo]\ninput = []\n[geo.payloads.acme]\ninput = [\"gps/{region}/{device}/position\"]\n\
             [geo.payloads.acme.fields]\nts = \"/time\"\nlat = \"/lat\"\nlon = \"/lon\"".to_owned(),
            &["geo.payloads"],
        ),
        (
            "[cluster]\nname = \"other\"\nbind = \"127.0.0.1:7883\"\ncert = \"cert.pem\"\nkey = \"key.pem\"\nca = \"cert.pem\"".to_owned(),
            &["cluster.seeds", "cluster.cert"],
        ),
        (
            "[sinks.x]\ntype = \"file\"\npath = \"f\"\nevents = [\"position\", \"alerts\", \"geofenceEnter\"]".to_owned(),
            &["sinks.x.events[1]"],
        ),
        // Anonymous clients have no user.
        ("[limits]\npublish_rate = \"10/s\"".to_owned(), &[]),
        (
            "[auth]\nusers_file = \"users.toml\"\n[limits]\npublish_rate = \"10/s\"\npublish_bytes_rate = \"2KB/s\"\n\
             user_publish_bytes_rate = \"1KB/s\"".to_owned(),
            &["limits.user_publish_rate", "limits.user_publish_bytes_rate"],
        ),
        (
            "[auth]\nusers_file = \"users.toml\"\n[limits]\npublish_rate = \"10/s\"\nuser_publish_rate = \"10/s\"".to_owned(),
            &[],
        ),
    ];
    for (text, keys) in cases {
        assert_eq!(warnings(&text), keys, "{text}");
    }
}
