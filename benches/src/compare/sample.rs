//! Runs the load generator against a freshly started broker to produce one `Sample`. A run is
//! retried if the hypervisor stole too much CPU time, but a run that reported a problem is never
//! discarded.

use std::path::PathBuf;
use std::process::{Command, Stdio};
use std::time::{Duration, Instant};

use anyhow::{Result, bail};
use serde_json::{Value, json};

use super::broker::Broker;
use super::broker_process::BrokerProcess;
use super::pinning::spawn_pinned;
use super::scenario::Scenario;
use super::steal_time::CpuTime;

/// A run with more CPU steal than this is retried, because it measures the host rather than the
/// broker: at 50 % steal, the cost per message was up to three times higher.
const MAX_STEAL_FRACTION: f64 = 0.05;

/// The result of one run of the load generator.
#[derive(Clone, Debug)]
pub(super) struct Sample {
    /// The JSON object printed by `quorate-bench --json`.
    report: Value,
    /// Fraction of the broker's and the generator's CPU time that the hypervisor stole.
    pub(super) steal_fraction: f64,
    /// Number of additional runs made because of CPU steal.
    pub(super) retries: usize,
}

impl Sample {
    pub(super) const fn new(report: Value, steal_fraction: f64) -> Self {
        Self {
            report,
            steal_fraction,
            retries: 0,
        }
    }

    pub(super) fn metric(&self, key: &str) -> Option<f64> {
        self.report.get(key)?.as_f64()
    }

    /// What went wrong in the run, such as lost messages. Empty if the run succeeded.
    pub(super) fn problems(&self) -> Vec<String> {
        let problems = self.report.get("problems").and_then(Value::as_array);
        let messages = problems.into_iter().flatten().filter_map(Value::as_str);
        messages.map(str::to_owned).collect()
    }

    pub(super) fn to_json(&self) -> Value {
        let mut report = self.report.clone();
        if let Some(fields) = report.as_object_mut() {
            fields.insert("stolen".to_owned(), json!(self.steal_fraction));
            fields.insert("repeated".to_owned(), json!(self.retries));
        }
        report
    }

    /// Calls `run` until the CPU steal is acceptable or the retries are used up, and returns the
    /// sample with the least steal. A sample that reports a problem is returned at once.
    pub(super) fn best_of_retries(max_retries: usize, mut run: impl FnMut() -> Self) -> Self {
        let mut best = run();
        for retries in 1..=max_retries {
            if best.steal_fraction <= MAX_STEAL_FRACTION || !best.problems().is_empty() {
                break;
            }
            let next = run();
            if next.steal_fraction < best.steal_fraction || !next.problems().is_empty() {
                best = next;
            }
            best.retries = retries;
        }
        best
    }
}

/// How to run the load generator.
#[derive(Clone, Debug)]
pub(super) struct Runner {
    pub(super) generator: PathBuf,
    /// The CPUs of a single-node broker and of the generator. Runs on a cluster are not pinned.
    pub(super) cpus: [usize; 2],
    /// For the scenarios that do not set their own duration.
    pub(super) seconds: f64,
    pub(super) timeout: Duration,
}

impl Runner {
    /// Runs `scenario` against a newly started broker. A failure yields a sample with a problem.
    pub(super) fn run(&self, broker: &Broker, scenario: &Scenario) -> Sample {
        let sample = self.try_run(broker, scenario);
        sample.unwrap_or_else(|error| {
            Sample::new(failure_report(format!("{error:#}").as_bytes()), 0.0)
        })
    }

