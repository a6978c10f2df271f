//! Parses the user file, which holds the SCRAM credentials (RFC 5802) of MQTT users, and looks them
//! up without revealing which users exist: an unknown user gets made-up *decoy* credentials, which
//! match no password.
//!
//! ```text
//! # a comment
//! user:salt-base64:iterations:stored-key-base64:server-key-base64
//! ```

use std::collections::BTreeMap;
use std::num::NonZeroU32;
use std::ops::RangeInclusive;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use data_encoding::BASE64;
use parking_lot::Mutex;
use ring::rand::{SecureRandom, SystemRandom};

use super::credentials::{Credentials, DIGEST_BYTES, Digest, hmac, sha256};
use super::error::{GenerateLineError, ParseLineError, UserFileError};
use super::password::{Password, check_name, check_password};

/// Allowed PBKDF2 iteration counts: from the minimum of RFC 7677 up to about one second of work.
pub(super) const ITERATIONS_RANGE: RangeInclusive<u32> = 4096..=2_000_000;
/// Allowed salt lengths. To hide which users exist, the broker answers an unknown user with a decoy
/// salt taken from one SHA-256 digest, so a real salt must not exceed the digest's 32 bytes.
pub(super) const SALT_BYTES_RANGE: RangeInclusive<usize> = 8..=32;
const GENERATED_SALT_BYTES: usize = 16;

pub(super) struct UserFile {
    users: BTreeMap<Arc<str>, Credentials>,
    iterations: NonZeroU32,
    salt_bytes: usize,
    /// Secret from which decoy credentials for unknown users are derived. It depends only on the
    /// file: if a decoy salt changed after a restart or between nodes, asking twice would reveal
    /// that the user does not exist.
    decoy_secret: Digest,
}

/// The identity that a client claims, and the credentials to verify it against.
pub(super) struct ClaimedIdentity {
    /// `None` for an unknown user, whose credentials are a decoy; authentication then always fails.
    pub(super) user: Option<Arc<str>>,
    pub(super) credentials: Credentials,
}

impl UserFile {
    pub(super) fn load(path: &Path) -> Result<Self, UserFileError> {
        let text = std::fs::read_to_string(path);
        let text = text.map_err(|source| UserFileError::Unreadable {
            path: path.to_owned(),
            source,
        })?;
        Self::parse(path, &text)
    }

    pub(super) fn parse(path: &Path, text: &str) -> Result<Self, UserFileError> {
        let mut users = BTreeMap::new();
        let mut params = None;
        for (index, line) in text.lines().enumerate() {
            if line.is_empty() || line.starts_with('#') {
                continue;
            }
            let result = add_line(line, &mut users, &mut params);
            result.map_err(|error| UserFileError::Line {
                path: path.to_owned(),
                line: index + 1,
                error,
            })?;
        }
        let path = path.to_owned();
        let params = params.ok_or(UserFileError::Empty { path })?;
        Ok(Self {
            decoy_secret: decoy_secret(&users),
            iterations: params.iterations,
            salt_bytes: params.salt_bytes,
            users,
        })
    }

    pub(super) fn len(&self) -> usize {
        self.users.len()
    }

    pub(super) const fn iterations(&self) -> NonZeroU32 {
        self.iterations
    }

    /// Looks up a user. The decoy is always derived, so that known and unknown users take equally
    /// long.
    pub(super) fn find(&self, name: &str) -> ClaimedIdentity {
        let decoy = self.decoy_credentials(name);
        match self.users.get_key_value(name) {
            Some((user, credentials)) => ClaimedIdentity {
                user: Some(Arc::clone(user)),
                credentials: credentials.clone(),
            },
            None => ClaimedIdentity {
                user: None,
                credentials: decoy,
            },
        }
    }

    /// Returns the user if the password is correct. Deliberately slow, and equally slow for unknown
    /// users.
    pub(super) fn verify_password(&self, name: &str, password: &Password) -> Option<Arc<str>> {
        let ClaimedIdentity { user, credentials } = self.find(name);
        let is_valid = credentials.verify_password(password.reveal(), self.iterations);
        user.filter(|_| is_valid)
    }

    fn decoy_credentials(&self, name: &str) -> Credentials {
        let salt = hmac(&self.decoy_secret, name.as_bytes());
        Credentials {
            salt: salt[..self.salt_bytes].into(),
            stored_key: hmac(&self.decoy_secret, &salt),
            server_key: hmac(&salt, &self.decoy_secret),
        }
    }
}

/// Key derivation parameters. They must be the same on every line, so that decoy credentials look
/// like real ones.
#[derive(Clone, Copy)]
struct KdfParams {
    iterations: NonZeroU32,
    salt_bytes: usize,
}

