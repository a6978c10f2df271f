//! What operators see of clients, and do with them, on any node.

use quorate_admin::api::BanRequest;
use quorate_admin::{AdminClient, PageRequest};
use quorate_model::retained::QoS;
use quorate_mqtt::packet::{Connect, Packet};
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::version::Version;

use super::fixture::{Tiers, client};
use crate::client::Client;
use crate::support::wait::until;

pub(crate) fn clients_of_all_nodes(tiers: &Tiers) {
    let mut clients: Vec<Client> = (0..3)
        .map(|node| client(tiers.address(node), &format!("op/{node}")))
        .collect();
    clients[1].subscribe_to("op/+/x", QoS::AtLeastOnce);
    clients[2].subscribe_to("op/#", QoS::AtLeastOnce);
    let runtime = tokio::runtime::Runtime::new().unwrap();
    let nodes = [&tiers.cores.nodes[0], &tiers.replicants[0].node];
    for node in nodes {
        let admin = node.client();
        runtime.block_on(look(&admin, tiers));
    }
    let admin = tiers.replicants[1].node.client();
    runtime.block_on(admin.kick_client("op/2")).unwrap();
    clients[2].expect_end(ReasonCode::AdministrativeAction);
    runtime.block_on(ban_and_unban(&admin, tiers, &mut clients));
}

async fn look(admin: &AdminClient, tiers: &Tiers) {
    let name = |replicant: usize| tiers.replicants[replicant].node.name.clone();
    let span = |from: &str, limit| PageRequest {
        from: Some(from.to_owned()),
        limit,
    };
    let page = admin.list_clients(&span("op/", 2)).await.unwrap();
    let shown = page.clients.iter().map(|it| (it.id.as_str(), &it.node));
    let shown: Vec<_> = shown.collect();
    assert_eq!(shown, [("op/0", &name(0)), ("op/1", &name(1))]);
    assert_eq!(page.next.as_deref(), Some("op/2"));
    let session = page.clients[1].session.as_ref().expect("its node answers");
    assert!(session.connected && session.subscriptions == 1, "{page:?}");
    let info = admin.show_client("op/2").await.unwrap();
    assert_eq!(info.session.unwrap().filters, ["op/#"]);
    assert!(admin.show_client("op/").await.is_err());
    let matching = span("op/", 9);
    let page = admin.match_routes("op/a/x", &matching).await.unwrap();
    let routes = page.routes;
    let routes: Vec<_> = routes.into_iter().map(|it| (it.filter, it.nodes)).collect();
    let expected = [("op/#", name(2)), ("op/+/x", name(1))];
    let expected = expected.map(|(filter, node)| (filter.to_owned(), vec![node]));
    assert_eq!(routes, expected);
    let page = admin.list_routes(&span("op/#", 1)).await.unwrap();
    assert_eq!(page.next.as_deref(), Some("op/+/x"));
}

/// It holds on the node that was not asked, and for who is connected there.
async fn ban_and_unban(admin: &AdminClient, tiers: &Tiers, clients: &mut [Client]) {
    let who = "client:op/0".to_owned();
    let ban = BanRequest {
        who: who.clone(),
        reason: "a test".to_owned(),
        ttl_s: None,
    };
    admin.ban(&ban).await.unwrap();
    clients[0].expect_end(ReasonCode::AdministrativeAction);
    let connect = Connect::new(Version::V5, "op/0");
    let mut again = Client::open(tiers.address(2), Version::V5);
    again.send(&Packet::Connect(connect.clone()));
    again.expect_refusal(ReasonCode::Banned);
    admin.unban(&who).await.unwrap();
    assert!(admin.unban(&who).await.is_err());
    until("the ban is lifted everywhere", || {
        let mut client = Client::open(tiers.address(2), Version::V5);
        client.send(&Packet::Connect(connect.clone()));
        match client.receive().packet() {
            Packet::ConnAck(it) if it.reason == ReasonCode::Success => Ok(()),
            other => Err(format!("{other:?}")),
        }
    });
}
