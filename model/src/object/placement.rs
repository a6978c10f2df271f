//! Which node runs a connector. Every node derives that from its own view.

use std::cmp::Reverse;

use rkyv::{Archive, Deserialize, Serialize};

use super::catalog::Catalog;
use super::definition::{Object, ObjectName, ObjectSpec};
use super::partition::Partition;
use crate::digest::RowHasher;
use crate::ids::{NodeId, ObjectId, Timestamp};
use crate::stable_hash::stable_hash;
use crate::table::Schema;

/// The SemVer build metadata that ends the version of a member without Kafka support. A node thus
/// declares it in the command with which it comes up.
pub const NO_KAFKA_SUFFIX: &str = "+no-kafka";
/// How long a connector's previous node may still commit its progress.
pub const HANDOVER_MS: u64 = 30_000;

/// A connector's latest move away from a node that could not reach its server.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct Relocation {
    pub from: NodeId,
    /// Runs the connector whenever it is serving.
    pub to: NodeId,
    pub time: Timestamp,
}

/// A copy of what placement depends on, so that the view is locked only briefly.
#[derive(Clone, Debug)]
pub struct ConnectorPlacement {
    catalog: Catalog,
    serving: Vec<NodeId>,
    /// Those of `serving` that may be given a Kafka connector.
    with_kafka: Vec<NodeId>,
}

impl Relocation {
    pub fn is_recent(&self, now: Timestamp) -> bool {
        now.millis_since(self.time) < HANDOVER_MS
    }
}

impl ConnectorPlacement {
    /// `nodes` are the serving members, each with its version.
    pub(crate) fn new<'a>(
        catalog: Catalog,
        nodes: impl Iterator<Item = (NodeId, &'a str)>,
        cluster_version: u16,
    ) -> Self {
        let mut serving = Vec::new();
        let mut with_kafka = Vec::new();
        for (node, version) in nodes {
            serving.push(node);
            // Nodes of version 3 choose among all, and every node must come to the same result.
            if cluster_version < 4 || !version.ends_with(NO_KAFKA_SUFFIX) {
                with_kafka.push(node);
            }
        }
        Self {
            catalog,
            serving,
            with_kafka,
        }
    }

    pub const fn catalog(&self) -> &Catalog {
        &self.catalog
    }

    /// The first of the [candidates](Self::candidates) for a connector's partition.
    pub fn node_of(&self, partition: &Object) -> Option<NodeId> {
        self.candidates(partition).first().copied()
    }

    /// The nodes that can run a connector's partition, best first. It need not exist yet.
    pub fn candidates(&self, partition: &Object) -> Vec<NodeId> {
        let mut nodes = self.eligible(&partition.spec).to_vec();
        nodes.sort_by_cached_key(|node| Reverse(weight(*node, &partition.name)));
        let known = self.catalog.partition(partition.id);
        let index = known.map_or(0, |known| usize::from(known.index));
        let turn = index.checked_rem(nodes.len()).unwrap_or(0);
        nodes.rotate_left(turn);
        nodes.sort_by_key(|node| !self.is_destination(*node, partition.id));
        nodes
    }

    /// The candidates for a connector's first open partition, once it has been created or updated
    /// with `spec`.
    pub fn candidates_after(&self, name: &ObjectName, spec: &ObjectSpec) -> Vec<NodeId> {
        let existing = self.catalog.find(spec.kind(), name);
        // Another number of partitions opens new ones, which have not been relocated.
        let kept = existing.filter(|object| object.spec.partitions() == spec.partitions());
        let open = kept.and_then(|object| self.catalog.first_open_partition(object.id));
        self.candidates(&Object {
            id: open.map_or(ObjectId::DELAYED, Partition::id),
            name: name.clone(),
            created: Timestamp::default(),
            spec: spec.clone(),
        })
    }

    /// The nodes that rank above `node`, which need not be serving. The partitions of one generation
    /// run on as many of the highest.
    pub fn preferred_to(&self, node: NodeId, partition: &Object) -> impl Iterator<Item = NodeId> {
        let rank = |node| {
            (
                self.is_destination(node, partition.id),
                weight(node, &partition.name),
            )
        };
        let eligible = self.eligible(&partition.spec);
        let is_ineligible = self.serving.contains(&node) && !eligible.contains(&node);
        let own = rank(node);
        let others = eligible.iter().copied();
        others.filter(move |other| is_ineligible || rank(*other) > own)
    }

    /// Whether nodes are serving, but none was built with what the connector needs.
    pub fn is_unsupported(&self, spec: &ObjectSpec) -> bool {
        !self.serving.is_empty() && self.eligible(spec).is_empty()
    }

    fn eligible(&self, spec: &ObjectSpec) -> &[NodeId] {
        match spec.connector() {
            Some(connector) if connector.url.starts_with("kafka") => &self.with_kafka,
            _ => &self.serving,
        }
    }

    fn is_destination(&self, node: NodeId, partition: ObjectId) -> bool {
        let relocation = self.catalog.relocation(partition);
        relocation.is_some_and(|relocation| relocation.to == node)
    }
}

