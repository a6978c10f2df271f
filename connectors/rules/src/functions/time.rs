//! Functions on times.

use super::{Call, Function, Output, define};
use crate::datetime::{self, Unit};
use crate::error::{EvalError, EvalResult};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    define("now_timestamp", 0, 1, now_timestamp),
    define("now_rfc3339", 0, 1, now_rfc3339),
    define("unix_ts_to_rfc3339", 1, 2, unix_ts_to_rfc3339),
    define("rfc3339_to_unix_ts", 1, 2, rfc3339_to_unix_ts),
    define("format_date", 3, 4, format_date),
    define("date_to_unix_ts", 3, 4, date_to_unix_ts),
    define("timezone_to_offset_seconds", 1, 1, |call| {
        offset(call, 0).map(Value::Int)
    }),
    define("timezone_to_second", 1, 1, |call| {
        offset(call, 0).map(Value::Int)
    }),
];

fn now_timestamp<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let unit = unit(call, 0)?;
    Ok(Value::Int(now_nanos(call) / unit.nanos))
}

fn now_rfc3339<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let unit = unit(call, 0)?;
    unit.rfc3339(now_nanos(call)).map(Value::from)
}

fn unix_ts_to_rfc3339<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let unit = unit(call, 1)?;
    let nanos = nanos(call, 0, unit)?;
    unit.rfc3339(nanos).map(Value::from)
}

fn rfc3339_to_unix_ts<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let nanos = datetime::parse_rfc3339(call.text(0)?)?;
    let unit = unit(call, 1)?;
    Ok(Value::Int(nanos.div_euclid(unit.nanos)))
}

fn format_date<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let unit = unit(call, 0)?;
    let offset = offset(call, 1)?;
    let layout = call.text(2)?;
    let nanos = if call.has(3) {
        nanos(call, 3, unit)?
    } else {
        now_nanos(call)
    };
    call.budget.charge_each(layout.len(), 5)?;
    datetime::format(nanos, offset, layout).map(Value::from)
}

fn date_to_unix_ts<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let unit = unit(call, 0)?;
    let offset = if call.has(3) { offset(call, 1)? } else { 0 };
    let last = call.arguments.len() - 1;
    let nanos = datetime::parse(call.text(last)?, offset, call.text(last - 1)?)?;
    Ok(Value::Int(nanos.div_euclid(unit.nanos)))
}

fn unit(call: &Call<'_, '_>, index: usize) -> EvalResult<Unit> {
    Unit::parse(call.text_or(index, "second")?)
}

fn nanos(call: &Call<'_, '_>, index: usize, unit: Unit) -> EvalResult<i128> {
    let time = call.value(index).as_int()?;
    time.checked_mul(unit.nanos).ok_or_else(EvalError::overflow)
}

fn now_nanos(call: &Call<'_, '_>) -> i128 {
    i128::from(call.environment.now_ms) * Unit::MILLISECOND.nanos
}

/// In seconds.
fn offset(call: &Call<'_, '_>, index: usize) -> EvalResult<i128> {
    match call.value(index) {
        Value::Text(text) => {
            datetime::parse_offset(text).ok_or_else(|| EvalError::invalid("time offset", text))
        }
        seconds => seconds.as_int(),
    }
}
