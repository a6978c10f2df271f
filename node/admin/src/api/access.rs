//! What users and ACL rules have in common: their source, the outcome of a change, and imports.

use serde::{Deserialize, Serialize};
use utoipa::ToSchema;

use super::Problem;

/// Maximum size of a file to import, and of the access file.
pub const MAX_ACCESS_TEXT_BYTES: usize = 256 * 1024 * 1024;

/// What manages a user or a rule: commands and API requests (`api`), or the access file (`file`).
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum AccessSource {
    Api,
    File,
}

impl AccessSource {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Api => "api",
            Self::File => "file",
        }
    }
}

/// A change to users or rules that holds on every serving node.
#[derive(Debug, Clone, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct Applied {
    /// Nodes that are suspended or down, and get the change when they return.
    pub unconfirmed: Vec<String>,
    /// The delayed messages that the change holds back; absent if there are none.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub held_back: Option<DelayedCount>,
}

/// A number of delayed messages.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
pub struct DelayedCount {
    /// Number of messages.
    pub messages: u64,
    /// False if the count has timed out, so that there may be more.
    pub complete: bool,
}

/// The broker whose file is imported.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize, ToSchema)]
#[serde(rename_all = "snake_case")]
pub enum ImportFormat {
    Mosquitto,
    Emqx,
}

impl ImportFormat {
    pub const fn as_str(self) -> &'static str {
        match self {
            Self::Mosquitto => "mosquitto",
            Self::Emqx => "emqx",
        }
    }
}

/// Converts the content of a file of users or rules to text, or reports the line that is not UTF-8.
pub fn decode_access_text(bytes: Vec<u8>) -> Result<String, Problem> {
    if bytes.len() > MAX_ACCESS_TEXT_BYTES {
        let error = format!("the file exceeds {} MiB", MAX_ACCESS_TEXT_BYTES >> 20);
        return Err(Problem::usage(error).with_hint("split it, and import each part"));
    }
    String::from_utf8(bytes).map_err(|error| {
        let valid = &error.as_bytes()[..error.utf8_error().valid_up_to()];
        let line = valid.split(|byte| *byte == b'\n').count();
        Problem::usage(format!("line {line}: invalid UTF-8"))
            .with_hint("convert the file to UTF-8, for example with iconv")
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn invalid_utf8_is_reported_with_its_line() {
        let error = |bytes: &[u8]| decode_access_text(bytes.to_vec()).unwrap_err().error;
        assert_eq!(error(b"\xff"), "line 1: invalid UTF-8");
        assert_eq!(error(b"a\n\nb\xe9\nc"), "line 3: invalid UTF-8");
    }
}
