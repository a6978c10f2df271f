//! The [`Schema`] of most replicated tables: key and value types, how a row is hashed into the
//! table's digest, and the row's approximate size in a snapshot. The constants in `row_bytes` are
//! rough estimates.
//!
//! Replicas compare digests to check that they hold the same state. Changing a *tag* (the number
//! that identifies a table or an enum variant in the hash) or the order of hashed fields therefore
//! breaks compatibility.

use rkyv::{Archive, Deserialize, Serialize};

use crate::access::UserName;
use crate::cluster::authority::CertificateAuthority;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::candidate::JoinCredential;
use crate::cluster::event::{Event, EventKind};
use crate::cluster::member::{Liveness, Member};
use crate::cluster::token::Token;
use crate::digest::RowHasher;
use crate::ids::{Incarnation, NodeId, Revision, Sequence, TokenId};
use crate::object::Options;
use crate::session::group::LoggedGroup;
use crate::session::will::{TakenWill, Will, WillId};
use crate::state::reply::{Rejection, Replies, Reply};
use crate::table::Schema;
use crate::topic::filter::TopicFilter;

pub(crate) struct Members;
pub(crate) struct Bans;
pub(crate) struct Settings;
/// Removed nodes, with the revision of their removal.
pub(crate) struct Tombstones;
/// The last applied request of each node, to deduplicate retries.
pub(crate) struct Requests;
pub(crate) struct Tokens;
/// Certificate authorities by serial.
pub(crate) struct Authorities;
pub(crate) struct Events;
pub(crate) struct TakenWills;
/// The principals whose sessions are being deleted: those that they got before the revision.
pub(crate) struct SessionDrops;
/// The users that an import removes, until their sessions have been dropped.
pub(crate) struct RemovedUsers;
/// The logged groups, by their `$share/GROUP/FILTER`.
pub(crate) struct Groups;

/// The last applied request of a node, with its replies.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) struct AppliedRequest {
    pub incarnation: Incarnation,
    pub sequence: Sequence,
    pub replies: Replies,
}

impl Schema for Members {
    const TAG: u8 = 1;
    type Key = NodeId;
    type Value = Member;

    fn hash(key: &NodeId, member: &Member, hasher: &mut RowHasher) {
        hasher.write_u64(key.get());
        hasher.write_str(member.name.as_str());
        hasher.write_u64(member.roles as u64);
        hasher.write_bytes(&member.key);
        hash_addresses(&member.addresses, hasher);
        hasher.write_str(&member.version);
        hasher.write_u64(u64::from(member.max_version));
        hasher.write_option(member.memory_limit);
        hasher.write_u64(member.incarnation.get());
        hasher.write_option(match member.liveness {
            Liveness::Up => None,
            Liveness::Down { since } => Some(since.get()),
        });
        hasher.write_u64(member.lease.id.get());
        hasher.write_u64(u64::from(member.lease.duration_ms));
        hasher.write_u64(u64::from(member.lease.is_suspended));
        hasher.write_u64(u64::from(member.retiring));
    }

    fn row_bytes(_: &NodeId, _: &Member) -> usize {
        256
    }
}

impl Schema for Bans {
    const TAG: u8 = 4;
    type Key = BanSubject;
    type Value = Ban;

    fn hash(subject: &BanSubject, ban: &Ban, hasher: &mut RowHasher) {
        hasher.write_u64(subject.tag());
        hasher.write_str(&subject.text());
        hasher.write_option(ban.until.map(|time| time.get()));
        hasher.write_str(&ban.reason);
    }

    fn row_bytes(subject: &BanSubject, ban: &Ban) -> usize {
        32 + subject.text().len() + ban.reason.len()
    }
}

impl Schema for Settings {
    const TAG: u8 = 5;
    type Key = String;
    type Value = String;

    fn hash(key: &String, value: &String, hasher: &mut RowHasher) {
        hasher.write_str(key);
        hasher.write_str(value);
    }

    fn row_bytes(key: &String, value: &String) -> usize {
        16 + key.len() + value.len()
    }
}

impl Schema for Tombstones {
    const TAG: u8 = 7;
    type Key = NodeId;
    type Value = Revision;

