//! Binds client IDs to names, so that one principal cannot occupy the IDs of another.
//!
//! A pattern has one placeholder for a name, and at most one `*`. The character next to the `*`, on
//! the side of the name, is the *separator*, and `*` matches only text without it. An ID therefore
//! belongs to at most one name: under `${username}-*`, `a-b-1` belongs to `a-b`, and not to `a`.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// The name that a pattern's placeholder stands for.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum NameSource {
    /// `${username}`: the principal's name.
    UserName,
    /// `${cert_common_name}`: the Common Name of a verified certificate.
    CommonName,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ClientIdPattern {
    text: String,
    source: NameSource,
    before: Affix,
    after: Affix,
}

/// The part of a pattern on one side of its placeholder.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Affix {
    Literal(String),
    /// The text before and after a `*`, which does not match `separator`.
    Wildcard {
        head: String,
        tail: String,
        separator: char,
    },
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ClientIdPatternError {
    #[error("the pattern needs one placeholder: `${{username}}` or `${{cert_common_name}}`")]
    Placeholder,
    #[error("the pattern may contain only one `*`")]
    SeveralWildcards,
    #[error(
        "put a separator between the placeholder and `*`, as in `${{username}}:*`; otherwise one \
         user could take the client IDs of another whose name is longer"
    )]
    NoSeparator,
}

impl ClientIdPattern {
    pub const fn source(&self) -> NameSource {
        self.source
    }

    /// The name to which `id` belongs, or `None` if the ID does not match the pattern.
    pub fn name_in<'a>(&self, id: &'a str) -> Option<&'a str> {
        let rest = self.before.strip_from_start(id)?;
        let name = self.after.strip_from_end(rest)?;
        Some(name).filter(|name| !name.is_empty())
    }
}

impl Affix {
    /// `separator` picks the separator from the text before and after the `*`.
    fn parse(
        text: &str,
        separator: impl FnOnce(&str, &str) -> Option<char>,
    ) -> Result<Self, ClientIdPatternError> {
        let Some((head, tail)) = text.split_once('*') else {
            return Ok(Self::Literal(text.to_owned()));
        };
        Ok(Self::Wildcard {
            head: head.to_owned(),
            tail: tail.to_owned(),
            separator: separator(head, tail).ok_or(ClientIdPatternError::NoSeparator)?,
        })
    }

    fn strip_from_start<'a>(&self, id: &'a str) -> Option<&'a str> {
        match self {
            Self::Literal(text) => id.strip_prefix(text.as_str()),
            Self::Wildcard {
                head,
                tail,
                separator,
            } => {
                let rest = id.strip_prefix(head.as_str())?;
                let rest = rest.trim_start_matches(|other: char| other != *separator);
                rest.strip_prefix(tail.as_str())
            }
        }
    }

    fn strip_from_end<'a>(&self, id: &'a str) -> Option<&'a str> {
        match self {
            Self::Literal(text) => id.strip_suffix(text.as_str()),
            Self::Wildcard {
                head,
                tail,
                separator,
            } => {
                let rest = id.strip_suffix(tail.as_str())?;
                let rest = rest.trim_end_matches(|other: char| other != *separator);
                rest.strip_suffix(head.as_str())
            }
        }
    }
}

impl FromStr for ClientIdPattern {
    type Err = ClientIdPatternError;

    fn from_str(text: &str) -> Result<Self, ClientIdPatternError> {
        let invalid = ClientIdPatternError::Placeholder;
        let (before, rest) = text.split_once("${").ok_or(invalid)?;
        let (placeholder, after) = rest.split_once('}').ok_or(invalid)?;
        let source = match placeholder {
            "username" => NameSource::UserName,
            "cert_common_name" => NameSource::CommonName,
            _ => return Err(invalid),
        };
        if after.contains("${") {
            return Err(invalid);
        }
        if text.matches('*').count() > 1 {
            return Err(ClientIdPatternError::SeveralWildcards);
        }
        Ok(Self {
            text: text.to_owned(),
            source,
            before: Affix::parse(before, |_, tail| tail.chars().next())?,
            after: Affix::parse(after, |head, _| head.chars().next_back())?,
        })
    }
}

impl fmt::Display for ClientIdPattern {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str(&self.text)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn client_id_belongs_to_at_most_one_name() {
        for (pattern, id, name) in [
            ("${username}", "a-b", Some("a-b")),
            ("${username}-*", "a-1", Some("a")),
            ("${username}-*", "a-", Some("a")),
            ("${username}-*", "a-b-1", Some("a-b")),
            ("${username}-*", "a", None),
            ("${username}-*", "-1", None),
            ("${username}:*", "a:550e-8400", Some("a")),
            ("x/${username}/v-*.mq", "x/a/b/v-1.mq", Some("a/b")),
            ("x/${username}/v-*.mq", "y/a/v-1.mq", None),
            ("x/${username}/v-*.mq", "x/a/v-1-2.mq", None),
            ("*@${cert_common_name}", "1@a@b", Some("a@b")),
            ("*é${username}", "üéa", Some("a")),
        ] {
            let parsed: ClientIdPattern = pattern.parse().unwrap();
            assert_eq!(parsed.name_in(id), name, "{pattern} {id}");
            assert_eq!(parsed.to_string(), pattern);
        }
    }

    #[test]
    fn pattern_that_binds_nothing_or_is_ambiguous_is_rejected() {
        use ClientIdPatternError::{NoSeparator, Placeholder, SeveralWildcards};
        for (pattern, error) in [
            ("", Placeholder),
            ("device-*", Placeholder),
            ("${clientid}", Placeholder),
            ("${username", Placeholder),
            ("${username}-${username}", Placeholder),
            ("*-${username}-*", SeveralWildcards),
            ("${username}*", NoSeparator),
            ("*${username}", NoSeparator),
        ] {
            assert_eq!(pattern.parse::<ClientIdPattern>(), Err(error), "{pattern}");
        }
    }
}
