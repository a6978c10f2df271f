//! Tests which requests a core accepts from a replicant. A raw transport stands in for the
//! replicant, so that it can break the rules.

use std::assert_matches;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use futures::FutureExt;
use futures::future::BoxFuture;
use quorate_model::cluster::member::Roles;
use quorate_model::cluster::node_name::NodeName;
use quorate_model::cluster::rules::JoinRefusal;
use quorate_model::cluster::token::TokenRole;
use quorate_model::ids::{Incarnation, NodeId, Offset, Origin, Revision, Sequence};
use quorate_model::message_log::{
    Addressees, CatchUpRead, ConsumerReport, GroupFetch, GroupFetchRequest, LogRead, LogReply,
    LogRequest, LogResponse, LoggedFor, MessageBatch, MessageWriter, ReadDepth, SessionProgress,
    ShardCommand, StoredMessage, TailMessages, Urgency,
};
use quorate_model::protocol::control::{ControlRefusal, ControlRequest, ControlResponse};
use quorate_model::protocol::feed::{
    FeedRefusal, FeedReport, FeedRequest, FeedResponse, FeedStart, FeedUpdate, Heartbeat,
};
use quorate_model::protocol::wire::{self, RaftCommand};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::{ReactorCursor, SessionRequest};
use quorate_model::state::command::{Command, Request};
use quorate_model::state::reply::{Rejection, Replies, Reply};
use quorate_model::topic::filter::TopicFilter;
use quorate_transport::admission::{AdmissionError, AdmissionRefusal};
use quorate_transport::{
    Caller, JoinToken, NodeKey, PeerDirectory, Serve, Service, Subscription, Transport,
};

use super::support::*;
use crate::message_log::tail::MAX_WAIT;
use crate::samples::subscribe;

const HOUR: Duration = Duration::from_secs(3_600);
const CALL_TIMEOUT: Duration = Duration::from_secs(20);
const REPLICANT: NodeId = NodeId::new(9);

struct EmptyResponder;

impl Serve for EmptyResponder {
    fn serve(&self, _: Caller, _: Service, _: Bytes) -> BoxFuture<'static, Bytes> {
        std::future::ready(Bytes::new()).boxed()
    }
}

/// A core, and a bare transport that it has admitted as the replicant `REPLICANT`.
struct Fixture {
    member: Node,
    core_id: NodeId,
    replicant: Transport,
    seed: Arc<TestMachine>,
    key: NodeKey,
    token: JoinToken,
}

impl Fixture {
    async fn start() -> Self {
        let seed = TestMachine::new("seed");
        let member = start_single_node(&seed).await;
        let token = member.create_token(TokenRole::Replicant, HOUR, None);
        let (token, _) = token.await.unwrap();
        let key = NodeKey::generate().unwrap();
        let candidate = fake_candidate(REPLICANT, Roles::Replicant, &key);
        let grant = request_admission(&seed, &candidate, &key, Presented::Token(&token));
        let grant = grant.await.unwrap();
        let directory = Arc::<PeerDirectory>::default();
        for core in grant.peers {
            core.add_to(&directory);
        }
        let credentials = grant.credentials.load().unwrap();
        let handler = Arc::new(EmptyResponder);
        let replicant =
            start_fake_transport(grant.cluster, candidate, credentials, directory, handler);
        Self {
            core_id: seed.stored_membership().node,
            member,
            replicant,
            seed,
            key,
            token,
        }
    }

    /// Asks for admission again with the replicant's ID and key. Returns the error, if any.
    async fn readmit(&self, addresses: Vec<String>) -> Option<AdmissionError> {
        let mut candidate = fake_candidate(REPLICANT, Roles::Replicant, &self.key);
        candidate.addresses = addresses;
        let presented = Presented::Token(&self.token);
        request_admission(&self.seed, &candidate, &self.key, presented)
            .await
            .err()
    }

    async fn call(&self, service: Service, request: Vec<u8>) -> Bytes {
        let call = self
            .replicant
            .call(self.core_id, service, request.into(), CALL_TIMEOUT);
        call.await.unwrap()
    }

    async fn propose(&self, request: Vec<u8>) -> FeedResponse {
        let request = FeedRequest::Propose { request }.encode();
        FeedResponse::decode(&self.call(Service::Feed, request).await).unwrap()
    }

