//! The built-in functions.

use std::borrow::Cow;
use std::cell::Cell;

use data_encoding::{BASE64, Encoding, HEXLOWER, HEXUPPER, HEXUPPER_PERMISSIVE};
use quorate_model::stable_hash::stable_hash;

use crate::budget::{Budget, NODE_BYTES};
use crate::datetime::{self, Unit};
use crate::error::{EvalError, EvalResult, nearest, quote};
use crate::operators::same;
use crate::path::{self, MAX_SEGMENTS, Segment};
use crate::pattern::Pattern;
use crate::value::{MISSING, Value};

/// What an evaluation uses instead of a clock and a random number generator.
#[derive(Clone, Copy, Debug)]
pub struct Environment {
    /// Unix time.
    pub now_ms: u64,
    /// Determines the results of `uuid_v4`, so it must differ from message to message.
    pub seed: u128,
}

type Output<'a> = EvalResult<Value<'a>>;
type Body = for<'c, 'a> fn(&Call<'c, 'a>) -> Output<'a>;

const ANY: usize = usize::MAX;

static FUNCTIONS: &[Function] = &[
    // Strings.
    define("concat", 1, ANY, concat),
    define("lower", 1, 1, |call| change_case(call, str::to_lowercase)),
    define("upper", 1, 1, |call| change_case(call, str::to_uppercase)),
    define("trim", 1, 1, |call| trim(call, str::trim)),
    define("ltrim", 1, 1, |call| trim(call, str::trim_start)),
    define("rtrim", 1, 1, |call| trim(call, str::trim_end)),
    define("strlen", 1, 1, strlen),
    define("split", 1, 3, split),
    define("tokens", 2, 3, tokens),
    define("substr", 2, 3, substr),
    define("replace", 3, 4, replace),
    define("regex_match", 2, 2, regex_match),
    define("regex_replace", 3, 3, regex_replace),
    // Arrays and maps.
    define("nth", 2, 2, |call| {
        element(call, 1, call.value(0).as_int()?)
    }),
    define("first", 1, 1, |call| element(call, 0, 1)),
    define("last", 1, 1, |call| element(call, 0, -1)),
    define("length", 1, 1, length),
    define("contains", 2, 2, contains),
    define("map_new", 0, 0, |_| Ok(Value::Object(Vec::new()))),
    define("map_get", 2, 3, map_get),
    define("map_put", 3, 3, map_put),
    // Types.
    define("str", 1, 1, concat),
    define("int", 1, 1, |call| to_integer(&call.number(0)?, f64::floor)),
    define("float", 1, 2, float),
    define("bool", 1, 1, boolean),
    define("coalesce", 1, ANY, coalesce),
    define("is_null", 1, 1, |call| is(call, |v| v.is_missing())),
    define("is_not_null", 1, 1, |call| is(call, |v| !v.is_missing())),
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
    // Encoding.
    define("json_encode", 1, 1, json_encode),
    define("json_decode", 1, 1, |call| {
        call.budget.decode(call.value(0))
    }),
    define("base64_encode", 1, 1, |call| encode(call, &BASE64)),
    define("base64_decode", 1, 1, |call| decode(call, &BASE64)),
    define("bin2hexstr", 1, 1, |call| encode(call, &HEXUPPER)),
    define("hexstr2bin", 1, 1, |call| {
        decode(call, &HEXUPPER_PERMISSIVE)
    }),
    // Time.
    define("now_timestamp", 0, 1, now_timestamp),
    define("now_rfc3339", 0, 1, now_rfc3339),
    define("unix_ts_to_rfc3339", 1, 2, unix_ts_to_rfc3339),
    define("rfc3339_to_unix_ts", 1, 2, rfc3339_to_unix_ts),
    define("format_date", 3, 4, format_date),
    // Numbers and IDs.
    define("abs", 1, 1, abs),
    define("ceil", 1, 1, |call| to_integer(call.value(0), f64::ceil)),
    define("floor", 1, 1, |call| to_integer(call.value(0), f64::floor)),
    define("round", 1, 2, round),
    define("sqrt", 1, 1, sqrt),
    define("power", 2, 2, power),
    define("uuid_v4", 0, 0, uuid_v4),
];

#[derive(Debug)]
pub(crate) struct Function {
    name: &'static str,
    min_arguments: usize,
    max_arguments: usize,
    body: Body,
}

const fn define(name: &'static str, min: usize, max: usize, body: Body) -> Function {
    Function {
        name,
        min_arguments: min,
        max_arguments: max,
        body,
    }
}

