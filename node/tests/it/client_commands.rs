//! Tests the output and admin API requests of `quorate client`, `session`, `route` and `ban`
//! against a fake node.

use quorate_admin::api::ClientPage;
use serde_json::{Value, json};

use crate::common::ScriptedServer;

fn sample_client() -> Value {
    json!({
        "id": "meter-7",
        "node": "rep1@127.0.0.1",
        "session": {
            "connected": true, "address": "10.0.0.7:5000", "protocol": "5.0",
            "keepalive_timeout_s": 90, "expiry_s": 0, "queued": 0, "inflight": 1,
            "subscriptions": 2, "filters": ["a/b", "c/#"],
        },
    })
}

#[tokio::test]
async fn client_list_prints_table_or_json() {
    let server = ScriptedServer::start().await;
    let clients = json!({"clients": [sample_client()], "total": 7, "next": "it's next"});
    server.node.respond("GET /clients", clients);
    let output = server.run(&["client", "list", "--limit", "1"]).await;
    let expected = "\
CLIENT   NODE            STATE      ADDRESS        USER  MQTT  SUBSCRIPTIONS  QUEUED
meter-7  rep1@127.0.0.1  connected  10.0.0.7:5000  -     5.0               2       0
";
    assert_eq!((output.code, output.stdout.as_str()), (0, expected));
    // The pagination hint quotes the client ID, so that it can be pasted into a shell.
    let next_page_hint = r"repeat the command with --from 'it'\''s next'";
    assert!(output.stderr.contains("7 in total"), "{output:?}");
    assert!(output.stderr.contains(next_page_hint), "{output:?}");
    let json = server.run(&["client", "list", "--json"]).await;
    let page: ClientPage = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!((page.clients.len(), page.total), (1, 7));
    let next_page_args = ["client", "list", "--from", "a b/ü&c=d"];
    assert_eq!(server.run(&next_page_args).await.code, 0);
    let requests = server.node.requests();
    assert_eq!(
        requests.last().unwrap(),
        "GET /clients?limit=100&from=a%20b%2F%C3%BC%26c%3Dd"
    );
    server.stop().await;
}

#[tokio::test]
async fn client_show_prints_all_details() {
    let server = ScriptedServer::start().await;
    let endpoint = "GET /clients/a%2Fb%3Fc%23d%20%252F";
    server.node.respond(endpoint, sample_client());
    let output = server.run(&["client", "show", "a/b?c#d %2F"]).await;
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
               a/b
               c/#
";
    assert_eq!((output.code, output.stdout.as_str()), (0, expected));
    assert_eq!(server.node.requests(), [endpoint]);
    server.stop().await;
}

/// A session's lag counts all stored messages after its read position, and its backlog only those
/// that match its subscriptions. `session drop` makes the same API call as `client kick`, because
/// kicking a client also deletes its session.
#[tokio::test]
async fn session_list_show_and_drop() {
    let server = ScriptedServer::start().await;
    let session = json!({
        "client": "meter-7", "expires": "2026-12-24T18:00:00Z", "lag": 12_345,
        "backlog": {"messages": 12, "bytes": 3_400, "complete": true},
        "subscriptions": 1, "filters": ["a/b"],
    });
    let page = json!({"sessions": [session], "total": 3, "next": "next"});
    server.node.respond("GET /sessions", &page);
    server.node.respond("GET /sessions/backlog", &page);
    let show = "GET /sessions/by-client/meter%2F7";
    server.node.respond(show, session);
    let expected = "\
CLIENT   NODE     EXPIRES               SUBSCRIPTIONS  BACKLOG    LAG
meter-7  offline  2026-12-24T18:00:00Z              1       12  12345
";
    for args in [
        &["session", "list"][..],
        &["session", "list", "--by-backlog", "--limit", "5"],
    ] {
        let output = server.run(args).await;
        assert_eq!((output.code, output.stdout.as_str()), (0, expected));
        assert!(output.stderr.contains("3 in total"), "{output:?}");
    }
    let expected = "\
client         meter-7
node           - (offline)
expires        2026-12-24T18:00:00Z
backlog        12 messages, 3400 bytes
lag            12345 messages in the log
subscriptions  1
               a/b
";
    let output = server.run(&["session", "show", "meter/7"]).await;
    assert_eq!((output.code, output.stdout.as_str()), (0, expected));
    assert_eq!(server.run(&["session", "drop", "meter/7"]).await.code, 0);
    let expected = [
        "GET /sessions?limit=100",
        "GET /sessions/backlog?limit=5",
        show,
        "DELETE /clients/meter%2F7",
    ];
    assert_eq!(server.node.requests(), expected);
    server.stop().await;
}

/// A route is a topic filter together with the nodes that have subscribers for it.
#[tokio::test]
async fn route_list_and_match_print_filters_and_nodes() {
    let server = ScriptedServer::start().await;
    let route = json!({"filter": "a/#", "nodes": ["rep1@127.0.0.1", "rep2@127.0.0.1"]});
    let page = json!({"routes": [route], "total": 1});
    server.node.respond("GET /routes", &page);
    server.node.respond("GET /routes/match", &page);
    let expected = "\
FILTER  NODES
a/#     rep1@127.0.0.1, rep2@127.0.0.1
";
    for args in [&["route", "list"][..], &["route", "match", "a/b c"]] {
        let output = server.run(args).await;
        assert_eq!((output.code, output.stdout.as_str()), (0, expected));
        assert_eq!(output.stderr, "");
    }
    assert_eq!(
        server.node.requests()[1],
        "GET /routes/match?limit=100&topic=a%2Fb%20c"
    );
    server.stop().await;
}

#[tokio::test]
async fn kick_and_ban_commands_call_the_api() {
    let server = ScriptedServer::start().await;
    let bans = json!({"bans": [{"subject": "user:mallory", "reason": "too loud"}], "total": 1});
    server.node.respond("GET /bans", bans);
    let ban = ["ban", "add", "user:mallory", "--for", "2h", "--reason", "x"];
    for (args, expected) in [
        (
            &["client", "kick", "meter/7"][..],
            "requested disconnection of meter/7",
        ),
        (&ban, "banned on all nodes"),
        (
            &["ban", "remove", "user:mallory"],
            "removed the ban on user:mallory",
        ),
        (&["ban", "list"], "user:mallory  -      too loud"),
    ] {
        let output = server.run(args).await;
        assert_eq!(output.code, 0, "{output:?}");
        assert!(output.stdout.contains(expected), "{output:?}");
    }
    assert_eq!(
        server.node.changes(),
        [
            "DELETE /clients/meter%2F7",
            r#"POST /bans {"subject":"user:mallory","reason":"x","ttl_s":7200}"#,
            "DELETE /bans/user%3Amallory"
        ]
    );
    let invalid_limit = server.run(&["client", "list", "--limit", "0"]).await;
    // Exit code 64 is a usage error.
    assert_eq!(invalid_limit.code, 64, "{invalid_limit:?}");
    server.stop().await;
}
