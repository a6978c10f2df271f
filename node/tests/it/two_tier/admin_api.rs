//! Admin API scenario: an operator can list, inspect, kick and ban the clients of the whole cluster
//! through any node.

use quorate_admin::api::{BanRequest, NewApiKey};
use quorate_admin::{AdminClient, PageRequest};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use crate::support::client::{Client, connect_v5};
use crate::support::cluster::Cluster;
use crate::support::wait::wait_for_value;

/// Connects the client `op/N` to replicant N, checks the listings of a core and of a replicant, and
/// then kicks and bans clients through a node that does not serve them. Needs three replicants.
pub(crate) fn manage_clients_from_any_node(cluster: &Cluster) {
    let mut clients: Vec<Client> = (0..3)
        .map(|node| connect_v5(cluster.address(node), &format!("op/{node}")))
        .collect();
    clients[1].subscribe_to("op/+/x", QoS::AtLeastOnce);
    clients[2].subscribe_to("op/#", QoS::AtLeastOnce);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let nodes = [&cluster.cores[0], &cluster.replicants[0]];
    for node in nodes {
        let admin = node.admin_client();
        runtime.block_on(check_listings(&admin, cluster));
    }
    let output = cluster.cores[0].cli("api-key create --role admin --json");
    let created: NewApiKey = serde_json::from_str(output.expect_success()).unwrap();
    let admin = cluster.replicants[1].admin_client();
    let admin = admin.with_api_key(created.key);
    runtime.block_on(admin.kick_client("op/2")).unwrap();
    clients[2].expect_disconnect(ReasonCode::AdministrativeAction);
    runtime.block_on(ban_and_unban(&admin, cluster, &mut clients));
}

/// Checks the paginated listings of clients and routes that `admin` returns.
async fn check_listings(admin: &AdminClient, cluster: &Cluster) {
    let node_name = |replicant: usize| cluster.replicants[replicant].name.clone();
    // `from` is the key to start at; a page's `next` is the `from` of the following page.
    let page_request = |from: &str, limit| PageRequest {
        from: Some(from.to_owned()),
        limit,
    };
    let page = admin.list_clients(&page_request("op/", 2)).await.unwrap();
    let listed = page
        .clients
        .iter()
        .map(|client| (client.id.as_str(), &client.node));
    let listed: Vec<_> = listed.collect();
    assert_eq!(listed, [("op/0", &node_name(0)), ("op/1", &node_name(1))]);
    assert_eq!(page.next.as_deref(), Some("op/2"));
    let session = page.clients[1].session.as_ref().unwrap();
    assert!(session.connected && session.subscriptions == 1, "{page:?}");
    let info = admin.show_client("op/2").await.unwrap();
    assert_eq!(info.session.unwrap().filters, ["op/#"]);
    let checked = admin.diagnose_client("op/2", None).await.unwrap().checked;
    assert!(checked.iter().any(|check| check == "in-flight window"));
    // A prefix of a client ID does not match.
    assert!(admin.show_client("op/").await.is_err());
    let request = page_request("op/", 9);
    let page = admin.match_routes("op/a/x", &request).await.unwrap();
    let routes = page.routes.into_iter();
    let routes: Vec<_> = routes.map(|route| (route.filter, route.nodes)).collect();
    let expected = [("op/#", node_name(2)), ("op/+/x", node_name(1))];
    let expected = expected.map(|(filter, node)| (filter.to_owned(), vec![node]));
    assert_eq!(routes, expected);
    let page = admin.list_routes(&page_request("op/#", 1)).await.unwrap();
    assert_eq!(page.next.as_deref(), Some("op/+/x"));
}

/// A ban made through one node disconnects the client on a second and refuses it on a third.
async fn ban_and_unban(admin: &AdminClient, cluster: &Cluster, clients: &mut [Client]) {
    let subject = "client:op/0".to_owned();
    let ban = BanRequest {
        subject: subject.clone(),
        reason: "a test".to_owned(),
        ttl_s: None,
    };
    admin.ban(&ban).await.unwrap();
    clients[0].expect_disconnect(ReasonCode::AdministrativeAction);
    let connect = Connect::new(Version::V5, "op/0");
    let mut banned_client = Client::open(cluster.address(2), Version::V5);
    banned_client.send(&Packet::Connect(connect.clone()));
    banned_client.expect_refusal(ReasonCode::Banned);
    admin.unban(&subject).await.unwrap();
    // Removing a ban that no longer exists is an error.
    assert!(admin.unban(&subject).await.is_err());
    wait_for_value("the reason code after the ban is lifted", 0, || {
        Client::open(cluster.address(2), Version::V5).try_connect(&connect)
    });
}
