//! Finds the stream or queue of a subscription, and checks the client's rights to it.
//!
//! A client needs the right to subscribe to `$stream/NAME` or `$queue/NAME`. Each message is then
//! checked like a live one. A queue's consumer must be allowed all of the queue's topics, because it
//! takes its messages from the others. For the same reason, its filter must cover them.

use std::num::NonZeroU16;

use quorate_model::access::Coverage;
use quorate_model::ids::{ObjectId, Revision};
use quorate_model::object::{
    DeliveryPolicy, DeliveryTopic, ObjectFilter, ObjectKind, ObjectName, ObjectShard, StreamStart,
    SyntaxError,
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
    Queue(ResolvedQueue),
}

impl Resolved {
    pub(super) const fn id(&self) -> ObjectId {
        match self {
            Self::Stream(stream) => stream.id,
            Self::Queue(queue) => queue.id,
        }
    }

    pub(super) const fn delivery_topic(&self) -> DeliveryTopic {
        match self {
            Self::Stream(stream) => stream.delivery_topic,
            Self::Queue(queue) => queue.delivery_topic,
        }
    }
}

#[derive(Debug)]
pub(crate) struct ResolvedStream {
    pub(crate) id: ObjectId,
    pub(super) shard: ObjectShard,
    pub(crate) start: Option<StreamStart>,
    pub(crate) topics: Option<TopicFilter>,
    delivery_topic: DeliveryTopic,
}

#[derive(Debug)]
pub(crate) struct ResolvedQueue {
    pub(super) id: ObjectId,
    pub(super) policy: DeliveryPolicy,
    pub(super) prefetch: NonZeroU16,
    /// Those that are to be consumed now.
    pub(super) partitions: Vec<(ObjectId, ObjectShard)>,
    /// A revision at which these exist.
    pub(super) revision: Revision,
    pub(super) topics: Option<TopicFilter>,
    pub(super) delivery_topic: DeliveryTopic,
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
    #[error("the filter must cover all topics of the queue; subscribe to `$queue/{0}/#`")]
    NarrowFilter(ObjectName),
    #[error("subscribe to `$queue/{0}`, without a filter, until the upgrade is finalized")]
    NotFinalized(ObjectName),
    #[error("this node has not loaded the cluster state")]
    NoView,
}

impl Denial {
    pub(crate) const fn reason(&self) -> ReasonCode {
        match self {
            Self::Syntax(_) | Self::Unknown(..) | Self::NarrowFilter(_) | Self::NotFinalized(_) => {
                ReasonCode::TopicFilterInvalid
            }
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
        mut topics,
        mut delivery_topic,
    } = ObjectFilter::parse(entry.access.identity().tenant, filter.as_str())?;
    let client = entry.session.client_id();
    // This comes first, so that a client without rights cannot find out which names exist.
    if !entry.access.may_subscribe(client, filter, qos) {
        return Err(Denial::Object(kind, name));
    }
    let mut found = None;
    shared.control.view(&mut |view| {
        found = Some((
            view.catalog().clone(),
            view.revision(),
            view.cluster_version(),
        ));
    });
    let (catalog, revision, cluster_version) = found.ok_or(Denial::NoView)?;
    let Some(object) = catalog.find(kind, &name) else {
        return Err(Denial::Unknown(kind, name));
    };
    // The session could move to a node that does not serve this subscription.
    if kind == ObjectKind::Queue && topics.is_some() && cluster_version < 4 {
        return Err(Denial::NotFinalized(name));
    }
    if delivery_topic == DeliveryTopic::Subscribed {
        // Behind a prefix, `#` matches the topics that start with `$` too.
        topics.take_if(|topics| topics.plain() == "#");
    }
    let spec = &object.spec;
    if spec.original_topics() == Some(true) {
        delivery_topic = DeliveryTopic::Original;
    }
    let id = object.id;
    let coverage = |topics: &TopicFilter| entry.access.coverage(client, topics.as_str(), None, qos);
    let mut captured = spec.topics.iter();
    if let Some((policy, prefetch)) = spec.policy().zip(spec.prefetch()) {
        if captured.any(|topics| coverage(topics) != Coverage::All) {
            return Err(Denial::QueueTopics);
        }
        if let Some(topics) = &topics
            && !spec.topics.iter().all(|captured| topics.covers(captured))
        {
            return Err(Denial::NarrowFilter(name));
        }
        let served = catalog
            .partitions_of(id)
            .filter(|partition| partition.is_served());
        return Ok(Resolved::Queue(ResolvedQueue {
            partitions: served
                .map(|partition| (partition.id(), partition.shard))
                .collect(),
            id,
            policy,
            prefetch,
            revision,
            topics,
            delivery_topic,
        }));
    }
    let is_denied = match &topics {
        Some(topics) => coverage(topics) == Coverage::None,
        None => captured.all(|topics| coverage(topics) == Coverage::None),
    };
    if is_denied {
        return Err(Denial::StreamTopics);
    }
    Ok(Resolved::Stream(ResolvedStream {
        id,
        shard: catalog.shard_of(id).unwrap_or_default(),
        start,
        topics,
        delivery_topic,
    }))
}
