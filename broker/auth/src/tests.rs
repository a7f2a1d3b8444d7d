use argon2::Argon2;
use argon2::password_hash::PasswordHasher as _;
use meridian_mqtt::reason::ReasonCode;

use super::*;
use crate::peer::AddressGroup;

mod beside_certificate;

fn users(list: &[(&str, &str)]) -> Users {
    let line = |(name, password): &(&str, &str)| {
        let hash = Argon2::default()
            .hash_password(password.as_bytes())
            .unwrap();
        format!("[users.{name}]\npassword = \"{hash}\"\n")
    };
    Users::parse(&list.iter().map(line).collect::<String>()).unwrap()
}

async fn asked(
    auth: &Authenticator,
    credentials: Credentials<'_>,
) -> Result<ClientIdentity, LoginError> {
    let attempt = Attempt {
        client_id: &Text::from_static("x"),
        version: Version::V5,
        peer: ([127, 0, 0, 1], 1).into(),
        listener: "tcp",
        until: Instant::now(),
    };
    auth.check(credentials, attempt).await
}

async fn check(
    auth: &Authenticator,
    name: &'static str,
    password: &'static str,
) -> Result<ClientIdentity, LoginError> {
    let credentials = Credentials {
        certificate: None,
        username: Some(&Text::from_static(name)),
        password: Some(&Bytes::from_static(password.as_bytes())),
    };
    asked(auth, credentials).await
}

/// Attack S25.
#[tokio::test]
async fn only_the_right_password_proves_a_user_and_an_empty_one_is_always_refused() {
    let auth = Authenticator::new(
        false,
        Some(Arc::new(users(&[("anna", "right"), ("empty", "")]))),
    );
    let identity = check(&auth, "anna", "right").await.unwrap();
    assert_eq!(identity.user.as_deref(), Some("anna"));
    for (name, password) in [
        ("anna", "wrong"),
        ("anna", ""),
        ("empty", ""),
        ("nobody", "right"),
    ] {
        let refused = check(&auth, name, password).await.unwrap_err();
        assert_eq!(
            refused.reason(),
            ReasonCode::BadUserNameOrPassword,
            "{name}"
        );
    }
    let nameless = asked(&auth, Credentials::default()).await.unwrap_err();
    assert_eq!(nameless, LoginError::Anonymous);
    assert_eq!(nameless.reason(), ReasonCode::NotAuthorized);
}

/// Each verification takes 19 MiB: guesses on a thousand connections must not run all at once.
#[tokio::test]
async fn password_checks_wait_for_a_turn_unless_the_password_was_verified_before() {
    let list = Arc::new(users(&[("anna", "right"), ("bert", "right")]));
    let auth = Authenticator::new(false, Some(list));
    check(&auth, "anna", "right").await.unwrap();
    let mut taken = Vec::new();
    let origin = AddressGroup::of([127, 0, 0, 1].into());
    while let Some(turn) = auth.turns.take(origin, Instant::now()).await {
        taken.push(turn);
    }
    assert!((1..=16).contains(&taken.len()), "{}", taken.len());
    for (name, password) in [("anna", "wrong"), ("bert", "right"), ("nobody", "right")] {
        let refused = check(&auth, name, password).await.unwrap_err();
        assert_eq!(refused, LoginError::Busy, "{name}");
    }
    check(&auth, "anna", "right").await.unwrap();
    // A new hash is verified again, even if it is of the same password.
    auth.replace_users(users(&[("anna", "right")]));
    check(&auth, "anna", "right").await.unwrap_err();
    drop(taken);
    check(&auth, "anna", "right").await.unwrap();
}

#[tokio::test]
async fn a_user_name_that_is_not_verified_is_no_identity() {
    let identity = check(&Authenticator::new(true, None), "root", "x")
        .await
        .unwrap();
    assert_eq!(identity.user, None);
    // A users file without users is still a users file.
    let nobody = Authenticator::new(true, Some(Arc::default()));
    assert!(check(&nobody, "root", "x").await.is_err());
}

#[tokio::test]
async fn a_node_that_has_not_caught_up_admits_no_client_and_calls_no_password_wrong() {
    let auth = Authenticator::new(true, None);
    auth.cluster().set_current(false);
    let named = check(&auth, "anna", "right").await.unwrap_err();
    let nameless = asked(&auth, Credentials::default()).await.unwrap_err();
    assert_eq!(named.reason(), ReasonCode::ServerUnavailable);
    assert_eq!(nameless, LoginError::NotCurrent);
    auth.cluster().set_current(true);
    asked(&auth, Credentials::default()).await.unwrap();
}

/// Attack S21.
#[tokio::test]
async fn a_password_that_was_changed_or_taken_away_holds_no_longer() {
    let auth = Authenticator::new(
        true,
        Some(Arc::new(users(&[("anna", "one"), ("bert", "two")]))),
    );
    let anna = check(&auth, "anna", "one").await.unwrap();
    let bert = check(&auth, "bert", "two").await.unwrap();
    let nameless = asked(&auth, Credentials::default()).await.unwrap();
    auth.replace_users(users(&[("anna", "another")]));
    assert!(!auth.holds(&anna) && !auth.holds(&bert) && auth.holds(&nameless));
}

#[test]
fn the_http_api_stays_closed_when_the_last_user_with_a_role_is_removed() {
    let viewer = "[users.ann]\npassword = \"$argon2id$a\"\nrole = \"viewer\"";
    let auth = Authenticator::new(false, Some(Arc::default()));
    assert!(!auth.gives_roles());
    for text in [viewer, "", "[users.truck]\npassword = \"$argon2id$a\""] {
        auth.replace_users(Users::parse(text).unwrap());
        assert!(auth.gives_roles(), "{text}");
    }
}

/// Attack S19.
#[test]
fn a_bound_client_id_is_the_user_name_and_is_refused_to_other_users() {
    let named = |user| ClientIdentity {
        user: Some(Text::from_static(user)),
        rules: None,
        proof: IdentityProof::Certificate,
    };
    let id = Text::from_static("truck-7");
    let bound = Authenticator::default().with_bound_client_ids(true);
    assert_eq!(
        bound.client_id(&id, &named("truck-7")),
        Ok(Some(id.clone()))
    );
    assert_eq!(
        bound.client_id(&Text::from_static(""), &named("truck-7")),
        Ok(Some(id.clone()))
    );
    for stranger in [named("truck-8"), named("truck"), ClientIdentity::default()] {
        assert_eq!(
            bound.client_id(&id, &stranger),
            Err(LoginError::ClientIdOfOtherUser)
        );
    }
    assert_eq!(
        Authenticator::default().client_id(&id, &named("truck-8")),
        Ok(None)
    );
}
