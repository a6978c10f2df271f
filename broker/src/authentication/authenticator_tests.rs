//! Tests of the authenticator's decision for each combination of configuration and credentials.

use std::path::Path;

use quorate_mqtt::version::Version;

use super::super::user_file::{UserFile, user_line};
use super::*;

fn new_authenticator(has_users: bool, allow_anonymous: bool) -> Authenticator {
    let config = AuthConfig {
        deny_action: quorate_conf::DenyAction::Ignore,
        allow_anonymous,
        scram_users: None,
    };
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
    let verify = || Password { name, password };
    let not_authorized = Reject(ReasonCode::NotAuthorized);
    let bad = || Reject(ReasonCode::BadUserNameOrPassword);
    // (has_users, allow_anonymous, user name, password, expected decision)
    let cases = [
        (false, true, None, None, Accept),
        (false, true, Some(name), Some(password), Accept),
        (false, true, Some(name), None, Accept),
        (false, false, None, None, Reject(ReasonCode::NotAuthorized)),
        (false, false, Some(name), Some(password), bad()),
        (true, true, None, None, Accept),
        (true, false, None, None, not_authorized),
        (true, true, Some(name), Some(password), verify()),
        (true, false, Some(name), Some(password), verify()),
        // Incomplete or malformed credentials are rejected even if anonymous access is allowed.
        (true, true, Some(name), None, bad()),
        (true, true, None, Some(password), bad()),
        (true, true, Some(""), Some(password), bad()),
        (true, true, Some(name), Some(b""), bad()),
        (true, true, Some(name), Some(b"\xff"), bad()),
        (true, true, Some(name), Some(&long_password), bad()),
        // A user name cannot contain a colon, which separates the fields of the user file.
        (true, true, Some("al:ice"), Some(password), bad()),
    ];
    for (has_users, allow_anonymous, user_name, password, expected) in cases {
        let connect = Connect {
            user_name,
            password,
            ..Connect::new(Version::V5, "id")
        };
        let authenticator = new_authenticator(has_users, allow_anonymous);
        let decision = authenticator.decide(&connect, false);
        assert_eq!(decision, expected, "{connect:?}");
        // A verified certificate is equivalent to `allow_anonymous`: a supplied password is still
        // checked.
        let permissive = new_authenticator(has_users, true);
        let decision = authenticator.decide(&connect, true);
        assert_eq!(decision, permissive.decide(&connect, false));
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
        let decision = authenticator.decide(&connect, true);
        assert_eq!(decision, AuthDecision::Method { name, initial_data });
    }
    // SCRAM is not offered without a user file, so the first step of its exchange is refused.
    let step = new_authenticator(false, true).begin_exchange(name, initial_data, "nonce");
    assert!(matches!(step, Step::Refused(Refusal::UnknownMethod)));
}
