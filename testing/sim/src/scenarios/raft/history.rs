//! The client operations of a Raft run, with their responses and times, and their conversion into
//! input for the linearizability checker.

use std::collections::{BTreeMap, BTreeSet};

use quorate_checkers::history::Micros;
use quorate_checkers::linearizable::Span;
use quorate_checkers::linearizable::claims::{
    ClaimResponse, Claims, ClaimsStep, NodeIncarnation, Ownership, ReleaseResponse,
};
use quorate_checkers::linearizable::register::RegisterStep;

/// An item of cluster state that clients read and write, identified by number.
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Object {
    /// An entry in the cluster's replicated key-value settings.
    Setting(u32),
    /// The retained message of a topic.
    Retained(u32),
    /// A topic filter and the node that subscribes to it. Its value is the incarnation that added
    /// the route.
    Route(u32, u64),
    /// The ownership record of an MQTT client ID.
    Client(u32),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Action {
    /// Sets the object, or removes it if the value is `None`. Values of settings and retained
    /// messages are unique within a run.
    Write(Object, Option<u64>),
    /// A linearizable read.
    Read(Object),
    /// A local read that may be stale. It is checked only against the revision that it reports.
    ReadStale(Object),
    /// Takes ownership of a client ID if its current epoch equals `expected`.
    Claim { client: u32, expected: Option<u64> },
    /// Gives up ownership of a client ID that was claimed at `epoch`.
    Release { client: u32, epoch: u64 },
    /// Registers the node's new incarnation, which expires the routes and claims of earlier ones.
    MemberUp,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub enum Response {
    Done,
    Value(Option<u64>),
    Owner(Option<Ownership>),
    /// The claim succeeded with this epoch.
    Claimed(u64),
    /// The expected epoch did not match. Contains the current epoch, if the ID has an owner.
    ClaimLost(Option<u64>),
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub enum Outcome {
    /// Still in flight, or its node died before the response arrived.
    Pending,
    Acknowledged {
        at: Micros,
        revision: u64,
        response: Response,
    },
    /// Failed and definitely had no effect.
    Failed { at: Micros },
    /// Failed or timed out, but may have taken effect or may still do so.
    Unknown { at: Micros },
}

#[derive(Debug, Clone)]
pub struct Operation {
    /// The node and incarnation that issued the operation.
    pub process: NodeIncarnation,
    pub invoked_at: Micros,
    pub action: Action,
    pub outcome: Outcome,
}

/// Index of an operation in a [`History`].
#[derive(Debug, Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct OperationId(pub usize);

#[derive(Debug, Clone, Default)]
pub struct History {
    operations: Vec<Operation>,
}

impl History {
    pub fn invoke(
        &mut self,
        process: NodeIncarnation,
        invoked_at: Micros,
        action: Action,
    ) -> OperationId {
        self.operations.push(Operation {
            process,
            invoked_at,
            action,
            outcome: Outcome::Pending,
        });
        OperationId(self.operations.len() - 1)
    }

    pub fn complete(&mut self, id: OperationId, outcome: Outcome) {
        let operation = &mut self.operations[id.0];
        assert_eq!(
            operation.outcome,
            Outcome::Pending,
            "{id:?} completed twice"
        );
        operation.outcome = outcome;
    }

    pub fn operations(&self) -> &[Operation] {
        &self.operations
    }

    pub fn operation(&self, id: OperationId) -> &Operation {
        &self.operations[id.0]
    }

    /// Returns every object that an operation referred to.
    pub fn objects(&self) -> BTreeSet<Object> {
        let operations = self.operations.iter();
        operations
            .filter_map(|operation| operation.action.object())
            .collect()
    }

    /// Groups reads and writes by object, so that each object can be checked as a read/write
    /// register.
    pub fn registers(&self) -> BTreeMap<Object, Vec<Span<RegisterStep>>> {
        let mut registers: BTreeMap<Object, Vec<Span<RegisterStep>>> = BTreeMap::new();
        for operation in &self.operations {
            if let Some((object, step)) = register_step(operation)
                && let Some(span) = to_span(operation, step)
            {
                registers.entry(object).or_default().push(span);
            }
        }
        for (object, spans) in &mut registers {
            // A new incarnation removes the routes that the node's earlier ones added.
            if let Object::Route(_, node) = object {
                spans.extend(self.member_up_operations(*node).filter_map(|operation| {
                    to_span(
                        operation,
                        RegisterStep::Expire(operation.process.incarnation),
                    )
                }));
            }
            drop_unobserved_writes(spans);
        }
        registers
    }

    /// Groups ownership operations by client ID. Each group comes with the specification to check
    /// it against (`Claims`), which lists the epochs that acknowledged claims returned.
    pub fn claims(&self) -> BTreeMap<u32, (Claims, Vec<Span<ClaimsStep>>)> {
        let mut claims: BTreeMap<u32, (Claims, Vec<Span<ClaimsStep>>)> = BTreeMap::new();
        for operation in &self.operations {
            let Some((client, step)) = claims_step(operation) else {
                continue;
            };
            let (model, spans) = claims.entry(client).or_default();
            if let Outcome::Acknowledged {
                response: Response::Claimed(epoch),
                ..
            } = operation.outcome
            {
                model.granted.insert(epoch);
            }
            spans.extend(to_span(operation, step));
        }
        // A new incarnation expires only the claims of its own node, so include `MemberUp` only for
        // nodes that claimed this client ID. Each unacknowledged `MemberUp` doubles the number of
        // orderings that the checker must search.
        let mut claimants: BTreeMap<u32, BTreeSet<u64>> = BTreeMap::new();
        for operation in &self.operations {
            if let Action::Claim { client, .. } = operation.action {
                let claimants = claimants.entry(client).or_default();
                claimants.insert(operation.process.node);
            }
        }
        for (client, (_, spans)) in &mut claims {
            for node in claimants.get(client).into_iter().flatten() {
                spans.extend(self.member_up_operations(*node).filter_map(|operation| {
                    to_span(operation, ClaimsStep::Register(operation.process))
                }));
            }
        }
        claims
    }

    fn member_up_operations(&self, node: u64) -> impl Iterator<Item = &Operation> {
        self.operations.iter().filter(move |operation| {
            operation.action == Action::MemberUp && operation.process.node == node
        })
    }
}

impl Action {
    pub fn object(&self) -> Option<Object> {
        match *self {
            Self::Write(object, _) | Self::Read(object) | Self::ReadStale(object) => Some(object),
            Self::Claim { client, .. } | Self::Release { client, .. } => {
                Some(Object::Client(client))
            }
            Self::MemberUp => None,
        }
    }
}

impl Operation {
    pub fn is_read(&self) -> bool {
        matches!(self.action, Action::Read(_) | Action::ReadStale(_))
    }

    /// Returns the completion time, revision and response, if the operation was acknowledged.
    pub fn acknowledged(&self) -> Option<(Micros, u64, Response)> {
        match self.outcome {
            Outcome::Acknowledged {
                at,
                revision,
                response,
            } => Some((at, revision, response)),
            Outcome::Pending | Outcome::Failed { .. } | Outcome::Unknown { .. } => None,
        }
    }
}

/// Returns the interval in which the operation may have taken effect, or `None` if it definitely
/// failed.
fn to_span<S>(operation: &Operation, step: S) -> Option<Span<S>> {
    let completed = match operation.outcome {
        Outcome::Failed { .. } => return None,
        Outcome::Acknowledged { at, .. } => Some(at),
        Outcome::Pending | Outcome::Unknown { .. } => None,
    };
    Some(Span {
        invoked: operation.invoked_at,
        completed,
        step,
    })
}

fn register_step(operation: &Operation) -> Option<(Object, RegisterStep)> {
    match operation.action {
        Action::Write(object, value) => Some((object, RegisterStep::Write(value))),
        Action::Read(object) => match operation.acknowledged() {
            Some((_, _, Response::Value(value))) => Some((object, RegisterStep::Read(value))),
            _ => None,
        },
        Action::ReadStale(_) | Action::Claim { .. } | Action::Release { .. } | Action::MemberUp => {
            None
        }
    }
}

fn claims_step(operation: &Operation) -> Option<(u32, ClaimsStep)> {
    let response = operation.acknowledged().map(|(_, _, response)| response);
    match operation.action {
        Action::Claim { client, expected } => Some((
            client,
            ClaimsStep::Claim {
                owner: operation.process,
                expected,
                response: response.and_then(|response| match response {
                    Response::Claimed(epoch) => Some(ClaimResponse::Granted(epoch)),
                    Response::ClaimLost(current) => Some(ClaimResponse::Conflict(current)),
                    Response::Done | Response::Value(_) | Response::Owner(_) => None,
                }),
            },
        )),
        Action::Release { client, epoch } => Some((
            client,
            ClaimsStep::Release {
                node: operation.process.node,
                epoch,
                response: response.and_then(|response| match response {
                    Response::Done => Some(ReleaseResponse::Released),
                    Response::ClaimLost(current) => Some(ReleaseResponse::Conflict(current)),
                    Response::Claimed(_) | Response::Value(_) | Response::Owner(_) => None,
                }),
            },
        )),
        Action::Read(Object::Client(client)) => match response {
            Some(Response::Owner(owner)) => Some((client, ClaimsStep::Read(owner))),
            _ => None,
        },
        Action::Write(..) | Action::Read(_) | Action::ReadStale(_) | Action::MemberUp => None,
    }
}

/// Drops unacknowledged writes whose value was never read. They cannot affect whether the history
/// is linearizable, and each one doubles the search space.
fn drop_unobserved_writes(spans: &mut Vec<Span<RegisterStep>>) {
    let read_values: BTreeSet<Option<u64>> = spans
        .iter()
        .filter_map(|span| match span.step {
            RegisterStep::Read(value) => Some(value),
            RegisterStep::Write(_) | RegisterStep::Expire(_) => None,
        })
        .collect();
    spans.retain(|span| match span.step {
        RegisterStep::Write(value) => span.completed.is_some() || read_values.contains(&value),
        RegisterStep::Read(_) | RegisterStep::Expire(_) => true,
    });
}
