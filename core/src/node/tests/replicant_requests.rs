//! Tests which requests a core accepts from a replicant (a node that serves MQTT clients and
//! proposes its changes through a core). A raw transport stands in for the replicant, so that it
//! can break the rules. The core is `member`, which runs on the machine `seed`.
//!
//! `Service::Feed` carries proposals for the cluster state. `Service::Log` gives access to the
//! message log, which stores messages for persistent sessions in shards that are Raft groups of
//! their own.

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

use super::support::{Node, TestMachine, free_address, member_names, socket, start_single_node};
use crate::clock::{SystemClock, WallClock};

const HOUR: Duration = Duration::from_secs(3_600);
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const REPLICANT: NodeId = NodeId::new(9);

/// Answers every request from the core with an empty response.
struct EmptyResponder;

impl Serve for EmptyResponder {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::ready(Bytes::new()).boxed()
    }
}

/// Gets a replicant admitted and returns its transport, over which a test can send any request.
async fn admit_fake_replicant(seed: &TestMachine, member: &Node) -> Transport {
    // A join token, the credential that admits a node, valid for an hour.
    let token = member.create_token(TokenRole::Replicant, HOUR);
    let (token, _) = token.await.unwrap();
    // The real runtime, clock and resolver; 1 seeds the retry jitter.
    let (environment, config) = (Environment::system(1), TransportConfig::default());
    let (address, key) = (free_address(), NodeKey::generate().unwrap());
    let name = NodeName::new("joiner@127.0.0.1").unwrap();
    let candidate = Candidate {
        id: REPLICANT,
        name: name.clone(),
        roles: Roles::Replicant,
        key: *key.public().bytes(),
        addresses: vec![address.to_string()],
        version: String::from("test"),
    };
    // The token is the only credential: there is no shared secret (`cookie`) and no certificate
    // from an operator's CA. The node has no earlier ID and accepts any cluster.
    let applicant = Applicant {
        environment: &environment,
        transport: &config,
        cookie: None,
        external_credentials: None,
        token: Some(&token),
        candidate: &candidate,
        key: &SecretKey::new(key.bytes().to_vec()),
        own_id: None,
        expected_cluster: None,
        now: SystemClock.now(),
    };
    let target = CoreTarget {
        name: seed.address(),
        addresses: vec![seed.address()],
    };
    let client = AdmissionClient::connect(applicant, target, socket(free_address()).unwrap());
    let grant = client.await.unwrap().request_admission().await.unwrap();
    let directory = Arc::<PeerDirectory>::default();
    for core in grant.peers {
        directory.set_member(core.node, core.name, core.addresses, core.incarnation);
    }
    let transport = Transport::start(TransportParts {
        config: TransportConfig::default(),
        environment: Environment::system(1),
        socket: socket(address).unwrap(),
        credentials: grant.credentials.load().unwrap(),
        hello: Hello {
            protocols: PROTOCOLS,
            cluster: grant.cluster,
            node: REPLICANT,
            incarnation: Incarnation::new(1),
            name,
            roles: Roles::Replicant,
            addresses: vec![address.to_string()],
            version: String::from("test"),
        },
        directory,
        handler: Arc::new(EmptyResponder),
        // Counts and logs refused connections.
        refusals: Arc::default(),
    });
    transport.unwrap()
}

/// Encodes a proposal from `node`. Its `incarnation` counts the node's restarts, and `sequence`
/// numbers its requests so that the core can recognise a retry.
fn encode_proposal(node: NodeId, incarnation: u64, sequence: u64, command: Command) -> Vec<u8> {
    let request = wire::encode_request(&Request {
        origin: Origin {
            node,
            incarnation: Incarnation::new(incarnation),
        },
        sequence: Sequence::new(sequence),
        commands: vec![command],
    });
    FeedRequest::Propose { request }.encode()
}

