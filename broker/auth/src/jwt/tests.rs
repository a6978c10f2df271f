//! Tests of token signatures, keys and claims.

use quorate_conf::Secret;
use ring::hmac;
use ring::rand::SystemRandom;
use ring::signature::{self, EcdsaKeyPair, Ed25519KeyPair};
use serde_json::json;

use super::*;
use crate::fixture::{ACME, BETA, policy_with_tenants};
use crate::tenancy::Tenancy;

const SECRET: &str = "a secret of more than thirty-two bytes";
const NOW: Timestamp = Timestamp::new(1_000_000);

/// An RSA key, and two tokens for `alice` that OpenSSL signed with it.
const RSA_PEM: &str = "\
-----BEGIN PUBLIC KEY-----
MIIBIjANBgkqhkiG9w0BAQEFAAOCAQ8AMIIBCgKCAQEAnO1YYyWQteZfVjoYWADt
oKbrSbHPwgWK2DsteJHpsz+vBFARX/3W/H6LX83pLCgNiqENj6yeDIhqdanfgyUw
H05Z/jdCthXxF+AiQLgJkDxw+rXrfsvvtdpVlvf5bMVaw8dbfU8tjwWI0UIRlT5a
5WF5KDMHusjsCA68SQFvx1ux2fMYU7Q9Yxt8hZ6UndN3dHeuLwCjoDU4NYhODMWl
hJCIDrgNdOCJPh6mh8vU2ZBnpmSJq1EfG4+A+2GvaLF8x64R8AUUzCyxZJK3s2ch
9PJfexkFvt7P25gNU+R9MzNh01bSpVXWDjcZHuuT9g3AfaPg/XgvGHeo84ynA482
+QIDAQAB
-----END PUBLIC KEY-----
";
const RSA_MODULUS: &str = "\
    nO1YYyWQteZfVjoYWADtoKbrSbHPwgWK2DsteJHpsz-vBFARX_3W_H6LX83pLCgNiqENj6yeDIhqdanfgyUwH05Z_j\
    dCthXxF-AiQLgJkDxw-rXrfsvvtdpVlvf5bMVaw8dbfU8tjwWI0UIRlT5a5WF5KDMHusjsCA68SQFvx1ux2fMYU7Q9\
    Yxt8hZ6UndN3dHeuLwCjoDU4NYhODMWlhJCIDrgNdOCJPh6mh8vU2ZBnpmSJq1EfG4-A-2GvaLF8x64R8AUUzCyxZJ\
    K3s2ch9PJfexkFvt7P25gNU-R9MzNh01bSpVXWDjcZHuuT9g3AfaPg_XgvGHeo84ynA482-Q";
const RS256: &str = "\
    eyJhbGciOiJSUzI1NiJ9.eyJzdWIiOiJhbGljZSJ9.TF0W177pvQBqRXyCkx1GrvPp_Kf_n0mQyJjhhpoNkmxjcYJa\
    Dxlu0IxNDEpND4E-mpx9GbK3XNVwge7re0fc24FpCXHb7nSG_4D-nh5qudVawL_e_3GPMZK1e6rFQg583EZMDdLiQP\
    csuAtmk71nknt5XYEMmVbccDKziPuBtg1-gfukWjh4HBO6oxBFqrqBePg5yX8xP6N71GE-6TSZJzwuc65hQxQFTmbM\
    gwkubFrKqeIUFJ08hj3NmQ2y_Db42D_Af5MM_qasLSht6km8-t9GP3Oo4ioi3_vN5Ob2N6xaVkGIlZgTe2v_acjnJB\
    6QIzGShLhFPqr8kTsqc0OOfA";
