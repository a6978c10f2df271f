//! What a node knows of a session that the cluster keeps.

use std::collections::BTreeSet;

use quorate_model::ids::{Offset, SessionId, Timestamp};
use quorate_model::session::{Cursor, SessionCheckpoint};
use quorate_model::state::command::Command;
use quorate_mqtt::packet_id::PacketId;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::{AckToken, LogPosition};

use crate::proposals::Continuation;
use crate::returning::ResumeMerge;

/// How far the times of two cores may be apart.
const CLOCKS_MS: u64 = 10_000;

#[derive(Debug)]
pub(crate) struct PersistentSession {
    pub(crate) id: SessionId,
    /// How it reads each shard of the message log.
    pub(crate) reading: Vec<Reading>,
    /// Its client may have got those before these messages from another node, by shard. Once it reads
    /// along, it has all that there was, as far as the core knew that is asked.
    pub(crate) sent: Vec<Offset>,
    /// The same as the cluster has told it.
    told_sent: Vec<Offset>,
    /// But none that was published later.
    seen: Timestamp,
    /// Messages of QoS 2 of its client that may be in the log, and have not been released there.
    pub(crate) unreleased: BTreeSet<PacketId>,
    /// What has come out of the log since its client is back, if that has to be sorted.
    pub(crate) returning: Option<Box<ResumeMerge>>,
    /// Whether its client has gone, and the cluster is not told yet.
    pub(crate) is_leaving: bool,
    /// Whether it is among those whose progress the cluster is to be told.
    pub(crate) is_noting: bool,
    /// What the cluster was told last, and in which note.
    pub(crate) told: SessionCheckpoint,
    pub(crate) last_note: u32,
    /// What the cluster is told as soon as it is known under which epoch.
    pub(crate) postponed: Vec<(Command, Continuation)>,
    /// Its client waits for their confirmation.
    pub(crate) releases: Vec<Release>,
}

/// A message of QoS 2 that its client has released.
#[derive(Debug)]
pub(crate) struct Release {
    /// In which the cluster is told.
    pub(crate) note: u32,
    pub(crate) ticket: AckToken,
    pub(crate) reason: ReasonCode,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Reading {
    /// It has all that its reactor has handed out, and gets the next with the others.
    Along,
    /// It has all before that message, and is about to read along.
    Joining(Offset),
    /// Behind the tail at offset `next`. `is_asked` is set while the session is in the catch-up
    /// queue; otherwise it is offline or its outbound queue is full.
    Apart { next: Offset, is_asked: bool },
}

impl Reading {
    pub(crate) const fn apart(next: Offset) -> Self {
        let is_asked = false;
        Self::Apart { next, is_asked }
    }

    /// `reach` is how far its reactor is.
    pub(crate) const fn next(self, reach: Offset) -> Offset {
        match self {
            Self::Along => reach,
            Self::Joining(next) | Self::Apart { next, .. } => next,
        }
    }
}

impl PersistentSession {
    pub(crate) fn new(
        id: SessionId,
        progress: SessionCheckpoint,
        seen: Timestamp,
        shards: usize,
    ) -> Self {
        let mut reading = vec![Reading::apart(Offset::default()); shards];
        let mut sent = vec![Offset::default(); shards];
        for position in &progress.positions {
            let shard = usize::from(position.shard);
            if shard < shards {
                reading[shard] = Reading::apart(position.next);
                sent[shard] = position.sent;
            }
        }
        Self {
            id,
            reading,
            told_sent: sent.clone(),
            sent,
            seen,
            unreleased: taken(&progress).collect(),
            returning: None,
            is_leaving: false,
            is_noting: false,
            told: progress,
            last_note: 0,
            postponed: Vec::new(),
            releases: Vec::new(),
        }
    }

    /// Whether another node may have sent its client that message, of that time.
    pub(crate) fn may_have(&self, place: LogPosition, time: Timestamp) -> bool {
        let is_before = |sent: &[Offset]| {
            let sent = sent.get(usize::from(place.shard));
            sent.is_some_and(|sent| place.number < *sent)
        };
        is_before(&self.told_sent) && time <= self.seen
            || is_before(&self.sent) && time <= self.seen.plus_millis(CLOCKS_MS)
    }

    /// Has whoever goes on with the session know what other nodes may have sent.
    pub(crate) fn pass_doubts_on(&self, positions: &mut [Cursor]) {
        for (position, sent) in positions.iter_mut().zip(&self.sent) {
            if position.next < *sent {
                position.sent = position.sent.max(*sent);
            }
        }
    }

    /// How far it is in each shard.
    pub(crate) fn ends(&self, reach: &[Offset]) -> Vec<Offset> {
        let shards = self.reading.iter().zip(reach);
        shards
            .map(|(reading, reach)| reading.next(*reach))
            .collect()
    }
}

/// The messages of QoS 2 whose receipt the client has confirmed elsewhere.
pub(crate) fn received(positions: &[Cursor], shards: u8) -> Vec<LogPosition> {
    let places = positions.iter().flat_map(|position| {
        let shard = position.shard;
        position.received.iter().map(move |number| LogPosition {
            shard,
            number: *number,
            packet_id: PacketId::of_logged(shard, shards, *number),
        })
    });
    places.collect()
}

/// The messages of QoS 2 that the client has published elsewhere, and not released.
pub(crate) fn taken(progress: &SessionCheckpoint) -> impl Iterator<Item = PacketId> {
    progress.taken.iter().copied().filter_map(PacketId::new)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn what_came_while_another_node_served_the_client_may_have_been_sent() {
        let seen = Timestamp::new(50_000);
        let progress = SessionCheckpoint {
            positions: vec![Cursor {
                sent: Offset::new(8),
                ..Cursor::default()
            }],
            taken: Vec::new(),
        };
        let mut kept = PersistentSession::new(SessionId::new(1), progress, seen, 1);
        // A core that is behind has said that there is no more.
        kept.sent[0] = Offset::new(6);
        for (number, time, may_have) in [
            (5, 50_000 + CLOCKS_MS, true),
            (5, 50_001 + CLOCKS_MS, false),
            (7, 50_000, true),
            (7, 50_001, false),
            (8, 50_000, false),
        ] {
            let number = Offset::new(number);
            let place = LogPosition {
                shard: 0,
                number,
                packet_id: PacketId::of_logged(0, 1, number),
            };
            assert_eq!(kept.may_have(place, Timestamp::new(time)), may_have);
        }
    }

    #[test]
    fn doubts_are_passed_on_until_the_session_is_past_them() {
        let told = |next| Cursor {
            shard: 0,
            next: Offset::new(next),
            sent: Offset::new(next),
            received: Vec::new(),
        };
        let progress = SessionCheckpoint {
            positions: vec![Cursor {
                sent: Offset::new(8),
                ..told(3)
            }],
            taken: Vec::new(),
        };
        let kept = PersistentSession::new(SessionId::new(1), progress, Timestamp::default(), 1);
        for (next, sent) in [(3, 8), (7, 8), (8, 8), (9, 9)] {
            let mut positions = [told(next)];
            kept.pass_doubts_on(&mut positions);
            assert_eq!(positions[0].sent, Offset::new(sent), "{next}");
        }
    }
}