    fn hash(node: &NodeId, revision: &Revision, hasher: &mut RowHasher) {
        hasher.write_u64(node.get());
        hasher.write_u64(revision.get());
    }

    fn row_bytes(_: &NodeId, _: &Revision) -> usize {
        16
    }
}

impl Schema for Requests {
    const TAG: u8 = 8;
    type Key = NodeId;
    type Value = AppliedRequest;

    /// Omits what a reply has copied from other rows, which the digest has covered before.
    fn hash(node: &NodeId, applied: &AppliedRequest, hasher: &mut RowHasher) {
        hasher.write_u64(node.get());
        hasher.write_u64(applied.incarnation.get());
        hasher.write_u64(applied.sequence.get());
        hasher.write_u64(applied.replies.revision.get());
        hasher.write_u64(applied.replies.replies.len() as u64);
        for reply in &applied.replies.replies {
            match reply {
                Reply::Done => hasher.write_u64(0),
                Reply::Claimed { epoch } => {
                    hasher.write_u64(1);
                    hasher.write_u64(epoch.revision().get());
                }
                Reply::Subscribed { since } => {
                    hasher.write_u64(6);
                    hasher.write_u64(since.get());
                }
                Reply::Rejected(rejection) => {
                    hasher.write_u64(2);
                    hasher.write_u64(rejection_tag(rejection));
                }
                Reply::ClaimedWithPreviousWill { epoch, will } => {
                    hasher.write_u64(3);
                    hasher.write_u64(epoch.revision().get());
                    hasher.write_u64(will.epoch.revision().get());
                }
                Reply::SessionClaimed(grant) | Reply::SessionResumed(grant, ..) => {
                    hasher.write_u64(4);
                    hasher.write_u64(grant.session.get());
                }
                Reply::RuleAdded { id } => {
                    hasher.write_u64(8);
                    hasher.write_u64(id.get());
                }
                Reply::HandoverPending { holder } => {
                    hasher.write_u64(5);
                    hasher.write_u64(holder.node.get());
                    hasher.write_u64(holder.incarnation.get());
                }
            }
        }
    }

    fn row_bytes(_: &NodeId, applied: &AppliedRequest) -> usize {
        let payload_sizes = applied.replies.replies.iter().map(|reply| match reply {
            Reply::ClaimedWithPreviousWill { will, .. } => will.will.bytes(),
            Reply::SessionClaimed(grant) => grant.size(),
            Reply::SessionResumed(grant, withholding, _) => grant.size() + withholding.bytes(),
            _ => 0,
        });
        64 + 64 * applied.replies.replies.len() + payload_sizes.sum::<usize>()
    }
}

impl Schema for Tokens {
    const TAG: u8 = 9;
    type Key = TokenId;
    type Value = Token;

    fn hash(id: &TokenId, token: &Token, hasher: &mut RowHasher) {
        hasher.write_u64(id.get());
        hasher.write_u64(token.role as u64);
        hasher.write_bytes(&token.key);
        hasher.write_u64(token.created.get());
        hasher.write_u64(token.created_by.get());
        hasher.write_u64(token.expires.get());
        hasher.write_option(token.used_by.map(NodeId::get));
    }

    fn row_bytes(_: &TokenId, _: &Token) -> usize {
        96
    }
}

impl Schema for Authorities {
    const TAG: u8 = 10;
    type Key = u32;
    type Value = CertificateAuthority;

    fn hash(serial: &u32, authority: &CertificateAuthority, hasher: &mut RowHasher) {
        hasher.write_u64(u64::from(*serial));
        hasher.write_bytes(&authority.certificate);
        hasher.write_bytes(authority.key.as_bytes());
    }

    fn row_bytes(_: &u32, authority: &CertificateAuthority) -> usize {
        32 + authority.certificate.len() + authority.key.as_bytes().len()
    }
}

/// Keyed by revision (Raft log index) and by position within that entry.
impl Schema for Events {
    const TAG: u8 = 11;
    type Key = (Revision, u32);
    type Value = Event;