/// The command with which a node announces its incarnation, a counter of its restarts.
fn member_up(incarnation: u64) -> Command {
    Command::MemberUp {
        incarnation: Incarnation::new(incarnation),
        addresses: vec![free_address().to_string()],
        version: String::from("test"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_cannot_impersonate_nodes_or_send_core_commands() {
    let seed = TestMachine::new("seed");
    let member = start_single_node(&seed).await;
    let replicant = admit_fake_replicant(&seed, &member).await;
    let core_id = member.identity().membership().unwrap().node;
    let call = async |request: Vec<u8>| {
        let response = replicant.call(core_id, Service::Feed, request.into(), CALL_TIMEOUT);
        FeedResponse::decode(&response.await.unwrap()).unwrap()
    };
    let propose = async |node, command| call(encode_proposal(node, 1, 1, command)).await;
    let filter = TopicFilter::new("t").unwrap();
    let impersonation = propose(core_id, Command::AddRoute { filter }).await;
    let core_only_command = propose(REPLICANT, Command::RemoveMember { node: core_id }).await;
    for response in [impersonation, core_only_command] {
        let is_refused = matches!(
            response,
            FeedResponse::Refused(FeedRefusal::NotAllowed { .. })
        );
        assert!(is_refused, "{response:?}");
    }
    let malformed = call(b"not a request".to_vec()).await;
    assert!(matches!(
        malformed,
        FeedResponse::Refused(FeedRefusal::Malformed { .. })
    ));
    assert_eq!(member_names(&member).len(), 2);
    replicant.shutdown(Duration::ZERO).await;
    member.shutdown().await;
}

/// A response may be lost after the request took effect. A second claim of the same client ID would
/// be rejected, so a retry must get the original response.
#[tokio::test(flavor = "multi_thread")]
async fn retried_proposal_gets_the_original_response() {
    let seed = TestMachine::new("seed");
    let member = start_single_node(&seed).await;
    let replicant = admit_fake_replicant(&seed, &member).await;
    let core_id = member.identity().membership().unwrap().node;
    let propose = async |sequence, command| {
        let request = encode_proposal(REPLICANT, 1, sequence, command);
        let response = replicant.call(core_id, Service::Feed, request.into(), CALL_TIMEOUT);
        match FeedResponse::decode(&response.await.unwrap()).unwrap() {
            FeedResponse::Proposed { outcome } => wire::decode_outcome(&outcome).unwrap().unwrap(),
            other => panic!("{other:?}"),
        }
    };
    assert_eq!(propose(1, member_up(1)).await.replies, [Reply::Done]);
    // Take ownership of a client ID, provided that it has no owner yet.
    let claim = || Command::Claim {
        client: ClientId::new("meter").unwrap(),
        expected_epoch: None,
    };
    let first_outcome = propose(2, claim()).await;
    assert!(
        matches!(first_outcome.replies[..], [Reply::Claimed { .. }]),
        "{first_outcome:?}"
    );
    assert_eq!(propose(2, claim()).await, first_outcome);
    let second_claim = propose(3, claim()).await;
    assert!(
        matches!(second_claim.replies[..], [Reply::Rejected(_)]),
        "{second_claim:?}"
    );
    replicant.shutdown(Duration::ZERO).await;
    member.shutdown().await;
}

/// A connection may outlive the incarnation (run of a node) that opened it. This one was opened by
/// incarnation 1, so the core must refuse its requests once incarnation 2 has been announced.
#[tokio::test(flavor = "multi_thread")]
async fn request_from_old_incarnation_is_refused() {
    let seed = TestMachine::new("seed");
    let member = start_single_node(&seed).await;
    let replicant = admit_fake_replicant(&seed, &member).await;
    let core_id = member.identity().membership().unwrap().node;
    let call = async |request: Vec<u8>| {
        let response = replicant.call(core_id, Service::Feed, request.into(), CALL_TIMEOUT);
        FeedResponse::decode(&response.await.unwrap()).unwrap()
    };
    let from_new_incarnation = call(encode_proposal(REPLICANT, 2, 1, member_up(2))).await;
    assert!(
        matches!(from_new_incarnation, FeedResponse::Proposed { .. }),
        "{from_new_incarnation:?}"
    );
    let refusals_before = member.refusal_count();
    let from_old_incarnation = call(encode_proposal(REPLICANT, 1, 1, member_up(1))).await;
    assert!(
        matches!(from_old_incarnation, FeedResponse::Refused(_)),
        "{from_old_incarnation:?}"
    );
    assert_eq!(member.refusal_count(), refusals_before + 1);
    replicant.shutdown(Duration::ZERO).await;
    member.shutdown().await;
}

/// A command that makes the sender the owner of a new persistent session for `client`.
fn claim_session(client: &ClientId) -> Command {
    Command::ClaimSession {
        client: client.clone(),
        request: SessionRequest {
            // The client ID must have no owner yet.
            expected: None,
            clean_start: true,
            expiry_s: 60,
            user: None,
            will: None,
            // The session's initial position in each shard of the message log.
            cursors: Vec::new(),
            // These two matter only if the session has had an owner.
            has_local_state: false,
            force_takeover: false,
        },
    }
}

/// `epoch` is the one returned when the session was claimed; it proves ownership.
fn subscribe(client: &ClientId, epoch: Epoch, filter: &str) -> Command {
    let subscription = Subscription {
        filter: TopicFilter::new(filter).unwrap(),
        // Ignored: the state machine assigns the revision at which the subscription starts.
        since: Revision::default(),
        params: SubscriptionParams {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            // Set only for a subscription that was downgraded to QoS 0.
            was_logged: false,
            // No MQTT subscription identifier.
            id: 0,
        },
    };
    Command::Subscribe {
        client: client.clone(),
        request: SubscriptionRequest {
            epoch,
            subscription,
        },
    }
}

/// A replicant may append its own messages and read those that its clients subscribe to. It may not
/// trim the log, write as another node or read for sessions that it does not own.
#[tokio::test(flavor = "multi_thread")]
async fn replicant_has_limited_access_to_the_message_log() {
    let seed = TestMachine::new("seed");
    let member = start_single_node(&seed).await;
    let replicant = admit_fake_replicant(&seed, &member).await;
    let core_id = member.identity().membership().unwrap().node;
    let propose_to_cluster = async |sequence, command| {
        let request = encode_proposal(REPLICANT, 1, sequence, command);
        let response = replicant.call(core_id, Service::Feed, request.into(), CALL_TIMEOUT);
        match FeedResponse::decode(&response.await.unwrap()).unwrap() {
            FeedResponse::Proposed { outcome } => wire::decode_outcome(&outcome).unwrap().unwrap(),
            other => panic!("{other:?}"),
        }
    };
    propose_to_cluster(1, member_up(1)).await;
    let client = ClientId::new("meter").unwrap();
    let claim_outcome = propose_to_cluster(2, claim_session(&client)).await;
    let [Reply::SessionClaimed(session)] = &claim_outcome.replies[..] else {
        panic!("{claim_outcome:?}");
    };
    let subscribe = subscribe(&client, session.epoch, "wanted/#");
    let replies = propose_to_cluster(3, subscribe).await.replies;
    assert!(matches!(replies[..], [Reply::Subscribed { .. }]));
    let call = async |request: LogRequest| {
        let request = request.encode().into();
        let response = replicant.call(core_id, Service::Log, request, CALL_TIMEOUT);
        LogResponse::decode(&response.await.unwrap()).unwrap()
    };
    let propose_to_log = async |node, sequence, command| {
        let request = wire::encode_request(&Request {
            origin: Origin {
                node,
                incarnation: Incarnation::new(1),
            },
            sequence: Sequence::new(sequence),
            commands: vec![command],
        });
        call(LogRequest::Propose { shard: 0, request }).await
    };
    let append = |topics: &[&str]| {
        let mut messages = MessageWriter::default();
        for topic in topics {
            messages.add(&StoredMessage {
                // Only QoS 2 messages have an ID, by which the log deduplicates them.
                id: None,
                topic,
                body: b"body",
            });
        }
        Command::Append {
            // The Raft index up to which the sender has applied the cluster state.
            view_revision: Revision::new(1),
            messages: messages.into_bytes(),
        }
    };
    // Retry until the message log is open.
    let append_command = append(&["wanted/1", "unwanted", "wanted/2"]);
    while !matches!(
        propose_to_log(REPLICANT, 1, append_command.clone()).await,
        LogResponse::Proposed { .. }
    ) {}
    // Neither an append in the core's name nor a trim is allowed.
    let trim = Command::Trim {
        before: Offset::new(9),
        removed_nodes: Vec::new(),
        ended_sessions: Vec::new(),
    };
    for response in [
        propose_to_log(core_id, 1, append(&["a"])).await,
        propose_to_log(REPLICANT, 2, trim).await,
    ] {
        let is_refused = matches!(
            response,
            LogResponse::Refused(FeedRefusal::NotAllowed { .. })
        );
        assert!(is_refused, "{response:?}");
    }
    // `read` reads for one session or, with `None`, for all sessions of the replicant. The core
    // must have applied the cluster state up to `min_revision`, and `no_wait: false` allows a long
    // poll.
    let read = async |from, client: Option<_>| {
        call(LogRequest::Read(LogRead {
            shard: 0,
            from,
            min_revision: Revision::new(1),
            sessions: client.map(|client| (client, from)).into_iter().collect(),
            no_wait: false,
        }))
        .await
    };
    // Read for all of the replicant's sessions together, then for a single one.
    for client in [None, Some(client.clone())] {
        let LogResponse::Messages(batch) = read(Offset::new(0), client).await else {
            panic!("expected a message batch");
        };
        let messages = batch
            .messages()
            .map(|message| (message.offset.get(), message.topic));
        assert!(messages.eq([(0, "wanted/1"), (2, "wanted/2")]));
        assert_eq!(batch.next, Offset::new(3));
    }
    let unowned_client = ClientId::new("other").unwrap();
    // A session that the node does not own is skipped without failing the rest of the batch.
    let batch = call(LogRequest::Read(LogRead {
        shard: 0,
        from: Offset::new(0),
        min_revision: Revision::new(1),
        sessions: vec![
            (unowned_client.clone(), Offset::new(0)),
            (client, Offset::new(1)),
        ],
        no_wait: false,
    }));
    let LogResponse::Messages(batch) = batch.await else {
        panic!("the batch was refused");
    };
    // `skipped` holds indexes into `sessions`.
    assert_eq!(batch.skipped, [0]);
    assert!(
        batch
            .messages()
            .map(|message| message.topic)
            .eq(["wanted/2"])
    );
    // A read is refused if the node owns none of its sessions.
    assert!(matches!(
        read(Offset::new(0), Some(unowned_client)).await,
        LogResponse::Refused(FeedRefusal::NotAllowed { .. })
    ));
    // Reading from `END` returns only the offset of the next message.
    let end_of_log = read(LogRead::END, None).await;
    assert_eq!(
        end_of_log,
        LogResponse::Messages(MessageBatch::empty(Offset::new(3)))
    );
    replicant.shutdown(Duration::ZERO).await;
    member.shutdown().await;
}
