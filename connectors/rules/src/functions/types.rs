//! Type tests and conversions.

use super::numbers::{float, to_integer};
use super::strings::{concat, fixed_point};
use super::{ANY, Call, Function, Output, define};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    define("str", 1, 1, concat),
    define("str_utf8", 1, 1, concat),
    define("int", 1, 1, |call| to_integer(&call.number(0)?, f64::floor)),
    define("float", 1, 2, float),
    define("float2str", 2, 2, float2str),
    define("bool", 1, 1, boolean),
    define("coalesce", 1, ANY, coalesce),
    define("coalesce_ne", 1, ANY, coalesce_ne),
    define("is_null", 1, 1, |call| is(call, |v| v.is_missing())),
    define("is_not_null", 1, 1, |call| is(call, |v| !v.is_missing())),
    define("is_null_var", 1, 1, |call| {
        is(call, |v| v.is_missing_or_null())
    }),
    define("is_not_null_var", 1, 1, |call| {
        is(call, |v| !v.is_missing_or_null())
    }),
    define("is_num", 1, 1, |call| is(call, |v| v.is_number())),
    define("is_int", 1, 1, |call| {
        is(call, |v| matches!(v, Value::Int(_)))
    }),
    define("is_float", 1, 1, |call| {
        is(call, |v| matches!(v, Value::Float(_)))
    }),
    define("is_str", 1, 1, |call| {
        is(call, |v| matches!(v, Value::Text(_)))
    }),
    define("is_bool", 1, 1, |call| {
        is(call, |v| matches!(v, Value::Bool(_)))
    }),
    define("is_array", 1, 1, |call| {
        is(call, |v| matches!(v, Value::Array(_)))
    }),
    define("is_map", 1, 1, |call| {
        is(call, |v| matches!(v, Value::Object(_)))
    }),
];

fn float2str<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let mut text = fixed_point(call, call.value(0).as_float()?, call.count(1)?)?;
    // One decimal remains, as in Erlang.
    if let Some(point) = text.find('.') {
        text.truncate(text.trim_end_matches('0').len().max(point + 2));
    }
    Ok(Value::from(text))
}

fn boolean<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    match call.value(0) {
        Value::Bool(true) | Value::Int(1) => Ok(Value::Bool(true)),
        Value::Bool(false) | Value::Int(0) => Ok(Value::Bool(false)),
        Value::Text(text) if text == "true" => Ok(Value::Bool(true)),
        Value::Text(text) if text == "false" => Ok(Value::Bool(false)),
        other => Err(other.mismatch("true, false, 1 or 0")),
    }
}

fn coalesce<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    first_where(call, |value| !value.is_missing_or_null())
}

fn coalesce_ne<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    first_where(call, |value| {
        !value.is_missing_or_null() && value.as_bytes() != Some(b"")
    })
}

/// Searches the arguments, or the elements of the only argument.
fn first_where<'a>(call: &Call<'_, 'a>, test: fn(&Value<'_>) -> bool) -> Output<'a> {
    let found = if call.has(1) {
        let mut values = (0..call.arguments.len()).map(|index| call.value(index));
        values.find(|value| test(value))
    } else {
        let items = call.array(0)?;
        call.budget.charge(items.len())?;
        items.iter().find(|value| test(value))
    };
    match found {
        Some(value) => call.budget.copy(value),
        None => Ok(Value::Null),
    }
}

fn is<'a>(call: &Call<'_, 'a>, test: fn(&Value<'_>) -> bool) -> Output<'a> {
    Ok(Value::Bool(test(call.value(0))))
}
