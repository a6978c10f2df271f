//! Tests for `[auth]`, its subsections and the authentication keys of listeners.

use super::fixture::{fixture, with_flags};

#[test]
fn allow_anonymous_takes_booleans_and_auto() {
    for (text, expected) in [
        ("true", Some(true)),
        ("TRUE", Some(true)),
        ("false", Some(false)),
        ("auto", None),
    ] {
        let config = fixture()
            .env("QUORATE_AUTH__ALLOW_ANONYMOUS", text)
            .config();
        assert_eq!(config.auth.allow_anonymous, expected, "{text}");
    }
    let config = fixture().file("auth.allow_anonymous = false").config();
    assert_eq!(config.auth.allow_anonymous, Some(false));
}

#[test]
fn removed_user_file_points_to_its_replacement() {
    for fixture in [
        fixture().set("auth.scram_users=users"),
        fixture().env("QUORATE_AUTH__SCRAM_USERS", "users"),
    ] {
        assert!(fixture.problems()[0].contains("`quorate user add`"));
    }
}

#[test]
fn incomplete_or_unsafe_settings_are_rejected() {
    for (setting, expected) in [
        (
            "listeners.tcp.default.authenticators=jwt",
            "set auth.jwt.secret",
        ),
        (
            "listeners.tcp.default.authenticators=http",
            "set auth.http.url",
        ),
        (
            "listeners.tcp.default.authenticators=certificate",
            "set client_ca",
        ),
        ("listeners.tcp.default.authenticators=ldap", "unknown value"),
        (
            "listeners.ws.a.allowed_origins=example.com",
            "SCHEME://HOST",
        ),
        ("auth.jwt.issuer=https://issuer", "set auth.jwt.secret"),
        ("auth.http.body.user=${username}", "set auth.http.url"),
        ("auth.http.url=http://${username}/a", "placeholders"),
        ("auth.http.url=http://user:hunter2@host/a", "credentials"),
        ("auth.http.cert=/c", "also requires auth.http.key"),
        ("auth.http.cert=/c", "set auth.http.url"),
        ("auth.jwt.key=/k", "also requires auth.jwt.cert"),
        ("auth.jwt.key=/k", "cannot read /k"),
        ("auth.jwt.jwks_url=issuer/jwks", "must start with http"),
    ] {
        let problems = fixture().set(setting).problems().join("\n");
        assert!(problems.contains(expected), "{problems}");
        assert!(!problems.contains("hunter2"), "{problems}");
    }
}

#[test]
fn remote_url_without_tls_causes_a_warning() {
    for key in ["auth.http.url", "auth.jwt.jwks_url"] {
        for (url, expected) in [
            ("http://backend/a", true),
            ("https://backend/a", false),
            ("http://127.0.0.1:8080/a", false),
            ("http://localhost/a", false),
        ] {
            let warnings = fixture().set(&format!("{key}={url}")).warnings().concat();
            assert_eq!(warnings.contains("use https"), expected, "{key}={url}");
        }
    }
}

#[test]
fn secrets_are_redacted() {
    let fixture = with_flags(&[
        "auth.jwt.secret=hunter2",
        "auth.http.url=http://backend",
        "auth.http.headers.authorization=Bearer hunter2",
    ]);
    let loaded = fixture.load().unwrap();
    let header = &loaded.config.auth_http.headers["authorization"];
    assert_eq!(header.reveal(), "Bearer hunter2");
    assert!(!format!("{}{loaded:?}", loaded.show(true)).contains("hunter2"));
    assert!(fixture.warnings()[0].contains("a short secret"));
}

const POSTGRES: [&str; 3] = [
    "auth.postgres.servers=localhost:5432",
    "auth.postgres.user_query=SELECT 1",
    "auth.postgres.algorithm=bcrypt",
];

#[test]
fn incomplete_database_settings_are_rejected() {
    for (settings, expected) in [
        (&POSTGRES[1..], "set auth.postgres.servers"),
        (&POSTGRES[..1], "requires auth.postgres.user_query"),
        (&POSTGRES[..2], "requires auth.postgres.algorithm"),
    ] {
        let problems = with_flags(settings).problems().join("\n");
        assert!(problems.contains(expected), "{problems}");
    }
    for (algorithm, key) in [
        ("sha256", "salt_position"),
        ("pbkdf2", "mac"),
        ("pbkdf2", "iterations"),
    ] {
        let setting = format!("auth.postgres.algorithm={algorithm}");
        let problems = with_flags(&POSTGRES[..2]).set(&setting).problems().concat();
        let expected = format!("requires auth.postgres.{key}");
        assert!(problems.contains(&expected), "{problems}");
    }
    let named = fixture().set("listeners.tcp.default.authenticators=postgres");
    assert!(named.problems()[0].contains("set auth.postgres.servers"));
}

#[test]
fn unverified_remote_database_causes_a_warning() {
    for (server, sslmode, expected) in [
        ("db:5432", "require", true),
        ("db:5432", "verify-full", false),
        ("[::1]:5432", "disable", false),
    ] {
        let fixture = with_flags(&POSTGRES[1..])
            .set(&format!("auth.postgres.servers={server}"))
            .set(&format!("auth.postgres.sslmode={sslmode}"));
        let warnings = fixture.warnings().concat();
        assert_eq!(warnings.contains("forge"), expected, "{server} {sslmode}");
    }
}

#[test]
fn origins_are_normalised() {
    let setting = "listeners.ws.a.allowed_origins=https://App.Example:443/,http://a:8080";
    let listeners = fixture().set(setting).config().listeners.enabled;
    let origins = &listeners[1].websocket.as_ref().unwrap().allowed_origins;
    assert_eq!(*origins, ["https://app.example", "http://a:8080"]);
}

const OIDC: [&str; 4] = [
    "admin.oidc.issuer=https://id.example.com:8443/realms/staff",
    "admin.oidc.client_id=quorate",
    "admin.oidc.console_url=https://quorate.example.com/",
    "admin.oidc.roles.ops=admin",
];

#[test]
fn incomplete_or_invalid_oidc_settings_are_rejected() {
    assert_eq!(with_flags(&OIDC).load().unwrap().warnings, []);
    for omitted in 0..OIDC.len() {
        let mut settings = OIDC.to_vec();
        let setting = settings.remove(omitted);
        assert!(with_flags(&settings).load().is_err(), "{setting}");
    }
    for setting in [
        "admin.oidc.issuer=id.example.com",
        "admin.oidc.console_url=https://quorate.example.com/#/",
        "admin.oidc.roles.ops=root",
        "admin.oidc.client_secret=file:///no/such/file",
    ] {
        assert!(with_flags(&OIDC).set(setting).load().is_err(), "{setting}");
    }
    let plain = with_flags(&OIDC).set("admin.oidc.issuer=http://id.example.com");
    assert_eq!(plain.load().unwrap().warnings.len(), 1);
}
