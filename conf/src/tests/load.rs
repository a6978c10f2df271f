//! Tests for loading a configuration: layer precedence, value parsing, error messages and secrets.

use std::fs;
use std::path::PathBuf;

use proptest::prelude::*;
use quorate_model::cluster::member::Roles;

use super::fixture::{fixture, keys_of};
use crate::sections::schema::{all_keys, variable_name};
use crate::{
    Discovery, Listener, LogFormat, MqttConfig, Sources, TransportConfig, WebSocketConfig, load,
};

#[test]
fn empty_sources_yield_defaults() {
    let loaded = fixture().load().unwrap();
    let config = &loaded.config;
    assert_eq!(config.node.name.as_str(), "quorate@127.0.0.1");
    assert_eq!(config.node.roles, Roles::Both);
    assert_eq!(config.node.data_dir, PathBuf::from("quorate-data"));
    assert!(config.node.cookie.is_none());
    assert_eq!(config.cluster.name.as_str(), "quorate");
    assert_eq!(config.transport.bind.to_string(), "0.0.0.0:4370");
    assert_eq!(config.transport.advertise.to_string(), "127.0.0.1:4370");
    assert!(config.transport.pki().is_none() && config.transport.dial.is_empty());
    assert_eq!(config.admin.bind.to_string(), "127.0.0.1:18083");
    assert_eq!(config.log.level.as_str(), "info");
    assert_eq!(config.log.format, LogFormat::Text);
    assert!(loaded.warnings.is_empty());
}

/// Loading derives some defaults from other keys. The `Default` impls cannot, so this test checks
/// that the two agree.
#[test]
fn declared_defaults_match_derived_ones() {
    let config = fixture().file("[listeners.ws.a]").config();
    assert_eq!(config.mqtt, MqttConfig::default());
    assert_eq!(
        config.transport.advertise,
        TransportConfig::default().advertise
    );
    assert_eq!(config.listeners.enabled[0], Listener::default());
    assert_eq!(
        config.listeners.enabled[1].websocket,
        Some(WebSocketConfig::default())
    );
}

#[test]
fn k8s_suffix_follows_address_type_unless_set() {
    for (setting, expected) in [
        ("cluster.k8s.address_type=dns", "pod.cluster.local"),
        ("cluster.k8s.address_type=hostname", "svc.cluster.local"),
        ("cluster.k8s.suffix=example", "example"),
    ] {
        let fixture = fixture()
            .set("node.roles=replicant")
            .set("cluster.discovery_strategy=k8s")
            .set("cluster.k8s.address_type=hostname")
            .set(setting);
        let Discovery::K8s(k8s) = fixture.config().discovery else {
            panic!("expected the k8s strategy");
        };
        assert_eq!(k8s.suffix, expected);
    }
}

#[test]
fn later_layers_win() {
    let file = fixture().file("node.name = \"file@h\"\nlog.level = \"warn\"");
    assert_eq!(file.config().node.name.as_str(), "file@h");
    let env = file.env("QUORATE_NODE__NAME", "env@h");
    assert_eq!(env.config().node.name.as_str(), "env@h");
    let flag = env.set("node.name=flag@h").set("node.name=last@h");
    let loaded = flag.load().unwrap();
    assert_eq!(loaded.config.node.name.as_str(), "last@h");
    assert_eq!(loaded.config.log.level.as_str(), "warn");
    assert_eq!(flag.origin("node.name"), "--set node.name");
    assert_eq!(flag.origin("log.level"), "FILE:2");
    assert_eq!(flag.origin("log.format"), "default");
}

#[test]
fn advertise_defaults_to_node_host_and_bind_port() {
    for (name, bind, advertise) in [
        ("a@10.0.0.1", "0.0.0.0:1", "10.0.0.1:1"),
        ("a@2001:db8::1", "[::]:2", "[2001:db8::1]:2"),
        ("a@core.example", "0.0.0.0:3", "core.example:3"),
    ] {
        let fixture = fixture()
            .set(&format!("node.name={name}"))
            .set(&format!("transport.bind={bind}"));
        let loaded = fixture.load().unwrap();
        assert_eq!(loaded.config.transport.advertise.to_string(), advertise);
    }
}