    fn hash((revision, index): &(Revision, u32), event: &Event, hasher: &mut RowHasher) {
        hasher.write_u64(revision.get());
        hasher.write_u64(u64::from(*index));
        hasher.write_u64(event.time.get());
        // Node names are never empty, so the empty string can stand for `None`.
        hasher.write_str(event.requested_by.as_ref().map_or("", |name| name.as_str()));
        hash_event(&event.kind, hasher);
    }

    fn row_bytes(_: &(Revision, u32), _: &Event) -> usize {
        256
    }
}

impl Schema for TakenWills {
    const TAG: u8 = 31;
    type Key = WillId;
    type Value = TakenWill;

    fn hash(id: &WillId, taken: &TakenWill, hasher: &mut RowHasher) {
        hasher.write_str(id.client.as_str());
        hasher.write_u64(id.kind as u64);
        hasher.write_u64(id.epoch.revision().get());
        hasher.write_u64(taken.publisher.node.get());
        hasher.write_u64(taken.publisher.incarnation.get());
        hasher.write_u64(taken.next_offer.get());
        hash_waiters(&taken.waiters, hasher);
        hash_will(&taken.will, hasher);
    }

    fn row_bytes(id: &WillId, taken: &TakenWill) -> usize {
        taken.size(&id.client)
    }
}

impl Schema for SessionDrops {
    const TAG: u8 = 73;
    type Key = UserName;
    type Value = Revision;

    fn hash(user: &UserName, before: &Revision, hasher: &mut RowHasher) {
        hasher.write_str(user.as_str());
        hasher.write_u64(before.get());
    }

    fn row_bytes(user: &UserName, _: &Revision) -> usize {
        24 + user.as_str().len()
    }
}

impl Schema for RemovedUsers {
    const TAG: u8 = 74;
    type Key = UserName;
    type Value = ();

    fn hash(user: &UserName, (): &(), hasher: &mut RowHasher) {
        hasher.write_str(user.as_str());
    }

    fn row_bytes(user: &UserName, (): &()) -> usize {
        16 + user.as_str().len()
    }
}

impl Schema for Groups {
    const TAG: u8 = 40;
    type Key = TopicFilter;
    type Value = LoggedGroup;

    fn hash(filter: &TopicFilter, group: &LoggedGroup, hasher: &mut RowHasher) {
        hasher.write_str(filter.as_str());
        group.hash(hasher);
    }

    fn row_bytes(filter: &TopicFilter, group: &LoggedGroup) -> usize {
        group.size(filter)
    }
}

fn hash_waiters(waiters: &[NodeId], hasher: &mut RowHasher) {
    hasher.write_u64(waiters.len() as u64);
    waiters.iter().for_each(|node| hasher.write_u64(node.get()));
}

fn hash_will(will: &Will, hasher: &mut RowHasher) {
    hasher.write_str(will.topic.as_str());
    hasher.write_u64(will.message.qos as u64);
    hasher.write_bytes(&will.message.payload);
    hasher.write_bytes(&will.message.properties);
    hasher.write_option(will.message.expires.map(|time| time.get()));
    hasher.write_u64(u64::from(will.retain));
    hasher.write_u64(u64::from(will.delay_s));
    hasher.write_option(will.expiry_s.map(u64::from));
    hasher.write_u64(u64::from(will.is_persistent));
    hasher.write_option(
        will.author
            .as_ref()
            .map(|author| u64::from(author.is_stored_user)),
    );
    if let Some(author) = &will.author {
        hash_user(author.user.as_ref(), hasher);
        hasher.write_address(author.address);
        hasher.write_u64(u64::from(author.is_granted));
    }
}

/// User names are never empty, so the empty string can stand for `None`.
fn hash_user(user: Option<&UserName>, hasher: &mut RowHasher) {
    hasher.write_str(user.map_or("", UserName::as_str));
}

