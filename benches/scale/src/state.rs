//! One core's state machine without Raft: its memory, and the time that `apply`, a snapshot and a
//! restore take per session. Entries arrive encoded, as they do on a follower.

use std::iter;
use std::num::NonZeroUsize;
use std::ops::Range;

use anyhow::{Context, Result, bail, ensure};
use clap::{Args, value_parser};
use quorate_benches::state_fixture::form_command;
use quorate_conf::QuotasConfig;
use quorate_core::Threads;
use quorate_model::access::UserName;
use quorate_model::cluster::memory::SmallestMemory;
use quorate_model::ids::{Epoch, Incarnation, NodeId, Origin, Sequence, TenantId, Timestamp};
use quorate_model::protocol::wire;
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::WillId;
use quorate_model::session::{Cursor, SessionCheckpoint, SessionRequest, SubscriptionRequest};
use quorate_model::state::command::{Batch, Command, Request};
use quorate_model::state::notice::Notice;
use quorate_model::state::reply::{Applied, Rejection, Reply};
use quorate_model::state::{ClusterState, RestoringView};
use quorate_model::workers::Workers;

use crate::device::{self, IdFormat, MAX_DEVICES};
use crate::meter::{Phase, print_size, resident_bytes};

const NODES: [NodeId; 2] = [NodeId::new(0x1234_5678_9abc), NodeId::new(0x7654_3210_fedc)];
const INCARNATION: Incarnation = Incarnation::new(1);
const MAX_SAMPLE: u32 = 200_000;
const EXPIRY_S: u32 = 7 * 24 * 60 * 60;
/// The machine for which the default quotas are computed.
const QUOTA_MEMORY: u64 = 128 << 30;

/// Apply the commands of a fleet to one core's state, take a snapshot, restore it, and fail a node
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Number of sessions, on two nodes
    #[arg(long, default_value_t = 10_000_000, value_parser = value_parser!(u32).range(100..=i64::from(MAX_DEVICES)))]
    sessions: u32,
    /// Format of the client IDs
    #[arg(long, value_enum, default_value_t = IdFormat::Short)]
    ids: IdFormat,
    /// Make each client a principal of its own, as a client certificate does
    #[arg(long)]
    principals: bool,
    /// Number of threads that apply the entries and restore the snapshot
    #[arg(long, default_value = "2")]
    threads: NonZeroUsize,
}

struct Bench<'a> {
    options: &'a Options,
    state: ClusterState,
    threads: Threads,
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let [first, second] = NODES;
    let sessions = options.sessions;
    let half = sessions / 2;
    let sample = half.min(MAX_SAMPLE);
    let empty_bytes = resident_bytes()?;
    let mut bench = Bench::new(options)?;

    let mut phase = Phase::start("new session");
    bench.create(&mut phase, first, 0..half)?;
    bench.create(&mut phase, second, half..sessions)?;
    phase.finish(sessions);
    print_size("memory", resident_bytes()? - empty_bytes, sessions);
    let state = &bench.state;
    print_size("quota: sessions", state.session_bytes(), sessions);
    print_size("quota: wills", state.will_bytes(), sessions);
    print_size("quota: routes", state.view().route_bytes(), sessions);

    bench.resume("resume on the same node", first, sample)?;
    bench.disconnect(first, sample)?;
    bench.resume("resume on another node", second, sample)?;
    bench.disconnect(second, sample)?;
    bench.resume("resume on another node", first, sample)?;
    bench.threads = Threads::ONE;
    for (from, to) in [(first, second), (second, first)] {
        bench.disconnect(from, sample)?;
        bench.resume("the same, on one thread", to, sample)?;
    }
    bench.threads = Threads(options.threads);
    bench.search()?;
    bench.restart()?;
    bench.fail_node(first, second, half)?;
    bench.resume("resume after a failure", second, sample)
}

impl<'a> Bench<'a> {
    fn new(options: &'a Options) -> Result<Self> {
        let state = ClusterState::new(1);
        let mut bench = Self {
            options,
            state,
            threads: Threads(options.threads),
        };
        let quotas = QuotasConfig::default().values(SmallestMemory {
            of_cores: Some(QUOTA_MEMORY),
            of_serving_cores: None,
            of_replicants: Some(QUOTA_MEMORY),
        });
        let commands = vec![
            form_command(&NODES.map(NodeId::get))?,
            Command::SetQuotas(quotas),
        ];
        bench.commit(&mut Phase::start("form"), NODES[0], commands)?;
        Ok(bench)
    }

