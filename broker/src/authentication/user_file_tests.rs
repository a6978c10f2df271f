//! Tests of user file parsing, line generation and decoy credentials.

use super::super::error::TextError::*;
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
    let check = |name: &str, password: &[u8]| file.verify_password(name, &Password::new(password));
    assert_eq!(check("alice", b"one two").as_deref(), Some("alice"));
    assert_eq!(check("b+#/", b"~").as_deref(), Some("b+#/"));
    for (name, password) in [("alice", "~"), ("alice", "one two "), ("carol", "~")] {
        assert_eq!(check(name, password.as_bytes()), None, "{name} {password}");
    }
}

#[test]
fn errors_report_line_number_without_secrets() {
    use ParseLineError as E;
    let valid_line = line_with_salt("good", "secret", ITERATIONS, &[1; 16]).unwrap();
    let make_line = |name: &str, iterations: u32, salt: &[u8]| {
        line_with_salt(name, "secret", iterations, salt).unwrap()
    };
    let with_field = |field: usize, text: &str| {
        let mut fields: Vec<&str> = valid_line.split(':').collect();
        fields[field] = text;
        fields.join(":")
    };
    let key_length = |field, found| E::KeyLength { field, found };
    // Clients see the iteration count and the salt length, so a user whose values differed from
    // those of the decoys would be known to exist.
    let other_iterations = E::IterationsMismatch {
        found: 5000,
        expected: 4096,
    };
    let other_salt_length = E::SaltLengthMismatch {
        found: 12,
        expected: 16,
    };
    let cases = [
        ("user:secret".to_owned(), E::FieldCount { found: 2 }),
        (format!("{valid_line}:"), E::FieldCount { found: 6 }),
        (with_field(0, ""), E::Name(Empty)),
        (with_field(0, "\u{e9}"), E::Name(NotPrintableAscii)),
        (with_field(0, &"x".repeat(257)), E::Name(NameTooLong)),
        (valid_line.clone(), E::DuplicateUser),
        (with_field(1, "secret!"), E::Base64("salt")),
        (with_field(1, "AAAA"), E::SaltLength { found: 3 }),
        (with_field(2, "many"), E::Iterations),
        (with_field(2, "4095"), E::Iterations),
        (with_field(2, "2000001"), E::Iterations),
        (with_field(3, "AAA"), E::Base64("stored key")),
        (with_field(3, "AAAA"), key_length("stored key", 3)),
        (with_field(4, ""), key_length("server key", 0)),
        (make_line("slow", 5000, &[1; 16]), other_iterations),
        (make_line("salty", 4096, &[1; 12]), other_salt_length),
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
        let fields = invalid_line.split(':').skip(1);
        for secret in fields.filter(|field| field.len() > 4) {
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
    use GenerateLineError::{Iterations, Name, Password as BadPassword};
    let long_password = "x".repeat(1025);
    let cases = [
        ("", "secret", 4096, Name(Empty)),
        ("#a", "secret", 4096, Name(StartsWithHash)),
        ("a:b", "secret", 4096, Name(ContainsColon)),
        ("a\nb", "secret", 4096, Name(NotPrintableAscii)),
        ("a", "", 4096, BadPassword(Empty)),
        ("a", "p\u{e4}ss", 4096, BadPassword(NotPrintableAscii)),
        ("a", &long_password, 4096, BadPassword(PasswordTooLong)),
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
    let file = parse(&line("alice", "secret")).unwrap();
    let (keys, password) = (file.find("alice").credentials, Password::new(b"secret"));
    assert_eq!(format!("{keys:?}"), "Credentials { .. }");
    assert_eq!(format!("{password:?}"), "Password(hidden)");
}
