//! Encodes a rule's output as a point in InfluxDB's line protocol.

use std::collections::HashSet;
use std::fmt::Write;

use quorate_rules::{Escape, Rule, TENANT_FIELD, Template, UnixTime, Value};

use crate::contract::{Delivery, Fault, Outcome, SendError};
use crate::message_id::MessageId;
use crate::settings::{InvalidSetting, OptionSpec, Settings};
use crate::sparkplug::{early_time, has_standard_columns};

pub(super) const MEASUREMENT: OptionSpec = OptionSpec::new(
    "measurement",
    "Template for the InfluxDB measurement; the rule's columns become its fields",
)
.shaping();
pub(super) const TAGS: OptionSpec = OptionSpec::new(
    "tags",
    "Columns that are InfluxDB tags instead of fields, separated by commas",
)
.shaping();
pub(super) const INTEGERS: OptionSpec = OptionSpec::new(
    "integers",
    "InfluxDB fields that are integers, separated by commas; other numbers are floats",
)
.shaping();

/// The column with the point's time.
const TIME: &str = "time";
/// The column of the standard rule for Sparkplug that has any type.
const VALUE: &str = "value";
/// The field for that column if no other can hold it.
const VALUE_TEXT: &str = "value_text";
/// A float holds every integer up to this size.
const MAX_EXACT_INTEGER: u128 = 1 << 53;
/// A publisher chooses the keys of an object, and each field repeats those that lead to it.
const MAX_NESTED_NAME_BYTES: usize = 256;
const MAX_FIELDS: usize = 1_000;
const NANOS_PER_MILLI: i128 = 1_000_000;
/// How the versions of InfluxDB say that a point is at fault, and not the request's URL or headers.
const POINT_ERRORS: [&str; 5] = [
    "partial write",
    "field type conflict",
    "unable to parse",
    "parsing failed",
    "points beyond retention policy",
];

pub(super) struct LineProtocol {
    measurement: Template,
    /// Sorted, as InfluxDB prefers them.
    tags: Vec<String>,
    integers: Vec<String>,
    /// The rule is the standard one for Sparkplug, whose `value` has the type of each metric.
    splits_value: bool,
}

/// A field's name, and its value, which is not absent.
type Field<'v> = (String, &'v Value<'v>);

impl LineProtocol {
    pub(super) fn new(settings: &Settings) -> Result<Self, InvalidSetting> {
        if !settings.reshapes() {
            return Err(InvalidSetting::new(
                "the format `influxdb` needs a rule that selects the tags and fields",
            ));
        }
        let measurement = settings.template(MEASUREMENT, Escape::None)?;
        let measurement = measurement.ok_or_else(|| MEASUREMENT.invalid("give its name"))?;
        let tags = columns(settings, TAGS)?;
        let mut selected = settings.rule.iter().flat_map(Rule::columns);
        let has_tenant_tag = selected.any(|column| {
            column.field.as_deref() == Some(TENANT_FIELD) && tags.contains(&column.name)
        });
        if settings.spans_tenants && !has_tenant_tag && !measurement.uses(TENANT_FIELD) {
            return Err(TAGS.invalid(
                "the points of different tenants would replace each other; select `tenant` in the \
                 rule and make it a tag, or use ${tenant} in the measurement",
            ));
        }
        Ok(Self {
            measurement,
            tags,
            integers: columns(settings, INTEGERS)?,
            splits_value: settings.rule.as_ref().is_some_and(has_standard_columns),
        })
    }

    pub(super) fn encode(&self, delivery: &Delivery<'_>) -> Result<Vec<u8>, Outcome> {
        let measurement = delivery.render_text(&self.measurement)?;
        let id = delivery.bridged_id();
        let early = early_time(delivery.rule, delivery.output());
        let given = early
            .as_ref()
            .unwrap_or_else(|| delivery.output().get(TIME));
        let time = point_time(given, id.time().get(), sequence(id));
        let line = time.and_then(|time| self.line(&measurement, delivery.output(), time));
        line.map(String::into_bytes)
            .map_err(|reason| Outcome::Invalid(format!("line protocol: {reason}")))
    }

