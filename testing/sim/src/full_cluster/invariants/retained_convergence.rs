//! Full-cluster simulation invariant: once publishing has stopped, a new subscriber receives the
//! same retained messages on every node, and each is the latest one of its topic.

use std::collections::BTreeMap;

use super::{Invariant, RunSummary};
use crate::full_cluster::history::{History, Message, Session};

#[derive(Debug)]
pub(super) struct RetainedConvergence;

impl Invariant for RetainedConvergence {
    fn name(&self) -> &'static str {
        "retained convergence"
    }

    fn check_final(&mut self, history: &History, summary: &RunSummary) -> Result<(), String> {
        // Nothing to check unless the cluster recovered from the faults (`settle_time`) and new
        // clients then connected to read the retained messages (`retained_check_at`).
        let Some(check_started_at) = summary
            .retained_check_at
            .filter(|_| summary.settle_time.is_some())
        else {
            return Ok(());
        };
        // The sessions of those new clients. Each must have received exactly `summary.retained`,
        // which maps each topic to the ID of the message that the cluster state retains.
        let reader_sessions = history.sessions.values().filter(|session| {
            let first_connection = session.connections.first();
            let connected_at = first_connection
                .and_then(|connection| history.connections[connection].connected_at);
            connected_at.is_some_and(|connected_at| connected_at >= check_started_at)
        });
        for session in reader_sessions {
            let received = received_retained(history, session);
            if received != summary.retained {
                return Err(format!(
                    "client {} received retained messages {received:?} on machine {}, but the \
                     cluster state has {:?}",
                    session.client, session.machine, summary.retained
                ));
            }
        }
        // Each retained message must also be the latest one of its topic.
        for (topic, message_id) in &summary.retained {
            let retained = history.messages.get(message_id);
            let retained =
                retained.ok_or_else(|| format!("message {message_id} was never published"))?;
            if let Some((newer_id, message)) = find_newer(history, retained) {
                return Err(format!(
                    "{topic} retains message {message_id}, but {newer_id} is newer: {message:?}"
                ));
            }
        }
        Ok(())
    }
}

/// The IDs of the retained messages that the session received, by topic.
fn received_retained(history: &History, session: &Session) -> BTreeMap<String, u32> {
    let deliveries = session.deliveries.iter().map(|(_, delivery)| delivery);
    let deliveries = deliveries.filter(|delivery| delivery.is_retained);
    let by_topic = deliveries.filter_map(|delivery| {
        let message = history.messages.get(&delivery.message_id)?;
        Some((message.topic.as_str().to_owned(), delivery.message_id))
    });
    by_topic.collect()
}

/// Finds a successfully acknowledged retained message on the same topic that was published after
/// `retained` had been acknowledged, and so should have replaced `retained`.
fn find_newer<'a>(history: &'a History, retained: &Message) -> Option<(&'a u32, &'a Message)> {
    let (acked_at, _) = retained.ack?;
    history.messages.iter().find(|(_, message)| {
        message.is_retained
            && message.topic == retained.topic
            && message.published_at > acked_at
            && message.was_accepted()
    })
}