/// Parses one line into `users`. The first user's line sets `params`, and later lines must match.
fn add_line(
    line: &str,
    users: &mut BTreeMap<Arc<str>, Credentials>,
    params: &mut Option<KdfParams>,
) -> Result<(), ParseLineError> {
    let fields: Vec<&str> = line.split(':').collect();
    let [name, salt, iterations, stored_key, server_key] = fields[..] else {
        let found = fields.len();
        return Err(ParseLineError::FieldCount { found });
    };
    check_name(name).map_err(ParseLineError::Name)?;
    let salt = decode("salt", salt)?;
    if !SALT_BYTES_RANGE.contains(&salt.len()) {
        return Err(ParseLineError::SaltLength { found: salt.len() });
    }
    let iterations = iterations.parse().ok().and_then(validate_iterations);
    let iterations = iterations.ok_or(ParseLineError::Iterations)?;
    let credentials = Credentials {
        stored_key: decode_key("stored key", stored_key)?,
        server_key: decode_key("server key", server_key)?,
        salt: salt.into(),
    };
    let salt_bytes = credentials.salt.len();
    let expected = *params.get_or_insert(KdfParams {
        iterations,
        salt_bytes,
    });
    if expected.iterations != iterations {
        return Err(ParseLineError::IterationsMismatch {
            found: iterations.get(),
            expected: expected.iterations.get(),
        });
    }
    if expected.salt_bytes != salt_bytes {
        return Err(ParseLineError::SaltLengthMismatch {
            found: salt_bytes,
            expected: expected.salt_bytes,
        });
    }
    match users.insert(name.into(), credentials) {
        None => Ok(()),
        Some(_) => Err(ParseLineError::DuplicateUser),
    }
}

fn decode_key(field: &'static str, text: &str) -> Result<Digest, ParseLineError> {
    let bytes = decode(field, text)?;
    let found = bytes.len();
    let key: Result<[u8; DIGEST_BYTES], _> = bytes.try_into();
    key.map_err(|_| ParseLineError::KeyLength { field, found })
}

fn decode(field: &'static str, text: &str) -> Result<Vec<u8>, ParseLineError> {
    let bytes = BASE64.decode(text.as_bytes());
    bytes.map_err(|_| ParseLineError::Base64(field))
}

/// Derives the secret from the keys of all users, so that no single user can compute it.
fn decoy_secret(users: &BTreeMap<Arc<str>, Credentials>) -> Digest {
    let keys: Vec<u8> = users
        .values()
        .flat_map(|credentials| [credentials.stored_key, credentials.server_key])
        .flatten()
        .collect();
    // An arbitrary label. Changing it would change every decoy salt, and so reveal unknown users.
    hmac(&sha256(&keys), b"quorate: users that there are not")
}

/// Returns a user file line with a random salt and no trailing newline. All lines of a file must
/// use the same `iterations`.
pub fn user_line(name: &str, password: &str, iterations: u32) -> Result<String, GenerateLineError> {
    let mut salt = [0; GENERATED_SALT_BYTES];
    let rng = SystemRandom::new();
    rng.fill(&mut salt)
        .map_err(|_| GenerateLineError::RandomUnavailable)?;
    line_with_salt(name, password, iterations, &salt)
}

pub(super) fn line_with_salt(
    name: &str,
    password: &str,
    iterations: u32,
    salt: &[u8],
) -> Result<String, GenerateLineError> {
    check_name(name).map_err(GenerateLineError::Name)?;
    check_password(password.as_bytes()).map_err(GenerateLineError::Password)?;
    let valid_iterations = validate_iterations(iterations)
        .ok_or(GenerateLineError::Iterations { found: iterations })?;
    let credentials = Credentials::derive(password.as_bytes(), salt, valid_iterations);
    Ok(format!(
        "{name}:{}:{iterations}:{}:{}",
        BASE64.encode(salt),
        BASE64.encode(&credentials.stored_key),
        BASE64.encode(&credentials.server_key),
    ))
}

fn validate_iterations(iterations: u32) -> Option<NonZeroU32> {
    let is_in_range = ITERATIONS_RANGE.contains(&iterations);
    NonZeroU32::new(iterations).filter(|_| is_in_range)
}

/// The current user file, which can be replaced atomically while the broker runs.
pub(super) struct Users {
    path: PathBuf,
    current: Mutex<Arc<UserFile>>,
}

impl Users {
    pub(super) fn load(path: PathBuf) -> Result<Self, UserFileError> {
        let current = Mutex::new(Arc::new(UserFile::load(&path)?));
        Ok(Self { path, current })
    }

    #[cfg(test)]
    pub(super) fn from_file(file: UserFile) -> Self {
        let current = Mutex::new(Arc::new(file));
        let path = PathBuf::new();
        Self { path, current }
    }

    pub(super) fn current(&self) -> Arc<UserFile> {
        Arc::clone(&self.current.lock())
    }

    /// Reads the file again and returns the number of users. On error, the previous users stay in
    /// effect.
    pub(super) fn reload(&self) -> Result<usize, UserFileError> {
        let file = Arc::new(UserFile::load(&self.path)?);
        let user_count = file.len();
        *self.current.lock() = file;
        Ok(user_count)
    }
}

#[cfg(test)]
#[path = "user_file_tests.rs"]
mod tests;
