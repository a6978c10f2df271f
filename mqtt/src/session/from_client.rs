//! Validates and handles the packets that a connected client sends, and acknowledges its publishes
//! once the broker reports their result.
//!
//! ```text
//! PUBLISH --> valid --> Output::Publish --> broker --> Input::PublishResult --> PUBACK or PUBREC
//!     `-----> invalid --> DISCONNECT, or an ack with an error code
//! ```
//!
//! Many clients ignore the reason code of an ack, so only a permanent refusal is reported in one.
//! A temporary failure closes the connection instead, and the client retransmits.
//!
//! A persistent session can resume on another node, so its QoS 2 handshakes wait for the cluster: a
//! PUBLISH or PUBREL for a checkpoint, and a PUBCOMP until the message log, which deduplicates
//! QoS 2 publishes by packet ID, has released the ID.

use std::num::NonZeroU16;
use std::sync::Arc;

use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;

use super::ack_order::{Ack, AckSlot};
use super::inbound::{Qos2State, ReleaseOutcome};
use super::output::{Accepted, AckToken, InboundPublish, Outbox, Output};
use super::{Context, Phase, Session};
use crate::codec::PUBACK_PUBREC_CODES;
use crate::limits::Limits;
use crate::packet::{Acknowledgement, Auth, Disconnect, Packet, Publish};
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

