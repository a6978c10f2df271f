//! A string wrapper that keeps secrets out of logs, errors and `config show` output.

use std::fmt;
use std::path::Path;

/// `Display` and `Debug` write `REDACTED`; only [`Secret::reveal`] returns the value.
#[derive(Clone, PartialEq, Eq)]
pub struct Secret(String);

/// What is shown in place of a secret.
pub const REDACTED: &str = "<redacted>";

impl Secret {
    pub fn new(text: impl Into<String>) -> Self {
        Self(text.into())
    }

    pub fn reveal(&self) -> &str {
        &self.0
    }

    /// The file that holds the secret, if this is only a reference to it.
    pub(crate) fn file(&self) -> Option<&Path> {
        self.0.strip_prefix("file://").map(Path::new)
    }
}

impl fmt::Display for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(REDACTED)
    }
}

impl fmt::Debug for Secret {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(REDACTED)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formatting_redacts_the_value() {
        let secret = Secret::new("hunter2");
        assert_eq!(secret.reveal(), "hunter2");
        let outputs = [
            secret.to_string(),
            format!("{secret:?}"),
            format!("{:#?}", Some(&secret)),
        ];
        for text in outputs {
            assert!(text.contains(REDACTED), "{text}");
            assert!(!text.contains("hunter2"), "{text}");
        }
    }
}
