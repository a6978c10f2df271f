//! Updates the generated regions of the benchmark page, and the charts that they show.

use std::fs;
use std::path::Path;
use std::time::SystemTime;

use anyhow::{Context, Result};

/// Writes `svg` to `images/NAME.svg` next to `page`, and puts that chart and `table` between the
/// page's marker comments for `name`.
pub(super) fn update(page: &Path, name: &str, table: &str, svg: &str) -> Result<()> {
    let text =
        fs::read_to_string(page).with_context(|| format!("cannot read {}", page.display()))?;
    let chart = format!("images/{name}.svg");
    let now = humantime::format_rfc3339_seconds(SystemTime::now()).to_string();
    let date = now.split('T').next().unwrap_or_default();
    let region =
        format!("Measured on {date}.\n\n![Bar chart of the table below]({chart})\n\n{table}");
    let text = replace_region(&text, name, &region)?;
    fs::write(page.with_file_name(&chart), svg).with_context(|| format!("cannot write {chart}"))?;
    fs::write(page, text).with_context(|| format!("cannot write {}", page.display()))
}

fn replace_region(text: &str, name: &str, region: &str) -> Result<String> {
    let [begin, end] = ["begin", "end"].map(|edge| format!("<!-- {edge} generated {name} -->"));
    let missing = || format!("the page needs the lines `{begin}` and `{end}`");
    let (before, rest) = text.split_once(begin.as_str()).with_context(missing)?;
    let (_, after) = rest.split_once(end.as_str()).with_context(missing)?;
    Ok(format!("{before}{begin}\n\n{region}\n{end}{after}"))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn replaces_only_the_named_region() {
        let page = |region: &str| {
            format!("a\n<!-- begin generated x -->\n\n{region}\n<!-- end generated x -->\nb\n")
        };
        assert_eq!(
            replace_region(&page("old\n"), "x", "new\n").unwrap(),
            page("new\n")
        );
        assert!(replace_region(&page("old\n"), "y", "new\n").is_err());
    }
}
