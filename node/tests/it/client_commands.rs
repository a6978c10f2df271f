//! Tests the output and admin API requests of `quorate client`, `session`, `route` and `ban`
//! against a fake node.

use quorate_admin::api::ClientPage;
use serde_json::{Value, json};

use crate::support::assertions::{EXIT_USAGE, assert_contains};
use crate::support::scripted_node::ScriptedNode;

fn subscription(filter: &str, stored: bool) -> Value {
    json!({
        "filter": filter, "qos": 1, "no_local": false, "retain_as_published": false,
        "stored": stored,
    })
}

fn sample_client() -> Value {
    json!({
        "id": "meter-7",
        "node": "rep1@127.0.0.1",
        "session": {
            "connected": true, "address": "10.0.0.7:5000", "protocol": "5.0",
            "keepalive_timeout_s": 90, "expiry_s": 0, "queued": 0, "inflight": 1,
            "subscriptions": 2, "filters": ["a/b", "c/#"],
            "subscription_details": [subscription("a/b", false), subscription("c/#", false)],
            "messages": [{"state": "puback", "packet_id": 7, "qos": 1, "topic": "a/b", "size": 4}],
            "listener": "tcp.default", "epoch": 3, "since": "2026-12-24T17:00:00Z",
        },
    })
}

#[test]
fn client_list_prints_table_or_json() {
    let node = ScriptedNode::start();
    let clients = json!({"clients": [sample_client()], "total": 7, "next": "it's next"});
    node.respond("GET /clients", clients);
    let output = node.cli("client list --limit 1");
    let expected = "\
CLIENT   NODE            STATE      ADDRESS        USER  MQTT  SUBSCRIPTIONS  QUEUED
meter-7  rep1@127.0.0.1  connected  10.0.0.7:5000  -     5.0               2       0
";
    assert_eq!(output.expect_success(), expected);
    // The pagination hint quotes the client ID, so that it can be pasted into a shell.
    let next_page_hint = r"repeat the command with --from 'it'\''s next'";
    assert_contains(&output.stderr, "7 in total");
    assert_contains(&output.stderr, next_page_hint);
    let json = node.cli("client list --json");
    let page: ClientPage = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!((page.clients.len(), page.total), (1, 7));
    let next_page_args = ["client", "list", "--from", "a b/ü&c=d"];
    assert_eq!(node.run_cli(&next_page_args).code, 0);
    let requests = node.requests();
    assert_eq!(
        requests.last().unwrap(),
        "GET /clients?limit=100&from=a%20b%2F%C3%BC%26c%3Dd"
    );
}

#[test]
fn search_lists_matches_and_says_what_may_be_missing() {
    let node = ScriptedNode::start();
    let matches = json!([{"kind": "topic", "name": "a/b", "tenant": null}]);
    let results = json!({"matches": matches, "incomplete": ["topic"], "unavailable": ["client"]});
    node.respond("GET /search", results);
    let output = node.cli("search a/");
    assert_eq!(output.expect_success(), "KIND   NAME\ntopic  a/b\n");
    assert_contains(&output.stderr, "more topics may match");
    assert_contains(&output.stderr, "the clients could not be searched");
    assert_eq!(node.requests()[0], "GET /search?search=a%2F");
}

#[test]
fn client_show_prints_all_details() {
    let node = ScriptedNode::start();
    let endpoint = "GET /clients/a%2Fb%3Fc%23d%20%252F";
    node.respond(endpoint, sample_client());
    let output = node.run_cli(&["client", "show", "a/b?c#d %2F"]);
    let expected = "\
client         meter-7
node           rep1@127.0.0.1
state          connected
address        10.0.0.7:5000
user           -
MQTT           5.0
session expiry on disconnect
queued         0
unacknowledged 1
subscriptions  2
               a/b (QoS 1)
               c/# (QoS 1)
listener       tcp.default
idle timeout   90s
epoch          3
since          2026-12-24T17:00:00Z

MESSAGE          ID  QOS  BYTES  TOPIC
awaiting PUBACK   7    1      4  a/b
";
    assert_eq!(output.expect_success(), expected);
    assert_eq!(node.requests()[0], endpoint);
}

