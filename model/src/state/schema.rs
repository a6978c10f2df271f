//! The tables of the cluster state, each with the fields that its digest covers.

use rkyv::{Archive, Deserialize, Serialize};

use crate::cluster::authority::CertificateAuthority;
use crate::cluster::ban::{Ban, BanSubject};
use crate::cluster::candidate::JoinCredential;
use crate::cluster::event::{Event, EventKind};
use crate::cluster::member::{Liveness, Member};
use crate::cluster::token::Token;
use crate::ids::{Epoch, Incarnation, NodeId, Revision, Sequence, SessionId, TokenId};
use crate::message_log::UnreleasedId;
use crate::retained::Retained;
use crate::session::client_id::ClientId;
use crate::session::owner::Owner;
use crate::session::will::{StoredWill, Will};
use crate::session::{PersistentSession, PersistentSubscription};
use crate::state::digest::RowHasher;
use crate::state::reply::{Rejection, Replies, Reply};
use crate::state::table::Schema;
use crate::topic::filter::TopicFilter;
use crate::topic::name::TopicName;

pub(crate) struct Members;
pub(crate) struct Routes;
pub(crate) struct RetainedMessages;
pub(crate) struct Bans;
pub(crate) struct Settings;
pub(crate) struct Owners;
pub(crate) struct Tombstones;
pub(crate) struct Requests;
pub(crate) struct Tokens;
pub(crate) struct Authorities;
pub(crate) struct Events;
pub(crate) struct Wills;
pub(crate) struct Sessions;
pub(crate) struct Subscriptions;
/// Of a shard of the message log, as the next one.
pub(crate) struct Unreleased;
pub(crate) struct Publishers;

/// Ordered by node, so that all routes of one node stand together.
#[derive(Clone, Debug, PartialEq, Eq, PartialOrd, Ord, Archive, Serialize, Deserialize)]
pub(crate) struct RouteKey {
    pub node: NodeId,
    pub filter: TopicFilter,
}

/// The last request of a node that was applied, with what it was answered.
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
        hasher.number(key.get());
        hasher.text(member.name.as_str());
        hasher.number(member.roles as u64);
        hasher.bytes(&member.key);
        hash_addresses(&member.addresses, hasher);
        hasher.text(&member.version);
        hasher.optional(member.election_slot.map(u64::from));
        hasher.number(member.incarnation.get());
        hasher.optional(match member.liveness {
            Liveness::Up => None,
            Liveness::Down { since } => Some(since.get()),
        });
        hasher.number(u64::from(member.retiring));
    }

    fn weight(_: &NodeId, _: &Member) -> usize {
        256
    }
}

impl Schema for Routes {
    const TAG: u8 = 2;
    type Key = RouteKey;
    type Value = Incarnation;

    fn hash(key: &RouteKey, incarnation: &Incarnation, hasher: &mut RowHasher) {
        hasher.number(key.node.get());
        hasher.number(incarnation.get());
        hasher.text(key.filter.as_str());
    }

    fn weight(key: &RouteKey, _: &Incarnation) -> usize {
        32 + key.filter.as_str().len()
    }
}

impl Schema for RetainedMessages {
    const TAG: u8 = 3;
    type Key = TopicName;
    type Value = Retained;

    fn hash(key: &TopicName, retained: &Retained, hasher: &mut RowHasher) {
        hasher.text(key.as_str());
        hasher.number(retained.revision.get());
        hasher.number(retained.message.qos as u64);
        hasher.optional(retained.message.expires.map(|time| time.get()));
        hasher.bytes(&retained.message.payload);
        hasher.bytes(&retained.message.properties);
    }

    fn weight(key: &TopicName, retained: &Retained) -> usize {
        retained.weight(key) as usize
    }
}

impl Schema for Bans {
    const TAG: u8 = 4;
    type Key = BanSubject;
    type Value = Ban;

    fn hash(subject: &BanSubject, ban: &Ban, hasher: &mut RowHasher) {
        hasher.number(subject.tag());
        hasher.text(subject.text());
        hasher.optional(ban.until.map(|time| time.get()));
        hasher.text(&ban.reason);
    }

    fn weight(subject: &BanSubject, ban: &Ban) -> usize {
        32 + subject.text().len() + ban.reason.len()
    }
}

impl Schema for Settings {
    const TAG: u8 = 5;
    type Key = String;
    type Value = String;

    fn hash(key: &String, value: &String, hasher: &mut RowHasher) {
        hasher.text(key);
        hasher.text(value);
    }

    fn weight(key: &String, value: &String) -> usize {
        16 + key.len() + value.len()
    }
}

impl Schema for Owners {
    const TAG: u8 = 6;
    type Key = ClientId;
    type Value = Owner;

    fn hash(client: &ClientId, owner: &Owner, hasher: &mut RowHasher) {
        hasher.text(client.as_str());
        hasher.number(owner.node.get());
        hasher.number(owner.incarnation.get());
        hasher.number(owner.epoch.revision().get());
    }

    fn weight(client: &ClientId, _: &Owner) -> usize {
        32 + client.as_str().len()
    }
}

