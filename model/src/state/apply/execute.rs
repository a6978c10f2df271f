//! Dispatches each command of a request to its handler. A handler validates before it writes, so a
//! rejected command changes nothing.

use crate::state::apply::transaction::Transaction;
use crate::state::apply::{
    access, admin, alarms, authorities, bans_and_settings, catalog, clients, clock, groups, hints,
    leases, membership, placement, rebalance, routes_and_retained, session_drops, sessions,
    tenants, tokens, upgrade,
};
use crate::state::change::Change;
use crate::state::command::Command;
use crate::state::reply::{Rejection, Reply};

pub(in crate::state) fn execute(tx: &mut Transaction<'_>, command: &Command) -> Reply {
    // An earlier command in this request may have marked the sender down or removed it.
    if !origin_may_act(tx, command) {
        let node = tx.origin.node;
        return Reply::Rejected(Rejection::NotAMember { node });
    }
    if let Err(rejection) = tenants::check_owner(tx, command) {
        tx.was_previous_accepted = false;
        return Reply::Rejected(rejection);
    }
    let result = match command {
        Command::Form { id, name, founders } => membership::form(tx, *id, name, founders),
        Command::AddMember {
            candidate,
            credential,
        } => membership::add_member(tx, candidate, *credential, None),
        Command::ReplaceMember {
            candidate,
            credential,
            replaced,
        } => membership::add_member(tx, candidate, *credential, Some(*replaced)),
        Command::MemberUp {
            max_version,
            memory_limit,
            incarnation,
            addresses,
            version,
        } => membership::member_up(
            tx,
            *incarnation,
            addresses,
            version,
            *max_version,
            *memory_limit,
        ),
        Command::RecordAlarms { periods } => alarms::record(tx, periods),
        Command::FinalizeUpgrade { version } => upgrade::finalize(tx, *version),
        Command::MemberDown { node, incarnation } => {
            membership::member_down(tx, *node, *incarnation)
        }
        Command::AcquireLease { duration_ms } => leases::acquire(tx, *duration_ms),
        Command::SuspendLease(suspension) => leases::suspend(tx, suspension),
        Command::ExpireLease { node, lease } => leases::expire(tx, *node, *lease),
        Command::ReportHints { peer, status } => hints::report(tx, *peer, *status),
        Command::RetireMember { node, requested_by } => {
            membership::retire_member(tx, *node, *requested_by)
        }
        Command::RemoveMember { node } => membership::remove_member(tx, *node),
        Command::CreateToken {
            id,
            role,
            key,
            lifetime_ms,
        } => tokens::create_token(tx, *id, *role, key, *lifetime_ms),
        Command::RevokeToken { id } => tokens::revoke_token(tx, *id),
        Command::AddAuthority {
            serial,
            certificate,
            key,
        } => authorities::add_authority(tx, *serial, certificate, key),
        Command::RemoveAuthority { serial, renewed } => {
            authorities::remove_authority(tx, *serial, renewed)
        }
        Command::AddRoute { filter } => routes_and_retained::add_route(tx, filter),
        Command::AddGroupRoute { filter, user } => {
            groups::add_group_route(tx, filter, user.as_ref())
        }
        Command::RemoveRoute { filter } => groups::remove_route(tx, filter),
        Command::Claim {
            client,
            expected_epoch,
        } => tx.with_client(client, |tx, client| {
            clients::claim(tx, client, *expected_epoch, None)
        }),
        Command::ClaimWithWill {
            client,
            will,
            expected_epoch,
        } => tx.with_client(client, |tx, client| {
            clients::claim(tx, client, *expected_epoch, Some(will))
        }),
        Command::Release { client, epoch } => {
            tx.with_client(client, |tx, client| clients::release(tx, client, *epoch))
        }
        Command::Retain {
            topic,
            message,
            owner,
            publisher,
        } => clients::check_publisher(tx, publisher.as_ref())
            .and_then(|()| routes_and_retained::retain(tx, topic, message, owner)),
        Command::UpdateRetained {
            topic,
            message,
            owner,
            publisher,
            published_at,
        } => clients::check_publisher(tx, publisher.as_ref()).and_then(|()| {
            routes_and_retained::update_retained(tx, topic, message, owner, *published_at)
        }),
        Command::ClearRetained { topic, publisher } => {
            clients::check_publisher(tx, publisher.as_ref())
                .and_then(|()| routes_and_retained::clear_retained(tx, topic))
        }
        Command::RetainOnce(command) => clients::check_publisher(tx, Some(&command.publisher))
            .and_then(|()| {
                tx.with_client(&command.publisher, |tx, client| {
                    routes_and_retained::retain_once(tx, client, command)
                })
            }),
        Command::ReleaseRetainedId {
            client,
            epoch,
            packet_id,
        } => tx.with_client(client, |tx, client| {
            sessions::release_retained_id(tx, client, *epoch, *packet_id)
        }),
        Command::ClearRetainedOf { topic, user } => {
            routes_and_retained::clear_retained_of(tx, topic, user)
        }
        Command::Barrier => Ok(Reply::Done),
        Command::Ban { subject, ban } => bans_and_settings::ban(tx, subject, ban),
        Command::Unban { subject } => bans_and_settings::unban(tx, subject),
        Command::CreateLog {
            shards,
            replication,
        } => placement::create_log(tx, *shards, *replication),
        Command::RaiseAlarm(alarm) => alarms::raise(tx, alarm),
        Command::ClearAlarm(alarm) => alarms::clear(tx, alarm),
        Command::SetQuotas(quotas) => {
            tx.emit(Change::QuotasSet(*quotas));
            Ok(Reply::Done)
        }
        Command::ResizeLog(step) => placement::resize(tx, step),
        Command::UpdateLogLimits(update) => alarms::update_limits(tx, update),
        Command::StartRebalance { rate } => rebalance::start(tx, *rate),
        Command::ReportRebalance { started, progress } => {
            rebalance::report(tx, *started, *progress)
        }
        Command::CancelRebalance => rebalance::cancel(tx),
        Command::AwaitCores { count } => membership::await_cores(tx, *count),
        Command::SetClockOffset { millis } => clock::set_offset(tx, *millis),
        Command::SetSetting { key, value } => bans_and_settings::set_setting(tx, key, value),
        Command::Configure { expected, values } => {
            bans_and_settings::configure(tx, *expected, values, None)
        }
        Command::ConfigureSealed(config) => {
            bans_and_settings::configure(tx, config.expected, &config.values, Some(&config.secrets))
        }
        Command::RemoveSetting { key } => bans_and_settings::remove_setting(tx, key),
        Command::TakeWill { id } => clients::take_will(tx, id),
        Command::RemoveWill { id } => clients::remove_will(tx, id),
        Command::OfferWills { to } => clients::offer_wills(tx, *to),
        Command::DropSession { client } => {
            tx.with_client(client, |tx, client| clients::drop_session(tx, client))
        }
        Command::TransferSession { client, user } => tx.with_client(client, |tx, client| {
            sessions::transfer_session(tx, client, user)
        }),
        Command::ClaimSession { client, request } => tx.with_client(client, |tx, client| {
            sessions::claim_session(tx, client, request)
        }),
        Command::Subscribe { client, request } => tx.with_client_head(client, |tx, client| {
            sessions::subscribe(tx, client, request)
        }),
        Command::Unsubscribe {
            client,
            epoch,
            filter,
        } => tx.with_client_head(client, |tx, client| {
            sessions::unsubscribe(tx, client, *epoch, filter)
        }),
        Command::CommitCursors {
            client,
            epoch,
            checkpoint,
        } => tx.with_client(client, |tx, client| {
            sessions::commit_cursors(tx, client, *epoch, checkpoint, None)
        }),
        Command::CommitCursorsWithHolds {
            client,
            checkpoint,
            epoch,
            withholding,
        } => tx.with_client(client, |tx, client| {
            sessions::commit_cursors(tx, client, *epoch, checkpoint, Some(&**withholding))
        }),
        Command::LeaveSession {
            client,
            epoch,
            expiry_s,
        } => tx.with_client(client, |tx, client| {
            sessions::leave_session(tx, client, *epoch, *expiry_s)
        }),
        Command::CommitReportedCursors { cursors } => {
            sessions::commit_reported_cursors(tx, cursors)
        }
        Command::CommitReactorCursor { reactor, offsets } => {
            sessions::commit_reactor_cursor(tx, *reactor, offsets)
        }
        Command::UpdatePlacement { shard, event } => placement::update(tx, *shard, *event),
        Command::SetProfile(profile) => placement::set_profile(tx, profile),
        Command::AdjustPlacement(adjustment) => placement::adjust(tx, **adjustment),
        Command::ExpireSessions => sessions::expire_sessions(tx),
        Command::DropSessions { user } => {
            session_drops::drop_sessions(tx, user);
            Ok(Reply::Done)
        }
        Command::AdvanceCursors {
            shard,
            readers,
            drops_messages,
        } => sessions::advance_cursors(tx, *shard, readers, *drops_messages),
        Command::Access(command) => access::execute(tx, command).map_err(Rejection::Access),
        Command::StoreEvent { id, event } => clients::store_event(tx, id, event),
        Command::SaveSourcePosition { source, position } => {
            catalog::save_source_position(tx, *source, position)
        }
        Command::PurgeTenant { id } => tenants::purge(tx, *id),
        Command::RecordBirths(batch) => catalog::record_births(tx, batch),
        Command::Catalog(command) => catalog::execute(tx, command),
        Command::Admin(command) => admin::execute(tx, command),
        Command::Audit {
            record,
            describes_previous,
        } => {
            if tx.was_previous_accepted || !*describes_previous {
                admin::audit(tx, record);
            }
            Ok(Reply::Done)
        }
    };
    tx.was_previous_accepted = result.is_ok();
    if result.is_ok() {
        placement::review(tx, command);
    }
    result.unwrap_or_else(Reply::Rejected)
}

/// Whether the sender is up in the incarnation that sent the request. Commands that start an
/// incarnation are exempt.
fn origin_may_act(tx: &Transaction<'_>, command: &Command) -> bool {
    let starts_incarnation = matches!(command, Command::Form { .. } | Command::MemberUp { .. });
    starts_incarnation
        || tx
            .view
            .member(tx.origin.node)
            .is_some_and(|member| member.is_up() && member.incarnation == tx.origin.incarnation)
}
