//! What a persistent session may receive, as far as the cluster state tells. That has the name of
//! its user, but neither its token nor its address.

use std::net::Ipv4Addr;

use quorate_admin::api::Problem;
use quorate_model::access::{Client, Coverage, Method, Policy, Principal, UserName};
use quorate_model::ids::TenantId;
use quorate_model::retained::QoS;
use quorate_model::session::Subscription;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::hold::LoginRights;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::state::{ClusterState, SessionsSnapshot};
use quorate_model::topic::filter::TopicFilter;

use crate::admin::access::blocking;
use crate::admin::local_node::LocalNode;

pub(in crate::admin) struct StoredRights<'a> {
    policy: &'a Policy,
    id: &'a ClientId,
    principal: Option<Principal>,
}

impl<'a> StoredRights<'a> {
    pub(in crate::admin) fn new(
        policy: &'a Policy,
        id: &'a ClientId,
        user: Option<&UserName>,
    ) -> Self {
        let principal = user.map(|name| Principal {
            name: name.clone(),
            method: match policy.user(name) {
                Some(stored) => Method::Password(stored.password.clone()),
                None => Method::Certificate,
            },
        });
        Self {
            policy,
            id,
            principal,
        }
    }

    fn client(&self) -> Client<'_> {
        Client {
            principal: self.principal.as_ref(),
            id: self.id.as_str(),
            address: Ipv4Addr::UNSPECIFIED.into(),
        }
    }

    /// Whether these are the rights of the session's latest login, although they ignore its token
    /// and its address. A login from before cluster version 4 has no fingerprint, and is taken to
    /// have had no grant.
    pub(in crate::admin) fn are_those_of(&self, login: LoginRights) -> bool {
        self.policy.login_fingerprint(self.client()) == login.fingerprint
    }

    pub(in crate::admin) fn subscribe(&self, filter: &TopicFilter, qos: QoS) -> Coverage {
        let client = self.client();
        let permissions = self.policy.permissions(client);
        permissions.subscribe(client, filter, qos).coverage
    }

    pub(in crate::admin) fn receives_all(&self, topics: &TopicFilter, qos: QoS) -> bool {
        let client = self.client();
        let permissions = self.policy.permissions(client);
        let decision = permissions.receive(client, topics.as_str(), None, qos);
        decision.coverage == Coverage::All
    }

    /// False for a subscription whose filter has always been wider than the client's rights.
    fn has_lost_part_of(&self, subscription: &Subscription, login: LoginRights) -> bool {
        let Subscription { filter, since, .. } = subscription;
        let qos = subscription.params.qos;
        if self.receives_all(filter, qos) {
            return false;
        }
        *since < login.since
            || self
                .policy
                .is_still_revoked(*since, self.client(), filter, qos)
    }
}

/// Serves `Query::HasLostRight`.
pub(in crate::admin) async fn has_lost_right(
    node: &LocalNode,
    tenant: TenantId,
    client: &str,
) -> Result<Option<bool>, Problem> {
    let client = ClientId::in_tenant(tenant, client).map_err(Problem::usage)?;
    let copy = |state: &ClusterState| (state.view().policy().clone(), state.sessions_snapshot());
    let (policy, sessions) = node.read_clients(copy)?;
    blocking(move || Ok(find_lost_right(&policy, &sessions, &client))).await
}

fn find_lost_right(
    policy: &Policy,
    sessions: &SessionsSnapshot,
    client: &ClientId,
) -> Option<bool> {
    let report = sessions.report(&ReaderId::Session(client.clone()), &[], usize::MAX);
    let Some((report, withholding)) = report.zip(sessions.withholding_of(client)) else {
        return Some(false);
    };
    let login = withholding.login;
    let rights = StoredRights::new(policy, client, report.user.as_ref());
    if !rights.are_those_of(login) {
        let mut holds = withholding.holds.iter();
        return holds.any(|hold| hold.denied_by.is_some()).then_some(true);
    }
    let mut logged = report.filters.iter().filter(|entry| entry.is_logged());
    Some(logged.any(|subscription| rights.has_lost_part_of(subscription, login)))
}
