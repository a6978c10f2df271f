//! Validates and handles the packets that a connected client sends, and acknowledges its publishes
//! once the broker reports their result.
//!
//! ```text
//! PUBLISH --> valid --> Output::Publish --> broker --> Input::PublishResult --> PUBACK or PUBREC
//!     `-----> invalid --> DISCONNECT, or an ack with an error code
//! ```
//!
//! Results can arrive in any order, but acks must follow the order of the publishes, so each QoS 1
//! or 2 publish reserves a *slot* in that order, which the session tracks in `acks`. The session's
//! `inbound` and `outbound` hold the state of messages from and to the client, and are allocated on
//! first use.
//!
//! A *persistent* session is stored in the cluster and can resume on another node, so its QoS 2
//! handshakes wait for the cluster. A PUBREL waits for a *checkpoint*, which commits the session's
//! progress. A PUBCOMP waits until the *message log* has released the packet ID. That log is the
//! replicated store of messages for persistent sessions, and deduplicates QoS 2 publishes by ID.

use std::num::NonZeroU16;
use std::sync::Arc;

use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;

use super::ack_order::{Ack, AckSlot};
use super::inbound::{Qos2State, ReleaseOutcome};
use super::outbox::Outbox;
use super::output::{Accepted, AckToken, InboundPublish, Output};
use super::{Context, Phase, Session};
use crate::limits::Limits;
use crate::packet::{Acknowledgement, Auth, Disconnect, Packet, Publish, Subscribe, Unsubscribe};
use crate::packet_id::PacketId;
use crate::reason::ReasonCode;

/// DISCONNECT reason codes that a client must not send.
const SERVER_ONLY_DISCONNECT_CODES: &[ReasonCode] = &[
    ReasonCode::NotAuthorized,
    ReasonCode::ServerBusy,
    ReasonCode::ServerShuttingDown,
    ReasonCode::BadAuthenticationMethod,
    ReasonCode::KeepAliveTimeout,
    ReasonCode::SessionTakenOver,
    ReasonCode::TopicFilterInvalid,
    ReasonCode::RetainNotSupported,
    ReasonCode::QoSNotSupported,
    ReasonCode::UseAnotherServer,
    ReasonCode::ServerMoved,
    ReasonCode::SharedSubscriptionsNotSupported,
    ReasonCode::ConnectionRateExceeded,
    ReasonCode::MaximumConnectTime,
    ReasonCode::SubscriptionIdentifiersNotSupported,
    ReasonCode::WildcardSubscriptionsNotSupported,
];

/// Error codes allowed in a PUBACK or PUBREC.
const PUBLISH_ERROR_CODES: &[ReasonCode] = &[
    ReasonCode::UnspecifiedError,
    ReasonCode::ImplementationSpecificError,
    ReasonCode::NotAuthorized,
    ReasonCode::TopicNameInvalid,
    ReasonCode::PacketIdentifierInUse,
    ReasonCode::QuotaExceeded,
    ReasonCode::PayloadFormatInvalid,
];

/// Reason string for disconnecting a client whose SUBACK or UNSUBACK is too large to send. The
/// client would otherwise wait for the ack indefinitely.
const TOO_MANY_FILTERS_REASON: &str = "too many filters: ack would exceed the Maximum Packet Size";

