//! Tests that need no server. `testing/e2e/tests/test_postgres_logins.py` has the others.

use std::assert_matches;

use quorate_conf::{HashAlgorithm, Pbkdf2Mac, SaltPosition};
use quorate_model::access::{Action, Permission, RuleTopic};
use quorate_model::retained::QoS;

use super::query::VALUE_LIMIT;
use super::*;
use crate::fixture::{ACME, policy_with_tenants};
use crate::password;

fn config() -> PostgresAuthConfig {
    PostgresAuthConfig {
        servers: vec!["localhost:5432".parse().unwrap()],
        user_query: Some("SELECT * FROM users WHERE name = ${username}".to_owned()),
        acl_query: Some("SELECT * FROM rules WHERE name = ${username}".to_owned()),
        algorithm: Some(HashAlgorithm::Plain),
        salt_position: Some(SaltPosition::Disable),
        ..PostgresAuthConfig::default()
    }
}

fn database(config: &PostgresAuthConfig) -> Database {
    Database::new(config).unwrap().unwrap()
}

fn row(values: &[&str]) -> Row {
    Row(values.iter().copied().map(str::to_owned).collect())
}

fn answer(config: &PostgresAuthConfig, user: [&str; 4], acl: &[[&str; 5]]) -> Answer {
    let [hash, salt, is_superuser, tenant] = user;
    let rows = Rows {
        user: Some(row(&[hash, salt, is_superuser, tenant, "false"])),
        acl: acl.iter().map(|values| row(values)).collect(),
    };
    let name = UserName::new("alice").unwrap();
    let tenancy = Tenancy::new(None, &policy_with_tenants(&[]));
    database(config).interpret(&name, &tenancy, &rows).unwrap()
}

fn grant(
    config: &PostgresAuthConfig,
    superuser: &str,
    acl: &[[&str; 5]],
) -> Result<Grant, Refusal> {
    let Answer::Verify(_, verdict, _) = answer(config, ["pencil", "", superuser, ""], acl) else {
        panic!("the password is not checked");
    };
    Ok(verdict?.unwrap().grant().unwrap().clone())
}

#[test]
fn placeholders_become_parameters() {
    for (text, expected) in [
        ("a = ${username} OR b = ${username};\n", "a = $1 OR b = $2"),
        (
            "a = '${username}' OR b = \"${clientid}\"",
            "a = $1 OR b = $2",
        ),
        ("a = 'x'||${username}||'${$}'", "a = 'x'||$1||'$'"),
        ("'${username}'${clientid}'", "$1$2'"),
    ] {
        let statement = Query::parse(&USER, text).unwrap().statement;
        assert!(
            statement.contains(&format!("({expected}\n)")),
            "{statement}"
        );
    }
    for text in [" ;", "${client_attrs.a}", "a\0"] {
        assert!(Query::parse(&USER, text).is_err(), "{text}");
    }
}

#[test]
fn user_name_is_always_compared_with_a_column() {
    let statement = |text: &str| Query::parse(&USER, text).unwrap().statement;
    for plain in [
        "SELECT hash, salt FROM users WHERE name = ${username}",
        "select hash, salt\nfrom users where name='${username}' LIMIT 1;",
    ] {
        let statement = statement(plain);
        let subquery = "select hash, salt, name AS quorate_name from users where name = $1\n";
        assert!(statement.contains(subquery), "{statement}");
        assert!(statement.contains("query_result.quorate_name"), "{plain}");
    }
    for other in [
        "SELECT hash FROM users WHERE lower(name) = ${username}",
        "SELECT hash FROM users WHERE name = ${username} OR mail = ${username}",
        "SELECT max(hash) FROM users WHERE name = ${username}",
        "SELECT hash -- comment\nFROM users WHERE name = ${username}",
    ] {
        let statement = statement(other);
        assert!(statement.contains("query_result.username"), "{statement}");
    }
    let by_subject = statement("SELECT hash FROM users WHERE id = ${cert_subject}");
    assert!(!by_subject.contains("name"), "{by_subject}");
}