    fn apply(
        &mut self,
        phase: &mut Phase,
        node: NodeId,
        commands: Vec<Command>,
    ) -> Result<Applied> {
        let revision = self.state.revision().next();
        let request = Request {
            origin: Origin {
                node,
                incarnation: INCARNATION,
            },
            sequence: Sequence::new(revision.get()),
            commands,
        };
        let entry = wire::encode_batch(&Batch {
            time: Timestamp::new(1_790_000_000_000 + revision.get()),
            requests: vec![request],
        });
        phase.step(|| {
            let batch = wire::decode_batch(&entry)?;
            Ok(match self.threads.count() {
                1 => self.state.apply(revision, &batch, &entry),
                _ => self.state.apply_on(&self.threads, revision, &batch, &entry),
            })
        })
    }

    /// Like `apply`, but fails if a command is rejected.
    fn commit(
        &mut self,
        phase: &mut Phase,
        node: NodeId,
        commands: Vec<Command>,
    ) -> Result<Vec<Reply>> {
        let replies = replies(self.apply(phase, node, commands)?)?;
        let accepted = replies.into_iter().map(Reply::into_result);
        Ok(accepted.collect::<Result<_, _>>()?)
    }

    fn clients(&self, numbers: Range<u32>) -> Result<Vec<ClientId>> {
        numbers
            .map(|number| self.options.ids.client(number))
            .collect()
    }

    fn claim(&self, client: &ClientId, expected: Option<Epoch>, is_local: bool) -> Result<Command> {
        let user = UserName::new(client.as_str())?;
        let user = self.options.principals.then_some(user);
        let mut will = device::will(client)?;
        if let Some(author) = &mut will.author {
            author.user.clone_from(&user);
        }
        let request = SessionRequest {
            user,
            will: Some(will),
            cursors: vec![Cursor::default()],
            has_local_state: is_local,
            ..SessionRequest::new(expected, EXPIRY_S)
        };
        let client = client.clone();
        Ok(Command::ClaimSession { client, request })
    }

    fn create(&mut self, phase: &mut Phase, node: NodeId, numbers: Range<u32>) -> Result<()> {
        for batch in device::batches(numbers) {
            phase.progress(batch.start, self.options.sessions);
            let clients = self.clients(batch)?;
            let claims = clients.iter().map(|client| self.claim(client, None, false));
            self.commit(phase, node, claims.collect::<Result<_>>()?)?;
            let mut commands = Vec::new();
            for client in clients {
                for subscription in device::subscriptions(&client)? {
                    let request = SubscriptionRequest {
                        epoch: Epoch::new(self.state.revision()),
                        subscription,
                        wants_retained: true,
                    };
                    let client = client.clone();
                    commands.push(Command::Subscribe { client, request });
                }
            }
            self.commit(phase, node, commands)?;
        }
        Ok(())
    }

    /// The epochs under which `node` owns the first clients. They are all read before a phase, so
    /// that reading them does not bring the rows into the CPU's cache.
    fn epochs(&self, node: NodeId, count: u32) -> Result<Vec<Option<Epoch>>> {
        let epochs = self.clients(0..count)?.into_iter().map(|client| {
            let owner = self.state.owner(&client)?;
            (owner.node == node).then_some(owner.epoch)
        });
        Ok(epochs.collect())
    }

    fn disconnect(&mut self, node: NodeId, count: u32) -> Result<()> {
        let mut epochs = self.epochs(node, count)?.into_iter().flatten();
        let mut phase = Phase::start("disconnect");
        for batch in device::batches(0..count) {
            let mut commands = Vec::new();
            for client in self.clients(batch)? {
                let epoch = epochs.next().context("a client has another owner")?;
                let id = WillId::of_client(client.clone(), epoch);
                commands.push(Command::RemoveWill { id });
                commands.push(Command::CommitCursors {
                    client: client.clone(),
                    epoch,
                    checkpoint: SessionCheckpoint::default(),
                });
                let expiry_s = Some(EXPIRY_S);
                commands.push(Command::LeaveSession {
                    client,
                    epoch,
                    expiry_s,
                });
            }
            self.commit(&mut phase, node, commands)?;
        }
        phase.finish(count);
        Ok(())
    }

