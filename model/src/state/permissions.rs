//! Authorisation of the commands that replicants (nodes that serve clients but are not Raft
//! members) propose.

use crate::ids::NodeId;
use crate::state::command::Command;

/// Whether the replicant `node` may propose `command`. Replicants may act for their own MQTT
/// clients and relay operators' kicks and bans; membership and maintenance commands are reserved
/// for cores (the Raft members).
pub fn may_replicant_propose(node: NodeId, command: &Command) -> bool {
    match command {
        // A replicant that shuts down marks itself down, so the cluster need not wait for its lease
        // to expire.
        Command::MemberDown { node: target, .. } => *target == node,
        // A replicant's own registration and its clients' state. A route subscribes the node to a
        // topic filter, a claim makes it the owner of a client ID, and cursors are a persistent
        // session's read positions in the stored messages. `TakeWill` removes a stored will to
        // publish or discard it, and `LeaveSession` starts a session's expiry on disconnect.
        Command::MemberUp { .. }
        | Command::AddRoute { .. }
        | Command::RemoveRoute { .. }
        | Command::Claim { .. }
        | Command::Release { .. }
        | Command::ClaimWithWill { .. }
        | Command::TakeWill { .. }
        | Command::Kick { .. }
        | Command::Retain { .. }
        | Command::ClearRetained { .. }
        | Command::Ban { .. }
        | Command::Unban { .. }
        | Command::ClaimSession { .. }
        | Command::Subscribe { .. }
        | Command::Unsubscribe { .. }
        | Command::CommitCursors { .. }
        | Command::LeaveSession { .. } => true,
        // Membership, credentials (join tokens and certificate authorities), settings and cluster
        // maintenance. `OfferWills` asks a node to publish the wills that are due, and
        // `AdvanceCursors` moves the cursors of offline sessions. The last three commands apply to
        // the log of messages for persistent sessions, not to the cluster state: they store
        // messages, forget QoS 2 packet IDs and discard old messages.
        Command::Form { .. }
        | Command::AddMember { .. }
        | Command::RetireMember { .. }
        | Command::RemoveMember { .. }
        | Command::CreateToken { .. }
        | Command::RevokeToken { .. }
        | Command::AddAuthority { .. }
        | Command::RemoveAuthority { .. }
        | Command::OfferWills { .. }
        | Command::ExpireSessions
        | Command::AdvanceCursors { .. }
        | Command::ExpireLease { .. }
        | Command::SetSetting { .. }
        | Command::RemoveSetting { .. }
        | Command::Append { .. }
        | Command::ReleaseIds { .. }
        | Command::Trim { .. } => false,
    }
}
