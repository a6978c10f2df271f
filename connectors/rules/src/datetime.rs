//! Formatting and parsing of timestamps. Times are Unix nanoseconds, and offsets are seconds.

use time::format_description::well_known::Rfc3339;
use time::{Date, Month, OffsetDateTime};

use crate::error::{EvalError, EvalResult, quote};
use crate::value::Value;

const NANOS_PER_SECOND: i128 = 1_000_000_000;
/// The years 0000 to 9999, in Unix seconds.
const VALID_SECONDS: std::ops::Range<i128> = -62_167_219_200..253_402_300_800;

/// As milliseconds, this is the end of the year 9999, and as microseconds in 1978.
const MIN_MICROSECONDS: u128 = 253_402_300_800_000;
const MIN_NANOSECONDS: u128 = 100_000_000_000_000_000;
const NANOS_PER_MILLI: i128 = 1_000_000;
const NANOS_PER_MICRO: i128 = 1_000;

/// A time that a rule's output gives to a database.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct UnixTime {
    pub nanos: i128,
    /// The digits below this many nanoseconds, at most a millisecond, are unknown. A count of
    /// microseconds or nanoseconds is taken to be exact.
    pub resolution: i128,
}

impl UnixTime {
    /// A smaller number is a Unix time in seconds. As seconds, this is in the year 5138, and as
    /// milliseconds in 1973.
    pub const MIN_MILLISECONDS: u128 = 100_000_000_000;

    /// Takes a number, whose size shows its unit, or RFC 3339 text, in UTC if it has no offset.
    pub fn parse(value: &Value<'_>) -> Option<Self> {
        match value {
            Value::Int(number) => Some(Self::from_number(*number, 0.0)),
            Value::Float(number) => Some(Self::from_number(*number as i128, number.fract())),
            Value::Text(text) => {
                let nanos = parse_rfc3339(text).or_else(|_| parse_rfc3339(&format!("{text}Z")));
                let mut time = Self::from_nanos(nanos.ok()?);
                let mut fraction = text.split_once('.').map_or("", |(_, after)| after);
                // Nine digits are not taken to be exact: they often pad a coarser clock.
                if take_digits(&mut fraction, 9).len() > 3 {
                    time.resolution = time.resolution.min(NANOS_PER_MICRO);
                }
                Some(time)
            }
            _ => None,
        }
    }

    /// In UTC, with microseconds. `None` outside the years 0000 to 9999.
    pub fn to_rfc3339(self) -> Option<String> {
        Unit::MICROSECOND.rfc3339(self.nanos).ok()
    }

    fn from_number(whole: i128, fraction: f64) -> Self {
        let unit = match whole.unsigned_abs() {
            ..Self::MIN_MILLISECONDS => NANOS_PER_SECOND,
            Self::MIN_MILLISECONDS..MIN_MICROSECONDS => NANOS_PER_MILLI,
            MIN_MICROSECONDS..MIN_NANOSECONDS => NANOS_PER_MICRO,
            _ => 1,
        };
        // The further digits of a float are rounding errors.
        let micros = (fraction * (unit / NANOS_PER_MICRO) as f64).round() as i128;
        let nanos = whole * unit + micros * NANOS_PER_MICRO;
        if unit >= NANOS_PER_MILLI {
            return Self::from_nanos(nanos);
        }
        Self {
            nanos,
            resolution: 1,
        }
    }

    fn from_nanos(nanos: i128) -> Self {
        let mut units = [NANOS_PER_MILLI, NANOS_PER_MICRO].into_iter();
        let resolution = units.find(|unit| nanos % unit == 0).unwrap_or(1);
        Self { nanos, resolution }
    }
}

#[derive(Clone, Copy)]
pub(crate) struct Unit {
    pub(crate) nanos: i128,
    layout: &'static str,
}

impl Unit {
    pub(crate) const MILLISECOND: Self = Self::new(1_000_000, "%Y-%m-%dT%H:%M:%S.%3NZ");
    const MICROSECOND: Self = Self::new(1_000, "%Y-%m-%dT%H:%M:%S.%6NZ");

