//! What the list commands share: the paging options, and the notes on incomplete results.

use clap::Args;
use clap::builder::RangedI64ValueParser;
use quorate_admin::PageRequest;

use crate::terminal::Output;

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
        if let Some(next) = next.filter(|_| !self.json) {
            output.note(&format!("more results available ({total} in total)"));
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

/// Quotes `text` for a shell, using `$'..'` escapes if it contains control characters.
fn shell_quote(text: &str) -> String {
    if !text.contains(char::is_control) {
        return format!("'{}'", text.replace('\'', r"'\''"));
    }
    let bytes = text.bytes().map(|byte| match byte {
        b'\'' | b'\\' | 0..=0x1f | 0x7f.. => format!("\\x{byte:02x}"),
        _ => char::from(byte).to_string(),
    });
    format!("$'{}'", bytes.collect::<String>())
}
