//! Adds to the clients' history what the shared properties need and the clients do not record: the
//! faults, the session expiry intervals and the reads of retained messages.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checkers::history::{FaultEffect, Micros, Phase};
use quorate_checkers::indexed::{Fault, RetainedRead};
use quorate_checkers::properties::{FAILOVER, Tolerance};

use super::{EXPIRY_MARGIN, RunSummary};
use crate::engine::driver::TICK;
use crate::engine::fault::FaultKind;
use crate::scenarios::full_cluster::event::node_name;

impl RunSummary {
    pub fn complete_history(&mut self) {
        let faults = self.injected_faults();
        self.history.faults.extend(faults);
        let mut reads = self.reads_during_load();
        reads.extend(self.final_reads());
        self.history.reads = reads;
        let is_time_reliable = self.is_time_reliable();
        for connection in self.history.connections.values_mut() {
            let expiry = self.session_expiries.get(&connection.client);
            let expiry = expiry.filter(|_| is_time_reliable).copied().unwrap_or(0);
            connection.min_session_expiry = Some(expiry.saturating_sub(EXPIRY_MARGIN));
        }
        let cores: Vec<String> = (1..=self.cores).map(node_name).collect();
        let tolerance = Tolerance::exact(&self.history, &cores);
        self.tolerance = if self.has_zones {
            tolerance.for_zone_losses()
        } else {
            tolerance
        };
    }

    fn injected_faults(&self) -> Vec<Fault> {
        let mut faults = Vec::new();
        for (period, kind) in &self.faults {
            // The driver applies a fault up to one tick before its planned start.
            let span = period.start.saturating_sub(TICK.as_micros() as Micros)..period.end;
            let mut add = |description: String, nodes: Vec<String>, effect: FaultEffect| {
                faults.push(Fault {
                    description,
                    nodes,
                    effect,
                    span: span.clone(),
                    evidence: None,
                });
            };
            let (machines, effect) = impact(kind);
            let nodes = machines.into_iter().map(node_name).collect();
            add(kind.to_string(), nodes, effect);
            // A degraded network has cut a node off if the cluster suspends that node.
            for (node, times) in &self.failures.times {
                let window = span.start..span.end + FAILOVER + self.max_suspension;
                if effect == FaultEffect::Delay && times.iter().any(|at| window.contains(at)) {
                    let description = format!("{node} suspended");
                    add(description, vec![node.clone()], FaultEffect::Unreachable);
                }
            }
        }
        faults
    }

    /// Each retained message that a clean session received is a read, which began with the
    /// connection's latest SUBSCRIBE for retained topics. That holds for a later repeat too.
    fn reads_during_load(&self) -> Vec<RetainedRead> {
        let converged_at = self.history.phase(Phase::Converged).unwrap_or(Micros::MAX);
        let mut requests = BTreeMap::<u32, Vec<Micros>>::new();
        for request in &self.history.subscribe_requests {
            if request.filter.starts_with("r/") && request.sent_at < converged_at {
                let times = requests.entry(request.connection).or_default();
                times.push(request.sent_at);
            }
        }
        let sessions = self.history.sessions.iter();
        let clean = sessions.filter(|session| !session.is_persistent);
        let reads = clean
            .flat_map(|session| &session.received)
            .filter(|(_, received)| received.retain)
            .filter_map(|(at, received)| {
                let mut times = requests.get(&received.connection)?.iter();
                Some(RetainedRead {
                    connection: received.connection,
                    topic: received.topic.clone(),
                    sent_at: *times.rfind(|sent_at| *sent_at < at)?,
                    response: Some((*at, received.value().map(str::to_owned))),
                })
            });
        reads.collect()
    }

    /// Each final reader's wildcard subscription counts as one read per retained topic.
    fn final_reads(&self) -> Vec<RetainedRead> {
        let messages = self.history.messages.values().map(|sent| &sent.message);
        let retained = messages.filter(|message| message.retain);
        let topics: BTreeSet<&str> = retained.map(|message| message.topic.as_str()).collect();
        let mut reads = Vec::new();
        for session in self.retained_readers() {
            let connection = session.connections[0];
            for topic in &topics {
                let mut messages = session.received.iter();
                let response =
                    messages.rfind(|(_, received)| received.retain && received.topic == *topic);
                reads.push(RetainedRead {
                    connection,
                    topic: (*topic).to_owned(),
                    sent_at: self.history.connections[&connection].connect_sent_at,
                    response: response
                        .map(|(at, received)| (*at, received.value().map(str::to_owned))),
                });
            }
        }
        reads
    }
}

/// The machines that a fault makes faulty, and how.
pub(super) fn impact(kind: &FaultKind) -> (Vec<u64>, FaultEffect) {
    match kind {
        FaultKind::Kill(machines) | FaultKind::PowerLoss(machines) => {
            (machines.clone(), FaultEffect::Crash)
        }
        FaultKind::BrokenDisk { node } => (vec![*node], FaultEffect::Crash),
        FaultKind::Stop { node } => (vec![*node], FaultEffect::Stop),
        FaultKind::Pause(machines) | FaultKind::Isolate(machines) => {
            (machines.clone(), FaultEffect::Unreachable)
        }
        FaultKind::DropInbound { node } => (vec![*node], FaultEffect::Unreachable),
        FaultKind::SlowDisk { node, .. } => (vec![*node], FaultEffect::SlowDisk),
        FaultKind::Partition(_)
        | FaultKind::PartitionOneWay(_)
        | FaultKind::Delay { .. }
        | FaultKind::Loss { .. } => (Vec::new(), FaultEffect::Delay),
        FaultKind::ClockJump { .. }
        | FaultKind::AddLearner { .. }
        | FaultKind::ChangeVoters { .. }
        | FaultKind::RemoveLearner { .. } => (Vec::new(), FaultEffect::None),
    }
}
