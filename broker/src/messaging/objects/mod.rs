//! Serves the subscriptions of connected clients to streams and queues. See
//! `docs/design/streams-and-queues.md`.
//!
//! Such a subscription is stored and listed like a live one, but matches no topic. Whenever the
//! subscription, the connection, the client's rights or an object of its tenant changes, it is
//! *reviewed*, which starts or stops serving it. A client is disconnected if that stops against its
//! will. A stored subscription that cannot be served is *dormant* until it can.
//!
//! - `access`: finds the object of a subscription, and checks the client's rights.
//! - `outlet`: passes a stored message to the session of one subscription.
//! - `reads`: shares the reads of streams between principals.
//! - `streams`: reads streams for their subscribers.
//! - `queues`: consumes queues for their subscribers, and the delayed messages for this node.

mod access;
mod outlet;
mod queues;
mod reads;
mod streams;

use std::collections::{BTreeMap, BTreeSet};
use std::mem;
use std::num::NonZeroU32;

pub(crate) use access::{Denial, Resolved, resolve};
use outlet::{Outlet, OutletId};
pub(crate) use queues::{Congested, DueMessage, QueueHandler, Queues};
use quorate_model::ids::{ObjectId, TenantId};
use quorate_model::message_log::objects::StreamPosition;
use quorate_model::object::Definitions;
use quorate_model::session::event::DisconnectCause;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::reason::ReasonCode;
pub(crate) use streams::{StreamHandler, Streams};

use crate::messaging::delivery::LocalDelivery;
use crate::messaging::persistent::Checkpoints;
use crate::shared::Shared;
use crate::state::connection::Connections;
use crate::state::session::Sessions;
use crate::state::turn::Turn;
use crate::telemetry::incidents::{IncidentKind, Occurrence};
use crate::util::ids::{ConnectionKey, SessionHandle};
use crate::util::{TenantSweeps, handler};

/// The work of reviewing one subscription, in the units of `Turn::add_work`.
const REVIEW_WORK: usize = 8;

/// The connected clients of one reactor that subscribe to objects.
#[derive(Debug, Default)]
pub(crate) struct ObjectSubscribers {
    clients: BTreeMap<SessionNumber, Client>,
    /// The sessions of `clients`, by tenant and slot. One that has ended may be missing.
    by_tenant: BTreeMap<(TenantId, u32), SessionHandle>,
    last_outlet: OutletId,
    /// As of the latest change of the catalog.
    definitions: Definitions,
    /// The tenants to sweep at the next change, because a review has failed for lack of a view.
    unreviewed: BTreeSet<TenantId>,
    sweeps: TenantSweeps,
}

#[derive(Debug)]
struct Client {
    session: SessionHandle,
    tenant: TenantId,
    connection: ConnectionKey,
    /// The subscriptions that are not dormant.
    served: BTreeMap<TopicFilter, (ObjectId, OutletId)>,
}

impl ObjectSubscribers {
    /// Starts a sweep of the subscribers of each tenant whose objects have changed. Locks the view.
    pub(crate) fn on_catalog_changed(&mut self, shared: &Shared) {
        let mut definitions = None;
        shared
            .control
            .view(&mut |view| definitions = Some(view.catalog().definitions()));
        let Some(definitions) = definitions else {
            return;
        };
        let mut tenants = mem::take(&mut self.unreviewed);
        tenants.extend(self.definitions.changed_tenants(&definitions));
        self.definitions = definitions;
        for tenant in tenants {
            self.sweeps.restart(tenant);
        }
    }

    pub(crate) fn is_sweeping(&self) -> bool {
        self.sweeps.is_active()
    }

