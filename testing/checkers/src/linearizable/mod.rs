//! Linearizability checking: could a single copy of an object, executing one operation at a time,
//! have produced the responses that concurrent clients observed?
//!
//! The checkers use only the clients' own timestamps and responses, and are tested against a
//! brute-force implementation of the definition.
//!
//! - [`wgl`]: a general search that works for any [`Specification`].
//! - [`unique`]: a fast check for registers whose writes all have distinct values.
//! - [`register`] and [`claims`]: specifications of a register and of client ID ownership.

pub mod claims;
pub mod register;
pub mod unique;
pub mod wgl;

#[cfg(test)]
mod brute_force;
#[cfg(test)]
mod tests;

use std::fmt::Debug;
use std::hash::Hash;

/// The sequential behaviour of an object.
pub trait Specification {
    type State: Clone + Eq + Hash + Debug;
    /// An operation together with the response that its client observed.
    type Step: Clone + Debug;

    fn initial(&self) -> Self::State;

    /// Returns the state after `step`, or `None` if its response is impossible in `state`.
    fn apply(&self, state: &Self::State, step: &Self::Step) -> Option<Self::State>;
}

/// An operation and the interval from its invocation to its response.
#[derive(Debug, Clone)]
pub struct Span<S> {
    pub invoked: u64,
    /// `None` if the client got no response. The operation may then take effect at any later time,
    /// or never.
    pub completed: Option<u64>,
    pub step: S,
}

impl<S> Span<S> {
    /// Whether this operation completed before `other` was invoked. Every linearization must
    /// preserve this real-time order. Operations whose intervals touch are concurrent.
    pub fn precedes(&self, other: &Self) -> bool {
        self.completed
            .is_some_and(|completed| completed < other.invoked)
    }
}
