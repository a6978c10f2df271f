//! What a replicant may ask of a core, and what not.

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::authority::SecretKey;
use quorate_model::cluster::candidate::Candidate;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{Epoch, Incarnation, NodeId, Offset, Origin, Revision, Sequence};
use quorate_model::message_log::{
    LogRead, LogRequest, LogResponse, MessageBatch, MessageWriter, StoredMessage,
};
use quorate_model::protocol::feed::{FeedRefusal, FeedRequest, FeedResponse};
use quorate_model::protocol::wire;
use quorate_model::retained::QoS;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::{
    SessionRequest, Subscription, SubscriptionParams, SubscriptionRequest,
};
use quorate_model::state::command::{Command, Request};
use quorate_model::state::reply::Reply;
use quorate_model::topic::filter::TopicFilter;
use quorate_transport::admission::{AdmissionClient, Applicant, CoreTarget};
use quorate_transport::{
    Caller, Environment, Hello, NodeKey, PROTOCOLS, PeerDirectory, Serve, Service, Transport,
    TransportConfig, TransportParts,
};

use super::home::{Home, Node, founded, free_address, names_in, socket};
use crate::state::clock::{SystemClock, WallClock};

const HOUR: Duration = Duration::from_secs(3_600);
const PATIENCE: Duration = Duration::from_secs(20);
const REPLICANT: NodeId = NodeId::new(9);

struct Mute;

impl Serve for Mute {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::ready(Bytes::new()).boxed()
    }
}

/// Somebody who was let in, and keeps to no rule from then on.
async fn enter(host: &Home, member: &Node) -> Transport {
    let token = member.create_token(TokenRole::Replicant, HOUR);
    let (token, _) = token.await.unwrap();
    let (environment, config) = (Environment::system(1), TransportConfig::default());
    let (address, key) = (free_address(), NodeKey::generate().unwrap());
    let name = NodeName::new("guest@127.0.0.1").unwrap();
    let candidate = Candidate {
        id: REPLICANT,
        name: name.clone(),
        roles: Roles::Replicant,
        key: *key.public().bytes(),
        addresses: vec![address.to_string()],
        version: String::from("test"),
    };
    let applicant = Applicant {
        environment: &environment,
        transport: &config,
        cookie: None,
        pki: None,
        token: Some(&token),
        candidate: &candidate,
        key: &SecretKey::new(key.bytes().to_vec()),
        own: None,
        cluster: None,
        now: SystemClock.now(),
    };
    let place = CoreTarget {
        name: host.address(),
        addresses: vec![host.address()],
    };
    let asking = AdmissionClient::begin(applicant, place, socket(free_address()).unwrap());
    let admission = asking.await.unwrap().admit().await.unwrap();
    let directory = Arc::<PeerDirectory>::default();
    for core in admission.peers {
        directory.set_member(core.node, core.name, core.addresses, core.incarnation);
    }
    let transport = Transport::start(TransportParts {
        config: TransportConfig::default(),
        environment: Environment::system(1),
        socket: socket(address).unwrap(),
        credentials: admission.credentials.load().unwrap(),
        hello: Hello {
            protocols: PROTOCOLS,
            cluster: admission.cluster,
            node: REPLICANT,
            incarnation: Incarnation::new(1),
            name,
            roles: Roles::Replicant,
            addresses: vec![address.to_string()],
            version: String::from("test"),
        },
        directory,
        serve: Arc::new(Mute),
        refusals: Arc::default(),
    });
    transport.unwrap()
}

fn proposal(node: NodeId, life: u64, sequence: u64, command: Command) -> Vec<u8> {
    let request = wire::encode_request(&Request {
        origin: Origin {
            node,
            incarnation: Incarnation::new(life),
        },
        sequence: Sequence::new(sequence),
        commands: vec![command],
    });
    FeedRequest::Propose { request }.encode()
}

