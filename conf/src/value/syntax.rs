//! The syntax of values: what a key accepts, how it is parsed and how `config show` prints it.

use std::borrow::Cow;
use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

use quorate_model::cluster::node_name::NodeName;
use toml::Value;

use super::byte_size::ByteSize;
use super::human_duration::HumanDuration;
use super::secret::{REDACTED, Secret};
use crate::diagnostics::{ConfigError, Problem, closest_match};

/// The TOML types that a key accepts. All but `Table` also accept a string.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum ValueType {
    String,
    /// A string that holds a secret, or refers to a file that does.
    Secret,
    Number,
    Size,
    Bool,
    StringList,
    NumberList,
    /// A table of strings. If several sources set it, their tables are merged entry by entry.
    Table,
}

/// Returns the parsed value and its canonical form. Problems name neither the key nor the origin.
type Parser<T> = dyn Fn(&Value) -> Result<(T, Value), ConfigError> + Send + Sync;

/// How a value of type `T` is written.
pub(crate) struct Syntax<T> {
    pub(crate) value_type: ValueType,
    parser: Box<Parser<T>>,
}

impl<T: 'static> Syntax<T> {
    pub(crate) fn new(
        value_type: ValueType,
        parser: impl Fn(&Value) -> Result<(T, Value), ConfigError> + Send + Sync + 'static,
    ) -> Self {
        let parser = Box::new(parser);
        Self { value_type, parser }
    }

    /// A single value. It is parsed from text, so `7` and `"7"` are equivalent.
    pub(crate) fn scalar(
        value_type: ValueType,
        parse: impl Fn(&str) -> Result<T, Problem> + Send + Sync + 'static,
        show: impl Fn(&T) -> Value + Send + Sync + 'static,
    ) -> Self {
        Self::new(value_type, move |value| {
            let parsed = parse(&text_of(value))?;
            let canonical = show(&parsed);
            Ok((parsed, canonical))
        })
    }

    pub(crate) fn parse(&self, value: &Value) -> Result<T, ConfigError> {
        Ok((self.parser)(value)?.0)
    }

    /// The form that `config show` prints. It parses to the same value, unless it is a secret.
    pub(crate) fn canonical(&self, value: &Value) -> Result<Value, ConfigError> {
        Ok((self.parser)(value)?.1)
    }

    pub(crate) fn map<U: 'static>(self, convert: fn(T) -> U) -> Syntax<U> {
        let Self { value_type, parser } = self;
        Syntax::new(value_type, move |value| {
            let (parsed, canonical) = parser(value)?;
            Ok((convert(parsed), canonical))
        })
    }

    /// For a key that is `None` unless it is set.
    pub(crate) fn optional(self) -> Syntax<Option<T>> {
        self.map(Some)
    }

    /// Also accepts `off`, which gives `None`.
    pub(crate) fn or_off(self) -> Syntax<Option<T>> {
        self.or_keyword("off")
    }

    /// Also accepts `auto`, which gives `None`.
    pub(crate) fn or_auto(self) -> Syntax<Option<T>> {
        self.or_keyword("auto")
    }

    fn or_keyword(self, keyword: &'static str) -> Syntax<Option<T>> {
        let Self { value_type, parser } = self;
        Syntax::new(value_type, move |value| {
            if value.as_str() == Some(keyword) {
                return Ok((None, value.clone()));
            }
            let result = parser(value)
                .map_err(|error| error.or_hint(&format!("`{keyword}` is also accepted")));
            result.map(|(parsed, canonical)| (Some(parsed), canonical))
        })
    }
}

