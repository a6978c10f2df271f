//! One run, from a plan to a history.
//!
//! ```text
//! form ─> load: clients, and one fault after the other ─> heal ─> settle ─> census ─> last words
//! ```

use std::collections::BTreeSet;
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use anyhow::Context;
use quorate_admin::{ClientError, PageRequest};
use quorate_checkers::history::{Census, Event, Phase};
use tokio::sync::watch;
use tokio::task::JoinSet;
use tokio::time::{Instant, sleep_until};

use crate::client::{self, Client, Place};
use crate::cluster::{Cluster, Node};
use crate::console;
use crate::nemesis::Strike;
use crate::plan::{Deed, Plan};
use crate::recorder::Recorder;
use crate::watch::Watch;

const PERIOD: Duration = Duration::from_millis(250);
/// Twice as long as it may take: how late it was is worth knowing.
const SETTLING: Duration = Duration::from_secs(60);
/// When nothing has arrived for so long, nothing is under way any more.
const QUIET: Duration = Duration::from_secs(3);

struct Run<'a> {
    plan: &'a Plan,
    cluster: &'a mut Cluster,
    recorder: &'a Recorder,
    watch: Watch,
    clients: JoinSet<()>,
    /// Of each client, whether it has what it wants.
    content: Vec<watch::Receiver<bool>>,
    told: Instant,
}

/// Leaves the cluster as it is. Whoever calls this stops it, also when this is given up halfway.
pub(crate) async fn run(
    plan: &Plan,
    cluster: &mut Cluster,
    recorder: &Recorder,
) -> anyhow::Result<()> {
    cluster.form().await?;
    let places = Arc::new(cluster.places());
    let (phases, phase) = watch::channel(Phase::Load);
    recorder.note(Event::Phase(Phase::Load));
    let (mut clients, mut content) = (JoinSet::new(), Vec::new());
    for script in &plan.scripts {
        let places = Arc::clone(&places);
        let (client, is_content) =
            Client::new(script.clone(), places, recorder.clone(), phase.clone());
        clients.spawn(client.run());
        content.push(is_content);
    }
    let mut run = Run {
        watch: Watch::new(cluster, recorder),
        clients,
        plan,
        cluster,
        recorder,
        content,
        told: Instant::now(),
    };
    run.load().await?;
    run.enter(&phases, Phase::Healed);
    if run.settle().await? {
        run.enter(&phases, Phase::Settled);
        run.await_quiet().await?;
        run.take_census().await;
        run.read_retained(&places).await;
        run.enter(&phases, Phase::LastWords);
        // Whoever is not done by then never will be.
        run.settle().await?;
        run.await_quiet().await?;
    }
    run.watch.read_views(run.cluster);
    run.enter(&phases, Phase::Over);
    Ok(())
}

