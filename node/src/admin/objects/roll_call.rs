//! Both ends of the queries with which a sink's worker takes a roll call of the clients.

use quorate_admin::api::Problem;
use quorate_connectors::{
    Attempt, ClientDirectory, ClientEpochs, ClientPage, ConnectedClient, Unavailable,
};
use quorate_model::ids::{NodeId, ObjectId};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::ClusterState;

use crate::admin::access::try_again;
use crate::admin::local_node::LocalNode;
use crate::admin::members::Query;

impl ClientDirectory for LocalNode {
    fn list(&self, from: String) -> Attempt<'_, ClientPage> {
        let query = Query::ConnectedClients { from };
        Box::pin(async move {
            let response = self.members.ask_any_core(&query).await;
            response.map_err(Unavailable::new)
        })
    }

    fn look_up(&self, clients: Vec<String>) -> Attempt<'_, ClientEpochs> {
        let query = Query::ClientEpochs(clients);
        Box::pin(async move {
            let response = self.members.ask_any_core(&query).await;
            response.map_err(Unavailable::new)
        })
    }

    fn repeat_connected(
        &self,
        node: NodeId,
        sink: ObjectId,
        clients: Vec<String>,
    ) -> Attempt<'_, ()> {
        let sink = sink.get();
        let query = Query::RepeatConnected { sink, clients };
        Box::pin(async move {
            let response = self.members.ask(node, &query).await;
            response.map_err(Unavailable::new)
        })
    }
}

/// Serves `Query::ConnectedClients`.
pub(in crate::admin) async fn list(node: &LocalNode, from: &str) -> Result<ClientPage, Problem> {
    let owners = node.read(ClusterState::owners_snapshot).await?;
    let mut page = ClientPage::default();
    let mut bytes = 0;
    for (index, (client, owner)) in owners.connections(from).enumerate() {
        if index == ClientPage::MAX_CLIENTS || bytes >= ClientPage::MAX_BYTES {
            page.next = Some(client.to_string());
            break;
        }
        bytes += client.as_str().len();
        if let Some(owner) = owner {
            page.clients.push(ConnectedClient {
                id: client.to_string(),
                node: owner.node.get(),
                epoch: owner.epoch.revision().get(),
            });
        }
    }
    Ok(page)
}

/// Serves `Query::ClientEpochs`.
pub(in crate::admin) async fn look_up(
    node: &LocalNode,
    clients: Vec<String>,
) -> Result<ClientEpochs, Problem> {
    check_count(&clients)?;
    let copy = |state: &ClusterState| (state.revision(), state.owners_snapshot());
    let (revision, owners) = node.read(copy).await?;
    let epoch = |client: String| {
        let owner = owners.connection(&ClientId::stored(client).ok()?)?;
        Some(owner.epoch.revision().get())
    };
    Ok(ClientEpochs {
        revision: revision.get(),
        epochs: clients.into_iter().map(epoch).collect(),
    })
}

/// Serves `Query::RepeatConnected`.
pub(in crate::admin) async fn repeat_locally(
    node: &LocalNode,
    sink: ObjectId,
    clients: Vec<String>,
) -> Result<(), Problem> {
    check_count(&clients)?;
    let clients = clients.into_iter().flat_map(ClientId::stored).collect();
    let result = node.broker()?.repeat_connected(sink, clients).await;
    result.map_err(|_| try_again("the clients' node is busy, or the sink is full"))
}

fn check_count(clients: &[String]) -> Result<(), Problem> {
    if clients.len() > ClientPage::MAX_CLIENTS {
        return Err(Problem::usage("the query names too many clients"));
    }
    Ok(())
}
