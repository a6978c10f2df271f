//! The data types of metrics, and how each is carried in the unsigned and binary fields.

use crate::budget::{Budget, NODE_BYTES};
use crate::error::{EvalError, EvalResult};
use crate::value::Value;

#[derive(Clone, Copy)]
enum Encoding {
    /// The field has the right type already.
    Plain,
    /// Two's complement in this many of the low bytes.
    Signed(usize),
    /// Little-endian numbers of this many bytes each.
    SignedArray(usize),
    UnsignedArray(usize),
    FloatArray,
    DoubleArray,
    BooleanArray,
    StringArray,
}

/// In the order of their codes, which start at 1.
const DATATYPES: &[(&str, Encoding)] = &[
    ("Int8", Encoding::Signed(1)),
    ("Int16", Encoding::Signed(2)),
    ("Int32", Encoding::Signed(4)),
    ("Int64", Encoding::Signed(8)),
    ("UInt8", Encoding::Plain),
    ("UInt16", Encoding::Plain),
    ("UInt32", Encoding::Plain),
    ("UInt64", Encoding::Plain),
    ("Float", Encoding::Plain),
    ("Double", Encoding::Plain),
    ("Boolean", Encoding::Plain),
    ("String", Encoding::Plain),
    ("DateTime", Encoding::Signed(8)),
    ("Text", Encoding::Plain),
    ("UUID", Encoding::Plain),
    ("DataSet", Encoding::Plain),
    ("Bytes", Encoding::Plain),
    ("File", Encoding::Plain),
    ("Template", Encoding::Plain),
    ("PropertySet", Encoding::Plain),
    ("PropertySetList", Encoding::Plain),
    ("Int8Array", Encoding::SignedArray(1)),
    ("Int16Array", Encoding::SignedArray(2)),
    ("Int32Array", Encoding::SignedArray(4)),
    ("Int64Array", Encoding::SignedArray(8)),
    ("UInt8Array", Encoding::UnsignedArray(1)),
    ("UInt16Array", Encoding::UnsignedArray(2)),
    ("UInt32Array", Encoding::UnsignedArray(4)),
    ("UInt64Array", Encoding::UnsignedArray(8)),
    ("FloatArray", Encoding::FloatArray),
    ("DoubleArray", Encoding::DoubleArray),
    ("BooleanArray", Encoding::BooleanArray),
    ("StringArray", Encoding::StringArray),
    ("DateTimeArray", Encoding::SignedArray(8)),
];

fn find(code: &Value<'_>) -> Option<(&'static str, Encoding)> {
    let Value::Int(code) = code else {
        return None;
    };
    DATATYPES.get(usize::try_from(code - 1).ok()?).copied()
}

pub(super) fn name(code: &Value<'_>) -> Option<&'static str> {
    find(code).map(|(name, _)| name)
}

/// The value that `raw` stands for. It is unchanged if the type is unknown or does not fit it.
pub(super) fn convert<'a>(
    code: &Value<'_>,
    raw: &Value<'a>,
    budget: &Budget,
) -> EvalResult<Value<'a>> {
    let encoding = find(code).map_or(Encoding::Plain, |(_, encoding)| encoding);
    match (encoding, raw) {
        (Encoding::Signed(width), Value::Int(bits)) => Ok(signed(*bits as u64, width)),
        (Encoding::SignedArray(width), Value::Bytes(bytes)) => {
            numbers(bytes, width, budget, |bits| signed(bits, width))
        }
        (Encoding::UnsignedArray(width), Value::Bytes(bytes)) => {
            numbers(bytes, width, budget, Value::from)
        }
        (Encoding::FloatArray, Value::Bytes(bytes)) => numbers(bytes, 4, budget, |bits| {
            Value::from_f32(f32::from_bits(bits as u32))
        }),
        (Encoding::DoubleArray, Value::Bytes(bytes)) => numbers(bytes, 8, budget, |bits| {
            Value::from_f64(f64::from_bits(bits))
        }),
        (Encoding::BooleanArray, Value::Bytes(bytes)) => booleans(bytes, budget),
        (Encoding::StringArray, Value::Bytes(bytes)) => strings(bytes, budget),
        _ => budget.copy(raw),
    }
}

/// Encoders differ in whether they extend the sign to the whole field, so the rest is ignored.
fn signed<'a>(bits: u64, width: usize) -> Value<'a> {
    let unused = 64 - 8 * width;
    Value::from((bits << unused) as i64 >> unused)
}

fn numbers<'a>(
    bytes: &[u8],
    width: usize,
    budget: &Budget,
    convert: impl Fn(u64) -> Value<'a>,
) -> EvalResult<Value<'a>> {
    if !bytes.len().is_multiple_of(width) {
        return Err(truncated());
    }
    budget.charge_each(bytes.len() / width, NODE_BYTES)?;
    let items = bytes.chunks_exact(width).map(|chunk| {
        let mut padded = [0; 8];
        padded[..width].copy_from_slice(chunk);
        convert(u64::from_le_bytes(padded))
    });
    Ok(Value::Array(items.collect()))
}

/// A count, and then the bits from the most significant one of each byte.
fn booleans<'a>(bytes: &[u8], budget: &Budget) -> EvalResult<Value<'a>> {
    let (count, bits) = bytes.split_first_chunk().ok_or_else(truncated)?;
    let count = u32::from_le_bytes(*count) as usize;
    if count.div_ceil(8) > bits.len() {
        return Err(truncated());
    }
    budget.charge_each(count, NODE_BYTES)?;
    let items = (0..count).map(|index| Value::Bool(bits[index / 8] & (0x80 >> (index % 8)) != 0));
    Ok(Value::Array(items.collect()))
}

/// Each string ends with a zero byte.
fn strings<'a>(bytes: &[u8], budget: &Budget) -> EvalResult<Value<'a>> {
    let mut items = Vec::new();
    for string in bytes.split_inclusive(|byte| *byte == 0) {
        budget.charge(NODE_BYTES + string.len())?;
        let text = Value::from_utf8(string.strip_suffix(&[0]).unwrap_or(string))?;
        items.push(text.into_static());
    }
    Ok(Value::Array(items))
}

fn truncated() -> EvalError {
    EvalError::new("the array is truncated")
}
