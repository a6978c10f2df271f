//! Lists and purges the messages of an object, and resolves the dead letters of a queue or sink.

use clap::{ArgGroup, Args};
use quorate_admin::api::{
    BulkQuery, BulkResult, Code, MessageCount, MessageSelector, Problem, StoredMessageInfo,
    StoredMessagePage,
};
use quorate_admin::{AdminClient, ClientError, PageRequest};
use serde::Serialize;

use super::catalog::{Catalog, NameArgs};
use crate::cli::access::count;
use crate::cli::page::PageArgs;
use crate::cli::prompt::Consent;
use crate::terminal::{Cell, Failure, Output, Table, display_name, ignore_closed, preview};

#[derive(Debug, Args)]
struct SelectorArgs {
    /// Only those that this user has published
    #[arg(long, value_name = "NAME", allow_hyphen_values = true)]
    user: Option<String>,
    /// Only those that this client ID has published
    #[arg(long, value_name = "ID", allow_hyphen_values = true)]
    client: Option<String>,
    /// Only those whose last failure contains this text
    #[arg(long, value_name = "TEXT", allow_hyphen_values = true)]
    reason: Option<String>,
}

#[derive(Debug, Args)]
pub(in crate::cli) struct MessageArgs {
    /// Name of the queue or sink
    name: String,
    #[command(flatten)]
    selector: SelectorArgs,
    #[command(flatten)]
    page: PageArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("action").conflicts_with_all(["from", "limit"])))]
pub(in crate::cli) struct DeadLetterArgs {
    /// Name of the queue, sink or source
    name: String,
    /// Deliver them again
    #[arg(long, group = "action")]
    retry: bool,
    /// Delete them
    #[arg(long, group = "action")]
    purge: bool,
    /// Print all of them with their payloads, as one JSON object per line
    #[arg(long, group = "action")]
    export: bool,
    /// Retry, purge or export only this one
    #[arg(long, requires = "action")]
    #[arg(conflicts_with_all = ["user", "client", "reason"])]
    id: Option<u64>,
    #[command(flatten)]
    selector: SelectorArgs,
    #[command(flatten)]
    consent: Consent,
    #[command(flatten)]
    page: PageArgs,
}

#[derive(Debug, Args)]
#[command(group(ArgGroup::new("publisher").required(true).multiple(true)))]
pub(in crate::cli) struct PurgeArgs {
    #[command(flatten)]
    target: NameArgs,
    /// The messages that this user has published
    #[arg(
        long,
        value_name = "NAME",
        group = "publisher",
        allow_hyphen_values = true
    )]
    user: Option<String>,
    /// The messages that this client ID has published; with --user, only as that user
    #[arg(
        long,
        value_name = "ID",
        group = "publisher",
        allow_hyphen_values = true
    )]
    client: Option<String>,
    #[command(flatten)]
    consent: Consent,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum List {
    Waiting,
    DeadLetters,
}

#[derive(Clone, Copy)]
enum Operation {
    RetryDeadLetters,
    PurgeDeadLetters,
    PurgeMessages,
}

/// The total of a retry's requests.
#[derive(Default, Serialize)]
struct Retried {
    count: u64,
    #[serde(skip_serializing_if = "Option::is_none")]
    remaining: Option<u64>,
    #[serde(skip_serializing_if = "Option::is_none")]
    expired: Option<u64>,
}

impl Retried {
    /// Why some of the selected dead letters of the object `name` stay, if any do.
    fn problem(&self, name: &str) -> Option<Problem> {
        let mut errors = Vec::new();
        let mut hints = Vec::new();
        if let Some(remaining) = self.remaining {
            let letters = count(remaining, "more dead letter");
            errors.push(format!("has no room for {letters}"));
            hints.push("a retry fills at most half of `--max-bytes`; repeat it once the waiting messages are being delivered, or raise that limit");
        }
        if let Some(expired) = self.expired {
            let letters = count(expired, "expired or unpublishable dead letter");
            errors.push(format!("cannot deliver {letters}"));
            hints.push(
                "a retry neither restarts the Message Expiry Interval nor changes the topic; use `--export` or `--purge`",
            );
        }
        if errors.is_empty() {
            return None;
        }
        let error = format!("`{name}` {}, which it keeps", errors.join(" and "));
        Some(Problem::new(Code::Conflict, error).with_hint(hints.join("; ")))
    }
}