#[test]
fn client_id_is_compared_with_a_column_unless_the_user_name_is() {
    let parse = |text: &str| Query::parse(&USER, text).unwrap();
    let plain = parse("SELECT hash FROM users WHERE id = ${clientid}");
    assert!(plain.statement.contains("id AS quorate_name"));
    assert!(!plain.uses(Field::UserName));
    let other = parse("SELECT hash FROM users WHERE id = lower(${clientid})");
    assert!(other.statement.contains("query_result.clientid"));
    let both = parse("SELECT hash FROM users WHERE id = ${clientid} AND name = ${username}");
    assert!(!both.statement.contains("clientid"));
}

#[test]
fn value_that_is_not_text_is_not_sent() {
    let query = Query::parse(&USER, "${password}").unwrap();
    for (password, is_sent) in [(&b"' OR true"[..], true), (b"a\0", false), (b"\xff", false)] {
        let mut login = Login::sample(None, None);
        login.password = Some(password.to_vec());
        assert_eq!(query.bind(&login).is_some(), is_sent);
    }
}

#[test]
fn unverified_user_name_cannot_select_rules() {
    let config = PostgresAuthConfig {
        user_query: Some("SELECT * FROM users WHERE id = ${clientid}".to_owned()),
        ..config()
    };
    assert_eq!(Database::new(&config).err().unwrap().key, ACL.key);
}

/// Python's `hashlib` has computed these for the password `pencil` and the salt `a1b2`.
#[test]
fn hashes_match_only_their_password() {
    use HashAlgorithm::{Md5, Pbkdf2, Plain, Sha1};
    use SaltPosition::{Disable, Prefix, Suffix};

    let check = |config: PostgresAuthConfig, hash: &str| {
        let hash = Hashing::new(&config)
            .unwrap()
            .convert(hash, "a1b2")
            .unwrap();
        assert!(password::verify(&hash, b"pencil"), "{config:?}");
        assert!(!password::verify(&hash, b"a1b2pencil"), "{config:?}");
    };
    for (algorithm, position, hash) in [
        (Plain, Prefix, "a1b2pencil"),
        (Plain, Suffix, "pencila1b2"),
        (Plain, Disable, "pencil"),
        (Md5, Prefix, "509c6615f16cb6fcd14253618cef0b58"),
        (Md5, Disable, "A8F6830BCE790A8A67FC2E84E12093BA"),
        (Sha1, Suffix, "7f16a2bee85c051d839cce5a8c71d96534a9766d"),
    ] {
        let config = PostgresAuthConfig {
            algorithm: Some(algorithm),
            salt_position: Some(position),
            ..config()
        };
        check(config, hash);
    }
    for (mac, hash) in [
        (Pbkdf2Mac::Md5, "6b526b55b71aae5e234e9ebe7779d464"),
        (Pbkdf2Mac::Sha1, "88f0d51d35adbfbbcf02ffcb62ffab8cfb23e7da"),
        (Pbkdf2Mac::Sha224, "2f34246c27c51521007cecb45cce0435"),
    ] {
        let config = PostgresAuthConfig {
            algorithm: Some(Pbkdf2),
            mac: Some(mac),
            iterations: Some(3),
            ..config()
        };
        check(config, hash);
    }
}

#[test]
fn hash_of_another_algorithm_or_an_excessive_cost_is_unusable() {
    let sha256 = Hashing::Digest("sha256", SaltPosition::Prefix);
    let costly = format!("$2b$31${}", ".".repeat(53));
    for (hashing, hash) in [
        (sha256, "pencil"),
        (sha256, "abcd"),
        (
            Hashing::Bcrypt,
            "$digest$md5$prefix$c2FsdA==$eG9bmVGHsFgFAnTTiKPGYg==",
        ),
        (Hashing::Bcrypt, costly.as_str()),
    ] {
        assert!(hashing.convert(hash, "").is_err(), "{hash}");
    }
    assert_eq!(answer(&config(), ["", "", "true", ""], &[]), Answer::Deny);
}

