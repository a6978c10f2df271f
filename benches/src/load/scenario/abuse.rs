//! `abuse`: measures what each abuse of `quorate-abuse` does to a well-behaved client.

use std::fmt::Write as _;
use std::net::SocketAddr;
use std::time::Duration;

use anyhow::{Context, Result};
use clap::Args;
use clap::builder::{PossibleValue, PossibleValuesParser};
use quorate_abuse::{ABUSES, Attack, Counts, Endpoint, SILENT_CONNECTIONS};
use tokio::time::sleep;

use super::victim::{Outcome, Victim};
use crate::load::fd_limit::raise_fd_limit;
use crate::load::options::Target;
use crate::load::report::{P50, P99, Report};

const P99_TARGET_NS: u64 = 100_000_000;
const POLL_INTERVAL: Duration = Duration::from_millis(20);

/// Run abusive clients, one kind at a time, and measure the effect on a well-behaved client
///
/// The well-behaved client connects, subscribes and publishes at QoS 1, with clean and persistent
/// sessions, on --port and --publish-port. The run fails if it loses a message, is refused or is
/// disconnected. Latency is only compared with the target, a p99 of 100 ms. The abuser connects to
/// --port as client number 0, and the well-behaved client is number 1. --mqtt and --persistent are
/// ignored: the broker must support MQTT 3.1.1 and 5.0.
#[derive(Args, Debug)]
pub struct Abuse {
    /// The abuses to run [default: all]
    #[arg(value_name = "ABUSE", value_parser = abuse_parser())]
    abuses: Vec<String>,

    /// Duration of each abuse, excluding its clean-up, which is measured too
    #[arg(long, default_value_t = 10, value_parser = clap::value_parser!(u64).range(1..=3_600))]
    seconds: u64,
}

fn abuse_parser() -> PossibleValuesParser {
    let values = ABUSES.iter();
    PossibleValuesParser::new(values.map(|abuse| PossibleValue::new(abuse.name).help(abuse.help)))
}

impl Abuse {
    pub fn run(&self, target: &Target) -> Result<Report> {
        let addresses = [target.address()?, target.publish_address()?];
        let mut builder = tokio::runtime::Builder::new_current_thread();
        let runtime = builder.enable_all().build()?;
        let mut report = Report::new("abuse");
        if !target.json {
            let header = format!(
                "{:>5}{:>8}{:>8}{:>16}{:>16}{:>16}{:>8}",
                "lost", "refused", "closed", "PUBACK", "delivery", "CONNECT", "target"
            );
            report.add_text("header", "latencies: p50/p99 in ms", header);
        }
        raise_fd_limit(SILENT_CONNECTIONS)?;
        let is_selected = |name: &str| {
            self.abuses.is_empty() || self.abuses.iter().any(|selected| selected == name)
        };
        for abuse in ABUSES.iter().filter(|abuse| is_selected(abuse.name)) {
            let victim = Victim::new(endpoints(target, addresses, 1), abuse.name);
            let attack = self.attack(abuse, endpoints(target, addresses, 0));
            match runtime.block_on(victim.measure_during(attack)) {
                Ok((outcome, result)) => {
                    let (counts, problems) = result?;
                    add_outcome(&mut report, abuse.name, &outcome, counts, target.json);
                    for problem in problems {
                        report.add_problem(format!("{}: {problem}", abuse.name));
                    }
                }
                // An earlier abuse may have brought the broker down, so keep its results.
                Err(error) => {
                    report.add_problem(format!("{}: not started: {error:#}", abuse.name));
                    break;
                }
            }
        }
        Ok(report)
    }

    async fn attack(
        &self,
        abuse: &quorate_abuse::Abuse,
        endpoints: [Endpoint; 2],
    ) -> Result<(Counts, Vec<String>)> {
        let mut attack = Attack::start(abuse, endpoints).context("cannot start the abuser")?;
        sleep(Duration::from_secs(self.seconds)).await;
        attack.stop();
        while !attack.is_finished() {
            sleep(POLL_INTERVAL).await;
        }
        let counts = attack.counts();
        Ok((counts, attack.finish()))
    }
}

fn endpoints(target: &Target, addresses: [SocketAddr; 2], client: usize) -> [Endpoint; 2] {
    let expand = |template: &str| template.replace("{n}", &client.to_string());
    addresses.map(|address| Endpoint {
        address,
        source: None,
        user_name: target.user_name.as_deref().map(expand),
        password: target.password.as_deref().map(expand),
    })
}

/// Adds one line to the table, or the same figures as separate JSON fields.
fn add_outcome(report: &mut Report, name: &str, outcome: &Outcome, abuser: Counts, is_json: bool) {
    let failures = [
        ("lost", outcome.lost),
        ("refused", outcome.refused),
        ("disconnects", outcome.disconnects),
    ];
    for (kind, count) in failures.iter().filter(|(_, count)| *count > 0) {
        report.add_problem(format!("{name}: {kind}: {count}"));
    }
    let latencies = [
        ("puback", &outcome.puback),
        ("delivery", &outcome.delivery),
        ("connect", &outcome.connect),
    ];
    if is_json {
        let key = |suffix: &str| format!("{}_{suffix}", name.replace('-', "_"));
        let abuser_counts = [
            ("abuser_accepted", abuser.accepted),
            ("abuser_refused", abuser.refused),
            ("abuser_disconnects", abuser.disconnects),
        ];
        for (kind, count) in failures.into_iter().chain(abuser_counts) {
            report.add_count(&key(kind), kind, count);
        }
        for (kind, histogram) in latencies {
            report.add_percentiles(&key(kind), kind, histogram, &[P50, P99]);
        }
        return;
    }
    let [lost, refused, disconnects] = failures.map(|(_, count)| count);
    let mut line = format!("{lost:>5}{refused:>8}{disconnects:>8}");
    let mut verdict = "met";
    for (_, histogram) in latencies {
        let [p50, p99] = [P50, P99].map(|(_, per_mille)| histogram.quantile(per_mille));
        if p99 >= P99_TARGET_NS || histogram.count() == 0 {
            verdict = "MISSED";
        }
        let cell = format!("{:.1}/{:.1}", p50 as f64 / 1e6, p99 as f64 / 1e6);
        // Writing to a `String` cannot fail.
        let _ = write!(line, "{cell:>16}");
    }
    report.add_text(name, name, format!("{line}{verdict:>8}"));
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn loss_and_refusal_fail_the_run_but_latency_does_not() {
        for (lost, refused, is_success) in [(0, 0, true), (1, 0, false), (0, 1, false)] {
            let mut outcome = Outcome {
                lost,
                refused,
                ..Outcome::default()
            };
            outcome.puback.record(2 * P99_TARGET_NS);
            let mut report = Report::new("abuse");
            add_outcome(&mut report, "storm", &outcome, Counts::default(), false);
            assert_eq!(report.is_success(), is_success);
            assert!(report.to_table().contains("MISSED"));
        }
    }
}