impl SelectorArgs {
    fn to_selector(&self) -> MessageSelector {
        MessageSelector {
            user: self.user.clone(),
            client: self.client.clone(),
            reason: self.reason.clone(),
        }
    }
}

pub(super) async fn list(catalog: &Catalog<'_>, args: &MessageArgs) -> Result<(), Failure> {
    let messages = Messages {
        catalog,
        name: &args.name,
        selector: args.selector.to_selector(),
    };
    messages.print_page(List::Waiting, &args.page).await
}

pub(super) async fn purge(catalog: &Catalog<'_>, args: &PurgeArgs) -> Result<(), Failure> {
    let messages = Messages {
        catalog,
        name: &args.target.name,
        selector: MessageSelector {
            user: args.user.clone(),
            client: args.client.clone(),
            reason: None,
        },
    };
    let purged = messages
        .resolve(Operation::PurgeMessages, args.consent)
        .await?;
    let text = format!("purged {}", count(purged.count, "message"));
    catalog.output.outcome(args.target.json, &purged, &text)
}

pub(super) async fn dead_letters(
    catalog: &Catalog<'_>,
    args: &DeadLetterArgs,
) -> Result<(), Failure> {
    let Catalog {
        client,
        kind,
        output,
    } = *catalog;
    let name = &args.name;
    let messages = Messages {
        catalog,
        name,
        selector: args.selector.to_selector(),
    };
    if args.export {
        return match args.id {
            Some(id) => messages.export_one(id).await,
            None => messages.export().await,
        };
    }
    if args.retry {
        return messages.retry(args.id, args.page.json).await;
    }
    if !args.purge {
        return messages.print_page(List::DeadLetters, &args.page).await;
    }
    let resolved = if messages.selector.is_empty() {
        let send =
            async |client: &AdminClient| client.purge_dead_letters(kind, name, args.id).await;
        args.consent.request(client, output, send).await?
    } else {
        messages
            .resolve(Operation::PurgeDeadLetters, args.consent)
            .await?
    };
    let text = format!("purged {}", count(resolved.count, "dead letter"));
    output.outcome(args.page.json, &resolved, &text)
}

/// The selected messages of one object.
struct Messages<'a> {
    catalog: &'a Catalog<'a>,
    name: &'a str,
    selector: MessageSelector,
}

