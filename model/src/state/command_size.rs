//! An upper bound on the encoded size of a command, with which a node limits the size of a request
//! without encoding it.

#![allow(
    clippy::disallowed_methods,
    reason = "sizes batches before they are proposed; `apply` must not use it"
)]

use crate::access::command::Edit;
use crate::cluster::alarm::LargeBacklog;
use crate::cluster::alarm_history::AlarmPeriod;
use crate::cluster::ban::BanSubject;
use crate::cluster::candidate::Candidate;
use crate::cluster::member::Member;
use crate::cluster::shard_map::ResizeStep;
use crate::cluster::token::TOKEN_KEY_BYTES;
use crate::object::NodeEvent;
use crate::session::client_id::ClientId;
use crate::session::{SessionCheckpoint, SessionRequest, SubscriptionRequest};
use crate::state::command::Command;
use crate::tenant;

/// Allowance for the alignment padding and the pointer of each value that is stored outside the
/// command itself.
const SLACK_BYTES: usize = 32;

/// An upper bound on the bytes that `command` adds to an encoded request: its size in memory, which
/// exceeds its size as archived by rkyv, plus all data it points to.
pub fn command_bytes(command: &Command) -> usize {
    size_of::<Command>() + 2 * SLACK_BYTES + heap_bytes(command)
}

