//! Subscribers that share the messages of one filter.
//!
//! Who gets the next message is chosen by all reactors at once, each for its publishers,
//! so what a choice changes is atomic.

use std::sync::atomic::{AtomicBool, AtomicU32, AtomicU64, AtomicUsize, Ordering};

use quorate_model::routing::affinity::RoutingKey;
use quorate_model::stable_hash::ClientHash;
use quorate_mqtt::message::SessionNumber;
use quorate_mqtt::session::GroupNumber;

use super::absence::RedispatchReason;
use super::subscriber::Subscriber;
use crate::config::SharedStrategy;
use crate::seat::SessionAddr;

#[derive(Debug)]
pub(super) struct Group {
    pub(super) name: Box<str>,
    pub(super) number: GroupNumber,
    members: Vec<Member>,
    /// Whose turn it is; or, for a sticky group, who has them all.
    next: AtomicUsize,
    /// How often somebody was chosen.
    choices: AtomicU64,
}

#[derive(Debug)]
pub(super) struct Member {
    pub(super) subscriber: Subscriber,
    /// Tells the session from a later one in its seat.
    pub(super) number: SessionNumber,
    pub(super) is_connected: AtomicBool,
    /// How many messages it was given since it last took one, if some wait for it. 0 if none do.
    waiting: AtomicU32,
}

/// Beyond so many members, somebody gets a message though others may have more time for it.
const MOST_COMPARED: usize = 64;

impl Member {
    pub(super) const fn new(subscriber: Subscriber, number: SessionNumber) -> Self {
        Self {
            subscriber,
            number,
            is_connected: AtomicBool::new(true),
            waiting: AtomicU32::new(0),
        }
    }

    pub(super) fn is_there(&self) -> bool {
        self.is_connected.load(Ordering::Relaxed)
    }

    fn waiting(&self) -> u32 {
        self.waiting.load(Ordering::Relaxed)
    }
}

/// What a choice may depend on.
#[derive(Clone, Copy)]
pub(super) struct Choice<'a> {
    pub(super) strategy: SharedStrategy,
    pub(super) hash_seed: u64,
    pub(super) topic: &'a str,
    pub(super) publisher: Option<ClientHash>,
    /// Who does not get it, if there is anybody else.
    pub(super) gone: Option<(SessionAddr, RedispatchReason)>,
}

impl Choice<'_> {
    /// A member has refused the message, and others may. So all are asked, whatever waits for them.
    const fn is_refused(&self) -> bool {
        matches!(
            self.gone,
            Some((
                _,
                RedispatchReason::Full { .. } | RedispatchReason::Unwilling { .. }
            ))
        )
    }
}

impl Group {
    pub(super) fn new(name: &str, number: GroupNumber, first: Member) -> Self {
        Self {
            name: name.into(),
            number,
            members: vec![first],
            next: AtomicUsize::new(0),
            choices: AtomicU64::new(0),
        }
    }

    /// Says whether the session was a member before.
    pub(super) fn set(&mut self, member: Member) -> bool {
        let seat = member.subscriber.seat;
        let mut members = self.members.iter_mut();
        if let Some(present) = members.find(|each| each.subscriber.seat == seat) {
            *present = member;
            return true;
        }
        self.members.push(member);
        false
    }

    /// Says whether nobody is left.
    pub(super) fn remove(&mut self, seat: SessionAddr) -> bool {
        if let Some(at) = self.place_of(seat) {
            self.members.remove(at);
            let next = self.next.get_mut();
            if at < *next {
                *next -= 1;
            }
        }
        self.members.is_empty()
    }

    pub(super) fn set_connected(&self, seat: SessionAddr, is_connected: bool) {
        if let Some(at) = self.place_of(seat) {
            let member = &self.members[at];
            member.is_connected.store(is_connected, Ordering::Relaxed);
        }
    }

    /// Whether messages wait for a member. It has just taken one, or got the first that waits.
    pub(super) fn set_behind(&self, seat: SessionAddr, is_behind: bool) {
        if let Some(at) = self.place_of(seat) {
            let waiting = u32::from(is_behind);
            self.members[at].waiting.store(waiting, Ordering::Relaxed);
        }
    }

    pub(super) fn is_attended(&self) -> bool {
        self.members.iter().any(Member::is_there)
    }

    pub(super) fn has_room(&self) -> bool {
        let mut members = self.members.iter();
        members.any(|member| member.is_there() && member.waiting() == 0)
    }

    fn place_of(&self, seat: SessionAddr) -> Option<usize> {
        self.members
            .iter()
            .position(|each| each.subscriber.seat == seat)
    }

    /// The member that gets a message: one who is connected, if there is one. If the strategy leaves that
    /// open, one that no message waits for, or that gets on best.
    pub(super) fn choose(&self, choice: &Choice<'_>) -> Option<&Member> {
        let count = self.members.len();
        let first = self.first_choice(choice)? % count;
        let places = (first..count).chain(0..first);
        let gone = choice.gone.map(|(seat, _)| seat);
        let is_gone = |at: &usize| Some(self.members[*at].subscriber.seat) == gone;
        let others = places.filter(|at| !is_gone(at));
        self.choices.fetch_add(1, Ordering::Relaxed);
        let waiting = |at: &usize| self.members[*at].waiting();
        let mut present = others.clone().filter(|at| self.members[*at].is_there());
        let compared = present.clone().take(MOST_COMPARED);
        let at = match choice.strategy.is_bound() || choice.is_refused() {
            true => present.next(),
            false => compared
                .clone()
                .find(|at| waiting(at) == 0)
                .or_else(|| compared.min_by_key(waiting)),
        };
        let at = at.or_else(|| others.clone().next()).unwrap_or(first);
        if waiting(&at) > 0 {
            self.members[at].waiting.fetch_add(1, Ordering::Relaxed);
        }
        let next = match choice.strategy {
            SharedStrategy::Sticky => at,
            _ => (at + 1) % count,
        };
        self.next.store(next, Ordering::Relaxed);
        Some(&self.members[at])
    }

    fn first_choice(&self, choice: &Choice<'_>) -> Option<usize> {
        if self.members.is_empty() {
            return None;
        }
        if (choice.strategy.is_bound() || choice.is_refused())
            && let Some(gone) = choice.gone.and_then(|(gone, _)| self.place_of(gone))
        {
            // So that all are asked in turn.
            return Some(gone + 1);
        }
        let count = self.members.len();
        Some(match choice.strategy {
            SharedStrategy::RoundRobin | SharedStrategy::Sticky | SharedStrategy::Local => {
                self.next.load(Ordering::Relaxed)
            }
            // Scattered, if not by chance: nobody outside knows the seed.
            SharedStrategy::Random => {
                RoutingKey(choice.hash_seed ^ self.choices.load(Ordering::Relaxed)).member(count)
            }
            SharedStrategy::HashClientId => {
                RoutingKey::of_publisher(choice.publisher).member(count)
            }
            SharedStrategy::HashTopic => RoutingKey::of_text(choice.topic).member(count),
        })
    }
}
