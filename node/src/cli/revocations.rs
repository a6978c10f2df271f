//! `quorate user revoke`, `reinstate` and `revocations`.

use clap::Args;
use quorate_admin::AdminClient;
use quorate_admin::api::{Purged, ReinstateRequest, RevokeRequest};
use quorate_model::access::UserName;

use super::access::{count, note_held_back, note_unconfirmed};
use super::page::PageArgs;
use super::progress::{APPLYING, with_spinner};
use super::prompt::Consent;
use crate::terminal::{Failure, Output, Table, one_line};

#[derive(Debug, Args)]
pub(super) struct RevokeArgs {
    /// Name of a stored user, or from a certificate, a JWT or the HTTP backend
    name: String,
    /// Also delete its sessions, its delayed and retained messages, and its messages and dead
    /// letters in streams, queues and sinks
    #[arg(long)]
    purge: bool,
    #[command(flatten)]
    consent: Consent,
    /// Print JSON
    #[arg(long)]
    json: bool,
}

#[derive(Debug, Args)]
pub(super) struct ReinstateArgs {
    /// Name, as shown by `quorate user revocations`
    name: String,
    /// Forget all revocations of the name: the revoked passwords and tokens work again, and their
    /// delayed messages are published
    #[arg(long)]
    undo: bool,
    #[command(flatten)]
    consent: Consent,
}

pub(super) async fn revoke(
    client: &AdminClient,
    args: RevokeArgs,
    output: &Output,
) -> Result<(), Failure> {
    let request = RevokeRequest {
        name: args.name,
        purge: args.purge,
    };
    let send = async |client: &AdminClient| {
        with_spinner(APPLYING, client.revoke_user(&request), output).await
    };
    let revoked = args.consent.request(client, output, send).await?;
    let text = match revoked.purged {
        Some(purged) => format!("revoked {}, and deleted {}", revoked.id, describe(purged)),
        None => format!("revoked {}", revoked.id),
    };
    output.outcome(args.json, &revoked, &text)?;
    if revoked.stored_user {
        output.note("the user can log in again once it has a new password");
    } else if revoked.id.starts_with(UserName::CLIENT_ID_PREFIX) {
        output.warning(
            "this refuses only the client ID: the same credentials work under another client ID, \
             unless auth.jwt.claims or the backend binds them to this one; to end such a token, \
             replace the key that signed it",
        );
    } else {
        output.note(
            "no stored user has this name; its tokens and certificates are refused until `quorate \
             user reinstate`",
        );
    }
    note_held_back(revoked.held_back, output);
    note_unconfirmed(&revoked.unconfirmed, output);
    Ok(())
}

fn describe(purged: Purged) -> String {
    format!(
        "{}, {}, {}, {} in streams, queues and sinks, and {}",
        count(purged.sessions, "session"),
        count(purged.delayed, "delayed message"),
        count(purged.retained, "retained message"),
        count(purged.messages, "message"),
        count(purged.dead_letters, "dead letter"),
    )
}

pub(super) async fn reinstate(
    client: &AdminClient,
    args: ReinstateArgs,
    output: &Output,
) -> Result<(), Failure> {
    let request = ReinstateRequest {
        name: args.name,
        undo: args.undo,
    };
    let send = async |client: &AdminClient| {
        with_spinner(APPLYING, client.reinstate_user(&request), output).await
    };
    let applied = args.consent.request(client, output, send).await?;
    output.line(&format!("reinstated {}", one_line(&request.name)))?;
    if !request.undo {
        output.note(
            "its revoked passwords and the tokens dated before the revocation stay invalid, but any \
             certificate of this name, and any token without `iat`, works again",
        );
    }
    note_unconfirmed(&applied.unconfirmed, output);
    Ok(())
}

pub(super) async fn list(
    client: &AdminClient,
    args: &PageArgs,
    output: &Output,
) -> Result<(), Failure> {
    let page = client.list_revocations(&args.request()).await?;
    let yes_no = |flag: bool| if flag { "yes" } else { "no" };
    let table = Table::new(&page.revocations)
        .left("NAME", |row| &row.id)
        .left("REVOKED", |row| &row.time)
        .left("NEW PASSWORD", |row| yes_no(row.new_password))
        .left("REINSTATED", |row| yes_no(row.reinstated));
    output.list(args.json, &page, &table, "no revocations")?;
    args.hint_next(page.total, page.next.as_deref(), output);
    Ok(())
}
