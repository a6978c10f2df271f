//! Runs each part of Quorate at the size of a very large fleet, on a small machine.
//!
//! - `device`, `meter`: the simulated clients; the cost of a phase.
//! - `routes`: one view.
//! - `state`: one core's state machine.
//! - `broker`: one broker with in-memory connections.
//! - `synthetic`: the replicants of `benches/scale-cluster`.

#![allow(clippy::print_stdout, reason = "the results go to stdout")]
#![allow(clippy::print_stderr, reason = "the progress goes to stderr")]

mod broker;
mod device;
mod meter;
mod routes;
mod state;
mod synthetic;

use clap::Parser;

/// Run one part of Quorate at the size of a very large fleet
#[derive(Debug, Parser)]
enum Cli {
    Routes(routes::Options),
    State(state::Options),
    Broker(broker::options::Options),
    Replicant(synthetic::cli::Cli),
}

fn main() -> anyhow::Result<()> {
    match Cli::parse() {
        Cli::Routes(options) => routes::run(&options),
        Cli::State(options) => state::run(&options),
        Cli::Broker(options) => broker::cli::run(options),
        Cli::Replicant(cli) => cli.run(),
    }
}