/// For rendezvous hashing.
fn weight(node: NodeId, connector: &ObjectName) -> u64 {
    stable_hash(node.get(), connector.as_str().as_bytes())
}

pub(crate) struct Relocations;

impl Schema for Relocations {
    const TAG: u8 = 84;
    type Key = ObjectId;
    type Value = Relocation;

    fn hash(id: &ObjectId, relocation: &Relocation, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        hasher.write_u64(relocation.from.get());
        hasher.write_u64(relocation.to.get());
        hasher.write_u64(relocation.time.get());
    }

    fn row_bytes(_: &ObjectId, _: &Relocation) -> usize {
        32
    }
}

#[cfg(test)]
mod tests {
    use std::num::NonZeroU8;

    use super::*;
    use crate::object::{CatalogCommand, ObjectKind, Options};
    use crate::topic::filter::TopicFilter;

    fn execute(catalog: &mut Catalog, command: CatalogCommand) {
        catalog.execute(command, Timestamp::default()).unwrap();
    }

    fn three_nodes(url: &str) -> (ConnectorPlacement, Object) {
        let mut spec = ObjectSpec::new(ObjectKind::Source, Vec::new());
        url.clone_into(&mut spec.connector_mut().unwrap().url);
        let mut catalog = Catalog::default();
        let create = CatalogCommand::Create {
            name: ObjectName::new("orders").unwrap(),
            spec,
            secrets: Options::default(),
        };
        execute(&mut catalog, create);
        let source = catalog.connectors().next().unwrap().clone();
        let placement = ConnectorPlacement {
            catalog,
            serving: (1..=3).map(NodeId::new).collect(),
            with_kafka: Vec::new(),
        };
        (placement, source)
    }

    #[test]
    fn relocation_holds_only_while_its_destination_serves() {
        let (mut placement, source) = three_nodes("mqtt://server");
        let candidates = placement.candidates(&source);
        let [from, _, to] = candidates.try_into().unwrap();
        assert_eq!(placement.node_of(&source), Some(from));
        let id = source.id;
        execute(
            &mut placement.catalog,
            CatalogCommand::Relocate { id, from, to },
        );
        assert_eq!(placement.node_of(&source), Some(to));
        assert!(placement.preferred_to(from, &source).eq([to]));
        placement.serving.retain(|node| *node != to);
        assert_eq!(placement.node_of(&source), Some(from));
    }

    #[test]
    fn update_is_placed_like_the_first_open_partition() {
        let (mut placement, source) = three_nodes("mqtt://server");
        let name = source.name;
        let mut one = ObjectSpec::new(ObjectKind::Sink, vec![TopicFilter::new("t").unwrap()]);
        one.connector_mut().unwrap().url = String::from("mqtt://server");
        let mut two = one.clone();
        two.set_partitions(NonZeroU8::new(2).unwrap());
        let [from, second, third] = placement.candidates_after(&name, &one).try_into().unwrap();
        let create = CatalogCommand::Create {
            name: name.clone(),
            spec: one.clone(),
            secrets: Options::default(),
        };
        execute(&mut placement.catalog, create);
        let sink = placement
            .catalog
            .find(ObjectKind::Sink, &name)
            .unwrap()
            .clone();
        let relocate = |id, to| CatalogCommand::Relocate { id, from, to };
        execute(&mut placement.catalog, relocate(sink.id, second));
        assert_eq!(placement.candidates_after(&name, &one)[0], second);
        assert_eq!(placement.candidates_after(&name, &two)[0], from);

        let update = CatalogCommand::Update {
            id: sink.id,
            expected: sink.spec,
            spec: two.clone(),
            secrets: Options::default(),
        };
        execute(&mut placement.catalog, update);
        assert_eq!(placement.candidates_after(&name, &two)[0], from);
        execute(
            &mut placement.catalog,
            relocate(sink.id.partition(1), third),
        );
        assert_eq!(placement.candidates_after(&name, &two)[0], third);
    }

    #[test]
    fn kafka_support_counts_only_once_the_upgrade_is_finalized() {
        let (_, source) = three_nodes("kafka://server/topic");
        let has_node = |cluster_version| {
            let nodes = [(NodeId::new(1), "0.4.0+no-kafka")].into_iter();
            let placement = ConnectorPlacement::new(Catalog::default(), nodes, cluster_version);
            placement.node_of(&source).is_some()
        };
        assert_eq!([3, 4].map(has_node), [true, false]);
    }

    #[test]
    fn only_a_node_with_kafka_gets_a_kafka_connector() {
        let (mut placement, source) = three_nodes("kafka://server/topic");
        assert!(placement.is_unsupported(&source.spec));
        assert_eq!(placement.node_of(&source), None);
        for capable in (1..=3).map(NodeId::new) {
            placement.with_kafka = vec![capable];
            assert_eq!(placement.node_of(&source), Some(capable));
            for node in &placement.serving {
                let is_first = placement.preferred_to(*node, &source).next().is_none();
                assert_eq!(is_first, *node == capable);
            }
        }
    }
}