#[test]
fn roles_accept_arrays_and_comma_separated_strings() {
    for (text, roles) in [
        ("[\"core\"]", Roles::Core),
        ("core", Roles::Core),
        ("\"core\"", Roles::Core),
        ("core,replicant", Roles::Both),
        (" replicant , core ,", Roles::Both),
        ("[\"replicant\", \"core\"]", Roles::Both),
    ] {
        let env = fixture().env("QUORATE_NODE__ROLES", text);
        assert_eq!(env.config().node.roles, roles, "{text}");
        let flag = fixture().set(&format!("node.roles={text}"));
        assert_eq!(flag.config().node.roles, roles, "{text}");
    }
    let file = fixture().file("[node]\nroles = [\"core\", \"replicant\"]");
    assert_eq!(file.config().node.roles, Roles::Both);
    assert_eq!(
        fixture().env("QUORATE_NODE__ROLES", "cor").problems(),
        ["node.roles: unknown value `cor` (env QUORATE_NODE__ROLES); did you mean `core`?"]
    );
}

#[test]
fn string_keys_keep_values_that_look_like_other_types() {
    for (input, expected) in [
        ("0123", "0123"),
        ("1e3", "1e3"),
        ("true", "true"),
        ("\"quoted\"", "quoted"),
        ("'literal'", "literal"),
        ("1979-05-27", "1979-05-27"),
    ] {
        let flag = fixture().set(&format!("cluster.name={input}"));
        assert_eq!(flag.config().cluster.name.as_str(), expected);
        let env = fixture().env("QUORATE_CLUSTER__NAME", input);
        assert_eq!(env.config().cluster.name.as_str(), expected);
    }
    let message = "a node name must be name@host, such as core1@10.0.0.1; the @ is missing";
    assert_eq!(
        fixture().set("node.name=123").problems(),
        [format!("node.name: {message} (--set node.name)")]
    );
    let with_equals_signs = fixture().set("node.cookie=abcdefghijklmnop=q==");
    let cookie = with_equals_signs.config().node.cookie.unwrap();
    assert_eq!(cookie.reveal(), "abcdefghijklmnop=q==");
}

/// `transport.dial` maps peers to the addresses to use instead of those that they advertise.
#[test]
fn dial_is_merged_entry_by_entry() {
    let fixture = fixture()
        .file("[transport.dial]\n\"a@h\" = \"h:1\"\n\"b@h\" = \"h:2\"")
        .env("QUORATE_TRANSPORT__DIAL", "{ \"b@h\" = \"h:3\" }")
        .set("transport.dial.\"c@10.0.0.1\"=h:4");
    let dial = fixture.config().transport.dial;
    let dial: Vec<_> = dial
        .iter()
        .map(|(name, target)| format!("{name} {target}"))
        .collect();
    assert_eq!(dial, ["a@h h:1", "b@h h:3", "c@10.0.0.1 h:4"]);
}

#[test]
fn unknown_keys_in_file_get_suggestions() {
    let fixture = fixture().file(
        "[node]\nnmae = \"x\"\nlevel = \"info\"\nwhatever = 1\n\
         [transprot]\nbind = \"\"\n[webhook]\nmax_inflight = 1\n[log]\nformat = 1\n",
    );
    let keys = keys_of(&["node"]);
    assert!(keys.starts_with("name, roles, "), "{keys}");
    let unlike_any_key =
        format!("unknown key `node.whatever` (FILE:4); the keys of [node] are {keys}");
    let mut problems = fixture.problems();
    problems.sort();
    assert_eq!(
        problems,
        [
            "log.format: expected a string, found integer (FILE:10)",
            "unknown key `node.level` (FILE:3); did you mean `log.level`?",
            "unknown key `node.nmae` (FILE:2); did you mean `node.name`?",
            unlike_any_key.as_str(),
            "unknown section `transprot` (FILE:5); did you mean the section `transport`?",
            "unknown section `webhook` (FILE:7); the sections are node, cluster, transport, \
             broker, listeners, mqtt, sessions, quotas, auth, admin, log",
        ]
    );
}

