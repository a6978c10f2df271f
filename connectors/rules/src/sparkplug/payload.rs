//! Decodes a payload, and adds the name, the type and the typed value of each metric.

use std::borrow::Cow;

use super::aliases::{Aliases, Declaration};
use super::compression::Envelope;
use super::datatype;
use super::schema::{PAYLOAD, TYPES};
use crate::budget::{Budget, NODE_BYTES};
use crate::error::{EvalError, EvalResult};
use crate::path;
use crate::protobuf;
use crate::value::{MISSING, Value};

/// Decodes a payload as `spb_decode` does, with a budget of its own that decompression does not
/// raise.
pub fn decode<'a>(payload: &'a [u8], aliases: Option<&Aliases>) -> Result<Value<'a>, EvalError> {
    let budget = Budget::for_batch(&Value::Bytes(Cow::Borrowed(payload)));
    let Some(envelope) = Envelope::parse(payload) else {
        return decode_plain(payload, aliases, &budget);
    };
    let plain = envelope.open_within(&budget)?;
    decode_plain(&plain, aliases, &budget).map(Value::into_static)
}

pub(crate) fn decode_within<'a>(
    payload: &'a [u8],
    aliases: Option<&Aliases>,
    budget: &Budget,
) -> EvalResult<Value<'a>> {
    let Some(envelope) = Envelope::parse(payload) else {
        return decode_plain(payload, aliases, budget);
    };
    let plain = envelope.open_within(budget)?;
    // Only now, so that a decompression bomb gains nothing.
    budget.expand(envelope.compressed_bytes(), plain.len());
    decode_plain(&plain, aliases, budget).map(Value::into_static)
}

fn decode_plain<'a>(
    payload: &'a [u8],
    aliases: Option<&Aliases>,
    budget: &Budget,
) -> EvalResult<Value<'a>> {
    let mut decoded = protobuf::decode(&TYPES, PAYLOAD, payload, budget)?;
    complete_metrics(&mut decoded, aliases, budget)?;
    Ok(decoded)
}

/// `parent` is a payload or a template. The decoder has bounded the nesting of templates.
fn complete_metrics(
    parent: &mut Value<'_>,
    aliases: Option<&Aliases>,
    budget: &Budget,
) -> EvalResult<()> {
    let Some(Value::Array(metrics)) = parent.get_mut("metrics") else {
        return Ok(());
    };
    for (index, metric) in metrics.iter_mut().enumerate() {
        complete_metric(metric, aliases, budget)
            .map_err(|error| error.within(&format!("metric {}", index + 1)))?;
    }
    Ok(())
}

fn complete_metric(
    metric: &mut Value<'_>,
    aliases: Option<&Aliases>,
    budget: &Budget,
) -> EvalResult<()> {
    // Some encoders write an empty name beside an alias.
    if let Some(name) = metric.get_mut("name")
        && name.as_bytes() == Some(b"")
    {
        *name = Value::Missing;
    }
    let declaration = aliases.and_then(|aliases| find_declaration(metric, aliases));
    if let Some(declaration) = declaration {
        apply_declaration(metric, declaration, budget)?;
    }
    if let Some(template) = metric.get_mut("template_value") {
        let members = declaration.and_then(|declaration| declaration.members.as_deref());
        complete_metrics(template, members, budget)?;
    }
    let value = typed_value(metric, budget)?;
    if let Some(name) = datatype::name(metric.get("datatype")) {
        set(metric, "type", Value::from(name), budget)?;
    }
    set(metric, "value", value, budget)
}

fn find_declaration<'b>(metric: &Value<'_>, aliases: &'b Aliases) -> Option<&'b Declaration> {
    match (metric.get("name"), metric.get("alias")) {
        (Value::Text(name), _) => aliases.by_name(name),
        (_, Value::Int(alias)) => aliases.by_alias(*alias as u64),
        _ => None,
    }
}

/// What the metric itself says takes precedence.
fn apply_declaration(
    metric: &mut Value<'_>,
    declaration: &Declaration,
    budget: &Budget,
) -> EvalResult<()> {
    if metric.get("name").is_missing() {
        budget.charge(declaration.name.len())?;
        let name = Value::from(declaration.name.to_string());
        set(metric, "name", name, budget)?;
    }
    // The code 0 means "unknown".
    if let Some(code) = declaration.datatype
        && matches!(metric.get("datatype"), Value::Missing | Value::Int(0))
    {
        set(metric, "datatype", Value::Int(code.into()), budget)?;
    }
    Ok(())
}

fn typed_value<'a>(metric: &Value<'a>, budget: &Budget) -> EvalResult<Value<'a>> {
    if *metric.get("is_null") == Value::Bool(true) {
        return Ok(Value::Null);
    }
    match raw_value(metric) {
        Some(("dataset_value", data_set)) => rows(data_set, budget),
        Some(("template_value", template)) => members(template, budget),
        Some((_, raw)) => datatype::convert(metric.get("datatype"), raw, budget),
        None => Ok(Value::Missing),
    }
}

/// The field of the oneof that holds the value of a metric or a cell.
fn raw_value<'v, 'a>(holder: &'v Value<'a>) -> Option<(&'v str, &'v Value<'a>)> {
    let Value::Object(entries) = holder else {
        return None;
    };
    let (name, value) = entries.iter().find(|(name, _)| name.ends_with("_value"))?;
    Some((name, value))
}

/// An object for each row, with the names of the columns as keys.
fn rows<'a>(data_set: &Value<'a>, budget: &Budget) -> EvalResult<Value<'a>> {
    let columns = data_set.get("columns").as_array()?;
    let types = data_set.get("types").as_array()?;
    let mut rows = Vec::new();
    for row in data_set.get("rows").as_array()? {
        let cells = row.get("elements").as_array()?;
        if cells.len() != columns.len() {
            return Err(EvalError::new(
                "a row does not have one value for each column",
            ));
        }
        let mut entries = Vec::new();
        for (index, (column, cell)) in columns.iter().zip(cells).enumerate() {
            let code = types.get(index).unwrap_or(&MISSING);
            let value = match raw_value(cell) {
                Some((_, raw)) => datatype::convert(code, raw, budget)?,
                None => Value::Null,
            };
            if let Value::Text(name) = column {
                budget.push_entry(&mut entries, name.clone(), value)?;
            }
        }
        budget.charge(NODE_BYTES)?;
        rows.push(Value::Object(entries));
    }
    Ok(Value::Array(rows))
}

/// The values of a template's metrics, by name.
fn members<'a>(template: &Value<'a>, budget: &Budget) -> EvalResult<Value<'a>> {
    let mut entries = Vec::new();
    for member in template.get("metrics").as_array()? {
        if let Value::Text(name) = member.get("name") {
            let value = budget.copy(member.get("value"))?;
            budget.push_entry(&mut entries, name.clone(), value)?;
        }
    }
    Ok(Value::Object(entries))
}

fn set<'a>(
    metric: &mut Value<'a>,
    key: &'static str,
    value: Value<'a>,
    budget: &Budget,
) -> EvalResult<()> {
    *path::entry(metric, Cow::Borrowed(key), budget)? = value;
    Ok(())
}
