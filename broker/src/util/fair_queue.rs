//! Requests that wait for one of a few slots. The principals take turns, and so do the clients of
//! each, however many requests they have.

use std::collections::BTreeMap;
use std::ops::Bound;

use quorate_model::ids::TenantId;
use quorate_model::quota::holder_name;
use quorate_model::stable_hash::stable_hash;
use quorate_mqtt::time::MonotonicTime;

/// Contention lasts this long after the turn has passed to another principal. A principal with one
/// request at a time has none waiting between two of them.
const CONTENTION_MS: u64 = 250;

/// The keys of a client and of its principal. No key stands for both.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) struct Requester {
    pub(crate) principal: u64,
    pub(crate) client: u64,
}

/// The most requests in flight.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Slots {
    pub(crate) total: usize,
    pub(crate) per_principal: usize,
    pub(crate) per_contending_principal: usize,
    pub(crate) per_client: usize,
}

/// Identifies a waiting request.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Ticket {
    requester: Requester,
    number: u64,
}

/// Tracks whether more than one principal has had a turn recently.
#[derive(Debug, Default)]
pub(crate) struct Contention {
    last_principal: u64,
    until: MonotonicTime,
}

/// The caller bounds the number of requests.
#[derive(Debug)]
pub(crate) struct FairQueue<T> {
    slots: Slots,
    /// Only those with waiting requests.
    principals: BTreeMap<u64, Principal<T>>,
    last_number: u64,
    in_flight: Vec<Requester>,
    contention: Contention,
    /// The principals and clients whose requests must wait, and until when.
    paused: BTreeMap<u64, MonotonicTime>,
    /// The latest result of `take_deadline`.
    deadline: MonotonicTime,
}

#[derive(Debug)]
struct Principal<T> {
    /// Each client's requests by their numbers. No map is empty.
    clients: BTreeMap<u64, BTreeMap<u64, T>>,
    last_client: u64,
    waiting: usize,
}

impl Requester {
    /// An anonymous client is a principal of its own, and a tenant is one. Turns follow the order
    /// of the keys, so `seed` must be unknown to clients.
    pub(crate) fn new(seed: u64, user: Option<&str>, client_id: &str) -> Self {
        let client = stable_hash(seed, client_id.as_bytes());
        let holder = holder_name(TenantId::of(client_id), user);
        let principal = holder.map_or(!client, |holder| stable_hash(!seed, holder.as_bytes()));
        Self { principal, client }
    }
}

impl Contention {
    pub(crate) fn record_turn(&mut self, principal: u64, now: MonotonicTime) {
        if principal != self.last_principal {
            self.last_principal = principal;
            self.until = now.plus_millis(CONTENTION_MS);
        }
    }

    pub(crate) fn is_active(&self, now: MonotonicTime) -> bool {
        now < self.until
    }
}

impl<T> FairQueue<T> {
    pub(crate) fn new(slots: Slots) -> Self {
        Self {
            slots,
            principals: BTreeMap::new(),
            last_number: 0,
            in_flight: Vec::new(),
            contention: Contention::default(),
            paused: BTreeMap::new(),
            deadline: MonotonicTime::default(),
        }
    }

    /// The number of the principal's waiting requests.
    pub(crate) fn waiting(&self, principal: u64) -> usize {
        let state = self.principals.get(&principal);
        state.map_or(0, |state| state.waiting)
    }

    /// The number of the client's waiting requests.
    pub(crate) fn waiting_of_client(&self, requester: Requester) -> usize {
        let state = self.principals.get(&requester.principal);
        let requests = state.and_then(|state| state.clients.get(&requester.client));
        requests.map_or(0, BTreeMap::len)
    }

    pub(crate) fn push(&mut self, requester: Requester, request: T) -> Ticket {
        self.last_number += 1;
        let number = self.last_number;
        let entry = self.principals.entry(requester.principal);
        let principal = entry.or_insert_with(|| Principal {
            clients: BTreeMap::new(),
            last_client: 0,
            waiting: 0,
        });
        principal.waiting += 1;
        let requests = principal.clients.entry(requester.client).or_default();
        requests.insert(number, request);
        Ticket { requester, number }
    }

    pub(crate) fn remove(&mut self, ticket: Ticket) -> Option<T> {
        let Ticket { requester, number } = ticket;
        let principal = self.principals.get_mut(&requester.principal)?;
        let requests = principal.clients.get_mut(&requester.client)?;
        let request = requests.remove(&number)?;
        if requests.is_empty() {
            principal.clients.remove(&requester.client);
        }
        principal.waiting -= 1;
        if principal.waiting == 0 {
            self.principals.remove(&requester.principal);
        }
        Some(request)
    }

    /// Returns the next request that may start. It has a slot until `finish` is called.
    pub(crate) fn pop(&mut self, now: MonotonicTime) -> Option<T> {
        self.paused.retain(|_, until| *until > now);
        if self.principals.is_empty() || self.in_flight.len() >= self.slots.total {
            return None;
        }
        let ticket = self.next_ticket(now)?;
        let requester = ticket.requester;
        self.contention.record_turn(requester.principal, now);
        self.principals.get_mut(&requester.principal)?.last_client = requester.client;
        self.in_flight.push(requester);
        self.remove(ticket)
    }

