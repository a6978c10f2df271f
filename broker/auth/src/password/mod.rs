//! Creates and verifies password hashes.
//!
//! New passwords get the native scheme, which also serves SCRAM. The others exist so that users
//! can be imported with their hashes. Binary fields are in standard base64 with padding.
//!
//! | Encoding | Origin |
//! | --- | --- |
//! | `$scram-sha-256$ITERATIONS$SALT$STORED_KEY$SERVER_KEY` | Native |
//! | `$6$SALT$DIGEST`, `$7$ITERATIONS$SALT$DIGEST`, `$argon2id$...` | mosquitto |
//! | `$2a$...`, `$2b$...`, `$2y$...` | bcrypt |
//! | `$digest$ALGORITHM$POSITION$SALT$DIGEST` | EMQX; the salt is a `prefix` or a `suffix` |
//! | `$pbkdf2$MAC$ITERATIONS$SALT$KEY` | EMQX |

mod keys;
mod schemes;
#[cfg(test)]
mod tests;

use data_encoding::BASE64;
pub(crate) use keys::{Digest, ScramKeys};
use quorate_conf::SaltPosition;
use quorate_model::access::{PasswordHash, UserName};
use quorate_model::ids::ClusterId;
use ring::rand::{SecureRandom, SystemRandom};
use schemes::Hash;
pub use schemes::HashError;
use thiserror::Error;

const MAX_PASSWORD_BYTES: usize = 1024;

/// Why a password cannot be hashed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum PasswordError {
    #[error("a password must not be empty")]
    Empty,
    #[error("a password must not be longer than {MAX_PASSWORD_BYTES} bytes")]
    TooLong,
    #[error("the system's random number generator failed")]
    RandomUnavailable,
}

/// Hashes a password with a random salt. Takes milliseconds.
pub fn hash(password: &[u8]) -> Result<PasswordHash, PasswordError> {
    check(password)?;
    let mut salt = [0; keys::SALT_BYTES];
    let filled = SystemRandom::new().fill(&mut salt);
    filled.map_err(|_| PasswordError::RandomUnavailable)?;
    Ok(ScramKeys::derive(password, &salt, keys::ITERATIONS).encode())
}

/// Like [`hash`], but the salt depends only on the cluster and the user. Hashing an unchanged
/// password again therefore gives the same hash, and does not disconnect the user's clients.
pub fn hash_for(
    cluster: ClusterId,
    name: &UserName,
    password: &[u8],
) -> Result<PasswordHash, PasswordError> {
    check(password)?;
    let salt = keys::salt_for(cluster, name);
    Ok(ScramKeys::derive(password, &salt, keys::ITERATIONS).encode())
}

/// The hash of a user that cannot log in. As in `/etc/shadow`, it is invalid and matches nothing.
pub fn locked() -> PasswordHash {
    PasswordHash::new("!")
}

/// Like [`hash`], but with the salt and cost of `previous` if that is native. SCRAM sends both
/// before it knows the client's password, so it can accept two passwords only if they share them.
pub fn hash_like(previous: &PasswordHash, password: &[u8]) -> Result<PasswordHash, PasswordError> {
    let Some(previous) = scram_keys(previous) else {
        return hash(password);
    };
    check(password)?;
    Ok(ScramKeys::derive(password, &previous.salt, previous.iterations).encode())
}

/// Validates an encoded hash, including its cost: any client can make a node compute it.
pub fn parse(text: &str) -> Result<PasswordHash, HashError> {
    Hash::parse(text).map(|_| PasswordHash::new(text))
}

/// Encodes one of EMQX's digests for [`parse`].
pub(crate) fn encode_digest(
    algorithm: &str,
    position: SaltPosition,
    salt: &str,
    digest: &[u8],
) -> String {
    let (position, salt) = match position {
        SaltPosition::Suffix if !salt.is_empty() => ("suffix", salt),
        SaltPosition::Prefix | SaltPosition::Suffix => ("prefix", salt),
        SaltPosition::Disable => ("prefix", ""),
    };
    let salt = BASE64.encode(salt.as_bytes());
    let digest = BASE64.encode(digest);
    format!("$digest${algorithm}${position}${salt}${digest}")
}

/// Encodes one of EMQX's derived keys for [`parse`].
pub(crate) fn encode_pbkdf2(mac: &str, iterations: u32, salt: &str, key: &[u8]) -> String {
    let salt = BASE64.encode(salt.as_bytes());
    let key = BASE64.encode(key);
    format!("$pbkdf2${mac}${iterations}${salt}${key}")
}

/// Whether release 0.3 lacks the hash's algorithm.
pub fn needs_version_4(hash: &PasswordHash) -> bool {
    let text = hash.reveal();
    text.starts_with("$pbkdf2$md5$") || text.starts_with("$pbkdf2$sha224$")
}

/// Whether `password` matches. An invalid hash matches nothing. This can block for seconds.
pub fn verify(hash: &PasswordHash, password: &[u8]) -> bool {
    check(password).is_ok() && Hash::parse(hash.reveal()).is_ok_and(|hash| hash.verify(password))
}

pub(crate) fn find_match<'a>(
    hashes: &'a [PasswordHash],
    password: &[u8],
) -> Option<&'a PasswordHash> {
    hashes.iter().find(|hash| verify(hash, password))
}

/// The name of the hash's algorithm, for display.
pub fn scheme(hash: &PasswordHash) -> &'static str {
    if *hash == locked() {
        return "locked";
    }
    Hash::parse(hash.reveal()).map_or("unknown", |hash| hash.name())
}

/// `None` unless the hash is native.
pub(crate) fn scram_keys(hash: &PasswordHash) -> Option<ScramKeys> {
    match Hash::parse(hash.reveal()) {
        Ok(Hash::Scram(keys)) => Some(keys),
        _ => None,
    }
}

/// Whether any user could have this password.
pub const fn check(password: &[u8]) -> Result<(), PasswordError> {
    match password.len() {
        0 => Err(PasswordError::Empty),
        1..=MAX_PASSWORD_BYTES => Ok(()),
        _ => Err(PasswordError::TooLong),
    }
}
