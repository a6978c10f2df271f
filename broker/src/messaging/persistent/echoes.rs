//! Tracks echoes: a persistent session's publishes that come back to its own subscriptions, or to
//! the live subscribers of its node.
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
    paths: EchoPaths,
}

/// The ways in which an echo has yet to come back.
#[derive(Clone, Copy, Debug, Default)]
pub(crate) struct EchoPaths {
    /// The tail brings it to this node's live subscribers, however far the session has read.
    pub(crate) is_addressed: bool,
    /// The session reads it from the log for one of its subscriptions.
    pub(crate) is_subscribed: bool,
}

impl EchoPaths {
    pub(crate) const fn is_empty(self) -> bool {
        !self.is_addressed && !self.is_subscribed
    }
}

impl Echoes {
    /// Records that `session` expects an echo from `shard`. This replaces the session's earlier
    /// echo, if any, because the latest one is delivered last.
    pub(crate) fn insert(&mut self, session: SessionKey, shard: u8, mut paths: EchoPaths) {
        if let Some(earlier) = self.0.get(&session) {
            paths.is_addressed |= earlier.paths.is_addressed;
            paths.is_subscribed |= earlier.paths.is_subscribed;
        }
        let echo = Echo {
            shard,
            end: None,
            paths,
        };
        self.0.insert(session, echo);
    }

    pub(crate) fn is_addressed(&self, session: SessionKey) -> bool {
        self.0
            .get(&session)
            .is_some_and(|echo| echo.paths.is_addressed)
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

    /// Stops waiting for the echo on each path that has passed it. Call only after all of the
    /// session's publishes are acknowledged.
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
        if dispatched[shard] >= end {
            echo.paths.is_addressed = false;
        }
        // A full outbound queue drains only on acks from the client, so waiting for the echo could
        // deadlock.
        let is_paused = persistent.reading() != Reading::Active;
        if is_paused || persistent.next_offsets(dispatched)[shard] >= end {
            echo.paths.is_subscribed = false;
        }
        if echo.paths.is_empty() {
            self.remove(session);
        }
    }
}