impl Session {
    pub(super) fn on_packet<'a>(
        &mut self,
        context: Context<'_>,
        packet: Packet<'a>,
        outbox: &mut impl Outbox,
    ) -> Output<'a> {
        // Ignore packets that arrive after the session has started to close the connection.
        if self.phase != Phase::Attached || self.ignores(&packet) {
            return Output::Nothing;
        }
        self.record_activity(context.now);
        match packet {
            Packet::Publish(publish) => self.on_publish(context, publish, outbox),
            Packet::PubAck(ack) => {
                if let Some(outbound) = &mut self.outbound {
                    outbound.on_puback(ack.packet_id, ack.reason, &self.negotiated);
                }
                self.flush(context, outbox)
            }
            Packet::PubRec(ack) => {
                if self.on_pubrec(&ack, outbox) {
                    // Deferred log messages resume when the checkpoint has committed.
                    self.send_pending(context, outbox);
                    Output::CheckpointNeeded
                } else {
                    self.flush(context, outbox)
                }
            }
            Packet::PubComp(ack) => {
                if let Some(outbound) = &mut self.outbound {
                    outbound.on_pubcomp(ack.packet_id);
                }
                self.flush(context, outbox)
            }
            Packet::PubRel(ack) => self.on_pubrel(ack.packet_id, outbox),
            Packet::Subscribe(subscribe) => {
                let requests = subscribe.requests.iter();
                let filters = requests.map(|request| (request.filter, request.options.no_local));
                match self.check_filters(filters) {
                    Ok(()) => Output::Subscribe(subscribe),
                    Err((reason, text)) => self.close_with_error(reason, &text, outbox),
                }
            }
            Packet::Unsubscribe(unsubscribe) => {
                let filters = unsubscribe.filters.iter().map(|filter| (filter, false));
                match self.check_filters(filters) {
                    Ok(()) => Output::Unsubscribe(unsubscribe),
                    Err((reason, text)) => self.close_with_error(reason, &text, outbox),
                }
            }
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
            Packet::ConnAck(_) | Packet::SubAck(_) | Packet::UnsubAck(_) | Packet::PingResp => {
                let text = "packet type not allowed from a client";
                self.close_with_error(ReasonCode::ProtocolError, text, outbox)
            }
        }
    }

    /// Whether the packet would take effect ahead of a failed publish that the client has yet to
    /// retransmit. PINGREQs are ignored too, so that the keep-alive bounds the wait for the close.
    #[inline]
    fn ignores(&self, packet: &Packet<'_>) -> bool {
        let inbound = self.inbound.as_ref();
        inbound.is_some_and(|inbound| inbound.is_close_pending)
            && matches!(
                packet,
                Packet::Publish(_)
                    | Packet::Subscribe(_)
                    | Packet::Unsubscribe(_)
                    | Packet::PingReq
            )
    }

    fn on_publish<'a>(
        &mut self,
        context: Context<'_>,
        publish: Publish<'a>,
        outbox: &mut impl Outbox,
    ) -> Output<'a> {
        if publish.qos > context.limits.max_qos {
            let text = "QoS exceeds the server's Maximum QoS";
            return self.close_with_error(ReasonCode::QoSNotSupported, text, outbox);
        }
        if publish.retain && !context.limits.retain_available {
            let text = "retained messages are not available";
            return self.close_with_error(ReasonCode::RetainNotSupported, text, outbox);
        }
        if !publish.subscription_ids.is_empty() {
            let text = "client PUBLISH contains a subscription identifier";
            return self.close_with_error(ReasonCode::ProtocolError, text, outbox);
        }
        if context.limits.forbids_text(publish.topic) {
            let text = "topic contains a control character or a non-character";
            return self.close_with_error(ReasonCode::TopicNameInvalid, text, outbox);
        }
        if context.limits.forbids_properties(&publish.properties) {
            let text = "property contains a control character or a non-character";
            return self.close_with_error(ReasonCode::MalformedPacket, text, outbox);
        }
        let mut aliased_topic = None;
        if let Some(alias) = publish.topic_alias {
            if alias.get() > context.limits.topic_alias_maximum {
                let text = "topic alias exceeds the Topic Alias Maximum";
                return self.close_with_error(ReasonCode::TopicAliasInvalid, text, outbox);
            }
            if publish.topic.is_empty() {
                aliased_topic = self.inbound().resolve_alias(alias).cloned();
                if aliased_topic.is_none() {
                    // MQTT 5 section 3.3.4 specifies Protocol Error here, not Topic Alias Invalid.
                    let text = "unknown topic alias";
                    return self.close_with_error(ReasonCode::ProtocolError, text, outbox);
                }
            } else {
                self.inbound().set_alias(alias, publish.topic);
            }
        }
        let Some(packet_id) = publish.packet_id else {
            return self.emit_publish(publish, aliased_topic, None, false, outbox);
        };
        if self.acks.is_full() {
            let text = "more unacknowledged publishes than packet identifiers";
            return self.close_with_error(ReasonCode::ReceiveMaximumExceeded, text, outbox);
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
                    return self.send_ack_in_order(token, slot, ReasonCode::Success, outbox);
                }
                // Any direct delivery is complete, so the message is only to be stored.
                Qos2State::DeliveredNotStored => {
                    return self.emit_publish(publish, aliased_topic, Some(token), true, outbox);
                }
            }
            return Output::Nothing;
        }
        if self.exceeds_receive_maximum() {
            let text = "unacknowledged publishes exceed the Receive Maximum";
            return self.close_with_error(ReasonCode::ReceiveMaximumExceeded, text, outbox);
        }
        let slot = self.acks.reserve();
        self.unacked_qos1 += u16::from(publish.qos != QoS::ExactlyOnce);
        if let Some(reason) = payload_format_error(&publish) {
            // Reject only this message; the packet is well-formed, so the connection stays open.
            return match self.send_ack_in_order(token, slot, reason, outbox) {
                Output::Nothing => Output::PayloadRefused(InboundPublish {
                    publish,
                    aliased_topic,
                    ack_token: None,
                    already_delivered: false,
                }),
                output => output,
            };
        }
        match publish.qos {
            // For QoS 2 the session keeps the slot, because a retransmission after a reconnect gets
            // a new slot but shares the original's result. For QoS 1 the token carries the slot.
            QoS::ExactlyOnce => self.inbound().insert(packet_id, slot),
            QoS::AtMostOnce | QoS::AtLeastOnce => token.slot = Some(slot),
        }
        self.emit_publish(publish, aliased_topic, Some(token), false, outbox)
    }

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
            let text = "payload is declared as UTF-8 but is not valid UTF-8";
            return self.close_with_error(ReasonCode::PayloadFormatInvalid, text, outbox);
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
            Ok(accepted) if accepted.has_subscribers => ReasonCode::Success,
            Ok(_) => ReasonCode::NoMatchingSubscribers,
            // MQTT 3 acks cannot carry an error. Acknowledge an unauthorised publish, or the client
            // would retry it forever. For other errors, disconnect so that it retries.
            Err(ReasonCode::NotAuthorized) if !self.negotiated.version.is_v5() => {
                ReasonCode::Success
            }
            Err(reason) => to_failure_code(reason),
        };
        self.send_ack_in_order(token, slot, reason, outbox)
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
        self.send_ack_in_order(token, slot, to_failure_code(reason), outbox)
    }

    /// Whether refusing the publish for `reason` leads to an error PUBREC, after which the client may
    /// reuse the packet ID. Otherwise the client retransmits the message, or sends a PUBREL.
    pub fn refusal_frees_packet_id(&self, token: AckToken, reason: ReasonCode) -> bool {
        let Some(inbound) = &self.inbound else {
            return false;
        };
        let is_awaited = token.qos == QoS::ExactlyOnce && inbound.awaits_pubrec(token.packet_id);
        let is_closing = self.phase != Phase::Attached || inbound.is_close_pending;
        is_awaited && !is_closing && !self.closes_connection(to_failure_code(reason))
    }

    /// Whether a publish that failed for `reason` closes the connection instead of getting an ack.
    const fn closes_connection(&self, reason: ReasonCode) -> bool {
        match reason {
            ReasonCode::ServerBusy => true,
            // A sink retries the message, so those behind it must not be accepted first.
            ReasonCode::QuotaExceeded if self.negotiated.is_connector => true,
            _ => reason.is_error() && !self.negotiated.version.is_v5(),
        }
    }

    /// Sends the ack for `slot`, followed by any buffered acks that were waiting for it. If an
    /// earlier publish is still unacknowledged, buffers the ack instead.
    ///
    /// A close takes the place of its ack in this order. Closing sooner would make the client
    /// retransmit, and so duplicate, the earlier publishes each time that this one fails.
    fn send_ack_in_order(
        &mut self,
        token: AckToken,
        slot: AckSlot,
        reason: ReasonCode,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        let ack = Ack {
            packet_id: token.packet_id,
            qos: token.qos,
            reason,
        };
        let acks_ahead = self.acks.offset(slot);
        if acks_ahead > 0 {
            let closes_connection = self.closes_connection(reason);
            let inbound = self.inbound();
            inbound.is_close_pending |= closes_connection;
            inbound.early_acks.insert(acks_ahead, ack);
            return Output::Nothing;
        }
        let mut next = Some(ack);
        while let Some(ack) = next {
            if self.closes_connection(ack.reason) {
                return self.send_disconnect_and_close(ack.reason, None, None, outbox);
            }
            self.send_ack(ack, outbox);
            self.acks.advance();
            let inbound = self.inbound.as_mut();
            next = inbound.and_then(|inbound| inbound.early_acks.advance());
        }
        Output::Nothing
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
            // After an error PUBREC, the client may reuse the packet ID for a new message.
            inbound.on_rejection_sent(ack.packet_id);
        }
        if ack.reason.is_error() && self.persistence.is_stored() {
            self.inbound().refused.insert(ack.packet_id);
        }
        outbox.send(&Packet::PubRec(acknowledgement));
    }

    /// Returns `true` if the PUBREL must wait for a checkpoint.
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
                let text = "PUBREL received before PUBREC was sent";
                return self.close_with_error(ReasonCode::ProtocolError, text, outbox);
            }
        };
        let token = self.ack_token(id, QoS::ExactlyOnce);
        // Some clients send a PUBREL even after an error PUBREC, and report the PUBCOMP's reason
        // code as the result of the publish.
        let inbound = self.inbound.as_mut();
        let was_refused = inbound.is_some_and(|inbound| inbound.refused.remove(&id));
        if self.persistence.is_stored() && !was_refused {
            // The message log must release the packet ID before the PUBCOMP lets the client reuse
            // it. This applies even to an unknown ID: the PUBLISH may have gone to another node.
            Output::Release(token, reason)
        } else {
            self.send_pubcomp(token, reason, outbox)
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

    /// Checks the filters of a SUBSCRIBE or UNSUBSCRIBE, each paired with its No Local option.
    /// Returns the reason code and reason string of the first error.
    fn check_filters<'a>(
        &self,
        filters: impl Iterator<Item = (&'a str, bool)>,
    ) -> Result<(), (ReasonCode, String)> {
        let mut count = 0;
        for (filter, no_local) in filters {
            let filter = TopicFilter::new(filter)
                .map_err(|error| (ReasonCode::TopicFilterInvalid, error.to_string()))?;
            if no_local && filter.share_group().is_some() {
                let text = "No Local is not allowed on a shared subscription";
                return Err((ReasonCode::ProtocolError, text.to_owned()));
            }
            count += 1;
        }
        // The client would wait indefinitely for an ack that is too large to send.
        if !self.negotiated.fits_suback_or_unsuback(count) {
            let text = "too many filters: ack would exceed the Maximum Packet Size";
            return Err((ReasonCode::PacketTooLarge, text.to_owned()));
        }
        Ok(())
    }

    fn on_client_disconnect(
        &mut self,
        context: Context<'_>,
        disconnect: &Disconnect<'_>,
        outbox: &mut impl Outbox,
    ) -> Output<'static> {
        match self.check_disconnect(disconnect, context.limits) {
            Ok(seconds) => self.session_expiry_s = seconds,
            Err(text) => {
                return self.close_with_error(ReasonCode::ProtocolError, text, outbox);
            }
        }
        if disconnect.reason == ReasonCode::Success {
            self.will = None;
        }
        self.enter_closing(ReasonCode::Success);
        Output::Close(disconnect.reason)
    }

    /// Previews a DISCONNECT that has been received but is still queued behind other packets. If it
    /// would discard the will, discards the will now, so that neither a reconnect in the meantime
    /// nor a close that the broker has begun publishes it.
    pub fn preview_disconnect(&mut self, disconnect: &Disconnect<'_>, limits: &Limits) {
        if self.is_attached()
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
        if !is_valid_reason || self.auth_method.is_none() || auth.method != self.auth_method() {
            let text = "unexpected AUTH or mismatched authentication method";
            return self.close_with_error(ReasonCode::ProtocolError, text, outbox);
        }
        Output::Authenticate(auth)
    }
}

/// Maps `reason` to an error code that a PUBACK or PUBREC may carry. Server Busy, which closes the
/// connection, is kept.
fn to_failure_code(reason: ReasonCode) -> ReasonCode {
    let is_allowed = reason == ReasonCode::ServerBusy || PUBACK_PUBREC_CODES.contains(&reason);
    if reason.is_error() && is_allowed {
        reason
    } else {
        ReasonCode::ImplementationSpecificError
    }
}

fn payload_format_error(publish: &Publish<'_>) -> Option<ReasonCode> {
    let declared_utf8 = publish.properties.payload_is_utf8 == Some(true);
    let is_invalid = declared_utf8 && str::from_utf8(publish.payload).is_err();
    is_invalid.then_some(ReasonCode::PayloadFormatInvalid)
}