    pub(crate) fn next_to_sweep(&mut self) -> Option<SessionHandle> {
        let first_from = |tenant: TenantId, slot: u32| {
            let mut sessions = self.by_tenant.range((tenant, slot)..=(tenant, u32::MAX));
            sessions.next().map(|(_, session)| session.key.0)
        };
        // The caller bounds a turn by the work of the reviews.
        self.sweeps.start_turn(u32::MAX);
        let slot = self.sweeps.next_slot(first_from)?;
        self.by_tenant.get(&(self.sweeps.latest(), slot)).copied()
    }

    fn get_or_insert(
        &mut self,
        session: SessionHandle,
        tenant: TenantId,
        connection: ConnectionKey,
    ) -> &Client {
        self.clients.entry(session.number).or_insert_with(|| {
            self.by_tenant.insert((tenant, session.key.0), session);
            Client {
                session,
                tenant,
                connection,
                served: BTreeMap::new(),
            }
        })
    }

    fn remove(&mut self, number: SessionNumber) -> Option<Client> {
        let client = self.clients.remove(&number)?;
        let key = (client.tenant, client.session.key.0);
        // Another session may have taken the slot.
        if self.by_tenant.get(&key) == Some(&client.session) {
            self.by_tenant.remove(&key);
        }
        Some(client)
    }
}

pub(crate) struct ObjectHandler<'a> {
    pub(crate) shared: &'a Shared,
    pub(crate) turn: &'a mut Turn,
    pub(crate) connections: &'a mut Connections,
    pub(crate) sessions: &'a mut Sessions,
    pub(crate) delivery: &'a mut LocalDelivery,
    pub(crate) checkpoints: &'a mut Checkpoints,
    pub(crate) streams: &'a mut Streams,
    pub(crate) queues: &'a mut Queues,
    pub(crate) object_subscribers: &'a mut ObjectSubscribers,
}

