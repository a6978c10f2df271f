//! Runs one broker with millions of connections; see `quorate-scale-broker --help`.

use clap::Parser;
use quorate_benches::scale_broker::cli;
use quorate_benches::scale_broker::options::Options;

fn main() -> anyhow::Result<()> {
    cli::run(Options::parse())
}