const PS512: &str = "\
    eyJhbGciOiJQUzUxMiJ9.eyJzdWIiOiJhbGljZSJ9.iEpeRa4TkNzJXjfptHbM63rLbXs3pY3Cfl-meeV5m6zlbwD3\
    1fKnDzFe4upmxtBXcqD2F0hSZ6MTZNRDWOVfg9usFlO3UvRJg5ova6r742it6WD7EX3wjqi-Yrbt-_jxgCHnT7bLBf\
    lO74EUEaR0i3H1ea-Q0Rz1Rh37p7NU3X6uX2t2pJi6zznlypePDgB-YlX7mzWwO6Ye9hqyEBmO5EGL1OODTkIh67KU\
    00iV0pFUZYvGQAgWly6pTdl_05ZT2Z1WkIkWrBo52D-QuT7qId48QqSHshQqmlQAQUzSDhFlh3DXnH-cb88hwuq0W5\
    QmXT5ar0MfV5DNzHuys90vgg";

fn encode(bytes: impl AsRef<[u8]>) -> String {
    BASE64URL_NOPAD.encode(bytes.as_ref())
}

fn token(header: &Value, claims: &Value, sign: impl Fn(&[u8]) -> String) -> String {
    let signed = [encode(header.to_string()), encode(claims.to_string())].join(".");
    format!("{signed}.{}", sign(signed.as_bytes()))
}

fn hs256(secret: &str, header: &Value, claims: &Value) -> String {
    let key = hmac::Key::new(hmac::HMAC_SHA256, secret.as_bytes());
    token(header, claims, |signed| encode(hmac::sign(&key, signed)))
}

/// Accepts tokens without `exp`, such as the ones above.
fn verifier(configure: impl FnOnce(&mut JwtConfig)) -> Jwt {
    let mut config = JwtConfig {
        require_exp: false,
        ..JwtConfig::default()
    };
    configure(&mut config);
    Jwt::new(&config).unwrap().unwrap()
}

fn with_pem(pem: &str) -> Jwt {
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), pem).unwrap();
    verifier(|config| config.public_key = Some(file.path().to_owned()))
}

fn with_key_set(keys: &Value) -> Jwt {
    let jwt = verifier(|config| config.jwks_url = Some("http://issuer/jwks".to_owned()));
    let set = json!({ "keys": keys }).to_string();
    let keys = parse_key_set(set.as_bytes()).unwrap();
    *jwt.fetched_keys.lock() =
        Arc::new(KeySet::default().followed_by(keys, Instant::now(), Duration::ZERO));
    jwt
}

/// Checks that a valid token names `alice`, whatever the login's user name.
fn verify(jwt: &Jwt, token: &str) -> Result<(), TokenError> {
    let principal = jwt
        .verify(&Login::sample(Some("unverified"), Some(token)), NOW)?
        .principal;
    assert_eq!(principal.name.as_str(), "alice");
    Ok(())
}

#[test]
fn secret_verifies_only_hmac_tokens_signed_with_it() {
    let jwt = verifier(|config| config.secret = Some(Secret::new(SECRET)));
    let header = json!({"alg": "HS256"});
    let claims = json!({"sub": "alice"});
    let valid = hs256(SECRET, &header, &claims);
    assert_eq!(verify(&jwt, &valid), Ok(()));
    for forged in [
        hs256("another secret", &header, &claims),
        hs256(SECRET, &json!({"alg": "HS512"}), &claims),
        hs256(SECRET, &json!({}), &claims),
        token(&json!({"alg": "none"}), &claims, |_| String::new()),
        token(&header, &claims, |_| String::new()),
        RS256.to_owned(),
    ] {
        assert_eq!(verify(&jwt, &forged), Err(WRONG_SIGNATURE), "{forged}");
    }
    let critical = hs256(SECRET, &json!({"alg": "HS256", "crit": ["b64"]}), &claims);
    assert!(verify(&jwt, &critical).is_err());
    let encoded = verifier(|config| {
        config.secret = Some(Secret::new(data_encoding::BASE64.encode(SECRET.as_bytes())));
        config.secret_base64 = true;
    });
    assert_eq!(verify(&encoded, &valid), Ok(()));
}