/// The size of the data that `command` points to: strings, vectors and the fields that are boxed
/// when it is archived.
fn heap_bytes(command: &Command) -> usize {
    match command {
        Command::Form { name, founders, .. } => {
            name.as_str().len() + founders.iter().map(member_bytes).sum::<usize>()
        }
        Command::AddMember { candidate, .. } => candidate_bytes(candidate),
        Command::ReplaceMember {
            candidate,
            replaced,
            ..
        } => candidate_bytes(candidate) + size_of_val(replaced) + SLACK_BYTES,
        Command::MemberUp {
            addresses,
            version,
            memory_limit,
            ..
        } => addresses_bytes(addresses) + version.len() + size_of_val(memory_limit),
        Command::MemberDown { .. }
        | Command::ReportHints { .. }
        | Command::AcquireLease { .. }
        | Command::ExpireLease { .. }
        | Command::RetireMember { .. }
        | Command::RemoveMember { .. }
        | Command::OfferWills { .. }
        | Command::Barrier
        | Command::FinalizeUpgrade { .. }
        | Command::ExpireSessions
        | Command::PurgeTenant { .. }
        | Command::RevokeToken { .. } => 0,
        Command::RemoveAuthority { renewed, .. } => size_of_val(renewed.as_slice()),
        Command::CreateToken { .. } => TOKEN_KEY_BYTES,
        Command::AddAuthority {
            certificate, key, ..
        } => certificate.len() + key.as_bytes().len(),
        Command::AddRoute { filter } | Command::RemoveRoute { filter } => filter.as_str().len(),
        Command::AddGroupRoute { filter, user } => {
            filter.as_str().len() + user.as_ref().map_or(0, |user| user.as_str().len())
        }
        Command::RaiseAlarm(alarm) | Command::ClearAlarm(alarm) => {
            size_of::<LargeBacklog>() + SLACK_BYTES + alarm.text_bytes()
        }
        Command::Claim { client, .. }
        | Command::Release { client, .. }
        | Command::DropSession { client }
        | Command::ReleaseRetainedId { client, .. }
        | Command::LeaveSession { client, .. } => client.as_str().len(),
        Command::TakeWill { id } | Command::RemoveWill { id } => id.client.as_str().len(),
        Command::Retain {
            topic,
            message,
            owner,
            publisher,
        }
        | Command::UpdateRetained {
            topic,
            message,
            owner,
            publisher,
            ..
        } => {
            let owner_bytes = size_of_val(owner) + owner.user().map_or(0, str::len);
            topic.as_str().len() + message.bytes() + owner_bytes + client_bytes(publisher.as_ref())
        }
        Command::RetainOnce(command) => {
            let value_bytes = command.value.as_ref().map_or(0, |(message, owner)| {
                message.bytes() + owner.user().map_or(0, str::len)
            });
            let name_bytes = command.topic.as_str().len() + command.publisher.as_str().len();
            size_of_val(&**command) + 2 * SLACK_BYTES + name_bytes + value_bytes
        }
        Command::DropSessions { user } => user.as_str().len(),
        Command::TransferSession { client, user } => client.as_str().len() + user.as_str().len(),
        Command::ClearRetained { topic, publisher } => {
            topic.as_str().len() + client_bytes(publisher.as_ref())
        }
        Command::ClearRetainedOf { topic, user } => topic.as_str().len() + user.as_str().len(),
        Command::Ban { subject, ban } => subject_bytes(subject) + ban.reason.len(),
        Command::Unban { subject } => subject_bytes(subject),
        Command::CreateLog { .. }
        | Command::StartRebalance { .. }
        | Command::AwaitCores { .. }
        | Command::SetClockOffset { .. }
        | Command::CancelRebalance => 0,
        Command::ResizeLog(step) => {
            let ends_bytes = match &**step {
                ResizeStep::Close { ends, .. } => size_of_val(ends.as_slice()),
                ResizeStep::Prepare { .. } | ResizeStep::Switch { .. } => 0,
            };
            size_of::<ResizeStep>() + SLACK_BYTES + ends_bytes
        }
        Command::UpdateLogLimits(update) => update.encoded_bytes(),
        Command::SetQuotas(quotas) => size_of_val(quotas),
        Command::ReportRebalance { progress, .. } => size_of_val(progress),
        Command::SetSetting { key, value } => key.len() + value.len(),
        Command::Configure { values, .. } => config_bytes(values),
        Command::ConfigureSealed(config) => {
            SLACK_BYTES * 8 + config_bytes(&config.values) + config.secrets.encoded_bytes()
        }
        Command::RemoveSetting { key } => key.len(),
        Command::ClaimWithWill { client, will, .. } => client.as_str().len() + will.bytes(),
        Command::Access(command) => {
            SLACK_BYTES * 8 + command.edits().iter().map(Edit::bytes).sum::<usize>()
        }
        Command::StoreEvent { id, event } => SLACK_BYTES + id.client.as_str().len() + event.bytes(),
        Command::SaveSourcePosition { position, .. } => position.len(),
        Command::RecordBirths(batch) => {
            SLACK_BYTES
                + size_of_val(&**batch)
                + batch.events.iter().map(NodeEvent::bytes).sum::<usize>()
        }
        Command::RecordAlarms { periods } => periods.iter().map(AlarmPeriod::bytes).sum(),
        Command::Catalog(command) => command.encoded_bytes(),
        Command::Admin(command) => SLACK_BYTES * 8 + command.text_bytes(),
        Command::Audit { record, .. } => SLACK_BYTES * 8 + record.text_bytes(),
        Command::ClaimSession { client, request } => {
            client.as_str().len() + size_of::<SessionRequest>() + request.bytes()
        }
        Command::Subscribe { client, request } => {
            let filter = request.subscription.filter.as_str();
            client.as_str().len() + size_of::<SubscriptionRequest>() + filter.len()
        }
        Command::Unsubscribe { client, filter, .. } => {
            client.as_str().len() + filter.as_str().len()
        }
        Command::CommitCursors {
            client, checkpoint, ..
        } => client.as_str().len() + size_of::<SessionCheckpoint>() + checkpoint.bytes(),
        Command::CommitCursorsWithHolds {
            client,
            checkpoint,
            withholding,
            ..
        } => {
            let checkpoint = size_of::<SessionCheckpoint>() + checkpoint.bytes();
            let withholding = size_of_val(&**withholding) + withholding.bytes();
            client.as_str().len() + checkpoint + withholding
        }
        Command::SuspendLease(suspension) => {
            size_of_val(&**suspension) + size_of_val(suspension.witnesses.as_slice())
        }
        Command::CommitReportedCursors { cursors } => cursors
            .iter()
            .map(|cursor| size_of_val(cursor) + size_of_val(cursor.offsets.as_slice()))
            .sum(),
        Command::CommitReactorCursor { offsets, .. } => size_of_val(offsets.as_slice()),
        Command::UpdatePlacement { .. } => 0,
        Command::SetProfile(profile) => profile.bytes(),
        Command::AdjustPlacement(adjustment) => size_of_val(&**adjustment),
        Command::AdvanceCursors { readers, .. } => {
            let name_lengths = readers.iter().map(|(reader, _)| reader.name().len());
            size_of_val(readers.as_slice()) + name_lengths.sum::<usize>()
        }
    }
}

