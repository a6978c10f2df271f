//! The topics to which an ACL rule applies, and how they relate to a topic or a filter.

use std::fmt;

use compact_str::CompactString;
use rkyv::{Archive, Deserialize, Serialize};

use super::rule::RuleError;
use crate::limits::MAX_RULE_TEXT_BYTES;
use crate::tenant;
use crate::text;
use crate::topic::filter::{check_pattern, pattern_is_wildcard};

#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum RuleTopic {
    /// Every topic. Unlike `#`, this includes the topics that start with `$`.
    Any,
    /// The topics that match a filter.
    Filter(TopicTemplate),
    /// Exactly this filter in a SUBSCRIBE, as with EMQX's `eq`. It always contains a wildcard,
    /// because [`RuleTopic::literal`] turns other text into an equivalent `Filter`.
    Literal(TopicTemplate),
}

/// A topic filter that may contain the placeholders `${username}`, `${clientid}` and, for a dollar
/// sign, `${$}`.
#[derive(Clone, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TopicTemplate {
    text: String,
    has_placeholders: bool,
}

/// The topics that match all of some filters, and none of some others. By default, every topic. The
/// filters are those of rules, with their placeholders substituted.
#[derive(Clone, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub struct TopicSet {
    pub all_of: Vec<String>,
    pub none_of: Vec<String>,
}

/// How the topics of a rule relate to those of a request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum Relation {
    /// The rule applies to all topics of the request.
    Covers,
    /// It applies to some of them.
    Overlaps,
    Disjoint,
}

/// The values of the placeholders for one client.
#[derive(Clone, Copy, Debug)]
pub(super) struct Placeholders<'a> {
    pub(super) username: Option<&'a str>,
    pub(super) client_id: &'a str,
}

impl TopicSet {
    /// Exact if `request` is a topic. For a filter, it can be true although no topic is in both.
    pub fn intersects(&self, request: &str) -> bool {
        let request = tenant::plain(request);
        let relate = |filter: &String| relation(filter.as_bytes(), request.as_bytes());
        let mut required = self.all_of.iter().map(relate);
        let mut excluded = self.none_of.iter().map(relate);
        required.all(|found| found != Relation::Disjoint)
            && excluded.all(|found| found != Relation::Covers)
    }
}

impl RuleTopic {
    /// Parses a filter with optional placeholders.
    pub fn filter(text: &str) -> Result<Self, RuleError> {
        check_filter(text)?;
        let mut rest = text;
        while let Some((_, after)) = rest.split_once("${") {
            let (name, after) = after.split_once('}').unwrap_or(("", after));
            if !matches!(name, "username" | "clientid" | "$") {
                return Err(RuleError::UnknownPlaceholder(name.to_owned()));
            }
            rest = after;
        }
        Ok(Self::Filter(TopicTemplate {
            text: text.to_owned(),
            has_placeholders: text.contains("${"),
        }))
    }

    /// Parses text that is compared literally, without wildcards or placeholders.
    pub fn literal(text: &str) -> Result<Self, RuleError> {
        check_filter(text)?;
        if !pattern_is_wildcard(text) {
            return Self::filter(&text.replace("${", "${$}{"));
        }
        Ok(Self::Literal(TopicTemplate {
            text: text.to_owned(),
            has_placeholders: false,
        }))
    }

    pub(super) const fn has_placeholders(&self) -> bool {
        matches!(self, Self::Filter(template) if template.has_placeholders)
    }

    /// The filter as written, or `None` for `Any`.
    pub fn as_str(&self) -> Option<&str> {
        match self {
            Self::Any => None,
            Self::Filter(template) | Self::Literal(template) => Some(&template.text),
        }
    }
}

impl fmt::Display for RuleTopic {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        match self {
            Self::Any => f.write_str("(any)"),
            Self::Filter(template) => f.write_str(&template.text),
            Self::Literal(template) => write!(f, "eq {}", template.text),
        }
    }
}

fn check_filter(text: &str) -> Result<(), RuleError> {
    if text.len() > MAX_RULE_TEXT_BYTES {
        return Err(RuleError::TooLong);
    }
    if text == "$share" || text.starts_with("$share/") {
        return Err(RuleError::SharedFilter);
    }
    text::check(text).map_err(|error| RuleError::Filter(error.into()))?;
    check_pattern(text).map_err(RuleError::Filter)
}

impl TopicTemplate {
    pub(super) fn as_str(&self) -> &str {
        &self.text
    }

    /// Substitutes the placeholders, and relates the result to `request`, a topic or a filter.
    /// `is_grant` is set for an allow rule, which matches nothing if a substituted value contains
    /// `+`, `#` or `/`, or puts `$` at the start of the filter. A deny rule substitutes such a
    /// value unchanged, so that a client cannot evade the rule by its choice of name.
    #[inline]
    pub(super) fn relation(
        &self,
        request: &str,
        values: Placeholders<'_>,
        is_grant: bool,
    ) -> Relation {
        if !self.has_placeholders {
            return relation(self.text.as_bytes(), request.as_bytes());
        }
        match self.expand(values, is_grant) {
            Some(pattern) => relation(pattern.as_bytes(), request.as_bytes()),
            None => Relation::Disjoint,
        }
    }