    /// Proposes `command` as the replicant's first incarnation, and expects it to be committed.
    async fn commit(&self, sequence: u64, command: Command) -> Replies {
        match self.propose(request(REPLICANT, 1, sequence, command)).await {
            FeedResponse::Proposed { outcome } => {
                wire::decode_outcome::<Command>(&outcome).unwrap().unwrap()
            }
            other => panic!("{other:?}"),
        }
    }

    async fn call_log(&self, request: LogRequest) -> LogResponse {
        LogReply::decode(&self.call(Service::Log, request.encode()).await)
            .unwrap()
            .response
    }

    /// Subscribes to the feed from the core's current revision.
    async fn subscribe_to_feed(&self) -> Subscription {
        let start = self.member.core().unwrap().read_local(|state| FeedStart {
            after: state.revision(),
            chain_hash: state.chain_hash(),
        });
        let start = start.encode().into();
        let subscribing =
            self.replicant
                .subscribe(self.core_id, Service::Feed, start, CALL_TIMEOUT);
        let (_, subscription) = subscribing.await.unwrap();
        subscription
    }

    async fn stop(self) {
        self.replicant.shutdown(Duration::ZERO).await;
        self.member.shutdown().await;
    }
}

fn request(node: NodeId, incarnation: u64, sequence: u64, command: impl RaftCommand) -> Vec<u8> {
    let incarnation = Incarnation::new(incarnation);
    wire::encode_request(&Request {
        origin: Origin { node, incarnation },
        sequence: Sequence::new(sequence),
        commands: vec![command],
    })
}

/// Returns the first update that includes `revision`.
async fn update_with(feed: &mut Subscription, revision: Revision) -> FeedUpdate {
    loop {
        let response = tokio::time::timeout(CALL_TIMEOUT, feed.next()).await;
        match FeedResponse::decode(&response.unwrap().unwrap()).unwrap() {
            FeedResponse::Update(update) if update.revision >= revision => return update,
            FeedResponse::Update(_) => {}
            other => panic!("{other:?}"),
        }
    }
}

fn claim(client: &str) -> Command {
    Command::Claim {
        client: ClientId::new(client).unwrap(),
        expected_epoch: None,
    }
}