fn hash_event(kind: &EventKind, hasher: &mut RowHasher) {
    let mut write_header = |tag: u64, number: u64, text: &str| {
        hasher.write_u64(tag);
        hasher.write_u64(number);
        hasher.write_str(text);
    };
    match kind {
        EventKind::Formed { name } => write_header(0, 0, name.as_str()),
        EventKind::Admitted {
            node,
            name,
            roles,
            credential,
        } => {
            write_header(1, node.get(), name.as_str());
            hasher.write_u64(*roles as u64);
            hash_credential(*credential, hasher);
        }
        EventKind::Up {
            node,
            name,
            incarnation,
            addresses,
        } => {
            write_header(2, node.get(), name.as_str());
            hasher.write_u64(incarnation.get());
            hash_addresses(addresses, hasher);
        }
        EventKind::Down {
            node,
            name,
            incarnation,
        } => {
            write_header(3, node.get(), name.as_str());
            hasher.write_u64(incarnation.get());
        }
        EventKind::Removed { node, name } => write_header(4, node.get(), name.as_str()),
        EventKind::VotersChanged { voters } => {
            write_header(5, voters.len() as u64, "");
            voters
                .iter()
                .for_each(|voter| hasher.write_u64(voter.get()));
        }
        EventKind::TokenCreated { id, role } => {
            write_header(6, id.get(), "");
            hasher.write_u64(*role as u64);
        }
        EventKind::TokenRevoked { id } => write_header(7, id.get(), ""),
        EventKind::AuthorityAdded { serial } => write_header(8, u64::from(*serial), ""),
        EventKind::AuthorityRemoved { serial } => write_header(9, u64::from(*serial), ""),
        EventKind::Leaving { node, name } => write_header(10, node.get(), name.as_str()),
        EventKind::Upgraded { version } => write_header(11, u64::from(*version), ""),
        EventKind::Suspended { node, name } => write_header(12, node.get(), name.as_str()),
        EventKind::Resumed { node, name } => write_header(13, node.get(), name.as_str()),
    }
}

fn hash_credential(credential: JoinCredential, hasher: &mut RowHasher) {
    let (tag, token) = match credential {
        JoinCredential::Token(id) => (0, id.get()),
        JoinCredential::Cookie => (1, 0),
        JoinCredential::Certificate => (2, 0),
        JoinCredential::ReplicantSecret => (3, 0),
    };
    hasher.write_u64(tag);
    hasher.write_u64(token);
}

fn hash_addresses(addresses: &[String], hasher: &mut RowHasher) {
    hasher.write_u64(addresses.len() as u64);
    addresses
        .iter()
        .for_each(|address| hasher.write_str(address));
}

/// The tag of a rejection's variant. Its fields are not hashed, because they follow from the rest
/// of the state.
fn rejection_tag(rejection: &Rejection) -> u64 {
    match rejection {
        Rejection::AlreadyFormed => 0,
        Rejection::InvalidFounders => 1,
        Rejection::Join(_) => 2,
        Rejection::NotAMember { .. } => 3,
        Rejection::IncarnationMismatch { .. } => 4,
        Rejection::LastCore => 5,
        Rejection::ClaimLost { .. } => 6,
        Rejection::TooLarge { .. } => 7,
        Rejection::Token(_) => 8,
        Rejection::TokenIdInUse { .. } => 9,
        Rejection::InvalidTokenLifetime => 10,
        Rejection::RotationInProgress => 11,
        Rejection::WrongAuthoritySerial { .. } => 12,
        Rejection::NewestAuthority => 13,
        Rejection::AuthorityInUse { .. } => 14,
        Rejection::NoSuchWill => 15,
        Rejection::NoSuchClient => 16,
        Rejection::StaleLease => 17,
        Rejection::UserMismatch => 20,
        Rejection::Access(_) => 21,
        Rejection::Admin(_) => 22,
        Rejection::NodeTooOld { .. } => 23,
        Rejection::ConfigChanged => 24,
        Rejection::Catalog(_) => 25,
        Rejection::NoRoomForEvent => 26,
        Rejection::Resize(_) => 27,
        Rejection::TenantDeleted => 28,
    }
}

/// The secrets among the cluster-wide values, by key. Has one row, or none if there are none.
pub(super) struct ConfigSecrets;

impl Schema for ConfigSecrets {
    const TAG: u8 = 120;
    type Key = ();
    type Value = Options;

    fn hash(_: &(), secrets: &Options, hasher: &mut RowHasher) {
        secrets.hash(hasher);
    }

    fn row_bytes(_: &(), secrets: &Options) -> usize {
        32 + secrets.encoded_bytes()
    }
}