impl Schema for Tombstones {
    const TAG: u8 = 7;
    type Key = NodeId;
    type Value = Revision;

    fn hash(node: &NodeId, revision: &Revision, hasher: &mut RowHasher) {
        hasher.number(node.get());
        hasher.number(revision.get());
    }

    fn weight(_: &NodeId, _: &Revision) -> usize {
        16
    }
}

impl Schema for Requests {
    const TAG: u8 = 8;
    type Key = NodeId;
    type Value = AppliedRequest;

    fn hash(node: &NodeId, applied: &AppliedRequest, hasher: &mut RowHasher) {
        hasher.number(node.get());
        hasher.number(applied.incarnation.get());
        hasher.number(applied.sequence.get());
        hasher.number(applied.replies.revision.get());
        hasher.number(applied.replies.replies.len() as u64);
        for reply in &applied.replies.replies {
            match reply {
                Reply::Done => hasher.number(0),
                Reply::Claimed { epoch } => {
                    hasher.number(1);
                    hasher.number(epoch.revision().get());
                }
                Reply::Subscribed { since } => {
                    hasher.number(6);
                    hasher.number(since.get());
                }
                Reply::Rejected(rejection) => {
                    hasher.number(2);
                    hasher.number(rejection_tag(rejection));
                }
                Reply::Inherited { epoch, will } => {
                    hasher.number(3);
                    hasher.number(epoch.revision().get());
                    hash_will(will, hasher);
                }
                Reply::Entered(entrance) => {
                    hasher.number(4);
                    entrance.hash(hasher);
                    if let Some(will) = &entrance.will {
                        hash_will(will, hasher);
                    }
                }
                Reply::Awaited => hasher.number(5),
                Reply::Appended { end } => {
                    hasher.number(7);
                    hasher.number(end.get());
                }
            }
        }
    }

    fn weight(_: &NodeId, applied: &AppliedRequest) -> usize {
        let handed = applied.replies.replies.iter().map(|reply| match reply {
            Reply::Inherited { will, .. } => will.bytes(),
            Reply::Entered(entrance) => entrance.weight(),
            _ => 0,
        });
        64 + 64 * applied.replies.replies.len() + handed.sum::<usize>()
    }
}

impl Schema for Tokens {
    const TAG: u8 = 9;
    type Key = TokenId;
    type Value = Token;

    fn hash(id: &TokenId, token: &Token, hasher: &mut RowHasher) {
        hasher.number(id.get());
        hasher.number(token.role as u64);
        hasher.bytes(&token.key);
        hasher.number(token.created.get());
        hasher.number(token.created_by.get());
        hasher.number(token.expires.get());
        hasher.optional(token.used_by.map(NodeId::get));
    }

    fn weight(_: &TokenId, _: &Token) -> usize {
        96
    }
}

impl Schema for Authorities {
    const TAG: u8 = 10;
    type Key = u32;
    type Value = CertificateAuthority;

    fn hash(serial: &u32, authority: &CertificateAuthority, hasher: &mut RowHasher) {
        hasher.number(u64::from(*serial));
        hasher.bytes(&authority.certificate);
        hasher.bytes(authority.key.as_bytes());
    }

    fn weight(_: &u32, authority: &CertificateAuthority) -> usize {
        32 + authority.certificate.len() + authority.key.as_bytes().len()
    }
}

/// Events by their entry, and by their order within it.
impl Schema for Events {
    const TAG: u8 = 11;
    type Key = (Revision, u32);
    type Value = Event;

    fn hash((revision, index): &(Revision, u32), event: &Event, hasher: &mut RowHasher) {
        hasher.number(revision.get());
        hasher.number(u64::from(*index));
        hasher.number(event.time.get());
        // No name is empty.
        hasher.text(event.by.as_ref().map_or("", |name| name.as_str()));
        hash_event(&event.what, hasher);
    }

    fn weight(_: &(Revision, u32), _: &Event) -> usize {
        256
    }
}

impl Schema for Wills {
    const TAG: u8 = 13;
    type Key = ClientId;
    type Value = StoredWill;

    fn hash(client: &ClientId, kept: &StoredWill, hasher: &mut RowHasher) {
        hasher.text(client.as_str());
        hasher.number(kept.epoch.revision().get());
        hasher.optional(kept.due.map(|due| due.get()));
        hash_will(&kept.will, hasher);
    }

    fn weight(client: &ClientId, kept: &StoredWill) -> usize {
        kept.weight(client)
    }
}

impl Schema for Sessions {
    const TAG: u8 = 16;
    type Key = ClientId;
    type Value = PersistentSession;

    fn hash(client: &ClientId, kept: &PersistentSession, hasher: &mut RowHasher) {
        hasher.text(client.as_str());
        kept.hash(hasher);
    }

    fn weight(client: &ClientId, kept: &PersistentSession) -> usize {
        kept.weight(client)
    }
}

/// By client, so that all of one stand together.
impl Schema for Subscriptions {
    const TAG: u8 = 17;
    type Key = (ClientId, TopicFilter);
    type Value = PersistentSubscription;