impl Session {
    pub(super) fn on_packet<'a>(
        &mut self,
        context: Context<'_>,
        packet: Packet<'a>,
        outbox: &mut impl Outbox,
    ) -> Output<'a> {
        // `Attached` means that the client is connected. Ignore packets that arrive after the
        // session has started to close the connection.
        if self.phase != Phase::Attached {
            return Output::Nothing;
        }
        self.record_activity(context.now);
        match packet {
            Packet::Publish(publish) => self.on_publish(context, publish, outbox),
            Packet::PubAck(ack) => {
                if let Some(outbound) = &mut self.outbound {
                    outbound.on_puback(ack.packet_id);
                }
                self.flush(context, outbox)
            }
            Packet::PubRec(ack) => {
                match self.on_pubrec(&ack, outbox) {
                    // The PUBREL waits for a checkpoint. No send quota is freed until then, so
                    // `flush` could not send any more queued messages.
                    true => Output::CheckpointNeeded,
                    false => self.flush(context, outbox),
                }
            }
            Packet::PubComp(ack) => {
                if let Some(outbound) = &mut self.outbound {
                    outbound.on_pubcomp(ack.packet_id);
                }
                self.flush(context, outbox)
            }
            Packet::PubRel(ack) => self.on_pubrel(ack.packet_id, outbox),
            Packet::Subscribe(subscribe) => self.on_subscribe(subscribe, outbox),
            Packet::Unsubscribe(unsubscribe) => self.on_unsubscribe(unsubscribe, outbox),
            Packet::PingReq => {
                outbox.send(&Packet::PingResp);
                Output::Nothing
            }
            Packet::Disconnect(disconnect) => {
                self.on_client_disconnect(context, &disconnect, outbox)
            }
            Packet::Auth(auth) => self.on_auth(auth, outbox),
            Packet::Connect(_) => {
                self.close_with_error(ReasonCode::ProtocolError, "duplicate CONNECT", outbox)
            }
            Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => self
                .close_with_error(
                    ReasonCode::ProtocolError,
                    "packet type not allowed from a client",
                    outbox,
                ),
        }
    }

    fn on_publish<'a>(
        &mut self,
        context: Context<'_>,
        publish: Publish<'a>,
        outbox: &mut impl Outbox,
    ) -> Output<'a> {
        if publish.qos > context.limits.max_qos {
            let reason_string = "QoS exceeds the server's Maximum QoS";
            return self.close_with_error(ReasonCode::QoSNotSupported, reason_string, outbox);
        }
        if publish.retain && !context.limits.retain_available {
            let reason_string = "retained messages are not available";
            return self.close_with_error(ReasonCode::RetainNotSupported, reason_string, outbox);
        }
        if !publish.subscription_ids.is_empty() {
            let reason_string = "client PUBLISH contains a subscription identifier";
            return self.close_with_error(ReasonCode::ProtocolError, reason_string, outbox);
        }
        let topic_alias = publish.topic_alias;
        let mut aliased_topic = None;
        if let Some(alias) = topic_alias {
            if alias.get() > context.limits.topic_alias_maximum {
                let reason_string = "topic alias exceeds the Topic Alias Maximum";
                return self.close_with_error(ReasonCode::TopicAliasInvalid, reason_string, outbox);
            }
            if publish.topic.is_empty() {
                aliased_topic = self.inbound().resolve_alias(alias).cloned();
                if aliased_topic.is_none() {
                    // MQTT 5 section 3.3.4 specifies Protocol Error here, not Topic Alias Invalid.
                    let reason_string = "unknown topic alias";
                    return self.close_with_error(ReasonCode::ProtocolError, reason_string, outbox);
                }
            } else {
                self.inbound().set_alias(alias, publish.topic);
            }
        }
        // A QoS 0 publish has no packet ID and needs no ack.
        let Some(packet_id) = publish.packet_id else {
            return self.emit_publish(publish, aliased_topic, None, false, outbox);
        };
        if self.acks.is_full() {
            let reason_string = "more unacknowledged publishes than packet identifiers";
            return self.close_with_error(
                ReasonCode::ReceiveMaximumExceeded,
                reason_string,
                outbox,
            );
        }
        let mut token = self.ack_token(packet_id, publish.qos);
        // A QoS 2 packet ID that still awaits its PUBREL makes this PUBLISH a retransmission.
        if publish.qos == QoS::ExactlyOnce
            && let Some(inbound) = &mut self.inbound
            && let Some(state) = inbound.check_retransmission(packet_id, &mut self.acks)
        {
            match state {
                // The broker's result for the original will produce the ack.
                Qos2State::Pending => {}
                // The broker has already accepted the original, so only the PUBREC is needed.
                Qos2State::Accepted => {
                    let slot = self.acks.reserve();
                    self.send_ack_in_order(token, slot, ReasonCode::Success, outbox);
                }
                // Subscribers already have the message, but it may not have been stored: either
                // storing failed, or another node delivered it before the session was `Restored`
                // here from a checkpoint. Pass it on as already delivered, so that it is only
                // stored.
                Qos2State::DeliveredNotStored | Qos2State::Restored => {
                    return self.emit_publish(publish, aliased_topic, Some(token), true, outbox);
                }
            }
            return Output::Nothing;
        }
        if self.exceeds_receive_maximum() {
            let reason_string = "unacknowledged publishes exceed the Receive Maximum";
            return self.close_with_error(
                ReasonCode::ReceiveMaximumExceeded,
                reason_string,
                outbox,
            );
        }
        let slot = self.acks.reserve();
        self.unacked_qos1 += u16::from(publish.qos != QoS::ExactlyOnce);
        if let Some(reason) = payload_format_error(&publish) {
            // Reject only this message; the packet is well-formed, so the connection stays open.
            self.send_ack_in_order(token, slot, reason, outbox);
            return Output::Nothing;
        }
        match publish.qos {
            // For QoS 2 the session keeps the slot, because a retransmission after a reconnect gets
            // a new slot but shares the original's result. For QoS 1 the token carries the slot.
            QoS::ExactlyOnce => self.inbound().insert(packet_id, slot),
            QoS::AtMostOnce | QoS::AtLeastOnce => token.slot = Some(slot),
        }
        self.emit_publish(publish, aliased_topic, Some(token), false, outbox)
    }

    /// Creates the token that the broker hands back with its result, to identify the packet to
    /// acknowledge. `connection_seq` increases on every reconnect, and so reveals a result that
    /// belongs to an earlier connection.
    const fn ack_token(&self, packet_id: PacketId, qos: QoS) -> AckToken {
        AckToken {
            packet_id,
            qos,
            connection_seq: self.connection_seq,
            slot: None,
        }
    }

    /// Passes a PUBLISH to the broker, which does not deliver it again if `already_delivered` is
    /// set. `token` is `None` for QoS 0. At that QoS there is no ack to carry an error, so an
    /// invalid payload closes the connection.
    fn emit_publish<'a>(
        &mut self,
        publish: Publish<'a>,
        aliased_topic: Option<Arc<str>>,
        token: Option<AckToken>,
        already_delivered: bool,
        outbox: &mut impl Outbox,
    ) -> Output<'a> {
        if token.is_none() && payload_format_error(&publish).is_some() {
            let reason_string = "payload is declared as UTF-8 but is not valid UTF-8";
            return self.close_with_error(ReasonCode::PayloadFormatInvalid, reason_string, outbox);
        }
        Output::Publish(InboundPublish {
            publish,
            aliased_topic,
            ack_token: token,
            already_delivered,
        })
    }

    /// Whether one more inbound message would exceed the Receive Maximum. MQTT 3 has none, so the
    /// number of packet IDs is the limit.
    fn exceeds_receive_maximum(&self) -> bool {
        let maximum = self.negotiated.receive_maximum.unwrap_or(NonZeroU16::MAX);
        let inbound = self.inbound.as_ref();
        // The QoS 2 messages of this connection that still await their PUBREL.
        let unreleased = inbound.map_or(0, |inbound| inbound.quota_used());
        usize::from(self.unacked_qos1) + unreleased >= usize::from(maximum.get())
    }

    /// Acknowledges a publish according to the broker's result, unless its connection has closed.
    pub(super) fn on_publish_result(
        &mut self,
        token: AckToken,
        result: Result<Accepted, ReasonCode>,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        let slot = match token.qos {
            QoS::ExactlyOnce => {
                let inbound = self.inbound.as_mut();
                inbound.and_then(|inbound| inbound.record_result(token.packet_id, result.is_ok()))
            }
            // Ignore a result for an earlier connection: the client retransmits the PUBLISH, and
            // the retransmission gets a result of its own.
            QoS::AtMostOnce | QoS::AtLeastOnce => token
                .slot
                .filter(|_| token.connection_seq == self.connection_seq),
        };
        let Some(slot) = slot.filter(|_| self.phase == Phase::Attached) else {
            return Output::Nothing;
        };
        let reason = match result {
            Ok(Accepted {
                has_subscribers: true,
            }) => ReasonCode::Success,
            Ok(Accepted {
                has_subscribers: false,
            }) => ReasonCode::NoMatchingSubscribers,
            // MQTT 3 acks cannot carry an error. Acknowledge an unauthorised publish, or the client
            // would retry it forever. For other errors, disconnect so that it retries.
            Err(ReasonCode::NotAuthorized) if !self.negotiated.version.is_v5() => {
                ReasonCode::Success
            }
            Err(reason) if !self.negotiated.version.is_v5() => return self.enter_closing(reason),
            Err(reason) => to_ack_error_code(reason),
        };
        self.send_ack_in_order(token, slot, reason, outbox);
        Output::Nothing
    }

    /// Rejects a publish that reached the current subscribers but could not be stored. For QoS 2,
    /// remembers the delivery so that a retransmission is not delivered twice.
    pub(super) fn on_delivered_not_stored(
        &mut self,
        token: AckToken,
        reason: ReasonCode,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        if token.qos != QoS::ExactlyOnce {
            return self.on_publish_result(token, Err(reason), outbox);
        }
        let inbound = self.inbound.as_mut();
        let slot = inbound.and_then(|inbound| inbound.mark_delivered_not_stored(token.packet_id));
        let Some(slot) = slot.filter(|_| self.phase == Phase::Attached) else {
            return Output::Nothing;
        };
        if !self.negotiated.version.is_v5() {
            return self.enter_closing(reason);
        }
        self.send_ack_in_order(token, slot, to_ack_error_code(reason), outbox);
        Output::Nothing
    }

    /// Sends the ack for `slot`, followed by any buffered acks that were waiting for it. If an
    /// earlier publish is still unacknowledged, buffers the ack instead.
    fn send_ack_in_order(
        &mut self,
        token: AckToken,
        slot: AckSlot,
        reason: ReasonCode,
        outbox: &mut impl Outbox,
    ) {
        let ack = Ack {
            packet_id: token.packet_id,
            qos: token.qos,
            reason,
        };
        let acks_ahead = self.acks.offset(slot);
        if acks_ahead > 0 {
            return self.inbound().early_acks.insert(acks_ahead, ack);
        }
        let mut next = Some(ack);
        while let Some(ack) = next {
            self.send_ack(ack, outbox);
            self.acks.advance();
            let inbound = self.inbound.as_mut();
            next = inbound.and_then(|inbound| inbound.early_acks.advance());
        }
    }

    fn send_ack(&mut self, ack: Ack, outbox: &mut impl Outbox) {
        let acknowledgement = Acknowledgement::new(ack.packet_id, ack.reason);
        if ack.qos != QoS::ExactlyOnce {
            self.unacked_qos1 -= 1;
            return outbox.send(&Packet::PubAck(acknowledgement));
        }
        if ack.reason.is_error()
            && let Some(inbound) = &mut self.inbound
        {
            // After an error PUBREC, the client may reuse the packet ID for a new message, so
            // forget the ID. The broker drains `sent_rejections` to make the message log forget it
            // too.
            inbound.on_rejection_sent(ack.packet_id);
            if self.is_persistent {
                inbound.sent_rejections.insert(ack.packet_id);
            }
        }
        outbox.send(&Packet::PubRec(acknowledgement));
    }

    /// Handles a PUBREC. Returns `true` if the PUBREL must wait for a checkpoint, which is the case
    /// for a message from the message log. Without the checkpoint, a node that resumes the session
    /// could resend the PUBLISH after the PUBREL, and the client would take it for a new message.
    fn on_pubrec(&mut self, ack: &Acknowledgement<'_>, outbox: &mut impl Outbox) -> bool {
        let id = ack.packet_id;
        let next_checkpoint = self.checkpoint_seq + 1;
        let outbound = self.outbound.as_mut();
        if outbound.is_some_and(|outbound| {
            outbound.hold_pubrel_for_checkpoint(id, ack.reason, next_checkpoint)
        }) {
            return true;
        }
        let pubrel_reason = match &mut self.outbound {
            Some(outbound) => outbound.on_pubrec(id, ack.reason),
            None if ack.reason.is_error() => None,
            None => Some(ReasonCode::PacketIdentifierNotFound),
        };
        if let Some(reason) = pubrel_reason {
            outbox.send(&Packet::PubRel(Acknowledgement::new(id, reason)));
        }
        false
    }

    /// Sends the PUBRELs that were waiting for checkpoint `seq`, then any pending messages.
    pub(super) fn on_checkpoint_committed(
        &mut self,
        context: Context<'_>,
        seq: u32,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        let outbound = self.outbound.as_mut();
        let releasable = outbound.map(|outbound| outbound.on_checkpoint_committed(seq));
        if self.phase == Phase::Attached {
            for id in releasable.unwrap_or_default() {
                let release = Acknowledgement::new(id, ReasonCode::Success);
                outbox.send(&Packet::PubRel(release));
            }
        }
        self.flush(context, outbox)
    }

    fn on_pubrel(&mut self, id: PacketId, outbox: &mut impl Outbox) -> Output<'static> {
        let inbound = self.inbound.as_mut();
        let release = inbound.map_or(ReleaseOutcome::UnknownId, |inbound| inbound.release(id));
        let reason = match release {
            ReleaseOutcome::Released => ReasonCode::Success,
            ReleaseOutcome::UnknownId => ReasonCode::PacketIdentifierNotFound,
            // Accepting this PUBREL would free Receive Maximum quota while the message is still
            // being processed.
            ReleaseOutcome::TooEarly => {
                let reason_string = "PUBREL received before PUBREC was sent";
                return self.close_with_error(ReasonCode::ProtocolError, reason_string, outbox);
            }
        };
        let token = self.ack_token(id, QoS::ExactlyOnce);
        match self.is_persistent {
            // The message log must release the packet ID before the PUBCOMP lets the client reuse
            // it. This applies even to an unknown ID: the PUBLISH may have gone to another node.
            true => Output::Release(token, reason),
            false => self.send_pubcomp(token, reason, outbox),
        }
    }

    /// Sends the PUBCOMP if the PUBREL arrived on the current connection. After a reconnect, the
    /// client retransmits the PUBREL.
    pub(super) fn send_pubcomp(
        &mut self,
        token: AckToken,
        reason: ReasonCode,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        if self.phase == Phase::Attached && token.connection_seq == self.connection_seq {
            let pubcomp = Acknowledgement::new(token.packet_id, reason);
            outbox.send(&Packet::PubComp(pubcomp));
        }
        Output::Nothing
    }

    fn on_subscribe<'a>(
        &mut self,
        subscribe: Subscribe<'a>,
        outbox: &mut impl Outbox,
    ) -> Output<'a> {
        for request in subscribe.requests.iter() {
            match TopicFilter::new(request.filter) {
                Err(error) => {
                    let reason_string = error.to_string();
                    return self.close_with_error(
                        ReasonCode::TopicFilterInvalid,
                        &reason_string,
                        outbox,
                    );
                }
                Ok(filter) if request.options.no_local && filter.share_group().is_some() => {
                    let reason_string = "No Local is not allowed on a shared subscription";
                    return self.close_with_error(ReasonCode::ProtocolError, reason_string, outbox);
                }
                Ok(_) => {}
            }
        }
        if !self
            .negotiated
            .fits_suback_or_unsuback(subscribe.requests.iter().count())
        {
            return self.close_with_error(
                ReasonCode::PacketTooLarge,
                TOO_MANY_FILTERS_REASON,
                outbox,
            );
        }
        Output::Subscribe(subscribe)
    }

    fn on_unsubscribe<'a>(
        &mut self,
        unsubscribe: Unsubscribe<'a>,
        outbox: &mut impl Outbox,
    ) -> Output<'a> {
        for filter in unsubscribe.filters.iter() {
            if let Err(error) = TopicFilter::new(filter) {
                let reason_string = error.to_string();
                return self.close_with_error(
                    ReasonCode::TopicFilterInvalid,
                    &reason_string,
                    outbox,
                );
            }
        }
        if !self
            .negotiated
            .fits_suback_or_unsuback(unsubscribe.filters.iter().count())
        {
            return self.close_with_error(
                ReasonCode::PacketTooLarge,
                TOO_MANY_FILTERS_REASON,
                outbox,
            );
        }
        Output::Unsubscribe(unsubscribe)
    }

    fn on_client_disconnect(
        &mut self,
        context: Context<'_>,
        disconnect: &Disconnect<'_>,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        match self.check_disconnect(disconnect, context.limits) {
            Ok(seconds) => self.session_expiry_s = seconds,
            Err(reason_string) => {
                return self.close_with_error(ReasonCode::ProtocolError, reason_string, outbox);
            }
        }
        if disconnect.reason == ReasonCode::Success {
            self.will = None;
        }
        self.enter_closing(disconnect.reason)
    }

    /// Previews a DISCONNECT that has been received but is still queued behind other packets. If it
    /// would discard the will, discards the will now, so that a reconnect in the meantime does not
    /// publish it.
    pub fn preview_disconnect(&mut self, disconnect: &Disconnect<'_>, limits: &Limits) {
        if self.phase == Phase::Attached
            && disconnect.reason == ReasonCode::Success
            && self.check_disconnect(disconnect, limits).is_ok()
        {
            self.will = None;
        }
    }

    /// Returns the resulting session expiry in seconds, or describes the protocol error.
    fn check_disconnect(
        &self,
        disconnect: &Disconnect<'_>,
        limits: &Limits,
    ) -> Result<u32, &'static str> {
        if SERVER_ONLY_DISCONNECT_CODES.contains(&disconnect.reason)
            || disconnect.server_reference.is_some()
        {
            return Err("DISCONNECT has a server-only reason code or property");
        }
        let Some(seconds) = disconnect.session_expiry_s else {
            return Ok(self.session_expiry_s);
        };
        // Apply the cap first. If the configured maximum is 0, the session's interval is 0 even
        // though the client's CONNECT asked for more, and the client has done nothing wrong.
        let seconds = seconds.min(limits.session_expiry_max_s);
        if self.session_expiry_s == 0 && seconds > 0 {
            return Err("session expiry interval cannot be raised from 0 in DISCONNECT");
        }
        Ok(seconds)
    }

    /// Passes a re-authentication step to the broker. The AUTH must use the authentication method
    /// of the client's CONNECT.
    fn on_auth<'a>(&mut self, auth: Auth<'a>, outbox: &mut impl Outbox) -> Output<'a> {
        let is_valid_reason = matches!(
            auth.reason,
            ReasonCode::ReAuthenticate | ReasonCode::ContinueAuthentication
        );
        if !is_valid_reason
            || self.auth_method.is_none()
            || auth.method != self.auth_method.as_deref()
        {
            let reason_string = "unexpected AUTH or mismatched authentication method";
            return self.close_with_error(ReasonCode::ProtocolError, reason_string, outbox);
        }
        Output::Authenticate(auth)
    }
}

/// Maps `reason` to an error code that a PUBACK or PUBREC may carry.
fn to_ack_error_code(reason: ReasonCode) -> ReasonCode {
    match PUBLISH_ERROR_CODES.contains(&reason) {
        true => reason,
        false => ReasonCode::ImplementationSpecificError,
    }
}

/// Returns an error code if the Payload Format Indicator declares UTF-8 but the payload is not
/// valid UTF-8.
fn payload_format_error(publish: &Publish<'_>) -> Option<ReasonCode> {
    let declared_utf8 = publish.properties.payload_is_utf8 == Some(true);
    let is_invalid = declared_utf8 && str::from_utf8(publish.payload).is_err();
    is_invalid.then_some(ReasonCode::PayloadFormatInvalid)
}
