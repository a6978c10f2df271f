//! The admin API's keys, roles, logins, TLS, forwarding and audit log.

use std::fs;

use quorate_admin::api::{AuditPage, Code, NewApiKey, Problem, PublishRequest};
use serde_json::{Value, json};

use crate::support::assertions::{
    EXIT_NOT_ALLOWED, EXIT_UNAVAILABLE, EXIT_USAGE, assert_contains, assert_refused,
};
use crate::support::ca::TestCa;
use crate::support::client::connect_v5;
use crate::support::cluster::Cluster;
use crate::support::command::{CommandOutput, quorate, run_to_exit, words};
use crate::support::node::{FAST_TIMING, Node};
use crate::support::wait::{WAIT_TIMEOUT, block_on_timeout, ensure, wait_for_value, wait_until};

pub(super) const PASSWORD: &str = "correct horse";

/// The only endpoints below `/api/v1` that need no key.
const LOGIN_PATHS: [&str; 4] = [
    "/login",
    "/login/oidc",
    "/login/oidc/start",
    "/login/oidc/finish",
];

/// All that a key can read on a node without a quorum, below `/api/v1`.
const HEALTH_PATHS: [&str; 8] = [
    "/cluster/alarms",
    "/cluster/stats",
    "/cluster/status",
    "/cluster/topology",
    "/node/discovery",
    "/node/operation",
    "/node/safe-to-stop",
    "/whoami",
];

pub(super) struct Response {
    pub(super) status: u16,
    /// In lower case.
    pub(super) head: String,
    pub(super) body: Value,
}

/// `endpoint` is a method and a path below `/api/v1`, such as `GET /whoami`.
pub(super) fn call(node: &Node, key: Option<&str>, endpoint: &str, body: &Value) -> Response {
    let line = endpoint.replacen(' ', " /api/v1", 1);
    let authorization = key.map_or_else(String::new, |key| {
        format!("Authorization: Bearer {key}\r\n")
    });
    let body = body
        .as_object()
        .map_or_else(String::new, |_| body.to_string());
    let request = format!(
        "{line} HTTP/1.0\r\n{authorization}Content-Type: application/json\r\n\
         Content-Length: {}\r\n\r\n{body}",
        body.len()
    );
    let response = node.http_exchange(&request).unwrap();
    let (head, body) = response.split_once("\r\n\r\n").unwrap();
    Response {
        status: head.split(' ').nth(1).unwrap().parse().unwrap(),
        head: head.to_lowercase(),
        body: serde_json::from_str(body).unwrap_or_default(),
    }
}

pub(super) fn status_of(node: &Node, key: &str, endpoint: &str) -> u16 {
    call(node, Some(key), endpoint, &Value::Null).status
}

pub(super) fn login(node: &Node, name: &str, password: &str) -> Response {
    let request = json!({"name": name, "password": password});
    call(node, None, "POST /login", &request)
}

fn create_key(core: &Node, role: &str) -> NewApiKey {
    let output = core.cli(&format!("api-key create --role {role} --name test --json"));
    serde_json::from_str(output.expect_quiet_success()).unwrap()
}

/// Runs a command on the node's socket, unless `line` has `--admin`.
fn cli_with(node: &Node, key: &str, line: &str, stdin: &str) -> CommandOutput {
    let mut command = quorate(&words(line));
    command.arg("--dir").arg(&node.dir);
    command.env("QUORATE_API_KEY", key);
    run_to_exit(command, stdin)
}

pub(super) fn add_alice(core: &Node) {
    let line = "operator add alice --role viewer --password-stdin";
    cli_with(core, "", line, PASSWORD).expect_quiet_success();
}

pub(super) fn audit_log(core: &Node) -> AuditPage {
    serde_json::from_str(core.cli("audit list --json").expect_success()).unwrap()
}

#[test]
fn only_an_admin_key_creates_a_core_token_over_http() {
    let dir = tempfile::tempdir().unwrap();
    let core = Node::start_standalone(dir.path(), "core1");
    let viewer = create_key(&core, "viewer");
    let admin = create_key(&core, "admin");
    let request = json!({"role": "core", "ttl_s": 60});
    let create = |key| call(&core, key, "POST /tokens", &request);

    let anonymous = create(None);
    assert_eq!(anonymous.status, 401);
    assert_contains(&anonymous.head, "www-authenticate: bearer");
    let guessed = format!("qk_{}_{}", admin.id, "0".repeat(64));
    assert_eq!(create(Some(&guessed)).status, 401);
    assert_eq!(create(Some(viewer.key.expose())).status, 403);
    assert!(core.token_ids().unwrap().is_empty());
    assert_eq!(create(Some(admin.key.expose())).status, 201);

    let keys = call(
        &core,
        Some(viewer.key.expose()),
        "GET /api-keys",
        &Value::Null,
    );
    let visible = format!("{} {:?} {}", keys.body, audit_log(&core), core.full_log());
    assert_contains(&visible, &admin.id);
    assert!(!visible.contains(admin.key.expose()));
}

