//! `quorate cluster status --watch`: polls the status until Ctrl-C. It redraws the screen on a
//! terminal; otherwise, or with `--json`, it prints the status whenever it changes.

use std::time::Duration;

use quorate_admin::api::{ClusterStatus, Problem};
use quorate_admin::{AdminClient, ClientError};
use tokio::time::sleep;

use super::status::{print, render, stale_warning};
use crate::process::interrupted;
use crate::terminal::{Failure, Output, Tone, one_line};

const REFRESH_INTERVAL: Duration = Duration::from_secs(1);

const CLEAR_SCREEN: &str = "\u{1b}[2J";
const CURSOR_HOME: &str = "\u{1b}[H";
const CLEAR_REST_OF_LINE: &str = "\u{1b}[K";
const CLEAR_REST_OF_SCREEN: &str = "\u{1b}[J";

pub(super) async fn run(client: &AdminClient, json: bool, output: &Output) -> Result<(), Failure> {
    tokio::select! {
        result = refresh_loop(client, json, output) => result,
        () = interrupted() => Ok(()),
    }
}

async fn refresh_loop(client: &AdminClient, json: bool, output: &Output) -> Result<(), Failure> {
    // Fail at once if the first request fails. Later errors are only displayed, so that the user
    // can watch the node come back.
    let mut latest = Ok(client.status().await?);
    if output.stdout_is_terminal && !json {
        output.text(CLEAR_SCREEN)?;
        loop {
            output.text(&render_frame(&latest, output))?;
            sleep(REFRESH_INTERVAL).await;
            latest = client.status().await;
        }
    }
    let mut last_printed = None;
    loop {
        // Unlike `ClientError`, `Problem` can be compared, so a repeated error is printed once.
        let current = latest.map_err(Problem::from);
        if last_printed.as_ref() != Some(&current) {
            match &current {
                Ok(status) => {
                    if !json && last_printed.is_some() {
                        output.text("\n")?;
                    }
                    print(status, json, output)?;
                }
                Err(problem) => output.problem(problem),
            }
            last_printed = Some(current);
        }
        sleep(REFRESH_INTERVAL).await;
        latest = client.status().await;
    }
}

/// Renders a frame that overwrites the previous one in place, which avoids flicker.
fn render_frame(latest: &Result<ClusterStatus, ClientError>, output: &Output) -> String {
    let palette = output.palette;
    let mut text = match latest {
        Ok(status) => render(status, palette),
        Err(error) => format!(
            "{} {}\n",
            palette.paint(Tone::Bad, "error:"),
            one_line(&error.to_string())
        ),
    };
    if let Some(warning) = latest.as_ref().ok().and_then(stale_warning) {
        let label = palette.paint(Tone::Warning, "warning:");
        text.push_str(&format!("{label} {warning}\n"));
    }
    let text = text.replace('\n', &format!("{CLEAR_REST_OF_LINE}\n"));
    format!("{CURSOR_HOME}{text}{CLEAR_REST_OF_SCREEN}")
}
