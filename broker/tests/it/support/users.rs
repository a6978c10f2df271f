//! A temporary SCRAM user file for authentication tests, deleted on drop.

use quorate_broker::{AuthenticationConfig, user_line};
use tempfile::{NamedTempFile, TempPath};

/// The PBKDF2 iteration count that most SCRAM clients expect.
pub(crate) const ITERATIONS: u32 = 4096;

pub(crate) struct UserFile {
    path: TempPath,
}

impl UserFile {
    /// Creates a file from `(user name, password)` pairs. `prefix` starts the file name.
    pub(crate) fn new(prefix: &str, users: &[(&str, &str)]) -> Self {
        Self::with_iterations(prefix, users, ITERATIONS)
    }

    /// Like `new`. More PBKDF2 iterations make each password check slower.
    pub(crate) fn with_iterations(prefix: &str, users: &[(&str, &str)], iterations: u32) -> Self {
        let path = NamedTempFile::with_prefix(prefix).unwrap().into_temp_path();
        let lines = users
            .iter()
            .map(|(name, password)| user_line(name, password, iterations).unwrap() + "\n");
        let file = Self { path };
        file.write(&lines.collect::<String>());
        file
    }

    /// Replaces the file's contents.
    pub(crate) fn write(&self, contents: &str) {
        std::fs::write(&self.path, contents).unwrap();
    }

    pub(crate) fn auth_config(&self, allow_anonymous: bool) -> AuthenticationConfig {
        AuthenticationConfig {
            allow_anonymous,
            scram_users: Some(self.path.to_path_buf()),
        }
    }
}