#[test]
fn rsa_key_cannot_be_used_as_a_secret() {
    let jwk = json!({"kty": "RSA", "n": RSA_MODULUS, "e": "AQAB"});
    let forged = hs256(RSA_PEM, &json!({"alg": "HS256"}), &json!({"sub": "alice"}));
    for jwt in [with_pem(RSA_PEM), with_key_set(&json!([jwk]))] {
        assert_eq!(verify(&jwt, RS256), Ok(()));
        assert_eq!(verify(&jwt, PS512), Ok(()));
        assert_eq!(verify(&jwt, &forged), Err(WRONG_SIGNATURE));
    }
}

#[test]
fn public_key_is_refused_as_the_configured_secret() {
    assert!(secret_key(RSA_PEM, false).is_err());
    assert!(secret_key(&encode(RSA_PEM), true).is_err());
    assert!(secret_key("-----BEGIN CERTIFICATE-----", false).is_err());
}

#[test]
fn elliptic_curve_keys_come_from_keys_certificates_and_key_sets() {
    let random = SystemRandom::new();
    let claims = json!({"sub": "alice"});
    let p256 = (
        &rcgen::PKCS_ECDSA_P256_SHA256,
        &signature::ECDSA_P256_SHA256_FIXED_SIGNING,
    );
    let p384 = (
        &rcgen::PKCS_ECDSA_P384_SHA384,
        &signature::ECDSA_P384_SHA384_FIXED_SIGNING,
    );
    for (algorithm, curve, (kind, signing)) in [("ES256", "P-256", p256), ("ES384", "P-384", p384)]
    {
        let key = rcgen::KeyPair::generate_for(kind).unwrap();
        let signer = EcdsaKeyPair::from_pkcs8(signing, &key.serialize_der(), &random).unwrap();
        let sign = |signed: &[u8]| encode(signer.sign(&random, signed).unwrap());
        let valid = token(&json!({ "alg": algorithm }), &claims, sign);
        let certificate = rcgen::CertificateParams::default().self_signed(&key);
        let point = &key.public_key_raw()[1..];
        let (x, y) = point.split_at(point.len() / 2);
        for jwt in [
            with_pem(&key.public_key_pem()),
            with_pem(&certificate.unwrap().pem()),
            with_key_set(&json!([{"kty": "EC", "crv": curve, "x": encode(x), "y": encode(y)}])),
        ] {
            assert_eq!(verify(&jwt, &valid), Ok(()), "{algorithm}");
        }
    }
    let key = rcgen::KeyPair::generate_for(&rcgen::PKCS_ED25519).unwrap();
    let signer = Ed25519KeyPair::from_pkcs8_maybe_unchecked(&key.serialize_der()).unwrap();
    let sign = |signed: &[u8]| encode(signer.sign(signed));
    let valid = token(&json!({"alg": "EdDSA"}), &claims, sign);
    assert_eq!(verify(&with_pem(&key.public_key_pem()), &valid), Ok(()));
}

#[test]
fn key_set_restricts_its_keys() {
    let jwt = with_key_set(&json!([
        {"kty": "RSA", "n": RSA_MODULUS, "e": "AQAB", "kid": "1", "alg": "RS256"},
        {"kty": "RSA", "n": RSA_MODULUS, "e": "AQAB", "use": "enc"},
        {"kty": "oct", "k": encode(SECRET)},
    ]));
    assert_eq!(verify(&jwt, RS256), Ok(()));
    assert!(verify(&jwt, PS512).is_err());
    let forged = |header: Value| verify(&jwt, &hs256(SECRET, &header, &json!({"sub": "alice"})));
    assert_eq!(forged(json!({"alg": "HS256"})), Err(WRONG_SIGNATURE));
    let symmetric = json!({"alg": "HS256", "kid": "1"});
    assert_eq!(forged(symmetric), Err(WRONG_SIGNATURE));
    // A newer key set might resolve only these errors.
    let known = json!({"alg": "RS256", "kid": "1"});
    let unknown = json!({"alg": "RS256", "kid": "2"});
    assert_eq!(forged(known), Err(TokenError::KeyMismatch));
    assert_eq!(forged(unknown), Err(TokenError::UnknownKey));
}

