//! Completes the QoS 2 exchanges that wait for the log to release or look up a packet ID.
//!
//! The log may have stored an earlier transmission of a message that this node would refuse, such as
//! the one that has filled a queue. A lookup finds that out. See `docs/design/durable-delivery.md`.

use std::collections::BTreeSet;

use quorate_model::object::ObjectShard;
use quorate_model::retained::QoS;
use quorate_model::state::command::Command;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{Accepted, Input};

use super::{PublishHandler, PublishOrigin};
use crate::internode::message_log::{IdOperation, IdOutcome, IdWaiter};
use crate::internode::proposals::Publisher;
use crate::messaging::persistent::room_for_addressees;
use crate::messaging::retained;
use crate::state::routing::Router;
use crate::state::session::IdHolder;
use crate::util::ids::ConnectionKey;

impl PublishHandler<'_> {
    /// Has the cluster state remember the packet ID of a retained message that its persistent
    /// session may retransmit.
    pub(super) fn deduplicate_retain(
        &mut self,
        command: Command,
        publisher: Option<Publisher>,
    ) -> Command {
        let is_qos2 = |publisher: &Publisher| publisher.ack_token.qos() == QoS::ExactlyOnce;
        let Some(publisher) = publisher.filter(is_qos2) else {
            return command;
        };
        let session = publisher.session.key;
        let packet_id = publisher.ack_token.packet_id();
        // The DUP flag has led to this mark.
        let persistent = self.sessions[session].persistent.as_ref();
        let is_retransmission = persistent.is_some_and(|persistent| {
            persistent.is_marked_unreleased(packet_id, IdHolder::ClusterState)
        });
        match self.append_handler().mark_retained(session, packet_id) {
            Some(id) => {
                let client = self.sessions[session].session.client_id().clone();
                retained::into_once(command, client, id, is_retransmission)
            }
            None => command,
        }
    }

    /// See [`AppendHandler::probe`](crate::messaging::persistent::AppendHandler::probe).
    pub(crate) fn probe(&mut self, connection: ConnectionKey, packet_id: PacketId) {
        self.append_handler().probe(connection, packet_id);
    }

    /// Goes on to release the packet ID in the shards, once the cluster state has.
    pub(crate) fn on_retained_id_released(&mut self, waiter: &IdWaiter, is_released: bool) {
        let IdOperation::Release { refusal } = waiter.operation else {
            panic!("the cluster state only releases packet IDs: {waiter:?}");
        };
        if !is_released {
            return self.on_id_outcome(waiter, IdOutcome::Failed);
        }
        let is_releasing = self.sessions.contains(waiter.session)
            && self
                .append_handler()
                .start_release(waiter.session.key, waiter.ack_token, refusal);
        if !is_releasing {
            self.on_id_outcome(waiter, IdOutcome::Succeeded);
        }
    }

    /// If all these shards have an earlier transmission of the message, it has gone everywhere that
    /// it must go. Empty if shards cannot show that.
    #[cold]
    pub(super) fn shards_proving_acceptance(
        &mut self,
        message: &MessageRef<'_>,
        origin: &PublishOrigin,
        router: &Router,
    ) -> Vec<u8> {
        let may_be_stored =
            origin.has_dup_flag && origin.is_persistent && message.meta.qos == QoS::ExactlyOnce;
        let Some(session) = origin.session.filter(|_| may_be_stored) else {
            return Vec::new();
        };
        if origin.due.is_some() {
            return Vec::from_iter(self.shared.log.number_of(ObjectShard::FIRST));
        }
        if message.meta.retain && !self.appends_only_if_retained() {
            return Vec::new();
        }
        let mut destinations = self
            .forwarder
            .find_destinations(self.shared, router, message);
        let local = (router, self.delivery.router_cache());
        let routes = self.forwarder.routes();
        let room = room_for_addressees(message, destinations.filter_bytes);
        routes.address(self.shared, local, message.topic, room, &mut destinations);
        if destinations.is_unknown || routes.has_unlisted_groups() {
            return Vec::new();
        }
        let objects = routes.objects().to_vec();
        let Some(selection) = self.select_partitions(message, origin, None, &objects) else {
            return Vec::new();
        };
        let partitions = selection.partitions.iter();
        let shards = partitions.map(|partition| self.shared.log.number_of(partition.shard));
        let Some(mut shards) = shards.collect::<Option<BTreeSet<u8>>>() else {
            return Vec::new();
        };
        let ack_token = origin.publisher.map(|publisher| publisher.ack_token);
        let handler = self.append_handler();
        // The selection leaves out the objects in which a probe has found the message.
        let probed = handler.probed(session, ack_token);
        shards.extend(probed.into_iter().map(|(shard, _)| shard));
        if destinations.log_revision.is_some() {
            shards.extend(handler.shard(message.meta.publisher, origin.session, ack_token));
        }
        Vec::from_iter(shards)
    }

    /// A node on 0.3 appends a message even if the outcome of its retain command is unknown.
    fn appends_only_if_retained(&self) -> bool {
        let mut version = 0;
        let control = &self.shared.control;
        control.view(&mut |view| version = view.cluster_version());
        version >= 4
    }

    /// Returns whether the refusal now waits for a lookup in `shards`. One that closes the
    /// connection does not, because the client's later publishes would overtake the message.
    pub(super) fn start_lookup(
        &mut self,
        publisher: &Publisher,
        refusal: ReasonCode,
        shards: &[u8],
    ) -> bool {
        let Some(entry) = self.sessions.resolve(publisher.session) else {
            return false;
        };
        let ack_token = publisher.ack_token;
        if !entry.session.refusal_frees_packet_id(ack_token, refusal) {
            return false;
        }
        self.append_handler()
            .start_lookup(publisher.session.key, ack_token, refusal, shards)
    }

    /// Continues the exchange, unless the outcome in another shard is outstanding.
    pub(super) fn on_id_outcome(&mut self, waiter: &IdWaiter, outcome: IdOutcome) {
        let Some(outcome) = self.appender.join_outcomes(waiter.joint, outcome) else {
            return;
        };
        let IdWaiter {
            session, ack_token, ..
        } = *waiter;
        let is_written = outcome != IdOutcome::Failed;
        match waiter.operation {
            IdOperation::Release { refusal: None } => {
                self.append_handler()
                    .on_release_written(session, ack_token, is_written);
            }
            IdOperation::Release {
                refusal: Some(refusal),
            } => {
                // Unless the ID is free, the client must retransmit the message.
                let reason = if is_written {
                    refusal
                } else {
                    ReasonCode::ServerBusy
                };
                self.send_result(session, Input::PublishResult(ack_token, Err(reason)));
            }
            IdOperation::Lookup { refusal } => {
                let result = match outcome {
                    IdOutcome::Succeeded => Ok(Accepted {
                        has_subscribers: true,
                    }),
                    IdOutcome::NotFound => Err(refusal),
                    IdOutcome::Failed => Err(ReasonCode::ServerBusy),
                };
                self.answer(session, Input::PublishResult(ack_token, result));
            }
        }
    }
}
