//! A pattern that selects consumers of the message log by client ID, principal or group name.

use std::fmt;
use std::str::FromStr;

use quorate_model::access::{Tenants, UserName};
use quorate_model::ids::TenantId;
use quorate_model::session::reader_id::ReaderId;

use super::name_pattern;

/// `client:NAME`, `user:NAME`, `group:NAME` or `*`. A name that ends with `*` is a prefix.
/// It selects from the default tenant, unless the name has the form `TENANT:NAME`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum ConsumerPattern {
    All,
    Client(String),
    User(String),
    Group(String),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum ConsumerPatternError {
    #[error("expected client:NAME, user:NAME, group:NAME or *")]
    Syntax,
    #[error("`*` may only end a name")]
    InnerWildcard,
}

impl ConsumerPattern {
    /// `user` is the principal to which the consumer's backlog is charged.
    pub fn matches(&self, consumer: &ReaderId, user: Option<&UserName>, tenants: &Tenants) -> bool {
        let tenant = consumer.tenant();
        let (pattern, name) = match (self, consumer) {
            (Self::All, _) => return tenant.is_default(),
            (Self::User(pattern), _) => (pattern, user.map(UserName::plain)),
            (Self::Client(pattern), ReaderId::Session(client)) => (pattern, Some(client.plain())),
            (Self::Group(pattern), ReaderId::Group(filter)) => (pattern, filter.share_group()),
            (Self::Client(_) | Self::Group(_), _) => return false,
        };
        name.is_some_and(|name| name_pattern::matches(pattern, tenant, name, tenants))
    }

    /// The only tenant whose consumers can match.
    pub fn tenant(&self, tenants: &Tenants) -> TenantId {
        match self {
            Self::All => TenantId::DEFAULT,
            Self::Client(name) | Self::User(name) | Self::Group(name) => {
                tenants.split_login(name).0
            }
        }
    }

    /// The user, if this pattern names one in full.
    pub fn exact_user(&self, tenants: &Tenants) -> Option<UserName> {
        match self {
            Self::User(login) if !login.ends_with('*') => {
                let (tenant, name) = tenants.split_login(login);
                UserName::in_tenant(tenant, name).ok()
            }
            _ => None,
        }
    }

    /// The tenant and the start of the plain names, if this pattern selects users by prefix.
    pub fn user_prefix(&self, tenants: &Tenants) -> Option<(TenantId, &str)> {
        let Self::User(login) = self else {
            return None;
        };
        let (tenant, name) = tenants.split_login(login);
        Some((tenant, name.strip_suffix('*')?))
    }
}

impl FromStr for ConsumerPattern {
    type Err = ConsumerPatternError;

    fn from_str(text: &str) -> Result<Self, Self::Err> {
        if text == "*" {
            return Ok(Self::All);
        }
        let (kind, name) = text.split_once(':').ok_or(ConsumerPatternError::Syntax)?;
        if name.strip_suffix('*').unwrap_or(name).contains('*') {
            return Err(ConsumerPatternError::InnerWildcard);
        }
        match kind {
            _ if name.is_empty() => Err(ConsumerPatternError::Syntax),
            "client" => Ok(Self::Client(name.to_owned())),
            "user" => Ok(Self::User(name.to_owned())),
            "group" => Ok(Self::Group(name.to_owned())),
            _ => Err(ConsumerPatternError::Syntax),
        }
    }
}

impl fmt::Display for ConsumerPattern {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::All => formatter.write_str("*"),
            Self::Client(name) => write!(formatter, "client:{name}"),
            Self::User(name) => write!(formatter, "user:{name}"),
            Self::Group(name) => write!(formatter, "group:{name}"),
        }
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::session::client_id::ClientId;
    use quorate_model::topic::filter::TopicFilter;

    use super::*;

    #[test]
    fn selects_sessions_and_groups() {
        let session = ReaderId::Session(ClientId::new("orders-1").unwrap());
        let group = ReaderId::Group(TopicFilter::new("$share/orders/new/#").unwrap());
        let user = UserName::new("billing").unwrap();
        for (text, expected) in [
            ("*", [true, true]),
            ("client:orders-1", [true, false]),
            ("client:orders", [false, false]),
            ("client:orders*", [true, false]),
            ("group:orders", [false, true]),
            ("user:*", [true, false]),
        ] {
            let pattern: ConsumerPattern = text.parse().unwrap();
            assert_eq!(pattern.to_string(), text);
            let matches = [
                pattern.matches(&session, Some(&user), &Tenants::default()),
                pattern.matches(&group, None, &Tenants::default()),
            ];
            assert_eq!(matches, expected, "{text}");
        }
        for invalid in ["", "orders", "client:", "topic:a", "user:a*b"] {
            invalid.parse::<ConsumerPattern>().unwrap_err();
        }
    }

    #[test]
    fn pattern_without_a_tenant_selects_nothing_of_a_tenant() {
        let tenant = TenantId::new(1);
        let session = ReaderId::Session(ClientId::in_tenant(tenant, "orders-1").unwrap());
        let group = ReaderId::Group(TopicFilter::in_tenant(tenant, "$share/orders-1/#").unwrap());
        let user = UserName::in_tenant(tenant, "billing").unwrap();
        for text in ["group:orders-*", "client:*", "client:$*", "user:*", "*"] {
            let pattern: ConsumerPattern = text.parse().unwrap();
            for consumer in [&session, &group] {
                let matches = pattern.matches(consumer, Some(&user), &Tenants::default());
                assert!(!matches, "{text}");
            }
        }
    }
}