    fn hash(
        (client, filter): &(ClientId, TopicFilter),
        kept: &PersistentSubscription,
        hasher: &mut RowHasher,
    ) {
        hasher.text(client.as_str());
        hasher.text(filter.as_str());
        kept.hash(hasher);
    }

    fn weight((client, filter): &(ClientId, TopicFilter), _: &PersistentSubscription) -> usize {
        PersistentSubscription::weight(client, filter)
    }
}

fn hash_will(will: &Will, hasher: &mut RowHasher) {
    hasher.text(will.topic.as_str());
    hasher.number(will.message.qos as u64);
    hasher.bytes(&will.message.payload);
    hasher.bytes(&will.message.properties);
    hasher.optional(will.message.expires.map(|time| time.get()));
    hasher.number(u64::from(will.retain));
    hasher.number(u64::from(will.delay_s));
    hasher.optional(will.expiry_s.map(u64::from));
}

fn hash_event(what: &EventKind, hasher: &mut RowHasher) {
    let mut begin = |tag: u64, number: u64, text: &str| {
        hasher.number(tag);
        hasher.number(number);
        hasher.text(text);
    };
    match what {
        EventKind::Formed { name } => begin(0, 0, name.as_str()),
        EventKind::Admitted {
            node,
            name,
            roles,
            admission,
        } => {
            begin(1, node.get(), name.as_str());
            hasher.number(*roles as u64);
            hash_admission(*admission, hasher);
        }
        EventKind::Up {
            node,
            name,
            incarnation,
            addresses,
        } => {
            begin(2, node.get(), name.as_str());
            hasher.number(incarnation.get());
            hash_addresses(addresses, hasher);
        }
        EventKind::Down {
            node,
            name,
            incarnation,
        } => {
            begin(3, node.get(), name.as_str());
            hasher.number(incarnation.get());
        }
        EventKind::Removed { node, name } => begin(4, node.get(), name.as_str()),
        EventKind::VotersChanged { voters } => {
            begin(5, voters.len() as u64, "");
            voters.iter().for_each(|voter| hasher.number(voter.get()));
        }
        EventKind::TokenCreated { id, role } => {
            begin(6, id.get(), "");
            hasher.number(*role as u64);
        }
        EventKind::TokenRevoked { id } => begin(7, id.get(), ""),
        EventKind::AuthorityAdded { serial } => begin(8, u64::from(*serial), ""),
        EventKind::AuthorityRemoved { serial } => begin(9, u64::from(*serial), ""),
        EventKind::Leaving { node, name } => begin(10, node.get(), name.as_str()),
    }
}

fn hash_admission(admission: JoinCredential, hasher: &mut RowHasher) {
    let (tag, token) = match admission {
        JoinCredential::Token(id) => (0, id.get()),
        JoinCredential::Cookie => (1, 0),
        JoinCredential::Certificate => (2, 0),
    };
    hasher.number(tag);
    hasher.number(token);
}

fn hash_addresses(addresses: &[String], hasher: &mut RowHasher) {
    hasher.number(addresses.len() as u64);
    addresses.iter().for_each(|address| hasher.text(address));
}

/// Which rejection it was; what it tells besides follows from the state.
fn rejection_tag(rejection: &Rejection) -> u64 {
    match rejection {
        Rejection::AlreadyFormed => 0,
        Rejection::BadFounders => 1,
        Rejection::Join(_) => 2,
        Rejection::NotAMember { .. } => 3,
        Rejection::OtherIncarnation { .. } => 4,
        Rejection::LastCore => 5,
        Rejection::ClaimLost { .. } => 6,
        Rejection::TooLarge { .. } => 7,
        Rejection::Token(_) => 8,
        Rejection::TokenTaken { .. } => 9,
        Rejection::TokenLifetime => 10,
        Rejection::RotationUnderWay => 11,
        Rejection::AuthoritySerial { .. } => 12,
        Rejection::NewestAuthority => 13,
        Rejection::AuthorityNeeded { .. } => 14,
        Rejection::NoSuchWill => 15,
        Rejection::NoSuchClient => 16,
        Rejection::OldJudgement => 17,
        Rejection::MalformedMessage { .. } => 18,
        Rejection::OtherLog => 19,
        Rejection::OtherUser => 20,
    }
}

impl Schema for Unreleased {
    const TAG: u8 = 14;
    type Key = UnreleasedId;
    type Value = ();

    fn hash(id: &UnreleasedId, (): &(), hasher: &mut RowHasher) {
        hasher.number(id.session.get());
        hasher.number(u64::from(id.packet));
    }

    fn weight(_: &UnreleasedId, (): &()) -> usize {
        16
    }
}

impl Schema for Publishers {
    const TAG: u8 = 15;
    type Key = SessionId;
    type Value = Epoch;

    fn hash(session: &SessionId, epoch: &Epoch, hasher: &mut RowHasher) {
        hasher.number(session.get());
        hasher.number(epoch.revision().get());
    }

    fn weight(_: &SessionId, _: &Epoch) -> usize {
        16
    }
}
