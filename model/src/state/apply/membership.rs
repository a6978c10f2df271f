//! Command handlers for cluster membership: forming the cluster, admitting nodes, marking them up
//! or down, and removing them.
//!
//! Cores are the members that run Raft. A node's incarnation increases whenever it restarts or
//! rejoins; its routes (subscribed topic filters) and clients last only as long as one incarnation.
//!
//! Handlers run in an `Execution`, the context of one request from the node `origin`, applied at
//! Raft index `revision`. Its `view` holds the tables that all nodes replicate, which change only
//! through `emit`, and its `core` holds the tables that only cores have. `record_event` adds to the
//! membership history shown to operators.

use std::collections::BTreeSet;

use crate::cluster::candidate::{Candidate, JoinCredential};
use crate::cluster::event::EventKind;
use crate::cluster::member::{Liveness, Member, exceeded_attribute_limit};
use crate::cluster::rules;
use crate::cluster::{Cluster, ClusterName};
use crate::ids::{ClusterId, Incarnation, NodeId, Timestamp};
use crate::limits::{MAX_CORES, MAX_MEMBERS};
use crate::protocol::control::MAX_EXPIRY_DECISION_AGE;
use crate::state::apply::execute::{CommandResult, Execution, too_large};
use crate::state::change::Change;
use crate::state::reply::{Rejection, Reply};

