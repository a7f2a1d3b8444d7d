//! Users, access rules and the service that decides about clients.

use super::*;

/// Attack S24.
#[test]
fn an_access_file_that_is_broken_or_missing_is_refused_at_the_start() {
    let folder = tempfile::tempdir().unwrap();
    let path = folder.path().join("acl.toml");
    let config = format!("[auth]\nacl_file = {path:?}\n");
    assert!(load(&config, &[]).unwrap_err()[0].starts_with("auth.acl_file: "));
    std::fs::write(&path, "[[rule]]\npublish = [\"a/#/b\"]").unwrap();
    let mistakes = load(&config, &[]).unwrap_err();
    assert!(mistakes[0].contains("rule[0].publish[0]"), "{mistakes:?}");
    std::fs::write(&path, "").unwrap();
    assert!(load(&config, &[]).unwrap().auth.acl_file.is_some());
    let both = load(&format!("{config}publish_geo = true"), &[]).unwrap_err();
    assert!(both[0].starts_with("auth.publish_geo: "), "{both:?}");
    let purge = load("[auth]\npurge_retained = true", &[]).unwrap_err();
    assert!(purge[0].starts_with("auth.purge_retained: "), "{purge:?}");
    let purge = load(&format!("{config}purge_retained = true"), &[]).unwrap();
    assert!(purge.auth.purge_retained);
}

#[test]
fn a_service_that_is_asked_for_clients_is_told_what_it_lacks() {
    for (section, expected) in [
        ("timeout = \"1s\"", "auth.http.url: is missing"),
        (
            "url = \"http://auth.example/\"",
            "auth.http.url: sends data to another machine without encryption, including passwords: use https://",
        ),
        ("url = \"ftp://h/\"", "auth.http.url: must begin with"),
        (
            "url = \"https://u:hunter2@h/\"",
            "auth.http.url: must not contain a user and a password",
        ),
        (
            "url = \"https://h/\"\nca = \"nowhere.pem\"",
            "auth.http.ca: ",
        ),
        (
            "url = \"https://h/\"\ntimeout = \"0s\"",
            "auth.http.timeout: `0s` is out of range",
        ),
        (
            "url = \"https://h/\"\nmax_calls = 0",
            "auth.http.max_calls: `0` is out of range",
        ),
        (
            "url = \"https://h/\"\nheaders.Content-Length = \"7\"",
            "auth.http.headers.Content-Length: cannot be configured",
        ),
        (
            "url = \"https://h/\"\nheaders.X-Key = \"hunter2\\n\"",
            "auth.http.headers.X-Key: has characters that a header must not contain",
        ),
        (
            "url = \"https://h/\"\nheader.X-Key = \"hunter2\"",
            "auth.http.header.X-Key: unknown key",
        ),
    ] {
        let mistakes = load(&format!("[auth.http]\n{section}\n"), &[]).unwrap_err();
        assert!(
            mistakes.len() == 1 && mistakes[0].starts_with(expected),
            "{section}: {mistakes:?}"
        );
        assert!(!mistakes[0].contains("hunter2"), "{mistakes:?}");
    }
    let text = "[auth.http]\nurl = \"http://127.0.0.1:8080/mqtt?key=hunter2\"\nheaders.Authorization = \"Bearer hunter2\"";
    let config = load(
        text,
        &[("MERIDIAN__AUTH__HTTP__HEADERS__X-MORE", "hunter2")],
    )
    .unwrap();
    let service = config.auth.http.as_ref().unwrap().options();
    assert_eq!(service.timeout, Duration::from_secs(5));
    let headers: Vec<&str> = service
        .headers
        .iter()
        .map(|(name, _)| name.as_str())
        .collect();
    assert_eq!(headers, ["authorization", "x-more"]);
    assert!(!format!("{config:?}").contains("hunter2"));
    let far = "[auth.http]\nurl = \"http://auth.example/\"\nallow_cleartext = true";
    assert!(load(far, &[]).unwrap().auth.http.is_some());
}

#[test]
fn keys_of_a_provider_need_one_encrypted_address_and_the_issuer() {
    let (url, issuer) = (
        "jwt_keys_url = \"https://id.example/k\"\n",
        "jwt_issuer = \"https://id.example\"\n",
    );
    let discovery = "jwt_discovery = true\n";
    let read = |keys: &[&str]| load(&format!("[auth]\n{}", keys.concat()), &[]);
    for keys in [[url, issuer], [discovery, issuer]] {
        let tokens = read(&keys).unwrap().auth.tokens;
        assert!(matches!(tokens, Some(TokenKeys::Provider(_))), "{keys:?}");
    }
    for (keys, expected) in [
        (&[url][..], "auth.jwt_issuer: is missing"),
        (&[discovery], "auth.jwt_issuer: is missing"),
        (
            &[url, discovery, issuer],
            "auth.jwt_discovery: cannot be combined",
        ),
        (
            &[&url.replace("https", "http"), issuer],
            "auth.jwt_keys_url: must begin with https://",
        ),
        (&[discovery, "jwt_issuer = \"fleet\""], "auth.jwt_issuer: "),
        (&[url, issuer, "jwt_ca = \"missing.pem\""], "auth.jwt_ca: "),
    ] {
        let mistakes = read(keys).unwrap_err();
        assert!(mistakes[0].starts_with(expected), "{mistakes:?}");
    }
}
