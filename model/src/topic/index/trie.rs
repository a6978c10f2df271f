//! The part of the topic filter index that holds the filters with wildcards, unless they are deep:
//! a trie over topic levels. A *pattern* is the text of such a filter.
//!
//! ```text
//! a/+/c, a/#       root --a--> 1 --+--> 2 --c--> 3 (value: a/+/c)
//!                              1 (multi_level_value: a/#)
//! ```
//!
//! A *literal edge* leads to the child for a level that is not a wildcard. All literal edges are in
//! one hash table keyed by (parent, segment), where a *segment* is the ID of an interned level
//! string; a small table per node would cost several times as much. The `+` child and the `#` value
//! are stored in the node, since every visit reads them.

use std::mem;

use smallvec::SmallVec;

use super::hashing::Hashing;
use super::segments::Segments;
use super::sharded::ShardedTable;
use super::slab::Slab;

/// Nodes and values are addressed by `u32` slab handles. The root is the first node allocated.
const ROOT: u32 = 0;
/// The null handle.
const NONE: u32 = u32::MAX;

/// The nodes that match a topic's levels so far. Allocates only when there are unusually many.
type Frontier = SmallVec<u32, 24>;

pub(super) struct WildcardTrie<V> {
    hashing: Hashing,
    nodes: Slab<Node>,
    /// The literal edges, in a hash table whose shards resize independently to keep pauses short.
    edges: ShardedTable<Edge>,
    /// The interned level strings, reference-counted by the edges that use them.
    segments: Segments,
    /// `None` only in free slots.
    values: Slab<Option<V>>,
}

#[derive(Clone, Copy)]
struct Node {
    /// The child for `+`, or `NONE`.
    plus_child: u32,
    /// The number of literal edges that leave this node. If it is zero, the edge lookup is skipped.
    literal_edges: u32,
    /// Handle of the value of the filter that ends at this node, or `NONE`.
    value: u32,
    /// Handle of the value of the filter that ends with `#` after this node, or `NONE`.
    multi_level_value: u32,
}

#[derive(Clone, Copy)]
struct Edge {
    parent: u32,
    segment: u32,
    child: u32,
}

/// How a child is reached from its parent.
#[derive(Clone, Copy)]
enum Step {
    Plus,
    /// A literal level, given by its segment ID.
    Literal(u32),
}

/// The node, and the field in it, that holds a filter's value handle.
#[derive(Clone, Copy)]
enum ValueSlot {
    /// The `value` of this node.
    Exact(u32),
    /// The `multi_level_value` of this node.
    MultiLevel(u32),
}

impl Node {
    const EMPTY: Self = Self {
        plus_child: NONE,
        literal_edges: 0,
        value: NONE,
        multi_level_value: NONE,
    };

    const fn is_empty(&self) -> bool {
        self.plus_child == NONE
            && self.literal_edges == 0
            && self.value == NONE
            && self.multi_level_value == NONE
    }
}

impl<V> WildcardTrie<V> {
    pub(super) fn new(hashing: Hashing) -> Self {
        let mut nodes = Slab::new();
        let root = nodes.insert(Node::EMPTY);
        assert_eq!(root, ROOT);
        Self {
            segments: Segments::new(hashing.clone()),
            hashing,
            nodes,
            edges: ShardedTable::new(),
            values: Slab::new(),
        }
    }

    pub(super) fn len(&self) -> usize {
        self.values.len()
    }

    pub(super) fn get(&self, pattern: &str) -> Option<&V> {
        let slot = self.find(pattern, |_, _| {})?;
        self.value(self.handle(slot))
    }

    pub(super) fn get_mut(&mut self, pattern: &str) -> Option<&mut V> {
        let slot = self.find(pattern, |_, _| {})?;
        match self.handle(slot) {
            NONE => None,
            handle => self.values.get_mut(handle).as_mut(),
        }
    }

    /// Returns the value of `pattern`, first inserting `default()` if it is absent.
    pub(super) fn entry(&mut self, pattern: &str, default: impl FnOnce() -> V) -> &mut V {
        let slot = self.find_or_create(pattern);
        let mut handle = self.handle(slot);
        if handle == NONE {
            handle = self.values.insert(None);
            *self.handle_mut(slot) = handle;
        }
        self.values.get_mut(handle).get_or_insert_with(default)
    }

    pub(super) fn remove(&mut self, pattern: &str) -> Option<V> {
        let mut path = Vec::new();
        let slot = self.find(pattern, |parent, step| path.push((parent, step)))?;
        let handle = mem::replace(self.handle_mut(slot), NONE);
        if handle == NONE {
            return None;
        }
        let value = self.values.release(handle, None);
        let (ValueSlot::Exact(node) | ValueSlot::MultiLevel(node)) = slot;
        self.prune(node, path);
        value
    }

