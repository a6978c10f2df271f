//! A cluster of one node in memory: what is proposed is applied at once.

use std::collections::VecDeque;
use std::sync::atomic::{AtomicBool, AtomicUsize, Ordering};
use std::sync::{Arc, Mutex};
use std::thread;
use std::time::{Duration, Instant};

use quorate_broker::{
    AssignmentCallback, Committed, ControlPlane, ProposalCallback, ReadCallback, Unavailable,
    VisibilityWait,
};
use quorate_model::cluster::ClusterName;
use quorate_model::cluster::member::{Liveness, Member, Roles};
use quorate_model::cluster::node_name::NodeName;
use quorate_model::ids::{
    ClusterId, Epoch, Incarnation, NodeId, Offset, Origin, Revision, Sequence, Timestamp,
};
use quorate_model::message_log::{GroupFetch, LogLayout, LogRead};
use quorate_model::protocol::control::SessionReport;
use quorate_model::protocol::wire;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::ClusterState;
use quorate_model::state::command::{Batch, Command, Request};
use quorate_model::state::reply::{Applied, Rejection, Reply};
use quorate_model::state::view::ClusterView;

use super::PATIENCE;
use super::local_log::LocalLog;

type Undecided = (Vec<Command>, ProposalCallback);

pub(crate) struct LocalPlane {
    state: Mutex<(ClusterState, u64)>,
    /// Whether it decides nothing at the moment.
    is_cut_off: AtomicBool,
    /// Whether it knows nothing at the moment.
    is_blank: AtomicBool,
    /// What it has not decided, while it holds decisions back.
    held_back: Mutex<Option<VecDeque<Undecided>>>,
    proposals: AtomicUsize,
    /// For what others were waited for, and how.
    waits: Mutex<Vec<(Revision, VisibilityWait)>>,
    pub(crate) log: Arc<LocalLog>,
}

impl LocalPlane {
    pub(crate) fn new() -> Self {
        let plane = Self {
            state: Mutex::new((ClusterState::new(7), 0)),
            is_cut_off: AtomicBool::new(false),
            is_blank: AtomicBool::new(false),
            held_back: Mutex::default(),
            proposals: AtomicUsize::new(0),
            waits: Mutex::default(),
            log: Arc::default(),
        };
        let form = Command::Form {
            id: ClusterId::new(1),
            name: ClusterName::new("test").unwrap(),
            founders: vec![founder()],
        };
        assert_eq!(plane.apply(vec![form]).replies, [Reply::Done]);
        plane
    }

    /// From now on there is a message log, and the cluster keeps sessions.
    pub(crate) fn keep_messages(&self) {
        let layout = LogLayout {
            shards: 1,
            founder: NodeId::new(1),
        };
        self.apply(vec![layout.to_command()]);
    }

    /// What somebody else asks for.
    pub(crate) fn decide(&self, command: Command) {
        assert_eq!(self.apply(vec![command]).replies, [Reply::Done]);
    }

    /// Of how many messages of QoS 2 the log was told that their clients are done with them.
    pub(crate) fn released(&self) -> usize {
        self.log.released()
    }

    /// How many sessions and how many messages are kept.
    pub(crate) fn kept(&self) -> (usize, u64) {
        let sessions = self.state.lock().unwrap().0.kept_sessions();
        (sessions.count(), self.log.end().get())
    }

    /// What is kept of a session, once its client is known to have gone.
    pub(crate) fn session_when_left(&self, client: &str) -> SessionReport {
        let client = ClientId::new(client).unwrap();
        let start = Instant::now();
        loop {
            let held = [Offset::default()..self.log.end()];
            let sessions = self.state.lock().unwrap().0.kept_sessions();
            let report = sessions.report(&client, &held, 0).unwrap();
            if report.ends.is_some() {
                return report;
            }
            assert!(start.elapsed() < PATIENCE, "its client is still there");
            thread::sleep(Duration::from_millis(1));
        }
    }

    /// As a node that has lost its cluster, or has found it again.
    pub(crate) fn cut_off(&self, is_cut_off: bool) {
        self.is_cut_off.store(is_cut_off, Ordering::SeqCst);
    }

    /// As a core that begins anew, and when it has.
    pub(crate) fn blank(&self, is_blank: bool) {
        self.is_blank.store(is_blank, Ordering::SeqCst);
    }

    /// For what others have been waited for since the last call, and how.
    pub(crate) fn take_waits(&self) -> Vec<(Revision, VisibilityWait)> {
        std::mem::take(&mut self.waits.lock().unwrap())
    }

    /// From now on decides only what it is told to.
    pub(crate) fn hold_back(&self) {
        *self.held_back.lock().unwrap() = Some(VecDeque::new());
    }

    /// Decides all that waits, and from now on whatever comes.
    pub(crate) fn decide_all(&self) {
        let mut held_back = self.held_back.lock().unwrap();
        for (commands, done) in held_back.take().into_iter().flatten() {
            done(Ok(self.apply(commands)));
        }
    }

    /// How many proposals wait.
    pub(crate) fn undecided(&self) -> usize {
        self.held_back
            .lock()
            .unwrap()
            .as_ref()
            .map_or(0, VecDeque::len)
    }

    pub(crate) fn wait_for_undecided(&self, count: usize) {
        wait_for(count, || self.undecided());
    }

    pub(crate) fn route_count(&self) -> usize {
        self.state.lock().unwrap().0.view().route_count()
    }

