//! Arithmetic and comparison.

use std::cmp::Ordering;

use crate::budget::Budget;
use crate::error::{EvalError, EvalResult};
use crate::path::charge_search;
use crate::value::Value;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Arithmetic {
    Add,
    Subtract,
    Multiply,
    Divide,
    Quotient,
    Remainder,
}

impl Arithmetic {
    pub(crate) const ADDITIVE: [Self; 2] = [Self::Add, Self::Subtract];
    pub(crate) const MULTIPLICATIVE: [Self; 4] = [
        Self::Multiply,
        Self::Divide,
        Self::Quotient,
        Self::Remainder,
    ];

    pub(crate) fn symbol(self) -> &'static str {
        match self {
            Self::Add => "+",
            Self::Subtract => "-",
            Self::Multiply => "*",
            Self::Divide => "/",
            Self::Quotient => "div",
            Self::Remainder => "mod",
        }
    }

    pub(crate) fn apply<'a>(
        self,
        left: &Value<'_>,
        right: &Value<'_>,
        budget: &Budget,
    ) -> EvalResult<Value<'a>> {
        let has_string = left.as_bytes().is_some() || right.as_bytes().is_some();
        if self == Self::Add && has_string {
            let mut joined = Vec::new();
            budget.write_plain(left, &mut joined)?;
            budget.write_plain(right, &mut joined)?;
            return Ok(Value::from_vec(joined));
        }
        let divides = matches!(self, Self::Divide | Self::Quotient | Self::Remainder);
        if divides && right.as_float()? == 0.0 {
            return Err(EvalError::new("division by zero"));
        }
        let integer = match (self, left, right) {
            (Self::Add, Value::Int(a), Value::Int(b)) => a.checked_add(*b),
            (Self::Subtract, Value::Int(a), Value::Int(b)) => a.checked_sub(*b),
            (Self::Multiply, Value::Int(a), Value::Int(b)) => a.checked_mul(*b),
            (Self::Quotient, ..) => left.as_int()?.checked_div(right.as_int()?),
            (Self::Remainder, ..) => left.as_int()?.checked_rem(right.as_int()?),
            (Self::Add, ..) => return Value::finite(left.as_float()? + right.as_float()?),
            (Self::Subtract, ..) => return Value::finite(left.as_float()? - right.as_float()?),
            (Self::Multiply, ..) => return Value::finite(left.as_float()? * right.as_float()?),
            (Self::Divide, ..) => return Value::finite(left.as_float()? / right.as_float()?),
        };
        integer.map(Value::Int).ok_or_else(EvalError::overflow)
    }
}

#[derive(Clone, Copy, Debug)]
pub(crate) enum Comparison {
    Equal,
    NotEqual,
    Less,
    AtMost,
    Greater,
    AtLeast,
}

impl Comparison {
    pub(crate) fn from_symbol(symbol: &str) -> Option<Self> {
        match symbol {
            "=" => Some(Self::Equal),
            "!=" | "<>" => Some(Self::NotEqual),
            "<" => Some(Self::Less),
            "<=" => Some(Self::AtMost),
            ">" => Some(Self::Greater),
            ">=" => Some(Self::AtLeast),
            _ => None,
        }
    }

    pub(crate) fn holds(
        self,
        left: &Value<'_>,
        right: &Value<'_>,
        budget: &Budget,
    ) -> EvalResult<bool> {
        if left.is_missing() != right.is_missing() {
            return Ok(false);
        }
        let new_left = convert(left, right, budget)?;
        let new_right = convert(right, left, budget)?;
        let left = new_left.as_ref().unwrap_or(left);
        let right = new_right.as_ref().unwrap_or(right);
        let Some(ordering) = order(left, right, budget)? else {
            return Ok(matches!(self, Self::NotEqual));
        };
        Ok(match self {
            Self::Equal => ordering.is_eq(),
            Self::NotEqual => ordering.is_ne(),
            Self::Less => ordering.is_lt(),
            Self::AtMost => ordering.is_le(),
            Self::Greater => ordering.is_gt(),
            Self::AtLeast => ordering.is_ge(),
        })
    }
}

/// What `value` becomes for a comparison with `other`, if it changes.
fn convert<'a>(
    value: &Value<'a>,
    other: &Value<'_>,
    budget: &Budget,
) -> EvalResult<Option<Value<'a>>> {
    match (value, other) {
        (Value::Text(text), Value::Int(_) | Value::Float(_)) => {
            budget.charge(text.len())?;
            Value::parse_number(text.trim()).map(Some)
        }
        (Value::Bool(true), Value::Text(_)) => Ok(Some(Value::from("true"))),
        (Value::Bool(false), Value::Text(_)) => Ok(Some(Value::from("false"))),
        _ => Ok(None),
    }
}

/// Equality without conversions from or to strings.
pub(crate) fn same(left: &Value<'_>, right: &Value<'_>, budget: &Budget) -> EvalResult<bool> {
    Ok(order(left, right, budget)? == Some(Ordering::Equal))
}

/// `None` if the values differ and have no order.
fn order(left: &Value<'_>, right: &Value<'_>, budget: &Budget) -> EvalResult<Option<Ordering>> {
    budget.charge(1)?;
    if let Some(a) = left.as_bytes()
        && let Some(b) = right.as_bytes()
    {
        budget.charge(a.len().min(b.len()))?;
        return Ok(Some(a.cmp(b)));
    }
    Ok(match (left, right) {
        (Value::Missing, Value::Missing) | (Value::Null, Value::Null) => Some(Ordering::Equal),
        (Value::Bool(a), Value::Bool(b)) => Some(a.cmp(b)),
        (Value::Int(a), Value::Int(b)) => Some(a.cmp(b)),
        (Value::Float(a), Value::Float(b)) => a.partial_cmp(b),
        (Value::Int(a), Value::Float(b)) => order_mixed(*a, *b),
        (Value::Float(a), Value::Int(b)) => order_mixed(*b, *a).map(Ordering::reverse),
        (Value::Array(a), Value::Array(b)) if a.len() == b.len() => {
            for (a, b) in a.iter().zip(b) {
                if !same(a, b, budget)? {
                    return Ok(None);
                }
            }
            Some(Ordering::Equal)
        }
        (Value::Object(a), Value::Object(b)) => {
            for (key, value) in a {
                charge_search(b.len(), key, budget)?;
                if !same(value, right.get(key), budget)? {
                    return Ok(None);
                }
            }
            for (key, value) in b {
                charge_search(a.len() + 1, key, budget)?;
                if left.get(key).is_missing() != value.is_missing() {
                    return Ok(None);
                }
            }
            Some(Ordering::Equal)
        }
        _ => None,
    })
}

fn order_mixed(integer: i128, float: f64) -> Option<Ordering> {
    let rounded = (integer as f64).partial_cmp(&float)?;
    // Above 2^53, different integers round to the same float.
    Some(rounded.then(integer.cmp(&(float as i128))))
}
