//! The time that goes into entries: what most cores say it is.
//!
//! A machine's clock may be days ahead. If its core led and were believed, sessions, tokens and
//! retained messages would be over too early, and nothing would bring them back.

use std::sync::Arc;
use std::time::Duration;

use futures::FutureExt;
use futures::future::{BoxFuture, join_all};
use quorate_model::ids::{NodeId, Timestamp};
use quorate_model::protocol::control::{ControlRequest, ControlResponse};
use quorate_transport::Backoff;
use tokio::sync::watch;
use tokio::time::Instant;

use crate::api::control::{ControlService, REPORT_TIMEOUT, ask};
use crate::config::millis;
use crate::state::clock::WallClock;

/// How far a clock is off by then that was right the last time is not worth a word.
const ASK_EVERY: Duration = Duration::from_secs(5);

pub(crate) struct ClusterTime {
    /// What they said, and when. From then on it goes by this machine's monotonic clock.
    agreed: watch::Sender<Option<Heard>>,
}

/// What a clock has said, and when.
type Heard = (Instant, Timestamp);

impl ClusterTime {
    /// Who forms a cluster sets its time until others can be asked. In one that has some, nothing is
    /// decided before that.
    pub(crate) fn new(first: Option<Timestamp>) -> Self {
        Self {
            agreed: watch::Sender::new(first.map(|time| (Instant::now(), time))),
        }
    }

    /// Asks the other voters again and again.
    pub(crate) async fn follow(self: Arc<Self>, control: Arc<ControlService>) {
        let mut backoff = Backoff::default();
        loop {
            let voters = control.core.metrics().voters;
            let others = voters.iter().filter(|voter| **voter != control.core.node());
            let clocks = join_all(others.map(|voter| ask_time(&control, *voter))).await;
            let now = Instant::now();
            let times = clocks.into_iter().flatten().map(|heard| at(now, heard));
            let mut times: Vec<Timestamp> = times.collect();
            times.push(control.clock.now());
            let Some(time) = common(times, voters.len()) else {
                backoff.wait().await;
                continue;
            };
            backoff.reset();
            self.agreed.send_replace(Some((now, time)));
            tokio::time::sleep(ASK_EVERY).await;
        }
    }
}

impl WallClock for ClusterTime {
    fn now(&self) -> Timestamp {
        let agreed = *self.agreed.borrow();
        // A clock that says nothing is one that is behind: the state's time goes on all the same.
        agreed.map_or_else(Timestamp::default, |heard| at(Instant::now(), heard))
    }

    fn ready(&self) -> BoxFuture<'static, ()> {
        let mut agreed = self.agreed.subscribe();
        async move {
            // An error means the end of this life.
            let _ = agreed.wait_for(Option::is_some).await;
        }
        .boxed()
    }
}

fn at(now: Instant, (since, time): Heard) -> Timestamp {
    time.plus_millis(millis(now.saturating_duration_since(since)))
}

async fn ask_time(control: &ControlService, node: NodeId) -> Option<Heard> {
    let transport = control.transport.get()?;
    match ask(transport, node, &ControlRequest::Time, REPORT_TIMEOUT).await {
        Ok(ControlResponse::Time(time)) => Some((Instant::now(), time)),
        _ => None,
    }
}

/// None if most voters say nothing, or there are none yet. As long as most clocks are right, it is
/// not ahead of all of them, whoever is silent: what ends late can still be ended.
fn common(mut times: Vec<Timestamp>, voters: usize) -> Option<Timestamp> {
    times.sort_unstable();
    if voters == 0 || times.len() * 2 <= voters {
        return None;
    }
    let (last, wrong) = (times.len() - 1, (voters - 1) / 2);
    Some(times[(last / 2).min(last - wrong)])
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_minority_of_clocks_decides_nothing() {
        for (times, voters, expected) in [
            (&[7][..], 0, None),
            (&[7], 1, Some(7)),
            (&[900], 3, None),
            (&[900, 7], 3, Some(7)),
            (&[900, 7, 8], 3, Some(8)),
            (&[1, 7, 8], 3, Some(7)),
            (&[900, 901, 7, 8, 9], 5, Some(9)),
            (&[900, 901], 5, None),
            (&[900, 901, 7], 5, Some(7)),
            (&[900, 7, 8], 4, Some(8)),
        ] {
            let clocks = times.iter().copied().map(Timestamp::new).collect();
            assert_eq!(
                common(clocks, voters),
                expected.map(Timestamp::new),
                "{times:?}"
            );
        }
    }
}
