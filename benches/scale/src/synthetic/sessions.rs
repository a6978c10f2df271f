//! Decides which commands a broker with one reactor would propose for the simulated clients.
//!
//! | Event | Commands |
//! | --- | --- |
//! | First connect | `ClaimSession`, then a `Subscribe` for each filter |
//! | Resume | `ClaimSession`, again after a wrong epoch or a handover |
//! | Message | `CommitCursors` for the first, then only `CommitReactorCursor` |
//! | DISCONNECT | `RemoveWill`, `CommitCursors`, `LeaveSession`; another `LeaveSession` to unload |
//! | Handover | `CommitCursors`, `LeaveSession`, `TakeWill`, then `RemoveWill` |
//! | Taken over or kicked | `Release` |
//! | Offered will | `TakeWill`, then `RemoveWill` |
//!
//! The caller must not pass notices while a batch is in flight, so that none overtakes a reply.

use std::collections::{BTreeMap, VecDeque};
use std::mem;

use anyhow::{Result, bail, ensure};
use quorate_model::ids::{Epoch, Offset, Origin, Revision};
use quorate_model::message_log::MessageBatch;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::WillId;
use quorate_model::session::{
    Cursor, SessionCheckpoint, SessionGrant, SessionRequest, SubscriptionRequest,
};
use quorate_model::state::command::Command;
use quorate_model::state::notice::Notice;
use quorate_model::state::reply::{Rejection, Replies, Reply};

use crate::device::{self, IdFormat};

