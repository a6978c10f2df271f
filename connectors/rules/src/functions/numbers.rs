//! Mathematical functions.

use super::{Call, Function, Output, define};
use crate::error::EvalError;
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    define("abs", 1, 1, abs),
    define("ceil", 1, 1, |call| to_integer(call.value(0), f64::ceil)),
    define("floor", 1, 1, |call| to_integer(call.value(0), f64::floor)),
    define("round", 1, 2, round),
    define("power", 2, 2, |call| real_pair(call, f64::powf)),
    define("fmod", 2, 2, |call| real_pair(call, |x, y| x % y)),
    define("sqrt", 1, 1, |call| real(call, f64::sqrt)),
    define("exp", 1, 1, |call| real(call, f64::exp)),
    define("log", 1, 1, |call| real(call, f64::ln)),
    define("log2", 1, 1, |call| real(call, f64::log2)),
    define("log10", 1, 1, |call| real(call, f64::log10)),
    define("sin", 1, 1, |call| real(call, f64::sin)),
    define("cos", 1, 1, |call| real(call, f64::cos)),
    define("tan", 1, 1, |call| real(call, f64::tan)),
    define("asin", 1, 1, |call| real(call, f64::asin)),
    define("acos", 1, 1, |call| real(call, f64::acos)),
    define("atan", 1, 1, |call| real(call, f64::atan)),
    define("sinh", 1, 1, |call| real(call, f64::sinh)),
    define("cosh", 1, 1, |call| real(call, f64::cosh)),
    define("tanh", 1, 1, |call| real(call, f64::tanh)),
    define("asinh", 1, 1, |call| real(call, f64::asinh)),
    define("acosh", 1, 1, |call| real(call, f64::acosh)),
    define("atanh", 1, 1, |call| real(call, f64::atanh)),
];

pub(super) fn to_integer<'a>(value: &Value<'a>, rounding: fn(f64) -> f64) -> Output<'a> {
    if let Value::Int(number) = value {
        return Ok(Value::Int(*number));
    }
    let rounded = rounding(value.as_float()?);
    if rounded.abs() < i128::MAX as f64 {
        return Ok(Value::Int(rounded as i128));
    }
    Err(EvalError::overflow())
}

pub(super) fn float<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let number = call.number(0)?.as_float()?;
    if !call.has(1) {
        return Value::finite(number);
    }
    let decimals = i32::try_from(call.count(1)?).map_err(|_| EvalError::overflow())?;
    let scale = 10_f64.powi(decimals);
    Value::finite((number * scale).round() / scale)
}

fn abs<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    match call.value(0) {
        Value::Int(number) => number
            .checked_abs()
            .map(Value::Int)
            .ok_or_else(EvalError::overflow),
        other => Value::finite(other.as_float()?.abs()),
    }
}

fn round<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    if call.has(1) {
        return float(call);
    }
    to_integer(call.value(0), f64::round)
}

fn real<'a>(call: &Call<'_, 'a>, function: fn(f64) -> f64) -> Output<'a> {
    Value::finite(function(call.value(0).as_float()?))
}

fn real_pair<'a>(call: &Call<'_, 'a>, function: fn(f64, f64) -> f64) -> Output<'a> {
    let x = call.value(0).as_float()?;
    let y = call.value(1).as_float()?;
    Value::finite(function(x, y))
}
