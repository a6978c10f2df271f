//! A sink's worker with a rule, which the simulator's sinks lack, against an in-memory shard.

use std::future::pending;
use std::sync::Arc;
use std::time::Duration;

use parking_lot::Mutex;
use quorate_model::cluster::{Cluster, ClusterName};
use quorate_model::ids::{ClusterId, ObjectId, Timestamp};
use quorate_model::object::{ConnectorSpec, Options};
use quorate_model::state::change::Change;
use quorate_model::state::view::ClusterView;
use tokio::time::sleep;

use super::fixture::{BATCH_MESSAGES, MemoryHost, Shard};
use super::retry::{Retrier, State, Status};
use super::sink::SinkWorker;
use super::sink_log::SinkLog;
use crate::contract::{
    Attempt, Delivery, OpenedSink, OpenedSource, Opener, Outcome, Sink, Unavailable,
};
use crate::settings::{Context, MAX_RATE, Settings};
use crate::sockets::Sockets;

const WANTED: &str = r#"{"n":1}"#;
const EXCLUDED: &str = r#"{"n":0}"#;
const UNPARSABLE: &str = "?";
/// The target fails every request that has it.
const STUCK: &str = r#"{"n":2}"#;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Target {
    Healthy,
    Slow,
    Refusing,
    HangsOnConnect,
    HangsOnSend,
}

impl Opener for Target {
    fn open_sink<'a>(&self, _: &'a Settings) -> OpenedSink<'a> {
        let target = *self;
        Ok(Box::pin(async move {
            match target {
                Self::Refusing => Err(Unavailable::new("connection refused")),
                Self::HangsOnConnect => pending().await,
                _ => Ok(Box::new(target) as Box<dyn Sink + 'a>),
            }
        }))
    }

    fn open_source<'a>(&self, _: &'a Settings, _: String) -> OpenedSource<'a> {
        unreachable!("these tests have no source")
    }
}

impl Sink for Target {
    fn send<'a>(&'a mut self, batch: &'a [&'a Delivery<'a>]) -> Attempt<'a, ()> {
        Box::pin(async move {
            for delivery in batch {
                match *self {
                    Self::HangsOnSend => pending().await,
                    Self::Slow => sleep(Duration::from_secs(1)).await,
                    _ => {}
                }
                if delivery.message.record.payload == STUCK.as_bytes() {
                    return Err(Unavailable::new("internal server error"));
                }
                delivery.settle(Outcome::Delivered);
            }
            Ok(())
        })
    }
}

struct Run {
    target: Target,
    max_rate: Option<&'static str>,
    cluster_version: u16,
}

impl Run {
    const fn against(target: Target) -> Self {
        Self {
            target,
            max_rate: None,
            cluster_version: 4,
        }
    }

