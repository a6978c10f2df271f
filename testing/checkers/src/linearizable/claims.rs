//! Sequential specification of the ownership of one MQTT client ID, against which a recorded
//! history is checked for linearizability.
//!
//! A node becomes the owner with a *claim*: a compare-and-set whose version number is the *epoch*.
//! In each step, a `response` of `None` means that the caller never got one.
//!
//! Each transition returns `Option<State>`: `None` if the step is impossible in the given state,
//! and `Some(None)` if it leaves the client ID unowned.

use std::collections::BTreeSet;

use super::Specification;

/// The specification. The client ID is initially unowned.
#[derive(Debug, Clone, Default)]
pub struct Claims {
    /// Every epoch that was returned in a `Granted` response. Any other observed epoch must come
    /// from a claim that got no response.
    pub granted: BTreeSet<u64>,
}

/// A node and its incarnation.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct NodeIncarnation {
    pub node: u64,
    pub incarnation: u64,
}

/// The current owner, as returned by a read.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash, PartialOrd, Ord)]
pub struct Ownership {
    pub owner: NodeIncarnation,
    pub epoch: u64,
}

/// The current owner, as tracked by the specification.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct OwnerState {
    owner: NodeIncarnation,
    /// `None` if the claim got no response and no operation has observed its epoch yet.
    epoch: Option<u64>,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimsStep {
    /// Makes `owner` the owner if the current epoch is `expected` (`None`: unowned).
    Claim {
        owner: NodeIncarnation,
        expected: Option<u64>,
        response: Option<ClaimResponse>,
    },
    /// Gives up ownership. Succeeds only for the owning node at the current epoch.
    Release {
        node: u64,
        epoch: u64,
        response: Option<ReleaseResponse>,
    },
    Read(Option<Ownership>),
    /// A node registers a new incarnation, which releases any claim of its earlier ones.
    Register(NodeIncarnation),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ClaimResponse {
    /// The claim succeeded and was assigned this epoch.
    Granted(u64),
    /// The current epoch, given here, differs from the expected one.
    Conflict(Option<u64>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ReleaseResponse {
    Released,
    /// The node is not the owner at that epoch. Contains the current epoch.
    Conflict(Option<u64>),
}

/// The current owner, or `None` if the client ID is unowned.
type State = Option<OwnerState>;

impl Specification for Claims {
    type State = State;
    type Step = ClaimsStep;

    fn initial(&self) -> State {
        None
    }

    fn apply(&self, state: &State, step: &ClaimsStep) -> Option<State> {
        match *step {
            ClaimsStep::Claim {
                owner,
                expected,
                response,
            } => self.claim(*state, owner, expected, response),
            ClaimsStep::Release {
                node,
                epoch,
                response,
            } => self.release(*state, node, epoch, response),
            ClaimsStep::Read(observed) => match observed {
                None => state.is_none().then_some(None),
                Some(ownership) => self
                    .accept_epoch(*state, Some(ownership.epoch))
                    .filter(|state| state.is_some_and(|current| current.owner == ownership.owner)),
            },
            // Always possible. The owner is kept unless it is an earlier incarnation of this node.
            ClaimsStep::Register(incarnation) => Some(state.filter(|current| {
                current.owner.node != incarnation.node
                    || current.owner.incarnation >= incarnation.incarnation
            })),
        }
    }
}

impl Claims {
    fn claim(
        &self,
        state: State,
        owner: NodeIncarnation,
        expected: Option<u64>,
        response: Option<ClaimResponse>,
    ) -> Option<State> {
        let succeeds = is_current(state, expected);
        let owned_at = |epoch| Some(OwnerState { owner, epoch });
        match response {
            Some(ClaimResponse::Granted(epoch)) => succeeds.then(|| owned_at(Some(epoch))),
            Some(ClaimResponse::Conflict(current)) => {
                // A conflict is possible only if the epoch that it reports is current and is not
                // the expected one.
                (current != expected).then(|| self.accept_epoch(state, current))?
            }
            // Without a response, the state alone decides the outcome. If the claim succeeds, its
            // epoch stays unknown until a later operation observes it.
            None if succeeds => Some(owned_at(None)),
            None => Some(state),
        }
    }

    fn release(
        &self,
        state: State,
        node: u64,
        epoch: u64,
        response: Option<ReleaseResponse>,
    ) -> Option<State> {
        let is_owner = state.is_some_and(|current| current.owner.node == node);
        let succeeds = is_owner && is_current(state, Some(epoch));
        match response {
            Some(ReleaseResponse::Released) => succeeds.then_some(None),
            Some(ReleaseResponse::Conflict(current)) => {
                (!succeeds).then(|| self.accept_epoch(state, current))?
            }
            None if succeeds => Some(None),
            None => Some(state),
        }
    }

    /// Returns the state after observing that `epoch` is current, or `None` if that is impossible.
    fn accept_epoch(&self, state: State, epoch: Option<u64>) -> Option<State> {
        match (state, epoch) {
            (None, None) => Some(None),
            (Some(current), Some(observed)) => match current.epoch {
                Some(known) => (known == observed).then_some(state),
                // The owner's claim got no response, so its epoch can be any that was not granted
                // to another claim.
                None => (!self.granted.contains(&observed)).then_some(Some(OwnerState {
                    epoch: Some(observed),
                    ..current
                })),
            },
            (None, Some(_)) | (Some(_), None) => None,
        }
    }
}

/// Whether `expected` is the current epoch. A caller can only expect an epoch that was observed
/// earlier, so an epoch that is still unknown never matches.
fn is_current(state: State, expected: Option<u64>) -> bool {
    match (state, expected) {
        (None, None) => true,
        (Some(current), Some(expected)) => current.epoch == Some(expected),
        (None, Some(_)) | (Some(_), None) => false,
    }
}
