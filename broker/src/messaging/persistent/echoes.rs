//! Tracks echoes: messages that a persistent session publishes to its own subscriptions.
//!
//! An echo comes back through the message log, usually after its PUBACK. A later UNSUBSCRIBE from
//! the same client must wait for the echo; otherwise the UNSUBSCRIBE would take effect before the
//! PUBLISH. So must a SUBSCRIBE if the message is addressed to this node, which gives it to whoever
//! subscribes when it arrives.

use std::collections::BTreeMap;

use quorate_model::ids::Offset;

use crate::state::session::{PersistentSession, Reading};
use crate::util::ids::SessionKey;

/// The sessions of one reactor that expect an echo.
#[derive(Debug, Default)]
pub(crate) struct Echoes(BTreeMap<SessionKey, Echo>);

#[derive(Debug)]
struct Echo {
    /// The log shard that stores the echo. All messages of a publisher go to the same one.
    shard: u8,
    /// An offset after the echo. `None` until the publish has been acknowledged.
    end: Option<Offset>,
    is_addressed: bool,
}

impl Echoes {
    /// Records that `session` expects an echo from `shard`. This replaces the session's earlier
    /// echo, if any, because the latest one is delivered last.
    pub(crate) fn insert(&mut self, session: SessionKey, shard: u8, is_addressed: bool) {
        let echo = Echo {
            shard,
            end: None,
            is_addressed: is_addressed || self.is_addressed(session),
        };
        self.0.insert(session, echo);
    }

    pub(crate) fn is_addressed(&self, session: SessionKey) -> bool {
        self.0.get(&session).is_some_and(|echo| echo.is_addressed)
    }

    pub(crate) fn remove(&mut self, session: SessionKey) {
        self.0.remove(&session);
    }

    pub(crate) fn contains(&self, session: SessionKey) -> bool {
        self.0.contains_key(&session)
    }

    pub(crate) fn sessions_in(&self, shard: u8) -> Vec<SessionKey> {
        let echoes = self.0.iter().filter(|(_, echo)| echo.shard == shard);
        echoes.map(|(session, _)| *session).collect()
    }

    /// Stops waiting for the echo once the session has read past it, or once the session's outbound
    /// queue is full. Call only after all of the session's publishes are acknowledged.
    ///
    /// The last two arguments are indexed by shard:
    ///
    /// - `dispatched`: the offset up to which the reactor has delivered new messages to the
    ///   sessions that are up to date.
    /// - `appended_end`: returns the offset after this node's last append.
    pub(crate) fn remove_if_caught_up(
        &mut self,
        session: SessionKey,
        persistent: &PersistentSession,
        dispatched: &[Offset],
        appended_end: impl FnOnce(usize) -> Offset,
    ) {
        let Some(echo) = self.0.get_mut(&session) else {
            return;
        };
        let shard = usize::from(echo.shard);
        let end = *echo.end.get_or_insert_with(|| appended_end(shard));
        if echo.is_addressed && dispatched[shard] < end {
            return;
        }
        // A full outbound queue drains only on acks from the client, so waiting for the echo could
        // deadlock.
        let is_paused = persistent.reading() != Reading::Active;
        if is_paused || persistent.next_offsets(dispatched)[shard] >= end {
            self.remove(session);
        }
    }
}
