//! `[auth.oidc]` and `[auth.ldap]`.

use super::*;

const OIDC: &str = "[auth.oidc]\nissuer = 'https://id.example'\nclient_id = 'm'\n\
    client_secret = 'hunter2'\nredirect_urls = ['https://fleet.example/']\nroles.desk = 'viewer'\n";
const LDAP: &str = "[auth.ldap]\nurl = 'ldap://127.0.0.1'\nstarttls = false\n\
    bind_dn = 'cn=m'\nbind_password = 'hunter2'\nuser_base = 'o=a'\nroles.'CN=Desk' = 'admin'\n";

#[test]
fn groups_close_the_api_and_secrets_are_not_shown() {
    for (text, has_admin) in [(OIDC, false), (LDAP, true)] {
        let config = load(text, &[]).unwrap();
        let auth = config.auth.authentication();
        assert!(auth.gives_roles());
        assert_eq!(auth.has_configured_admin(|_| true), has_admin);
        assert!(!config.shown(NodeId(1)).to_string().contains("hunter2"));
        assert!(!format!("{config:?}").contains("hunter2"));
    }
}

#[test]
fn each_mistake_of_a_company_sign_in_has_its_key() {
    for (text, key) in [
        (OIDC.replace("https://id", "http://id"), "oidc.issuer"),
        (OIDC.replace("client_id", "#"), "oidc.client_id"),
        (
            OIDC.replace("https://fleet", "http://fleet"),
            "oidc.redirect_urls[0]",
        ),
        (
            OIDC.replace("example/'", "example/a'"),
            "oidc.redirect_urls[0]",
        ),
        (OIDC.replace("roles", "#"), "oidc.roles"),
        (OIDC.replace("viewer", "boss"), "oidc.roles.desk"),
        (
            format!("{OIDC}client_secret_file = 'a'"),
            "oidc.client_secret_file",
        ),
        (LDAP.replace("127.0.0.1", "ldap.example"), "ldap.starttls"),
        (LDAP.replace("//", "//m:hunter2@"), "ldap.url"),
        (LDAP.replace("bind_password", "#"), "ldap.bind_password"),
        (
            format!("{LDAP}user_filter = '(uid=ann)'"),
            "ldap.user_filter",
        ),
        (
            format!("{LDAP}user_filter = '(uid={{user}}'"),
            "ldap.user_filter",
        ),
    ] {
        let mistakes = load(&text, &[]).unwrap_err();
        assert_eq!(mistakes.len(), 1, "{mistakes:?}");
        assert!(
            mistakes[0].starts_with(&format!("auth.{key}: ")),
            "{mistakes:?}"
        );
        assert!(!mistakes[0].contains("hunter2"));
    }
}
