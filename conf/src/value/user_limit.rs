//! A limit for the clients of some users.

use std::fmt;
use std::num::NonZeroU16;
use std::ops::RangeInclusive;

use quorate_model::access::UserName;

use super::syntax::parse_integer;
use crate::diagnostics::Problem;

/// `NAME=NUMBER`. A name that ends with `*` is a prefix.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct UserLimit {
    pub pattern: String,
    pub limit: NonZeroU16,
}

impl UserLimit {
    pub(crate) fn parse(text: &str, range: &RangeInclusive<u32>) -> Result<Self, Problem> {
        // The name of a certificate can contain `=`.
        let parts = text
            .rsplit_once('=')
            .filter(|(pattern, _)| !pattern.is_empty());
        let Some((pattern, limit)) = parts else {
            return Err(Problem::new("expected USER=NUMBER"));
        };
        if pattern.strip_suffix('*').unwrap_or(pattern).contains('*') {
            return Err(Problem::new("`*` may only end a name"));
        }
        Ok(Self {
            pattern: pattern.to_owned(),
            limit: parse_integer(limit, range)?,
        })
    }

    pub(crate) fn matches(&self, user: &UserName) -> bool {
        match self.pattern.strip_suffix('*') {
            Some(prefix) => user.as_str().starts_with(prefix),
            None => user.as_str() == self.pattern,
        }
    }
}

impl fmt::Display for UserLimit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={}", self.pattern, self.limit)
    }
}