/// A session's lag counts all stored messages after its read position, and its backlog only those
/// that match its subscriptions.
#[test]
fn session_list_show_and_drop() {
    let node = ScriptedNode::start();
    let session = json!({
        "client": "meter-7", "expires": "2026-12-24T18:00:00Z", "lag": 12_345,
        "backlog": {"messages": 12, "bytes": 3_400, "complete": true},
        "subscriptions": 1, "filters": ["a/b"],
        "subscription_details": [subscription("a/b", true)],
    });
    let page = json!({"sessions": [session], "total": 3, "next": "next"});
    node.respond("GET /sessions", &page);
    node.respond("GET /sessions/backlog", &page);
    let show = "GET /sessions/by-client/meter%2F7";
    node.respond(show, session);
    let expected = "\
CLIENT   NODE     EXPIRES               SUBSCRIPTIONS  BACKLOG    LAG
meter-7  offline  2026-12-24T18:00:00Z              1       12  12345
";
    for line in ["session list", "session list --by-backlog --limit 5"] {
        let output = node.cli(line);
        assert_eq!(output.expect_success(), expected);
        assert_contains(&output.stderr, "3 in total");
    }
    let expected = "\
client         meter-7
node           - (offline)
expires        2026-12-24T18:00:00Z
backlog        12 messages, 3400 bytes
lag            12345 messages in the log
subscriptions  1
               a/b (QoS 1, stored)
";
    let output = node.cli("session show meter/7");
    assert_eq!(output.expect_success(), expected);
    assert_eq!(node.cli("session drop meter/7").code, 0);
    let expected = [
        "GET /sessions?limit=100",
        "GET /sessions/backlog?limit=5",
        show,
        "GET /disconnects?limit=1&client=meter%2F7",
        "DELETE /session?client=meter%2F7",
    ];
    assert_eq!(node.requests(), expected);
}

#[test]
fn route_list_and_match_print_filters_and_nodes() {
    let node = ScriptedNode::start();
    let route = json!({"filter": "a/#", "nodes": ["rep1@127.0.0.1", "rep2@127.0.0.1"]});
    let page = json!({"routes": [route], "total": 1});
    node.respond("GET /routes", &page);
    node.respond("GET /routes/match", &page);
    let expected = "\
FILTER  NODES
a/#     rep1@127.0.0.1, rep2@127.0.0.1
";
    for args in [&["route", "list"][..], &["route", "match", "a/b c"]] {
        assert_eq!(node.run_cli(args).expect_quiet_success(), expected);
    }
    assert_eq!(
        node.requests()[1],
        "GET /routes/match?limit=100&topic=a%2Fb%20c"
    );
}

#[test]
fn kick_and_ban_commands_call_the_api() {
    let node = ScriptedNode::start();
    let bans = json!({"bans": [{"subject": "user:mallory", "reason": "too loud"}], "total": 1});
    node.respond("GET /bans", bans);
    node.respond("POST /client/kick", json!({"was_connected": true}));
    for (line, expected) in [
        ("client kick meter/7", "disconnected meter/7"),
        (
            "ban add user:mallory --for 2h --reason x",
            "banned on all nodes",
        ),
        ("ban remove user:mallory", "removed the ban on user:mallory"),
        ("ban list", "user:mallory  -      too loud"),
    ] {
        assert_contains(node.cli(line).expect_success(), expected);
    }
    assert_eq!(
        node.changes(),
        [
            "POST /client/kick?id=meter%2F7 {}",
            r#"POST /bans {"subject":"user:mallory","reason":"x","ttl_s":7200}"#,
            "DELETE /bans?subject=user%3Amallory"
        ]
    );
    assert_eq!(node.cli("client list --limit 0").code, EXIT_USAGE);
}
