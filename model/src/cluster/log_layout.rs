//! The shards of the message log and the cores that store each.
//!
//! The state machine plans the placement whenever the cores change. The cores carry it out, and
//! report each step with a [`PlacementEvent`]:
//!
//! ```text
//!         StoreCreated          plan           Reconciled            StoreDeleted
//! Joining ───────────> Active ───────> Leaving ─────────> Released ───────────> (none)
//! ```
//!
//! A core that returns to a shard has lost its Raft vote and log there. That is safe only if no
//! replica still counts it as a voter from before. A shard therefore releases replicas once all
//! the remaining ones have the new membership, and gains none while a released one still exists.

use std::collections::BTreeMap;

use rkyv::rancor::{Fallible, Source};
use rkyv::with::AsVec;
use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::member::Member;
use crate::digest::RowHasher;
use crate::ids::NodeId;
use crate::limits::MAX_SHARDS;
use crate::table::Row;

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize)]
pub struct LogLayout {
    /// The number of cores that store each shard, if the cluster has that many.
    replication: u8,
    /// At most `MAX_SHARDS` *session shards*, and then the *object shard*, which stores streams,
    /// queues and delayed messages. Their number is fixed, because it determines which shard holds
    /// a message.
    shards: Vec<ShardPlacement>,
}

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct ShardPlacement {
    /// Counts the changes to `replicas`.
    pub version: u64,
    #[rkyv(with = AsVec)]
    pub replicas: BTreeMap<NodeId, ReplicaState>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum ReplicaState {
    /// Like `Joining`, and the core also initialises the shard's Raft group.
    Founding,
    /// The core is to create an empty store.
    Joining,
    /// The store exists, and the core is a voter or is to become one.
    Active,
    /// The shard's leader is to remove the core from the Raft group.
    Leaving,
    /// The core is to delete its store.
    Released,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum PlacementEvent {
    StoreCreated,
    /// From the shard's leader: the voters are the active replicas of this version of the
    /// placement, and each has stored that membership.
    Reconciled {
        version: u64,
    },
    StoreDeleted,
}

impl ReplicaState {
    /// Whether the core is to store the shard from now on.
    pub const fn is_assigned(self) -> bool {
        matches!(self, Self::Founding | Self::Joining | Self::Active)
    }

    /// Whether the core must have a store, which may hold acknowledged data.
    pub const fn has_data(self) -> bool {
        matches!(self, Self::Active | Self::Leaving)
    }
}

impl ShardPlacement {
    pub fn state(&self, node: NodeId) -> Option<ReplicaState> {
        self.replicas.get(&node).copied()
    }

    /// The cores whose state satisfies `predicate`, in the order of their IDs.
    pub fn nodes(&self, predicate: impl Fn(ReplicaState) -> bool) -> impl Iterator<Item = NodeId> {
        let replicas = self.replicas.iter();
        replicas.filter_map(move |(node, state)| predicate(*state).then_some(*node))
    }

    pub fn has(&self, state: ReplicaState) -> bool {
        self.replicas.values().any(|other| *other == state)
    }

    /// Whether no replica is being added or removed.
    pub fn is_settled(&self) -> bool {
        self.replicas
            .values()
            .all(|state| *state == ReplicaState::Active)
    }

    fn set(&mut self, node: NodeId, state: Option<ReplicaState>) {
        self.version = self.version.wrapping_add(1);
        match state {
            Some(state) => self.replicas.insert(node, state),
            None => self.replicas.remove(&node),
        };
    }
}

impl LogLayout {
    /// The layout of a new cluster, whose only core is `founder`. `shards` counts the session
    /// shards.
    pub(crate) fn new(shards: u8, replication: u8, founder: NodeId) -> Self {
        assert!(shards <= MAX_SHARDS, "{shards} shards");
        let placement = ShardPlacement {
            version: 0,
            replicas: BTreeMap::from([(founder, ReplicaState::Founding)]),
        };
        Self {
            replication,
            shards: vec![placement; usize::from(shards) + 1],
        }
    }

    /// The layout of the same shards after `node` has been given the only replica of each.
    pub(crate) fn moved_to(&self, node: NodeId) -> Self {
        let mut layout = Self::new(self.session_shard_count(), self.replication, node);
        for shard in &mut layout.shards {
            shard.set(node, Some(ReplicaState::Active));
        }
        layout
    }

    pub const fn replication(&self) -> u8 {
        self.replication
    }

    pub fn session_shard_count(&self) -> u8 {
        self.shard_count().saturating_sub(1)
    }

    pub fn object_shard(&self) -> u8 {
        self.session_shard_count()
    }

    /// Includes the object shard.
    pub fn shard_count(&self) -> u8 {
        self.shards.len() as u8
    }

    pub fn shard(&self, number: u8) -> Option<&ShardPlacement> {
        self.shards.get(usize::from(number))
    }

    pub fn shards(&self) -> impl Iterator<Item = (u8, &ShardPlacement)> {
        (0..).zip(&self.shards)
    }

    /// The replica that should lead `shard`, chosen so that the cores lead similar numbers.
    pub fn preferred_leader(&self, shard: u8) -> Option<NodeId> {
        let mut led = BTreeMap::<NodeId, usize>::new();
        let mut leader = None;
        for placement in self.shards.get(..=usize::from(shard))? {
            let active = placement.nodes(|state| state == ReplicaState::Active);
            leader = active.min_by_key(|node| (led.get(node).copied(), self.load(*node)));
            if let Some(leader) = leader {
                *led.entry(leader).or_default() += 1;
            }
        }
        leader
    }

    /// The number of shards that `node` is to store.
    fn load(&self, node: NodeId) -> usize {
        let states = self.shards.iter().filter_map(|shard| shard.state(node));
        states.filter(|state| state.is_assigned()).count()
    }

    pub(crate) fn apply(&mut self, shard: u8, sender: NodeId, event: PlacementEvent) {
        use ReplicaState::{Active, Founding, Joining, Leaving, Released};
        let Some(shard) = self.shards.get_mut(usize::from(shard)) else {
            return;
        };
        match (event, shard.state(sender)) {
            (PlacementEvent::StoreCreated, Some(Founding | Joining)) => {
                shard.set(sender, Some(Active));
            }
            (PlacementEvent::StoreDeleted, Some(Released)) => shard.set(sender, None),
            (PlacementEvent::Reconciled { version }, _) if version == shard.version => {
                let leaving: Vec<NodeId> = shard.nodes(|state| state == Leaving).collect();
                for node in leaving {
                    shard.set(node, Some(Released));
                }
            }
            _ => {}
        }
    }

    /// Takes shards away from cores that leave, replaces the missing replicas, and, if nothing else
    /// is in progress, starts one move that evens out the load.
    pub(crate) fn plan<'a>(&mut self, members: impl Iterator<Item = &'a Member>) {
        let cores: Vec<&Member> = members.filter(|member| member.roles.is_core()).collect();
        for shard in &mut self.shards {
            for (node, state) in shard.replicas.clone() {
                let is_retiring = cores
                    .iter()
                    .find(|core| core.id == node)
                    .map(|core| core.retiring);
                match (is_retiring, state) {
                    (None, _) => shard.set(node, None),
                    (Some(true), ReplicaState::Joining) => {
                        shard.set(node, Some(ReplicaState::Released));
                    }
                    (Some(true), ReplicaState::Active) => {
                        shard.set(node, Some(ReplicaState::Leaving));
                    }
                    _ => {}
                }
            }
        }
        let eligible = cores.iter().filter(|core| !core.retiring && core.is_up());
        let eligible: Vec<NodeId> = eligible.map(|core| core.id).collect();
        for shard in 0..self.shards.len() {
            self.fill(shard, &eligible);
        }
        if self.shards.iter().all(ShardPlacement::is_settled) {
            self.rebalance(&eligible);
        }
    }

    fn fill(&mut self, shard: usize, eligible: &[NodeId]) {
        loop {
            let placement = &self.shards[shard];
            if placement.nodes(ReplicaState::is_assigned).count() >= usize::from(self.replication)
                || placement.has(ReplicaState::Released)
            {
                return;
            }
            // A core that was being moved away is preferred, because it still has the data.
            let candidates = eligible
                .iter()
                .filter_map(|&node| match placement.state(node) {
                    Some(ReplicaState::Leaving) => Some((node, ReplicaState::Active)),
                    None => Some((node, ReplicaState::Joining)),
                    Some(_) => None,
                });
            let best = candidates.min_by_key(|(node, state)| (!state.has_data(), self.load(*node)));
            let Some((node, state)) = best else {
                return;
            };
            self.shards[shard].set(node, Some(state));
        }
    }

    fn rebalance(&mut self, eligible: &[NodeId]) {
        let loads = || eligible.iter().map(|node| (self.load(*node), *node));
        let (Some((least, to)), Some((most, from))) = (loads().min(), loads().max()) else {
            return;
        };
        let is_movable =
            |shard: &&mut ShardPlacement| shard.state(from).is_some() && shard.state(to).is_none();
        if most > least + 1
            && let Some(shard) = self.shards.iter_mut().find(is_movable)
        {
            shard.set(from, Some(ReplicaState::Leaving));
            shard.set(to, Some(ReplicaState::Joining));
        }
    }
}

impl Row for LogLayout {
    const TAG: u8 = 50;

    fn hash(&self, hasher: &mut RowHasher) {
        hasher.write_u64(u64::from(self.replication));
        for shard in &self.shards {
            hasher.write_u64(shard.version);
            hasher.write_u64(shard.replicas.len() as u64);
            for (node, state) in &shard.replicas {
                hasher.write_u64(node.get());
                hasher.write_u64(*state as u64);
            }
        }
    }
}

#[derive(Debug, thiserror::Error)]
#[error("the message log has {0} shards, but at most {MAX_SHARDS} are allowed")]
struct TooManyShards(usize);

/// Written by hand, so that no snapshot or change can break the bound on the number of shards.
impl<D> Deserialize<LogLayout, D> for ArchivedLogLayout
where
    D: Fallible + ?Sized,
    D::Error: Source,
{
    fn deserialize(&self, deserializer: &mut D) -> Result<LogLayout, D::Error> {
        let session_shards = self.shards.len().saturating_sub(1);
        if session_shards > usize::from(MAX_SHARDS) {
            return Err(D::Error::new(TooManyShards(session_shards)));
        }
        Ok(LogLayout {
            replication: self.replication,
            shards: self.shards.deserialize(deserializer)?,
        })
    }
}

#[cfg(test)]
mod tests {
    use super::ReplicaState::{Active, Leaving, Released};
    use super::*;
    use crate::frame::{self, Format};
    use crate::samples;

    /// A shard at version 9, whose replicas are on the cores 1, 2 and so on.
    fn one_shard(states: &[ReplicaState]) -> LogLayout {
        let replicas = (1..).map(NodeId::new).zip(states.iter().copied());
        LogLayout {
            replication: 3,
            shards: vec![ShardPlacement {
                version: 9,
                replicas: replicas.collect(),
            }],
        }
    }

    fn core(id: u64) -> Member {
        samples::member(samples::core(id))
    }

    /// Carries out all steps, as the cores would.
    fn settle(layout: &mut LogLayout, cores: &[Member]) {
        layout.plan(cores.iter());
        while let Some(number) = layout.shards.iter().position(|shard| !shard.is_settled()) {
            let shard = &layout.shards[number];
            let next = |state| shard.nodes(move |other| other == state).next();
            let created = next(ReplicaState::Founding).or_else(|| next(ReplicaState::Joining));
            let (sender, event) = match (created, next(Released)) {
                (Some(node), _) => (node, PlacementEvent::StoreCreated),
                (None, Some(node)) => (node, PlacementEvent::StoreDeleted),
                _ => (
                    cores[0].id,
                    PlacementEvent::Reconciled {
                        version: shard.version,
                    },
                ),
            };
            layout.apply(number as u8, sender, event);
            layout.plan(cores.iter());
        }
    }

    fn loads(layout: &LogLayout, cores: &[Member]) -> Vec<usize> {
        let mut loads: Vec<_> = cores.iter().map(|core| layout.load(core.id)).collect();
        loads.sort_unstable();
        loads
    }

    #[test]
    fn replicas_and_leaders_spread_as_cores_join_and_leave() {
        let mut layout = LogLayout::new(6, 3, NodeId::new(1));
        let mut cores = Vec::new();
        for id in 1..=7 {
            cores.push(core(id));
            settle(&mut layout, &cores);
            let loads = loads(&layout, &cores);
            assert_eq!(loads.iter().sum::<usize>(), 7 * cores.len().min(3));
            assert!(loads[cores.len() - 1] <= loads[0] + 1, "{loads:?}");
        }
        let leaders = (0..7).filter_map(|shard| layout.preferred_leader(shard));
        assert!(leaders.collect::<std::collections::BTreeSet<_>>().len() >= 6);
        cores[0].retiring = true;
        cores.pop();
        settle(&mut layout, &cores);
        assert_eq!(loads(&layout, &cores), [0, 4, 4, 4, 4, 5]);
    }

    #[test]
    fn a_shard_gains_no_replica_until_a_released_store_is_deleted() {
        let mut layout = one_shard(&[Active, Active, Released]);
        let cores = [1, 2, 3, 4].map(core);
        layout.plan(cores.iter());
        assert_eq!(layout.shards[0].version, 9);
        layout.apply(0, NodeId::new(3), PlacementEvent::StoreDeleted);
        layout.plan(cores.iter());
        assert!(layout.shards[0].has(ReplicaState::Joining));
    }

    #[test]
    fn layout_with_too_many_shards_does_not_decode() {
        let format = Format::new(*b"TEST", 1);
        let round_trip =
            |layout: &LogLayout| frame::decode::<LogLayout>(format, &frame::encode(format, layout));
        let mut layout = LogLayout::new(MAX_SHARDS, 3, NodeId::new(1));
        assert_eq!(round_trip(&layout).unwrap(), layout);
        layout.shards.push(layout.shards[0].clone());
        assert!(round_trip(&layout).is_err());
    }

    #[test]
    fn a_move_is_undone_if_its_target_is_removed() {
        let mut layout = one_shard(&[Leaving, Active, Active, Active]);
        layout.plan([1, 2, 3].map(core).iter());
        layout.apply(0, NodeId::new(2), PlacementEvent::Reconciled { version: 9 });
        assert!(layout.shards[0].is_settled());
        assert_eq!(layout.shards[0].replicas.len(), 3);
    }
}
