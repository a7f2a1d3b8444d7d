use ring::rand::SystemRandom;
use ring::signature::{
    ECDSA_P256_SHA256_FIXED_SIGNING, EcdsaKeyPair, Ed25519KeyPair, KeyPair as _,
};
use serde_json::{Value, json};

use super::*;

fn encoded(bytes: impl AsRef<[u8]>) -> String {
    URL_SAFE_NO_PAD.encode(bytes)
}

enum Signer {
    P256(EcdsaKeyPair),
    Ed(Ed25519KeyPair),
}

impl Signer {
    fn p256() -> Self {
        let random = SystemRandom::new();
        let algorithm = &ECDSA_P256_SHA256_FIXED_SIGNING;
        let key = EcdsaKeyPair::generate_pkcs8(algorithm, &random).unwrap();
        Signer::P256(EcdsaKeyPair::from_pkcs8(algorithm, key.as_ref(), &random).unwrap())
    }
    fn ed() -> Self {
        let key = Ed25519KeyPair::generate_pkcs8(&SystemRandom::new()).unwrap();
        Signer::Ed(Ed25519KeyPair::from_pkcs8(key.as_ref()).unwrap())
    }
    fn jwk(&self, kid: &str) -> Value {
        match self {
            Signer::P256(key) => {
                let point = key.public_key().as_ref();
                json!({"kty": "EC", "crv": "P-256", "kid": kid, "x": encoded(&point[1..33]), "y": encoded(&point[33..])})
            }
            Signer::Ed(key) => {
                json!({"kty": "OKP", "crv": "Ed25519", "kid": kid, "x": encoded(key.public_key())})
            }
        }
    }
    fn token(&self, header: &Value, claims: &Value) -> String {
        let message = format!(
            "{}.{}",
            encoded(header.to_string()),
            encoded(claims.to_string())
        );
        let signature = match self {
            Signer::P256(key) => {
                let signed = key.sign(&SystemRandom::new(), message.as_bytes());
                signed.unwrap().as_ref().to_vec()
            }
            Signer::Ed(key) => key.sign(message.as_bytes()).as_ref().to_vec(),
        };
        format!("{message}.{}", encoded(signature))
    }
}

fn set(keys: &[Value]) -> TokenValidator {
    TokenValidator::parse(&json!({ "keys": keys }).to_string(), Demands::default()).unwrap()
}
fn now() -> u64 {
    let since = SystemTime::now().duration_since(SystemTime::UNIX_EPOCH);
    since.unwrap().as_secs()
}
fn claims() -> Value {
    json!({"sub": "truck-7", "exp": now() + 60})
}
fn claims_with(name: &str, value: Value) -> Value {
    let mut claims = claims();
    claims[name] = value;
    claims
}
fn claims_without(name: &str) -> Value {
    let mut claims = claims();
    claims.as_object_mut().unwrap().remove(name);
    claims
}
fn user(tokens: &TokenValidator, token: &str) -> Option<String> {
    let proved = tokens.verify(token.as_bytes()).ok()?;
    Some(proved.user.as_str().to_owned())
}

#[test]
fn a_token_of_a_known_key_proves_its_subject_until_it_expires() {
    let (p256, ed) = (Signer::p256(), Signer::ed());
    let tokens = set(&[p256.jwk("a"), ed.jwk("b")]);
    let by_p256 = p256.token(&json!({"alg": "ES256", "kid": "a"}), &claims());
    let by_ed = ed.token(&json!({"alg": "EdDSA", "kid": "b"}), &claims());
    for token in [by_p256, by_ed] {
        assert!(TokenValidator::looks_like_one(token.as_bytes()));
        assert_eq!(user(&tokens, &token).as_deref(), Some("truck-7"));
        let proved = tokens.verify(token.as_bytes()).unwrap();
        let left = proved.expires.duration_since(SystemTime::now()).unwrap();
        assert!((50..=60).contains(&left.as_secs()), "{left:?}");
        assert!(tokens.has(&proved.key) && !set(&[Signer::ed().jwk("a")]).has(&proved.key));
    }
}

