//! A rate-limited terminal progress bar for the load generator.

use std::time::{Duration, Instant};

use indicatif::{ProgressBar, ProgressStyle};

const REDRAW_INTERVAL: Duration = Duration::from_millis(200);
const BAR_TEMPLATE: &str = "[{bar:30}] {elapsed} {msg}";

/// What a full bar stands for: an elapsed time or a number of completed items.
#[derive(Clone, Copy, Debug)]
pub enum Goal {
    Time(Duration),
    Count(u64),
}

/// A progress bar with a status message. Hidden when stderr is not a terminal.
#[derive(Debug)]
pub struct Progress {
    goal: Goal,
    bar: ProgressBar,
    started: Instant,
    last_drawn: Instant,
}

impl Progress {
    pub fn new(goal: Goal) -> Self {
        let bar = ProgressBar::new(match goal {
            Goal::Time(duration) => duration.as_millis() as u64,
            Goal::Count(count) => count,
        });
        if let Ok(style) = ProgressStyle::with_template(BAR_TEMPLATE) {
            bar.set_style(style);
        }
        let now = Instant::now();
        Self {
            goal,
            bar,
            started: now,
            last_drawn: now,
        }
    }

    /// Redraws the bar at most once per `REDRAW_INTERVAL`, and only then calls `message`. `done` is
    /// ignored if the goal is a time.
    pub fn update(&mut self, done: u64, message: impl FnOnce() -> String) {
        if self.last_drawn.elapsed() < REDRAW_INTERVAL {
            return;
        }
        self.last_drawn = Instant::now();
        self.bar.set_position(match self.goal {
            Goal::Time(_) => self.started.elapsed().as_millis() as u64,
            Goal::Count(_) => done,
        });
        self.bar.set_message(message());
        self.bar.tick();
    }
}

impl Drop for Progress {
    fn drop(&mut self) {
        self.bar.finish_and_clear();
    }
}
