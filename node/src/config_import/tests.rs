use std::io;
use std::net::IpAddr;
use std::path::{Path, PathBuf};

use quorate_admin::api::Problem;
use quorate_auth::import::{access_file, mosquitto_rules, mosquitto_users};
use quorate_model::access::{Permission, Rule};

use super::{Conversion, Host, convert};

const USERS: &str = "alice:$6$swdDde8Inj6FGgX/$nWQHvo72PeGDyvtnkRWmhQNMLjkvEo/8rB3SFbETb4QRP/uxHZm\
                     0mqotJx7P2B+45d19lvjsNPQmNVzVzquilg==";
const ACL: &str = "topic read public/#\nuser alice\ntopic \"a\"/${b}\ntopic deny a/secret\n\
                   pattern write devices/%u/%c\npattern read news";
const TLS: &str = "listener 8883;certfile cert;keyfile key;cafile ca";
const BRIDGE: &str = "connection up;address remote";
const FILES: [(&str, &str); 6] = [
    ("/m/users", USERS),
    ("/m/acl", ACL),
    ("/m/empty", ""),
    ("/m/conf.d/README", "not a configuration"),
    ("/m/conf.d/B.conf", "max_connections 5\r\nlistener 2\r\n"),
    ("/m/conf.d/a.conf", "listener 1\ninclude_dir conf.d"),
];

/// Has `FILES`, and this text as `main` in its working directory.
struct FakeHost(String);

impl Host for FakeHost {
    fn absolute(&self, path: &Path) -> PathBuf {
        Path::new("/m").join(path)
    }

    fn read(&self, file: &Path) -> io::Result<Vec<u8>> {
        if file == Path::new("/m/main") {
            return Ok(self.0.as_bytes().to_vec());
        }
        let found = FILES.into_iter().find(|(path, _)| Path::new(path) == file);
        let (_, text) = found.ok_or(io::ErrorKind::NotFound)?;
        Ok(text.as_bytes().to_vec())
    }

    fn list(&self, dir: &Path) -> io::Result<Vec<PathBuf>> {
        let paths = FILES.into_iter().map(|(path, _)| PathBuf::from(path));
        Ok(paths.filter(|path| path.starts_with(dir)).collect())
    }

    fn resolve(&self, name: &str) -> Vec<IpAddr> {
        name.parse::<IpAddr>().into_iter().collect()
    }

    fn has_ipv6(&self) -> bool {
        true
    }
}

/// Semicolons separate the lines.
fn try_import(lines: &str) -> Result<Conversion, Problem> {
    let host = FakeHost(lines.replace(';', "\n"));
    convert(Path::new("main"), Path::new("/out"), &host)
}

fn import(lines: &str) -> Conversion {
    let conversion = try_import(lines).unwrap();
    conversion.config.parse::<toml::Table>().unwrap();
    conversion
}

/// In `parts`, semicolons stand for line ends, and single quotes for double ones.
#[track_caller]
fn assert_has(text: &str, parts: &[&str]) {
    for part in parts {
        let part = part.replace(';', "\n").replace('\'', "\"");
        assert!(text.contains(&part), "no {part:?} in:\n{text}");
    }
}

fn rules_of(conversion: &Conversion) -> Vec<Rule> {
    let file = access_file(&conversion.files[0].1).unwrap();
    file.rules.into_iter().map(|(_, rule)| rule).collect()
}

#[test]
fn anonymous_clients_are_allowed_by_default_only_without_a_listener() {
    for (lines, bind, is_allowed) in [
        ("", "127.0.0.1:1883", true),
        ("", "[::1]:1883", true),
        ("allow_anonymous false", "127.0.0.1:1883", false),
        ("port 1", "[::]:1", false),
        ("bind_address 10.0.0.1", "10.0.0.1:1883", false),
        (
            "listener 1 # comment;socket_domain ipv4",
            "0.0.0.0:1",
            false,
        ),
        ("allow_anonymous true;listener 1 ::1", "[::1]:1", true),
        (
            "per_listener_settings true;allow_anonymous true;listener 1",
            "[::]:1",
            false,
        ),
    ] {
        let expected = format!("bind = '{bind}';allow_anonymous = {is_allowed}");
        assert_has(&import(lines).config, &[&expected]);
    }
}

