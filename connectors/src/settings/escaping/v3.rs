//! Refuses the templates that a node of release 0.3 would render differently, or not at all.

use quorate_model::object::ConnectorSpec;

use super::is_on;
use crate::settings::InvalidSetting;

pub(super) fn check(draft: &ConnectorSpec) -> Result<(), InvalidSetting> {
    let option = |name| draft.options.get(name).unwrap_or_default();
    let head = [draft.url.as_str(), option("query"), option("header")];
    let others = ["body", "key", "topic_template"].map(option);
    let feature = if is_on(&draft.options) {
        "`escape`"
    } else if draft.url.starts_with("http") && head.iter().any(|text| text.contains("${")) {
        "a template in an HTTP URL or header"
    } else if head.into_iter().chain(others).any(has_raw_placeholder) {
        "`${raw(...)}`"
    } else {
        return Ok(());
    };
    Err(InvalidSetting::new(format!(
        "{feature} needs cluster version 4; finalize the upgrade first"
    )))
}

fn has_raw_placeholder(text: &str) -> bool {
    let mut placeholders = text.split("${").skip(1);
    placeholders.any(|inside| inside.trim_start().starts_with("raw("))
}