    /// Calls `on_match` for each value whose filter matches `topic`. The order depends only on the
    /// filters, not on the hash seed.
    pub(super) fn for_each_match(&self, topic: &str, mut on_match: impl FnMut(&V)) {
        let mut current = Frontier::new();
        let mut next = Frontier::new();
        self.match_first_level(topic, &mut next, &mut on_match);
        for level in topic.split('/').skip(1) {
            if next.is_empty() {
                return;
            }
            mem::swap(&mut current, &mut next);
            next.clear();
            self.match_next_level(&current, level, &mut next, &mut on_match);
        }
        // All levels of the topic have matched, so report the filters that end at these nodes.
        for &node in &next {
            let node = self.nodes.get(node);
            self.visit_value(node.value, &mut on_match);
            // `a/#` matches `a`.
            self.visit_value(node.multi_level_value, &mut on_match);
        }
    }

    /// Matches the first level, where wildcards do not match a topic that starts with `$`.
    fn match_first_level(&self, topic: &str, next: &mut Frontier, on_match: &mut impl FnMut(&V)) {
        let root = self.nodes.get(ROOT);
        if !topic.starts_with('$') {
            self.visit_value(root.multi_level_value, on_match);
            if root.plus_child != NONE {
                next.push(root.plus_child);
            }
        }
        if root.literal_edges > 0 {
            let level = topic.split('/').next().unwrap_or_default();
            let segment = self.segments.find(level);
            if let Some(child) = segment.and_then(|segment| self.child(ROOT, segment)) {
                next.push(child);
            }
        }
    }

    /// Adds to `next` the children of the nodes in `current` that match `level`, and reports the
    /// `#` filters at the nodes in `current`.
    fn match_next_level(
        &self,
        current: &Frontier,
        level: &str,
        next: &mut Frontier,
        on_match: &mut impl FnMut(&V),
    ) {
        // The segment of `level` is looked up only if a node needs it, and at most once.
        let mut segment = None;
        for &handle in current {
            let node = self.nodes.get(handle);
            self.visit_value(node.multi_level_value, on_match);
            if node.plus_child != NONE {
                next.push(node.plus_child);
            }
            if node.literal_edges > 0 {
                let segment = *segment.get_or_insert_with(|| self.segments.find(level));
                if let Some(child) = segment.and_then(|segment| self.child(handle, segment)) {
                    next.push(child);
                }
            }
        }
    }

    fn visit_value(&self, handle: u32, on_match: &mut impl FnMut(&V)) {
        if let Some(value) = self.value(handle) {
            on_match(value);
        }
    }

    fn value(&self, handle: u32) -> Option<&V> {
        match handle {
            NONE => None,
            handle => self.values.get(handle).as_ref(),
        }
    }

    /// The value handle stored in `slot`, or `NONE`.
    fn handle(&self, slot: ValueSlot) -> u32 {
        match slot {
            ValueSlot::Exact(node) => self.nodes.get(node).value,
            ValueSlot::MultiLevel(node) => self.nodes.get(node).multi_level_value,
        }
    }

    fn handle_mut(&mut self, slot: ValueSlot) -> &mut u32 {
        match slot {
            ValueSlot::Exact(node) => &mut self.nodes.get_mut(node).value,
            ValueSlot::MultiLevel(node) => &mut self.nodes.get_mut(node).multi_level_value,
        }
    }

    /// Follows the literal edge for `segment` from `parent`.
    fn child(&self, parent: u32, segment: u32) -> Option<u32> {
        let hash = self.hashing.edge(parent, segment);
        let edge = self.edges.find(hash, |edge| {
            edge.parent == parent && edge.segment == segment
        });
        edge.map(|edge| edge.child)
    }

    /// Returns the value slot of `pattern` if its nodes exist. Calls `on_step` with each parent and
    /// the step taken from it.
    fn find(&self, pattern: &str, mut on_step: impl FnMut(u32, Step)) -> Option<ValueSlot> {
        let mut node = ROOT;
        let mut levels = pattern.split('/');
        while let Some(level) = levels.next() {
            let (step, child) = match level {
                // A `#` that is not the last level is invalid, so such a pattern cannot be in the
                // trie.
                "#" => {
                    return levels
                        .next()
                        .is_none()
                        .then_some(ValueSlot::MultiLevel(node));
                }
                "+" => (Step::Plus, self.nodes.get(node).plus_child),
                text => {
                    let segment = self.segments.find(text)?;
                    (Step::Literal(segment), self.child(node, segment)?)
                }
            };
            if child == NONE {
                return None;
            }
            on_step(node, step);
            node = child;
        }
        Some(ValueSlot::Exact(node))
    }