#[test]
fn rows_become_rules_in_order() {
    let acl = [
        ["deny", "subscribe", "eq #", "", ""],
        ["allow", "publish", "a/${clientid}", "0, 1", "0"],
        ["deny", "all", "#", "[0,1,2]", "all"],
    ];
    let literal = RuleTopic::literal("#").unwrap();
    let own = RuleTopic::filter("a/${clientid}").unwrap();
    let expected = vec![
        Rule::new(Permission::Deny, Action::Subscribe, literal),
        Rule {
            qos: [QoS::AtMostOnce, QoS::AtLeastOnce].into_iter().collect(),
            retain: Some(false),
            ..Rule::new(Permission::Allow, Action::Publish, own)
        },
        Rule::new(Permission::Deny, Action::All, RuleTopic::Any),
    ];
    assert_eq!(grant(&config(), "", &acl).unwrap().rules, Some(expected));
    // Without rows, nothing is allowed by default. Without a query, the cluster decides that.
    assert_eq!(grant(&config(), "0", &[]).unwrap().rules, Some(Vec::new()));
    let without_rules = PostgresAuthConfig {
        acl_query: None,
        ..config()
    };
    assert_eq!(grant(&without_rules, "false", &[]), Ok(Grant::default()));
}

#[test]
fn digest_ignores_only_an_order_that_decides_nothing() {
    let digest = |hash: &str, acl: &[[&str; 2]]| {
        let rows = Rows {
            user: Some(row(&[hash])),
            acl: acl.iter().map(|values| row(values)).collect(),
        };
        rows.digest()
    };
    let [a, b, denial] = [["allow", "a"], ["allow", "b"], ["deny", "#"]];
    let original = digest("old", &[a, b, denial]);
    assert_eq!(digest("old", &[b, a, denial]), original);
    assert_ne!(digest("old", &[a, denial, b]), original);
    assert_ne!(digest("old", &[a, denial]), original);
    assert_ne!(digest("new", &[a, b, denial]), original);
}

#[test]
fn bad_rule_refuses_all_but_a_superuser() {
    let long = "1".repeat(VALUE_LIMIT);
    for acl in [
        vec![["", "all", "a", "", ""]],
        vec![["deny", "pubsub", "a", "", ""]],
        vec![["deny", "all", "a/#/b", "", ""]],
        vec![["deny", "all", "${client_attrs.a}", "", ""]],
        vec![["deny", "all", "a", "3", ""]],
        vec![["deny", "all", "a", "", "2"]],
        vec![["deny", "all", &long, "", ""]],
        vec![["deny", "all", "a", "", ""]; MAX_RULES + 1],
    ] {
        let result = grant(&config(), "false", &acl);
        assert!(matches!(result, Err(Refusal::InvalidRow(_))), "{acl:?}");
        assert!(grant(&config(), "true", &acl).unwrap().is_superuser);
    }
}

#[test]
fn slow_failure_is_a_stall_only_if_nothing_else_was_answered() {
    let database = database(&config());
    let is_stall = |started| {
        matches!(
            database.failure(String::new(), started),
            Failure::Stalled(_)
        )
    };
    let long_ago = Instant::now() - database.timeout;
    assert!(is_stall(long_ago));
    assert!(!is_stall(Instant::now()));
    *database.answered_at.lock() = Some(Instant::now());
    assert!(!is_stall(long_ago));
}

#[test]
fn tenant_column_may_be_missing_but_not_empty() {
    let tenant_of = |config: &PostgresAuthConfig, column: &str| {
        let Answer::Verify(_, verdict, _) = answer(config, ["pencil", "", "", column], &[]) else {
            panic!("the password is not checked");
        };
        verdict.map(|principal| principal.unwrap().name.tenant())
    };
    assert_eq!(tenant_of(&config(), ""), Ok(TenantId::DEFAULT));
    assert_eq!(tenant_of(&config(), "\"acme\""), Ok(ACME));
    for column in ["null", "\"\"", "\"gone\""] {
        assert_eq!(tenant_of(&config(), column), Err(Refusal::UnknownTenant));
    }
    let rules_by_tenant = PostgresAuthConfig {
        acl_query: Some("SELECT * FROM rules WHERE tenant = ${tenant}".to_owned()),
        ..config()
    };
    let with_foreign_rules = tenant_of(&rules_by_tenant, "\"acme\"");
    assert_matches!(with_foreign_rules, Err(Refusal::InvalidRow(_)));
}