#[test]
fn load_balancer_probes_need_neither_key_nor_host() {
    let dir = tempfile::tempdir().unwrap();
    let core = Node::start_standalone(dir.path(), "core1");
    core.wait_for_http("/readyz", &["200 OK"]);
    for request in [
        "GET /readyz HTTP/1.0\r\n\r\n",
        "OPTIONS /readyz HTTP/1.0\r\n\r\n",
        "HEAD /livez HTTP/1.0\r\n\r\n",
        "GET /metrics HTTP/1.1\r\nHost: 10.0.0.1\r\nConnection: close\r\n\r\n",
    ] {
        assert_contains(&core.http_exchange(request).unwrap(), "200 OK");
    }
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn replicant_forwards_changes_only_with_a_key() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 2, 1);
    let core = &cluster.cores[0];
    let replicant = &cluster.replicants[0];
    let viewer = create_key(core, "viewer");
    let admin = create_key(core, "admin");
    for line in ["api-key create --role admin", "token create --role core"] {
        let run = |key| cli_with(replicant, key, line, "");
        assert_refused(
            &run(""),
            EXIT_NOT_ALLOWED,
            &["replicant"],
            "QUORATE_API_KEY",
        );
        assert_refused(&run("qk_1_2"), EXIT_NOT_ALLOWED, &["invalid"], "");
        assert_refused(&run(viewer.key.expose()), EXIT_NOT_ALLOWED, &["viewer"], "");
        run(admin.key.expose()).expect_success();
    }
    replicant.cli("audit list").expect_failure(EXIT_NOT_ALLOWED);
    for line in ["cluster history", "token list"] {
        replicant.cli(line).expect_success();
    }
    let key = admin.key.expose();
    cli_with(replicant, key, "ban add client:a", "").expect_success();
    assert_eq!(status_of(replicant, key, "DELETE /bans/client:a"), 204);
    assert_eq!(status_of(replicant, key, "DELETE /clients/unknown"), 404);

    let actor = format!("key:{} (test)", admin.id);
    let expected = [
        ("ban.remove", actor.as_str(), Some("127.0.0.1")),
        ("ban.add", actor.as_str(), None),
        ("token.create", actor.as_str(), None),
        ("api-key.create", actor.as_str(), None),
    ];
    let log = audit_log(&cluster.cores[1]).entries;
    for (entry, expected) in log[..4].iter().zip(expected) {
        let address = entry.address.as_deref();
        assert_eq!(
            (entry.action.as_str(), entry.actor.as_str(), address),
            expected
        );
        assert_eq!(entry.node, replicant.name);
    }
    assert!(
        log.iter().any(|entry| entry.action == "node.join"),
        "{log:?}"
    );

    // An upload of several chunks reaches the core intact: it finds the invalid last line.
    let lines = "x\n".repeat(400_000);
    let head = format!(
        "POST /api/v1/none/import HTTP/1.0\r\nAuthorization: Bearer {key}\r\n\
         Content-Type: text/plain\r\nContent-Length: {}\r\n\r\n",
        lines.len() + 1
    );
    // The declared length ends within the two bytes of the last character.
    let response = replicant.http_exchange(&format!("{head}{lines}é")).unwrap();
    assert_contains(&response, "line 400001: invalid UTF-8");

    // A schema may be larger than other bodies: it is the core that rejects this one.
    let schema = format!(
        r#"{{"name":"s","descriptor_set":"{}"}}"#,
        "A".repeat(100_000)
    );
    let head = format!(
        "POST /api/v1/schemas HTTP/1.0\r\nAuthorization: Bearer {key}\r\n\
         Content-Type: application/json\r\nContent-Length: {}\r\n\r\n",
        schema.len()
    );
    let response = replicant.http_exchange(&format!("{head}{schema}")).unwrap();
    assert_contains(&response, "descriptor");

    let nodes = [core, &cluster.cores[1], replicant];
    let key = viewer.key.expose();
    assert_eq!(
        nodes.map(|node| status_of(node, key, "GET /bans")),
        [200; 3]
    );
    core.cli(&format!("api-key revoke {}", viewer.id))
        .expect_success();
    assert_eq!(
        nodes.map(|node| status_of(node, key, "GET /bans")),
        [401; 3]
    );
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn replicant_socket_changes_data_only_with_an_admin_key() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 1);
    let core = &cluster.cores[0];
    let replicant = &cluster.replicants[0];
    let viewer = create_key(core, "viewer");
    let admin = create_key(core, "admin");
    let assert_audited = |action: &str, target: &str| {
        let entry = audit_log(core).entries.remove(0);
        assert_eq!(entry.action, action);
        assert_eq!(entry.target, target);
        assert_contains(&entry.actor, &admin.id);
    };

    let request = PublishRequest {
        topic: "plant/a".to_owned(),
        payload: "warm".to_owned(),
        qos: 1,
        retain: true,
        ..PublishRequest::default()
    };
    let socket = replicant.admin_client();
    let refused = block_on_timeout(WAIT_TIMEOUT, socket.publish(&request)).unwrap();
    let problem = Problem::from(refused.unwrap_err());
    assert_eq!(problem.code, Code::Unauthenticated);
    let socket = socket.with_api_key(admin.key.clone());
    let published = block_on_timeout(WAIT_TIMEOUT, socket.publish(&request)).unwrap();
    published.unwrap();
    assert_audited("message.publish", "plant/a: QoS 1, retained, 4 bytes");

    let _client = connect_v5(cluster.address(0), "meter");
    for (line, action, target) in [
        ("retained delete # --yes", "retained.delete", "#"),
        ("session drop meter", "session.drop", "meter"),
        ("ban add client:a", "ban.add", "client:a"),
        ("ban remove client:a", "ban.remove", "client:a"),
    ] {
        let refused = replicant.cli(line);
        assert_refused(&refused, EXIT_NOT_ALLOWED, &["key"], "QUORATE_API_KEY");
        cli_with(replicant, admin.key.expose(), line, "").expect_success();
        assert_audited(action, target);
    }

    let file = dir.path().join("acl");
    fs::write(&file, "user bob\ntopic read a/b\n").unwrap();
    let import = format!("acl import --format mosquitto {}", file.display());
    for (line, action, list) in [
        ("user add bob --password-stdin", "user.add", "user list"),
        (import.as_str(), "acl.import", "acl list"),
    ] {
        let run = |key| cli_with(replicant, key, line, PASSWORD);
        run("").expect_failure(EXIT_NOT_ALLOWED);
        run(viewer.key.expose()).expect_failure(EXIT_NOT_ALLOWED);
        run(admin.key.expose()).expect_success();
        assert_contains(replicant.cli(list).expect_success(), "bob");
        let log = audit_log(core).entries;
        assert_eq!(log[0].action, action);
        assert_eq!(log[0].node, replicant.name);
    }
}

