//! Clients that issue random reads, writes and claims to their local core.
//!
//! Time is divided into *windows*. Clients move to fresh objects in each window, which keeps each
//! linearizability search short.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use quorate_checkers::linearizable::claims::{NodeIncarnation, Ownership};
use quorate_checkers::rng::Rng;
use quorate_core::{Core, ProposeError};
use quorate_model::ids::{Epoch, NodeId, Revision};
use quorate_model::retained::RetainedOwner;
use quorate_model::session::SessionGrant;
use quorate_model::state::ClusterState;
use quorate_model::state::command::Command;
use quorate_model::state::reply::{Rejection, Reply};

use crate::engine::runtime::lock;
use crate::scenarios::raft::history::{Action, Object, Outcome, Response};
use crate::scenarios::raft::{World, object_names};

/// How long clients use one set of objects.
const WINDOW_MS: u64 = 2_500;
/// Object numbers reserved per window; more than any window uses.
const OBJECTS_PER_WINDOW: u64 = 32;
const CLIENT_IDS_PER_WINDOW: u64 = 2;

/// A workload client, bound to one incarnation of a node. It is not an MQTT client: in this file,
/// `Object::Client` and variables named `client` are numbers that stand for MQTT client IDs.
pub struct Client {
    world: Arc<World>,
    core: Core,
    process: NodeIncarnation,
    rng: Rng,
    /// Cluster-wide index of this client, which determines the objects that it shares with others.
    index: u64,
    /// The last known ownership epoch of each MQTT client ID; `None` if it had no owner.
    epochs: BTreeMap<u32, Option<u64>>,
}

impl Client {
    pub fn new(
        world: Arc<World>,
        core: Core,
        process: NodeIncarnation,
        index: u64,
        rng: Rng,
    ) -> Self {
        Self {
            world,
            core,
            process,
            rng,
            index,
            epochs: BTreeMap::new(),
        }
    }

    pub async fn run(mut self) {
        while self.world.is_load_running() {
            let action = self.choose_action();
            self.perform(action).await;
            let think_ms = self.rng.below(self.world.plan.load.think_ms + 1);
            tokio::time::sleep(Duration::from_millis(think_ms)).await;
        }
    }