#[test]
fn included_files_are_ordered_and_do_not_continue_a_listener() {
    let conversion = import("pid_file pid;include_dir conf.d");
    assert_has(
        &conversion.config,
        &[
            "[listeners.tcp.default];bind = '[::]:1'",
            "[listeners.tcp.listener_2];bind = '[::]:2'",
            "main:1: pid_file: not converted",
            "a.conf:2: include_dir: not converted",
            "B.conf:1: max_connections: not converted",
        ],
    );
}

#[test]
fn certificate_logs_a_client_in_only_with_use_identity_as_username() {
    let server_only = import(&format!("{TLS};protocol websockets")).config;
    assert_has(
        &server_only,
        &["[listeners.wss.default]", "tcp.default];enabled = false"],
    );
    assert!(!server_only.contains("client_ca"));

    let mutual = format!("{TLS};require_certificate true;crlfile crl;password_file users");
    assert_has(
        &import(&mutual).config,
        &[
            "['password']",
            "client_ca = '/m/ca';crl = '/m/crl'",
            "alpn = [];allow_v1_certificates = true",
        ],
    );
    let named = import(&format!(
        "{mutual};use_identity_as_username true;allow_anonymous true"
    ));
    assert_has(
        &named.config,
        &["allow_anonymous = false;authenticators = ['certificate']"],
    );
}

#[test]
fn listener_is_left_out_if_a_restriction_has_no_equivalent() {
    for option in [
        "plugin dynamic_security.so",
        "global_plugin other.so",
        "clientid_prefixes secure-",
        "psk_hint hint",
        "mount_point tenant/",
        "bind_interface lo",
        "socket_domain ipv6",
        "use_username_as_clientid true",
        "use_subject_as_username true",
        "certfile cert",
        "require_certificate true",
        "certfile cert;keyfile key;use_identity_as_username true",
        "certfile cert;keyfile key;require_certificate true;capath cas",
    ] {
        let config = import(&format!("listener 7;allow_anonymous true;{option}")).config;
        assert_has(
            &config,
            &["port 7 is left out", "tcp.default];enabled = false"],
        );
        assert_eq!(config.matches("[listeners.").count(), 1, "{option}");
    }
}

#[test]
fn listener_never_gains_the_users_or_grants_of_another() {
    let first = "per_listener_settings true;listener 1;password_file users;acl_file acl";
    for (second, is_kept) in [
        ("password_file users;acl_file acl", true),
        ("allow_anonymous true", true),
        ("password_file empty;acl_file acl", false),
        ("password_file users;acl_file empty", false),
        ("allow_anonymous false", false),
        ("allow_anonymous true;plugin other.so", false),
    ] {
        let config = import(&format!("{first};listener 2;{second}")).config;
        assert_has(&config, &["[::]:1"]);
        assert_eq!(config.contains("[::]:2"), is_kept, "{second}");
    }
}

#[test]
fn access_file_has_the_same_users_and_rules() {
    let conversion = import("password_file users;acl_file acl");
    assert_has(&conversion.config, &["file = '/out/quorate-access.toml'"]);
    let file = access_file(&conversion.files[0].1).unwrap();
    assert_eq!(file.users, mosquitto_users(USERS).unwrap());
    assert_eq!(rules_of(&conversion), mosquitto_rules(ACL).unwrap());
}

#[test]
fn acl_file_warns_that_a_denied_will_refuses_its_client() {
    let warnings = import("password_file users;acl_file acl").warnings;
    assert!(
        warnings
            .iter()
            .any(|warning| warning.contains("whose will"))
    );
}

#[test]
fn empty_password_file_warns_if_any_user_name_is_admitted() {
    for (lines, is_expected) in [
        ("listener 1;allow_anonymous true;password_file empty", true),
        ("listener 1;allow_anonymous true;password_file users", false),
        ("listener 1;password_file empty", false),
    ] {
        let warnings = import(lines).warnings;
        let has_warning = warnings.iter().any(|text| text.contains("has no users"));
        assert_eq!(has_warning, is_expected, "{lines}");
    }
}