#[test]
fn replicant_without_a_lease_serves_only_diagnostics() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 1, 1);
    let viewer = create_key(&cluster.cores[0], "viewer");
    cluster.cores[0].kill();
    let status = |endpoint| status_of(&cluster.replicants[0], viewer.key.expose(), endpoint);
    wait_for_value("the status of a read", 503, || status("GET /bans"));
    for endpoint in ["GET /retained", "GET /config", "POST /publish"] {
        assert_eq!(status(endpoint), 503, "{endpoint}");
    }
    for endpoint in [
        "GET /whoami",
        "GET /cluster/status",
        "GET /cluster/topology",
        "GET /cluster/alarms",
    ] {
        assert_eq!(status(endpoint), 200, "{endpoint}");
    }
}

#[test]
fn replicant_that_missed_a_revocation_refuses_the_key() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 1);
    let core = &cluster.cores[0];
    let replicant = &cluster.replicants[0];
    let viewer = create_key(core, "viewer");
    let status = || status_of(replicant, viewer.key.expose(), "GET /retained");
    assert_eq!(status(), 200);
    replicant.pause();
    core.cli(&format!("api-key revoke {}", viewer.id))
        .expect_success();
    replicant.resume();
    wait_for_value("the status of a read", 401, || {
        let status = status();
        assert_ne!(status, 200);
        status
    });
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn without_a_quorum_keys_and_logins_read_only_the_health() {
    let dir = tempfile::tempdir().unwrap();
    let mut cluster = Cluster::start(dir.path(), 2, 1);
    let admin = create_key(&cluster.cores[0], "admin").key;
    let line = "operator add root --role admin --password-stdin";
    cli_with(&cluster.cores[0], "", line, PASSWORD).expect_success();
    // A core stores its commit index with the next entry, and needs it to restart with both.
    create_key(&cluster.cores[0], "viewer");
    let wait_for_read = |node: &Node, key: &str, path: &str, expected: (u16, bool)| {
        wait_for_value(&format!("{path} on {}", node.name), expected, || {
            let response = call(node, Some(key), &format!("GET {path}"), &Value::Null);
            let is_stale = response.head.contains("quorate-stale: true");
            (response.status, is_stale)
        });
    };
    let get = |node: &Node, key: &str, path: &str| {
        call(node, Some(key), &format!("GET {path}"), &Value::Null)
    };
    let document = get(&cluster.cores[0], admin.expose(), "/openapi.json").body;
    let paths = document["paths"].as_object().unwrap().iter();
    let reads = paths.filter(|(_, operations)| operations.get("get").is_some());
    let reads = reads.filter_map(|(path, _)| path.strip_prefix("/api/v1"));
    let reads = reads.filter(|path| !HEALTH_PATHS.contains(path));
    let reads = reads.filter(|path| !LOGIN_PATHS.contains(path));
    let closed: Vec<String> = reads.map(|path| path.replace(['{', '}'], "")).collect();
    assert!(closed.iter().any(|path| path == "/retained"));

    cluster.cores[1].kill();
    let nodes = [&cluster.cores[0], &cluster.replicants[0]];
    for node in nodes {
        wait_for_read(node, admin.expose(), "/retained", (503, true));
        for path in &closed {
            let response = get(node, admin.expose(), path);
            assert_eq!(response.body["code"], "no_quorum", "{path}");
        }
        let status = status_of(node, admin.expose(), "DELETE /retained?filter=a");
        assert_eq!(status, 503);
    }
    let session = login(&cluster.replicants[0], "root", PASSWORD).body;
    assert_eq!(session["role"], "viewer");
    let key = session["key"].as_str().unwrap();
    for node in nodes {
        wait_for_read(node, key, "/cluster/topology", (200, true));
        assert_eq!(status_of(node, key, "GET /clients"), 503);
    }

    // Not even the first request after a restart is served with the keys from the disk.
    cluster.cores[0].kill();
    cluster.cores[0].start();
    let core = &cluster.cores[0];
    core.wait_for_http("/livez", &["200 OK"]);
    assert_eq!(status_of(core, admin.expose(), "GET /retained"), 503);
    wait_for_read(core, admin.expose(), "/cluster/alarms", (200, true));
    core.cli("retained list").expect_success();
    let session = wait_until("the core accepts a login", || {
        let response = login(core, "root", PASSWORD);
        ensure(response.status == 200, &response.body)?;
        Ok(response.body)
    });
    let key = session["key"].as_str().unwrap();
    assert_eq!(status_of(core, key, "GET /retained"), 503);

    cluster.cores[1].start();
    for node in [&cluster.cores[0], &cluster.replicants[0]] {
        wait_for_read(node, admin.expose(), "/clients", (200, false));
        assert_eq!(status_of(node, key, "GET /clients"), 401);
    }
}