fn member_bytes(member: &Member) -> usize {
    size_of::<Member>()
        + SLACK_BYTES
        + member.name.as_str().len()
        + member.version.len()
        + addresses_bytes(&member.addresses)
}

fn candidate_bytes(candidate: &Candidate) -> usize {
    size_of::<Candidate>()
        + SLACK_BYTES
        + candidate.name.as_str().len()
        + candidate.version.len()
        + addresses_bytes(&candidate.addresses)
}

fn addresses_bytes(addresses: &[String]) -> usize {
    let address_bytes = |address: &String| size_of::<String>() + SLACK_BYTES + address.len();
    addresses.iter().map(address_bytes).sum()
}

fn client_bytes(client: Option<&ClientId>) -> usize {
    client.map_or(0, |client| client.as_str().len())
}

fn subject_bytes(subject: &BanSubject) -> usize {
    // The subject of a tenant's address is boxed once more.
    2 * SLACK_BYTES + tenant::PREFIX_BYTES + subject.text().len()
}

fn config_bytes(values: &[(String, String)]) -> usize {
    let lengths = values.iter().map(|(key, value)| key.len() + value.len());
    size_of_val(values) + lengths.sum::<usize>()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::command::{AccessCommand, ImportId};
    use crate::access::{
        Action, ManagedBy, NameMatcher, PasswordHash, Permission, Rule, RuleTopic, UserName,
        WillAuthor,
    };
    use crate::cluster::authority::SecretKey;
    use crate::cluster::ban::Ban;
    use crate::cluster::candidate::JoinCredential;
    use crate::cluster::token::TokenRole;
    use crate::ids::{Incarnation, NodeId, Offset, Revision, Timestamp, TokenId};
    use crate::protocol::wire;
    use crate::retained::{Message, QoS, RetainedOwner};
    use crate::samples::*;
    use crate::session::replay::{ReplayCheckpoint, ReplayKey, ReplayPosition, ReplayedMessage};
    use crate::session::will::Will;

    /// Copies of a command per encoded request, so that a small underestimate adds up.
    const COPIES: usize = 500;

    fn encoded_bytes(commands: Vec<Command>) -> usize {
        wire::encode_request(&request(origin(1, 1), 1, commands)).len()
    }

    fn replay(text: &str) -> ReplayCheckpoint {
        let message = ReplayedMessage {
            topic: topic(text),
            revision: Revision::new(1),
            qos: QoS::AtLeastOnce,
            subscription_id: 1,
            is_overtaken: false,
        };
        let position = ReplayPosition {
            key: ReplayKey {
                requested_at: message.revision,
                filter: filter(text),
            },
            last_topic: Some(topic(text)),
        };
        ReplayCheckpoint {
            messages: vec![message; 3],
            position: Some(position),
            ..ReplayCheckpoint::default()
        }
    }

    /// Sample commands whose variable-length fields scale with `text`. Only their size matters, so
    /// all other values are arbitrary.
    fn sample_commands(text: &str) -> Vec<Command> {
        let len = text.len();
        let epoch = epoch(1);
        let addresses = vec![text.into(), String::new(), text.into()];
        let candidate = Candidate {
            addresses: addresses.clone(),
            version: text.into(),
            ..core(1)
        };
        let subject = BanSubject::Client(client(text));
        let message = Message {
            properties: text.into(),
            expires: Some(Timestamp::new(2)),
            ..message(text)
        };
        let name = UserName::new("u".repeat(len.min(512))).unwrap();
        let will = Will {
            author: Some(Box::new(WillAuthor {
                is_granted: false,
                user: Some(name.clone()),
                address: "::1".parse().unwrap(),
                is_stored_user: true,
            })),
            topic: topic(text),
            message: message.clone(),
            ..will("", 1)
        };
        let cursors = vec![cursor(1, 2, &vec![3; len]); 2];
        let session = SessionRequest {
            user: Some(name.clone()),
            will: Some(will.clone()),
            cursors: cursors.clone(),
            ..session(Some(epoch), 1)
        };
        let add_user = Edit::AddUser {
            name: name.clone(),
            password: PasswordHash::new(text),
            is_superuser: true,
            replace: true,
        };
        let update_user = Edit::UpdateUser {
            name: name.clone(),
            password: Some(PasswordHash::new(text)),
            is_superuser: Some(true),
        };
        let rule_topic = RuleTopic::filter(text).unwrap();
        let rule = Rule {
            user: NameMatcher::regex(name.as_str()).unwrap(),
            client: NameMatcher::exact(text).unwrap(),
            address: "::1".parse().ok(),
            group: Some(text.to_owned()),
            ..Rule::new(Permission::Allow, Action::All, rule_topic)
        };
        let add_rule = Edit::AddRule { rule, priority: 1 };
        let access = |command| Command::Access(Box::new(command));
        let id = ImportId::new(1);
        vec![
            access(AccessCommand::BeginImport {
                id,
                source: ManagedBy::File,
            }),
            access(AccessCommand::Stage {
                id,
                edits: vec![
                    add_rule.clone(),
                    add_user.clone(),
                    Edit::SetFileDigest([1; 32]),
                ],
            }),
            access(AccessCommand::Edit(add_user)),
            access(AccessCommand::Edit(update_user)),
            Command::DropSessions { user: name.clone() },
            access(AccessCommand::Edit(Edit::RemoveUser { name })),
            access(AccessCommand::Edit(add_rule)),
            form(vec![member(candidate.clone()); 2]),
            retire(1),
            remove(1),
            add_route(text),
            retain(text, message, RetainedOwner::new(Some(text), 1)),
            drop_session(text),
            claim(text, Some(epoch)),
            claim_with_will(text, Some(epoch), will),
            claim_session(text, session),
            subscribe(text, epoch, text, QoS::AtLeastOnce),
            unsubscribe(text, epoch, text),
            leave_session(text, epoch, Some(1)),
            Command::Barrier,
            Command::ExpireSessions,
            Command::MemberUp {
                incarnation: Incarnation::new(1),
                addresses,
                max_version: 1,
                memory_limit: None,
                version: text.into(),
            },
            Command::AddMember {
                candidate,
                credential: JoinCredential::Token(TokenId::new(1)),
            },
            Command::CreateToken {
                id: TokenId::new(1),
                role: TokenRole::Core,
                key: [1; TOKEN_KEY_BYTES],
                lifetime_ms: 1,
            },
            Command::AddAuthority {
                serial: 1,
                certificate: text.into(),
                key: SecretKey::new(text.into()),
            },
            Command::RemoveAuthority {
                serial: 1,
                renewed: vec![NodeId::new(1); len],
            },
            Command::ClearRetained {
                topic: topic(text),
                publisher: None,
            },
            Command::Ban {
                subject: subject.clone(),
                ban: Ban {
                    reason: text.into(),
                    until: Some(Timestamp::new(1)),
                },
            },
            Command::Unban { subject },
            Command::SetSetting {
                key: text.into(),
                value: text.into(),
            },
            Command::RemoveSetting { key: text.into() },
            Command::CommitCursors {
                client: client(text),
                epoch,
                checkpoint: SessionCheckpoint {
                    cursors,
                    replay: Some(Box::new(replay(text))),
                    ..SessionCheckpoint::default()
                },
            },
            Command::AdvanceCursors {
                shard: 1,
                readers: vec![(session_reader(text), Offset::new(7)); 3],
                drops_messages: true,
            },
        ]
    }

    #[test]
    fn estimate_is_upper_bound_of_encoded_size() {
        let empty_request_bytes = encoded_bytes(Vec::new());
        for length in [1, 8, 9, 15, 16, 17, 100, 1_000] {
            let text = "x".repeat(length);
            for command in sample_commands(&text) {
                let estimate = command_bytes(&command);
                let encoded = encoded_bytes(vec![command.clone(); COPIES]) - empty_request_bytes;
                assert!(
                    encoded <= estimate * COPIES,
                    "estimate of {estimate} bytes is too low for {command:?}"
                );
            }
        }
    }
}
