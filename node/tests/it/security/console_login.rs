//! Console login by OpenID Connect. The tests play the browser, against a scripted provider.

use std::thread;
use std::time::{Duration, Instant};

use data_encoding::BASE64URL_NOPAD;
use ring::hmac;
use serde_json::{Value, json};
use tempfile::TempDir;

use super::admin_api::{PASSWORD, Response, add_alice, audit_log, call, login, status_of};
use crate::support::assertions::assert_contains;
use crate::support::cluster::Cluster;
use crate::support::node::Node;
use crate::support::scripted_provider::{
    CLIENT_ID, CLIENT_SECRET, CONSOLE_URL, DISCOVERY, KEYS, ScriptedProvider, SigningKey, TOKEN,
    query_of, signing_input,
};
use crate::support::wait::{ensure, wait_for_value, wait_until};

const ACTOR: &str = "oidc:alice+mqtt@example.com (4711)";

/// Makes a token of claims.
type Forge = fn(&Value) -> String;

/// A cluster that trusts a provider through its cluster-wide configuration.
struct Fixture {
    provider: ScriptedProvider,
    cluster: Cluster,
    dir: TempDir,
}

/// A login that has been started.
struct Started {
    url: String,
    ticket: String,
}

impl Fixture {
    fn start(cores: usize, replicants: usize) -> Self {
        let dir = tempfile::tempdir().unwrap();
        let fixture = Self {
            provider: ScriptedProvider::start(),
            cluster: Cluster::start(dir.path(), cores, replicants),
            dir,
        };
        let info = call(fixture.core(), None, "GET /login/oidc", &Value::Null);
        assert_eq!(info.body, json!({"provider": null}));
        let issuer = fixture.provider.script().issuer.clone();
        fixture.configure(&format!(
            "set admin.oidc.issuer {issuer} admin.oidc.client_id {CLIENT_ID} \
             admin.oidc.client_secret {CLIENT_SECRET} admin.oidc.console_url {CONSOLE_URL} \
             admin.oidc.roles.ops admin admin.oidc.roles.staff viewer"
        ));
        fixture
    }

    fn core(&self) -> &Node {
        &self.cluster.cores[0]
    }

    fn configure(&self, arguments: &str) {
        self.core()
            .cli(&format!("config {arguments}"))
            .expect_success();
    }

    /// The request that finishes `started` with a token that has these changes to Alice's claims.
    /// `null` removes a claim.
    fn callback(&self, started: &Started, changes: &Value) -> Value {
        let mut claims = self.provider.claims(&started.url);
        let fields = claims.as_object_mut().unwrap();
        fields.extend(changes.as_object().unwrap().clone());
        fields.retain(|_, value| !value.is_null());
        let token = self.provider.script().key.sign(&claims);
        started.callback(&self.provider.authorize(&started.url, token))
    }

    fn log_in(&self, node: &Node, changes: &Value) -> Response {
        finish(node, &self.callback(&start(node), changes))
    }

    fn count(&self, result: &str) -> u64 {
        self.core()
            .metric(&format!("quorate_oidc_logins_total{{result=\"{result}\"}}"))
    }
}

impl Started {
    fn callback(&self, code: &str) -> Value {
        json!({"ticket": self.ticket, "state": query_of(&self.url)["state"], "code": code})
    }
}

fn try_start(node: &Node) -> Response {
    call(node, None, "POST /login/oidc/start", &Value::Null)
}

fn start(node: &Node) -> Started {
    let response = try_start(node);
    assert_eq!(response.status, 200, "{}", response.body);
    let text = |name: &str| response.body[name].as_str().unwrap().to_owned();
    Started {
        url: text("url"),
        ticket: text("ticket"),
    }
}

fn finish(node: &Node, callback: &Value) -> Response {
    call(node, None, "POST /login/oidc/finish", callback)
}

#[track_caller]
fn key_of(response: &Response) -> String {
    assert_eq!(response.status, 200, "{}", response.body);
    response.body["key"].as_str().unwrap().to_owned()
}