fn up(life: u64) -> Command {
    Command::MemberUp {
        incarnation: Incarnation::new(life),
        addresses: vec![free_address().to_string()],
        version: String::from("test"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn a_replicant_speaks_for_itself_alone_and_decides_nothing() {
    let host = Home::new("host");
    let member = founded(&host).await;
    let replicant = enter(&host, &member).await;
    let core = member.identity().membership().unwrap().node;
    let ask = async |request: Vec<u8>| {
        let answer = replicant.call(core, Service::Feed, request.into(), PATIENCE);
        FeedResponse::decode(&answer.await.unwrap()).unwrap()
    };
    let propose = async |node, command| ask(proposal(node, 1, 1, command)).await;
    let filter = TopicFilter::new("t").unwrap();
    let in_the_name_of_another = propose(core, Command::AddRoute { filter }).await;
    let what_is_for_cores = propose(REPLICANT, Command::RemoveMember { node: core }).await;
    for answer in [in_the_name_of_another, what_is_for_cores] {
        let is_refused = matches!(
            answer,
            FeedResponse::Refused(FeedRefusal::NotAllowed { .. })
        );
        assert!(is_refused, "{answer:?}");
    }
    let malformed = ask(b"no request".to_vec()).await;
    assert!(matches!(
        malformed,
        FeedResponse::Refused(FeedRefusal::Malformed { .. })
    ));
    assert_eq!(names_in(&member).len(), 2);
    replicant.shutdown(Duration::ZERO).await;
    member.shutdown().await;
}

/// An answer may get lost after the request has taken effect. A claim that is made twice would
/// not be granted again.
#[tokio::test(flavor = "multi_thread")]
async fn a_replicant_that_asks_again_is_answered_as_the_first_time() {
    let host = Home::new("host");
    let member = founded(&host).await;
    let replicant = enter(&host, &member).await;
    let core = member.identity().membership().unwrap().node;
    let propose = async |sequence, command| {
        let request = proposal(REPLICANT, 1, sequence, command);
        let answer = replicant.call(core, Service::Feed, request.into(), PATIENCE);
        match FeedResponse::decode(&answer.await.unwrap()).unwrap() {
            FeedResponse::Proposed { outcome } => wire::decode_outcome(&outcome).unwrap().unwrap(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(propose(1, up(1)).await.replies, [Reply::Done]);
    let claim = || Command::Claim {
        client: ClientId::new("meter").unwrap(),
        expected: None,
    };
    let granted = propose(2, claim()).await;
    assert!(
        matches!(granted.replies[..], [Reply::Claimed { .. }]),
        "{granted:?}"
    );
    assert_eq!(propose(2, claim()).await, granted);
    let another = propose(3, claim()).await;
    assert!(
        matches!(another.replies[..], [Reply::Rejected(_)]),
        "{another:?}"
    );
    replicant.shutdown(Duration::ZERO).await;
    member.shutdown().await;
}

/// The connection may outlast the life that has opened it.
#[tokio::test(flavor = "multi_thread")]
async fn a_life_that_is_over_is_told_nothing() {
    let host = Home::new("host");
    let member = founded(&host).await;
    let replicant = enter(&host, &member).await;
    let core = member.identity().membership().unwrap().node;
    let ask = async |request: Vec<u8>| {
        let answer = replicant.call(core, Service::Feed, request.into(), PATIENCE);
        FeedResponse::decode(&answer.await.unwrap()).unwrap()
    };
    let next = ask(proposal(REPLICANT, 2, 1, up(2))).await;
    assert!(matches!(next, FeedResponse::Proposed { .. }), "{next:?}");
    let refused = member.refusals();
    let late = ask(proposal(REPLICANT, 1, 1, up(1))).await;
    assert!(matches!(late, FeedResponse::Refused(_)), "{late:?}");
    assert_eq!(member.refusals(), refused + 1);
    replicant.shutdown(Duration::ZERO).await;
    member.shutdown().await;
}

fn claim_session(client: &ClientId) -> Command {
    Command::ClaimSession {
        client: client.clone(),
        wish: SessionRequest {
            expected: None,
            is_clean: true,
            expiry_s: 60,
            user: None,
            will: None,
            positions: Vec::new(),
            is_known: false,
            is_urgent: false,
        },
    }
}

fn subscribe(client: &ClientId, epoch: Epoch, filter: &str) -> Command {
    let subscription = Subscription {
        filter: TopicFilter::new(filter).unwrap(),
        since: Revision::default(),
        terms: SubscriptionParams {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            was_logged: false,
            id: 0,
        },
    };
    Command::Subscribe {
        client: client.clone(),
        wish: SubscriptionRequest {
            epoch,
            subscription,
        },
    }
}

/// It reads what its clients want, and has its own messages kept, and no more.
#[tokio::test(flavor = "multi_thread")]
async fn a_replicant_has_its_part_of_the_message_log() {
    let host = Home::new("host");
    let member = founded(&host).await;
    let replicant = enter(&host, &member).await;
    let core = member.identity().membership().unwrap().node;
    let ask_cluster = async |sequence, command| {
        let request = proposal(REPLICANT, 1, sequence, command);
        let answer = replicant.call(core, Service::Feed, request.into(), PATIENCE);
        match FeedResponse::decode(&answer.await.unwrap()).unwrap() {
            FeedResponse::Proposed { outcome } => wire::decode_outcome(&outcome).unwrap().unwrap(),
            other => panic!("{other:?}"),
        }
    };
    ask_cluster(1, up(1)).await;
    let client = ClientId::new("meter").unwrap();
    let entered = ask_cluster(2, claim_session(&client)).await;
    let [Reply::Entered(entrance)] = &entered.replies[..] else {
        panic!("{entered:?}");
    };
    let subscribe = subscribe(&client, entrance.epoch, "wanted/#");
    let replies = ask_cluster(3, subscribe).await.replies;
    assert!(matches!(replies[..], [Reply::Subscribed { .. }]));
    let ask = async |request: LogRequest| {
        let request = request.encode().into();
        let answer = replicant.call(core, Service::Log, request, PATIENCE);
        LogResponse::decode(&answer.await.unwrap()).unwrap()
    };
    let propose = async |node, sequence, command| {
        let request = wire::encode_request(&Request {
            origin: Origin {
                node,
                incarnation: Incarnation::new(1),
            },
            sequence: Sequence::new(sequence),
            commands: vec![command],
        });
        ask(LogRequest::Propose { shard: 0, request }).await
    };
    let keep = |topics: &[&str]| {
        let mut messages = MessageWriter::default();
        for topic in topics {
            messages.add(&StoredMessage {
                id: None,
                topic,
                rest: b"rest",
            });
        }
        Command::KeepMessages {
            view: Revision::new(1),
            messages: messages.into_bytes(),
        }
    };
    // It may take a moment until the log is open.
    let kept = keep(&["wanted/1", "unwanted", "wanted/2"]);
    while !matches!(
        propose(REPLICANT, 1, kept.clone()).await,
        LogResponse::Proposed { .. }
    ) {}
    let free = Command::FreeMessages {
        before: Offset::new(9),
        gone: Vec::new(),
        ended: Vec::new(),
    };
    for refused in [
        propose(core, 1, keep(&["a"])).await,
        propose(REPLICANT, 2, free).await,
    ] {
        let is_refused = matches!(
            refused,
            LogResponse::Refused(FeedRefusal::NotAllowed { .. })
        );
        assert!(is_refused, "{refused:?}");
    }
    let read = async |from, client: Option<_>| {
        ask(LogRequest::Read(LogRead {
            shard: 0,
            from,
            known: Revision::new(1),
            sessions: client.map(|client| (client, from)).into_iter().collect(),
            is_urgent: false,
        }))
        .await
    };
    // For all of its clients together, and for one of them.
    for client in [None, Some(client.clone())] {
        let LogResponse::Portion(portion) = read(Offset::new(0), client).await else {
            panic!("nothing was read");
        };
        let found = portion.messages().map(|it| (it.number.get(), it.topic));
        assert!(found.eq([(0, "wanted/1"), (2, "wanted/2")]));
        assert_eq!(portion.next, Offset::new(3));
    }
    let of_another = ClientId::new("other").unwrap();
    // A session that the node does not own is skipped without failing the rest of the batch.
    let batch = ask(LogRequest::Read(LogRead {
        shard: 0,
        from: Offset::new(0),
        known: Revision::new(1),
        sessions: vec![
            (of_another.clone(), Offset::new(0)),
            (client, Offset::new(1)),
        ],
        is_urgent: false,
    }));
    let LogResponse::Portion(batch) = batch.await else {
        panic!("the batch was refused");
    };
    assert_eq!(batch.skipped, [0]);
    assert!(batch.messages().map(|it| it.topic).eq(["wanted/2"]));
    assert!(matches!(
        read(Offset::new(0), Some(of_another)).await,
        LogResponse::Refused(FeedRefusal::NotAllowed { .. })
    ));
    let end = read(LogRead::END, None).await;
    assert_eq!(
        end,
        LogResponse::Portion(MessageBatch::nothing(Offset::new(3)))
    );
    replicant.shutdown(Duration::ZERO).await;
    member.shutdown().await;
}
