//! Parsers and parser combinators that convert the string form of one configuration value to its
//! type. The caller adds the key and origin to any error.

use std::fmt::Display;
use std::net::SocketAddr;
use std::ops::RangeInclusive;
use std::path::PathBuf;
use std::str::FromStr;

use crate::byte_size::ByteSize;
use crate::human_duration::HumanDuration;
use crate::problem::Problem;
use crate::suggest::closest_match;

const OFF: &str = "off";

pub(super) fn to_problem(error: impl Display) -> Problem {
    Problem::new(error.to_string())
}

pub(super) fn socket_address(text: &str) -> Result<SocketAddr, Problem> {
    text.parse().map_err(|_| {
        Problem::new(format!("`{text}` is not an IP address and a port"))
            .with_hint("use IP:PORT, such as 0.0.0.0:1883 or [::]:1883")
    })
}

pub(super) fn file_path(text: &str) -> Result<PathBuf, Problem> {
    if text.is_empty() {
        return Err(Problem::new("path must not be empty"));
    }
    Ok(PathBuf::from(text))
}

pub(super) fn boolean(text: &str) -> Result<bool, Problem> {
    text.parse()
        .map_err(|_| unknown_value(text, &["true", "false"]))
}

/// A parser that accepts the name of any of `choices`.
pub(super) fn one_of<T: Copy, const N: usize>(
    choices: [T; N],
    as_str: impl Fn(T) -> &'static str,
) -> impl Fn(&str) -> Result<T, Problem> {
    move |text| {
        let matched = choices.into_iter().find(|choice| as_str(*choice) == text);
        matched.ok_or_else(|| unknown_value(text, &choices.map(&as_str)))
    }
}

/// A parser for integers in `range`.
pub(super) fn integer_in<T>(range: RangeInclusive<T>) -> impl Fn(&str) -> Result<T, Problem>
where
    T: FromStr + PartialOrd + Display,
{
    move |text| {
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| {
            let (min, max) = (range.start(), range.end());
            Problem::new(format!("`{text}` is not an integer from {min} to {max}"))
        })
    }
}

pub(super) fn float_in(range: RangeInclusive<f64>) -> impl Fn(&str) -> Result<f64, Problem> {
    move |text| {
        let number = text.parse().ok().filter(|number| range.contains(number));
        number.ok_or_else(|| {
            let (min, max) = (range.start(), range.end());
            Problem::new(format!("`{text}` is not a number from {min} to {max}"))
        })
    }
}

pub(super) fn size_in(range: RangeInclusive<u64>) -> impl Fn(&str) -> Result<ByteSize, Problem> {
    move |text| {
        let size = ByteSize::from_str(text).map_err(to_problem)?;
        if range.contains(&size.bytes()) {
            return Ok(size);
        }
        let [min, max] = [range.start(), range.end()].map(|bytes| ByteSize::new(*bytes));
        Err(Problem::new(match *range.end() {
            u64::MAX => format!("{size} is less than the minimum of {min}"),
            _ => format!("{size} is not between {min} and {max}"),
        }))
    }
}

pub(super) fn duration(text: &str) -> Result<HumanDuration, Problem> {
    HumanDuration::from_str(text).map_err(to_problem)
}

/// Parses a duration without a fractional second, for protocols that count in seconds.
pub(super) fn whole_seconds(text: &str) -> Result<HumanDuration, Problem> {
    let duration = duration(text)?;
    if duration.get().subsec_millis() == 0 {
        return Ok(duration);
    }
    Err(Problem::new(format!(
        "{duration} is not a whole number of seconds"
    )))
}

pub(super) fn u16_seconds(text: &str) -> Result<u16, Problem> {
    let duration = whole_seconds(text)?;
    u16::try_from(duration.get().as_secs()).map_err(|_| {
        let max = u16::MAX;
        Problem::new(format!(
            "{duration} is more than {max}s, the maximum that MQTT can encode"
        ))
    })
}

/// Wraps `parse` so that the value `off` gives `None`.
pub(super) fn or_off<T>(
    parse: impl Fn(&str) -> Result<T, Problem>,
) -> impl Fn(&str) -> Result<Option<T>, Problem> {
    move |text| {
        if text == OFF {
            return Ok(None);
        }
        parse(text)
            .map(Some)
            .map_err(|problem| match problem.hint() {
                Some(_) => problem,
                None => problem.with_hint("`off` is also accepted"),
            })
    }
}

pub(super) fn unknown_value(text: &str, choices: &[&str]) -> Problem {
    let problem = Problem::new(format!("unknown value `{text}`"));
    problem.with_hint(match closest_match(text, choices.iter().copied()) {
        Some(suggestion) => format!("did you mean `{suggestion}`?"),
        None => format!("the known values are {}", choices.join(", ")),
    })
}
