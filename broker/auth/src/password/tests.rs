//! Tests of password hashes, against values that other implementations computed.

use proptest::prelude::*;

use super::*;

/// Scheme, password and hash. The first two come from `mosquitto_passwd`.
const HASHES: [(&str, &str, &str); 9] = [
    (
        "pbkdf2-sha512",
        "pencil",
        "$7$101$qWLw655Nf4B/lMHj$2uNd8MKsBiPQ7y0mnUKspbwmpxipoTDV4PTSSDmLZEB4TR4OYWZ1kXC19WwCZb\
         ud9Yp/p3MaScmL1oKS2E1lWQ==",
    ),
    (
        "sha512",
        "pencil",
        "$6$vcwApbIToHqyDI2Q$qb8VcLfrLbAPivJFXGsnsB1ocKi5DNcni8FHA67j1PB5kg5zIey5U+jYkQREyjDq1d\
         FDBaTwyZP3/fAm1FNbMw==",
    ),
    (
        "argon2id",
        "password",
        "$argon2id$v=19$m=256,t=2,p=2$c29tZXNhbHQ$bQk8UB/VmZZF4Oo79iDXuL5/0ttZwg2f/5U52iv1cDc",
    ),
    (
        "bcrypt",
        "password",
        "$2a$04$UuTkLRZZ6QofpDOlMz32MuuxEHA43WOemOYHPz6.SjsVsyO1tDU96",
    ),
    (
        "md5",
        "pencil",
        "$digest$md5$prefix$c2FsdA==$eG9bmVGHsFgFAnTTiKPGYg==",
    ),
    (
        "sha1",
        "pencil",
        "$digest$sha1$suffix$c2FsdA==$dFWAdLXeDBTj01WbdotiS4s3zKk=",
    ),
    (
        "sha256",
        "pencil",
        "$digest$sha256$prefix$$E4CWaPtDY4Zwb2fcsFLtWEoEuhaowCoX1m00ww/O2iE=",
    ),
    (
        "pbkdf2-sha1",
        "pencil",
        "$pbkdf2$sha1$2$c2FsdA==$4pnNoeoeyjk0Br2BPbEpu0+94sWz3t5Liw==",
    ),
    (
        "pbkdf2-sha384",
        "pencil",
        "$pbkdf2$sha384$2$c2FsdA==$7EcroBvG+PjvNju6Lcsycg==",
    ),
];

#[test]
fn imported_hashes_match_only_their_password() {
    for (name, password, text) in HASHES {
        let hash = parse(text).unwrap();
        assert_eq!(scheme(&hash), name);
        assert!(verify(&hash, password.as_bytes()), "{text}");
        for wrong in ["", "Pencil", "pencil ", "passwor"] {
            assert!(!verify(&hash, wrong.as_bytes()), "{text}");
        }
        assert!(scram_keys(&hash).is_none());
    }
}

#[test]
fn native_hash_takes_any_bytes_and_a_fresh_salt() {
    let password = b"\xff\0:$ \n";
    let first = hash(password).unwrap();
    assert_eq!(parse(first.reveal()), Ok(first.clone()));
    assert_eq!(scheme(&first), "scram-sha-256");
    assert!(verify(&first, password));
    assert!(!verify(&first, b"\xff"));
    assert_ne!(hash(password).unwrap(), first);
    assert_eq!(hash(b""), Err(PasswordError::Empty));
    assert_eq!(hash(&[b'x'; 1025]), Err(PasswordError::TooLong));
}

#[test]
fn deterministic_salt_depends_on_cluster_and_user() {
    let hash_of = |cluster, name: &str| {
        let name = UserName::new(name).unwrap();
        hash_for(ClusterId::new(cluster), &name, b"pencil").unwrap()
    };
    assert!(verify(&hash_of(1, "alice"), b"pencil"));
    assert_eq!(hash_of(1, "alice"), hash_of(1, "alice"));
    assert_ne!(hash_of(1, "alice"), hash_of(2, "alice"));
    assert_ne!(hash_of(1, "alice"), hash_of(1, "bob"));
}

#[test]
fn malformed_and_costly_hashes_are_rejected() {
    let cost = |field, min, max| HashError::Cost { field, min, max };
    let iterations = cost("iteration count", 1, 2_000_000);
    for (text, expected) in [
        ("", HashError::UnknownFormat),
        ("pencil", HashError::UnknownFormat),
        ("$digest$md4$prefix$$AAAA", HashError::UnknownFormat),
        ("$2b$04$short", HashError::UnknownFormat),
        ("$6$!$AAAA", HashError::Base64("salt")),
        ("$6$AAAA$", HashError::Length("digest")),
        ("$7$101$AAAA$AAAAAAAAAAAA", HashError::Length("digest")),
        ("$pbkdf2$sha1$1$AAAA$", HashError::Length("digest")),
        ("$7$0$AAAA$AAAA", iterations),
        ("$7$2000001$AAAA$AAAA", iterations),
        ("$2b$31$AAAA", cost("cost", 4, 15)),
        (
            "$argon2id$v=19$m=4194304,t=1,p=1$AAAA$AAAA",
            cost("memory in KiB", 8, 262_144),
        ),
    ] {
        assert_eq!(parse(text), Err(expected), "{text}");
        assert!(!verify(&PasswordHash::new(text), b"pencil"), "{text}");
    }
    assert_eq!(parse(&"$".repeat(1025)), Err(HashError::TooLong));
}

proptest! {
    #[test]
    fn damaged_hash_never_panics(index in 0..HASHES.len(), at in 0_usize..60, new: char) {
        let mut text = HASHES[index].2.to_owned();
        let at = at % text.len();
        text.replace_range(at..=at, new.encode_utf8(&mut [0; 4]));
        let _ = parse(&text);
    }
}
