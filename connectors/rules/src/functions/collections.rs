//! Functions on arrays and maps.

use std::borrow::Cow;

use super::{Call, Function, Output, define};
use crate::budget::NODE_BYTES;
use crate::error::{EvalError, EvalResult};
use crate::operators::same;
use crate::path::{self, MAX_SEGMENTS, Segment};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    define("nth", 2, 2, |call| {
        element(call, 1, call.value(0).as_int()?)
    }),
    define("first", 1, 1, |call| element(call, 0, 1)),
    define("last", 1, 1, |call| element(call, 0, -1)),
    define("length", 1, 1, length),
    define("sublist", 2, 3, sublist),
    define("contains", 2, 2, contains),
    define("is_empty", 1, 1, is_empty),
    define("map", 1, 1, |call| call.budget.own(object(call, 0)?)),
    define("map_new", 0, 0, |_| Ok(Value::Object(Vec::new()))),
    define("map_get", 2, 3, |call| get(call, dotted_keys(call)?)),
    define("map_put", 3, 3, |call| put(call, dotted_keys(call)?)),
    define("mget", 2, 3, |call| get(call, listed_keys(call)?)),
    define("mput", 3, 3, |call| put(call, listed_keys(call)?)),
    define("map_size", 1, 1, map_size),
    define("map_keys", 1, 1, |call| map_entries(call, |key, _| Ok(key))),
    define("map_values", 1, 1, |call| {
        map_entries(call, |_, value| call.budget.copy(value))
    }),
    define("map_to_entries", 1, 1, map_to_entries),
];

fn element<'a>(call: &Call<'_, 'a>, argument: usize, index: i128) -> Output<'a> {
    if index == 0 {
        return Err(EvalError::new("array indexes start at 1"));
    }
    let items = call.array(argument)?;
    call.budget.copy(path::element(items, index))
}

fn length<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let items = call.array(0)?;
    Ok(Value::Int(items.len() as i128))
}

fn sublist<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let last = call.arguments.len() - 1;
    let start = if call.has(2) { call.count(0)? } else { 1 };
    let Some(skipped) = start.checked_sub(1) else {
        return Err(EvalError::new("array indexes start at 1"));
    };
    let items = call.array(last)?.get(skipped..).unwrap_or_default();
    let length = call.count(last - 1)?.min(items.len());
    call.budget.copy_all(&items[..length])
}

fn contains<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    for item in call.array(1)? {
        if same(call.value(0), item, call.budget)? {
            return Ok(Value::Bool(true));
        }
    }
    Ok(Value::Bool(false))
}

fn is_empty<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    if call.value(0).as_bytes() == Some(b"") {
        return Ok(Value::Bool(true));
    }
    match &*call.parsed(0)? {
        Value::Array(items) => Ok(Value::Bool(items.is_empty())),
        map @ Value::Object(_) => Ok(Value::Bool(present(call, map)?.next().is_none())),
        other => Err(other.mismatch("an array or an object")),
    }
}

/// An argument that is an object or the JSON text of one.
fn object<'c, 'a>(call: &'c Call<'_, 'a>, index: usize) -> EvalResult<Cow<'c, Value<'a>>> {
    let map = call.parsed(index)?;
    if !matches!(*map, Value::Object(_)) {
        return Err(map.mismatch("an object"));
    }
    Ok(map)
}

/// The entries of an object that are not missing.
fn present<'v, 'a>(
    call: &Call<'_, 'a>,
    map: &'v Value<'a>,
) -> EvalResult<impl Iterator<Item = &'v (Cow<'a, str>, Value<'a>)> + use<'v, 'a>> {
    let Value::Object(entries) = map else {
        return Err(map.mismatch("an object"));
    };
    call.budget.charge(entries.len())?;
    Ok(entries.iter().filter(|(_, value)| !value.is_missing()))
}

/// The parts of a first argument such as `a.b`.
fn dotted_keys(call: &Call<'_, '_>) -> EvalResult<Vec<String>> {
    let key = call.text(0)?;
    check_segments(key.split('.').count())?;
    Ok(key.split('.').map(str::to_owned).collect())
}

/// A first argument that is one key, or an array of them.
fn listed_keys(call: &Call<'_, '_>) -> EvalResult<Vec<String>> {
    let keys = match call.value(0) {
        Value::Array(keys) => keys.as_slice(),
        key => std::slice::from_ref(key),
    };
    check_segments(keys.len())?;
    let mut names = Vec::new();
    for key in keys {
        let mut name = Vec::new();
        call.budget.write_plain(key, &mut name)?;
        names.push(String::from_utf8(name).map_err(|_| key.mismatch("a string"))?);
    }
    Ok(names)
}

fn check_segments(count: usize) -> EvalResult<()> {
    if count > MAX_SEGMENTS {
        return Err(EvalError::new("the key has too many segments"));
    }
    Ok(())
}

fn get<'a>(call: &Call<'_, 'a>, keys: Vec<String>) -> Output<'a> {
    let keys: Vec<Segment> = keys.into_iter().map(Segment::Key).collect();
    let found = path::lookup(call.value(1), &keys, call.budget)?;
    if found.is_missing() {
        return call.budget.copy(call.value(2));
    }
    call.budget.own(found)
}

fn put<'a>(call: &Call<'_, 'a>, keys: Vec<String>) -> Output<'a> {
    let mut map = call.budget.own(object(call, 2)?)?;
    let mut slot = &mut map;
    for key in keys {
        slot = path::entry(slot, Cow::Owned(key), call.budget)?;
    }
    *slot = call.budget.copy(call.value(1))?;
    Ok(map)
}

fn map_size<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let map = call.parsed(0)?;
    Ok(Value::Int(present(call, &map)?.count() as i128))
}

/// An array with the result of `convert` for each key and value.
fn map_entries<'a>(
    call: &Call<'_, 'a>,
    convert: impl Fn(Value<'a>, &Value<'a>) -> Output<'a>,
) -> Output<'a> {
    let map = call.parsed(0)?;
    let mut items = Vec::new();
    for (key, value) in present(call, &map)? {
        call.budget.charge(NODE_BYTES + key.len())?;
        items.push(convert(Value::Text(key.clone()), value)?);
    }
    Ok(Value::Array(items))
}

fn map_to_entries<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    map_entries(call, |key, value| {
        let mut entry = Vec::with_capacity(2);
        call.budget.push_entry(&mut entry, "key", key)?;
        call.budget
            .push_entry(&mut entry, "value", call.budget.copy(value)?)?;
        Ok(Value::Object(entry))
    })
}