    /// Passes over only those that are paused or have requests in flight.
    fn next_ticket(&self, now: MonotonicTime) -> Option<Ticket> {
        let per_principal = if self.contention.is_active(now) {
            self.slots.per_contending_principal
        } else {
            self.slots.per_principal
        };
        for (principal, state) in in_turn(&self.principals, self.contention.last_principal) {
            if !self.may_start(principal, per_principal) {
                continue;
            }
            let mut clients = in_turn(&state.clients, state.last_client);
            let next = clients.find(|(client, _)| self.may_start(*client, self.slots.per_client));
            if let Some((client, requests)) = next {
                let requester = Requester { principal, client };
                let number = *requests.keys().next()?;
                return Some(Ticket { requester, number });
            }
        }
        None
    }

    fn may_start(&self, key: u64, slots: usize) -> bool {
        let is_own = |other: &&Requester| other.principal == key || other.client == key;
        !self.paused.contains_key(&key) && self.in_flight.iter().filter(is_own).count() < slots
    }

    pub(crate) fn finish(&mut self, requester: Requester) {
        let Some(index) = self.in_flight.iter().position(|other| *other == requester) else {
            panic!("{requester:?} has no request in flight");
        };
        self.in_flight.swap_remove(index);
    }

    /// Holds back the requests of the principal or client with this key.
    pub(crate) fn pause(&mut self, key: u64, until: MonotonicTime) {
        self.paused.insert(key, until);
    }

    /// Returns when to call `pop` again, unless an earlier result covers that.
    pub(crate) fn take_deadline(&mut self, now: MonotonicTime) -> Option<MonotonicTime> {
        let ends = self.paused.values().copied();
        let next = ends.filter(|until| *until > now).min()?;
        let is_covered = now < self.deadline && self.deadline <= next;
        if is_covered || self.principals.is_empty() {
            return None;
        }
        self.deadline = next;
        Some(next)
    }
}

/// All entries, starting after the key `last`.
fn in_turn<V>(map: &BTreeMap<u64, V>, last: u64) -> impl Iterator<Item = (u64, &V)> {
    let later = map.range((Bound::Excluded(last), Bound::Unbounded));
    let entries = later.chain(map.range(..=last));
    entries.map(|(key, value)| (*key, value))
}

#[cfg(test)]
mod tests {
    use super::*;

    const SLOTS: Slots = Slots {
        total: 4,
        per_principal: 3,
        per_contending_principal: 1,
        per_client: 2,
    };
    const START: MonotonicTime = MonotonicTime::from_millis(1_000);

    fn push(queue: &mut FairQueue<Requester>, user: &str, client: &str, count: usize) -> Requester {
        let requester = Requester::new(7, Some(user), client);
        for _ in 0..count {
            queue.push(requester, requester);
        }
        requester
    }

    fn pop_all(queue: &mut FairQueue<Requester>, now: MonotonicTime) -> Vec<Requester> {
        std::iter::from_fn(|| queue.pop(now)).collect()
    }

    #[test]
    fn principals_and_their_clients_get_equal_turns() {
        let mut queue = FairQueue::new(SLOTS);
        let flood = push(&mut queue, "fleet", "flood", 1_000);
        let device = push(&mut queue, "fleet", "device", 20);
        let backend = push(&mut queue, "backend", "backend", 20);
        let mut served = Vec::new();
        for _ in 0..40 {
            let requester = queue.pop(START).unwrap();
            queue.finish(requester);
            served.push(requester);
        }
        let turns = |requester| served.iter().filter(|other| **other == requester).count();
        assert_eq!([flood, device, backend].map(turns), [10, 10, 20]);
    }

    #[test]
    fn principal_has_several_slots_only_while_it_is_alone() {
        let mut queue = FairQueue::new(SLOTS);
        let first = push(&mut queue, "fleet", "first", 9);
        assert_eq!(pop_all(&mut queue, START), [first]);
        let later = START.plus_millis(CONTENTION_MS);
        assert_eq!(pop_all(&mut queue, later), [first]);
        let second = push(&mut queue, "fleet", "second", 9);
        assert_eq!(pop_all(&mut queue, later), [second]);

        let backend = push(&mut queue, "backend", "backend", 1);
        assert_eq!(pop_all(&mut queue, later), [backend]);
        queue.finish(first);
        queue.finish(first);
        assert!(pop_all(&mut queue, later).is_empty());
    }

    #[test]
    fn pause_holds_back_only_its_principal() {
        let mut queue = FairQueue::new(SLOTS);
        let flood = push(&mut queue, "fleet", "flood", 1);
        let backend = push(&mut queue, "backend", "backend", 1);
        let removed = queue.push(backend, flood);
        assert_eq!(queue.remove(removed), Some(flood));
        let end = START.plus_millis(10);
        queue.pause(flood.principal, end);
        assert_eq!(pop_all(&mut queue, START), [backend]);
        assert_eq!(queue.take_deadline(START), Some(end));
        assert_eq!(queue.take_deadline(START), None);
        assert_eq!(pop_all(&mut queue, end), [flood]);
        assert!(queue.principals.is_empty() && queue.paused.is_empty());
    }
}
