//! The worker of a sink: one delivery engine for all kinds. Its memory does not depend on its lag.
//!
//! - `driver`: the event loop, which runs the reads, requests and checkpoints side by side.
//! - `intake`: what to read next, and what becomes of each message that is read.
//! - `attempt`, `reader`: one request to the target, and one to the object shard.
//! - `births`: the Sparkplug births that name the metrics of messages.
//! - `effort`: how workers and publishers share the time that rules take.
//! - `allowance`: the rate at which a client, or a sender, may cause work.
//! - `rate`: the `max_rate` that concurrent attempts share under `FOREACH`.
//! - `scheduler`: what to send next, and what follows from a response.
//! - `outcomes`: what the next checkpoint commits.
//! - `window`: the unsettled messages, by publisher.
//! - `ready`, `lookahead`: which of its lanes goes next, and which may overtake the scan.
//! - `concurrency`, `pacer`, `health`: how much the target can take, and whether it works.

mod allowance;
mod attempt;
mod births;
mod concurrency;
mod driver;
mod effort;
mod health;
mod intake;
mod lookahead;
mod outcomes;
mod pacer;
mod rate;
mod reader;
mod ready;
mod scheduler;
#[cfg(test)]
mod tests;
mod v3;
mod window;

pub(super) use self::births::Births;
pub(super) use self::driver::run;
pub(super) use self::effort::Turns;
pub(super) use self::reader::SinkReader;
