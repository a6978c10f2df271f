//! Parsers for the files from which users and ACL rules are loaded. They do no I/O.
//!
//! - `mosquitto`: password files and ACL files.
//! - `emqx_users`: user exports in CSV or JSON.
//! - `erlang`, `emqx_acl`: the syntax and the meaning of `acl.conf`.
//! - `access_file`: Quorate's own TOML format.
//! - `budget`: bounds the rules that a file expands to.
//!
//! A parser returns either the whole file or its first error. An entry that Quorate cannot
//! represent is an error, because skipping it could widen access. Errors never quote a password or
//! a hash.

mod access_file;
mod budget;
mod emqx_acl;
mod emqx_users;
mod erlang;
mod mosquitto;
#[cfg(test)]
mod tests;

use std::collections::HashSet;
use std::fmt;

use quorate_model::access::{PasswordHash, RuleError, RuleTopic, UserName};
use quorate_model::retained::QoS;
use thiserror::Error;

pub use self::access_file::{AccessFile, access_file};
pub use self::emqx_acl::emqx_rules;
pub use self::emqx_users::{EmqxHashing, emqx_users};
pub use self::mosquitto::{mosquitto_rules, mosquitto_users};
use crate::password;

/// The limit of [`password::hash`], checked here so that the error has a line number.
const MAX_CLEARTEXT_BYTES: usize = 1024;

#[derive(Clone, Debug, PartialEq, Eq, Error)]
#[error("line {line}: {message}")]
pub struct ImportError {
    /// Counted from 1.
    pub line: usize,
    pub message: String,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ImportedUser {
    pub name: UserName,
    pub secret: ImportedSecret,
    pub is_superuser: bool,
}

#[derive(Clone, PartialEq, Eq)]
pub enum ImportedSecret {
    Hash(PasswordHash),
    /// A password that the caller must hash.
    Cleartext(String),
}

impl ImportError {
    /// An error at a byte offset. Scans `text`, so call it only once an error has occurred.
    fn at(text: &str, offset: usize, message: impl Into<String>) -> Self {
        let before = text.bytes().take(offset);
        Self {
            line: 1 + before.filter(|byte| *byte == b'\n').count(),
            message: message.into(),
        }
    }
}

impl ImportedSecret {
    fn hash(encoded: &str) -> Result<Self, String> {
        password::parse(encoded).map(Self::Hash).map_err(to_message)
    }

    fn cleartext(password: &str) -> Result<Self, String> {
        match password.len() {
            1..=MAX_CLEARTEXT_BYTES => Ok(Self::Cleartext(password.to_owned())),
            _ => Err(format!(
                "a password must have 1 to {MAX_CLEARTEXT_BYTES} bytes"
            )),
        }
    }
}

impl fmt::Debug for ImportedSecret {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str(match self {
            Self::Hash(_) => "Hash(<redacted>)",
            Self::Cleartext(_) => "Cleartext(<redacted>)",
        })
    }
}

/// The users of one file, in order and with distinct names.
#[derive(Default)]
struct UserList {
    users: Vec<ImportedUser>,
    names: HashSet<UserName>,
}

impl UserList {
    fn add(
        &mut self,
        name: &str,
        secret: ImportedSecret,
        is_superuser: bool,
    ) -> Result<(), String> {
        let name = UserName::for_user(name).map_err(to_message)?;
        if !self.names.insert(name.clone()) {
            return Err(format!("the user {name:?} appears twice; remove one entry"));
        }
        self.users.push(ImportedUser {
            name,
            secret,
            is_superuser,
        });
        Ok(())
    }
}

fn to_message(error: impl fmt::Display) -> String {
    error.to_string()
}

/// Removes the byte order mark that some editors and spreadsheets write.
fn without_bom(text: &str) -> &str {
    text.strip_prefix('\u{feff}').unwrap_or(text)
}

/// Parses a filter with placeholders or, after the prefix `eq `, a literal one.
fn rule_topic(text: &str) -> Result<RuleTopic, RuleError> {
    match text.strip_prefix("eq ") {
        Some(literal) => RuleTopic::literal(literal),
        None => RuleTopic::filter(text),
    }
}

fn qos_level(level: i64) -> Option<QoS> {
    match level {
        0 => Some(QoS::AtMostOnce),
        1 => Some(QoS::AtLeastOnce),
        2 => Some(QoS::ExactlyOnce),
        _ => None,
    }
}
