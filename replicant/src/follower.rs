//! Follows one core after the other.

use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use quorate_model::ids::{NodeId, Revision};
use quorate_model::protocol::feed::{
    FeedPoll, FeedRequest, FeedResponse, FeedUpdate, ResyncReason,
};
use quorate_model::state::RestoringView;
use quorate_transport::{Backoff, Service, Transport};
use tokio::time::Instant;

use crate::compass::CoreSelector;
use crate::following::{Divergence, PartialEntry, ViewReplica};
use crate::inner::{Inner, locked};

/// A core holds a question back for 300 ms at most; one that says nothing for longer than
/// this is left.
const SILENT: Duration = Duration::from_millis(750);
/// For a piece of a snapshot. Where a core was lost, many may come to the next one at once: if that
/// says nothing in time either, the others are given longer, up to this.
const PATIENT: Duration = Duration::from_secs(3);
const FIRST_RETRY: Duration = Duration::from_millis(50);
/// Short enough to try several cores within one lease.
const MAX_RETRY: Duration = Duration::from_millis(500);
/// A core whose leader does not hear of this node for so long may be cut off. There is time
/// to find another one before the lease ends.
const UNHEARD: Duration = Duration::from_millis(2_500);
/// What goes on happening is not said more often. Metrics count all of it.
const SAID_AGAIN: Duration = Duration::from_secs(60);

/// Why a core is not followed any longer.
#[derive(Debug, thiserror::Error)]
enum Parting {
    #[error("{0}")]
    Lost(String),
    #[error("{0}")]
    StartOver(ResyncReason),
    /// The view is given up already.
    #[error("{0}")]
    Misfit(Divergence),
}

/// When something was last said.
#[derive(Debug, Default)]
struct Said(Option<Instant>);

impl Said {
    fn is_due(&mut self, now: Instant) -> bool {
        let is_due = self.0.is_none_or(|last| last + SAID_AGAIN <= now);
        if is_due {
            self.0 = Some(now);
        }
        is_due
    }
}

/// Runs until this life of the node ends.
pub(crate) async fn run(inner: &Inner, transport: &Transport) {
    let node = inner.identity().node;
    let mut compass = CoreSelector::new(node);
    // How many have been lost since one answered.
    let mut lost = 0;
    let mut backoff = Backoff::new(FIRST_RETRY, MAX_RETRY);
    let (mut said_start, mut said_misfit) = (Said::default(), Said::default());
    loop {
        let cores = inner.cores();
        let Some(core) = compass.choose(&cores, Instant::now()) else {
            backoff.wait().await;
            continue;
        };
        let followed = Some((core, transport.clone()));
        inner.followed.send_replace(followed);
        let parting = follow(
            inner,
            transport,
            core,
            &mut compass,
            &mut lost,
            &mut backoff,
        )
        .await;
        match parting {
            None => {}
            Some(Parting::StartOver(why)) => {
                let is_misfit = why == ResyncReason::OtherHistory;
                if is_misfit {
                    inner.misfits.fetch_add(1, Relaxed);
                    if said_misfit.is_due(Instant::now()) {
                        tracing::error!(%core, %why, "this replicant begins anew");
                    }
                } else if said_start.is_due(Instant::now()) {
                    tracing::warn!(%core, %why, "this replicant begins with a snapshot");
                }
                inner.give_up_view(is_misfit);
                backoff.wait().await;
            }
            Some(Parting::Lost(detail)) => {
                match lost {
                    0 => tracing::info!(left = %core, detail, "follows another core"),
                    _ => tracing::debug!(left = %core, detail, "follows another core"),
                }
                lost += 1;
                compass.fail(core, Instant::now());
                backoff.wait().await;
            }
            Some(Parting::Misfit(misfit)) => {
                if said_misfit.is_due(Instant::now()) {
                    tracing::error!(
                        %core, %misfit,
                        "this replicant does not have what the core has, and begins anew"
                    );
                }
                // It may be the core that is wrong.
                compass.fail(core, Instant::now());
                backoff.wait().await;
            }
        }
    }
}