    const fn new(nanos: i128, layout: &'static str) -> Self {
        Self { nanos, layout }
    }

    pub(crate) fn parse(name: &str) -> EvalResult<Self> {
        match name {
            "second" => Ok(Self::new(NANOS_PER_SECOND, "%Y-%m-%dT%H:%M:%SZ")),
            "millisecond" => Ok(Self::MILLISECOND),
            "microsecond" => Ok(Self::MICROSECOND),
            "nanosecond" => Ok(Self::new(1, "%Y-%m-%dT%H:%M:%S.%NZ")),
            _ => Err(EvalError::invalid("time unit", name)),
        }
    }

    pub(crate) fn rfc3339(self, nanos: i128) -> EvalResult<String> {
        format(nanos, 0, self.layout)
    }
}

pub(crate) fn parse_rfc3339(text: &str) -> EvalResult<i128> {
    match OffsetDateTime::parse(text, &Rfc3339) {
        Ok(time) => Ok(time.unix_timestamp_nanos()),
        Err(_) => Err(EvalError::invalid("RFC 3339 time", text)),
    }
}

/// Parses `Z`, `local` (also UTC) or `±hh[:mm[:ss]]`, in which the colons are optional.
pub(crate) fn parse_offset(text: &str) -> Option<i128> {
    let (sign, mut rest) = match text.split_at_checked(1)? {
        _ if matches!(text, "Z" | "z" | "local") => return Some(0),
        ("+", rest) => (1, rest),
        ("-", rest) => (-1, rest),
        _ => return None,
    };
    let mut seconds = 0;
    for scale in [3600_i128, 60, 1] {
        let (digits, after) = rest.split_at_checked(2)?;
        let count = digits.parse::<u8>().ok().filter(|count| *count < 60)?;
        seconds += i128::from(count) * scale;
        if after.is_empty() {
            return Some(sign * seconds);
        }
        rest = after.strip_prefix(':').unwrap_or(after);
    }
    None
}

/// The reverse of [`format()`]. `offset` applies if the text has none.
pub(crate) fn parse(text: &str, offset: i128, layout: &str) -> EvalResult<i128> {
    let mut parts = Parts {
        year: 1970,
        month: 1,
        day: 1,
        hour: 0,
        minute: 0,
        second: 0,
        nanos: 0,
        offset,
    };
    check_offset(offset)?;
    let nanos = parts.read(text, layout).and_then(|()| parts.unix_nanos());
    nanos.ok_or_else(|| EvalError::invalid(&format!("time of the format {}", quote(layout)), text))
}

struct Parts {
    year: u32,
    month: u32,
    day: u32,
    hour: u32,
    minute: u32,
    second: u32,
    nanos: u32,
    offset: i128,
}

impl Parts {
    fn read(&mut self, mut text: &str, mut layout: &str) -> Option<()> {
        while let Some((literal, after)) = layout.split_once('%') {
            text = text.strip_prefix(literal)?;
            let end = after.find(ends_placeholder)?;
            match &after[..=end] {
                "Y" => self.year = take_digits(&mut text, 4).parse().ok()?,
                "m" => self.month = take_digits(&mut text, 2).parse().ok()?,
                "d" => self.day = take_digits(&mut text, 2).parse().ok()?,
                "H" => self.hour = take_digits(&mut text, 2).parse().ok()?,
                "M" => self.minute = take_digits(&mut text, 2).parse().ok()?,
                "S" => self.second = take_digits(&mut text, 2).parse().ok()?,
                "3N" | "6N" | "N" => {
                    let digits = take_digits(&mut text, 9);
                    self.nanos = digits.parse::<u32>().ok()? * 10_u32.pow(9 - digits.len() as u32);
                }
                "z" | ":z" | "::z" if text.is_empty() => {}
                "z" | ":z" | "::z" => {
                    let length = text.find(|c| !"Zz+-:0123456789".contains(c));
                    let (offset, rest) = text.split_at(length.unwrap_or(text.len()));
                    self.offset = parse_offset(offset)?;
                    text = rest;
                }
                "%" => text = text.strip_prefix('%')?,
                _ => return None,
            }
            layout = &after[end + 1..];
        }
        (text == layout).then_some(())
    }

