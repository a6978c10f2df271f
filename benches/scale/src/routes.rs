//! One replicant's view with the routes of a whole fleet: its memory, and the cost of matching and
//! of changes. The changes arrive encoded, as they do from the feed.

use anyhow::{Result, ensure};
use clap::{Args, value_parser};
use quorate_model::Target;
use quorate_model::ids::{NodeId, Origin, TenantId};
use quorate_model::protocol::feed;
use quorate_model::state::change::Change;
use quorate_model::state::view::ClusterView;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

use crate::device::{self, IdFormat, MAX_DEVICES};
use crate::meter::{Phase, print_size, resident_bytes};

const NODES: u32 = 20;
const MAX_SAMPLE: u32 = 500_000;

/// Fill one view with the routes of persistent sessions, then match topics and change routes
#[derive(Debug, Args)]
pub(crate) struct Options {
    /// Number of sessions. Each has a filter of its own, which takes two routes
    #[arg(long, default_value_t = MAX_DEVICES, value_parser = value_parser!(u32).range(100..=i64::from(MAX_DEVICES)))]
    sessions: u32,
    /// Format of the client IDs
    #[arg(long, value_enum, default_value_t = IdFormat::Short)]
    ids: IdFormat,
    /// Subscribe to devices/ID/# instead of devices/ID/commands
    #[arg(long)]
    wildcards: bool,
}

impl Options {
    fn filter(&self, number: u32) -> Result<TopicFilter> {
        let id = self.ids.id(number);
        let last_level = if self.wildcards { "#" } else { "commands" };
        Ok(TopicFilter::new(format!("devices/{id}/{last_level}"))?)
    }
}

fn node_of(number: u32) -> NodeId {
    NodeId::new(u64::from(1 + number % NODES))
}

fn added(holder: NodeId, filter: &TopicFilter) -> Change {
    Change::RouteAdded {
        origin: Origin::of_pseudo_node(holder),
        filter: filter.clone(),
    }
}

pub(crate) fn run(options: &Options) -> Result<()> {
    let sessions = options.sessions;
    let sample = sessions.min(MAX_SAMPLE);
    let empty_bytes = resident_bytes()?;
    let mut view = ClusterView::new(1);
    let common = TopicFilter::new("broadcast/#")?;
    view.apply_change(&added(NodeId::LOG, &common));
    for number in 0..NODES {
        view.apply_change(&added(node_of(number).reader(), &common));
    }

    apply(&mut view, "new session", sessions, |number| {
        let filter = options.filter(number)?;
        Ok([NodeId::LOG, node_of(number).reader()].map(|holder| added(holder, &filter)))
    })?;
    println!("the view has {} routes", view.route_count());
    print_size("memory", resident_bytes()? - empty_bytes, sessions);

    apply(&mut view, "resume on another node", sample, |number| {
        let filter = options.filter(number)?;
        let from = node_of(number).reader();
        let to = node_of(number + 1).reader();
        Ok([Change::RouteMoved { from, to, filter }])
    })?;
    match_topics(&view, options, sample, None)?;

    let mut phase = Phase::start("list a page of routes");
    let (page, _) = phase.step(|| view.route_list().search(TenantId::DEFAULT, "", "", 100));
    ensure!(page.len() == 100, "the page has {} filters", page.len());
    phase.finish(1);
    let mut phase = Phase::start("search all routes");
    let (_, total) = phase.step(|| {
        view.route_list()
            .search(TenantId::DEFAULT, &options.ids.id(7), "", 100)
    });
    ensure!(total == 1, "the search found {total} filters");
    phase.finish(sessions);

    let failed = node_of(0);
    let mut phase = Phase::start("drop a node's routes");
    let node = failed.reader();
    phase.step(|| view.apply_change(&Change::RoutesDropped { node }));
    phase.finish(1);
    match_topics(&view, options, sample, Some(failed))
}

/// Applies the changes of the first `count` devices.
fn apply<const N: usize>(
    view: &mut ClusterView,
    name: &'static str,
    count: u32,
    changes_of: impl Fn(u32) -> Result<[Change; N]>,
) -> Result<()> {
    let mut phase = Phase::start(name);
    for batch in device::batches(0..count) {
        phase.progress(batch.start, count);
        let mut changes = Vec::new();
        for number in batch {
            changes.extend(changes_of(number)?);
        }
        let encoded = feed::encode_changes(&changes);
        phase.step(|| {
            for change in feed::decode_changes(&encoded)? {
                view.apply_change(&change);
            }
            view.advance(view.revision().next());
            anyhow::Ok(())
        })?;
    }
    phase.finish(count);
    Ok(())
}

/// Matches the topics of the devices that have moved, without a cache, and checks the results.
fn match_topics(
    view: &ClusterView,
    options: &Options,
    count: u32,
    failed: Option<NodeId>,
) -> Result<()> {
    let mut phase = Phase::start("match a topic");
    for number in 0..count {
        let topic = TopicName::new(format!("devices/{}/commands", options.ids.id(number)))?;
        let mut targets = 0;
        let mut reader = None;
        phase.step(|| {
            view.for_each_target(&topic, |target| {
                targets += 1;
                if let Target::LogReader(node) = target {
                    reader = Some(node);
                }
            });
        });
        let expected = Some(node_of(number + 1)).filter(|node| Some(*node) != failed);
        let is_correct = reader == expected && targets == 1 + usize::from(reader.is_some());
        ensure!(is_correct, "{topic} has the wrong targets");
    }
    phase.finish(count);
    Ok(())
}
