//! Reading and writing nested values by paths such as `a.b[1]`.

use std::borrow::Cow;

use crate::budget::{Budget, NODE_BYTES};
use crate::error::EvalResult;
use crate::value::{MISSING, Value};

pub(crate) const MAX_SEGMENTS: usize = 32;

#[derive(Clone, Debug, PartialEq, Eq)]
pub(crate) enum Segment {
    Key(String),
    /// Counts from 1, or from the end if negative.
    Index(i128),
    /// The first and the last index.
    Range(i128, i128),
}

impl Segment {
    pub(crate) fn key(&self) -> Option<&str> {
        match self {
            Self::Key(key) => Some(key.as_str()),
            Self::Index(_) | Self::Range(..) => None,
        }
    }
}

pub(crate) fn element<'v, 'a>(items: &'v [Value<'a>], index: i128) -> &'v Value<'a> {
    let position = usize::try_from(position(items, index)).unwrap_or(usize::MAX);
    items.get(position).unwrap_or(&MISSING)
}

/// Those of the elements from `first` to `last` that exist.
fn slice<'v, 'a>(items: &'v [Value<'a>], first: i128, last: i128) -> &'v [Value<'a>] {
    let length = items.len() as i128;
    let start = position(items, first).clamp(0, length);
    let end = (position(items, last) + 1).clamp(start, length);
    &items[start as usize..end as usize]
}

fn position(items: &[Value<'_>], index: i128) -> i128 {
    if index < 0 {
        items.len() as i128 + index
    } else {
        index - 1
    }
}

/// Charges for a linear search. Keys are compared many bytes at a time.
pub(crate) fn charge_search(entries: usize, key: &str, budget: &Budget) -> EvalResult<()> {
    budget.charge_each(entries, 1 + key.len() / 64)
}

/// Follows `path` until it ends, or reaches a string or a range. Returns the value and the rest of
/// the path.
pub(crate) fn descend<'v, 'a, 'p>(
    mut value: &'v Value<'a>,
    mut path: &'p [Segment],
    budget: &Budget,
) -> EvalResult<(&'v Value<'a>, &'p [Segment])> {
    while let Some((segment, rest)) = path.split_first() {
        value = match (value, segment) {
            (Value::Text(_) | Value::Bytes(_), _) | (Value::Array(_), Segment::Range(..)) => break,
            (Value::Object(entries), Segment::Key(key)) => {
                charge_search(entries.len(), key, budget)?;
                value.get(key)
            }
            (Value::Array(items), Segment::Index(index)) => element(items, *index),
            _ => &MISSING,
        };
        path = rest;
    }
    Ok((value, path))
}

/// Follows `path`, also into strings that hold a JSON object or array.
pub(crate) fn lookup<'v, 'a>(
    value: &'v Value<'a>,
    path: &[Segment],
    budget: &Budget,
) -> EvalResult<Cow<'v, Value<'a>>> {
    let (value, rest) = descend(value, path, budget)?;
    if rest.is_empty() {
        return Ok(Cow::Borrowed(value));
    }
    let (built, rest) = match (value, rest) {
        (Value::Array(items), [Segment::Range(first, last), rest @ ..]) => {
            (budget.copy_all(slice(items, *first, *last))?, rest)
        }
        _ if looks_like_json(value, budget)? => (budget.decode(value)?, rest),
        _ => return Ok(Cow::Owned(Value::Missing)),
    };
    if rest.is_empty() {
        return Ok(Cow::Owned(built));
    }
    let found = lookup(&built, rest, budget)?;
    let found = budget.own(found)?;
    Ok(Cow::Owned(found))
}

fn looks_like_json(value: &Value<'_>, budget: &Budget) -> EvalResult<bool> {
    let Value::Text(text) = value else {
        return Ok(false);
    };
    budget.charge(text.len())?;
    Ok(text.trim_start().starts_with(['{', '[']))
}

/// The entry `key` of `parent`, which is added as `Missing` if it is absent. A parent that is
/// neither an object nor the JSON text of one is replaced by an empty object.
pub(crate) fn entry<'v, 'a>(
    parent: &'v mut Value<'a>,
    key: Cow<'a, str>,
    budget: &Budget,
) -> EvalResult<&'v mut Value<'a>> {
    if looks_like_json(parent, budget)? {
        *parent = budget.decode(parent)?;
    }
    if !matches!(parent, Value::Object(_)) {
        *parent = Value::Object(Vec::new());
    }
    let Value::Object(entries) = parent else {
        unreachable!("the parent was just made an object");
    };
    charge_search(entries.len(), &key, budget)?;
    let existing = entries.iter().rposition(|(name, _)| *name == key);
    let position = existing.unwrap_or(entries.len());
    if existing.is_none() {
        budget.charge(2 * NODE_BYTES)?;
        entries.push((key, Value::Missing));
    } else {
        // Otherwise a publisher could keep its own value in the output by repeating the key.
        for (name, value) in &mut entries[..position] {
            if *name == key {
                *value = Value::Missing;
            }
        }
    }
    Ok(&mut entries[position].1)
}