#[test]
fn empty_acl_file_denies_everything() {
    let rules = rules_of(&import("acl_file empty"));
    assert_eq!(rules[0].permission, Permission::Deny);
}

#[test]
fn extreme_limits_give_a_valid_configuration() {
    let lines = "message_size_limit 0;max_inflight_messages 0;max_inflight_bytes 0;\
                 max_queued_messages 0;max_queued_bytes 1;persistent_client_expiration 999y;\
                 sys_interval 0;queue_qos0_messages true;retain_available false;log_type all;\
                 persistence_location data/;listener 1;max_connections -1;max_qos 1";
    let config = import(lines).config;
    assert_has(
        &config,
        &["max_inflight = 32767", "max_qos = 1", "'/m/data/quorate'"],
    );
    let file = tempfile::NamedTempFile::new().unwrap();
    std::fs::write(file.path(), config).unwrap();
    let sources = quorate_conf::Sources {
        file: Some(file.path().to_owned()),
        ..Default::default()
    };
    quorate_conf::load(&sources).unwrap();
}

#[test]
fn bridge_has_a_connector_for_each_direction_and_pair_of_prefixes() {
    let topics = "topic #;topic a/# both 1 L/ R/;topic b in 1 L/ R/;topic \"\" in 1 x y";
    let login = "clientid edge;username u;remote_password hunter2 #3";
    let conversion = import(&format!("acl_file acl;{BRIDGE};{topics};{login}"));
    assert_has(
        &conversion.files[1].1,
        &[
            "name = 'up-out';url = 'mqtt://remote:1883';topics = ['#']",
            "name = 'up-out-2';url = 'mqtt://remote:1883';topics = ['L/a/#']",
            "name = 'up-in';url = 'mqtt://remote:1883';topics = ['R/a/#', 'R/b']",
            "name = 'up-in-2';url = 'mqtt://remote:1883';topics = ['y']",
            "options.password = 'hunter2 #3';options.client_id = 'edge';",
            "options.client_id = 'edge-4'",
        ],
    );
    assert_has(
        &conversion.files[0].1,
        &["topic = 'L/b';user = 'source:up-in'"],
    );
    assert!(!conversion.config.contains("hunter2"));

    let without_acl = import(&format!("password_file users;{BRIDGE};{topics}"));
    assert!(rules_of(&without_acl).is_empty());
}

#[test]
fn bridge_never_loses_its_tls() {
    let public = import(&format!("{BRIDGE};topic a;bridge_capath /etc/ssl/certs/"));
    assert_has(&public.files[0].1, &["mqtts://remote:1883"]);
    for option in [
        "bridge_psk 00",
        "bridge_capath cas",
        "bridge_cafile acl",
        "bridge_cafile empty",
    ] {
        let conversion = import(&format!("{BRIDGE};topic a;{option}"));
        assert_has(&conversion.config, &["the bridge up is left out"]);
        assert!(conversion.files.is_empty(), "{option}");
    }
}

#[test]
fn invalid_input_is_reported_with_its_file_and_line() {
    for (lines, expected) in [
        (
            "# comment;acl_flie acl",
            "main:2: unknown option `acl_flie`",
        ),
        ("alice:hunter2", "main:1: expected `OPTION VALUE`"),
        ("listener", "main:1: listener: the value is missing"),
        ("listener 70000", "main:1: listener: expected a port"),
        ("allow_anonymous yes", "main:1: allow_anonymous: expected"),
        ("acl_file gone", "main:1: acl_file: cannot read /m/gone"),
        ("password_file acl", "/m/acl:1: expected `NAME:HASH`"),
        ("acl_file acl;per_listener_settings true", "main:2: "),
        ("topic a", "main:1: topic: must follow a `connection`"),
        ("connection up;topic a", "the bridge has no `address`"),
        ("connection up;address a;topic a/#/b", "main:3: topic: "),
    ] {
        let Err(problem) = try_import(lines) else {
            panic!("{lines} was accepted");
        };
        assert_has(&problem.error, &[expected]);
    }
}
