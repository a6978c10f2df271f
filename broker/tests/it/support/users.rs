//! A temporary SCRAM user file for authentication tests, deleted on drop.

use quorate_broker::user_line;
use quorate_conf::AuthConfig;
use quorate_mqtt::packet::Connect;
use quorate_mqtt::version::Version;
use tempfile::{NamedTempFile, TempPath};

use super::TestBroker;

/// User names and passwords.
pub(crate) const USERS: [(&str, &str); 2] = [("alice", "pencil"), ("bob", "rubber")];
/// The PBKDF2 iteration count that most SCRAM clients expect.
pub(crate) const ITERATIONS: u32 = 4096;

pub(crate) fn connect_as<'a>(
    version: Version,
    id: &'a str,
    user: &'a str,
    password: &'a str,
) -> Connect<'a> {
    Connect {
        user_name: Some(user),
        password: Some(password.as_bytes()),
        ..Connect::new(version, id)
    }
}

/// Starts a broker that knows `USERS`. Keep the file for as long as the broker runs.
pub(crate) fn broker_with_users(allow_anonymous: bool) -> (TestBroker, UserFile) {
    let users = UserFile::new();
    let broker = TestBroker::with_authentication(users.auth_config(allow_anonymous));
    (broker, users)
}

pub(crate) struct UserFile {
    path: TempPath,
}

impl UserFile {
    /// Creates a file of `USERS`.
    pub(crate) fn new() -> Self {
        Self::with_iterations(ITERATIONS)
    }

    /// Like `new`. More PBKDF2 iterations make each password check slower.
    pub(crate) fn with_iterations(iterations: u32) -> Self {
        let path = NamedTempFile::new().unwrap().into_temp_path();
        let lines = USERS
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

    pub(crate) fn auth_config(&self, allow_anonymous: bool) -> AuthConfig {
        AuthConfig {
            deny_action: quorate_conf::DenyAction::Ignore,
            allow_anonymous,
            scram_users: Some(self.path.to_path_buf()),
        }
    }
}