#[test]
fn unknown_keys_in_flags_get_suggestions() {
    let section_as_key = format!(
        "`node` is a section, not a key (--set node); set one of its keys: {}",
        keys_of(&["node"])
    );
    for (setting, expected) in [
        (
            "node.nmae=x",
            "unknown key `node.nmae` (--set node.nmae); did you mean `node.name`?",
        ),
        (
            "nod.name=x",
            "unknown key `nod.name` (--set nod.name); did you mean `node.name`?",
        ),
        (
            "roles=core",
            "unknown section `roles` (--set roles); did you mean `node.roles` or \
             `admin.oidc.roles`?",
        ),
        (
            "log.level.x=debug",
            "unknown key `log.level.x` (--set log.level.x); did you mean `log.level`?",
        ),
        ("node=x", section_as_key.as_str()),
        (
            "node..name=x",
            "`node..name` is not a valid key (--set node..name); use --set key=value, such as \
             --set node.name=core1@10.0.0.1",
        ),
        (
            "[node]\nname=x",
            "`[node]\n\
             name` is not a valid key (--set [node]\n\
             name); use --set key=value, such as --set node.name=core1@10.0.0.1",
        ),
        (
            "node.name hunter2",
            "--set node.name: the `=` is missing; use --set key=value, such as --set \
             node.name=core1@10.0.0.1",
        ),
    ] {
        assert_eq!(fixture().set(setting).problems(), [expected]);
    }
}

#[test]
fn invalid_values_are_reported_with_their_origin() {
    let fixture = fixture()
        .file("[node]\nname = 1\nroles = [1]\n[transport.dial]\n\"a@h\" = \"h\"\nb = \"h:1\"\n\"c@h\" = 1")
        .env("QUORATE_LOG__FORMAT", "jsno")
        .env("QUORATE_CLUSTER__DISCOVERY_STRATEGY", "manaul")
        .set("transport.bind=localhost:1")
        .set("log.level=inof")
        .set("cluster.name=a b")
        .set("transport.dial=5");
    let mut problems = fixture.problems();
    problems.sort();
    assert_eq!(
        problems,
        [
            "cluster.discovery_strategy: unknown value `manaul` \
             (env QUORATE_CLUSTER__DISCOVERY_STRATEGY); did you mean `manual`?",
            "cluster.name: a cluster name must be 1 to 64 letters, digits, `_`, `-` or `.` \
             (--set cluster.name)",
            "log.format: unknown value `jsno` (env QUORATE_LOG__FORMAT); did you mean `json`?",
            "log.level: unknown level `inof` (--set log.level); did you mean `info`?",
            "node.name: expected a string, found integer (FILE:2)",
            "node.roles: expected an array of strings, found integer (FILE:3)",
            "transport.bind: `localhost:1` is not an IP address and a port (--set \
             transport.bind); use IP:PORT, such as 0.0.0.0:1883 or [::]:1883",
            "transport.dial.\"a@h\": missing port: expected host:port, such as 10.0.0.1:4370 or \
             [::1]:4370 (FILE:5)",
            "transport.dial.\"b\": a node name must be name@host, such as core1@10.0.0.1; \
             the @ is missing (FILE:6)",
            "transport.dial.\"c@h\": expected a string, found integer (FILE:7)",
            "transport.dial: expected a table of strings, like \
             { \"core2@10.0.0.2\" = \"10.0.0.9:4370\" }, found string (--set transport.dial)",
        ]
    );
}

