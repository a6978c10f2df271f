//! The address book of the transport: the name, addresses and latest incarnation of each node, and
//! the IDs of removed nodes. Handshakes are checked against it.
//!
//! See `docs/design/membership.md` for the protocol and its invariants.

use std::collections::{BTreeMap, BTreeSet};

use parking_lot::RwLock;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{Incarnation, NodeId};
use quorate_model::limits::MAX_ADDRESSES;

use crate::connection::hello::{Hello, Refusal};
use crate::protocol::{NoCommonProtocol, PROTOCOLS};

/// Maximum number of entries for nodes that are known only from a handshake.
const MAX_NON_MEMBERS: usize = 256;

/// What is known about each node, from the replicated cluster state and from handshakes. Where the
/// two differ, the newer incarnation wins.
#[derive(Debug, Default)]
pub struct PeerDirectory {
    state: RwLock<DirectoryState>,
}

#[derive(Debug, Default)]
struct DirectoryState {
    peers: BTreeMap<NodeId, PeerEntry>,
    removed: BTreeSet<NodeId>,
    cluster_version: u16,
}

#[derive(Debug, Clone, PartialEq, Eq)]
pub struct PeerEntry {
    pub name: NodeName,
    pub addresses: Vec<String>,
    pub incarnation: Incarnation,
    /// Whether the cluster state lists the node, rather than only a handshake.
    is_member: bool,
}

impl DirectoryState {
    /// Evicts one non-member if there are `MAX_NON_MEMBERS` of them. A certificate from an external
    /// CA contains no node ID, so its holder could otherwise exhaust memory with made-up IDs.
    fn evict_non_member_if_full(&mut self) {
        let mut non_members = self.peers.iter().filter(|(_, entry)| !entry.is_member);
        let first = non_members.next().map(|(node, _)| *node);
        if let Some(first) = first
            && non_members.count() + 1 >= MAX_NON_MEMBERS
        {
            self.peers.remove(&first);
        }
    }
}

impl PeerDirectory {
    /// Records a member as listed in the cluster state, or in this node's stored copy of it.
    pub fn set_member(
        &self,
        node: NodeId,
        name: NodeName,
        addresses: Vec<String>,
        incarnation: Incarnation,
    ) {
        let mut state = self.state.write();
        let (addresses, incarnation) = match state.peers.remove(&node) {
            // Keep the addresses from the handshake of a newer incarnation. A handshake under
            // another name came from another node, which claimed the ID before it was known here.
            Some(known) if known.name == name && known.incarnation > incarnation => {
                (known.addresses, known.incarnation)
            }
            _ => (addresses, incarnation),
        };
        let entry = PeerEntry {
            name,
            addresses,
            incarnation,
            is_member: true,
        };
        state.peers.insert(node, entry);
    }

    /// Records that `node` was removed from the cluster. Its handshakes are refused from now on.
    pub fn mark_removed(&self, node: NodeId) {
        let mut state = self.state.write();
        state.peers.remove(&node);
        state.removed.insert(node);
    }

    pub(crate) fn is_removed(&self, node: NodeId) -> bool {
        self.state.read().removed.contains(&node)
    }

    /// Records the cluster version. Nodes that do not support it are refused from now on.
    pub fn set_cluster_version(&self, version: u16) {
        self.state.write().cluster_version = version;
    }

    /// Adds a possible address for `node`, if the node is known.
    pub(crate) fn add_address(&self, node: NodeId, address: String) {
        let mut state = self.state.write();
        if let Some(entry) = state.peers.get_mut(&node)
            && !entry.addresses.contains(&address)
        {
            tracing::info!(name = %entry.name, %address, "found a new address for a member");
            // If the list is full, replace the last address, which may itself be an outdated result
            // of an earlier discovery.
            entry.addresses.truncate(MAX_ADDRESSES - 1);
            entry.addresses.push(address);
        }
    }

    pub(crate) fn find_by_name(&self, name: &NodeName) -> Option<NodeId> {
        let state = self.state.read();
        let mut peers = state.peers.iter();
        peers.find_map(|(node, entry)| (entry.name == *name).then_some(*node))
    }