/// The example of RFC 7515, appendix A.2: a signature that was made by other software.
#[test]
fn rs256_is_checked_as_the_rfc_has_it() {
    let n = "ofgWCuLjybRlzo0tZWJjNiuSfb4p4fAkd_wWJcyQoTbji9k0l8W26mPddxHmfHQp-Vaw-4qPCJrcS2mJPMEzP1Pt0Bm4d4QlL-yRT-SFd2lZS-pCgNMsD1W_YpRPEwOWvG6b32690r2jZ47soMZo9wGzjb_7OMg0LOL-bSf63kpaSHSXndS5z5rexMdbBYUsLA9e-KXBdQOS-UTo7WTBEMa2R2CapHg665xsmtdVMTBQY4uDZlxvb3qCo5ZwKh9kG4LT6_I5IhlJH7aGhyxXFvUK-DWNmoudF8NAco9_h9iaGNj8q2ethFkMLs91kzk2PAcDTW9gb54h4FRWyuXpoQ";
    let token = "eyJhbGciOiJSUzI1NiJ9.eyJpc3MiOiJqb2UiLA0KICJleHAiOjEzMDA4MTkzODAsDQogImh0dHA6Ly9leGFtcGxlLmNvbS9pc19yb290Ijp0cnVlfQ.cC4hiUPoj9Eetdgtv3hF80EGrhuB__dzERat0XF9g2VtQgr9PJbu3XOiZj5RZmh7AAuHIm4Bh-0Qc_lF5YKt_O8W2Fp5jujGbds9uJdbF9CUAr7t1dnZcAcQjbKBYNX4BAynRFdiuB--f_nZLgrnbyTyWzO75vRK5h6xBArLIARNPvkSjtQBMHlb1L07Qe7K0GarZRmB_eSN9383LcOLn6_dO--xi12jzDwusC-eOkHWEsqtFZESc6BfI7noOPqvhJ1phCnvWh6IeYI2w9QOYEUipUTI8np6LbgGY9Fs98rqVt5AXLIhWkWywlVmtVrBp0igcN_IoypGlUPQGe77Rw";
    let tokens = set(&[json!({"kty": "RSA", "n": n, "e": "AQAB"})]);
    // The signature is right, but the claims are not accepted: the token has no subject, and
    // expired in 2011.
    let refused = tokens.verify(token.as_bytes()).unwrap_err().to_string();
    assert!(!refused.contains("InvalidSignature"), "{refused}");
    let forged = token.replacen("cC4h", "cC4i", 1);
    let refused = tokens.verify(forged.as_bytes()).unwrap_err().to_string();
    assert!(refused.contains("InvalidSignature"), "{refused}");
}

