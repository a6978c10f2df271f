//! Finds the stream or queue of a subscription, and checks the client's rights to it.
//!
//! A client needs the right to subscribe to `$stream/NAME` or `$queue/NAME`. Each message is then
//! checked like a live one. A queue's consumer must be allowed all of the queue's topics, because it
//! takes its messages from the others.

use quorate_model::access::Coverage;
use quorate_model::ids::{ObjectId, Revision};
use quorate_model::object::{
    DeliveryPolicy, ObjectFilter, ObjectKind, ObjectName, StreamStart, SyntaxError,
};
use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::reason::ReasonCode;
use thiserror::Error;

use crate::shared::Shared;
use crate::state::session::SessionEntry;

#[derive(Debug)]
pub(crate) struct Resolved {
    pub(crate) id: ObjectId,
    /// A revision at which the object exists.
    pub(crate) revision: Revision,
    /// `None` for a stream.
    pub(crate) policy: Option<DeliveryPolicy>,
    pub(crate) start: Option<StreamStart>,
    pub(crate) topics: Option<TopicFilter>,
}

/// Its text is the Reason String of a SUBACK.
#[derive(Debug, Error)]
pub(crate) enum Denial {
    #[error(transparent)]
    Syntax(#[from] SyntaxError),
    #[error("there is no {0} named `{1}`")]
    Unknown(ObjectKind, ObjectName),
    #[error("no ACL rule allows subscribing to `${0}/{1}`")]
    Object(ObjectKind, ObjectName),
    #[error("the client may not subscribe to any of these topics of the stream")]
    StreamTopics,
    #[error("a consumer must be allowed to subscribe to all topics of the queue")]
    QueueTopics,
    #[error("this node has not loaded the cluster state")]
    NoView,
}

impl Denial {
    pub(crate) const fn reason(&self) -> ReasonCode {
        match self {
            Self::Syntax(_) | Self::Unknown(..) => ReasonCode::TopicFilterInvalid,
            Self::Object(..) | Self::StreamTopics | Self::QueueTopics => ReasonCode::NotAuthorized,
            Self::NoView => ReasonCode::UnspecifiedError,
        }
    }
}

/// Locks the view.
pub(crate) fn resolve(
    entry: &SessionEntry,
    filter: &TopicFilter,
    qos: QoS,
    shared: &Shared,
) -> Result<Resolved, Denial> {
    let ObjectFilter {
        kind,
        name,
        start,
        topics,
    } = ObjectFilter::parse(filter.as_str())?;
    let client = entry.session.client_id();
    // This comes first, so that a client without rights cannot find out which names exist.
    if !entry.access.may_subscribe(client, filter, qos) {
        return Err(Denial::Object(kind, name));
    }
    let mut found = None;
    shared.control.view(&mut |view| {
        found = Some((view.catalog().find(kind, &name).cloned(), view.revision()));
    });
    let (object, revision) = found.ok_or(Denial::NoView)?;
    let object = object.ok_or(Denial::Unknown(kind, name))?;
    let coverage = |topics: &TopicFilter| entry.access.coverage(client, topics.as_str(), None, qos);
    let mut captured = object.spec.topics.iter();
    let denial = match (kind, &topics) {
        (ObjectKind::Queue, _) => {
            let is_partial = captured.any(|topics| coverage(topics) != Coverage::All);
            is_partial.then_some(Denial::QueueTopics)
        }
        (_, Some(topics)) => (coverage(topics) == Coverage::None).then_some(Denial::StreamTopics),
        (_, None) => {
            let is_denied = captured.all(|topics| coverage(topics) == Coverage::None);
            is_denied.then_some(Denial::StreamTopics)
        }
    };
    if let Some(denial) = denial {
        return Err(denial);
    }
    Ok(Resolved {
        id: object.id,
        revision,
        policy: object.spec.policy(),
        start,
        topics,
    })
}