/// Declares an enum whose variants are written as keywords, for use with [`one_of`].
macro_rules! keywords {
    (
        $(#[$attribute:meta])*
        pub enum $name:ident {
            $($(#[$variant_attribute:meta])* $variant:ident = $keyword:literal,)+
        }
    ) => {
        $(#[$attribute])*
        #[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
        pub enum $name {
            $($(#[$variant_attribute])* $variant,)+
        }

        impl $name {
            pub const ALL: &[Self] = &[$(Self::$variant),+];

            pub const fn as_str(self) -> &'static str {
                match self {
                    $(Self::$variant => $keyword,)+
                }
            }
        }
    };
}
pub(crate) use keywords;

pub(crate) fn one_of<T: Copy + Sync + 'static>(
    choices: &'static [T],
    as_str: fn(T) -> &'static str,
) -> Syntax<T> {
    let parse = move |text: &str| {
        let choices = choices.iter().copied();
        let matched = choices.clone().find(|choice| as_str(*choice) == text);
        matched.ok_or_else(|| unknown_value(text, &Vec::from_iter(choices.map(as_str))))
    };
    Syntax::scalar(ValueType::String, parse, move |choice: &T| {
        Value::from(as_str(*choice))
    })
}

/// A string that `parse` validates.
pub(crate) fn string<T: Display + 'static>(parse: fn(&str) -> Result<T, Problem>) -> Syntax<T> {
    Syntax::scalar(ValueType::String, parse, display::<T>)
}

/// A string in the `FromStr` format of `T`.
pub(crate) fn parsed<T: FromStr<Err: Display> + Display + 'static>() -> Syntax<T> {
    string(|text| T::from_str(text).map_err(to_problem))
}

pub(crate) fn secret() -> Syntax<Secret> {
    Syntax::new(ValueType::Secret, |value| {
        Ok((Secret::new(text_of(value)), Value::from(REDACTED)))
    })
}

pub(crate) fn path() -> Syntax<PathBuf> {
    let non_empty = string(|text| match text {
        "" => Err(Problem::new("path must not be empty")),
        _ => Ok(text.to_owned()),
    });
    non_empty.map(PathBuf::from)
}

pub(crate) fn socket_address() -> Syntax<SocketAddr> {
    string(|text| {
        SocketAddr::from_str(text).map_err(|_| {
            Problem::new(format!("`{text}` is not an IP address and a port"))
                .with_hint("use IP:PORT, such as 0.0.0.0:1883 or [::]:1883")
        })
    })
}

pub(crate) fn boolean() -> Syntax<bool> {
    let parse =
        |text: &str| bool::from_str(text).map_err(|_| unknown_value(text, &["true", "false"]));
    Syntax::scalar(ValueType::Bool, parse, |flag: &bool| Value::from(*flag))
}

/// Also accepts `auto`, which gives `None`. Case is ignored.
pub(crate) fn boolean_or_auto() -> Syntax<Option<bool>> {
    let parse = |text: &str| match text.to_ascii_lowercase().as_str() {
        "auto" => Ok(None),
        "true" => Ok(Some(true)),
        "false" => Ok(Some(false)),
        _ => Err(unknown_value(text, &["auto", "true", "false"])),
    };
    Syntax::scalar(ValueType::Bool, parse, |flag: &Option<bool>| {
        flag.map_or_else(|| Value::from("auto"), Value::from)
    })
}

/// An integer of any type that can represent all of `range`.
pub(crate) fn integer<T: FromStr + 'static>(range: RangeInclusive<u32>) -> Syntax<T> {
    Syntax::new(ValueType::Number, move |value| {
        let text = text_of(value);
        let canonical = parse_integer::<u32>(&text, &range)?;
        Ok((parse_integer::<T>(&text, &range)?, Value::from(canonical)))
    })
}

pub(crate) fn float(range: RangeInclusive<f64>) -> Syntax<f64> {
    let (min, max) = range.into_inner();
    let parse = move |text: &str| match f64::from_str(text) {
        Ok(number) if (min..=max).contains(&number) => Ok(number),
        _ => Err(Problem::new(format!(
            "`{text}` is not a number from {min} to {max}"
        ))),
    };
    Syntax::scalar(ValueType::Number, parse, |number: &f64| {
        Value::from(*number)
    })
}

/// A size within `bytes`, which must not include 0.
pub(crate) fn size(bytes: RangeInclusive<u64>) -> Syntax<ByteSize> {
    let min = ByteSize::new(*bytes.start());
    let max = ByteSize::new(*bytes.end());
    let parse = move |text: &str| -> Result<ByteSize, Problem> {
        let size = ByteSize::from_str(text).map_err(to_problem)?;
        if (min..=max).contains(&size) {
            return Ok(size);
        }
        Err(Problem::new(match max.bytes() {
            u64::MAX => format!("{size} is less than the minimum of {min}"),
            _ => format!("{size} is not between {min} and {max}"),
        }))
    };
    Syntax::scalar(ValueType::Size, parse, display::<ByteSize>)
}

pub(crate) fn duration() -> Syntax<HumanDuration> {
    parsed()
}

/// An array or a comma-separated string. Every invalid item is reported, under the name `label`.
pub(crate) fn list<T: 'static>(label: &'static str, item: Syntax<T>) -> Syntax<Vec<T>> {
    let value_type = match item.value_type {
        ValueType::Number => ValueType::NumberList,
        _ => ValueType::StringList,
    };
    Syntax::new(value_type, move |value| {
        let mut items = Vec::new();
        let mut problems = Vec::new();
        for text in items_of(value) {
            match (item.parser)(&Value::from(text.as_str())) {
                Ok(parsed) => items.push(parsed),
                Err(error) => problems.extend(error.problems().iter().map(|problem| {
                    Problem::new(format!("{label} `{}`: {problem}", without_userinfo(&text)))
                })),
            }
        }
        if !problems.is_empty() {
            return Err(ConfigError::new(problems));
        }
        let (items, canonical): (Vec<T>, Vec<Value>) = items.into_iter().unzip();
        Ok((items, Value::Array(canonical)))
    })
}