#[track_caller]
fn assert_fails(response: &Response, status: u16, reason: &str) {
    assert_eq!(response.status, status, "{}", response.body);
    assert_contains(response.body["error"].as_str().unwrap(), reason);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn login_starts_on_one_node_and_finishes_on_another() {
    let fixture = Fixture::start(3, 1);
    let cores = &fixture.cluster.cores;
    let replicant = &fixture.cluster.replicants[0];
    let info = call(replicant, None, "GET /login/oidc", &Value::Null);
    assert_eq!(info.body["provider"]["console_url"], CONSOLE_URL);
    for (first, second) in [
        (&cores[1], &cores[2]),
        (replicant, &cores[1]),
        (&cores[2], replicant),
    ] {
        let callback = fixture.callback(&start(first), &json!({}));
        let key = key_of(&finish(second, &callback));
        let identity = call(first, Some(&key), "GET /whoami", &Value::Null).body;
        assert_eq!(identity["actor"], ACTOR);
        assert_eq!(identity["operator"], "alice+mqtt@example.com");
        assert_eq!(identity["role"], "admin");
        assert!(identity["expires"].is_string());

        let token = json!({"role": "replicant", "ttl_s": 60});
        assert_eq!(call(first, Some(&key), "POST /tokens", &token).status, 201);
        assert_eq!(status_of(second, &key, "POST /logout"), 204);
        assert_eq!(status_of(first, &key, "GET /whoami"), 401);
    }
    let entries = audit_log(&cores[0]).entries;
    let own = entries.iter().filter(|entry| entry.actor == ACTOR);
    let actions = Vec::from_iter(own.map(|entry| entry.action.as_str()));
    assert_eq!(
        actions,
        ["operator.logout", "token.create", "operator.login"].repeat(3)
    );
}

#[test]
fn claims_decide_the_role_at_every_login() {
    let fixture = Fixture::start(1, 0);
    let core = fixture.core();
    let viewer = key_of(&fixture.log_in(core, &json!({"groups": ["staff"]})));
    assert_eq!(status_of(core, &viewer, "GET /tokens"), 200);
    assert_eq!(status_of(core, &viewer, "POST /tokens"), 403);
    for groups in [json!(["sales", "admin"]), json!([]), Value::Null] {
        assert_fails(
            &fixture.log_in(core, &json!({"groups": groups})),
            403,
            "no role",
        );
    }
    core.wait_for_log("sales");

    let admin = fixture.log_in(core, &json!({}));
    let id = admin.body["id"].as_str().unwrap();
    assert_contains(&audit_log(core).entries[0].target, id);
    core.cli(&format!("api-key revoke {id}")).expect_success();
    assert_eq!(status_of(core, &key_of(&admin), "GET /whoami"), 401);

    fixture.configure("unset admin.oidc.roles.ops");
    assert_eq!(fixture.log_in(core, &json!({})).body["role"], "viewer");
    assert_eq!([fixture.count("success"), fixture.count("denied")], [3, 3]);
}

#[test]
fn forged_state_and_stolen_or_reused_code_are_refused() {
    let fixture = Fixture::start(1, 0);
    let core = fixture.core();
    let victim = start(core);
    let attacker = start(core);

    // The attacker makes the victim's browser open the attacker's own callback.
    let mut forged = fixture.callback(&attacker, &json!({}));
    for ticket in [victim.ticket.as_str(), "", "é"] {
        forged["ticket"] = json!(ticket);
        assert_fails(&finish(core, &forged), 401, "did not start");
    }
    assert_eq!(fixture.provider.requests(TOKEN), 0);

    let stolen = fixture.callback(&victim, &json!({}));
    let injected = attacker.callback(stolen["code"].as_str().unwrap());
    assert_fails(&finish(core, &injected), 401, "authorisation code");

    let callback = fixture.callback(&start(core), &json!({}));
    key_of(&finish(core, &callback));
    assert_fails(&finish(core, &callback), 401, "already used");
    assert_eq!([fixture.count("success"), fixture.count("invalid")], [1, 5]);
}

#[test]
fn invalid_id_tokens_are_refused() {
    let fixture = Fixture::start(1, 0);
    let core = fixture.core();
    let other_nonce = query_of(&start(core).url)["nonce"].clone();
    for (changes, reason) in [
        (json!({"iss": "https://evil.example.com"}), "wrong issuer"),
        (json!({"aud": "another"}), "wrong audience"),
        (json!({"aud": [CLIENT_ID, "another"]}), "another client"),
        (json!({"azp": "another"}), "another client"),
        (json!({"nonce": other_nonce}), "wrong nonce"),
        (json!({"nonce": null}), "wrong nonce"),
        (json!({"exp": 1_000_000_000}), "expired"),
        (json!({"exp": null}), "no exp"),
        (json!({"nbf": 9_000_000_000_u64}), "not valid yet"),
        (json!({"sub": null}), "sub"),
    ] {
        assert_fails(&fixture.log_in(core, &changes), 401, reason);
    }

    let unsigned = |claims: &Value| format!("{}.", signing_input(&json!({"alg": "none"}), claims));
    let with_client_secret = |claims: &Value| {
        let signed = signing_input(&json!({"alg": "HS256"}), claims);
        let key = hmac::Key::new(hmac::HMAC_SHA256, CLIENT_SECRET.as_bytes());
        let tag = hmac::sign(&key, signed.as_bytes());
        format!("{signed}.{}", BASE64URL_NOPAD.encode(tag.as_ref()))
    };
    let forgeries: [(Forge, &str); 4] = [
        (unsigned, "wrong signature or algorithm"),
        (with_client_secret, "wrong signature or algorithm"),
        (
            |claims| SigningKey::generate("first").sign(claims),
            "wrong signature",
        ),
        (
            |claims| SigningKey::generate("other").sign(claims),
            "unknown key",
        ),
    ];
    for (forge, reason) in forgeries {
        let started = start(core);
        let token = forge(&fixture.provider.claims(&started.url));
        let code = fixture.provider.authorize(&started.url, token);
        assert_fails(&finish(core, &started.callback(&code)), 401, reason);
    }
    assert_eq!(fixture.count("success"), 0);
}

#[test]
fn metadata_is_cached_until_the_provider_rotates_its_key() {
    let fixture = Fixture::start(1, 0);
    for _ in 0..3 {
        key_of(&fixture.log_in(fixture.core(), &json!({})));
    }
    assert_eq!(
        [DISCOVERY, KEYS].map(|path| fixture.provider.requests(path)),
        [1, 1]
    );
    fixture.provider.script().key = SigningKey::generate("second");
    key_of(&fixture.log_in(fixture.core(), &json!({})));
    assert_eq!(fixture.provider.requests(KEYS), 2);
    // Another key with the same ID.
    fixture.provider.script().key = SigningKey::generate("second");
    key_of(&fixture.log_in(fixture.core(), &json!({})));
    assert_eq!(fixture.provider.requests(KEYS), 3);
}

#[test]
fn client_authenticates_as_the_provider_requires() {
    let fixture = Fixture::start(1, 0);
    let core = fixture.core();
    let log_in = || fixture.log_in(core, &json!({}));
    fixture.provider.script().accepted_method = "client_secret_post";
    assert_fails(&log_in(), 503, "not set up correctly");
    core.wait_for_log("invalid_client");
    fixture.configure("set admin.oidc.client_auth post");
    key_of(&log_in());

    fixture.provider.script().offered_methods = vec!["client_secret_post"];
    fixture.configure("unset admin.oidc.client_auth");
    key_of(&log_in());

    let shown = core.cli("config show --running");
    let visible = format!(
        "{} {:?} {}",
        shown.expect_success(),
        audit_log(core),
        core.full_log()
    );
    assert_contains(&visible, "client_secret");
    assert!(!visible.contains("hunter2"), "{visible}");

    let file = fixture.dir.path().join("oidc.secret");
    std::fs::write(&file, "outdated\n").unwrap();
    fixture.configure(&format!(
        "set admin.oidc.client_secret file://{}",
        file.display()
    ));
    assert_eq!(log_in().status, 503);
    std::fs::write(&file, format!("{CLIENT_SECRET}\n")).unwrap();
    key_of(&log_in());

    fixture.provider.script().accepted_method = "none";
    fixture.configure("unset admin.oidc.client_secret");
    key_of(&log_in());
}

#[test]
fn local_accounts_work_while_the_provider_hangs() {
    let fixture = Fixture::start(1, 1);
    let replicant = &fixture.cluster.replicants[0];
    add_alice(fixture.core());
    let earlier = key_of(&fixture.log_in(replicant, &json!({})));
    let callback = start(replicant).callback("any");
    fixture.provider.script().hangs = true;
    thread::scope(|scope| {
        let stuck = [(); 16].map(|()| scope.spawn(|| finish(replicant, &callback).status));
        wait_until("the callbacks wait for the provider", || {
            let requests = fixture.provider.requests(TOKEN);
            ensure(requests > 8, requests)
        });
        key_of(&login(replicant, "alice", PASSWORD));
        assert_eq!(status_of(replicant, &earlier, "GET /whoami"), 200);
        for thread in stuck {
            let status = thread.join().unwrap();
            assert!([429, 503].contains(&status), "{status}");
        }
    });
    fixture.provider.script().hangs = false;
    key_of(&fixture.log_in(replicant, &json!({})));
}

#[test]
fn flood_of_logins_spares_the_provider_and_local_accounts() {
    let fixture = Fixture::start(1, 0);
    let core = fixture.core();
    add_alice(core);
    let audited = audit_log(core).total;
    let began = Instant::now();
    for _ in 0..300 {
        let status = finish(core, &start(core).callback("guess")).status;
        assert!([401, 429].contains(&status), "{status}");
    }
    let allowed = 20 + began.elapsed().div_duration_f64(Duration::from_millis(500)) as usize;
    assert!(fixture.provider.requests(TOKEN) <= allowed);
    assert_eq!(fixture.provider.requests(DISCOVERY), 1);
    assert!(fixture.count("throttled") > 0);
    assert_eq!(audit_log(core).total, audited);
    key_of(&login(core, "alice", PASSWORD));
    wait_for_value("the status of a login", 200, || {
        fixture.log_in(core, &json!({})).status
    });
}

#[test]
fn failed_discovery_is_not_repeated_for_every_login() {
    let fixture = Fixture::start(1, 0);
    let core = fixture.core();
    let issuer = fixture.provider.script().issuer.clone();
    fixture.provider.script().issuer = String::from("https://evil.example.com");
    let began = Instant::now();
    for _ in 0..50 {
        assert_fails(&try_start(core), 503, "identity provider");
    }
    assert!(fixture.provider.requests(DISCOVERY) as u64 <= 1 + began.elapsed().as_secs() / 5);
    core.wait_for_log("admin.oidc.issuer must equal it");
    fixture.provider.script().issuer = issuer;
    wait_for_value("the status of a start", 200, || try_start(core).status);
}

#[test]
#[ignore = "slow: run by .ci/full slow-processes"]
fn login_through_a_provider_without_a_quorum_reads_only_the_health() {
    let mut fixture = Fixture::start(3, 0);
    fixture.cluster.cores[1].kill();
    fixture.cluster.cores[2].kill();
    let core = fixture.core();
    let key = wait_until("the core admits a viewer", || {
        let response = fixture.log_in(core, &json!({}));
        ensure(response.body["role"] == "viewer", &response.body)?;
        Ok(key_of(&response))
    });
    assert_eq!(status_of(core, &key, "GET /whoami"), 200);
    assert_eq!(status_of(core, &key, "GET /tokens"), 503);
}