// The limits of a broker's proposals. That for claims follows from their surcharge.
const MAX_BATCH_COMMANDS: usize = 1_024;
const MAX_BATCH_CLAIMS: usize = 480;
/// Offers of wills are ignored while this many commands are queued. The leader repeats them.
const MAX_QUEUED_COMMANDS: usize = 16_384;
/// The default of `mqtt.max_offline_sessions`.
const MAX_OFFLINE_SESSIONS: usize = 10_000;
const EXPIRY_S: u32 = 7 * 24 * 60 * 60;
const REACTOR: u8 = 0;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Action {
    Create,
    Resume,
    Disconnect,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
enum State {
    #[default]
    Absent,
    Offline,
    Connected,
    /// Connected, and follows the reactor's cursor.
    Following,
}

#[derive(Clone, Copy, Debug, Default)]
struct Session {
    state: State,
    /// The revision of the claim, in half the space of an `Epoch`.
    claimed_at: u32,
}

impl Session {
    fn epoch(self) -> Epoch {
        Epoch::new(Revision::new(u64::from(self.claimed_at)))
    }

    fn held_epoch(self) -> Option<Epoch> {
        (self.state != State::Absent).then_some(self.epoch())
    }

    const fn is_connected(self) -> bool {
        matches!(self.state, State::Connected | State::Following)
    }
}

#[derive(Clone, Copy, Debug)]
struct Claim {
    number: u32,
    is_new: bool,
    expected: Option<Epoch>,
}

/// What to do with the reply to a command.
#[derive(Debug)]
enum Continuation {
    Nothing,
    Claim(Claim),
    Subscription,
    WillTaken(WillId),
    WillPublished,
}

#[derive(Clone, Copy, Debug, Default)]
pub(super) struct Counters {
    pub(super) connected: u64,
    pub(super) commands: u64,
    /// Wills that this node has taken and removed.
    pub(super) wills: u64,
    /// Messages from the tail, on the topics of connected devices.
    pub(super) messages: u64,
}

/// What the clients of a committed batch still wait for.
#[derive(Debug, Default)]
pub(super) struct FollowUp {
    pub(super) revision: Revision,
    /// The sessions that need a catch-up read.
    pub(super) granted: Vec<(ClientId, Vec<Cursor>)>,
    /// Whether a SUBACK waits for `revision` to become visible.
    pub(super) has_subscriptions: bool,
}

impl FollowUp {
    pub(super) fn is_empty(&self) -> bool {
        self.granted.is_empty() && !self.has_subscriptions
    }
}

pub(super) struct Sessions {
    ids: IdFormat,
    /// Indexed by device number.
    table: Vec<Session>,
    /// The latest disconnects, oldest first.
    offline: VecDeque<(u32, Epoch)>,
    /// The claims that wait for another node, by device number.
    handovers: BTreeMap<u32, (Claim, Origin)>,
    queue: VecDeque<(Command, Continuation)>,
    in_flight: Vec<Continuation>,
    /// How far the tail of each shard has been read.
    ends: Vec<Offset>,
    is_reactor_cursor_due: bool,
    counters: Counters,
}

impl Sessions {
    pub(super) fn new(ids: IdFormat, ends: Vec<Offset>) -> Self {
        Self {
            ids,
            table: Vec::new(),
            offline: VecDeque::new(),
            handovers: BTreeMap::new(),
            queue: VecDeque::new(),
            in_flight: Vec::new(),
            ends,
            is_reactor_cursor_due: false,
            counters: Counters::default(),
        }
    }

    pub(super) const fn counters(&self) -> Counters {
        self.counters
    }

    pub(super) fn ends(&self) -> &[Offset] {
        &self.ends
    }

    pub(super) fn has_room(&self) -> bool {
        self.queue.len() + self.handovers.len() < MAX_BATCH_COMMANDS
    }

    pub(super) fn is_idle(&self) -> bool {
        self.queue.is_empty() && self.handovers.is_empty()
    }

    pub(super) fn start(&mut self, action: Action, number: u32) -> Result<()> {
        let session = self.get(number);
        if action != Action::Disconnect {
            return self.claim(Claim {
                number,
                is_new: action == Action::Create,
                expected: session.held_epoch(),
            });
        }
        let client = self.ids.client(number)?;
        ensure!(session.is_connected(), "{client} is not connected here");
        let id = WillId::of_client(client.clone(), session.epoch());
        self.propose(Command::RemoveWill { id }, Continuation::Nothing);
        self.go_offline(number, client)
    }

    /// The replies must be passed to `on_replies` before the next batch is taken.
    pub(super) fn take_batch(&mut self) -> Vec<Command> {
        assert!(self.in_flight.is_empty(), "a batch is in flight");
        let mut commands = Vec::new();
        let mut claims = 0;
        while commands.len() < MAX_BATCH_COMMANDS
            && claims < MAX_BATCH_CLAIMS
            && let Some((command, continuation)) = self.queue.pop_front()
        {
            claims += usize::from(matches!(continuation, Continuation::Claim(_)));
            commands.push(command);
            self.in_flight.push(continuation);
        }
        self.counters.commands += commands.len() as u64;
        commands
    }

    pub(super) fn on_replies(&mut self, replies: Replies) -> Result<FollowUp> {
        let continuations = mem::take(&mut self.in_flight);
        assert_eq!(continuations.len(), replies.replies.len());
        let mut follow_up = FollowUp {
            revision: replies.revision,
            ..FollowUp::default()
        };
        for pair in continuations.into_iter().zip(replies.replies) {
            match pair {
                (
                    Continuation::Claim(claim),
                    Reply::SessionClaimed(grant) | Reply::SessionResumed(grant, ..),
                ) => {
                    let client = self.ids.client(claim.number)?;
                    self.on_granted(claim, &client, &grant)?;
                    follow_up.granted.push((client, grant.checkpoint.cursors));
                }
                (Continuation::Claim(claim), Reply::HandoverPending { holder }) => {
                    self.handovers.insert(claim.number, (claim, holder));
                }
                (Continuation::Claim(claim), Reply::Rejected(Rejection::ClaimLost { current })) => {
                    self.retry(claim, current)?;
                }
                (Continuation::Subscription, Reply::Subscribed { .. }) => {
                    follow_up.has_subscriptions = true;
                }
                (Continuation::Claim(_) | Continuation::Subscription, reply) => {
                    bail!("the cluster refused a claim or a subscription: {reply:?}");
                }
                (Continuation::WillTaken(id), Reply::Done) => self.publish_will(id),
                (Continuation::WillPublished, Reply::Done) => self.counters.wills += 1,
                // The other commands are rejected if another node has the client or the will.
                _ => {}
            }
        }
        Ok(follow_up)
    }

    pub(super) fn on_notice(&mut self, notice: Notice) -> Result<()> {
        if let Notice::WillDue { id, .. } = notice {
            if self.queue.len() < MAX_QUEUED_COMMANDS {
                self.take_will(id);
            }
            return Ok(());
        }
        let Some(number) = device::number_of(notice.client().as_str()) else {
            return Ok(());
        };
        let session = self.get(number);
        match notice {
            Notice::HandoverRequested { client, epoch }
                if session.is_connected() && session.epoch() == epoch =>
            {
                self.go_offline(number, client.clone())?;
                self.take_will(WillId::of_client(client, epoch));
            }
            Notice::HandoverComplete { current, .. } => {
                if let Some((claim, _)) = self.handovers.remove(&number) {
                    self.retry(claim, current)?;
                }
            }
            Notice::TakenOver { client, epoch } | Notice::Kicked { client, epoch }
                if session.held_epoch().is_some_and(|held| held <= epoch) =>
            {
                self.set_state(number, State::Absent);
                let epoch = session.epoch();
                self.propose(Command::Release { client, epoch }, Continuation::Nothing);
            }
            _ => {}
        }
        Ok(())
    }

    /// The devices acknowledge their messages at once.
    pub(super) fn on_tail(&mut self, shard: u8, batch: &MessageBatch) -> Result<()> {
        let end = &mut self.ends[usize::from(shard)];
        *end = batch.next.max(*end);
        for message in batch.messages() {
            let Some(number) = device::recipient_of(message.topic) else {
                continue;
            };
            let session = self.get(number);
            if session.is_connected() {
                self.counters.messages += 1;
                self.is_reactor_cursor_due = true;
            }
            if session.state == State::Connected {
                let client = self.ids.client(number)?;
                self.checkpoint(client, session.epoch(), Some(REACTOR));
                self.set_state(number, State::Following);
            }
        }
        Ok(())
    }

    /// Commits the reactor's cursor, and repeats the claims that wait for a failed node.
    pub(super) fn on_tick(&mut self, is_active: impl Fn(Origin) -> bool) -> Result<()> {
        if mem::take(&mut self.is_reactor_cursor_due) {
            let command = Command::CommitReactorCursor {
                reactor: REACTOR,
                offsets: self.ends.clone(),
            };
            self.propose(command, Continuation::Nothing);
        }
        for (number, (claim, holder)) in mem::take(&mut self.handovers) {
            if is_active(holder) {
                self.handovers.insert(number, (claim, holder));
            } else {
                self.claim(claim)?;
            }
        }
        Ok(())
    }

    fn claim(&mut self, claim: Claim) -> Result<()> {
        let client = self.ids.client(claim.number)?;
        let held = self.get(claim.number).held_epoch();
        let request = SessionRequest {
            will: Some(device::will(&client)?),
            cursors: self.end_cursors(),
            has_local_state: held.is_some() && held == claim.expected,
            ..SessionRequest::new(claim.expected, EXPIRY_S)
        };
        let command = Command::ClaimSession { client, request };
        self.propose(command, Continuation::Claim(claim));
        Ok(())
    }

    fn retry(&mut self, claim: Claim, expected: Option<Epoch>) -> Result<()> {
        self.claim(Claim { expected, ..claim })
    }

    fn on_granted(&mut self, claim: Claim, client: &ClientId, grant: &SessionGrant) -> Result<()> {
        if claim.is_new {
            ensure!(grant.previous_epoch.is_none(), "{client} exists already");
            self.subscribe(client, grant.epoch)?;
        } else {
            // A grant omits the subscriptions of a session that this node has served last.
            let is_local = grant.previous_epoch == Some(self.get(claim.number).epoch());
            let is_complete = grant.subscriptions.len() == device::SUBSCRIPTIONS;
            ensure!(is_local || is_complete, "the session of {client} was lost");
        }
        if let Some(previous) = &grant.will {
            self.publish_will(WillId::of_client(client.clone(), previous.epoch));
        }
        let index = claim.number as usize;
        if self.table.len() <= index {
            self.table.resize(index + 1, Session::default());
        }
        self.table[index].claimed_at = u32::try_from(grant.epoch.revision().get())?;
        self.set_state(claim.number, State::Connected);
        Ok(())
    }

    fn subscribe(&mut self, client: &ClientId, epoch: Epoch) -> Result<()> {
        for subscription in device::subscriptions(client)? {
            let command = Command::Subscribe {
                client: client.clone(),
                request: SubscriptionRequest {
                    epoch,
                    subscription,
                    wants_retained: true,
                },
            };
            self.propose(command, Continuation::Subscription);
        }
        Ok(())
    }

    fn go_offline(&mut self, number: u32, client: ClientId) -> Result<()> {
        let epoch = self.get(number).epoch();
        // A broker skips this checkpoint only if the log has not grown since the previous one.
        self.checkpoint(client.clone(), epoch, None);
        self.leave(client, epoch, Some(EXPIRY_S));
        self.set_state(number, State::Offline);
        self.offline.push_back((number, epoch));
        self.unload_oldest()
    }

    fn unload_oldest(&mut self) -> Result<()> {
        if self.offline.len() > MAX_OFFLINE_SESSIONS
            && let Some((number, epoch)) = self.offline.pop_front()
            && self.get(number).held_epoch() == Some(epoch)
        {
            let client = self.ids.client(number)?;
            self.leave(client, epoch, None);
            self.set_state(number, State::Absent);
        }
        Ok(())
    }

    fn leave(&mut self, client: ClientId, epoch: Epoch, expiry_s: Option<u32>) {
        let command = Command::LeaveSession {
            client,
            epoch,
            expiry_s,
        };
        self.propose(command, Continuation::Nothing);
    }

    fn checkpoint(&mut self, client: ClientId, epoch: Epoch, follows: Option<u8>) {
        let command = Command::CommitCursors {
            client,
            epoch,
            checkpoint: SessionCheckpoint {
                cursors: self.end_cursors(),
                replay: None,
                follows,
                streams: Vec::new(),
            },
        };
        self.propose(command, Continuation::Nothing);
    }

    fn take_will(&mut self, id: WillId) {
        let command = Command::TakeWill { id: id.clone() };
        self.propose(command, Continuation::WillTaken(id));
    }

    /// Assumes that the will has no subscribers, which leaves only its removal.
    fn publish_will(&mut self, id: WillId) {
        self.propose(Command::RemoveWill { id }, Continuation::WillPublished);
    }

    fn propose(&mut self, command: Command, continuation: Continuation) {
        self.queue.push_back((command, continuation));
    }

    fn end_cursors(&self) -> Vec<Cursor> {
        let ends = (0..).zip(&self.ends);
        let cursors = ends.map(|(shard, end)| Cursor {
            shard,
            next: *end,
            sent: *end,
            ..Cursor::default()
        });
        cursors.collect()
    }

    fn get(&self, number: u32) -> Session {
        self.table.get(number as usize).copied().unwrap_or_default()
    }

    fn set_state(&mut self, number: u32, state: State) {
        let session = &mut self.table[number as usize];
        self.counters.connected -= u64::from(session.is_connected());
        session.state = state;
        self.counters.connected += u64::from(session.is_connected());
    }
}
