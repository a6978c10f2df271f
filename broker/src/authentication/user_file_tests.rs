//! Tests of user file parsing, line generation and decoy credentials.
//!
//! Each line holds one user's SCRAM credentials, as `name:salt:iterations:stored key:server key`.
//! Looking up an unknown user yields decoy credentials, so that a client cannot tell which users
//! exist.

#![allow(clippy::unwrap_used)]

use std::fmt::Write;

use super::super::error::TextError;
use super::super::user_line::{line_with_salt, user_line};
use super::*;

const ITERATIONS: u32 = 4096;

fn parse(text: &str) -> Result<UserFile, UserFileError> {
    UserFile::parse(Path::new("users"), text)
}

/// Returns a valid user file line with a random salt.
fn line(name: &str, password: &str) -> String {
    user_line(name, password, ITERATIONS).unwrap()
}

#[test]
fn parses_users_and_verifies_passwords() {
    let text = format!(
        "# comment\r\n{}\r\n\n{}\n",
        line("alice", "one two"),
        line("b+#/", "~")
    );
    let file = parse(&text).unwrap();
    assert_eq!((file.len(), file.iterations().get()), (2, ITERATIONS));
    // Returns the user's name if the password is correct.
    let check = |name: &str, password: &[u8]| file.verify_password(name, &Password::new(password));
    assert_eq!(check("alice", b"one two").as_deref(), Some("alice"));
    assert_eq!(check("b+#/", b"~").as_deref(), Some("b+#/"));
    for (name, password) in [("alice", "~"), ("alice", "one two "), ("carol", "~")] {
        assert_eq!(check(name, password.as_bytes()), None, "{name} {password}");
    }
}

#[test]
fn errors_report_line_number_without_secrets() {
    let valid_line = line_with_salt("good", "secret", ITERATIONS, &[1; 16]).unwrap();
    // Unlike `line`, this lets a case choose the iteration count and the salt.
    let make_line = |name: &str, iterations: u32, salt: &[u8]| {
        line_with_salt(name, "secret", iterations, salt).unwrap()
    };
    let with_field = |field: usize, text: &str| {
        let mut fields: Vec<&str> = valid_line.split(':').collect();
        fields[field] = text;
        fields.join(":")
    };
    let cases = [
        (
            "user:secret".to_owned(),
            ParseLineError::FieldCount { found: 2 },
        ),
        (
            format!("{valid_line}:"),
            ParseLineError::FieldCount { found: 6 },
        ),
        (with_field(0, ""), ParseLineError::Name(TextError::Empty)),
        (
            with_field(0, "\u{e9}"),
            ParseLineError::Name(TextError::NotPrintableAscii),
        ),
        (
            with_field(0, &"x".repeat(257)),
            ParseLineError::Name(TextError::NameTooLong),
        ),
        (valid_line.clone(), ParseLineError::DuplicateUser),
        (with_field(1, "secret!"), ParseLineError::Base64("salt")),
        (
            with_field(1, "AAAA"),
            ParseLineError::SaltLength { found: 3 },
        ),
        (with_field(2, "many"), ParseLineError::Iterations),
        (with_field(2, "4095"), ParseLineError::Iterations),
        (with_field(2, "2000001"), ParseLineError::Iterations),
        (with_field(3, "AAA"), ParseLineError::Base64("stored key")),
        (
            with_field(3, "AAAA"),
            ParseLineError::KeyLength {
                field: "stored key",
                found: 3,
            },
        ),
        (
            with_field(4, ""),
            ParseLineError::KeyLength {
                field: "server key",
                found: 0,
            },
        ),
        // All lines must have the same iteration count and salt length. Clients see both, so a user
        // whose values differed from those of the decoys would be known to exist.
        (
            make_line("slow", 5000, &[1; 16]),
            ParseLineError::IterationsMismatch {
                found: 5000,
                expected: 4096,
            },
        ),
        (
            make_line("salty", 4096, &[1; 12]),
            ParseLineError::SaltLengthMismatch {
                found: 12,
                expected: 16,
            },
        ),
    ];
    for (invalid_line, expected) in cases {
        let error = parse(&format!("# users\n{valid_line}\n{invalid_line}\n"))
            .err()
            .unwrap();
        let message = error.to_string();
        match error {
            UserFileError::Line { line, error, .. } => assert_eq!((line, error), (3, expected)),
            other => panic!("{other}"),
        }
        assert!(message.starts_with("\"users\", line 3: "), "{message}");
        // Skip the user name, which is not secret, and fields short enough to match by chance.
        for secret in invalid_line
            .split(':')
            .skip(1)
            .filter(|field| field.len() > 4)
        {
            assert!(!message.contains(secret), "{message}");
        }
    }
}

#[test]
fn empty_or_missing_file_is_an_error() {
    for text in ["", "\n", "# no users\n"] {
        assert!(matches!(parse(text), Err(UserFileError::Empty { .. })));
    }
    let missing = UserFile::load(Path::new("there/is/no/such/file"));
    assert!(matches!(missing, Err(UserFileError::Unreadable { .. })));
}

#[test]
fn decoy_salt_is_stable_across_reloads_and_unique_per_name_and_file() {
    let text = line("alice", "secret");
    let salt_of = |file: &UserFile, name: &str| file.find(name).credentials.salt;
    let (original, reloaded) = (parse(&text).unwrap(), parse(&text).unwrap());
    assert_eq!(salt_of(&original, "nobody"), salt_of(&reloaded, "nobody"));
    assert_ne!(salt_of(&original, "nobody"), salt_of(&original, "nobody2"));
    // Decoys are derived from the keys in the file. Generating Alice's line again picks another
    // random salt, which changes her keys and therefore the decoys.
    let other_file = parse(&line("alice", "secret")).unwrap();
    assert_ne!(salt_of(&original, "nobody"), salt_of(&other_file, "nobody"));
}

#[test]
fn user_line_validates_input_and_uses_fresh_salt() {
    use super::super::error::GenerateLineError::{Iterations, Name, Password as BadPassword};
    let long_password = "x".repeat(1025);
    let cases = [
        ("", "secret", 4096, Name(TextError::Empty)),
        ("#a", "secret", 4096, Name(TextError::StartsWithHash)),
        ("a:b", "secret", 4096, Name(TextError::ContainsColon)),
        ("a\nb", "secret", 4096, Name(TextError::NotPrintableAscii)),
        ("a", "", 4096, BadPassword(TextError::Empty)),
        (
            "a",
            "p\u{e4}ss",
            4096,
            BadPassword(TextError::NotPrintableAscii),
        ),
        (
            "a",
            &long_password,
            4096,
            BadPassword(TextError::PasswordTooLong),
        ),
        ("a", "secret", 1000, Iterations { found: 1000 }),
    ];
    for (name, password, iterations, expected) in cases {
        let error = user_line(name, password, iterations).unwrap_err();
        assert_eq!(error, expected);
    }
    assert_ne!(
        line("a", "secret"),
        line("a", "secret"),
        "each line should get a fresh salt"
    );
}

#[test]
fn debug_output_hides_secrets() {
    let mut output = String::new();
    let file = parse(&line("alice", "secret")).unwrap();
    write!(output, "{:?}", file.find("alice").credentials).unwrap();
    write!(output, "{:?}", Password::new(b"secret")).unwrap();
    assert_eq!(output, "Credentials { .. }Password(hidden)");
}