    /// Like a broker, repeats a claim that had the wrong epoch, and removes any previous will.
    fn resume(&mut self, name: &'static str, node: NodeId, count: u32) -> Result<()> {
        let mut epochs = self.epochs(node, count)?.into_iter();
        let mut phase = Phase::start(name);
        for batch in device::batches(0..count) {
            let mut pending = Vec::new();
            for (client, epoch) in self.clients(batch)?.into_iter().zip(&mut epochs) {
                pending.push((self.claim(&client, epoch, epoch.is_some())?, client));
            }
            while !pending.is_empty() {
                let (commands, clients): (_, Vec<_>) = pending.drain(..).unzip();
                let replies = replies(self.apply(&mut phase, node, commands)?)?;
                for (client, reply) in clients.into_iter().zip(replies) {
                    if let Some(command) = self.next_command(&client, reply)? {
                        pending.push((command, client));
                    }
                }
            }
        }
        phase.finish(count);
        Ok(())
    }

    fn next_command(&self, client: &ClientId, reply: Reply) -> Result<Option<Command>> {
        match reply {
            Reply::Rejected(Rejection::ClaimLost { current }) => {
                self.claim(client, current, false).map(Some)
            }
            Reply::SessionClaimed(grant) | Reply::SessionResumed(grant, ..)
                if grant.previous_epoch.is_some() =>
            {
                let id = grant
                    .will
                    .map(|will| WillId::of_client(client.clone(), will.epoch));
                Ok(id.map(|id| Command::RemoveWill { id }))
            }
            Reply::Done => Ok(None),
            reply => bail!("{client} could not resume: {reply:?}"),
        }
    }

    fn search(&self) -> Result<()> {
        let sessions = self.state.sessions_snapshot();
        let mut phase = Phase::start("search all sessions");
        let id = self.options.ids.id(7);
        let (_, total) = phase.step(|| sessions.search(TenantId::DEFAULT, &id, "", 100));
        ensure!(total == 1, "the search found {total} sessions");
        phase.finish(self.options.sessions);
        Ok(())
    }

    fn restart(&mut self) -> Result<()> {
        let sessions = self.options.sessions;
        let digest = self.state.digest();
        let mut snapshot = self.state.snapshot();
        let mut phase = Phase::start("encode a snapshot");
        let chunks: Vec<_> = iter::from_fn(|| phase.step(|| snapshot.next_chunk())).collect();
        phase.finish(sessions);
        let bytes: usize = chunks.iter().map(Vec::len).sum();
        print_size("snapshot", bytes as u64, sessions);

        drop(self.state.discard_clients());
        let mut phase = Phase::start("restore a core");
        self.state = phase.step_on(&Threads(self.options.threads), |workers| {
            ClusterState::restore_on(workers, 1, chunks)
        })?;
        ensure!(self.state.digest() == digest, "the restored state differs");
        phase.finish(sessions);

        let mut snapshot = self.state.view_snapshot();
        let mut view = RestoringView::new(1, NODES[0]);
        let mut phase = Phase::start("restore a replicant");
        while let Some(chunk) = snapshot.next_chunk() {
            phase.step(|| view.push(&chunk))?;
        }
        phase.step(|| view.finish())?;
        phase.finish(sessions);
        Ok(())
    }

    fn fail_node(&mut self, node: NodeId, survivor: NodeId, clients: u32) -> Result<()> {
        let mut phase = Phase::start("release a client and its will");
        let incarnation = INCARNATION;
        self.commit(
            &mut phase,
            survivor,
            vec![Command::MemberDown { node, incarnation }],
        )?;
        let mut published = 0;
        while self.state.has_due_wills(self.state.time()) {
            phase.progress(published, clients);
            let offer = Command::OfferWills { to: survivor };
            let mut takes = Vec::new();
            let mut removals = Vec::new();
            for (_, notice) in self.apply(&mut phase, survivor, vec![offer])?.notices {
                if let Notice::WillDue { id, .. } = notice {
                    takes.push(Command::TakeWill { id: id.clone() });
                    removals.push(Command::RemoveWill { id });
                    published += 1;
                }
            }
            ensure!(!takes.is_empty(), "no will was offered");
            self.commit(&mut phase, survivor, takes)?;
            self.commit(&mut phase, survivor, removals)?;
        }
        ensure!(published == clients, "{published} wills were published");
        phase.finish(clients);
        Ok(())
    }
}

fn replies(mut applied: Applied) -> Result<Vec<Reply>> {
    let outcome = applied.outcomes.pop().context("the entry has no request")?;
    Ok(outcome?.replies)
}