    /// Retries until a write and a read both succeed, which shows that the node has recovered.
    pub async fn probe_until_available(&mut self) {
        // A setting that only this node uses, numbered far above those of the regular workload.
        let object = Object::Setting(u32::MAX - self.process.node as u32);
        loop {
            let value = lock(&self.world.oracle).unique_value();
            let write_response = self.perform(Action::Write(object, Some(value))).await;
            if write_response.is_some() && self.perform(Action::Read(object)).await.is_some() {
                return;
            }
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    /// Registers this incarnation with the cluster by proposing `MemberUp` until it succeeds.
    pub async fn register_incarnation(&mut self) {
        while self.perform(Action::MemberUp).await != Some(Response::Done) {
            tokio::time::sleep(Duration::from_millis(50)).await;
        }
    }

    fn choose_action(&mut self) -> Action {
        let load = self.world.plan.load;
        let roll = self.rng.below(100);
        if roll < load.claim_percent {
            return self.choose_ownership_action();
        }
        let object = self.choose_object();
        if roll < load.claim_percent + load.read_percent {
            return if self.rng.percent(20) {
                Action::ReadStale(object)
            } else {
                Action::Read(object)
            };
        }
        if self.rng.percent(10) {
            return Action::Write(object, None);
        }
        // A route's value is the incarnation that added it.
        let value = match object {
            Object::Route(..) => self.process.incarnation,
            _ => lock(&self.world.oracle).unique_value(),
        };
        Action::Write(object, Some(value))
    }

    /// Picks a read, release or claim of one of the current window's MQTT client IDs.
    fn choose_ownership_action(&mut self) -> Action {
        let slot = self.rng.below(CLIENT_IDS_PER_WINDOW);
        let client = self.object_number(slot);
        let known_epoch = self.epochs.get(&client).copied().flatten();
        match self.rng.below(10) {
            0..=2 => Action::Read(Object::Client(client)),
            3 => Action::ReadStale(Object::Client(client)),
            4..=5 if known_epoch.is_some() => Action::Release {
                client,
                epoch: known_epoch.unwrap_or_default(),
            },
            _ => Action::Claim {
                client,
                expected: known_epoch,
            },
        }
    }

    /// Picks an object from one of two adjacent *slots* (object numbers within the window). There
    /// are half as many slots as clients, so about four clients contend for each slot.
    fn choose_object(&mut self) -> Object {
        let plan = &self.world.plan;
        let slot_count = (plan.nodes().len() as u64 * plan.load.clients_per_node / 2).max(2);
        let nodes = plan.nodes();
        let slot = (self.index + self.rng.below(2)) % slot_count;
        let number = self.object_number(slot);
        match self.rng.below(4) {
            0 | 1 => Object::Setting(number),
            2 => Object::Retained(number),
            _ if self.rng.percent(50) => Object::Route(number, self.process.node),
            _ => Object::Route(number, *self.rng.pick(&nodes)),
        }
    }

    /// Returns the number of the object at `slot` in the current time window.
    fn object_number(&self, slot: u64) -> u32 {
        let now_ms = lock(&self.world.oracle).now() / 1_000;
        (now_ms / WINDOW_MS * OBJECTS_PER_WINDOW + slot) as u32
    }

    /// Executes `action`, records it in the history and returns the response, if any.
    async fn perform(&mut self, action: Action) -> Option<Response> {
        let action = match action {
            // A node can write only its own routes.
            Action::Write(object @ Object::Route(_, node), _) if node != self.process.node => {
                Action::Read(object)
            }
            other => other,
        };
        let id = lock(&self.world.oracle).invoke(self.process, action);
        let result = match action {
            Action::Read(object) => self.read(object).await,
            Action::ReadStale(object) => self.read_stale(object),
            Action::Write(..)
            | Action::Claim { .. }
            | Action::Release { .. }
            | Action::MemberUp => {
                self.propose(to_command(action, self.process, &self.world))
                    .await
            }
        };
        let mut oracle = lock(&self.world.oracle);
        let at = oracle.now();
        let outcome = match result {
            Ok((revision, response)) => Outcome::Acknowledged {
                at,
                revision: revision.get(),
                response,
            },
            Err(FailureEffect::None) => Outcome::Failed { at },
            Err(FailureEffect::Unknown) => Outcome::Unknown { at },
        };
        oracle.complete(id, outcome);
        drop(oracle);
        let response = result.ok().map(|(_, response)| response);
        self.update_known_epoch(action, response);
        response
    }

    async fn propose(&self, command: Command) -> Result<(Revision, Response), FailureEffect> {
        let committed = self.core.propose(command).await.map_err(failure_effect)?;
        let response = match committed.reply {
            Reply::Done | Reply::Subscribed { .. } | Reply::RuleAdded { .. } => Response::Done,
            Reply::Claimed { epoch }
            | Reply::ClaimedWithPreviousWill { epoch, .. }
            | Reply::SessionClaimed(SessionGrant { epoch, .. })
            | Reply::SessionResumed(SessionGrant { epoch, .. }, ..) => {
                Response::Claimed(epoch.revision().get())
            }
            Reply::Rejected(Rejection::ClaimLost { current }) => {
                Response::ClaimLost(current.map(|epoch| epoch.revision().get()))
            }
            // The claim was not granted: the owner, which is up, was only asked to hand over.
            Reply::HandoverPending { .. } => return Err(FailureEffect::None),
            // The incarnation was superseded. The history has no response for that.
            Reply::Rejected(_) => return Err(FailureEffect::Unknown),
        };
        Ok((committed.revision, response))
    }

    async fn read(&self, object: Object) -> Result<(Revision, Response), FailureEffect> {
        let read = self
            .core
            .read(move |state| read_object(state, object))
            .await;
        let read = read.map_err(|_| FailureEffect::None)?;
        Ok((read.revision, read.value))
    }

    fn read_stale(&self, object: Object) -> Result<(Revision, Response), FailureEffect> {
        let stale = self.core.read_stale(|state| read_object(state, object));
        Ok((stale.revision, stale.value))
    }

    fn update_known_epoch(&mut self, action: Action, response: Option<Response>) {
        let (client, epoch) = match (action, response) {
            (Action::Claim { client, .. }, Some(Response::Claimed(epoch))) => (client, Some(epoch)),
            (
                Action::Claim { client, .. } | Action::Release { client, .. },
                Some(Response::ClaimLost(current)),
            ) => (client, current),
            (Action::Release { client, .. }, Some(Response::Done)) => (client, None),
            (Action::Read(Object::Client(client)), Some(Response::Owner(owner))) => {
                (client, owner.map(|owner| owner.epoch))
            }
            _ => return,
        };
        self.epochs.insert(client, epoch);
    }
}

/// The effect of a failed operation on the cluster state: definitely none, or unknown.
#[derive(Debug, Clone, Copy)]
enum FailureEffect {
    None,
    Unknown,
}

fn failure_effect(error: ProposeError) -> FailureEffect {
    match error {
        ProposeError::NotSent
        | ProposeError::Overloaded
        | ProposeError::TooLarge { .. }
        | ProposeError::TooMany { .. }
        | ProposeError::NotFinalized { .. }
        | ProposeError::NoCommands => FailureEffect::None,
        // Unlike `Reply::Rejected`, the answer to one command, this `Rejected` refuses a whole
        // request. The request may have been a retry of one that was already applied.
        ProposeError::Timeout | ProposeError::Rejected(_) | ProposeError::Stopped => {
            FailureEffect::Unknown
        }
    }
}

/// Returns random letters, as padding that compresses poorly.
fn random_padding(count: usize, seed: u64) -> String {
    let mut rng = Rng::new(seed);
    let letter = |_| char::from(b'a' + rng.below(26) as u8);
    (0..count).map(letter).collect()
}

fn to_command(action: Action, process: NodeIncarnation, world: &World) -> Command {
    match action {
        Action::Write(Object::Setting(number), Some(value)) => Command::SetSetting {
            key: object_names::setting_key(number),
            value: format!(
                "{value} {}",
                random_padding(world.plan.load.value_bytes, value)
            ),
        },
        Action::Write(Object::Setting(number), None) => Command::RemoveSetting {
            key: object_names::setting_key(number),
        },
        Action::Write(Object::Retained(number), Some(value)) => Command::Retain {
            publisher: None,
            topic: object_names::topic(number),
            message: object_names::message(value),
            owner: RetainedOwner::default(),
        },
        Action::Write(Object::Retained(number), None) => Command::ClearRetained {
            publisher: None,
            topic: object_names::topic(number),
        },
        Action::Write(Object::Route(number, _), Some(_)) => Command::AddRoute {
            filter: object_names::filter(number),
        },
        Action::Write(Object::Route(number, _), None) => Command::RemoveRoute {
            filter: object_names::filter(number),
        },
        Action::Claim { client, expected } => Command::Claim {
            client: object_names::client_id(client),
            expected_epoch: expected.map(epoch_at),
        },
        Action::Release {
            client,
            epoch: owned_epoch,
        } => Command::Release {
            client: object_names::client_id(client),
            epoch: epoch_at(owned_epoch),
        },
        Action::MemberUp => Command::MemberUp {
            incarnation: quorate_model::ids::Incarnation::new(process.incarnation),
            addresses: Vec::new(),
            max_version: 1,
            memory_limit: None,
            version: "sim".to_owned(),
        },
        Action::Write(Object::Client(_), _) | Action::Read(_) | Action::ReadStale(_) => {
            unreachable!("{action:?} has no corresponding command")
        }
    }
}

fn epoch_at(revision: u64) -> Epoch {
    Epoch::new(Revision::new(revision))
}

/// Reads an object from the cluster state, in the form that the history records.
pub fn read_object(state: &ClusterState, object: Object) -> Response {
    let view = state.view();
    match object {
        Object::Setting(number) => Response::Value(
            view.setting(&object_names::setting_key(number))
                .and_then(object_names::parse_value),
        ),
        Object::Retained(number) => Response::Value(
            view.retained(&object_names::topic(number))
                .and_then(|retained| object_names::parse_message_value(&retained.message)),
        ),
        Object::Route(number, node) => {
            let filter = object_names::filter(number);
            let node = NodeId::new(node);
            Response::Value(
                view.routes()
                    .find(|(owner, route_filter, _)| *owner == node && *route_filter == filter)
                    .map(|(_, _, incarnation)| incarnation.get()),
            )
        }
        Object::Client(number) => Response::Owner(owner_of(state, number)),
    }
}

pub fn owner_of(state: &ClusterState, client: u32) -> Option<Ownership> {
    state
        .owner(&object_names::client_id(client))
        .map(|owner| Ownership {
            owner: NodeIncarnation {
                node: owner.node.get(),
                incarnation: owner.incarnation.get(),
            },
            epoch: owner.epoch.revision().get(),
        })
}

/// Returns the client IDs whose owner may change at `now_ms`: those of the current window and, for
/// requests still in flight, of the previous two.
pub fn active_client_ids(now_ms: u64) -> Vec<u32> {
    let window = now_ms / WINDOW_MS;
    (window.saturating_sub(2)..=window)
        .flat_map(|window| {
            (0..CLIENT_IDS_PER_WINDOW).map(move |slot| (window * OBJECTS_PER_WINDOW + slot) as u32)
        })
        .collect()
}