impl Messages<'_> {
    /// Skips the pages in which the node has found no match.
    async fn fetch(
        &self,
        list: List,
        mut request: PageRequest,
    ) -> Result<StoredMessagePage, ClientError> {
        let Catalog { client, kind, .. } = *self.catalog;
        loop {
            let page = match list {
                List::Waiting => {
                    client
                        .list_waiting_messages(kind, self.name, &self.selector, &request)
                        .await?
                }
                List::DeadLetters => {
                    client
                        .list_dead_letters(kind, self.name, &self.selector, &request)
                        .await?
                }
            };
            if !page.messages.is_empty() || page.next.is_none() {
                return Ok(page);
            }
            request.from = page.next;
        }
    }

    async fn print_page(&self, list: List, args: &PageArgs) -> Result<(), Failure> {
        let output = self.catalog.output;
        let page = self.fetch(list, args.request()).await?;
        let if_empty = match list {
            List::Waiting => "no messages",
            List::DeadLetters => "no dead letters",
        };
        output.list(args.json, &page, &table(list, &page.messages), if_empty)?;
        if self.selector.is_empty() {
            args.hint_next(page.total, page.next.as_deref(), output);
        } else {
            args.hint_next_with("later messages may match too", page.next.as_deref(), output);
        }
        Ok(())
    }

    async fn export(&self) -> Result<(), Failure> {
        let mut from = None;
        loop {
            let request = PageRequest {
                from,
                limit: PageRequest::MAX_LIMIT,
            };
            let page = self.fetch(List::DeadLetters, request).await?;
            for message in &page.messages {
                self.catalog.output.json_line(message)?;
            }
            if page.next.is_none() {
                return Ok(());
            }
            from = page.next;
        }
    }

    async fn export_one(&self, id: u64) -> Result<(), Failure> {
        let request = PageRequest {
            from: Some(id.to_string()),
            limit: 1,
        };
        let page = self.fetch(List::DeadLetters, request).await?;
        let first = page.messages.first();
        let Some(message) = first.filter(|message| message.id == Some(id.to_string())) else {
            let error = format!("`{}` has no dead letter with the ID {id}", self.name);
            return Err(Problem::new(Code::NotFound, error).into());
        };
        self.catalog.output.json_line(message)?;
        Ok(())
    }

    /// Fails if some stay dead letters for lack of room, or because they cannot be delivered.
    async fn retry(&self, id: Option<u64>, json: bool) -> Result<(), Failure> {
        let Catalog {
            client,
            kind,
            output,
        } = *self.catalog;
        let retried = match id {
            Some(id) => Retried {
                count: client.retry_dead_letter(kind, self.name, id).await?.count,
                ..Retried::default()
            },
            None => self.retry_selected().await?,
        };
        let text = format!("retried {}", count(retried.count, "dead letter"));
        ignore_closed(output.outcome(json, &retried, &text))?;
        let Some(problem) = retried.problem(self.name) else {
            return Ok(());
        };
        if json {
            return Err(Failure::AlreadyReported(Code::Conflict));
        }
        Err(problem.into())
    }

    async fn retry_selected(&self) -> Result<Retried, Failure> {
        let Catalog { client, output, .. } = *self.catalog;
        let mut total = Retried::default();
        let mut from = None;
        loop {
            let result = self.send(client, Operation::RetryDeadLetters, from).await?;
            total.count += result.count;
            if let Some(remaining) = result.remaining {
                *total.remaining.get_or_insert(0) += remaining;
            }
            if let Some(expired) = result.expired {
                *total.expired.get_or_insert(0) += expired;
            }
            if result.next.is_none() {
                return Ok(total);
            }
            output.note(&format!("{} so far", count(total.count, "dead letter")));
            from = result.next;
        }
    }

    async fn resolve(
        &self,
        operation: Operation,
        consent: Consent,
    ) -> Result<MessageCount, Failure> {
        let Catalog { client, output, .. } = *self.catalog;
        let send = async |client: &AdminClient, from| self.send(client, operation, from).await;
        repeat_to_end(client, output, consent, send).await
    }

    async fn send(
        &self,
        client: &AdminClient,
        operation: Operation,
        from: Option<String>,
    ) -> Result<BulkResult, ClientError> {
        let kind = self.catalog.kind;
        let name = self.name;
        let query = BulkQuery {
            user: self.selector.user.clone(),
            client: self.selector.client.clone(),
            reason: self.selector.reason.clone(),
            from,
        };
        match operation {
            Operation::RetryDeadLetters if self.selector.is_empty() => {
                client.retry_all_dead_letters(kind, name, &query).await
            }
            Operation::RetryDeadLetters => {
                client.retry_matching_dead_letters(kind, name, &query).await
            }
            Operation::PurgeDeadLetters => {
                client.purge_matching_dead_letters(kind, name, &query).await
            }
            Operation::PurgeMessages => client.purge_messages(kind, name, &query).await,
        }
    }
}

/// Repeats a request until the node has been through all messages.
pub(super) async fn repeat_to_end(
    client: &AdminClient,
    output: &Output,
    consent: Consent,
    send: impl AsyncFn(&AdminClient, Option<String>) -> Result<BulkResult, ClientError>,
) -> Result<MessageCount, Failure> {
    let send_first = async |client: &AdminClient| send(client, None).await;
    let mut result = consent.request(client, output, send_first).await?;
    let mut total = result.count;
    // The first request has either been confirmed, or found that nothing would be discarded.
    let forced = client.forced();
    while result.next.is_some() {
        output.note(&format!("{} so far", count(total, "message")));
        result = send(&forced, result.next).await?;
        total += result.count;
    }
    Ok(MessageCount { count: total })
}

fn table(list: List, messages: &[StoredMessageInfo]) -> Table<'_, StoredMessageInfo> {
    let mut table = Table::new(messages)
        .right("ID", |message| Cell::optional(message.id.as_ref()))
        .left("TIME", |message| &message.time);
    if messages.iter().any(|message| message.tenant.is_some()) {
        table = table.left("TENANT", |message| Cell::optional(message.tenant.as_ref()));
    }
    table = table.left("TOPIC", |message| display_name(&message.topic));
    if list == List::DeadLetters {
        table = table
            .left("USER", |message| {
                Cell::optional(message.user.as_deref().map(display_name))
            })
            .left("CLIENT", |message| {
                Cell::optional(message.client.as_deref().map(display_name))
            });
    }
    table
        .right("ATTEMPTS", |message| Cell::optional(message.attempts))
        .left("REASON", |message| Cell::optional(message.reason.as_ref()))
        .left("PAYLOAD", |message| preview(&message.payload))
}