/// A token that claims to need no signature.
fn unsigned() -> String {
    let header = encoded(r#"{"alg":"none"}"#);
    format!("{header}.{}.", encoded(claims().to_string()))
}

/// A token of HS256 that takes the public key for the shared secret.
fn signed_with_public_key(signer: &Signer) -> String {
    let Signer::P256(key) = signer else {
        unreachable!()
    };
    let header = encoded(r#"{"alg":"HS256","kid":"a"}"#);
    let message = format!("{header}.{}", encoded(claims().to_string()));
    let secret = ring::hmac::Key::new(ring::hmac::HMAC_SHA256, key.public_key().as_ref());
    let signature = ring::hmac::sign(&secret, message.as_bytes());
    format!("{message}.{}", encoded(signature))
}

/// Attack S26.
#[test]
fn s26_forged_expired_and_incomplete_tokens_prove_no_user() {
    let (ours, theirs) = (Signer::p256(), Signer::p256());
    let tokens = set(&[ours.jwk("a"), Signer::ed().jwk("b")]);
    let header = json!({"alg": "ES256", "kid": "a"});
    for (wrong, claims) in [
        ("no exp", claims_without("exp")),
        ("exp as text", claims_with("exp", json!("9999999999"))),
        ("expired", claims_with("exp", json!(now() - 1))),
        ("exp beyond all time", claims_with("exp", json!(1e300))),
        ("not yet", claims_with("nbf", json!(now() + 3600))),
        ("no sub", claims_without("sub")),
        ("empty sub", claims_with("sub", json!(""))),
        ("sub with U+0000", claims_with("sub", json!("a\u{0}b"))),
    ] {
        let token = ours.token(&header, &claims);
        assert_eq!(user(&tokens, &token), None, "{wrong}");
    }
    for header in [
        json!({"alg": "ES256", "kid": "../../dev/null"}),
        // The identifier of another key.
        json!({"alg": "ES256", "kid": "b"}),
        // No identifier, though there are two keys.
        json!({"alg": "ES256"}),
        json!({"alg": "EdDSA", "kid": "a"}),
    ] {
        let token = ours.token(&header, &claims());
        assert_eq!(user(&tokens, &token), None, "{header}");
    }
    let with_its_key = json!({"alg": "ES256", "kid": "a", "jwk": theirs.jwk("a")});
    for (wrong, token) in [
        ("alg none", unsigned()),
        ("HS256 with the public key", signed_with_public_key(&ours)),
        ("another's key", theirs.token(&header, &claims())),
        ("its own key", theirs.token(&with_its_key, &claims())),
        ("nothing", "eyJ..".to_owned()),
    ] {
        assert_eq!(user(&tokens, &token), None, "{wrong}");
    }
    assert_eq!(
        user(&tokens, &ours.token(&header, &claims())).as_deref(),
        Some("truck-7")
    );
}

#[test]
fn issuer_and_audience_are_asked_for_where_they_are_demanded() {
    let key = Signer::p256();
    let demands = Demands {
        issuer: Some("us".into()),
        audience: Some("meridian".into()),
        ..Demands::default()
    };
    let text = json!({ "keys": [key.jwk("a")] }).to_string();
    let tokens = TokenValidator::parse(&text, demands).unwrap();
    let token = |more: Value| {
        let mut claims = claims();
        claims
            .as_object_mut()
            .unwrap()
            .extend(more.as_object().unwrap().clone());
        key.token(&json!({"alg": "ES256"}), &claims)
    };
    assert!(
        user(
            &tokens,
            &token(json!({"iss": "us", "aud": ["x", "meridian"]}))
        )
        .is_some()
    );
    for wrong in [
        json!({}),
        json!({"iss": "us"}),
        json!({"aud": "meridian"}),
        json!({"iss": "them", "aud": "meridian"}),
        json!({"iss": "us", "aud": "other"}),
    ] {
        assert!(user(&tokens, &token(wrong.clone())).is_none(), "{wrong}");
    }
}

#[test]
fn a_mistake_in_a_key_set_is_told_without_the_value() {
    for text in ["{\"keys\": \"hunter2\"}", "\"hunter2\""] {
        let error = TokenValidator::parse(text, Demands::default()).unwrap_err();
        assert!(
            error.starts_with("line 1, column ") && !error.contains("hunter2"),
            "{error}"
        );
    }
}

#[test]
fn a_key_set_with_what_is_no_public_key_for_signatures_is_refused() {
    let key = Signer::p256();
    let mut wrong_use = key.jwk("a");
    wrong_use["alg"] = json!("ES384");
    for (keys, expected) in [
        (json!([]), "no key"),
        (
            json!([{"kty": "oct", "kid": "a", "k": "c2VjcmV0"}]),
            "symmetric",
        ),
        (json!([key.jwk("a"), key.jwk("a")]), "same kid"),
        (
            json!([{"kty": "EC", "crv": "P-384", "kid": "a", "x": "AA", "y": "AA"}]),
            "P-256",
        ),
        (json!([wrong_use]), "ES384"),
    ] {
        let error = TokenValidator::parse(&json!({ "keys": keys }).to_string(), Demands::default())
            .unwrap_err();
        assert!(error.contains(expected), "{expected}: {error}");
    }
}

/// A key set as Keycloak serves it, with a key of a kind that is not known here.
#[test]
fn keys_for_other_purposes_are_skipped() {
    let (key, other) = (Signer::p256(), Signer::p256());
    let mut with_use = key.jwk("sig");
    with_use["use"] = json!("sig");
    with_use["x5c"] = json!(["MIIC"]);
    let mut encryption = other.jwk("enc");
    encryption["use"] = json!("enc");
    let oaep = json!({"kid": "oaep", "kty": "RSA", "alg": "RSA-OAEP", "use": "enc", "n": "AQAB", "e": "AQAB"});
    let lattice = json!({"kid": "pq", "kty": "AKP", "alg": "ML-DSA-44", "pub": "AA"});
    let tokens = set(&[lattice, oaep, encryption.clone(), with_use]);
    assert_eq!(tokens.len(), 1);
    let token =
        |signer: &Signer, kid: &str| signer.token(&json!({"alg": "ES256", "kid": kid}), &claims());
    assert!(user(&tokens, &token(&key, "sig")).is_some());
    assert!(user(&tokens, &token(&other, "enc")).is_none());
    let only_encryption = json!({ "keys": [encryption] }).to_string();
    let error = TokenValidator::parse(&only_encryption, Demands::default()).unwrap_err();
    assert!(
        error.contains("keys[0]: the key is not for signatures"),
        "{error}"
    );
}

#[test]
fn a_key_without_an_id_verifies_tokens_with_one() {
    let (key, other) = (Signer::p256(), Signer::p256());
    let nameless = |signer: &Signer| {
        let mut jwk = signer.jwk("");
        jwk.as_object_mut().unwrap().remove("kid");
        jwk
    };
    let header = json!({"alg": "ES256", "kid": "2026-12"});
    for keys in [
        vec![nameless(&key)],
        vec![nameless(&other), nameless(&key)],
        vec![nameless(&key), other.jwk("b")],
    ] {
        assert!(user(&set(&keys), &key.token(&header, &claims())).is_some());
        assert!(user(&set(&keys), &Signer::p256().token(&header, &claims())).is_none());
    }
}

#[test]
fn the_clock_of_the_issuer_may_be_a_little_ahead() {
    let key = Signer::p256();
    let tokens = set(&[key.jwk("a")]);
    let from = |not_before: Value| {
        let claims = claims_with("nbf", not_before);
        user(&tokens, &key.token(&json!({"alg": "ES256"}), &claims))
    };
    assert!(from(json!(now() + 5)).is_some());
    assert!(from(json!(now() + 600)).is_none());
    assert!(from(json!("now")).is_none());
}

/// In the tokens of most identity providers, `client_id` is the application (RFC 9068 §2.2).
#[test]
fn the_claim_that_binds_a_token_to_a_client_id_can_be_another_one() {
    let key = Signer::p256();
    let bound = |claim: Option<&str>, claims: &Value| {
        let demands = Demands {
            client_id_claim: claim.map(str::to_owned),
            ..Demands::default()
        };
        let text = json!({ "keys": [key.jwk("a")] }).to_string();
        let tokens = TokenValidator::parse(&text, demands).unwrap();
        let token = key.token(&json!({"alg": "ES256", "typ": "at+jwt"}), claims);
        let proved = tokens.verify(token.as_bytes()).unwrap();
        proved.client_id.map(|id| id.as_str().to_owned())
    };
    let mut claims = claims();
    claims["client_id"] = json!("fleet-app");
    assert_eq!(bound(None, &claims).as_deref(), Some("fleet-app"));
    assert_eq!(bound(Some("mqtt_client_id"), &claims), None);
    claims["mqtt_client_id"] = json!("truck-7");
    let own = bound(Some("mqtt_client_id"), &claims);
    assert_eq!(own.as_deref(), Some("truck-7"));
}
