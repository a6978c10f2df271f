//! `quorate client`, `route` and `ban` against a scripted node.

use quorate_admin::api::ClientPage;

use crate::common::Served;

#[tokio::test]
async fn clients_as_a_table_and_as_json() {
    let served = Served::start().await;
    let ended = served.run(&["client", "list", "--limit", "1"]).await;
    let expected = "\
CLIENT   NODE            STATE      ADDRESS        USER  MQTT  SUBSCRIPTIONS  QUEUED
meter-7  rep1@127.0.0.1  connected  10.0.0.7:5000  -     5.0               2       0
";
    assert_eq!((ended.code, ended.stdout.as_str()), (0, expected));
    // Whatever is in a name, the hint can be typed as it stands.
    let next = r"the same with --from 'it'\''s next'";
    assert!(ended.stderr.contains("7 in all"), "{ended:?}");
    assert!(ended.stderr.contains(next), "{ended:?}");
    let json = served.run(&["client", "list", "--json"]).await;
    let page: ClientPage = serde_json::from_str(&json.stdout).unwrap();
    assert_eq!((page.clients.len(), page.total), (1, 7));
    let from = ["client", "list", "--from", "a b/ü&c=d"];
    assert_eq!(served.run(&from).await.code, 0);
    let asked = served.node.calls();
    assert_eq!(
        asked.last().unwrap(),
        "list_clients Some(\"a b/ü&c=d\") 100"
    );
    served.stop().await;
}

#[tokio::test]
async fn one_client_with_all_that_is_known() {
    let served = Served::start().await;
    let ended = served.run(&["client", "show", "a/b?c#d %2F"]).await;
    let expected = "\
client         meter-7
node           rep1@127.0.0.1
state          connected
address        10.0.0.7:5000
user           -
MQTT           5.0
session lasts  as long as its connection
queued         0
unacknowledged 1
subscriptions  2
               a/b
               c/#
";
    assert_eq!((ended.code, ended.stdout.as_str()), (0, expected));
    assert_eq!(served.node.calls(), ["show_client a/b?c#d %2F"]);
    served.stop().await;
}

#[tokio::test]
async fn sessions_and_who_has_the_most_before_him() {
    let served = Served::start().await;
    let expected = "\
CLIENT   NODE  ENDS                  SUBSCRIPTIONS  WAITING  BEHIND
meter-7  away  2026-12-24T18:00:00Z              1       12   12345
";
    for line in [
        &["session", "list"][..],
        &["session", "list", "--neediest", "--limit", "5"],
    ] {
        let ended = served.run(line).await;
        assert_eq!((ended.code, ended.stdout.as_str()), (0, expected));
        assert!(ended.stderr.contains("3 in all"), "{ended:?}");
    }
    let expected = "\
client         meter-7
node           - (it is away)
ends           2026-12-24T18:00:00Z
waiting        12 messages, 3400 bytes
behind         12345 messages of the log
subscriptions  1
               a/b
";
    let ended = served.run(&["session", "show", "meter/7"]).await;
    assert_eq!((ended.code, ended.stdout.as_str()), (0, expected));
    assert_eq!(served.run(&["session", "drop", "meter/7"]).await.code, 0);
    let expected = [
        "list_sessions None 100",
        "neediest_sessions 5",
        "show_session meter/7",
        "kick_client meter/7",
    ];
    assert_eq!(served.node.calls(), expected);
    served.stop().await;
}

#[tokio::test]
async fn routes_and_where_a_message_goes() {
    let served = Served::start().await;
    let expected = "\
FILTER  NODES
a/#     rep1@127.0.0.1, rep2@127.0.0.1
";
    for line in [&["route", "list"][..], &["route", "match", "a/b c"]] {
        let ended = served.run(line).await;
        assert_eq!((ended.code, ended.stdout.as_str()), (0, expected));
        assert_eq!(ended.stderr, "");
    }
    assert_eq!(served.node.calls()[1], "match_routes a/b c None 100");
    served.stop().await;
}

#[tokio::test]
async fn who_is_kept_out() {
    let served = Served::start().await;
    let ban = ["ban", "add", "user:mallory", "--for", "2h", "--reason", "x"];
    for (line, says) in [
        (&["client", "kick", "meter/7"][..], "meter/7 was told"),
        (&ban, "banned on all nodes"),
        (&["ban", "remove", "user:mallory"], "may connect again"),
        (&["ban", "list"], "user:mallory  -      too loud"),
    ] {
        let ended = served.run(line).await;
        assert_eq!(ended.code, 0, "{ended:?}");
        assert!(ended.stdout.contains(says), "{ended:?}");
    }
    assert_eq!(
        served.node.changes(),
        [
            "kick_client meter/7",
            "ban user:mallory Some(7200) x",
            "unban user:mallory"
        ]
    );
    let wrong = served.run(&["client", "list", "--limit", "0"]).await;
    assert_eq!(wrong.code, 64, "{wrong:?}");
    served.stop().await;
}
