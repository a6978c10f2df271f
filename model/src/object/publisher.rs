//! The publishers that hold an object's messages, as operators see and select them.

use std::fmt;

use rkyv::{Archive, Deserialize, Serialize};

/// A principal, one of its clients, or an anonymous client. Without either name, it stands for the
/// broker and the admin API.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Publisher {
    pub principal: Option<String>,
    pub client_id: Option<String>,
}

/// The part of an object that one publisher holds.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Holding {
    /// Has a client ID if that client holds at least half of what its principal does.
    pub publisher: Publisher,
    pub percent: u8,
}

/// What the object shard's leader reports about an object that is short of space, or has several
/// partitions.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ObjectUsage {
    /// The time until a queue or sink, or a stream that refuses, reaches its size limit. `None`
    /// unless it is growing, and near enough to that limit for an alarm.
    pub full_in_secs: Option<u64>,
    /// Up to three, the largest first. Empty while the object is less than half full, and if no
    /// publisher stands out from thousands of others. The delayed messages have only their largest,
    /// and only while any are refused.
    pub largest: Vec<Holding>,
    /// The same for the dead letters, however few they are.
    pub largest_in_dead_letters: Vec<Holding>,
    /// About the size at which the cores' disks hold the object, if that is below its own limit.
    pub cap_bytes: Option<u64>,
    /// About the size of each [`Part`]. 0 unless the object has other partitions, which need to know.
    pub waiting_bytes: u64,
    pub dead_letter_bytes: u64,
    /// For a closing partition of an ordered queue: the keys of all publishers that may still have
    /// a message waiting in it. `None` while they are unknown, or too many.
    pub waiting_publishers: Option<Vec<u64>>,
}

/// Each part of an object has the object's size limit for itself.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum Part {
    Waiting,
    DeadLetters,
}

impl ObjectUsage {
    pub const fn bytes(&self, part: Part) -> u64 {
        match part {
            Part::Waiting => self.waiting_bytes,
            Part::DeadLetters => self.dead_letter_bytes,
        }
    }

    /// What the partitions with these usages amount to.
    pub(super) fn combine(usages: &[&Self]) -> Self {
        if let [only] = usages {
            return Self::clone(only);
        }
        let total = |part| usages.iter().map(|usage| usage.bytes(part)).sum();
        let caps = usages.iter().filter_map(|usage| usage.cap_bytes);
        Self {
            full_in_secs: usages.iter().filter_map(|usage| usage.full_in_secs).min(),
            largest: combine_holdings(usages, Part::Waiting),
            largest_in_dead_letters: combine_holdings(usages, Part::DeadLetters),
            cap_bytes: caps.reduce(u64::saturating_add),
            waiting_bytes: total(Part::Waiting),
            dead_letter_bytes: total(Part::DeadLetters),
            waiting_publishers: None,
        }
    }
}

fn combine_holdings(usages: &[&ObjectUsage], part: Part) -> Vec<Holding> {
    let mut total = 0.0;
    let mut weights: Vec<(&Publisher, f64)> = Vec::new();
    for usage in usages {
        let holdings = match part {
            Part::Waiting => &usage.largest,
            Part::DeadLetters => &usage.largest_in_dead_letters,
        };
        // A partition that has publishers to name is not empty, however small.
        let bytes = usage.bytes(part).max(u64::from(!holdings.is_empty())) as f64;
        total += bytes;
        for Holding { publisher, percent } in holdings {
            let weight = bytes * f64::from(*percent);
            match weights.iter_mut().find(|(other, _)| *other == publisher) {
                Some((_, sum)) => *sum += weight,
                None => weights.push((publisher, weight)),
            }
        }
    }
    weights.sort_by(|(_, a), (_, b)| b.total_cmp(a));
    let largest = weights.into_iter().take(Holding::MAX_REPORTED);
    let holdings = largest.map(|(publisher, weight)| Holding {
        publisher: publisher.clone(),
        percent: (weight / total).ceil() as u8,
    });
    holdings.collect()
}

impl Holding {
    pub const MAX_REPORTED: usize = 3;
}

impl fmt::Display for Publisher {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match (&self.principal, &self.client_id) {
            (Some(user), Some(client)) => write!(formatter, "client {client:?} of user {user:?}"),
            (Some(user), None) => write!(formatter, "user {user:?}"),
            (None, Some(client)) => write!(formatter, "anonymous client {client:?}"),
            (None, None) => formatter.write_str("the broker or the admin API"),
        }
    }
}