    fn line(&self, measurement: &str, output: &Value<'_>, time: i64) -> Result<String, String> {
        if measurement.is_empty() || measurement.starts_with('#') {
            return Err(format!("invalid measurement {measurement:?}"));
        }
        let mut line = String::new();
        write_name(&mut line, measurement, ", ")?;
        for tag in &self.tags {
            let value = output.get(tag);
            let text = to_text(value);
            if !is_absent(value) && !text.is_empty() {
                line.push(',');
                write_name(&mut line, tag, ",= ")?;
                line.push('=');
                write_name(&mut line, &text, ",= ")?;
            }
        }
        let mut separator = ' ';
        for (name, value) in self.fields(output)? {
            line.push(std::mem::replace(&mut separator, ','));
            write_name(&mut line, &name, ",= ")?;
            line.push('=');
            if self.integers.contains(&name) {
                let number =
                    to_integer(value).ok_or_else(|| format!("`{name}` is no 64-bit integer"))?;
                let _ = write!(line, "{number}i");
            } else if self.splits_value && name == VALUE_TEXT {
                write_string(&mut line, value);
            } else if exceeds_64_bits(value) {
                return Err(format!(
                    "`{name}` is an integer beyond 64 bits; convert it with `str` or `float`"
                ));
            } else {
                write_field(&mut line, value);
            }
        }
        if separator == ' ' {
            return Err(String::from("the point has no field with a value"));
        }
        let _ = write!(line, " {time}");
        Ok(line)
    }

    fn fields<'v>(&self, output: &'v Value<'v>) -> Result<Vec<Field<'v>>, String> {
        let Value::Object(columns) = output else {
            return Err(String::from("the output is not an object"));
        };
        let mut fields = Vec::new();
        for (name, value) in columns {
            if name == TIME || is_absent(value) || self.tags.iter().any(|tag| tag == name) {
                continue;
            }
            if self.splits_value && name == VALUE {
                fields.push((String::from(self.value_field(value)), value));
            } else {
                flatten(name.to_string(), value, &mut fields)?;
            }
        }
        check_distinct(&fields)?;
        Ok(fields)
    }

