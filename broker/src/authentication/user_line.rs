//! Generates a line of the user file, `user:salt:iterations:stored-key:server-key`, from a name and
//! password. The file lists the MQTT users with their SCRAM keys (RFC 5802) instead of passwords.

use std::num::NonZeroU32;
use std::ops::RangeInclusive;

use data_encoding::BASE64;
use ring::rand::{SecureRandom, SystemRandom};

use super::credentials::Credentials;
use super::error::GenerateLineError;
use super::password::{check_name, check_password};

/// Allowed PBKDF2 iteration counts: from the minimum of RFC 7677 up to about one second of work.
pub(super) const ITERATIONS_RANGE: RangeInclusive<u32> = 4096..=2_000_000;
/// Allowed salt lengths. To hide which users exist, the broker answers an unknown user with a decoy
/// salt taken from one SHA-256 digest, so a real salt must not exceed the digest's 32 bytes.
pub(super) const SALT_BYTES_RANGE: RangeInclusive<usize> = 8..=32;
const GENERATED_SALT_BYTES: usize = 16;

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

pub(super) fn validate_iterations(iterations: u32) -> Option<NonZeroU32> {
    let is_in_range = ITERATIONS_RANGE.contains(&iterations);
    NonZeroU32::new(iterations).filter(|_| is_in_range)
}