fn member_up(incarnation: u64) -> Command {
    Command::MemberUp {
        incarnation: Incarnation::new(incarnation),
        addresses: vec![free_address().to_string()],
        max_version: quorate_model::version::NEWEST,
        memory_limit: None,
        version: String::from("test"),
    }
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_cannot_impersonate_nodes_or_send_core_commands() {
    let fixture = Fixture::start().await;
    let core_id = fixture.core_id;
    let propose = async |node, command| fixture.propose(request(node, 1, 1, command)).await;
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
    let malformed = fixture.call(Service::Feed, b"not a request".to_vec()).await;
    let malformed = FeedResponse::decode(&malformed).unwrap();
    assert_matches!(
        malformed,
        FeedResponse::Refused(FeedRefusal::Malformed { .. })
    );
    assert_eq!(member_names(&fixture.member).len(), 2);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_is_readmitted_at_another_address_only_once_it_is_down() {
    let fixture = Fixture::start().await;
    let core = fixture.member.core().unwrap();
    let addresses =
        || core.read_local(|state| state.view().member(REPLICANT).unwrap().addresses.clone());
    fixture.commit(1, member_up(1)).await;
    let original = addresses();
    let elsewhere = vec![String::from("192.0.2.1:4370")];

    assert_matches!(
        fixture.readmit(elsewhere.clone()).await,
        Some(AdmissionError::Refused {
            refusal: AdmissionRefusal::Rejected(Rejection::Join(JoinRefusal::NameTaken { .. })),
            ..
        })
    );
    assert_eq!(addresses(), original);
    assert_eq!(fixture.readmit(original).await, None);

    let down = Command::MemberDown {
        node: REPLICANT,
        incarnation: Incarnation::new(1),
    };
    fixture.commit(2, down).await;
    assert_eq!(fixture.readmit(elsewhere).await, None);
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn replicant_cannot_remove_members_or_report_their_progress() {
    let fixture = Fixture::start().await;
    let node = fixture.core_id;
    let name = NodeName::new("seed@127.0.0.1").unwrap();
    let applied = vec![(node, Revision::new(9))];
    for request in [
        ControlRequest::Leave { node },
        ControlRequest::Leave { node: REPLICANT },
        ControlRequest::ForceLeave { name },
        ControlRequest::Progress { applied },
    ] {
        let response = fixture.call(Service::Control, request.encode()).await;
        let response = ControlResponse::decode(&response).unwrap();
        let is_refused = matches!(
            response,
            ControlResponse::Refused(ControlRefusal::NotAllowed { .. })
        );
        assert!(is_refused, "{request:?}: {response:?}");
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn quiet_entry_is_pushed_only_to_its_proposer() {
    let fixture = Fixture::start().await;
    let core = fixture.member.core().unwrap();
    fixture.commit(1, member_up(1)).await;
    let mut feed = fixture.subscribe_to_feed().await;

    // An update can also be due because the core is still setting up the cluster, or lags.
    for sequence in 2.. {
        let other = core
            .propose(claim(&format!("other-{sequence}")))
            .await
            .unwrap();
        let own = fixture
            .commit(sequence, claim(&format!("own-{sequence}")))
            .await;
        let update = update_with(&mut feed, other.revision).await;
        if update.revision >= own.revision && update.announced < other.revision {
            break;
        }
        assert!(sequence < 100, "{update:?}");
    }
    fixture.stop().await;
}

#[tokio::test(flavor = "multi_thread")]
async fn heartbeat_commits_only_the_cursors_of_its_sender() {
    let fixture = Fixture::start().await;
    let core = fixture.member.core().unwrap();
    fixture.commit(1, member_up(1)).await;
    fixture.commit(2, claim("own")).await;
    core.propose(claim("other")).await.unwrap();
    let cursor = |node, reactor| {
        let member = core.read_local(|state| state.view().member(node).cloned());
        let incarnation = member.unwrap().incarnation;
        ReactorCursor {
            origin: Origin { node, incarnation },
            reactor,
            offsets: vec![Offset::new(7)],
        }
    };
    let own = cursor(REPLICANT, 0);
    let forged = cursor(fixture.core_id, 1);
    let is_committed = |cursor| !core.read_local(|state| state.needs_reactor_cursor(cursor));
    assert!(!is_committed(&own));

    let feed = fixture.subscribe_to_feed().await;
    let cursors = vec![forged.clone(), own.clone()];
    let report = FeedReport {
        processed: Revision::default(),
        awaited: Revision::default(),
        heartbeat: Some(Heartbeat { cursors }),
    };
    assert!(feed.report(report.encode().into()));

    let mut applied = core.watch_applied();
    while !is_committed(&own) {
        applied.changed().await.unwrap();
    }
    assert!(core.read_local(|state| state.view().is_live(own.origin)));
    assert!(!is_committed(&forged));
    fixture.stop().await;
}

/// What is pushed to a failed node is withheld from the other members of its groups.
#[tokio::test(flavor = "multi_thread")]
async fn assignments_are_pushed_only_while_the_consumer_sends_keep_alives() {
    let fixture = Fixture::start().await;
    fixture.commit(1, member_up(1)).await;
    let fetch = |report| {
        let origin = Origin {
            node: REPLICANT,
            incarnation: Incarnation::new(1),
        };
        let fetch = GroupFetch {
            shard: 0,
            reactor: 0,
            session: 1,
            report,
        };
        LogRequest::FetchGroup(GroupFetchRequest { origin, fetch })
    };
    let opening = ConsumerReport {
        opens_session: true,
        ..ConsumerReport::default()
    };
    // The shard may not have started yet.
    let deadline = tokio::time::Instant::now() + CALL_TIMEOUT;
    while let LogResponse::Refused(refusal) = fixture.call_log(fetch(Some(opening.clone()))).await {
        assert!(tokio::time::Instant::now() < deadline, "{refusal}");
        tokio::time::sleep(MAX_WAIT / 10).await;
    }
    let poll = fetch(None).encode().into();
    let subscribing =
        fixture
            .replicant
            .subscribe(fixture.core_id, Service::Log, poll, CALL_TIMEOUT);
    let (mut last, mut pushed) = subscribing.await.unwrap();

    // An idle poll ends at a heartbeat, which can come before the first keep-alive is overdue.
    let deadline = tokio::time::Instant::now() + CALL_TIMEOUT;
    while let Ok(Some(next)) = tokio::time::timeout(2 * MAX_WAIT, pushed.next()).await {
        assert!(
            tokio::time::Instant::now() < deadline,
            "the pushes go on without a keep-alive"
        );
        last = next;
    }
    // A core that lags on a busy machine ends the subscription instead.
    if LogReply::decode(&last)
        .unwrap()
        .is_continued_by(fixture.core_id)
    {
        assert!(pushed.report(Bytes::new()));
        let next = tokio::time::timeout(CALL_TIMEOUT, pushed.next()).await;
        assert!(next.unwrap().is_some());
    }
    fixture.stop().await;
}

/// A response may be lost after the request took effect. A second claim of the same client ID would
/// be rejected, so a retry must get the original response.
#[tokio::test(flavor = "multi_thread")]
async fn retried_proposal_gets_the_original_response() {
    let fixture = Fixture::start().await;
    assert_eq!(fixture.commit(1, member_up(1)).await.replies, [Reply::Done]);
    let first_outcome = fixture.commit(2, claim("meter")).await;
    assert!(
        matches!(first_outcome.replies[..], [Reply::Claimed { .. }]),
        "{first_outcome:?}"
    );
    assert_eq!(fixture.commit(2, claim("meter")).await, first_outcome);
    let second_claim = fixture.commit(3, claim("meter")).await;
    assert!(
        matches!(second_claim.replies[..], [Reply::Rejected(_)]),
        "{second_claim:?}"
    );
    fixture.stop().await;
}

/// A connection may outlive the incarnation that opened it, here incarnation 1.
#[tokio::test(flavor = "multi_thread")]
async fn request_from_old_incarnation_is_refused() {
    let fixture = Fixture::start().await;
    let response = fixture
        .propose(request(REPLICANT, 2, 1, member_up(2)))
        .await;
    assert!(
        matches!(response, FeedResponse::Proposed { .. }),
        "{response:?}"
    );
    let refusals_before = fixture.member.refusal_count();
    let response = fixture
        .propose(request(REPLICANT, 1, 1, member_up(1)))
        .await;
    assert!(matches!(response, FeedResponse::Refused(_)), "{response:?}");
    assert_eq!(fixture.member.refusal_count(), refusals_before + 1);
    fixture.stop().await;
}

fn claim_session(client: &ClientId) -> Command {
    Command::ClaimSession {
        client: client.clone(),
        request: SessionRequest {
            clean_start: true,
            ..SessionRequest::new(None, 60)
        },
    }
}

/// Messages for the subscribers of `wanted/#`, and others.
fn append(view_revision: Revision, topics: &[&str]) -> ShardCommand {
    let mut messages = MessageWriter::default();
    for topic in topics {
        let is_wanted = topic.starts_with("wanted/");
        messages.add(&StoredMessage {
            id: None,
            topic,
            filters: LoggedFor::new(if is_wanted { "wanted/#\0" } else { "" }),
            body: b"body",
            addressees: Addressees::default(),
        });
    }
    ShardCommand::Append {
        view_revision,
        messages: messages.into_bytes(),
    }
}

/// A resumed session sends the PUBREL for a QoS 2 message that it cannot resend only after reading
/// past that message, so a read that stays behind would block the exchange.
#[tokio::test(flavor = "multi_thread")]
async fn read_of_an_idle_shard_moves_past_trimmed_messages() {
    let fixture = Fixture::start().await;
    fixture.commit(1, member_up(1)).await;
    let core = &fixture.member;
    wait_until("the message log is open", || core.is_message_log_open()).await;
    let trim = ShardCommand::Trim {
        before: Offset::new(1),
        removed_nodes: Vec::new(),
        ended_sessions: Vec::new(),
    };
    let append = append(Revision::new(1), &["t"]);
    core.message_log()
        .write(0, vec![append, trim], Urgency::Immediate)
        .await
        .unwrap();
    let read = LogRequest::Read(LogRead {
        shard: 0,
        from: Offset::new(0),
        min_revision: Revision::new(1),
    });
    let expected = LogResponse::Messages(MessageBatch::empty(Offset::new(1)).into());
    assert_eq!(fixture.call_log(read).await, expected);
    fixture.stop().await;
}

/// A replicant may append its own messages and read those that its clients subscribe to. It may not
/// trim the log, write as another node or read for sessions that it does not own.
#[tokio::test(flavor = "multi_thread")]
async fn replicant_has_limited_access_to_the_message_log() {
    let fixture = Fixture::start().await;
    fixture.commit(1, member_up(1)).await;
    let client = ClientId::new("meter").unwrap();
    let claim_outcome = fixture.commit(2, claim_session(&client)).await;
    let [Reply::SessionClaimed(session)] = &claim_outcome.replies[..] else {
        panic!("{claim_outcome:?}");
    };
    let subscribe = subscribe(&client, session.epoch, "wanted/#");
    let outcome = fixture.commit(3, subscribe).await;
    assert_matches!(outcome.replies[..], [Reply::Subscribed { .. }]);
    let since = outcome.revision;
    let propose_to_log = async |node, sequence, command: ShardCommand| {
        let request = request(node, 1, sequence, command);
        let proposal = LogRequest::Propose {
            shard: 0,
            request,
            urgency: Urgency::Immediate,
        };
        fixture.call_log(proposal).await
    };
    // Retry until the message log is open.
    let append_command = append(since, &["wanted/1", "unwanted", "wanted/2"]);
    while !matches!(
        propose_to_log(REPLICANT, 1, append_command.clone()).await,
        LogResponse::Proposed { .. }
    ) {}
    // The shard's readers would wait for this revision.
    let from_the_future = append(Revision::new(1 << 40), &["wanted/3"]);
    let response = propose_to_log(REPLICANT, 2, from_the_future).await;
    assert!(matches!(response, LogResponse::Refused(_)), "{response:?}");
    // Neither an append in the core's name nor a trim is allowed.
    let trim = ShardCommand::Trim {
        before: Offset::new(9),
        removed_nodes: Vec::new(),
        ended_sessions: Vec::new(),
    };
    for response in [
        propose_to_log(fixture.core_id, 1, append(since, &["a"])).await,
        propose_to_log(REPLICANT, 2, trim).await,
    ] {
        let is_refused = matches!(
            response,
            LogResponse::Refused(FeedRefusal::NotAllowed { .. })
        );
        assert!(is_refused, "{response:?}");
    }
    let read = async |from| {
        let read = LogRead {
            shard: 0,
            from,
            min_revision: since,
        };
        fixture.call_log(LogRequest::Read(read)).await
    };
    let start = Offset::new(0);
    let LogResponse::Messages(TailMessages { batch, .. }) = read(start).await else {
        panic!("expected a message batch");
    };
    let messages = batch.messages();
    let messages = messages.map(|message| (message.offset.get(), message.topic));
    assert!(messages.eq([(0, "wanted/1"), (2, "wanted/2")]));
    assert_eq!(batch.next, Offset::new(3));
    // Reading from `END` returns only the offset of the next message.
    assert_eq!(
        read(LogRead::END).await,
        LogResponse::Messages(MessageBatch::empty(Offset::new(3)).into())
    );

    let catch_up = |sessions| {
        LogRequest::CatchUp(CatchUpRead {
            shard: 0,
            min_revision: since,
            min_end: start,
            depth: ReadDepth::All,
            max_session_kib: None,
            sessions,
        })
    };
    let unowned = (ClientId::new("other").unwrap(), start);
    // A session that the node does not own is skipped without failing the rest of the batch.
    let request = catch_up(vec![unowned.clone(), (client, Offset::new(1))]);
    let LogResponse::CaughtUp(batch) = fixture.call_log(request).await else {
        panic!("the batch was refused");
    };
    assert_eq!(batch.sessions[0], SessionProgress::unread(start));
    assert_eq!(batch.sessions[1].offsets, [Offset::new(2)]);
    let topics = batch.messages.messages().map(|message| message.topic);
    assert!(topics.eq(["wanted/2"]));
    for request in [catch_up(vec![unowned]), LogRequest::Size { shard: 0 }] {
        assert_matches!(
            fixture.call_log(request).await,
            LogResponse::Refused(FeedRefusal::NotAllowed { .. })
        );
    }
    fixture.stop().await;
}
