//! Authorisation of the commands that replicants propose.

use crate::ids::NodeId;
use crate::state::command::Command;

/// Whether the replicant `node` may propose `command`. Replicants may act for their own MQTT
/// clients. Operators' changes, membership and maintenance are reserved for cores (the Raft
/// members).
pub fn may_replicant_propose(node: NodeId, command: &Command) -> bool {
    match command {
        // A replicant that shuts down marks itself down, so the cluster need not wait for its lease
        // to expire.
        Command::MemberDown { node: target, .. } => *target == node,
        // A replicant's own registration and its clients' state.
        Command::MemberUp { .. }
        | Command::SetProfile(_)
        | Command::AcquireLease { .. }
        | Command::ReportHints { .. }
        | Command::AddRoute { .. }
        | Command::AddGroupRoute { .. }
        | Command::RemoveRoute { .. }
        | Command::Claim { .. }
        | Command::Release { .. }
        | Command::ClaimWithWill { .. }
        | Command::StoreEvent { .. }
        | Command::SaveSourcePosition { .. }
        | Command::RecordBirths(_)
        | Command::TakeWill { .. }
        | Command::RemoveWill { .. }
        | Command::Retain { .. }
        | Command::UpdateRetained { .. }
        | Command::RetainOnce(_)
        | Command::ReleaseRetainedId { .. }
        | Command::ClearRetained { .. }
        | Command::Barrier
        | Command::ClaimSession { .. }
        | Command::Subscribe { .. }
        | Command::Unsubscribe { .. }
        | Command::CommitCursors { .. }
        | Command::CommitCursorsWithHolds { .. }
        | Command::CommitReactorCursor { .. }
        | Command::LeaveSession { .. } => true,
        // Membership, credentials, users, rules, sessions, bans, settings and maintenance.
        Command::Form { .. }
        | Command::AddMember { .. }
        | Command::ReplaceMember { .. }
        | Command::RetireMember { .. }
        | Command::RemoveMember { .. }
        | Command::CreateToken { .. }
        | Command::RevokeToken { .. }
        | Command::AddAuthority { .. }
        | Command::RemoveAuthority { .. }
        | Command::Access(_)
        | Command::Admin(_)
        | Command::PurgeTenant { .. }
        | Command::Catalog(_)
        | Command::Audit { .. }
        | Command::DropSession { .. }
        | Command::TransferSession { .. }
        | Command::Ban { .. }
        | Command::Unban { .. }
        | Command::OfferWills { .. }
        | Command::ExpireSessions
        | Command::DropSessions { .. }
        | Command::ClearRetainedOf { .. }
        | Command::AdvanceCursors { .. }
        | Command::CommitReportedCursors { .. }
        | Command::SuspendLease(_)
        | Command::ExpireLease { .. }
        | Command::CreateLog { .. }
        | Command::RaiseAlarm(_)
        | Command::ClearAlarm(_)
        | Command::SetQuotas(_)
        | Command::UpdateLogLimits(_)
        | Command::ResizeLog(_)
        | Command::StartRebalance { .. }
        | Command::ReportRebalance { .. }
        | Command::CancelRebalance
        | Command::AwaitCores { .. }
        | Command::SetClockOffset { .. }
        | Command::SetSetting { .. }
        | Command::RemoveSetting { .. }
        | Command::UpdatePlacement { .. }
        | Command::AdjustPlacement(_)
        | Command::RecordAlarms { .. }
        | Command::FinalizeUpgrade { .. }
        | Command::ConfigureSealed(_)
        | Command::Configure { .. } => false,
    }
}
