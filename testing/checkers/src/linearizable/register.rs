//! Sequential specification of a register, for the linearizability checker: one value that clients
//! write, remove and read.

use super::Specification;

/// The specification. The register is initially empty.
#[derive(Debug, Clone, Copy, Default)]
pub struct Register;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum RegisterStep {
    /// `None` removes the value.
    Write(Option<u64>),
    /// A read and the value that it returned.
    Read(Option<u64>),
    /// Removes the register's value if it is less than the given minimum. This models a node's
    /// registration of a topic filter: the value is the node's restart count when it registered,
    /// and a restart drops the registrations with a lower count.
    Expire(u64),
}

impl Specification for Register {
    type State = Option<u64>;
    type Step = RegisterStep;

    fn initial(&self) -> Self::State {
        None
    }

    fn apply(&self, state: &Self::State, step: &Self::Step) -> Option<Self::State> {
        match step {
            RegisterStep::Write(value) => Some(*value),
            RegisterStep::Expire(minimum) => Some(state.filter(|value| value >= minimum)),
            RegisterStep::Read(value) => (value == state).then_some(*state),
        }
    }
}
