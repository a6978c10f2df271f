//! Errors from reading the user file and generating its lines. No message contains a salt, a key or
//! a password.

use std::io;
use std::path::PathBuf;

use thiserror::Error;

use super::password::{MAX_NAME_BYTES, MAX_PASSWORD_BYTES};
use super::user_file::{ITERATIONS_RANGE, SALT_BYTES_RANGE};

/// Why the user file could not be loaded. After a failed reload, the previous users stay in effect.
#[derive(Debug, Error)]
pub enum UserFileError {
    #[error(
        "cannot read user file {path:?}: {source}; check that it exists, is text and is \
         readable by the broker's user"
    )]
    Unreadable { path: PathBuf, source: io::Error },
    #[error("{path:?}, line {line}: {error}")]
    Line {
        path: PathBuf,
        line: usize,
        error: ParseLineError,
    },
    #[error(
        "user file {path:?} contains no users; add a line for each user, or remove the file from \
         the configuration to allow all clients"
    )]
    Empty { path: PathBuf },
}

/// Why a line of the user file is invalid.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ParseLineError {
    #[error(
        "expected 5 fields (`user:salt:iterations:stored-key:server-key`), found {found}; \
         regenerate the line"
    )]
    FieldCount { found: usize },
    #[error("the user name {0}; regenerate the line with a different name")]
    Name(TextError),
    #[error("duplicate user; keep only one line per user")]
    DuplicateUser,
    #[error("the {0} is not valid base64; regenerate the line")]
    Base64(&'static str),
    #[error(
        "the salt is {found} bytes long, expected {} to {}; regenerate the line",
        SALT_BYTES_RANGE.start(),
        SALT_BYTES_RANGE.end()
    )]
    SaltLength { found: usize },
    #[error("the {field} is {found} bytes long, expected 32 (SHA-256); regenerate the line")]
    KeyLength { field: &'static str, found: usize },
    #[error(
        "the iteration count must be a number from {} to {}; regenerate the line",
        ITERATIONS_RANGE.start(),
        ITERATIONS_RANGE.end()
    )]
    Iterations,
    #[error(
        "the iteration count is {found}, but earlier lines use {expected}; all lines must use the \
         same count, or clients could tell which users exist; regenerate the line with \
         {expected} iterations"
    )]
    IterationsMismatch { found: u32, expected: u32 },
    #[error(
        "the salt is {found} bytes long, but earlier lines use {expected}; all salts must have \
         the same length, or clients could tell which users exist; regenerate the line"
    )]
    SaltLengthMismatch { found: usize, expected: usize },
}

/// Why a user file line could not be generated.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum GenerateLineError {
    #[error("the user name {0}; choose a different one")]
    Name(TextError),
    #[error("the password {0}; choose a different one")]
    Password(TextError),
    #[error(
        "the iteration count must be from {} to {}, not {found}; most clients expect 4096",
        ITERATIONS_RANGE.start(),
        ITERATIONS_RANGE.end()
    )]
    Iterations { found: u32 },
    #[error("the system's random number generator failed")]
    RandomUnavailable,
}

/// Why a user name or password is invalid. Each message completes "the user name ..." or "the
/// password ...".
#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum TextError {
    #[error("is empty")]
    Empty,
    #[error("is longer than {MAX_NAME_BYTES} bytes")]
    NameTooLong,
    #[error("is longer than {MAX_PASSWORD_BYTES} bytes")]
    PasswordTooLong,
    #[error("contains characters other than printable ASCII")]
    NotPrintableAscii,
    #[error("starts with `#`, which marks a comment in the user file")]
    StartsWithHash,
    #[error("contains `:`, which separates fields in the user file")]
    ContainsColon,
}