/// Strips any `user:password@` from a URL, so that an error can quote it.
fn without_userinfo(text: &str) -> &str {
    let rest = text.split_once("://").map(|(_, rest)| rest);
    let host = rest.and_then(|rest| rest.split_once('@'));
    host.map_or(text, |(_, host)| host)
}

pub(crate) fn text_of(value: &Value) -> Cow<'_, str> {
    value
        .as_str()
        .map_or_else(|| Cow::Owned(value.to_string()), Cow::Borrowed)
}

pub(crate) fn items_of(value: &Value) -> Vec<String> {
    if let Some(items) = value.as_array() {
        return Vec::from_iter(items.iter().map(|item| text_of(item).into_owned()));
    }
    let text = text_of(value);
    let items = text.split(',').map(str::trim);
    Vec::from_iter(items.filter(|item| !item.is_empty()).map(str::to_owned))
}

fn display<T: Display>(value: &T) -> Value {
    Value::from(value.to_string())
}

pub(crate) fn parse_integer<T: FromStr>(
    text: &str,
    range: &RangeInclusive<u32>,
) -> Result<T, Problem> {
    let is_in_range = u32::from_str(text).is_ok_and(|number| range.contains(&number));
    T::from_str(text)
        .ok()
        .filter(|_| is_in_range)
        .ok_or_else(|| {
            let min = range.start();
            let max = range.end();
            Problem::new(format!("`{text}` is not an integer from {min} to {max}"))
        })
}

/// Parses a duration for a protocol that counts in seconds.
pub(crate) fn whole_seconds(text: &str) -> Result<HumanDuration, Problem> {
    let duration = HumanDuration::from_str(text).map_err(to_problem)?;
    if duration.get().subsec_millis() == 0 {
        return Ok(duration);
    }
    Err(Problem::new(format!(
        "{duration} is not a whole number of seconds"
    )))
}

pub(crate) fn node_name(text: &str) -> Result<NodeName, Problem> {
    NodeName::new(text).map_err(to_problem)
}

pub(crate) fn to_problem(error: impl Display) -> Problem {
    Problem::new(error.to_string())
}

pub(crate) fn unknown_value(text: &str, choices: &[&str]) -> Problem {
    let problem = Problem::new(format!("unknown value `{text}`"));
    problem.with_hint(match closest_match(text, choices.iter().copied()) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!("the known values are {}", choices.join(", ")),
    })
}
