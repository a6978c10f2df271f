//! What the list commands share: the paging options, and the notes on incomplete results.

use clap::Args;
use clap::builder::RangedI64ValueParser;
use quorate_admin::PageRequest;

use crate::terminal::{Output, shell_quote};

/// Options shared by the paginated list commands.
#[derive(Debug, Args)]
pub(super) struct PageArgs {
    /// Start the list at this entry
    #[arg(long, value_name = "NAME")]
    from: Option<String>,
    /// Maximum number of entries to show
    #[arg(long, value_name = "N", default_value_t = PageRequest::DEFAULT_LIMIT)]
    #[arg(value_parser = limit_parser())]
    pub(super) limit: u32,
    /// Print JSON
    #[arg(long)]
    pub(super) json: bool,
}

impl PageArgs {
    pub(super) fn request(&self) -> PageRequest {
        PageRequest {
            from: self.from.clone(),
            limit: self.limit,
        }
    }

    /// Tells the user how to get the next page, if there is one.
    pub(super) fn hint_next(&self, total: u64, next: Option<&str>, output: &Output) {
        let note = format!("more results available ({total} in total)");
        self.hint_next_with(&note, next, output);
    }

    /// Like `hint_next`, for a list whose total is unknown.
    pub(super) fn hint_next_with(&self, note: &str, next: Option<&str>, output: &Output) {
        if let Some(next) = next.filter(|_| !self.json) {
            output.note(note);
            let from = shell_quote(next);
            output.hint(&format!("repeat the command with --from {from}"));
        }
    }
}

pub(super) fn limit_parser() -> RangedI64ValueParser<u32> {
    clap::value_parser!(u32).range(1..=i64::from(PageRequest::MAX_LIMIT))
}

pub(super) fn warn_unreachable(nodes: &[String], output: &Output) {
    if !nodes.is_empty() {
        let nodes = nodes.join(", ");
        output.warning(&format!("results are missing from these nodes: {nodes}"));
    }
}
