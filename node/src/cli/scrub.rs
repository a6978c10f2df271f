//! `quorate cluster scrub` and `quorate cluster discard-lost`.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use clap::Args;
use quorate_admin::api::{
    Code, CoreScrub, DiscardLostRequest, EntryId, LostMessages, MAX_DISCARDED_ENTRIES, Problem,
    ScrubReport,
};
use quorate_admin::{AdminClient, ClientError};
use tokio::time::{Instant, sleep};

use super::prompt::{Consent, ask};
use crate::terminal::{Cell, Failure, Output, Table, ignore_closed, one_line};

const POLL_INTERVAL: Duration = Duration::from_millis(500);
const PROGRESS_INTERVAL: Duration = Duration::from_secs(10);

#[derive(Debug, Args)]
pub(super) struct ScrubArgs {
    /// Verify all data now, and fail unless every core is intact afterwards
    #[arg(long)]
    now: bool,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

pub(super) async fn scrub(
    client: &AdminClient,
    args: ScrubArgs,
    output: &Output,
) -> Result<(), Failure> {
    let mut before = None;
    if args.now {
        let started = client.start_scrub().await?;
        await_pass(client, &started, output).await?;
        before = Some(started);
    }
    let report = client.scrub_report().await?;
    if args.json {
        ignore_closed(output.json(&report))?;
    } else {
        ignore_closed(print_report(&report, output))?;
    }
    let is_damaged = report.cores.iter().any(|core| damage_count(core) > 0);
    let hint = "`quorate cluster alarms` names the damage, and what to do about it";
    if args.now && is_damaged {
        let problem = Problem::new(Code::Unavailable, "some damage has not been repaired");
        return Err(problem.with_hint(hint).into());
    }
    if before.is_some_and(|before| !are_all_verified(&before, &report)) {
        return Err(Problem::new(Code::Unavailable, "not all cores were verified").into());
    }
    if is_damaged {
        output.hint(hint);
    }
    Ok(())
}

fn print_report(report: &ScrubReport, output: &Output) -> Result<(), Failure> {
    let table = Table::new(&report.cores)
        .left("CORE", |core| &core.node)
        .left(
            "STATE",
            |core| if core.is_running { "verifying" } else { "idle" },
        )
        .left("LAST VERIFIED", |core| {
            Cell::optional(core.completed_at.as_deref())
        })
        .right("REPAIRED", |core| core.repairs)
        .right("DAMAGED", damage_count);
    output.list(false, &report.cores, &table, "no core has responded")?;
    for name in &report.unreachable {
        output.warning(&format!("{name} did not respond"));
    }
    Ok(())
}

fn damage_count(core: &CoreScrub) -> u64 {
    let entries: usize = core
        .unrepaired
        .iter()
        .map(|found| found.entries.len())
        .sum();
    (entries + core.damaged_files.len()) as u64
}

/// Whether `core` has completed a pass that began after its report `old`.
fn has_new_pass(old: &CoreScrub, core: &CoreScrub) -> bool {
    core.completed_passes > old.completed_passes + u64::from(old.is_running)
}

/// A core that responds now may have missed the start, or the last poll of `await_pass`.
fn are_all_verified(before: &ScrubReport, report: &ScrubReport) -> bool {
    let is_verified = |core: &CoreScrub| {
        let old = before.cores.iter().find(|old| old.node == core.node);
        old.is_some_and(|old| has_new_pass(old, core))
    };
    report.unreachable.is_empty() && report.cores.iter().all(is_verified)
}

/// Waits until each core that responds has completed a pass that began after `before`.
async fn await_pass(
    client: &AdminClient,
    before: &ScrubReport,
    output: &Output,
) -> Result<(), Failure> {
    let mut next_progress = Instant::now() + PROGRESS_INTERVAL;
    let mut previously_idle = Vec::new();
    loop {
        sleep(POLL_INTERVAL).await;
        let mut progress = Vec::new();
        let mut idle = Vec::new();
        for core in client.scrub_report().await?.cores {
            let Some(old) = before.cores.iter().find(|old| old.node == core.node) else {
                continue;
            };
            if has_new_pass(old, &core) {
                continue;
            }
            if core.is_running {
                let megabytes = core.verified_bytes.saturating_sub(old.verified_bytes) / 1_000_000;
                progress.push(format!("{megabytes} MB on {}", core.node));
            } else {
                idle.push(core.node);
            }
        }
        if progress.is_empty() && idle.is_empty() {
            return Ok(());
        }
        // A core is also idle for a moment between two passes.
        if progress.is_empty() && idle == previously_idle {
            let error = format!("the verification did not complete on {}", idle.join(", "));
            let problem = Problem::new(Code::TryAgain, error);
            return Err(problem.with_hint("the core's log has the cause").into());
        }
        previously_idle = idle;
        if !progress.is_empty() && Instant::now() >= next_progress {
            next_progress += PROGRESS_INTERVAL;
            output.note(&format!("verified so far: {}", progress.join(", ")));
        }
    }
}

pub(super) async fn discard_lost(
    client: &AdminClient,
    consent: Consent,
    output: &Output,
) -> Result<(), Failure> {
    // A compaction cannot pass an entry that has not been confirmed, and may come across new ones.
    let mut confirmed = BTreeSet::new();
    let mut requests = Vec::new();
    let mut next_progress = Instant::now() + PROGRESS_INTERVAL;
    loop {
        let report = client.scrub_report().await?;
        let damaged = damaged_entries(&report);
        if damaged.is_empty() {
            warn_of_unverified(&report, output);
            return output.line("no damaged entries are left");
        }
        let mut unconfirmed = Vec::new();
        for (&shard, entries) in &damaged {
            let entries = entries.iter().copied();
            let entries: Vec<EntryId> = entries
                .filter(|id| confirmed.insert((shard, *id)))
                .collect();
            for entries in entries.chunks(MAX_DISCARDED_ENTRIES).map(<[_]>::to_vec) {
                let request = DiscardLostRequest { shard, entries };
                match client.discard_lost(&request).await {
                    Err(ClientError::Problem(refusal)) if refusal.discards.is_some() => {
                        output.warning(&one_line(&refusal.error));
                        unconfirmed.push(request);
                    }
                    // No consumer needs the messages of these entries.
                    result => {
                        print_discard(&result?, output)?;
                        requests.push(request);
                    }
                }
            }
        }
        // One answer covers all shards, so that "no" leaves each as it is.
        if !unconfirmed.is_empty() && !consent.yes {
            ask("Proceed?")?;
        }
        for request in unconfirmed {
            print_discard(&client.forced().discard_lost(&request).await?, output)?;
            requests.push(request);
        }
        sleep(POLL_INTERVAL).await;
        if Instant::now() >= next_progress {
            next_progress = Instant::now() + 6 * PROGRESS_INTERVAL;
            output.note("copying the older messages, so that the damaged entries can be removed");
            // A shard's new leader knows nothing of the request.
            for request in requests
                .iter()
                .filter(|request| damaged.contains_key(&request.shard))
            {
                if let Err(error) = client.forced().discard_lost(request).await {
                    output.warning(&one_line(&error.to_string()));
                }
            }
        }
    }
}

fn print_discard(lost: &LostMessages, output: &Output) -> Result<(), Failure> {
    let line = format!("discarding {}", one_line(&lost.description));
    ignore_closed(output.line(&line))
}

/// A core knows of damage only once it has come across it since its start.
fn warn_of_unverified(report: &ScrubReport, output: &Output) {
    for name in &report.unreachable {
        output.warning(&format!("{name} did not respond"));
    }
    let unverified = report
        .cores
        .iter()
        .filter(|core| core.completed_passes == 0);
    let names: Vec<&str> = unverified.map(|core| core.node.as_str()).collect();
    if !names.is_empty() {
        let names = names.join(", ");
        output.warning(&format!("not all data has been verified yet on {names}"));
        output.hint("run `quorate cluster scrub --now`, and then this command again");
    }
}

fn damaged_entries(report: &ScrubReport) -> BTreeMap<u8, BTreeSet<EntryId>> {
    let mut by_shard = BTreeMap::<u8, BTreeSet<EntryId>>::new();
    for found in report.cores.iter().flat_map(|core| &core.unrepaired) {
        let entries = by_shard.entry(found.shard).or_default();
        entries.extend(&found.entries);
    }
    by_shard
}
