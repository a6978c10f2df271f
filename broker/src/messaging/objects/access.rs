//! Finds the stream or queue of a subscription, and checks the client's rights to it.
//!
//! A client needs the right to subscribe to `$stream/NAME` or `$queue/NAME`. Each message is then
//! checked like a live one. A queue's consumer must be allowed all of the queue's topics, because it
//! takes its messages from the others.

use quorate_model::access::Coverage;
use quorate_model::ids::{ObjectId, Revision};
use quorate_model::object::{
    DeliveryPolicy, Mode, ObjectFilter, ObjectKind, ObjectName, StreamStart, SyntaxError,
};
use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::reason::ReasonCode;
use thiserror::Error;

use crate::shared::Shared;
use crate::state::session::SessionEntry;

#[derive(Debug)]
pub(crate) enum Resolved {
    Stream(ResolvedStream),
    Queue {
        id: ObjectId,
        policy: DeliveryPolicy,
        /// A revision at which the queue exists.
        revision: Revision,
    },
}

impl Resolved {
    pub(super) const fn id(&self) -> ObjectId {
        match self {
            Self::Stream(stream) => stream.id,
            Self::Queue { id, .. } => *id,
        }
    }
}

#[derive(Debug)]
pub(crate) struct ResolvedStream {
    pub(crate) id: ObjectId,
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
    let Some(object) = object else {
        return Err(Denial::Unknown(kind, name));
    };
    let id = object.id;
    let coverage = |topics: &TopicFilter| entry.access.coverage(client, topics.as_str(), None, qos);
    let mut captured = object.spec.topics.iter();
    match object.spec.mode {
        Mode::Queue(policy) => {
            if captured.any(|topics| coverage(topics) != Coverage::All) {
                return Err(Denial::QueueTopics);
            }
            Ok(Resolved::Queue {
                id,
                policy,
                revision,
            })
        }
        Mode::Stream => {
            let is_denied = match &topics {
                Some(topics) => coverage(topics) == Coverage::None,
                None => captured.all(|topics| coverage(topics) == Coverage::None),
            };
            if is_denied {
                return Err(Denial::StreamTopics);
            }
            Ok(Resolved::Stream(ResolvedStream { id, start, topics }))
        }
        // No filter names these kinds.
        Mode::Sink(_) | Mode::Source(_) => Err(Denial::Unknown(kind, name)),
    }
}