impl Function {
    pub(crate) fn find(name: &str) -> Result<&'static Self, String> {
        let name = name.to_ascii_lowercase();
        if let Some(function) = FUNCTIONS.iter().find(|function| function.name == name) {
            return Ok(function);
        }
        let names: Vec<&str> = FUNCTIONS.iter().map(|function| function.name).collect();
        let quoted = quote(&name);
        Err(match (name.as_str(), nearest(&name, &names)) {
            ("jq" | "cast" | "exists", _) => format!("{quoted} is not supported"),
            ("count" | "sum" | "avg" | "min" | "max", _) => {
                format!("the aggregate {quoted} is not supported: a rule sees one message")
            }
            (_, Some(other)) => format!("unknown function {quoted}; did you mean `{other}`?"),
            (_, None) => format!("unknown function {quoted}"),
        })
    }

    pub(crate) fn check_arity(&self, count: usize) -> Result<(), String> {
        if (self.min_arguments..=self.max_arguments).contains(&count) {
            return Ok(());
        }
        let expected = match (self.min_arguments, self.max_arguments) {
            (1, 1) => "1 argument".to_owned(),
            (min, ANY) => format!("{min} or more arguments"),
            (min, max) if min == max => format!("{min} arguments"),
            (min, max) => format!("{min} to {max} arguments"),
        };
        Err(format!("`{}` takes {expected}, not {count}", self.name))
    }

    /// Whether the second argument is a regular expression.
    pub(crate) fn takes_pattern(&self) -> bool {
        self.name.starts_with("regex_")
    }

    pub(crate) fn run<'a>(&self, call: &Call<'_, 'a>) -> EvalResult<Value<'a>> {
        (self.body)(call).map_err(|error| error.within(self.name))
    }
}

/// The arguments and context of one function call.
pub(crate) struct Call<'c, 'a> {
    pub(crate) arguments: &'c [Cow<'c, Value<'a>>],
    pub(crate) pattern: Option<&'c Pattern>,
    pub(crate) budget: &'c Budget,
    pub(crate) environment: &'c Environment,
    /// How many UUIDs this evaluation has generated.
    pub(crate) uuids: &'c Cell<u64>,
}

impl<'a> Call<'_, 'a> {
    fn has(&self, index: usize) -> bool {
        index < self.arguments.len()
    }

    fn value(&self, index: usize) -> &Value<'a> {
        if !self.has(index) {
            return &MISSING;
        }
        &self.arguments[index]
    }

    /// Charges the string's length, which pays for scanning it or for copying parts of it.
    fn text(&self, index: usize) -> EvalResult<&str> {
        let value = self.value(index);
        let Value::Text(text) = value else {
            return Err(value.mismatch("a string"));
        };
        self.budget.charge(text.len())?;
        Ok(&text[..])
    }

    fn text_or(&self, index: usize, default: &'static str) -> EvalResult<&str> {
        if self.has(index) {
            self.text(index)
        } else {
            Ok(default)
        }
    }

    fn array(&self, index: usize) -> EvalResult<&[Value<'a>]> {
        match self.value(index) {
            Value::Array(items) => Ok(items.as_slice()),
            other => Err(other.mismatch("an array")),
        }
    }

    /// Converts a string or a boolean.
    fn number(&self, index: usize) -> Output<'a> {
        match self.value(index) {
            Value::Text(_) => Value::parse_number(self.text(index)?.trim()),
            Value::Bool(flag) => Ok(Value::Int(i128::from(*flag))),
            number if number.is_number() => Ok(number.clone()),
            other => Err(other.mismatch("a number")),
        }
    }

    fn count(&self, index: usize) -> EvalResult<usize> {
        let number = self.value(index).as_int()?;
        usize::try_from(number).map_err(|_| EvalError::overflow())
    }

    /// The parts of a key such as `a.b`.
    fn keys(&self, index: usize) -> EvalResult<Vec<String>> {
        let key = self.text(index)?;
        if key.split('.').count() > MAX_SEGMENTS {
            return Err(EvalError::new("the key has too many segments"));
        }
        Ok(key.split('.').map(str::to_owned).collect())
    }

    fn unit(&self, index: usize) -> EvalResult<Unit> {
        Unit::parse(self.text_or(index, "second")?)
    }

    fn nanos(&self, index: usize, unit: Unit) -> EvalResult<i128> {
        let time = self.value(index).as_int()?;
        time.checked_mul(unit.nanos).ok_or_else(EvalError::overflow)
    }

    fn now_nanos(&self) -> i128 {
        i128::from(self.environment.now_ms) * Unit::MILLISECOND.nanos
    }

    fn regex(&self) -> &Pattern {
        let Some(pattern) = self.pattern else {
            unreachable!("the parser compiles the pattern of every regex function");
        };
        pattern
    }

    /// `part` is a slice of the first argument. The result is borrowed if that argument is.
    fn substring(&self, part: &str) -> Value<'a> {
        if let Value::Text(Cow::Borrowed(whole)) = *self.value(0) {
            let start = part.as_ptr().addr().wrapping_sub(whole.as_ptr().addr());
            if let Some(borrowed) = whole.get(start..start.saturating_add(part.len())) {
                return Value::from(borrowed);
            }
        }
        Value::Text(Cow::Owned(part.to_owned()))
    }

    fn substrings<'p>(&self, parts: impl Iterator<Item = &'p str>, keep_empty: bool) -> Output<'a> {
        let mut items = Vec::new();
        for part in parts {
            if keep_empty || !part.is_empty() {
                self.budget.charge(NODE_BYTES)?;
                items.push(self.substring(part));
            }
        }
        Ok(Value::Array(items))
    }
}

