//! The leader's part in shared subscriptions: it deals the messages of a shard to the nodes that have
//! members, and sees that the cluster knows how far each group is.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use quorate_model::ids::{NodeId, Offset, Origin};
use quorate_model::message_log::{
    Assignment, GroupFetchRequest, LogRequest, LogResponse, MessageBatch,
};
use quorate_model::mutant::Mutant;
use quorate_model::protocol::feed::FeedRefusal;
use quorate_model::session::client_id::ClientId;
use quorate_model::state::command::Command;
use quorate_model::topic::filter::TopicFilter;
use quorate_transport::Service;
use tokio::time::Instant;

use crate::api::control::ControlService;
use crate::message_log::server::{HOLD, SEARCH, unreadable};
use crate::message_log::{DeliveryStateHandle, GroupDeliveryState, Shard};

/// How long another core may take: it holds a question back when there is no news.
const RELAY: Duration = Duration::from_millis(800);
/// How long the leader may take to find a majority.
const CONFIRM: Duration = Duration::from_millis(500);
/// As long as it does not deal, it is looked so often whether it may.
const LOOK: Duration = Duration::from_millis(50);
/// Each message wakes all groups that wait, and most find nothing. With many groups, each looks less
/// often: so long after the last time, for each group that there is.
const GLANCE: Duration = Duration::from_micros(50);
/// Timers know no less.
const LEAST_PAUSE: Duration = Duration::from_millis(1);
const MOST_PAUSE: Duration = Duration::from_millis(20);
const NOTE: Duration = Duration::from_millis(300);
const COMMIT_TIMEOUT: Duration = Duration::from_secs(3);
/// Their names. The others wait for the next time.
const NOTED_BYTES: usize = 1 << 20;

/// What there is for the members that a group has at a node. `is_passed_on` if another core could not
/// say.
pub(crate) async fn take(
    control: &ControlService,
    shard: &Shard,
    take: GroupFetchRequest,
    is_passed_on: bool,
) -> Result<LogResponse, FeedRefusal> {
    if let Some(term) = shard.replica.led_term() {
        confirm(shard).await?;
        return deal(control, shard, term, &take)
            .await
            .map(LogResponse::Dealt);
    }
    let nobody = || undecided("no core is known to lead the shard");
    let leader = shard.replica.group().leader().filter(|_| !is_passed_on);
    let (leader, transport) = leader.zip(control.transport.get()).ok_or_else(nobody)?;
    let request = LogRequest::Take(take).encode();
    let answer = transport.call(leader, Service::Log, request.into(), RELAY);
    let answer = tokio::select! {
        biased;
        answer = answer => answer.map_err(undecided)?,
        () = shard.replica.group().another_leads(leader) => return Err(nobody()),
    };
    LogResponse::decode(&answer).map_err(undecided)
}

/// It may have been voted out, or know less than nodes have got from the leader before.
async fn confirm(shard: &Shard) -> Result<(), FeedRefusal> {
    let confirmed = tokio::time::timeout(CONFIRM, shard.replica.confirm_lead());
    match confirmed.await {
        Ok(Ok(())) => Ok(()),
        _ => Err(undecided("this core may not lead the shard")),
    }
}

async fn deal(
    control: &ControlService,
    shard: &Shard,
    term: u64,
    take: &GroupFetchRequest,
) -> Result<Assignment, FeedRefusal> {
    let until = Instant::now() + HOLD;
    let (mut written, mut known) = (shard.replica.watch_applied(), control.core.watch_applied());
    let is_known = known.wait_for(|applied| *applied > take.wish.known.get());
    let is_known = tokio::time::timeout_at(until, is_known);
    if !matches!(is_known.await, Ok(Ok(_))) {
        return Err(undecided("this core does not know yet what the node knows"));
    }
    let deck = deck(control, shard, term, &take.wish.group).await?;
    {
        let mut deck = deck.lock().await;
        if !deck.is_latest(take) {
            return Err(overtaken());
        }
        if deck.hear(take, shard.end()) {
            shard.dealer.has_back.notify_waiters();
        }
        if take.wish.dealer == term {
            deck.note_heard(take.by.node);
        }
    }
    loop {
        written.borrow_and_update();
        known.borrow_and_update();
        let has_back = shard.dealer.has_back.notified();
        let mut deck = deck.lock().await;
        if !deck.is_latest(take) {
            return Err(overtaken());
        }
        let may_deal = take.wish.dealer == term && take.wish.room > 0;
        let may_have = || members_of(control, &take.wish.group);
        let from = match may_deal && deck.is_open(shard.end(), may_have) {
            true => deck.scan_start(take),
            false => None,
        };
        let is_again = from.is_some_and(|from| deck.is_again(from));
        let portion = match from {
            Some(from) => pick(control, shard, &mut deck, from, take).await?,
            None => MessageBatch::default(),
        };
        if !may_deal || !portion.is_empty() || Instant::now() >= until {
            return Ok(Assignment {
                dealer: term,
                noted: deck.noted,
                is_again,
                portion,
            });
        }
        drop(deck);
        if from.is_some_and(|(from, _)| portion.next > from) {
            // There may be much that is not for the group.
            tokio::task::yield_now().await;
            continue;
        }
        let pause = MOST_PAUSE.min(GLANCE * shard.dealer.groups());
        if from.is_some() && pause >= LEAST_PAUSE {
            tokio::time::sleep_until(until.min(Instant::now() + pause)).await;
        }
        // Others may have said meanwhile what they have.
        let look = until.min(Instant::now() + LOOK);
        tokio::select! {
            biased;
            () = tokio::time::sleep_until(if from.is_some() { until } else { look }) => {}
            () = has_back => {}
            Ok(()) = written.changed() => {}
            Ok(()) = known.changed() => {}
        }
    }
}