#[test]
fn key_set_without_a_usable_key_is_an_error() {
    let usable = json!([{"kty": "RSA", "n": RSA_MODULUS, "e": "AQAB"}]);
    let jwt = with_key_set(&usable);
    let store = |keys: &Value| jwt.store_key_set(json!({ "keys": keys }).to_string().as_bytes());
    for keys in [json!([]), json!([{"kty": "EC", "crv": "P-521"}])] {
        assert_eq!(store(&keys), Err(NO_USABLE_KEY.to_owned()));
        assert_eq!(verify(&jwt, RS256), Err(TokenError::UnknownKey));
    }
    assert_eq!(store(&usable), Ok(()));
    assert_eq!(verify(&jwt, RS256), Ok(()));
}

#[test]
fn claims_are_checked() {
    let jwt = verifier(|config| {
        config.secret = Some(Secret::new(SECRET));
        config.issuer = Some("issuer".to_owned());
        config.audience = Some("broker".to_owned());
        config.claims = [("device".to_owned(), "${clientid}".to_owned())].into();
    });
    let is_valid = |name: &str, value: Option<Value>| {
        let mut claims = json!({"sub": "alice", "iss": "issuer", "aud": "broker"});
        claims["device"] = json!("device");
        let fields = claims.as_object_mut().unwrap();
        fields.remove(name);
        fields.extend(value.map(|value| (name.to_owned(), value)));
        verify(&jwt, &hs256(SECRET, &json!({"alg": "HS256"}), &claims)).is_ok()
    };
    for (name, valid, invalid) in [
        ("exp", json!(1000.5), json!(1000)),
        ("exp", json!(1e300), json!("2000")),
        ("exp", json!(2000), json!(-1)),
        ("nbf", json!(1010), json!(1011)),
        ("iat", json!(1010), json!(1011)),
        ("iss", json!("issuer"), json!("other")),
        ("aud", json!(["other", "broker"]), json!(["other"])),
        ("device", json!("device"), json!("other")),
        ("sub", json!("alice"), json!("")),
        ("acl", json!({"pub": ["a"]}), json!({"pub": "a"})),
    ] {
        assert!(is_valid(name, Some(valid)), "{name}");
        assert!(!is_valid(name, Some(invalid)), "{name}");
    }
    for name in ["iss", "aud", "device"] {
        assert!(!is_valid(name, None), "{name}");
    }
}

#[test]
fn token_needs_an_expiry_by_default() {
    let config = JwtConfig {
        secret: Some(Secret::new(SECRET)),
        ..JwtConfig::default()
    };
    let jwt = Jwt::new(&config).unwrap().unwrap();
    let check = |claims: Value| verify(&jwt, &hs256(SECRET, &json!({"alg": "HS256"}), &claims));
    assert_eq!(check(json!({"sub": "alice", "exp": 2000})), Ok(()));
    assert!(check(json!({"sub": "alice"})).is_err());
    assert!(check(json!({"sub": "alice", "exp": null})).is_err());
}

#[test]
fn token_without_a_subject_gets_no_unverified_name() {
    let name = |claim: &str, binds_user_name: bool, claims: Value| {
        let jwt = verifier(|config| {
            config.secret = Some(Secret::new(SECRET));
            config.username_claim = claim.to_owned();
            if binds_user_name {
                config.claims = [("user".to_owned(), "${username}".to_owned())].into();
            }
        });
        let token = hs256(SECRET, &json!({"alg": "HS256"}), &claims);
        let principal = jwt
            .verify(&Login::sample(Some("bob"), Some(token.as_str())), NOW)
            .map(|verified| verified.principal);
        principal.ok().map(|principal| principal.name.to_string())
    };
    assert_eq!(name("sub", false, json!({})).unwrap(), "clientid:device");
    assert_eq!(name("sub", true, json!({"user": "bob"})).unwrap(), "bob");
    assert_eq!(name("sub", false, json!({"sub": 7})).unwrap(), "7");
    assert_eq!(name("sub", true, json!({"user": "eve"})), None);
    assert_eq!(name("sub", false, json!({"sub": "clientid:other"})), None);
    assert_eq!(name("sub", false, json!({"sub": "source:orders"})), None);
    assert_eq!(name("email", false, json!({"sub": "alice"})), None);
}

