//! A file with users, gone with its owner.

use quorate_broker::{AuthenticationConfig, user_line};
use tempfile::{NamedTempFile, TempPath};

/// What most clients expect.
pub(crate) const ITERATIONS: u32 = 4096;

pub(crate) struct UserFile {
    path: TempPath,
}

impl UserFile {
    /// `test` is the prefix of the file name.
    pub(crate) fn new(test: &str, users: &[(&str, &str)]) -> Self {
        Self::slow(test, users, ITERATIONS)
    }

    /// The more iterations, the longer a password takes.
    pub(crate) fn slow(test: &str, users: &[(&str, &str)], iterations: u32) -> Self {
        let path = NamedTempFile::with_prefix(test).unwrap().into_temp_path();
        let lines = users
            .iter()
            .map(|(name, password)| user_line(name, password, iterations).unwrap() + "\n");
        let file = Self { path };
        file.write(&lines.collect::<String>());
        file
    }

    /// In place of what was in it.
    pub(crate) fn write(&self, text: &str) {
        std::fs::write(&self.path, text).unwrap();
    }

    pub(crate) fn config(&self, allow_anonymous: bool) -> AuthenticationConfig {
        AuthenticationConfig {
            allow_anonymous,
            scram_users: Some(self.path.to_path_buf()),
        }
    }
}
