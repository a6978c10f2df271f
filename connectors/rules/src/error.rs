//! Errors of parsing and evaluation.

const MAX_QUOTED_BYTES: usize = 40;
/// A comparison costs the product of two lengths, and a schema can have 25,000 names.
const MAX_COMPARED_BYTES: usize = 96;
const MAX_COMPARISONS: usize = 1_024;

pub(crate) type ParseResult<T> = Result<T, SyntaxError>;
pub(crate) type EvalResult<T> = Result<T, EvalError>;

/// A mistake in a rule or a template. Lines and columns count from 1; columns count characters.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("line {line}, column {column}: {message}")]
pub struct SyntaxError {
    pub line: usize,
    pub column: usize,
    pub message: String,
}

impl SyntaxError {
    /// `offset` is in bytes.
    pub(crate) fn at(source: &str, offset: usize, message: impl Into<String>) -> Self {
        let before = source.get(..offset).unwrap_or(source);
        let last_line = before.rsplit('\n').next().unwrap_or_default();
        Self {
            line: before.matches('\n').count() + 1,
            column: last_line.chars().count() + 1,
            message: message.into(),
        }
    }
}

/// Why a rule or a template cannot be applied to a message.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
#[error("{message}")]
pub struct EvalError {
    message: String,
    stage: Stage,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Stage {
    Decoding,
    Computing,
}

impl EvalError {
    pub(crate) fn new(message: impl Into<String>) -> Self {
        Self {
            message: message.into(),
            stage: Stage::Computing,
        }
    }

    pub(crate) fn invalid(what: &str, text: &str) -> Self {
        Self::new(format!("{} is not a valid {what}", quote(text)))
    }

    pub(crate) fn overflow() -> Self {
        Self::new("the number is out of range")
    }

    pub(crate) fn within(&self, context: &str) -> Self {
        Self {
            message: format!("{context}: {self}"),
            stage: self.stage,
        }
    }

    pub(crate) fn while_decoding(mut self) -> Self {
        self.stage = Stage::Decoding;
        self
    }

    /// Whether JSON, Protobuf or Sparkplug B could not be decoded.
    pub fn is_decoding(&self) -> bool {
        self.stage == Stage::Decoding
    }
}

/// The start of `text` in backticks, without control characters so that it is safe to log.
pub(crate) fn quote(text: &str) -> String {
    let mut quoted = String::from("`");
    for (offset, character) in text.char_indices() {
        if offset >= MAX_QUOTED_BYTES {
            quoted.push_str("...");
            break;
        }
        quoted.push(if character.is_control() {
            '?'
        } else {
            character
        });
    }
    quoted.push('`');
    quoted
}

/// The candidate of which `name` is most likely a misspelling.
pub(crate) fn nearest<'a>(name: &str, candidates: &[&'a str]) -> Option<&'a str> {
    if name.len() > MAX_COMPARED_BYTES {
        return None;
    }
    let name = name.to_ascii_lowercase();
    let max_distance = name.len() / 3;
    let (distance, candidate) = candidates
        .iter()
        .filter(|candidate| candidate.len().abs_diff(name.len()) <= max_distance)
        .take(MAX_COMPARISONS)
        .map(|candidate| {
            (
                strsim::osa_distance(&name, &candidate.to_ascii_lowercase()),
                *candidate,
            )
        })
        .min()?;
    (distance <= max_distance).then_some(candidate)
}

pub(crate) fn unknown_field(name: &str, fields: &[&str]) -> String {
    let hint = match nearest(name, fields) {
        Some(field) => format!("did you mean `{field}`?"),
        None if fields.contains(&"payload") => format!("did you mean `payload.{name}`?"),
        None => format!("the fields are: {}", fields.join(", ")),
    };
    format!("unknown field {}; {hint}", quote(name))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn search_for_a_similar_name_is_bounded() {
        let long = "a".repeat(200);
        assert_eq!(nearest(&long, &[&long[1..]]), None);
        for (other, expected) in [(long.as_str(), Some("Batch")), ("Other", None)] {
            let mut candidates = vec![other; MAX_COMPARISONS];
            candidates.push("Batch");
            assert_eq!(nearest("Bacth", &candidates), expected);
        }
    }
}