impl Run<'_> {
    fn enter(&self, phases: &watch::Sender<Phase>, phase: Phase) {
        self.recorder.note(Event::Phase(phase));
        phases.send_replace(phase);
    }

    /// Clients act by themselves; here the faults come and go.
    async fn load(&mut self) -> anyhow::Result<()> {
        let began = Instant::now();
        let at = |ms| began + Duration::from_millis(ms);
        let mut former = None;
        for (number, fault) in self.plan.faults.iter().enumerate() {
            self.pass_with(former.as_mut(), at(fault.from_ms)).await?;
            let strike = Strike::begin(number as u32, fault, self.cluster, self.recorder).await?;
            console::tell(format_args!(
                "  {:>5.1} s  {}",
                self.recorder.seconds(),
                strike.what
            ));
            let strike = former.insert(strike);
            self.pass_with(Some(strike), at(fault.to_ms)).await?;
            strike.end(self.cluster).await?;
            console::tell(format_args!(
                "  {:>5.1} s  all is well again",
                self.recorder.seconds()
            ));
        }
        self.pass_with(former.as_mut(), at(self.plan.settings.time * 1_000))
            .await
    }

    /// Waits, and looks what comes of a fault.
    async fn pass_with(
        &mut self,
        mut strike: Option<&mut Strike>,
        until: Instant,
    ) -> anyhow::Result<()> {
        while Instant::now() < until {
            self.pass(until.min(Instant::now() + 2 * PERIOD)).await?;
            if let Some(strike) = &mut strike {
                strike.look(self.cluster).await?;
            }
        }
        Ok(())
    }

    /// Waits, with an eye on the nodes.
    async fn pass(&mut self, until: Instant) -> anyhow::Result<()> {
        while Instant::now() < until {
            sleep_until(until.min(Instant::now() + PERIOD)).await;
            self.recorder.check()?;
            self.watch.look(self.cluster).await;
            while let Some(ended) = self.clients.try_join_next() {
                ended.context("a client has failed, which is a bug of the harness")?;
            }
            for node in &mut self.cluster.nodes {
                // One whose disk fails would only end again.
                if node.ended().is_some() && !node.machine.has_bad_disk {
                    node.start()?;
                }
            }
            self.tell();
        }
        Ok(())
    }

    fn tell(&mut self) {
        if self.told.elapsed() < Duration::from_secs(10) {
            return;
        }
        self.told = Instant::now();
        let tally = self.recorder.tally();
        console::tell(format_args!(
            "  {} operations done, {} failed or open; {} messages received",
            tally.ok.load(Relaxed),
            tally.failed.load(Relaxed),
            tally.received.load(Relaxed)
        ));
    }

    /// Returns whether the cluster is whole again.
    async fn settle(&mut self) -> anyhow::Result<bool> {
        let end = Instant::now() + SETTLING;
        loop {
            self.pass(Instant::now() + PERIOD).await?;
            let unrest = self.cluster.unrest().await;
            let waiting = self.content.iter().filter(|it| !*it.borrow()).count();
            let unrest = match (unrest, waiting) {
                (None, 0) => return Ok(true),
                (None, waiting) => format!("{waiting} clients are not served"),
                (Some(unrest), _) => unrest,
            };
            if Instant::now() > end {
                console::tell(format_args!("  the cluster does not settle: {unrest}"));
                return Ok(false);
            }
        }
    }

    /// A slow machine may have much to deliver.
    async fn await_quiet(&mut self) -> anyhow::Result<()> {
        let end = Instant::now() + SETTLING;
        let mut before = None;
        loop {
            let received = self.recorder.tally().received.load(Relaxed);
            if before.replace(received) == Some(received) || Instant::now() > end {
                return Ok(());
            }
            self.pass(Instant::now() + QUIET).await?;
        }
    }

    /// As somebody would see it who comes to any of the nodes now.
    async fn read_retained(&self, places: &[Place]) {
        let steps = self.plan.scripts.iter().flat_map(|script| &script.steps);
        let topics = steps.filter_map(|step| match &step.deed {
            Deed::Publish {
                topic,
                retain: true,
                ..
            } => Some(topic.clone()),
            _ => None,
        });
        let topics: BTreeSet<String> = topics.collect();
        if !topics.is_empty() {
            let reads = places
                .iter()
                .map(|place| client::read(self.recorder, place, &topics));
            futures::future::join_all(reads).await;
        }
    }

    async fn take_census(&self) {
        for node in self.cluster.nodes.iter().filter(|node| node.is_member) {
            let census = self.census_of(node).await;
            self.recorder.note(match census {
                Ok(census) => Event::Census(census),
                Err(error) => Event::Command {
                    what: format!("asking {} for its routes and clients", node.name),
                    refusal: Some(error.to_string()),
                },
            });
        }
    }

    async fn census_of(&self, node: &Node) -> Result<Census, ClientError> {
        let short = |full: &str| {
            let mut nodes = self.cluster.nodes.iter();
            let node = nodes.find(|node| node.full_name == full);
            node.map_or_else(|| full.to_owned(), |node| node.name.clone())
        };
        let client = node.client();
        let mut census = Census {
            node: node.name.clone(),
            routes: Vec::new(),
            clients: Vec::new(),
        };
        let mut from = Some(String::new());
        while let Some(first) = from.take() {
            let page = client.list_routes(&span(first)).await?;
            let routes = page.routes.into_iter().map(|route| {
                let nodes = route.nodes.iter().map(|node| short(node));
                (route.filter, nodes.collect())
            });
            census.routes.extend(routes);
            from = page.next;
        }
        let mut from = Some(String::new());
        while let Some(first) = from.take() {
            let page = client.list_clients(&span(first)).await?;
            let clients = page.clients.into_iter();
            let clients = clients.map(|client| (client.id, short(&client.node)));
            census.clients.extend(clients);
            from = page.next;
        }
        Ok(census)
    }
}

fn span(first: String) -> PageRequest {
    PageRequest {
        from: (!first.is_empty()).then_some(first),
        limit: PageRequest::MAX,
    }
}