fn concat<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let mut out = Vec::new();
    for argument in call.arguments {
        call.budget.write_plain(argument, &mut out)?;
    }
    Ok(Value::from_vec(out))
}

fn change_case<'a>(call: &Call<'_, 'a>, change: fn(&str) -> String) -> Output<'a> {
    let text = call.text(0)?;
    if !text.is_ascii() {
        // A character can triple in length.
        call.budget.charge_each(text.len(), 2)?;
    }
    Ok(Value::from(change(text)))
}

fn trim<'a>(call: &Call<'_, 'a>, strip: fn(&str) -> &str) -> Output<'a> {
    let text = call.text(0)?;
    Ok(call.substring(strip(text)))
}

fn strlen<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    Ok(Value::Int(text.chars().count() as i128))
}

fn split<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let separator = call.text_or(1, " ")?;
    if separator.is_empty() {
        return Err(EvalError::new("the separator is empty"));
    }
    let option = call.text_or(2, "all")?;
    let keep_empty = option.ends_with("notrim");
    match option {
        "all" | "notrim" => call.substrings(text.split(separator), keep_empty),
        "leading" | "leading_notrim" => call.substrings(text.splitn(2, separator), keep_empty),
        "trailing" | "trailing_notrim" => {
            let mut parts: Vec<&str> = text.rsplitn(2, separator).collect();
            parts.reverse();
            call.substrings(parts.into_iter(), keep_empty)
        }
        _ => Err(EvalError::invalid("option", option)),
    }
}

fn tokens<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let separators = call.text(1)?;
    let line_breaks = match call.text_or(2, "")? {
        "" => "",
        "nocrlf" => "\r\n",
        other => return Err(EvalError::invalid("option", other)),
    };
    call.budget.charge_each(text.len(), separators.len())?;
    let parts = text.split(|c: char| separators.contains(c) || line_breaks.contains(c));
    call.substrings(parts, false)
}

fn substr<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let start = byte_offset(text, call.count(1)?);
    let mut part = &text[start..];
    if call.has(2) {
        let end = byte_offset(part, call.count(2)?);
        part = &part[..end];
    }
    Ok(call.substring(part))
}

fn byte_offset(text: &str, characters: usize) -> usize {
    let found = text.char_indices().nth(characters);
    found.map_or(text.len(), |(offset, _)| offset)
}

fn replace<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let old = call.text(1)?;
    let new = call.text(2)?;
    if old.is_empty() {
        return Ok(call.substring(text));
    }
    let around = match call.text_or(3, "all")? {
        "all" => {
            call.budget
                .charge_each(text.matches(old).count(), new.len())?;
            return Ok(Value::from(text.replace(old, new)));
        }
        "leading" => text.split_once(old),
        "trailing" => text.rsplit_once(old),
        other => return Err(EvalError::invalid("option", other)),
    };
    match around {
        Some((before, after)) => Ok(Value::from(format!("{before}{new}{after}"))),
        None => Ok(call.substring(text)),
    }
}

fn regex_match<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let Value::Text(text) = call.value(0) else {
        return Ok(Value::Bool(false));
    };
    call.regex().is_match(text, call.budget).map(Value::Bool)
}

fn regex_replace<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    let replacement = call.text(2)?;
    let replaced = call.regex().replace(text, replacement, call.budget)?;
    Ok(Value::from(replaced))
}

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

fn contains<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    for item in call.array(1)? {
        if same(call.value(0), item, call.budget)? {
            return Ok(Value::Bool(true));
        }
    }
    Ok(Value::Bool(false))
}

fn map_get<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let keys: Vec<Segment> = call.keys(0)?.into_iter().map(Segment::Key).collect();
    let found = path::lookup(call.value(1), &keys, call.budget)?;
    if found.is_missing() {
        return call.budget.copy(call.value(2));
    }
    call.budget.own(found)
}