impl Execution<'_> {
    /// Creates the cluster, with `founders` as its first members.
    pub(in crate::state) fn form(
        &mut self,
        id: ClusterId,
        name: &ClusterName,
        founders: &[Member],
    ) -> CommandResult {
        if self.view.cluster().is_some() {
            return Err(Rejection::AlreadyFormed);
        }
        check_founders(founders)?;

        self.emit(Change::Formed(Cluster {
            id,
            name: name.clone(),
            formed_at: self.time,
        }));
        for founder in founders {
            self.emit(Change::MemberSet(founder.clone()));
        }
        self.record_event(EventKind::Formed { name: name.clone() });
        Ok(Reply::Done)
    }

    /// Admits `candidate`. It is down until it sends its first `member_up`.
    pub(in crate::state) fn add_member(
        &mut self,
        candidate: &Candidate,
        credential: JoinCredential,
    ) -> CommandResult {
        let member = self.view.member(candidate.id).cloned();
        // A member that repeats its join is identified by its key, because its credential may have
        // expired or been revoked since.
        let is_rejoin = member
            .as_ref()
            .is_some_and(|member| member.key == candidate.key);
        if !is_rejoin {
            self.check_credential(candidate, credential)?;
        }
        // A removed node leaves a tombstone, so that its ID cannot join again.
        let has_tombstone = self.core.rows.tombstones.contains(&candidate.id);
        // Nodes other than cores may lose their disks and return with a new ID. Such a node
        // replaces the member of the same name, if that member has been down long enough.
        let replaced = rules::check_join(self.view.members(), has_tombstone, candidate, self.time);
        let replaced = replaced.map_err(Rejection::Join)?;
        let Candidate {
            id,
            name,
            roles,
            key,
            addresses,
            version,
        } = candidate.clone();
        // A repeated join only updates the member's addresses and version.
        if let Some(member) = member {
            self.emit(Change::MemberSet(Member {
                addresses,
                version,
                ..member
            }));
            return Ok(Reply::Done);
        }
        if let Some(replaced_node) = replaced {
            self.remove_member(replaced_node)?;
        }
        // A join token for a core admits only one node. Other credentials stay usable.
        self.consume_credential(id, credential);
        let is_core = roles.is_core();
        // Each core has a unique slot number, which staggers the cores' election timeouts.
        let election_slot = is_core.then(|| rules::lowest_free_slot(self.view.members()));
        self.emit(Change::MemberSet(Member {
            id,
            name: name.clone(),
            roles,
            key,
            addresses,
            version,
            election_slot,
            incarnation: Incarnation::new(0),
            liveness: Liveness::Down { since: self.time },
            retiring: false,
        }));
        self.record_event(EventKind::Admitted {
            node: id,
            name,
            roles,
            credential,
        });
        Ok(Reply::Done)
    }

    /// Marks the sender up as a new incarnation, or updates the addresses and version of its
    /// current one. An incarnation that has been marked down cannot come up again.
    pub(in crate::state) fn member_up(
        &mut self,
        incarnation: Incarnation,
        addresses: &[String],
        version: &str,
    ) -> CommandResult {
        let node = self.origin.node;
        let Some(member) = self.view.member(node) else {
            return Err(Rejection::NotAMember { node });
        };
        let current = member.incarnation;
        if incarnation != self.origin.incarnation {
            return Err(Rejection::IncarnationMismatch { node, current });
        }
        let is_new_incarnation = incarnation > current;
        let is_current_incarnation = incarnation == current && member.is_up();
        if !is_new_incarnation && !is_current_incarnation {
            return Err(Rejection::IncarnationMismatch { node, current });
        }
        if let Some((kind, limit)) = exceeded_attribute_limit(addresses, version) {
            return Err(too_large(kind, limit));
        }
        let has_changed =
            is_new_incarnation || member.addresses != addresses || member.version != version;
        let name = member.name.clone();
        let member = Member {
            addresses: addresses.to_vec(),
            version: version.to_owned(),
            incarnation,
            liveness: Liveness::Up,
            ..member.clone()
        };
        if is_new_incarnation {
            self.end_incarnation(node);
        }
        self.emit(Change::MemberSet(member));
        if has_changed {
            self.record_event(EventKind::Up {
                node,
                name,
                incarnation,
                addresses: addresses.to_vec(),
            });
        }
        Ok(Reply::Done)
    }

    /// Marks the incarnation down because the leader found at `decided_at` that its lease (the time
    /// for which a node may serve clients without contacting the leader) had expired. Fails if that
    /// decision is so old that another leader may have renewed the lease.
    pub(in crate::state) fn expire_lease(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
        decided_at: Timestamp,
    ) -> CommandResult {
        let max_age_ms = MAX_EXPIRY_DECISION_AGE.as_millis() as u64;
        match self.time.millis_since(decided_at) > max_age_ms {
            true => Err(Rejection::StaleLeaseExpiry),
            false => self.member_down(node, incarnation),
        }
    }

    pub(in crate::state) fn member_down(
        &mut self,
        node: NodeId,
        incarnation: Incarnation,
    ) -> CommandResult {
        let member = self
            .view
            .member(node)
            .ok_or(Rejection::NotAMember { node })?;
        let current = member.incarnation;
        if incarnation != current {
            return Err(Rejection::IncarnationMismatch { node, current });
        }
        if member.is_up() {
            let name = member.name.clone();
            let liveness = Liveness::Down { since: self.time };
            let member = Member {
                liveness,
                ..member.clone()
            };
            self.end_incarnation(node);
            self.emit(Change::MemberSet(member));
            self.record_event(EventKind::Down {
                node,
                name,
                incarnation,
            });
        }
        Ok(Reply::Done)
    }

    /// Marks `node` as leaving (`retiring`), which cannot be undone. It stays a member until
    /// `remove_member`. Fails if it is a core and all other cores are leaving too.
    pub(in crate::state) fn retire_member(
        &mut self,
        node: NodeId,
        requested_by: NodeId,
    ) -> CommandResult {
        let member = self
            .view
            .member(node)
            .ok_or(Rejection::NotAMember { node })?;
        if member.retiring {
            return Ok(Reply::Done);
        }
        let other_core_remains = self
            .view
            .members()
            .any(|other| other.id != node && other.is_staying_core());
        if member.roles.is_core() && !other_core_remains {
            return Err(Rejection::LastCore);
        }
        let name = member.name.clone();
        let retiring = Member {
            retiring: true,
            ..member.clone()
        };
        self.emit(Change::MemberSet(retiring));
        self.record_event_by(requested_by, EventKind::Leaving { node, name });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn remove_member(&mut self, node: NodeId) -> CommandResult {
        let member = self
            .view
            .member(node)
            .ok_or(Rejection::NotAMember { node })?;
        // Cores that are leaving do not count as remaining.
        let is_remaining_core = |other: &Member| other.id != node && other.is_staying_core();
        if member.roles.is_core() && !self.view.members().any(is_remaining_core) {
            return Err(Rejection::LastCore);
        }
        let name = member.name.clone();
        // Record the event first: if a node removes itself, its name must still be resolvable.
        self.record_event(EventKind::Removed { node, name });
        self.end_incarnation(node);
        // Forget the node's last request, which was kept to deduplicate retries.
        self.core.rows.requests.remove(&node);
        self.core.rows.tombstones.insert(node, self.revision);
        self.emit(Change::MemberRemoved { node });
        Ok(Reply::Done)
    }

    /// Drops the routes and releases the clients of the node's current incarnation.
    fn end_incarnation(&mut self, node: NodeId) {
        // The clients lose their owner, which starts their will delays and session expiry.
        self.core.orphan_clients_of(node, self.time);
        if self.view.tables.routes_of(node).next().is_some() {
            self.emit(Change::RoutesDropped { node });
        }
        // The node has a separate set of routes for its persistent sessions, which read from the
        // replicated message log.
        self.drop_reader_routes(node);
    }
}

fn check_founders(founders: &[Member]) -> Result<(), Rejection> {
    let ids: BTreeSet<_> = founders.iter().map(|member| member.id).collect();
    let names: BTreeSet<_> = founders.iter().map(|member| &member.name).collect();
    let all_distinct = ids.len() == founders.len() && names.len() == founders.len();
    // `is_real_node` excludes the IDs that are reserved for internal pseudo nodes.
    let is_valid = |member: &Member| {
        member.id.is_real_node() && member.is_up() && !member.retiring && member.is_within_limits()
    };
    let all_valid = founders.iter().all(is_valid);
    let core_count = founders
        .iter()
        .filter(|member| member.roles.is_core())
        .count();
    // Each core, and no other node, must have an election slot of its own.
    let slots_valid = rules::find_invalid_slot(founders.iter()).is_none();
    let within_limits = core_count <= MAX_CORES && founders.len() <= MAX_MEMBERS;
    if all_distinct && all_valid && core_count > 0 && slots_valid && within_limits {
        Ok(())
    } else {
        Err(Rejection::InvalidFounders)
    }
}
