//! Tenants in the admin API: their life cycle, and the keys and operators confined to them.

use quorate_admin::api::NewApiKey;
use serde_json::{Value, json};

use super::admin_api::{PASSWORD, audit_log, call, login, status_of};
use crate::support::assertions::{EXIT_USAGE, assert_contains};
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::wait::wait_for_text;

fn admin_key(core: &Node, tenant: &str) -> NewApiKey {
    let line = format!("api-key create --role admin --json --tenant {tenant}");
    serde_json::from_str(core.cli(&line).expect_success()).unwrap()
}

fn get(node: &Node, key: &str, path: &str) -> Value {
    call(node, Some(key), &format!("GET {path}"), &Value::Null).body
}

#[test]
fn confined_key_manages_only_the_credentials_of_its_tenant() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 1);
    let core = &cluster.cores[0];
    let replicant = &cluster.replicants[0];
    core.cli("tenant create acme").expect_success();
    core.cli("tenant create other").expect_success();
    let operator = admin_key(core, "default");
    let confined = admin_key(core, "acme");
    let key = confined.key.expose();

    for node in [core, replicant] {
        assert_eq!(get(node, key, "/whoami")["tenant"], "acme");
        assert_eq!(get(node, key, "/api-keys").as_array().unwrap().len(), 1);
        assert_eq!(get(node, key, "/tenants/acme")["state"], "active");
        for endpoint in [
            "GET /audit",
            "GET /tokens",
            "HEAD /cluster/status",
            "GET /tenants",
            "GET /tenants/other",
            "GET /tenants/unknown",
            "DELETE /tenants/acme?force=true",
            "GET /api-keys?tenant=default",
            "GET /api-keys?tenant=unknown",
        ] {
            assert_eq!(status_of(node, key, endpoint), 403, "{endpoint}");
        }
        let revoke = format!("DELETE /api-keys/{}", operator.id);
        assert_eq!(status_of(node, key, &revoke), 404);
    }
    let request = json!({"role": "admin"});
    let minted = call(replicant, Some(key), "POST /api-keys", &request);
    assert_eq!(minted.body["tenant"], "acme");
    let entry = audit_log(core).entries.remove(0);
    assert_eq!(entry.actor, format!("tenant:acme/key:{}", confined.id));
    assert!(entry.target.starts_with("acme:"), "{entry:?}");

    let key = operator.key.expose();
    assert_eq!(get(core, key, "/api-keys").as_array().unwrap().len(), 3);
    assert_eq!(status_of(core, key, "GET /api-keys?tenant=unknown"), 404);
    assert_eq!(status_of(core, key, "GET /audit?tenant=acme"), 400);
}

#[test]
fn credentials_end_with_their_tenant() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 0);
    let core = &cluster.cores[0];
    core.cli("tenant create acme").expect_success();
    let confined = admin_key(core, "acme");
    let key = confined.key.expose();
    let alice = json!({"name": "alice", "role": "admin", "password": PASSWORD});
    assert_eq!(call(core, Some(key), "POST /operators", &alice).status, 201);
    assert_eq!(login(core, "alice", PASSWORD).status, 401);
    assert_eq!(login(core, "acme:alice", PASSWORD).body["tenant"], "acme");

    core.cli("tenant suspend acme").expect_success();
    assert_eq!(status_of(core, key, "GET /whoami"), 403);
    assert_eq!(login(core, "acme:alice", PASSWORD).status, 403);
    let operators = core.cli("operator list --tenant acme");
    assert_contains(operators.expect_success(), "alice");
    core.cli("tenant resume acme").expect_success();
    assert_eq!(status_of(core, key, "GET /whoami"), 200);

    core.cli("tenant delete acme").expect_failure(EXIT_USAGE);
    core.cli("tenant delete acme --yes").expect_success();
    core.cli("tenant create acme").expect_failure(EXIT_USAGE);
    core.cli("tenant create other").expect_success();
    core.cli("tenant create acme --yes").expect_success();
    assert_eq!(status_of(core, key, "GET /whoami"), 401);
    assert_eq!(login(core, "acme:alice", PASSWORD).status, 401);
}

#[test]
fn metrics_show_a_tenant_only_to_itself_and_the_operator() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 0);
    let core = &cluster.cores[0];
    for tenant in ["acme", "initech"] {
        core.cli(&format!("tenant create {tenant}"))
            .expect_success();
        let line = format!("queue create {tenant}-jobs --topic jobs --tenant {tenant}");
        core.cli(&line).expect_success();
    }
    let scrape = |key: &str| {
        let request = format!("GET /metrics HTTP/1.0\r\nAuthorization: Bearer {key}\r\n\r\n");
        core.http_exchange(&request).unwrap()
    };
    let operator = admin_key(core, "default");
    let expected = [
        r#"name="acme-jobs",tenant="acme""#,
        r#"quorate_tenant_sessions{tenant="initech"}"#,
        "quorate_scrape_omits_tenants 0",
    ];
    wait_for_text(&expected, || Ok(scrape(operator.key.expose())));

    let own = scrape(admin_key(core, "acme").key.expose());
    assert_contains(&own, "acme-jobs");
    assert!(!own.contains("initech") && !own.contains("quorate_node_info"));
    let anonymous = scrape("invalid");
    assert_contains(&anonymous, "quorate_node_info");
    assert_contains(&anonymous, "quorate_scrape_omits_tenants 1");
    assert!(!anonymous.contains("acme") && !anonymous.contains("initech"));
}

#[test]
fn commands_in_errors_stay_in_the_tenant_of_the_request() {
    let dir = tempfile::tempdir().unwrap();
    let cluster = Cluster::start(dir.path(), 1, 1);
    let core = &cluster.cores[0];
    core.cli("tenant create acme").expect_success();
    let operator = admin_key(core, "default");
    // The replicant forwards the request.
    for node in [core, &cluster.replicants[0]] {
        for (tenant, command) in [
            ("acme", "`quorate --tenant acme queue list`"),
            ("default", "`quorate queue list`"),
        ] {
            let endpoint = format!("DELETE /queues/unknown?tenant={tenant}");
            let response = call(node, Some(operator.key.expose()), &endpoint, &Value::Null);
            assert_contains(response.body["hint"].as_str().unwrap(), command);
        }
    }
}