/// Returns none when there is a better core to follow.
async fn follow(
    inner: &Inner,
    transport: &Transport,
    core: NodeId,
    compass: &mut CoreSelector,
    lost: &mut u32,
    backoff: &mut Backoff,
) -> Option<Parting> {
    if inner.lacks_view()
        && let Err(parting) = begin(inner, transport, core).await
    {
        return Some(parting);
    }
    let mut patience = patience(*lost);
    let mut heard = (locked(&inner.lease).heard(), Instant::now());
    let mut partial = PartialEntry::default();
    loop {
        let question = inner.question(partial.offset())?;
        let answer = ask(transport, core, &FeedRequest::Follow(question), patience).await;
        let mut steps = match answer {
            Ok(FeedResponse::Steps(steps)) => steps,
            Ok(FeedResponse::StartOver(why)) => return Some(Parting::StartOver(why)),
            Ok(other) => return Some(Parting::Lost(format!("it answered {other:?}"))),
            Err(parting) => return Some(parting),
        };
        patience = SILENT;
        *lost = 0;
        partial.reassemble(&mut steps);
        let is_caught_up = steps.revision >= steps.end;
        if let Err(misfit) = take(inner, steps).await {
            inner.misfits.fetch_add(1, Relaxed);
            inner.give_up_view(false);
            return Some(Parting::Misfit(misfit));
        }
        let last_heard = locked(&inner.lease).heard();
        if last_heard != heard.0 {
            heard = (last_heard, Instant::now());
        } else if heard.1.elapsed() >= UNHEARD {
            return Some(Parting::Lost(String::from(
                "no leader hears of this node there",
            )));
        }
        if is_caught_up {
            backoff.reset();
        }
        // Only this core has pinned the backlog, so rebalancing waits until it is drained.
        let rebalances =
            is_caught_up && compass.choose(&inner.cores(), Instant::now()) != Some(core);
        if rebalances || inner.lacks_view() {
            return None;
        }
    }
}

/// For the first question to a core, when so many have been lost.
fn patience(lost: u32) -> Duration {
    let doubled = lost.saturating_sub(1).min(2);
    PATIENT.min(SILENT * (1 << doubled))
}

async fn take(inner: &Inner, steps: FeedUpdate) -> Result<(), Divergence> {
    inner.grow(&steps)?;
    if !steps.notices.is_empty() {
        // Before the next question says that they were heeded.
        inner.settings.heed.notices(steps.notices).await;
    }
    inner.heed(steps.revision);
    locked(&inner.lease).hear(steps.leased, steps.end, steps.revision);
    inner.hear(steps.watermark, steps.end);
    Ok(())
}

/// Gets a view to begin with.
async fn begin(inner: &Inner, transport: &Transport, core: NodeId) -> Result<(), Parting> {
    // It was for who had heeded all that came before.
    locked(&inner.lease).end();
    let mut restoring = RestoringView::default();
    let mut piece = 0;
    loop {
        let moment = locked(&inner.lease).ask(Instant::now());
        let request = FeedRequest::Snapshot { piece, moment };
        let (bytes, is_last) = match ask(transport, core, &request, PATIENT).await? {
            FeedResponse::Piece { bytes, is_last } => (bytes, is_last),
            other => return Err(Parting::Lost(format!("it answered {other:?}"))),
        };
        let taken = restoring.take(&bytes);
        taken.map_err(|error| Parting::Lost(error.to_string()))?;
        piece += 1;
        if is_last {
            break;
        }
    }
    let restored = restoring.finish(inner.settings.hash_seed);
    let restored = restored.map_err(|error| Parting::Lost(error.to_string()))?;
    let following = ViewReplica::restored(restored, inner.identity().node);
    // What the cluster told this node meanwhile is not in a snapshot: others may have its clients.
    inner.is_settled.send_replace(false);
    if !inner.begin_view(following) {
        return Err(Parting::Lost(String::from("it is behind this node")));
    }
    inner.snapshots.fetch_add(1, Relaxed);
    Ok(())
}

async fn ask(
    transport: &Transport,
    core: NodeId,
    request: &FeedRequest,
    timeout: Duration,
) -> Result<FeedResponse, Parting> {
    let call = transport.call(core, Service::Feed, request.encode().into(), timeout);
    let answer = call
        .await
        .map_err(|error| Parting::Lost(error.to_string()))?;
    FeedResponse::decode(&answer).map_err(|error| Parting::Lost(error.to_string()))
}

impl Inner {
    /// The next question, by which the leader hears of this node; none without a view.
    fn question(&self, offset: u64) -> Option<FeedPoll> {
        let (after, chain) = {
            let following = self.following();
            let following = following.as_ref()?;
            (following.revision(), following.chain())
        };
        Some(FeedPoll {
            after,
            chain,
            offset,
            heeded: self.heeded(),
            watermark: *self.watermark.borrow(),
            moment: locked(&self.lease).ask(Instant::now()),
        })
    }

    /// How far the others are.
    fn hear(&self, watermark: Revision, end: Revision) {
        self.watermark.send_if_modified(|known| {
            let is_more = watermark > *known;
            *known = watermark.max(*known);
            is_more
        });
        self.set_end(end);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nobody_waits_long_for_the_next_core() {
        let all = [0, 1, 2, 3, 4, u32::MAX].map(|lost| patience(lost).as_millis());
        assert_eq!(all, [750, 750, 1_500, 3_000, 3_000, 3_000]);
    }

    #[test]
    fn what_goes_on_is_said_once_a_minute() {
        let start = Instant::now();
        let mut said = Said::default();
        assert!(said.is_due(start));
        assert!(!said.is_due(start + SAID_AGAIN / 2));
        assert!(said.is_due(start + SAID_AGAIN));
        assert!(!said.is_due(start + SAID_AGAIN));
    }
}
