//! Converts a message to the text of its row's cells.

use std::borrow::Cow;

use data_encoding::{BASE64, HEXLOWER};
use quorate_rules::{UnixTime, Value};

use super::plan::Column;
use crate::contract::{Delivery, Outcome};
use crate::message::payload_encoding;
use crate::sparkplug::early_time;

pub(super) type Cells<'a> = Vec<Option<Cow<'a, str>>>;

pub(super) fn cells<'a>(
    columns: &[Column],
    delivery: &'a Delivery<'a>,
) -> Result<Cells<'a>, Outcome> {
    // PostgreSQL's text cannot hold U+0000. Such a payload is encoded if the row can say so.
    let payload = delivery.message.record.payload;
    let output = delivery.output();
    let must_encode = output.get("payload") == delivery.fields.get("payload")
        && payload.contains(&0)
        && columns
            .iter()
            .any(|column| column.field == "payload_encoding");
    let cell = |column: &Column| match column.field.as_str() {
        "payload" if must_encode && column.type_name != "bytea" => {
            Some(BASE64.encode(payload).into())
        }
        "payload_encoding" if must_encode => Some(payload_encoding(false).into()),
        "time" if is_time(&column.type_name) => match early_time(delivery.rule, output) {
            Some(seconds) => Some(format_time(&seconds).into()),
            None => to_text(output.get("time"), &column.type_name),
        },
        field => to_text(output.get(field), &column.type_name),
    };
    let mut cells = Cells::with_capacity(columns.len());
    for column in columns {
        let cell = cell(column);
        // The server would reject the parameter with the whole column, and not just this row.
        if cell
            .as_deref()
            .is_some_and(|text: &str| text.contains('\0'))
        {
            return Err(Outcome::Invalid(format!(
                "PostgreSQL cannot store U+0000 in column `{}`",
                column.name
            )));
        }
        cells.push(cell);
    }
    Ok(cells)
}

/// The value in PostgreSQL's input syntax for the type. `None` is NULL.
fn to_text<'a>(value: &'a Value<'_>, type_name: &str) -> Option<Cow<'a, str>> {
    let is_json = type_name == "json" || type_name == "jsonb";
    let text = match value {
        Value::Missing | Value::Null => return None,
        _ if type_name == "bytea" => {
            let mut bytes = Vec::new();
            value.write_plain(&mut bytes);
            format!("\\x{}", HEXLOWER.encode(&bytes))
        }
        Value::Text(text) if !is_json || is_json_document(text) => {
            return Some(Cow::Borrowed(text));
        }
        _ if is_json => to_json(value),
        Value::Bytes(bytes) => BASE64.encode(bytes),
        Value::Int(_) | Value::Float(_) if is_time(type_name) => format_time(value),
        Value::Float(number) if needs_exponent(*number) => format!("{number:e}"),
        // Unlike JSON, this writes a whole number without a fraction, as an integer column needs.
        Value::Float(number) => number.to_string(),
        Value::Array(items) => match type_name.strip_suffix("[]") {
            Some(item_type) => array_literal(items, item_type),
            None => to_json(value),
        },
        _ => to_json(value),
    };
    Some(text.into())
}

/// Written out, a float can have over 300 digits, so an array of them would be 50 times as large
/// as its payload. No integer type can hold these.
fn needs_exponent(number: f64) -> bool {
    number != 0.0 && !(1e-21..1e21).contains(&number.abs())
}

fn is_time(type_name: &str) -> bool {
    type_name.starts_with("timestamp") || type_name == "date"
}

fn is_json_document(text: &str) -> bool {
    serde_json::from_str::<serde::de::IgnoredAny>(text).is_ok()
}

fn to_json(value: &Value<'_>) -> String {
    let mut json = Vec::new();
    value.write_json(&mut json);
    String::from_utf8(json).unwrap_or_default()
}

/// A time that is out of range is left for the server to reject.
fn format_time(number: &Value<'_>) -> String {
    let text = UnixTime::parse(number).and_then(UnixTime::to_rfc3339);
    text.unwrap_or_else(|| format!("Unix time {}", to_json(number)))
}

fn array_literal(items: &[Value<'_>], item_type: &str) -> String {
    let quote = |item| match to_text(item, item_type) {
        Some(text) => format!("\"{}\"", text.replace('\\', "\\\\").replace('"', "\\\"")),
        None => String::from("NULL"),
    };
    let items: Vec<String> = items.iter().map(quote).collect();
    format!("{{{}}}", items.join(","))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn values_are_written_for_the_type_of_their_column() {
        for (json, type_name, expected) in [
            ("21.0", "integer", "21"),
            ("0.0", "integer", "0"),
            ("1e18", "bigint", "1000000000000000000"),
            ("[1e30,-1e-30]", "real[]", r#"{"1e30","-1e-30"}"#),
            (
                "1700000000",
                "timestamp with time zone",
                "2023-11-14T22:13:20.000000Z",
            ),
            (
                "1700000000500",
                "timestamp with time zone",
                "2023-11-14T22:13:20.500000Z",
            ),
            (
                "1700000000.123456",
                "timestamp",
                "2023-11-14T22:13:20.123456Z",
            ),
            (
                "1700000000123456",
                "timestamp",
                "2023-11-14T22:13:20.123456Z",
            ),
            (r#""{\"a\":1}""#, "jsonb", r#"{"a":1}"#),
            (r#""on""#, "jsonb", r#""on""#),
            (r#""on""#, "bytea", r"\x6f6e"),
            (r#"["a\"",null]"#, "text[]", r#"{"a\"",NULL}"#),
        ] {
            let value = Value::from_json(json.as_bytes()).unwrap();
            assert_eq!(to_text(&value, type_name).unwrap(), expected);
        }
    }
}