    /// A field has one type in all series of its measurement, so each type needs its own. An
    /// integer that a float could round is text, because an integer field cannot hold every `UInt64`.
    fn value_field(&self, value: &Value<'_>) -> &'static str {
        let is_float_field = !self.integers.iter().any(|name| name == VALUE);
        match value {
            Value::Int(number) if is_float_field && number.unsigned_abs() > MAX_EXACT_INTEGER => {
                VALUE_TEXT
            }
            Value::Int(_) | Value::Float(_) => VALUE,
            Value::Bool(_) => "value_bool",
            _ => VALUE_TEXT,
        }
    }
}

/// InfluxDB would silently keep only the last of two fields with one name.
fn check_distinct(fields: &[Field<'_>]) -> Result<(), String> {
    let mut names = HashSet::with_capacity(fields.len());
    for (name, _) in fields {
        if !names.insert(name) {
            return Err(format!("two fields are named {name:?}"));
        }
    }
    Ok(())
}

/// Makes a field of each entry of an object, and joins the names with `_`, as Telegraf does.
fn flatten<'v>(
    name: String,
    value: &'v Value<'v>,
    fields: &mut Vec<Field<'v>>,
) -> Result<(), String> {
    match value {
        Value::Missing | Value::Null => {}
        Value::Object(entries) => {
            for (key, entry) in entries {
                if name.len() + 1 + key.len() > MAX_NESTED_NAME_BYTES {
                    return Err(format!(
                        "a field's name exceeds {MAX_NESTED_NAME_BYTES} bytes"
                    ));
                }
                flatten(format!("{name}_{key}"), entry, fields)?;
            }
        }
        _ if fields.len() >= MAX_FIELDS => {
            return Err(format!("the point has more than {MAX_FIELDS} fields"));
        }
        _ => fields.push((name, value)),
    }
    Ok(())
}

/// With another unit, InfluxDB would misread every time, and merge the points of a burst.
pub(super) fn check_precision(path_and_query: &str) -> Result<(), InvalidSetting> {
    let parameters = path_and_query.split(['?', '&']).skip(1);
    let mut units = parameters.filter_map(|parameter| parameter.strip_prefix("precision="));
    if units.any(|unit| !matches!(unit, "n" | "ns" | "nanosecond" | "auto")) {
        return Err(InvalidSetting::new(
            "the sink writes nanoseconds, whatever the unit of `time`; remove `precision` from the URL",
        ));
    }
    Ok(())
}

/// Whether this is where InfluxDB 1, 2 or 3 takes line protocol.
pub(super) fn is_write(path_and_query: &str) -> bool {
    let mut parts = path_and_query.split(['?', '&']);
    let path = parts.next().unwrap_or_default();
    let names_database = parts.any(|parameter| parameter.starts_with("db="));
    path.ends_with("/api/v2/write")
        || path.ends_with("/api/v3/write_lp")
        || (path.ends_with("/write") && names_database)
}

/// Refuses lines after which InfluxDB would not take a line break for the end of a point. They
/// would swallow the next message of their batch, without an error.
pub(super) fn require_closed(lines: Vec<u8>) -> Result<Vec<u8>, Outcome> {
    if ends_open(&lines) {
        let reason = "line protocol: the line ends with a backslash, or within a string";
        return Err(Outcome::Invalid(String::from(reason)));
    }
    Ok(lines)
}

/// To InfluxDB, a quote delimits a string only after a space, and only while more `=` than `,` have
/// followed that.
pub(super) fn ends_open(lines: &[u8]) -> bool {
    let mut is_escaped = false;
    let mut is_quoted = false;
    // `None` until the fields begin.
    let mut open_values: Option<isize> = None;
    for byte in lines {
        match (byte, open_values) {
            _ if is_escaped => is_escaped = false,
            (b'\\', _) => is_escaped = true,
            (b'"', Some(1..)) => is_quoted = !is_quoted,
            _ if is_quoted => {}
            (b' ', None) => open_values = Some(0),
            (b'=', Some(count)) => open_values = Some(count + 1),
            (b',', Some(count)) => open_values = Some(count - 1),
            (b'\n', _) => open_values = None,
            _ => {}
        }
    }
    is_escaped || is_quoted
}

/// Recognizes the rejections that blame a point.
pub(super) fn classify(mut error: SendError) -> SendError {
    let blames_point = POINT_ERRORS.iter().any(|text| error.reason.contains(text));
    if error.fault == Fault::Rejected && blames_point {
        error.fault = Fault::Invalid;
    }
    error
}

fn columns(settings: &Settings, option: OptionSpec) -> Result<Vec<String>, InvalidSetting> {
    let selected = settings.rule.as_ref().map_or(&[][..], Rule::columns);
    let mut names = Vec::new();
    for name in settings.text(option).split_terminator(',').map(str::trim) {
        if name == TIME || !selected.iter().any(|column| column.name == name) {
            return Err(option.invalid(format!(
                "`{name}` is not a column of the rule, other than `{TIME}`"
            )));
        }
        names.push(name.to_owned());
    }
    names.sort_unstable();
    names.dedup();
    Ok(names)
}

const fn is_absent(value: &Value<'_>) -> bool {
    matches!(value, Value::Missing | Value::Null)
}

fn to_text(value: &Value<'_>) -> String {
    match value {
        Value::Text(text) => text.to_string(),
        Value::Bytes(bytes) => data_encoding::BASE64.encode(bytes),
        _ => {
            let mut json = Vec::new();
            value.write_json(&mut json);
            String::from_utf8(json).unwrap_or_default()
        }
    }
}

fn exceeds_64_bits(value: &Value<'_>) -> bool {
    let range = i128::from(i64::MIN)..=i128::from(u64::MAX);
    matches!(value, Value::Int(number) if !range.contains(number))
}

fn to_integer(value: &Value<'_>) -> Option<i64> {
    match value {
        Value::Int(number) => i64::try_from(*number).ok(),
        Value::Float(number) if number.fract() == 0.0 => i64::try_from(*number as i128).ok(),
        _ => None,
    }
}

/// The protocol cannot escape a line break here, nor a backslash before a delimiter.
fn write_name(line: &mut String, name: &str, delimiters: &str) -> Result<(), String> {
    let mut characters = name.chars().peekable();
    while let Some(character) = characters.next() {
        let next = characters.peek();
        let escapes_next = character == '\\' && next.is_none_or(|next| ",= \\\"".contains(*next));
        if character.is_control() || escapes_next {
            return Err(format!("{name:?} cannot be a name or a tag's value"));
        }
        if delimiters.contains(character) {
            line.push('\\');
        }
        line.push(character);
    }
    Ok(())
}

/// A whole number is a float too, because JSON writes 21.0 as 21, and a field has only one type.
fn write_field(line: &mut String, value: &Value<'_>) {
    let _ = match value {
        Value::Bool(flag) => write!(line, "{flag}"),
        Value::Int(number) => write!(line, "{number}"),
        Value::Float(number) => write!(line, "{number:?}"),
        _ => return write_string(line, value),
    };
}

fn write_string(line: &mut String, value: &Value<'_>) {
    let text = to_text(value).replace('\\', "\\\\").replace('"', "\\\"");
    let _ = write!(line, "\"{}\"", text.replace('\n', "\\n"));
}

/// Tells the points of one millisecond apart, and is the same for each retry.
fn sequence(id: MessageId) -> i128 {
    i128::from(id.offset()) % NANOS_PER_MILLI
}

/// In Unix nanoseconds. `sequence` fills the digits that `given` lacks, because InfluxDB keeps only
/// one point per series and time.
fn point_time(given: &Value<'_>, received_ms: u64, sequence: i128) -> Result<i64, String> {
    let nanos = if is_absent(given) {
        i128::from(received_ms) * NANOS_PER_MILLI + sequence
    } else {
        let time = UnixTime::parse(given);
        let time = time.ok_or_else(|| format!("`{TIME}` is no Unix time or RFC 3339 time"))?;
        time.nanos + sequence % time.resolution
    };
    i64::try_from(nanos).map_err(|_| format!("`{TIME}` is not between the years 1678 and 2262"))
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::Timestamp;

    use super::*;

    fn line(json: &str) -> Result<String, String> {
        let protocol = LineProtocol {
            measurement: Template::parse("m", &[], Escape::None).unwrap(),
            tags: vec![String::from("t")],
            integers: vec![String::from("n")],
            splits_value: true,
        };
        protocol.line("a b", &Value::from_json(json.as_bytes()).unwrap(), 7)
    }

    #[test]
    fn line_that_would_swallow_the_next_is_refused() {
        for (lines, is_closed) in [
            (r#"m,t=a f=1,s="x, \"y\" = \\" 7"#, true),
            (r#"m,size=12" f=1"#, true),
            ("m s=\"a\"\nm,size=12\" f=1", true),
            (r"#\", false),
            (r#"m s=""#, false),
            (r#"m s="a\""#, false),
            (r#"m,t=" s=""#, false),
            ("m f=1\nm s=\"a", false),
        ] {
            assert_eq!(require_closed(lines.into()).is_ok(), is_closed, "{lines}");
        }
    }

    #[test]
    fn only_influxdbs_paths_take_line_protocol() {
        for (path, expected) in [
            ("/write?rp=a&db=b", true),
            ("/influx/api/v2/write?bucket=b", true),
            ("/api/v3/write_lp?db=b", true),
            ("/write", false),
            ("/hook?db=b", false),
        ] {
            assert_eq!(is_write(path), expected, "{path}");
        }
    }

    #[test]
    fn values_are_escaped_and_typed() {
        let json = r#"{"t":"x=1, y","n":2.0,"f":3,"b":true,"s":"\"\\\nm v=1","z":null,"time":1}"#;
        let expected = r#"a\ b,t=x\=1\,\ y n=2i,f=3,b=true,s="\"\\\nm v=1" 7"#;
        assert_eq!(line(json).unwrap(), expected);
        for invalid in [
            r#"{"t":"a\nb","f":1}"#,
            r#"{"t":"a\\","f":1}"#,
            r#"{"n":1.5}"#,
            r#"{"f":89014103211118510721}"#,
            r#"{"t":"a"}"#,
        ] {
            assert!(line(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn objects_are_flattened_and_a_metric_has_a_field_for_its_type() {
        for (json, fields) in [
            (
                r#"{"p":{"v":1,"w":{"x":true},"z":null}}"#,
                "p_v=1,p_w_x=true",
            ),
            (r#"{"value":1.5}"#, "value=1.5"),
            (r#"{"value":false}"#, "value_bool=false"),
            (r#"{"value":{}}"#, r#"value_text="{}""#),
        ] {
            assert_eq!(line(json).unwrap(), format!(r"a\ b {fields} 7"));
        }
        let long = "k".repeat(MAX_NESTED_NAME_BYTES);
        let many = r#""k":1,"#.repeat(MAX_FIELDS);
        assert!(line(&format!(r#"{{"p":{{"{long}":1}}}}"#)).is_err());
        assert!(line(&format!(r#"{{"p":{{{many}"l":1}}}}"#)).is_err());
    }

    #[test]
    fn metric_that_a_float_would_round_keeps_its_digits() {
        let metric = |digits: &str| line(&format!(r#"{{"value":{digits}}}"#)).unwrap();
        assert_eq!(metric("9007199254740992"), r"a\ b value=9007199254740992 7");
        for digits in [
            "9007199254740993",
            "-9007199254740993",
            "18446744073709551615",
        ] {
            assert_eq!(metric(digits), format!(r#"a\ b value_text="{digits}" 7"#));
        }
    }

    #[test]
    fn fields_with_one_name_are_refused() {
        let reason = line(r#"{"a_b":1,"c":3,"a":{"b":2}}"#).unwrap_err();
        assert_eq!(reason, r#"two fields are named "a_b""#);
    }

    #[test]
    fn precision_must_be_nanoseconds() {
        assert!(check_precision("/write?db=iot&precision=ns").is_ok());
        assert!(check_precision("/write?db=iot&precision=ms").is_err());
    }

    #[test]
    fn only_a_rejection_that_names_a_point_is_invalid() {
        let conflict = "partial write: field type conflict";
        for (fault, reason, expected) in [
            (Fault::Rejected, conflict, Fault::Invalid),
            (Fault::Rejected, "database is required", Fault::Rejected),
            (Fault::Ambiguous, "partial write", Fault::Ambiguous),
        ] {
            assert_eq!(classify(SendError::new(fault, reason)).fault, expected);
        }
    }

    #[test]
    fn elements_of_a_burst_get_distinct_nanoseconds() {
        for length in [2, 50, 2_000, 10_000] {
            let mut is_taken = vec![false; NANOS_PER_MILLI as usize];
            // These offsets cross the one at which those of elements wrap.
            for offset in (99_999_990..).take(275_000 / length as usize) {
                let message = MessageId::new(Timestamp::default(), offset, 0);
                for index in 0..length {
                    let slot = &mut is_taken[sequence(message.of_element(index)) as usize];
                    assert!(!*slot, "element {index} at offset {offset}");
                    *slot = true;
                }
            }
        }
    }

    #[test]
    fn text_keeps_microseconds_that_are_zero() {
        for (text, added) in [
            ("2023-11-14T22:13:20.000Z", 809_146),
            ("2023-11-14T23:13:20.000+01:00", 809_146),
            ("2023-11-14T22:13:20.000000Z", 146),
            ("2023-11-14T22:13:20.000000000", 146),
            ("2023-11-14T22:13:20.000000001Z", 1),
        ] {
            let time = point_time(&Value::from(text), 2, 809_146);
            assert_eq!(time, Ok(1_700_000_000_000_000_000 + added), "{text}");
        }
    }

    #[test]
    fn coarse_time_gets_the_sequence_as_its_nanoseconds() {
        for (given, expected) in [
            (Value::Missing, 2_000_005),
            (Value::Int(1_700_000_000), 1_700_000_000_000_000_005),
            (Value::Float(1_700_000_000.5), 1_700_000_000_500_000_005),
            (Value::Int(1_700_000_000_001), 1_700_000_000_001_000_005),
            (Value::Int(1_700_000_000_000_001), 1_700_000_000_000_001_000),
            (
                Value::Float(1_700_000_000.123_456),
                1_700_000_000_123_456_005,
            ),
            (Value::Float(1_700_000_000_123.5), 1_700_000_000_123_500_005),
            (
                Value::from("2023-11-14T22:13:20Z"),
                1_700_000_000_000_000_005,
            ),
            (
                Value::Int(1_700_000_000_000_000_000),
                1_700_000_000_000_000_000,
            ),
        ] {
            assert_eq!(point_time(&given, 2, 5), Ok(expected));
        }
        assert!(point_time(&Value::Int(99_000_000_000), 2, 5).is_err());
    }
}
