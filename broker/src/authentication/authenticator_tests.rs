//! Tests of the authenticator's decision for each combination of configuration and credentials.
//!
//! The second argument of `decide` says whether the client has a verified TLS certificate. The
//! decision `Password` means that the password must still be checked against the user file, and
//! `Method` that MQTT 5 enhanced authentication must run.

#![allow(clippy::unwrap_used)]

use std::path::Path;

use quorate_mqtt::version::Version;

use super::super::method::Refusal;
use super::super::user_file::UserFile;
use super::super::user_line::user_line;
use super::*;

fn new_authenticator(has_users: bool, allow_anonymous: bool) -> Authenticator {
    let config = AuthConfig {
        allow_anonymous,
        scram_users: None,
    };
    // `scram_users` is the path from which `users` is normally loaded; build the user file in
    // memory instead. Its one entry holds SCRAM keys derived from the password in 4,096 iterations.
    let line = user_line("alice", "secret", 4096).unwrap();
    let file = UserFile::parse(Path::new("users"), &line).unwrap();
    Authenticator {
        users: has_users.then(|| Arc::new(Users::from_file(file))),
        ..Authenticator::new(&config).unwrap()
    }
}

#[test]
fn decision_depends_on_users_anonymous_access_and_credentials() {
    use AuthDecision::{Accept, Password, Reject};
    let (name, password) = ("alice", &b"secret"[..]);
    // One byte over the limit on password length.
    let long_password = [b'x'; 1025];
    let not_authorized = Reject(ReasonCode::NotAuthorized);
    let bad_credentials = || Reject(ReasonCode::BadUserNameOrPassword);
    // (has_users, allow_anonymous, user name, password, expected decision)
    let cases = [
        (false, true, None, None, Accept),
        (false, true, Some(name), Some(password), Accept),
        (false, true, Some(name), None, Accept),
        (false, false, None, None, Reject(ReasonCode::NotAuthorized)),
        (false, false, Some(name), Some(password), bad_credentials()),
        (true, true, None, None, Accept),
        (true, false, None, None, not_authorized),
        (
            true,
            true,
            Some(name),
            Some(password),
            Password { name, password },
        ),
        (
            true,
            false,
            Some(name),
            Some(password),
            Password { name, password },
        ),
        // Incomplete or malformed credentials are rejected even if anonymous access is allowed.
        (true, true, Some(name), None, bad_credentials()),
        (true, true, None, Some(password), bad_credentials()),
        (true, true, Some(""), Some(password), bad_credentials()),
        (true, true, Some(name), Some(b""), bad_credentials()),
        (true, true, Some(name), Some(b"\xff"), bad_credentials()),
        (
            true,
            true,
            Some(name),
            Some(&long_password),
            bad_credentials(),
        ),
        // A user name cannot contain a colon, which separates the fields of the user file.
        (
            true,
            true,
            Some("al:ice"),
            Some(password),
            bad_credentials(),
        ),
    ];
    for (has_users, allow_anonymous, user_name, password, expected) in cases {
        let connect = Connect {
            user_name,
            password,
            ..Connect::new(Version::V5, "id")
        };
        let authenticator = new_authenticator(has_users, allow_anonymous);
        assert_eq!(
            authenticator.decide(&connect, false),
            expected,
            "{connect:?}"
        );
        // A verified certificate is equivalent to `allow_anonymous`: a supplied password is still
        // checked.
        let permissive = new_authenticator(has_users, true);
        assert_eq!(
            authenticator.decide(&connect, true),
            permissive.decide(&connect, false)
        );
    }
}

#[test]
fn auth_method_takes_precedence_over_password_and_certificate() {
    let connect = Connect {
        user_name: Some("alice"),
        password: Some(b"secret"),
        auth_method: Some("SCRAM-SHA-256"),
        ..Connect::new(Version::V5, "id")
    };
    let (name, initial_data) = ("SCRAM-SHA-256", &b""[..]);
    for (has_users, allow_anonymous) in [(false, true), (true, true), (true, false)] {
        let authenticator = new_authenticator(has_users, allow_anonymous);
        assert_eq!(
            authenticator.decide(&connect, true),
            AuthDecision::Method { name, initial_data }
        );
    }
    // SCRAM is not offered without a user file, so the first step of its exchange is refused.
    let step = new_authenticator(false, true).begin_exchange(name, initial_data, "nonce");
    assert!(matches!(step, Step::Refused(Refusal::UnknownMethod)));
}