    fn try_run(&self, broker: &Broker, scenario: &Scenario) -> Result<Sample> {
        let [broker_cpu, generator_cpu] =
            self.cpus.map(|cpu| (!broker.is_cluster()).then_some(cpu));
        let process = BrokerProcess::start(broker, broker_cpu)?;
        let [port, publish_port] = broker.client_ports(process.first_port, scenario.is_version_5());
        let mut command = Command::new(&self.generator);
        command
            .args(&scenario.arguments)
            .args(
                scenario
                    .needs_duration()
                    .then(|| format!("--seconds={}", self.seconds)),
            )
            .args(["--json", "--host", "127.0.0.1"])
            .args([
                format!("--port={port}"),
                format!("--publish-port={publish_port}"),
            ])
            .args(
                process
                    .pids(broker)
                    .iter()
                    .map(|pid| format!("--broker-pid={pid}")),
            )
            .stdin(Stdio::null())
            .stdout(Stdio::piped())
            .stderr(Stdio::piped());
        let start = Instant::now();
        let cpu_before = CpuTime::for_cpus(self.cpus)?;
        let mut child = spawn_pinned(&mut command, generator_cpu)?;
        // The output fits into the pipes, so it can be read afterwards.
        while child.try_wait()?.is_none() {
            if start.elapsed() > self.timeout {
                child.kill()?;
                child.wait()?;
                bail!("not finished after {} s", self.timeout.as_secs());
            }
            std::thread::sleep(Duration::from_millis(50));
        }
        let output = child.wait_with_output()?;
        let steal_fraction = CpuTime::for_cpus(self.cpus)?.steal_fraction_since(cpu_before);
        let report = serde_json::from_slice(&output.stdout);
        let report = report.unwrap_or_else(|_| failure_report(&output.stderr));
        Ok(Sample::new(report, steal_fraction))
    }
}

/// Builds the report for a run that printed none, from the first non-empty line of its stderr.
fn failure_report(stderr: &[u8]) -> Value {
    let stderr = String::from_utf8_lossy(stderr);
    let reason = stderr.lines().find(|line| !line.trim().is_empty());
    json!({ "problems": [format!("the run failed: {}", reason.unwrap_or("no error message"))] })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn failure_report_uses_first_stderr_line() {
        let report = failure_report(b"\nError: refused\n\nStack backtrace:\n");
        let sample = Sample::new(report, 0.0);
        assert_eq!(sample.problems(), ["the run failed: Error: refused"]);
        assert_eq!(sample.metric("seconds"), None);
    }

    #[test]
    fn reads_metrics_and_problems() {
        let sample = Sample::new(json!({ "a": 1.5, "b": null, "problems": ["x"] }), 0.0);
        assert_eq!(sample.metric("a"), Some(1.5));
        assert_eq!((sample.metric("b"), sample.metric("c")), (None, None));
        assert_eq!(sample.problems(), ["x"]);
    }

    /// Simulates one run per given steal fraction and asserts that all were made. Returns the steal
    /// fraction and retry count of the selected sample.
    fn select_sample(max_retries: usize, steal_fractions: &[f64]) -> (f64, usize) {
        let mut remaining = steal_fractions.iter();
        let sample = Sample::best_of_retries(max_retries, || {
            let steal_fraction = remaining.next().expect("more runs than expected");
            Sample::new(json!({}), *steal_fraction)
        });
        assert_eq!(remaining.next(), None, "fewer runs than expected");
        (sample.steal_fraction, sample.retries)
    }

    #[test]
    fn run_with_high_steal_is_retried() {
        assert_eq!(select_sample(2, &[0.05]), (0.05, 0));
        assert_eq!(select_sample(2, &[0.5, 0.01]), (0.01, 1));
        assert_eq!(select_sample(2, &[0.5, 0.1, 0.3]), (0.1, 2));
        assert_eq!(select_sample(0, &[0.5]), (0.5, 0));
    }

    #[test]
    fn run_with_problem_is_never_discarded() {
        let good = Sample::new(json!({}), 0.3);
        let faulty = Sample::new(json!({ "problems": ["lost: 1"] }), 0.5);
        for (runs, retries) in [(vec![&faulty], 0), (vec![&good, &faulty], 1)] {
            let mut runs = runs.into_iter().cloned();
            let sample =
                Sample::best_of_retries(2, || runs.next().expect("more runs than expected"));
            assert_eq!((sample.problems().len(), sample.retries), (1, retries));
        }
    }
}