#[test]
fn missing_or_malformed_file_is_reported() {
    let missing = Sources {
        file: Some("/no/such/quorate.toml".into()),
        ..Sources::default()
    };
    assert_eq!(
        load(&missing).unwrap_err().to_string(),
        "cannot read the configuration file /no/such/quorate.toml: No such file or directory (os \
         error 2)\n\
         hint: `quorate config example core` prints an example to start from"
    );
    let malformed = fixture().file("[node]\ncookie = \"hunter2\n");
    let [problem] = &malformed.problems()[..] else {
        panic!("expected exactly one problem");
    };
    assert!(problem.starts_with("not valid TOML: "), "{problem}");
    assert!(problem.ends_with(" (FILE:2)"), "{problem}");
    assert!(!problem.contains("hunter2"));
    let with_flags = malformed.set("node.nmae=x").set("admin.cert=DIR/cert");
    let problems = with_flags.problems();
    assert_eq!(
        problems.len(),
        2,
        "expected unknown keys to be reported but values not to be validated: {problems:?}"
    );
}

#[test]
fn cookie_never_appears_in_output() {
    for fixture in [
        fixture().env("QUORATE_NODE__COOKIE", "hunter2"),
        fixture().set("node.cookie=hunter2"),
        fixture().file("node.cookie = [\"hunter2\"]"),
        fixture().set("node.cookie=file:hunter2"),
    ] {
        assert!(!fixture.problems().concat().contains("hunter2"));
    }
    let loaded = fixture().set("node.cookie=hunter2-hunter2-hunter2").load();
    let loaded = loaded.unwrap();
    assert!(!format!("{loaded:?}{}", loaded.show(true)).contains("hunter2"));
}

#[test]
fn cookie_is_read_from_file() {
    let fixture = fixture().set("node.cookie=file://DIR/cookie");
    fs::write(fixture.path_in_dir("cookie"), "0123456789abcdef\n").unwrap();
    let cookie = fixture.config().node.cookie.unwrap();
    assert_eq!(cookie.reveal(), "0123456789abcdef");
}

#[test]
fn world_readable_secret_files_cause_warnings() {
    let mut fixture = fixture().file("node.cookie = \"0123456789abcdef\"");
    fixture.set_mode("quorate.toml", 0o604);
    for name in ["ca", "cert", "key"] {
        fixture = fixture
            .touch(name)
            .set(&format!("transport.{name}=DIR/{name}"));
        fixture.set_mode(name, 0o644);
    }
    let expected = [("FILE", "0604"), ("DIR/key", "0644")].map(|(path, mode)| {
        format!(
            "{path} contains a secret but is readable by other users (mode {mode}); \
             chmod 600 {path}"
        )
    });
    assert_eq!(fixture.warnings(), expected);
    fixture.set_mode("quorate.toml", 0o600);
    fixture.set_mode("key", 0o600);
    assert_eq!(fixture.warnings(), [""; 0]);
}

#[test]
fn every_key_can_be_set_by_variable_and_flag() {
    // "extra" is the listener name to use in listener keys.
    let mut env = fixture();
    let mut flags = fixture();
    for (path, key) in all_keys("extra") {
        let default = key.default.unwrap_or("{}");
        env = env.env(&variable_name(&path), default);
        flags = flags.set(&format!("{path}={default}"));
    }
    // A load reports all its problems.
    for fixture in [env, flags] {
        if let Err(error) = fixture.load() {
            for phrase in ["unknown key", "unknown section", "unknown environment"] {
                assert!(!error.to_string().contains(phrase), "{error}");
            }
        }
    }
}

proptest! {
    #[test]
    fn loading_never_panics_and_show_round_trips(
        setting in "(node|listeners|log|transport|x)(\\.(name|level|dial|tcp|ws|path|y)){0,3}[^a]{0,2}=.{0,12}",
        key_index in 0..all_keys("a").len(),
        text in "[\\[{\"']?.{0,12}[\\]}\"']?",
        file in "(\\[node\\]\n)?(name|roles|transport\\.dial|x) ?= ?.{0,12}\n",
    ) {
        let input = fixture().file(&file).set(&setting).env(&variable_name(&all_keys("a")[key_index].0), &text);
        if let Ok(loaded) = input.load() {
            // A configuration with a secret cannot round-trip.
            let reloaded = fixture().file(&loaded.show(true)).load();
            if !loaded.show(false).contains("<redacted>") {
                prop_assert_eq!(reloaded.unwrap().show(false), loaded.show(false));
            }
        }
    }
}