#[test]
fn console_is_public_but_every_endpoint_needs_a_key() {
    let dir = tempfile::tempdir().unwrap();
    let core = Node::start_standalone(dir.path(), "core1");
    for path in ["/", "/console/app.js"] {
        let response = core.http_get(path).unwrap();
        assert!(response.starts_with("HTTP/1.1 200"), "{response}");
        assert_contains(&response, "content-security-policy: default-src 'none'");
    }
    // Paths are not normalised, so this one is an unknown file of the console.
    let response = core.http_get("/console/../api/v1/clients").unwrap();
    assert!(response.starts_with("HTTP/1.1 404"), "{response}");

    let viewer = create_key(&core, "viewer").key;
    let document = call(
        &core,
        Some(viewer.expose()),
        "GET /openapi.json",
        &Value::Null,
    )
    .body;
    let paths = document["paths"].as_object().unwrap();
    assert!(paths.contains_key("/api/v1/trace"));
    for (path, operations) in paths {
        let Some(path) = path
            .strip_prefix("/api/v1")
            .filter(|path| !LOGIN_PATHS.contains(path))
        else {
            continue;
        };
        for method in operations.as_object().unwrap().keys() {
            let endpoint = format!("{} {path}", method.to_uppercase()).replace(['{', '}'], "");
            let anonymous = call(&core, None, &endpoint, &Value::Null);
            assert_eq!(anonymous.status, 401, "{endpoint}");
            if method != "get" && !["/logout", "/traffic/tree"].contains(&path) {
                let status = status_of(&core, viewer.expose(), &endpoint);
                assert_eq!(status, 403, "{endpoint}");
            }
        }
    }
}