    /// Decides the oldest proposal.
    pub(crate) fn decide_one(&self) {
        let (commands, done) = self.oldest();
        done(Ok(self.apply(commands)));
    }

    /// Decides the oldest proposal; nobody sees what follows from it, and whoever looks
    /// waits, for as long as what is returned is there.
    pub(crate) fn decide_one_unseen(&self) -> impl Drop + '_ {
        let (commands, done) = self.oldest();
        let replies = self.apply(commands);
        let unseen = self.state.lock().unwrap();
        done(Ok(replies));
        unseen
    }

    /// Whoever proposes something, or looks, waits for as long as what is returned is there.
    pub(crate) fn stop(&self) -> impl Drop + '_ {
        self.state.lock().unwrap()
    }

    /// Waits until so many proposals have come since the start.
    pub(crate) fn wait_for_proposals(&self, count: usize) {
        wait_for(count, || self.proposals());
    }

    pub(crate) fn proposals(&self) -> usize {
        self.proposals.load(Ordering::SeqCst)
    }

    /// Says of the oldest proposal that nobody knows what became of it.
    pub(crate) fn lose_one(&self) {
        let (_, done) = self.oldest();
        let why = "the test has lost it".to_owned();
        done(Err(Unavailable { why }));
    }

    /// Says of the oldest proposal, which is a claim, that another node has the client.
    pub(crate) fn refuse_claim(&self) {
        let (_, done) = self.oldest();
        let revision = self.state.lock().unwrap().0.revision();
        let current = Some(Epoch::new(revision));
        done(Ok(Committed {
            revision,
            replies: vec![Reply::Rejected(Rejection::ClaimLost { current })],
        }));
    }

    fn oldest(&self) -> Undecided {
        let oldest = self.held_back.lock().unwrap().as_mut().unwrap().pop_front();
        oldest.expect("nothing waits")
    }

    /// The node begins another life: which wills did the last one leave?
    pub(crate) fn wills_left(&self) -> usize {
        let node = NodeId::new(1);
        let begin = Command::MemberUp {
            incarnation: Incarnation::new(2),
            addresses: Vec::new(),
            version: String::new(),
        };
        let offer = Command::OfferWills { to: node };
        self.apply_in(2, vec![begin, offer]).notices.len()
    }

    fn apply(&self, commands: Vec<Command>) -> Committed {
        let applied = self.apply_in(1, commands);
        let outcome = applied.outcomes.into_iter().next().unwrap();
        Committed {
            revision: applied.revision,
            replies: outcome.unwrap().replies,
        }
    }

    fn apply_in(&self, life: u64, commands: Vec<Command>) -> Applied {
        let mut state = self.state.lock().unwrap();
        let (state, sequence) = &mut *state;
        *sequence += 1;
        let batch = Batch {
            time: Timestamp::new(1_000),
            requests: vec![Request {
                origin: Origin {
                    node: NodeId::new(1),
                    incarnation: Incarnation::new(life),
                },
                sequence: Sequence::new(*sequence),
                commands,
            }],
        };
        let entry = wire::encode_batch(&batch);
        let revision = state.revision().next();
        state.apply(revision, &batch, &entry)
    }
}

fn wait_for(count: usize, look: impl Fn() -> usize) {
    let start = Instant::now();
    while look() < count {
        assert!(start.elapsed() < PATIENCE, "there are {}", look());
        thread::sleep(Duration::from_millis(1));
    }
}

fn founder() -> Member {
    Member {
        id: NodeId::new(1),
        name: NodeName::new("node@127.0.0.1").unwrap(),
        roles: Roles::Both,
        key: [1; 32],
        addresses: vec!["127.0.0.1:4370".to_owned()],
        version: "0.1.0".to_owned(),
        election_slot: Some(0),
        incarnation: Incarnation::new(1),
        liveness: Liveness::Up,
        retiring: false,
    }
}

impl ControlPlane for LocalPlane {
    fn propose(&self, commands: Vec<Command>, done: ProposalCallback) {
        self.proposals.fetch_add(1, Ordering::SeqCst);
        if self.is_cut_off.load(Ordering::SeqCst) {
            let why = "the test has cut it off".to_owned();
            return done(Err(Unavailable { why }));
        }
        if let Some(held_back) = self.held_back.lock().unwrap().as_mut() {
            return held_back.push_back((commands, done));
        }
        done(Ok(self.apply(commands)));
    }

    fn view(&self, look: &mut dyn FnMut(&ClusterView)) {
        if !self.is_blank.load(Ordering::SeqCst) {
            look(self.state.lock().unwrap().0.view());
        }
    }

    fn when_heeded(
        &self,
        revision: Revision,
        patience: VisibilityWait,
        then: Box<dyn FnOnce(bool) + Send>,
    ) {
        self.waits.lock().unwrap().push((revision, patience));
        then(true);
    }

    fn write_log(&self, _: u8, commands: Vec<Command>, done: ProposalCallback) {
        self.log.write(commands, done);
    }

    fn take_for_group(&self, wish: GroupFetch, done: AssignmentCallback) {
        let log = Arc::clone(&self.log);
        // Whoever has got nothing asks again.
        thread::spawn(move || {
            thread::sleep(Duration::from_millis(5));
            log.take_for_group(&wish, done);
        });
    }

    fn read_log(&self, read: LogRead, done: ReadCallback) {
        self.log.read(read, done);
    }
}