    /// Runs a worker for ten seconds of paused time, and calls `midway` after five.
    async fn execute(self, shard: Shard, midway: impl FnOnce(&mut Shard)) -> (Shard, Status) {
        let mut view = ClusterView::new(0);
        view.apply_change(&Change::ClusterSet(Cluster {
            id: ClusterId::new(1),
            name: ClusterName::new("test").unwrap(),
            formed_at: Timestamp::default(),
            version: self.cluster_version,
            awaited_cores: 0,
        }));
        let host = Arc::new(MemoryHost {
            view: Some(view),
            shard: Mutex::new(shard),
            ..MemoryHost::default()
        });
        let mut spec = ConnectorSpec {
            url: String::from("memory://server"),
            sql: Some(r#"SELECT * FROM "t" WHERE payload.n > 0"#.into()),
            ..ConnectorSpec::default()
        };
        if let Some(max_rate) = self.max_rate {
            spec.options.set(MAX_RATE.name, max_rate);
        }
        let context = Context::for_connection_test(Sockets::new(0));
        let stop = context.stop.clone();
        let settings = Settings::new(&spec, &Options::default(), &[], context).unwrap();
        let mut retrier = Retrier::new(host.clone(), String::new(), Arc::default(), stop);
        let log = SinkLog::new(host.clone());
        let id = ObjectId::new(1);
        let worker = SinkWorker::new(id, &*host, &log, &self.target, &settings, &mut retrier);
        let script = async {
            sleep(Duration::from_secs(5)).await;
            midway(&mut host.shard.lock());
            sleep(Duration::from_secs(5)).await;
        };
        tokio::select! {
            () = worker.unwrap().run() => unreachable!("the worker is never stopped"),
            never = log.commit_cursors() => match never {},
            () = script => {}
        }
        let shard = std::mem::take(&mut *host.shard.lock());
        let status = retrier.status().clone();
        (shard, status)
    }
}

/// 300 wanted messages, each followed by an excluded one.
fn mixed_backlog() -> Shard {
    let mut shard = Shard::default();
    for _ in 0..300 {
        shard.append(WANTED, 1);
        shard.append(EXCLUDED, 1);
    }
    shard
}

#[tokio::test(start_paused = true)]
async fn excluded_messages_are_freed_while_the_target_is_down_or_slow() {
    let paced = Run {
        max_rate: Some("1"),
        ..Run::against(Target::Healthy)
    };
    for run in [
        Run::against(Target::Slow),
        Run::against(Target::Refusing),
        Run::against(Target::HangsOnConnect),
        Run::against(Target::HangsOnSend),
        paced,
    ] {
        let target = run.target;
        let add_more = |shard: &mut Shard| shard.append(EXCLUDED, 200);
        let (shard, status) = run.execute(mixed_backlog(), add_more).await;
        assert!(
            shard.held.values().all(|payload| *payload == WANTED),
            "{target:?}"
        );
        assert!(
            shard.held.len() as u64 + status.delivered >= 300,
            "{target:?}"
        );
        assert_eq!(status.skipped, 500, "{target:?}");
    }
}

#[tokio::test(start_paused = true)]
async fn excluded_messages_are_freed_before_the_first_connection() {
    let run = Run::against(Target::HangsOnConnect);
    let add = |shard: &mut Shard| shard.append(EXCLUDED, 200);
    let (shard, _) = run.execute(Shard::default(), add).await;
    assert!(shard.held.is_empty());
}

#[tokio::test(start_paused = true)]
async fn nothing_is_read_ahead_for_a_healthy_sink_or_before_version_4() {
    let run = Run::against(Target::Healthy);
    let (shard, status) = run.execute(mixed_backlog(), |_| {}).await;
    assert_eq!((shard.messages_read, status.skipped), (600, 300));
    let run = Run {
        cluster_version: 3,
        ..Run::against(Target::Refusing)
    };
    let (shard, _) = run.execute(mixed_backlog(), |_| {}).await;
    assert_eq!(shard.held.len(), 600);
}

#[tokio::test(start_paused = true)]
async fn removed_message_is_not_retried_and_nothing_is_repeated() {
    let mut shard = Shard::default();
    shard.append(WANTED, 10);
    shard.append(STUCK, 1);
    shard.append(WANTED, 200);
    let remove = |shard: &mut Shard| {
        shard
            .held
            .retain(|offset, _| ![10, 150].contains(&offset.get()));
    };
    let (shard, status) = Run::against(Target::Healthy).execute(shard, remove).await;
    assert_eq!((shard.held.len(), status.delivered), (0, 209));
}

#[tokio::test(start_paused = true)]
async fn removed_message_at_the_end_of_the_sink_is_not_retried() {
    let mut shard = Shard::default();
    shard.append(WANTED, 10);
    shard.append(STUCK, 1);
    let remove = |shard: &mut Shard| shard.held.retain(|_, payload| *payload != STUCK);
    let (_, status) = Run::against(Target::Healthy).execute(shard, remove).await;
    assert_eq!((status.state, status.delivered), (State::Running, 10));
}

#[tokio::test(start_paused = true)]
async fn flood_of_dead_letters_needs_one_checkpoint_per_read_under_a_max_rate() {
    let mut shard = Shard::default();
    shard.append(UNPARSABLE, 10 * BATCH_MESSAGES);
    shard.append(WANTED, 1);
    let run = Run {
        max_rate: Some("1"),
        ..Run::against(Target::Healthy)
    };
    let (shard, status) = run.execute(shard, |_| {}).await;
    assert_eq!((shard.dead_letters, status.delivered), (1_000, 1));
    assert_eq!(shard.checkpoints, 11);
}