impl ObjectHandler<'_> {
    fn stream_handler(&mut self) -> StreamHandler<'_> {
        handler!(self => StreamHandler {
            shared, turn, connections, sessions, delivery, checkpoints, streams
        })
    }

    fn queue_handler(&mut self) -> QueueHandler<'_> {
        handler!(self => QueueHandler { shared, turn, connections, sessions, delivery, queues })
    }

    /// Reviews all of the session's subscriptions. The session may have ended.
    pub(crate) fn review_session(&mut self, session: SessionHandle) {
        if self.connection_of(session).is_none() {
            return;
        }
        let filters = self.sessions[session.key].filters.for_objects();
        for filter in Vec::from_iter(filters.cloned()) {
            self.review(session, &filter, None);
        }
    }

    /// Also stops serving the session's previous connection.
    fn connection_of(&mut self, session: SessionHandle) -> Option<ConnectionKey> {
        let connection = self
            .sessions
            .resolve(session)
            .and_then(|entry| entry.connection);
        let clients = &self.object_subscribers.clients;
        let known = clients.get(&session.number).map(|client| client.connection);
        if known != connection
            && let Some(client) = self.object_subscribers.remove(session.number)
        {
            for (_, outlet) in client.served.into_values() {
                self.stop(outlet);
            }
        }
        connection
    }

    /// `start` is set if a SUBSCRIBE has just chosen a position in that stream.
    pub(crate) fn review(
        &mut self,
        session: SessionHandle,
        filter: &TopicFilter,
        start: Option<(ObjectId, StreamPosition)>,
    ) {
        self.turn.add_work(REVIEW_WORK);
        let Some(connection) = self.connection_of(session) else {
            return;
        };
        // Otherwise an object that this review finds could be deleted again before the next
        // comparison of the definitions, which would then show no change.
        self.object_subscribers.on_catalog_changed(self.shared);
        let tenant = self.sessions[session.key].access.identity().tenant;
        let client = self
            .object_subscribers
            .get_or_insert(session, tenant, connection);
        let addr = self.turn.addr(session.key);
        let subscription = self.shared.router.read().subscription(addr, filter);
        let entry = &self.sessions[session.key];
        let Some(params) = subscription.map(|subscription| subscription.params) else {
            return self.on_unsubscribed(session, filter);
        };
        let served = client.served.get(filter).copied();
        let expected = served.map(|(id, _)| id).or(start.map(|(id, _)| id));
        let resolution = resolve(entry, filter, params.qos, self.shared);
        self.turn.add_work(entry.access.take_work());
        let resolved = match resolution {
            Ok(resolved) if expected.is_none_or(|id| id == resolved.id()) => resolved,
            // The object has been deleted, and another created with its name.
            Ok(_) => return self.disconnect(session, ReasonCode::TopicFilterInvalid),
            Err(Denial::NoView) if start.is_none() => {
                self.object_subscribers.unreviewed.insert(tenant);
                return;
            }
            Err(denial) if expected.is_some() => return self.evict(session, &denial),
            Err(_) => return,
        };
        let mut id = served.map(|(_, outlet)| outlet);
        if let Some(previous) = id.take_if(|_| start.is_some()) {
            self.stop(previous);
        }
        let id = id.unwrap_or_else(|| self.object_subscribers.last_outlet.advance());
        let outlet = Outlet {
            id,
            session,
            connection,
            filter: filter.clone(),
            topic: resolved.delivery_topic(),
            qos: params.qos,
            no_local: params.no_local,
            subscription_id: NonZeroU32::new(params.id),
        };
        let object = resolved.id();
        if self.serve(outlet, resolved, start.map(|(_, position)| position))
            && let Some(client) = self.object_subscribers.clients.get_mut(&session.number)
        {
            client.served.insert(filter.clone(), (object, id));
        }
    }

    /// Starts serving the outlet, or updates its options. Returns false if it stays dormant.
    fn serve(&mut self, outlet: Outlet, resolved: Resolved, start: Option<StreamPosition>) -> bool {
        match resolved {
            Resolved::Stream(stream) => self.stream_handler().set_reader(outlet, stream, start),
            Resolved::Queue(queue) => {
                self.queue_handler().set_member(outlet, queue);
                true
            }
        }
    }

    fn on_unsubscribed(&mut self, session: SessionHandle, filter: &TopicFilter) {
        let clients = &mut self.object_subscribers.clients;
        let client = clients.get_mut(&session.number);
        let served = client.and_then(|client| client.served.remove(filter));
        let has_served = clients
            .get(&session.number)
            .is_some_and(|client| !client.served.is_empty());
        if !has_served && !self.sessions[session.key].filters.has_objects() {
            self.object_subscribers.remove(session.number);
        }
        if let Some((_, outlet)) = served {
            self.stop(outlet);
        }
    }

    fn stop(&mut self, outlet: OutletId) {
        self.streams.remove_reader(outlet);
        self.queue_handler().unsubscribe(outlet);
    }

    /// Keeps the disconnect that follows from counting as a failed attempt in the client's queues.
    pub(crate) fn excuse(&mut self, session: SessionHandle) {
        self.queues.excuse(session.number);
    }

    /// Disconnects the client. Its diagnosis gets the denial, if the reason code would mislead.
    fn evict(&mut self, session: SessionHandle, denial: &Denial) {
        let reason = denial.reason();
        if reason == ReasonCode::TopicFilterInvalid && self.sessions[session.key].session.is_open()
        {
            let kind = IncidentKind::Disconnect(DisconnectCause::ObjectChanged);
            let detail = denial.to_string();
            self.sessions
                .record_incident(session.key, kind, Occurrence::explanation(&detail));
        }
        self.disconnect(session, reason);
    }

    fn disconnect(&mut self, session: SessionHandle, reason: ReasonCode) {
        if !self.sessions[session.key].session.is_open() {
            return;
        }
        if reason == ReasonCode::TopicFilterInvalid {
            self.sessions[session.key].disconnect_cause = Some(DisconnectCause::ObjectChanged);
        }
        self.excuse(session);
        self.sessions
            .disconnect(session.key, reason, self.connections, self.turn);
    }
}
