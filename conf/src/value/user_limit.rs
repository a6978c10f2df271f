//! A limit for the clients of some users.

use std::fmt;
use std::num::NonZeroU16;
use std::ops::RangeInclusive;

use quorate_model::access::{Tenants, UserName};

use super::name_pattern;
use super::syntax::parse_integer;
use crate::diagnostics::Problem;

/// `NAME=NUMBER` or `TENANT:NAME=NUMBER`. A name that ends with `*` is a prefix.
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

    pub(crate) fn matches(&self, user: &UserName, tenants: &Tenants) -> bool {
        name_pattern::matches(&self.pattern, user.tenant(), user.plain(), tenants)
    }
}

impl fmt::Display for UserLimit {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(formatter, "{}={}", self.pattern, self.limit)
    }
}