fn map_put<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let mut map = match call.value(2) {
        text @ Value::Text(_) => call.budget.decode(text)?,
        other => call.budget.copy(other)?,
    };
    if !matches!(map, Value::Object(_)) {
        return Err(map.mismatch("an object"));
    }
    let mut slot = &mut map;
    for key in call.keys(0)? {
        slot = path::entry(slot, Cow::Owned(key), call.budget)?;
    }
    *slot = call.budget.copy(call.value(1))?;
    Ok(map)
}

fn to_integer<'a>(value: &Value<'a>, rounding: fn(f64) -> f64) -> Output<'a> {
    if let Value::Int(number) = value {
        return Ok(Value::Int(*number));
    }
    let rounded = rounding(value.as_float()?);
    if rounded.abs() < i128::MAX as f64 {
        return Ok(Value::Int(rounded as i128));
    }
    Err(EvalError::overflow())
}

fn float<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let number = call.number(0)?.as_float()?;
    if !call.has(1) {
        return Value::finite(number);
    }
    let decimals = i32::try_from(call.count(1)?).map_err(|_| EvalError::overflow())?;
    let scale = 10_f64.powi(decimals);
    Value::finite((number * scale).round() / scale)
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
    let found = if call.has(1) {
        let mut values = (0..call.arguments.len()).map(|index| call.value(index));
        values.find(|value| !value.is_missing_or_null())
    } else {
        let items = call.array(0)?;
        call.budget.charge(items.len())?;
        items.iter().find(|value| !value.is_missing_or_null())
    };
    match found {
        Some(value) => call.budget.copy(value),
        None => Ok(Value::Null),
    }
}

fn is<'a>(call: &Call<'_, 'a>, test: fn(&Value<'_>) -> bool) -> Output<'a> {
    Ok(Value::Bool(test(call.value(0))))
}

fn json_encode<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let mut out = Vec::new();
    call.budget.write_json(call.value(0), &mut out)?;
    Ok(Value::from_vec(out))
}

fn encode<'a>(call: &Call<'_, 'a>, encoding: &Encoding) -> Output<'a> {
    let value = call.value(0);
    let bytes = value.as_bytes().ok_or_else(|| value.mismatch("a string"))?;
    call.budget.charge(encoding.encode_len(bytes.len()))?;
    Ok(Value::from(encoding.encode(bytes)))
}

fn decode<'a>(call: &Call<'_, 'a>, encoding: &Encoding) -> Output<'a> {
    let text = call.text(0)?;
    match encoding.decode(text.as_bytes()) {
        Ok(bytes) => Ok(Value::from_vec(bytes)),
        Err(error) => Err(EvalError::new(error.to_string())),
    }
}

fn now_timestamp<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let unit = call.unit(0)?;
    Ok(Value::Int(call.now_nanos() / unit.nanos))
}

fn now_rfc3339<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let unit = call.unit(0)?;
    unit.rfc3339(call.now_nanos()).map(Value::from)
}

fn unix_ts_to_rfc3339<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let unit = call.unit(1)?;
    let nanos = call.nanos(0, unit)?;
    unit.rfc3339(nanos).map(Value::from)
}

fn rfc3339_to_unix_ts<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let nanos = datetime::parse_rfc3339(call.text(0)?)?;
    let unit = call.unit(1)?;
    Ok(Value::Int(nanos.div_euclid(unit.nanos)))
}

fn format_date<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let unit = call.unit(0)?;
    let offset = match call.value(1) {
        Value::Text(text) => {
            datetime::parse_offset(text).ok_or_else(|| EvalError::invalid("time offset", text))?
        }
        seconds => seconds.as_int()?,
    };
    let layout = call.text(2)?;
    let nanos = if call.has(3) {
        call.nanos(3, unit)?
    } else {
        call.now_nanos()
    };
    call.budget.charge_each(layout.len(), 5)?;
    datetime::format(nanos, offset, layout).map(Value::from)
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

fn sqrt<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let number = call.value(0).as_float()?;
    Value::finite(number.sqrt())
}

fn power<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let base = call.value(0).as_float()?;
    let exponent = call.value(1).as_float()?;
    Value::finite(base.powf(exponent))
}

fn uuid_v4<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let serial = call.uuids.get();
    call.uuids.set(serial + 1);
    let mut input = [0_u8; 24];
    input[..16].copy_from_slice(&call.environment.seed.to_le_bytes());
    input[16..].copy_from_slice(&serial.to_le_bytes());
    let mut bytes = [0_u8; 16];
    bytes[..8].copy_from_slice(&stable_hash(0, &input).to_le_bytes());
    bytes[8..].copy_from_slice(&stable_hash(0x9e37_79b9_7f4a_7c15, &input).to_le_bytes());
    // The version and the variant (RFC 9562).
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    let mut text = HEXLOWER.encode(&bytes);
    for position in [8, 13, 18, 23] {
        text.insert(position, '-');
    }
    Ok(Value::from(text))
}