#[test]
fn login_is_upheld_if_new_settings_would_give_it_the_same_principal() {
    let settings = [
        ("sub", None),
        ("user", None),
        ("sub", Some("${username}")),
        ("sub", Some("${clientid}")),
        ("sub", Some("bob")),
    ];
    let verifiers = settings.map(|(username_claim, user): (&str, Option<&str>)| {
        verifier(|config| {
            config.secret = Some(Secret::new(SECRET));
            config.username_claim = username_claim.to_owned();
            let claim = user.map(|user| ("user".to_owned(), user.to_owned()));
            config.claims.extend(claim);
        })
    });
    for claims in [
        json!({"user": "bob"}),
        json!({"user": "device"}),
        json!({"sub": "bob", "user": "bob"}),
        json!({"sub": "alice", "user": ["bob", "device"]}),
        json!({"sub": "alice", "user": "${username}"}),
    ] {
        let token = hs256(SECRET, &json!({"alg": "HS256"}), &claims);
        let login = Login::sample(Some("bob"), Some(token.as_str()));
        let logins = verifiers.iter().map(|old| old.verify(&login, NOW));
        for before in logins.flatten() {
            let grant = before.principal.grant().unwrap();
            for (new, setting) in verifiers.iter().zip(settings) {
                let after = new.verify(&login, NOW);
                let is_same = after.is_ok_and(|after| after.principal == before.principal);
                let is_upheld = new.upholds(grant, &before.voucher);
                assert_eq!(is_upheld, is_same, "{claims} {setting:?}");
            }
        }
    }
}

#[test]
fn only_the_configured_field_is_searched_for_a_token() {
    let jwt = verifier(|config| {
        config.secret = Some(Secret::new(SECRET));
        config.from = TokenField::Username;
    });
    assert!(jwt.has_token(&Login::sample(Some(RS256), None)));
    assert!(!jwt.has_token(&Login::sample(Some("alice"), Some(RS256))));
    for text in ["", "..", "a.b.c", "first.last@example.com"] {
        assert!(!jwt.has_token(&Login::sample(Some(text), None)), "{text}");
    }
}

#[test]
fn tenant_claim_is_required_once_it_is_configured() {
    let policy = policy_with_tenants(&[]);
    let tenant_of = |claim: Option<&str>, bound: Option<TenantId>, claims: &Value| {
        let jwt = verifier(|config| {
            config.secret = Some(Secret::new(SECRET));
            config.tenant_claim = claim.map(str::to_owned);
        });
        let token = hs256(SECRET, &json!({"alg": "HS256"}), claims);
        let mut login = Login::sample(None, Some(&token));
        login.tenancy = Tenancy::new(bound, &policy);
        let principal = jwt
            .verify(&login, NOW)
            .ok()
            .map(|verified| verified.principal);
        principal.map(|principal| principal.name.tenant())
    };
    let of_acme = json!({"sub": "alice", "org": "acme"});
    assert_eq!(tenant_of(Some("org"), None, &of_acme), Some(ACME));
    assert_eq!(tenant_of(Some("org"), Some(BETA), &of_acme), None);
    assert_eq!(tenant_of(Some("absent"), None, &of_acme), None);
    assert_eq!(tenant_of(Some("absent"), Some(ACME), &of_acme), None);
    assert_eq!(tenant_of(None, None, &of_acme), Some(TenantId::DEFAULT));
    assert_eq!(tenant_of(None, Some(BETA), &of_acme), Some(BETA));
}
