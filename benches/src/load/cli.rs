//! Command line of `quorate-bench`: one subcommand per load scenario.

use std::io::Write;
use std::process::ExitCode;

use anyhow::Result;
use clap::{Parser, Subcommand};

use super::options::Target;
use super::report::Report;
use super::scenario::abuse::Abuse;
use super::scenario::backlog::Backlog;
use super::scenario::connect::Connect;
use super::scenario::devices::Devices;
use super::scenario::fleet::Fleet;
use super::scenario::idle::Idle;
use super::scenario::latency::Latency;
use super::scenario::login::Login;
use super::scenario::million_filters::MillionFilters;
use super::scenario::offline_sessions::OfflineSessions;
use super::scenario::open_suite::OpenSuite;
use super::scenario::reconnect::Reconnect;
use super::scenario::replay::Replay;
use super::scenario::subscribe::Subscribe;
use super::scenario::takeover::Takeover;
use super::scenario::throughput::{FanIn, FanOut, Pairs, Shared};
use super::scenario::visibility::Visibility;

/// Generate load on an MQTT broker and report its performance
///
/// Each message carries its publisher, a sequence number and the send time, so subscribers detect
/// loss, duplicates and reordering. All scenarios except `fleet` run on one thread. Exits with
/// status 1 if the broker lost, duplicated or reordered messages, closed a connection or refused a
/// request.
#[derive(Debug, Parser)]
#[command(name = "quorate-bench", version)]
pub struct Cli {
    #[command(flatten)]
    target: Target,
    #[command(subcommand)]
    scenario: Scenario,
}

#[derive(Debug, Subcommand)]
enum Scenario {
    FanIn(FanIn),
    FanOut(FanOut),
    Pairs(Pairs),
    Shared(Shared),
    Latency(Latency),
    Devices(Devices),
    OpenSuite(OpenSuite),
    Fleet(Fleet),
    Idle(Idle),
    Connect(Connect),
    Login(Login),
    Reconnect(Reconnect),
    Subscribe(Subscribe),
    Million(MillionFilters),
    Abuse(Abuse),
    #[command(alias = "visible")]
    Visibility(Visibility),
    #[command(alias = "take-over")]
    Takeover(Takeover),
    #[command(alias = "absent")]
    OfflineSessions(OfflineSessions),
    #[command(alias = "behind")]
    Backlog(Backlog),
    Replay(Replay),
}

impl Cli {
    /// Runs the scenario and prints its report.
    pub fn run(&self) -> Result<ExitCode> {
        let report = self.run_scenario()?;
        let text = if self.target.json {
            report.to_json() + "\n"
        } else {
            report.to_table()
        };
        std::io::stdout().lock().write_all(text.as_bytes())?;
        Ok(if report.is_success() {
            ExitCode::SUCCESS
        } else {
            ExitCode::FAILURE
        })
    }

    fn run_scenario(&self) -> Result<Report> {
        let target = &self.target;
        match &self.scenario {
            Scenario::FanIn(scenario) => scenario.run(target),
            Scenario::FanOut(scenario) => scenario.run(target),
            Scenario::Pairs(scenario) => scenario.run(target),
            Scenario::Shared(scenario) => scenario.run(target),
            Scenario::Latency(scenario) => scenario.run(target),
            Scenario::Devices(scenario) => scenario.run(target),
            Scenario::OpenSuite(scenario) => scenario.run(target),
            Scenario::Fleet(scenario) => scenario.run(target),
            Scenario::Reconnect(scenario) => scenario.run(target),
            Scenario::Million(scenario) => scenario.run(target),
            Scenario::Abuse(scenario) => scenario.run(target),
            Scenario::Idle(scenario) => scenario.run(target),
            Scenario::Connect(scenario) => scenario.run(target),
            Scenario::Login(scenario) => scenario.run(target),
            Scenario::Subscribe(scenario) => scenario.run(target),
            Scenario::Visibility(scenario) => scenario.run(target),
            Scenario::Takeover(scenario) => scenario.run(target),
            Scenario::OfflineSessions(scenario) => scenario.run(target),
            Scenario::Backlog(scenario) => scenario.run(target),
            Scenario::Replay(scenario) => scenario.run(target),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scenario_options_do_not_conflict_with_global_options() {
        for line in [
            "devices --persistent --publish-port 1884 --rate 0.5",
            "open-suite fan-in --size large --seconds 3",
            "fleet --ports 1883,1884 --kill 7@10 --kill 8@20.5 --no-create --worker 1",
            "fleet --ports 1883,1884 --first-port 1884 --publish-port 1885 --in-turn",
            "fleet --filters shared --topics 50 --topic-bytes 100 --denied-topic 0",
            "login --flood 500 --until-stdin-closes",
        ] {
            let arguments = ["quorate-bench"].into_iter().chain(line.split(' '));
            Cli::try_parse_from(arguments).unwrap();
        }
    }
}
