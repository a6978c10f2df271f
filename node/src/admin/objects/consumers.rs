//! Finds the consumers that new topics would cut off from their queue.
//!
//! Each serving node checks the sessions that it holds, because their rules may have come with a
//! token. This core checks the other persistent sessions. What cannot be checked counts as a loss.

use quorate_admin::api::{Code, Problem};
use quorate_broker::ConsumerCheck;
use quorate_model::access::{Coverage, Policy};
use quorate_model::ids::TenantId;
use quorate_model::object::{Object, ObjectFilter, ObjectSpec, subscribed_filter};
use quorate_model::session::Subscription;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::reader_id::ReaderId;
use quorate_model::session::report::SubscriptionSelector;
use quorate_model::state::{ClusterState, SessionsSnapshot};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::reserved::QUEUE_PREFIX;
use serde::{Deserialize, Serialize};

use crate::admin::access::blocking;
use crate::admin::discard::Loss;
use crate::admin::local_node::LocalNode;
use crate::admin::members::Query;
use crate::admin::messaging::stored_rights::StoredRights;
use crate::terminal::escape_backquotes;

/// A consumer that may be unable to take a queue's new topics. The names are plain.
#[derive(Serialize, Deserialize)]
pub(in crate::admin) enum UnfitConsumer {
    NarrowFilter { client: String, filter: String },
    Denied { client: String },
    UnknownRights { client: String },
}

impl UnfitConsumer {
    /// For a consumer that is known to be unfit for `topics`.
    fn new(client: &ClientId, filter: &TopicFilter, topics: &[TopicFilter]) -> Self {
        let client = client.plain().to_owned();
        if covers(filter, topics) {
            return Self::Denied { client };
        }
        let filter = subscribed_filter(filter).into_owned();
        Self::NarrowFilter { client, filter }
    }

    fn describe(&self, queue: &str) -> String {
        let quote = |name: &str| escape_backquotes(&format!("{name:?}"));
        match self {
            Self::NarrowFilter { client, filter } => format!(
                "{} does not cover the new topics, so consumers such as {} are \
                 disconnected and refused until they subscribe to `{queue}/#`",
                quote(filter),
                quote(client)
            ),
            Self::Denied { client } => format!(
                "consumers such as {} may not subscribe to all of the new topics, so they \
                 are disconnected and refused until their ACL rules allow that",
                quote(client)
            ),
            Self::UnknownRights { client } => format!(
                "offline consumers such as {} get no more jobs unless their tokens or \
                 addresses give them a right to the new topics, which cannot be checked",
                quote(client)
            ),
        }
    }
}

/// Needs a core.
pub(super) async fn of_new_topics(
    node: &LocalNode,
    queue: &Object,
    new: &ObjectSpec,
) -> Result<Loss, Problem> {
    let old = &queue.spec.topics;
    let is_old = |topics: &TopicFilter| old.iter().any(|captured| captured.covers(topics));
    if new.topics.iter().all(is_old) {
        return Ok(Loss::default());
    }
    let tenant = queue.name.tenant();
    let name = format!("{QUEUE_PREFIX}{}", queue.name.plain());
    let topics = new.topics.iter().map(|topics| topics.plain().into_owned());
    let query = Query::UnfitConsumer {
        queue: name.clone(),
        topics: topics.collect(),
    };
    let query = query.in_tenant(tenant);
    let members = &node.members;
    let responses = members
        .ask_all::<Option<UnfitConsumer>>(members.serving(), |_| query.clone())
        .await;
    let mut found = responses.received.into_iter().find_map(|(_, unfit)| unfit);
    if found.is_none() {
        let selector = SubscriptionSelector::Exactly(parse(tenant, &name)?);
        let change = TopicChange {
            old: old.clone(),
            new: new.topics.clone(),
        };
        found = find_unowned(node, tenant, selector, change).await?;
    }
    let mut loss = Loss::default();
    if let Some(unfit) = found {
        loss.include(Loss::of_service(unfit.describe(&name)));
    }
    if !responses.unreachable.is_empty() {
        let nodes = responses.unreachable.join(", ");
        loss.include(Loss::of_service(format!(
            "the consumers on {nodes} could not be checked, and are disconnected if they cannot \
             take the new topics"
        )));
    }
    Ok(loss)
}

/// Serves `Query::UnfitConsumer`.
pub(in crate::admin) async fn find_local(
    node: &LocalNode,
    tenant: TenantId,
    queue: &str,
    topics: &[String],
) -> Result<Option<UnfitConsumer>, Problem> {
    let queue = SubscriptionSelector::Exactly(parse(tenant, queue)?);
    let topics = topics.iter().map(|plain| parse(tenant, plain));
    let topics = topics.collect::<Result<Vec<_>, _>>()?;
    let check = node.broker()?.check_consumers(queue, topics.clone()).await;
    match check {
        ConsumerCheck::AllFit => Ok(None),
        ConsumerCheck::Unfit(client, filter) => {
            Ok(Some(UnfitConsumer::new(&client, &filter, &topics)))
        }
        ConsumerCheck::TooMany => Err(Problem::new(
            Code::Unavailable,
            "the node has too many consumers to check",
        )),
    }
}

struct TopicChange {
    old: Vec<TopicFilter>,
    new: Vec<TopicFilter>,
}

async fn find_unowned(
    node: &LocalNode,
    tenant: TenantId,
    queue: SubscriptionSelector,
    change: TopicChange,
) -> Result<Option<UnfitConsumer>, Problem> {
    let (policy, sessions, owners) = node.read_clients(|state: &ClusterState| {
        let policy = state.view().policy().clone();
        (policy, state.sessions_snapshot(), state.owners_snapshot())
    })?;
    let scan = blocking(move || {
        let (consumers, _) = sessions.unowned_subscribers(&owners, tenant, &queue, usize::MAX);
        let found = consumers
            .iter()
            .find_map(|(client, subscribed)| change.check(&policy, &sessions, client, subscribed));
        Ok(found)
    });
    scan.await
}

impl TopicChange {
    /// `None` also for a consumer that cannot take the old topics either.
    fn check(
        &self,
        policy: &Policy,
        sessions: &SessionsSnapshot,
        client: &ClientId,
        subscription: &Subscription,
    ) -> Option<UnfitConsumer> {
        let filter = &subscription.filter;
        let qos = subscription.params.qos;
        if !covers(filter, &self.old) {
            return None;
        }
        if !covers(filter, &self.new) {
            return Some(UnfitConsumer::new(client, filter, &self.new));
        }
        let user = sessions.user_of(&ReaderId::Session(client.clone()));
        let rights = StoredRights::new(policy, client, user.as_ref());
        if !rights.are_those_of(sessions.withholding_of(client)?.login) {
            let client = client.plain().to_owned();
            return Some(UnfitConsumer::UnknownRights { client });
        }
        let may_take =
            |topics: &[TopicFilter]| topics.iter().all(|each| rights.receives_all(each, qos));
        let is_served = rights.subscribe(filter, qos) != Coverage::None && may_take(&self.old);
        if is_served && !may_take(&self.new) {
            return Some(UnfitConsumer::new(client, filter, &self.new));
        }
        None
    }
}

fn parse(tenant: TenantId, plain: &str) -> Result<TopicFilter, Problem> {
    TopicFilter::in_tenant(tenant, plain).map_err(Problem::usage)
}

fn covers(subscription: &TopicFilter, topics: &[TopicFilter]) -> bool {
    let parsed = ObjectFilter::parse(subscription.tenant(), subscription.as_str());
    parsed.is_ok_and(|parsed| parsed.covers(topics))
}