    /// The nodes that were recorded with [`Self::set_member`], and have not been marked as removed.
    pub fn members(&self) -> Vec<NodeId> {
        let state = self.state.read();
        let members = state.peers.iter().filter(|(_, entry)| entry.is_member);
        members.map(|(node, _)| *node).collect()
    }

    pub fn entry(&self, node: NodeId) -> Option<PeerEntry> {
        self.state.read().peers.get(&node).cloned()
    }

    /// Records the contents of a peer's `Hello`, its handshake message. Refuses removed nodes,
    /// outdated releases, superseded incarnations, copies of a running replicant and nodes that use
    /// a member's ID under another name.
    pub(crate) fn register_hello(&self, hello: &Hello) -> Result<(), Refusal> {
        let mut state = self.state.write();
        let node = hello.node;
        if state.removed.contains(&node) {
            return Err(Refusal::Removed { node });
        }
        if hello.protocols.max < state.cluster_version {
            let ours = PROTOCOLS.at_least(state.cluster_version);
            let theirs = hello.protocols;
            return Err(NoCommonProtocol { ours, theirs }.into());
        }
        let entry = state.peers.get(&node);
        if let Some(entry) = entry {
            // An incarnation never moves, and discovery only appends to its addresses. Cores detect
            // their own copies.
            let is_copy = !hello.roles.is_core()
                && entry.incarnation == hello.incarnation
                && entry.addresses.first() != hello.addresses.first();
            let is_superseded = entry.incarnation > hello.incarnation;
            if entry.name == hello.name && (is_superseded || is_copy) {
                return Err(Refusal::StaleIncarnation {
                    found: hello.incarnation,
                    latest: entry.incarnation,
                });
            }
            if entry.is_member && entry.name != hello.name {
                return Err(Refusal::IdentityMismatch {
                    certificate: format!("node {node}, {}", entry.name),
                    claimed: hello.name.to_string(),
                });
            }
        }
        let is_member = entry.is_some_and(|entry| entry.is_member);
        state.evict_non_member_if_full();
        let entry = PeerEntry {
            name: hello.name.clone(),
            addresses: hello.addresses.clone(),
            incarnation: hello.incarnation,
            is_member,
        };
        state.peers.insert(node, entry);
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use quorate_model::cluster::member::Roles;
    use quorate_model::ids::ClusterId;

    use super::*;

    const NODE: NodeId = NodeId::new(7);

    fn hello(incarnation: u64, address: &str) -> Hello {
        Hello {
            protocols: PROTOCOLS,
            cluster: ClusterId::new(1),
            node: NODE,
            incarnation: Incarnation::new(incarnation),
            name: name("a@h"),
            roles: Roles::Core,
            addresses: vec![address.to_owned()],
            version: String::new(),
        }
    }

    fn name(name: &str) -> NodeName {
        NodeName::new(name).unwrap()
    }

    fn addresses(directory: &PeerDirectory) -> Vec<String> {
        directory.entry(NODE).unwrap().addresses
    }

    #[test]
    fn node_that_lacks_the_cluster_version_is_refused() {
        let directory = PeerDirectory::default();
        let hello = hello(1, "a:1");
        directory.set_cluster_version(PROTOCOLS.max);
        assert_eq!(directory.register_hello(&hello), Ok(()));
        directory.set_cluster_version(PROTOCOLS.max + 1);
        let result = directory.register_hello(&hello);
        assert!(matches!(result, Err(Refusal::Protocol(_))), "{result:?}");
    }

    #[test]
    fn addresses_of_the_newest_incarnation_win() {
        let directory = PeerDirectory::default();
        let set_member = |address: &str, incarnation| {
            let addresses = vec![address.to_owned()];
            directory.set_member(NODE, name("a@h"), addresses, Incarnation::new(incarnation));
        };
        set_member("old:1", 1);
        directory.register_hello(&hello(2, "moved:1")).unwrap();
        // Replaying the Raft log from the start repeats the old entry.
        set_member("old:1", 1);
        assert_eq!(addresses(&directory), ["moved:1"]);
        set_member("moved:2", 2);
        assert_eq!(addresses(&directory), ["moved:2"]);
        let result = directory.register_hello(&hello(1, "old:1"));
        assert_matches!(result, Err(Refusal::StaleIncarnation { .. }));
    }

    #[test]
    fn copy_of_a_replicant_is_refused_and_keeps_no_address() {
        let directory = PeerDirectory::default();
        let register = |incarnation, address| {
            directory.register_hello(&Hello {
                roles: Roles::Replicant,
                ..hello(incarnation, address)
            })
        };
        register(1, "original:1").unwrap();
        let result = register(1, "copy:1");
        assert_matches!(result, Err(Refusal::StaleIncarnation { .. }));
        assert_eq!(addresses(&directory), ["original:1"]);
        directory.add_address(NODE, String::from("discovered:1"));
        register(1, "original:1").unwrap();
        register(2, "moved:1").unwrap();
    }

    #[test]
    fn discovered_addresses_are_bounded_and_replaced_by_a_handshake() {
        let directory = PeerDirectory::default();
        directory.add_address(NODE, String::from("unknown:1"));
        assert_eq!(directory.entry(NODE), None);
        let old = vec![String::from("old:1")];
        directory.set_member(NODE, name("a@h"), old, Incarnation::new(1));
        assert_eq!(directory.find_by_name(&name("a@h")), Some(NODE));
        assert_eq!(directory.find_by_name(&name("b@h")), None);
        for number in 0..100 {
            directory.add_address(NODE, format!("new:{number}"));
            directory.add_address(NODE, format!("new:{number}"));
        }
        let known_addresses = addresses(&directory);
        assert_eq!(known_addresses.len(), MAX_ADDRESSES);
        assert_eq!(known_addresses.last().unwrap(), "new:99");
        directory.register_hello(&hello(2, "moved:1")).unwrap();
        assert_eq!(addresses(&directory), ["moved:1"]);
    }

    #[test]
    fn removed_node_and_reused_id_are_refused() {
        let directory = PeerDirectory::default();
        directory.set_member(NODE, name("b@h"), Vec::new(), Incarnation::new(1));
        let result = directory.register_hello(&hello(2, "x:1"));
        assert_matches!(result, Err(Refusal::IdentityMismatch { .. }));
        directory.mark_removed(NODE);
        assert_eq!(directory.entry(NODE), None);
        assert_eq!(
            directory.register_hello(&hello(3, "x:1")),
            Err(Refusal::Removed { node: NODE })
        );
    }

    /// A certificate from an external CA names no ID, so its holder can claim that of a new member.
    #[test]
    fn id_claimed_under_another_name_does_not_lock_out_its_member() {
        let directory = PeerDirectory::default();
        let impostor = Hello {
            name: name("impostor@h"),
            ..hello(u64::MAX, "impostor:1")
        };
        directory.register_hello(&impostor).unwrap();
        directory.register_hello(&hello(1, "real:1")).unwrap();
        directory.register_hello(&impostor).unwrap();
        let real = vec![String::from("real:1")];
        directory.set_member(NODE, name("a@h"), real, Incarnation::new(1));
        assert_eq!(addresses(&directory), ["real:1"]);
        directory.register_hello(&hello(1, "real:1")).unwrap();
        assert!(directory.register_hello(&impostor).is_err());
    }

    #[test]
    fn only_non_members_are_evicted() {
        let directory = PeerDirectory::default();
        directory.set_member(NODE, name("a@h"), Vec::new(), Incarnation::new(1));
        for id in 0..10_000 {
            let node = NodeId::new(1_000 + id);
            let non_member = Hello {
                node,
                ..hello(1, "x:1")
            };
            directory.register_hello(&non_member).unwrap();
            assert!(directory.entry(node).is_some());
        }
        assert!(directory.entry(NODE).is_some());
        let state = directory.state.read();
        assert_eq!(state.peers.len(), MAX_NON_MEMBERS + 1);
    }
}
