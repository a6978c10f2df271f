//! Calls the admin API handlers of a real node that the cluster tests do not reach, or not with
//! invalid arguments.

use quorate_admin::PageRequest;
use quorate_admin::api::{BanRequest, Code, Problem};

use crate::support::node::Node;
use crate::support::wait::{ensure, wait_until};

#[test]
fn client_calls_reach_their_handlers() {
    let dir = tempfile::tempdir().unwrap();
    let node = Node::start_standalone(dir.path(), "core1");
    let client = node.admin_client();
    let runtime = tokio::runtime::Runtime::new().unwrap();
    wait_until("the node is ready", || {
        let (is_ready, report) = runtime.block_on(client.readiness()).unwrap();
        ensure(is_ready, report)
    });
    runtime.block_on(async {
        assert_eq!(client.history(1).await.unwrap().len(), 1);
        for limit in [0, 1_001] {
            let problem = Problem::from(client.history(limit).await.unwrap_err());
            assert_eq!(problem.code, Code::Usage, "{problem:?}");
        }

        assert_eq!(client.list_sessions_by_backlog(5).await.unwrap().total, 0);
        let problem = Problem::from(client.show_session("a/b?c").await.unwrap_err());
        assert_eq!(problem.error, "no persistent session for client \"a/b?c\"");

        let ban = BanRequest {
            subject: "user:mallory".to_owned(),
            reason: "too loud".to_owned(),
            ttl_s: Some(7_200),
        };
        client.ban(&ban).await.unwrap();
        let page = PageRequest {
            from: None,
            limit: 1,
        };
        let bans = client.list_bans(&page).await.unwrap().bans;
        assert_eq!(
            (&bans[0].subject, &bans[0].reason),
            (&ban.subject, &ban.reason)
        );
        assert!(bans[0].until.is_some());

        let ban = BanRequest {
            subject: "client:x/../../acl/1 +&".to_owned(),
            ..ban
        };
        client.ban(&ban).await.unwrap();
        client.unban(&ban.subject).await.unwrap();
        assert_eq!(client.list_bans(&page).await.unwrap().total, 1);
    });
}