    pub(super) fn expand(&self, values: Placeholders<'_>, is_grant: bool) -> Option<CompactString> {
        let mut expanded = CompactString::default();
        let mut rest = self.text.as_str();
        while let Some(start) = rest.as_bytes().windows(2).position(|pair| pair == b"${") {
            expanded.push_str(rest.get(..start)?);
            rest = rest.get(start..)?;
            if let Some(after) = rest.strip_prefix("${$}") {
                expanded.push('$');
                rest = after;
                continue;
            }
            let value;
            (value, rest) = match rest.strip_prefix("${username}") {
                Some(after) => (values.username?, after),
                None => (values.client_id, rest.strip_prefix("${clientid}")?),
            };
            // A leading `$` would reach the topics that are reserved for the server.
            let widens = value.bytes().any(|byte| matches!(byte, b'+' | b'#' | b'/'))
                || expanded.is_empty() && value.starts_with('$');
            if is_grant && widens {
                return None;
            }
            expanded.push_str(value);
        }
        expanded.push_str(rest);
        Some(expanded)
    }
}

/// Compares a rule's `pattern` with a `request`, which is a topic or a filter.
#[inline]
fn relation(pattern: &[u8], request: &[u8]) -> Relation {
    // A leading wildcard does not match a topic that starts with `$`.
    if let (Some(b'$'), Some(b'+' | b'#')) | (Some(b'+' | b'#'), Some(b'$')) =
        (pattern.first(), request.first())
    {
        return Relation::Disjoint;
    }
    let mut relation = Relation::Covers;
    // The remaining levels. One of them can have 64 KB, so it is not split off unless it matches.
    let mut request = Rest::Levels(request);
    for level in pattern.split(|byte| *byte == b'/') {
        if level == b"#" {
            return relation;
        }
        if request.after(b"#").is_some() {
            return Relation::Overlaps;
        }
        let rest = if level == b"+" {
            request.after_any()
        } else if let Some(rest) = request.after(b"+") {
            relation = Relation::Overlaps;
            Some(rest)
        } else {
            request.after(level)
        };
        let Some(rest) = rest else {
            return Relation::Disjoint;
        };
        request = rest;
    }
    match request {
        Rest::End => relation,
        Rest::Levels(_) if request.after(b"#").is_some() => Relation::Overlaps,
        Rest::Levels(_) => Relation::Disjoint,
    }
}

/// What remains of a topic or filter. An empty slice is one empty level.
#[derive(Clone, Copy)]
enum Rest<'a> {
    Levels(&'a [u8]),
    End,
}

impl Rest<'_> {
    /// `None` unless the next level is `level`.
    #[inline]
    fn after(self, level: &[u8]) -> Option<Self> {
        let Self::Levels(levels) = self else {
            return None;
        };
        match levels.strip_prefix(level)? {
            [] => Some(Self::End),
            [b'/', rest @ ..] => Some(Self::Levels(rest)),
            _ => None,
        }
    }

    /// `None` if there is no next level.
    #[inline]
    fn after_any(self) -> Option<Self> {
        let Self::Levels(levels) = self else {
            return None;
        };
        let separator = memchr::memchr(b'/', levels);
        Some(separator.map_or(Self::End, |at| Self::Levels(&levels[at + 1..])))
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;
    use proptest::sample::select;

    use super::*;

    /// The definition, which splits both sides.
    fn relation_of_levels(pattern: &[&str], request: &[&str]) -> Relation {
        match (pattern, request) {
            (["#", ..], _) | ([], []) => Relation::Covers,
            (_, ["#", ..]) => Relation::Overlaps,
            ([], _) | (_, []) => Relation::Disjoint,
            ([level, pattern @ ..], [other, request @ ..]) => {
                let rest = relation_of_levels(pattern, request);
                if *level == "+" || level == other {
                    rest
                } else if *other == "+" && rest != Relation::Disjoint {
                    Relation::Overlaps
                } else {
                    Relation::Disjoint
                }
            }
        }
    }

    /// The substituted value of a deny rule can contain wildcards anywhere.
    fn levels() -> impl Strategy<Value = Vec<&'static str>> {
        let level = select(vec!["", "a", "ab", "+", "#", "+a", "#a"]);
        proptest::collection::vec(level, 1..4)
    }

    proptest! {
        #![proptest_config(ProptestConfig::with_cases(5_000))]

        #[test]
        fn relation_equals_a_comparison_of_all_levels(pattern in levels(), request in levels()) {
            let found = relation(pattern.join("/").as_bytes(), request.join("/").as_bytes());
            prop_assert_eq!(found, relation_of_levels(&pattern, &request));
        }
    }
}