async fn deck(
    control: &ControlService,
    shard: &Shard,
    term: u64,
    group: &TopicFilter,
) -> Result<DeliveryStateHandle, FeedRefusal> {
    lead(control, shard, term).await?;
    let stand = control
        .core
        .read_stale(|state| state.group(group, shard.number));
    let stand = stand.value.ok_or_else(|| FeedRefusal::NotAllowed {
        detail: String::from("the log has no messages for that group"),
    })?;
    let deck = shard.dealer.deck(term, group, &stand);
    deck.ok_or_else(|| undecided("this core has led"))
}

/// Begins a term, in which nodes have some time to say what they have. What the last leader has noted is
/// known then.
async fn lead(control: &ControlService, shard: &Shard, term: u64) -> Result<(), FeedRefusal> {
    if !shard.dealer.leads(term) {
        confirm(shard).await?;
        let known = control.core.read_within(CONFIRM, |_| ()).await;
        shard.dealer.lead(term, known.map_err(undecided)?.revision);
    }
    Ok(())
}

/// The nodes that have subscribers in the group.
fn members_of(control: &ControlService, group: &TopicFilter) -> Vec<NodeId> {
    let members = control.core.read_stale(|state| {
        let view = state.view();
        let nodes = view.members().filter(|member| member.is_up());
        let nodes = nodes.map(|member| member.id);
        nodes.filter(|node| view.has_route(*node, group)).collect()
    });
    members.value
}

async fn pick(
    control: &ControlService,
    shard: &Shard,
    deck: &mut GroupDeliveryState,
    (from, is_back): (Offset, bool),
    take: &GroupFetchRequest,
) -> Result<MessageBatch, FeedRefusal> {
    let known = control.core.read_stale(|_| ()).revision;
    let found = shard.search(from, known, deck.wanted(), Instant::now() + SEARCH);
    let found = found.await.map_err(unreadable)?;
    let dealt = deck.deal(&found, is_back, take);
    if control.core.planted().is(Mutant::LentForGood) {
        deck.let_go();
    }
    Ok(dealt)
}

/// Runs as long as the life does.
pub(crate) async fn run(control: Arc<ControlService>, shard: Shard) {
    loop {
        tokio::time::sleep(NOTE).await;
        let Some(term) = shard.replica.led_term() else {
            continue;
        };
        if lead(&control, &shard, term).await.is_err() {
            continue;
        }
        let decks = shard.dealer.decks();
        if decks.is_empty() {
            continue;
        }
        let live = control.core.read_stale(|state| {
            let members = state.view().members().filter(|member| member.is_up());
            let lives = members.map(|member| Origin {
                node: member.id,
                incarnation: member.incarnation,
            });
            lives.collect::<BTreeSet<Origin>>()
        });
        let mut passed: Vec<(ClientId, Offset)> = Vec::new();
        let (mut noted, mut bytes) = (Vec::new(), 0);
        for (group, deck) in decks {
            let is_kept = control
                .core
                .read_stale(|state| state.group(&group, shard.number).is_some());
            if !is_kept.value {
                shard.dealer.forget(&group);
                continue;
            }
            let mut locked = deck.lock().await;
            if locked.lose(|life| !live.value.contains(&life)) {
                shard.dealer.has_back.notify_waiters();
            }
            if bytes < NOTED_BYTES
                && let Some(end) = locked.news()
            {
                bytes += group.as_str().len();
                passed.push((ClientId::of_group(&group), end));
                drop(locked);
                noted.push((deck, end));
            }
        }
        if passed.is_empty() {
            continue;
        }
        let command = Command::PassOver {
            shard: shard.number,
            sessions: passed,
            is_loss: false,
        };
        match control.core.propose_within(command, COMMIT_TIMEOUT).await {
            Ok(_) => {
                for (deck, end) in noted {
                    deck.lock().await.noted = end;
                }
            }
            Err(error) => {
                for (deck, _) in noted {
                    deck.lock().await.note_again();
                }
                tracing::debug!(shard = shard.number, %error, "how far groups are is noted later");
            }
        }
    }
}

fn overtaken() -> FeedRefusal {
    undecided("the node has asked again since")
}

fn undecided(detail: impl ToString) -> FeedRefusal {
    FeedRefusal::Undecided {
        detail: detail.to_string(),
    }
}
