//! The connected clients that PostgreSQL has admitted, whose rows are read again in *rounds*.
//!
//! A round has the clients that were connected when it began, so new logins cannot prolong it.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::Range;
use std::sync::Arc;
use std::time::{Duration, Instant};

use parking_lot::Mutex;

use crate::backend::RowsDigest;
use crate::login::{Login, Rights};

#[derive(Default)]
pub(crate) struct Rechecks {
    state: Mutex<State>,
}

#[derive(Default)]
struct State {
    clients: BTreeMap<u64, Arc<Watched>>,
    next_id: u64,
    /// The IDs that the round has yet to visit.
    remaining: Range<u64>,
    round_started: Option<Instant>,
}

/// A login, and the rows that have admitted it.
pub(crate) struct Admitted {
    pub(crate) login: Login,
    pub(crate) rows: RowsDigest,
}

pub(crate) struct Watched {
    pub(crate) admitted: Admitted,
    pub(crate) on_change: Box<dyn Fn(Rights) + Send + Sync>,
}

/// Keeps a client in the rounds until it is dropped.
pub struct Watch {
    rechecks: Arc<Rechecks>,
    id: u64,
}

impl Rechecks {
    pub(crate) fn add(self: &Arc<Self>, watched: Watched) -> Watch {
        let mut state = self.state.lock();
        let id = state.next_id;
        state.next_id += 1;
        state.clients.insert(id, Arc::new(watched));
        Watch {
            rechecks: Arc::clone(self),
            id,
        }
    }

    /// Returns `None` between two rounds, which begin at least `interval` apart.
    pub(crate) fn next_due(&self, interval: Duration, now: Instant) -> Option<Arc<Watched>> {
        let state = &mut *self.state.lock();
        if let Some(watched) = state.advance() {
            return Some(watched);
        }
        let round_age = state.round_started.map(|at| now.duration_since(at));
        if round_age.is_some_and(|age| age < interval) {
            return None;
        }
        state.round_started = Some(now);
        state.remaining = 0..state.next_id;
        state.advance()
    }
}

impl State {
    fn advance(&mut self) -> Option<Arc<Watched>> {
        let (id, watched) = self.clients.range(self.remaining.clone()).next()?;
        self.remaining.start = id + 1;
        Some(Arc::clone(watched))
    }
}

impl Drop for Watch {
    fn drop(&mut self) {
        self.rechecks.state.lock().clients.remove(&self.id);
    }
}

impl fmt::Debug for Watch {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "Watch({})", self.id)
    }
}

/// Shows nothing, because the login has a password.
impl fmt::Debug for Admitted {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("Admitted")
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_visits_each_earlier_client_once_and_waits_for_its_interval() {
        let rechecks = Arc::new(Rechecks::default());
        let add = |number| {
            let admitted = Admitted {
                login: Login::sample(None, None),
                rows: RowsDigest(number),
            };
            rechecks.add(Watched {
                admitted,
                on_change: Box::new(|_| {}),
            })
        };
        let interval = Duration::from_secs(60);
        let next = |now| {
            let due = rechecks.next_due(interval, now);
            due.map(|watched| watched.admitted.rows.0)
        };
        let [_first, second, _third] = [1, 2, 3].map(add);
        let start = Instant::now();
        assert_eq!(next(start), Some(1));
        drop(second);
        let _fourth = add(4);
        assert_eq!([start; 2].map(next), [Some(3), None]);
        assert_eq!(
            [start + interval; 4].map(next),
            [Some(1), Some(3), Some(4), None]
        );
    }
}
