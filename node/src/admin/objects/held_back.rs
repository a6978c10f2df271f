//! Counts the delayed messages that are held back. The stored messages do not say so: like the
//! broker, this module checks each against the policy.

use std::time::Duration;

use quorate_admin::PageRequest;
use quorate_admin::api::{DelayedCount, Problem};
use quorate_model::access::{Policy, UserName};
use quorate_model::ids::{ObjectId, Offset, TenantId};
use quorate_model::message_log::Record;
use quorate_model::message_log::objects::{
    ListRequest, MessageFilter, ObjectRequest, ObjectResponse, Search, Selection,
};
use quorate_model::state::view::ClusterView;
use tokio::time::timeout;

use super::messages::{self, malformed_response};
use crate::admin::access::local_policy;
use crate::admin::local_node::LocalNode;

/// The change is in force by then, and its response must not wait long for the message log.
const COUNT_TIMEOUT: Duration = Duration::from_secs(3);

/// Whose messages are counted.
#[derive(Clone, Copy)]
pub(in crate::admin) enum Authors<'a> {
    All(TenantId),
    User(&'a UserName),
}

/// The messages that are held back now, but not by `before`.
pub(in crate::admin) async fn since(
    node: &LocalNode,
    before: &Policy,
    authors: Authors<'_>,
) -> Result<Option<DelayedCount>, Problem> {
    Ok(count(node, &local_policy(node)?, Some(before), authors).await)
}

/// The messages that `holding` holds back, and `other` does not. `None` if there are none.
pub(in crate::admin) async fn count(
    node: &LocalNode,
    holding: &Policy,
    other: Option<&Policy>,
    authors: Authors<'_>,
) -> Option<DelayedCount> {
    let (tenant, user) = match authors {
        Authors::All(tenant) => (tenant, None),
        Authors::User(user) => (user.tenant(), Some(user)),
    };
    let mut messages = 0;
    let search = async {
        let mut next = Some(Offset::default());
        while let Some(from) = next {
            let response = messages::read(node, page_request(node, from, user)?).await?;
            let (ObjectResponse::List(page) | ObjectResponse::Find(page)) = response else {
                return Err(malformed_response());
            };
            for message in page.batch.messages() {
                if !tenant.owns(message.topic) {
                    continue;
                }
                let record = Record::decode(message.body).ok_or_else(malformed_response)?;
                let holds = |policy: &Policy| record.hold_reason(message.topic, policy).is_some();
                messages += u64::from(holds(holding) && !other.is_some_and(holds));
                // One message can take thousands of rules.
                tokio::task::yield_now().await;
            }
            next = page.next;
        }
        Ok::<_, Problem>(())
    };
    let complete = matches!(timeout(COUNT_TIMEOUT, Box::pin(search)).await, Ok(Ok(())));
    (messages > 0 || !complete).then_some(DelayedCount { messages, complete })
}

fn page_request(
    node: &LocalNode,
    from: Offset,
    user: Option<&UserName>,
) -> Result<ObjectRequest, Problem> {
    let page = ListRequest {
        object: ObjectId::DELAYED,
        selection: Selection::Waiting,
        from,
        limit: PageRequest::MAX_LIMIT,
    };
    if user.is_none() || node.view(ClusterView::cluster_version)? < 4 {
        return Ok(ObjectRequest::List(page));
    }
    Ok(ObjectRequest::Find(Box::new(Search {
        page,
        end: Offset::MAX,
        filter: MessageFilter {
            principal: user.map(UserName::to_string),
            ..MessageFilter::default()
        },
    })))
}
