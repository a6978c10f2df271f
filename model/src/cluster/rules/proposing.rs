//! What a replicant may ask of the cluster.

use crate::ids::NodeId;
use crate::state::command::Command;

/// A replicant speaks for its own clients, and for operators who keep others out. Who is in
/// the cluster is for cores.
pub fn may_replicant_propose(node: NodeId, command: &Command) -> bool {
    match command {
        // When it stops, nobody has to wait for the end of its lease.
        Command::MemberDown { node: down, .. } => *down == node,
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
        | Command::NoteProgress { .. }
        | Command::LeaveSession { .. } => true,
        Command::Form { .. }
        | Command::AddMember { .. }
        | Command::RetireMember { .. }
        | Command::RemoveMember { .. }
        | Command::CreateToken { .. }
        | Command::RevokeToken { .. }
        | Command::AddAuthority { .. }
        | Command::RemoveAuthority { .. }
        | Command::OfferWills { .. }
        | Command::EndSessions
        | Command::PassOver { .. }
        | Command::GiveUp { .. }
        | Command::SetSetting { .. }
        | Command::RemoveSetting { .. }
        | Command::KeepMessages { .. }
        | Command::ReleaseIds { .. }
        | Command::FreeMessages { .. } => false,
    }
}