#[test]
fn login_ends_with_logout_new_password_or_removal() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 1);
    let core = &cluster.cores[0];
    let replicant = &cluster.replicants[0];
    let no_password = core.cli("operator add alice --role viewer");
    assert_refused(&no_password, EXIT_USAGE, &["password"], "--password-stdin");
    add_alice(core);
    for line in [
        "operator add bob --role admin --password-stdin",
        "operator passwd alice --password-stdin",
    ] {
        // Eleven characters, but twelve bytes.
        let too_short = cli_with(core, "", line, "élevenchars");
        assert_refused(&too_short, EXIT_USAGE, &["12 characters"], "longer");
    }
    let log_in = |password| {
        let response = login(replicant, "alice", password);
        let key = response.body["key"].as_str().unwrap().to_owned();
        let identity = call(replicant, Some(&key), "GET /whoami", &Value::Null).body;
        assert_eq!(identity["actor"], "operator:alice");
        assert_eq!(status_of(replicant, &key, "DELETE /operators/alice"), 403);
        key
    };
    let assert_ended = |key: &str| assert_eq!(status_of(replicant, key, "GET /whoami"), 401);

    let key = log_in(PASSWORD);
    assert_eq!(status_of(replicant, &key, "POST /logout"), 204);
    assert_ended(&key);

    let key = log_in(PASSWORD);
    let change = "operator passwd alice --password-stdin";
    cli_with(core, "", change, "twelve chars\n").expect_success();
    assert_ended(&key);
    assert_eq!(login(replicant, "alice", PASSWORD).status, 401);

    let key = log_in("twelve chars");
    core.cli("operator remove alice").expect_success();
    assert_ended(&key);
    core.cli("operator remove alice").expect_failure(EXIT_USAGE);

    // A viewer cannot push entries out of the audit log.
    let log = audit_log(core).entries;
    assert!(log.iter().all(|entry| entry.actor != "operator:alice"));
}

#[test]
fn core_throttles_failed_logins_from_any_node() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 1);
    let core = &cluster.cores[0];
    let replicant = &cluster.replicants[0];
    add_alice(core);
    let wrong = login(replicant, "alice", "wrong");
    let unknown = login(replicant, "bob", "decoy");
    assert_eq!((wrong.status, &wrong.body), (401, &unknown.body));
    let mut attempts = (0..20).map(|_| login(replicant, "alice", "wrong"));
    let throttled = attempts.find(|response| response.status != 401).unwrap();
    assert_eq!(throttled.status, 429);
    assert_contains(&throttled.head, "retry-after: ");
    // One further attempt may have become available in the meantime.
    login(core, "alice", "wrong");
    assert_eq!(login(core, "alice", PASSWORD).status, 429);
}

#[test]
fn https_is_verified_and_its_certificate_reloaded() {
    let dir = tempfile::tempdir().unwrap();
    let first_ca = TestCa::generate();
    let second_ca = TestCa::generate();
    let [_, cert, key] = first_ca.files();
    let settings = [
        format!("admin.cert={}", cert.display()),
        format!("admin.key={}", key.display()),
        FAST_TIMING.to_owned(),
    ];
    let core = Node::new(dir.path(), "core1").with(settings).started();
    let api_key = create_key(&core, "viewer").key;
    let run = |ca: &TestCa| {
        let port = core.admin_port;
        let ca = ca.file_path("ca.pem");
        let ca = ca.display();
        let line = format!("cluster status --admin https://127.0.0.1:{port} --admin-ca {ca}");
        cli_with(&core, api_key.expose(), &line, "")
    };
    run(&first_ca).expect_success();
    assert_refused(&run(&second_ca), EXIT_UNAVAILABLE, &["TLS"], "--admin-ca");
    assert!(
        !core
            .http_get("/livez")
            .unwrap_or_default()
            .contains("200 OK")
    );

    let [_, new_cert, new_key] = second_ca.files();
    fs::copy(new_cert, cert).unwrap();
    fs::copy(new_key, key).unwrap();
    wait_until("the new certificate is served", || {
        let output = run(&second_ca);
        ensure(output.code == 0, output)
    });
}