    fn unix_nanos(&self) -> Option<i128> {
        // The year has at most four digits, and the other parts two.
        let month = Month::try_from(self.month as u8).ok()?;
        let date = Date::from_calendar_date(self.year as i32, month, self.day as u8).ok()?;
        let time = date.with_hms_nano(
            self.hour as u8,
            self.minute as u8,
            self.second as u8,
            self.nanos,
        );
        Some(time.ok()?.assume_utc().unix_timestamp_nanos() - self.offset * NANOS_PER_SECOND)
    }
}

fn take_digits<'t>(text: &mut &'t str, max: usize) -> &'t str {
    let count = text
        .bytes()
        .take(max)
        .take_while(u8::is_ascii_digit)
        .count();
    let (digits, rest) = text.split_at(count);
    *text = rest;
    digits
}

fn ends_placeholder(character: char) -> bool {
    character.is_ascii_alphabetic() || character == '%'
}

fn check_offset(offset: i128) -> EvalResult<()> {
    if offset.unsigned_abs() >= 24 * 3600 {
        return Err(EvalError::new("the time offset must be less than 24 hours"));
    }
    Ok(())
}

/// The result is at most five times as long as `layout`.
pub(crate) fn format(nanos: i128, offset: i128, layout: &str) -> EvalResult<String> {
    let out_of_range = || EvalError::new("the time is out of range; check its unit");
    check_offset(offset)?;
    let seconds = nanos.div_euclid(NANOS_PER_SECOND) + offset;
    let fraction = nanos.rem_euclid(NANOS_PER_SECOND) as u32;
    if !VALID_SECONDS.contains(&seconds) {
        return Err(out_of_range());
    }
    let time = OffsetDateTime::from_unix_timestamp(seconds as i64).map_err(|_| out_of_range())?;
    let mut out = String::with_capacity(2 * layout.len());
    let mut rest = layout;
    while let Some((literal, after)) = rest.split_once('%') {
        out.push_str(literal);
        let invalid = || EvalError::invalid("date format", layout);
        let end = after.find(ends_placeholder).ok_or_else(invalid)?;
        match &after[..=end] {
            "Y" => push_digits(&mut out, time.year().unsigned_abs(), 4),
            "m" => push_digits(&mut out, u8::from(time.month()).into(), 2),
            "d" => push_digits(&mut out, time.day().into(), 2),
            "H" => push_digits(&mut out, time.hour().into(), 2),
            "M" => push_digits(&mut out, time.minute().into(), 2),
            "S" => push_digits(&mut out, time.second().into(), 2),
            "3N" => push_digits(&mut out, fraction / 1_000_000, 3),
            "6N" => push_digits(&mut out, fraction / 1_000, 6),
            "N" => push_digits(&mut out, fraction, 9),
            "z" => push_offset(&mut out, offset, 0),
            ":z" => push_offset(&mut out, offset, 1),
            "::z" => push_offset(&mut out, offset, 2),
            "%" => out.push('%'),
            _ => return Err(invalid()),
        }
        rest = &after[end + 1..];
    }
    out.push_str(rest);
    Ok(out)
}

fn push_digits(out: &mut String, number: u32, width: u32) {
    for position in (0..width).rev() {
        let digit = number / 10_u32.pow(position) % 10;
        out.push(char::from(b'0' + digit as u8));
    }
}

fn push_offset(out: &mut String, offset: i128, colons: u8) {
    let seconds = offset.unsigned_abs() as u32;
    out.push(if offset < 0 { '-' } else { '+' });
    push_digits(out, seconds / 3600, 2);
    if colons > 0 {
        out.push(':');
    }
    push_digits(out, seconds / 60 % 60, 2);
    if colons > 1 {
        out.push(':');
        push_digits(out, seconds % 60, 2);
    }
}