    /// Like `find`, but creates any missing nodes.
    fn find_or_create(&mut self, pattern: &str) -> ValueSlot {
        let mut node = ROOT;
        for level in pattern.split('/') {
            node = match level {
                "#" => return ValueSlot::MultiLevel(node),
                "+" => match self.nodes.get(node).plus_child {
                    NONE => {
                        let child = self.nodes.insert(Node::EMPTY);
                        self.nodes.get_mut(node).plus_child = child;
                        child
                    }
                    child => child,
                },
                text => {
                    let segment = self.segments.find(text);
                    let child = segment.and_then(|segment| self.child(node, segment));
                    child.unwrap_or_else(|| self.add_child(node, text))
                }
            };
        }
        ValueSlot::Exact(node)
    }

    fn add_child(&mut self, parent: u32, text: &str) -> u32 {
        let segment = self.segments.acquire(text);
        let child = self.nodes.insert(Node::EMPTY);
        self.nodes.get_mut(parent).literal_edges += 1;
        let hashing = &self.hashing;
        self.edges.insert_unique(
            hashing.edge(parent, segment),
            Edge {
                parent,
                segment,
                child,
            },
            |edge| hashing.edge(edge.parent, edge.segment),
        );
        child
    }

    /// Removes `node` and its ancestors for as long as they are empty. `path` leads from the root
    /// to `node`.
    fn prune(&mut self, mut node: u32, path: Vec<(u32, Step)>) {
        for (parent, step) in path.into_iter().rev() {
            if !self.nodes.get(node).is_empty() {
                break;
            }
            self.nodes.release(node, Node::EMPTY);
            match step {
                Step::Plus => self.nodes.get_mut(parent).plus_child = NONE,
                Step::Literal(segment) => self.remove_edge(parent, segment),
            }
            node = parent;
        }
        // The trie is empty: start afresh to free its memory.
        if self.values.len() == 0 {
            *self = Self::new(self.hashing.clone());
        }
    }

    fn remove_edge(&mut self, parent: u32, segment: u32) {
        let hash = self.hashing.edge(parent, segment);
        let hashing = &self.hashing;
        let removed = self.edges.remove(
            hash,
            |edge| edge.parent == parent && edge.segment == segment,
            |edge| hashing.edge(edge.parent, edge.segment),
        );
        assert!(
            removed.is_some(),
            "node {parent} has no edge for segment {segment}"
        );
        self.nodes.get_mut(parent).literal_edges -= 1;
        self.segments.release(segment);
    }

    /// Asserts the trie's internal invariants.
    pub(super) fn validate(&self) {
        let mut literal_edges = vec![0; self.nodes.handle_bound()];
        let mut references = vec![0; self.segments.id_bound()];
        let mut links = Vec::new();
        for edge in self.edges.iter() {
            literal_edges[edge.parent as usize] += 1;
            references[edge.segment as usize] += 1;
            links.push((edge.parent, edge.child));
            assert_eq!(self.child(edge.parent, edge.segment), Some(edge.child));
        }
        self.segments.validate(&references);

        let mut value_references = vec![0; self.values.handle_bound()];
        for handle in 0..self.nodes.handle_bound() as u32 {
            let node = self.nodes.get(handle);
            assert_eq!(
                node.literal_edges, literal_edges[handle as usize],
                "node {handle}"
            );
            if node.plus_child != NONE {
                links.push((handle, node.plus_child));
            }
            for value in [node.value, node.multi_level_value]
                .into_iter()
                .filter(|&v| v != NONE)
            {
                value_references[value as usize] += 1;
                assert!(self.values.get(value).is_some(), "node {handle}");
            }
        }
        assert!(
            value_references.iter().all(|&count| count <= 1),
            "a value is referenced twice"
        );
        assert_eq!(value_references.iter().sum::<usize>(), self.values.len());
        self.validate_shape(links);
    }

    /// Asserts that every allocated node is reachable from the root exactly once and that only the
    /// root may be empty. `links` holds all (parent, child) pairs.
    fn validate_shape(&self, mut links: Vec<(u32, u32)>) {
        links.sort_unstable();
        let mut pending = vec![ROOT];
        let mut visited = 0;
        while let Some(parent) = pending.pop() {
            visited += 1;
            let empty = self.nodes.get(parent).is_empty();
            assert!(parent == ROOT || !empty, "node {parent} was not pruned");
            let first = links.partition_point(|&(other, _)| other < parent);
            let children = links[first..].iter().take_while(|link| link.0 == parent);
            pending.extend(children.map(|&(_, child)| child));
            assert!(visited <= self.nodes.len(), "a node has two parents");
        }
        assert_eq!(visited, self.nodes.len(), "a node is unreachable");
    }

    /// Returns the numbers of nodes (excluding the root), literal edges, segments and values.
    #[cfg(test)]
    pub(super) fn counts(&self) -> [usize; 4] {
        [
            self.nodes.len() - 1,
            self.edges.len(),
            self.segments.len(),
            self.values.len(),
        ]
    }
}
