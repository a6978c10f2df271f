//! Bitwise operations, and numbers that are packed into binary data.

use std::borrow::Cow;

use super::{Call, Function, Output, define};
use crate::error::{EvalError, EvalResult};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    define("bitand", 2, 2, |call| bitwise(call, |a, b| a & b)),
    define("bitor", 2, 2, |call| bitwise(call, |a, b| a | b)),
    define("bitxor", 2, 2, |call| bitwise(call, |a, b| a ^ b)),
    define("bitnot", 1, 1, |call| {
        Ok(Value::Int(!call.value(0).as_int()?))
    }),
    define("bitsl", 2, 2, shift_left),
    define("bitsr", 2, 2, shift_right),
    define("bitsize", 1, 1, |call| {
        Ok(Value::Int(call.bytes(0)?.len() as i128 * 8))
    }),
    define("bytesize", 1, 1, |call| {
        Ok(Value::Int(call.bytes(0)?.len() as i128))
    }),
    define("subbits", 2, 6, subbits),
];

/// The bits of an integer, without its sign.
const MAX_BITS: usize = 127;

fn bitwise<'a>(call: &Call<'_, 'a>, operation: fn(i128, i128) -> i128) -> Output<'a> {
    let a = call.value(0).as_int()?;
    let b = call.value(1).as_int()?;
    Ok(Value::Int(operation(a, b)))
}

fn shift_left<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let number = call.value(0).as_int()?;
    let shift = call.count(1)?;
    if shift > MAX_BITS || (number << shift) >> shift != number {
        return Err(EvalError::overflow());
    }
    Ok(Value::Int(number << shift))
}

fn shift_right<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let number = call.value(0).as_int()?;
    Ok(Value::Int(number >> call.count(1)?.min(MAX_BITS)))
}

fn subbits<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let bits = if call.has(2) {
        Bits::new(call.bytes(0)?, call.count(1)?, call.count(2)?)?
    } else {
        Bits::new(call.bytes(0)?, 1, call.count(1)?)?
    };
    let is_signed = match call.text_or(4, "unsigned")? {
        "unsigned" => false,
        "signed" => true,
        other => return Err(EvalError::invalid("signedness", other)),
    };
    let order = match call.text_or(5, "big")? {
        "big" => ByteOrder::BigEndian,
        "little" => ByteOrder::LittleEndian,
        other => return Err(EvalError::invalid("endianness", other)),
    };
    call.budget.charge(bits.length)?;
    match call.text_or(3, "integer")? {
        "integer" if is_signed => {
            let number = bits.unsigned(order)?;
            let unused = 128 - bits.length;
            Ok(Value::Int((number << unused) >> unused))
        }
        "integer" => bits.unsigned(order).map(Value::Int),
        "float" => match bits.length {
            16 => Ok(Value::from_f64(half(bits.unsigned(order)? as u16))),
            32 => Ok(Value::from_f32(
                f32::from_bits(bits.unsigned(order)? as u32),
            )),
            64 => Ok(Value::from_f64(
                f64::from_bits(bits.unsigned(order)? as u64),
            )),
            _ => Err(EvalError::new("a float has 16, 32 or 64 bits")),
        },
        "bits" if bits.length.is_multiple_of(8) => {
            let bytes = bits.chunks().map(|(byte, _)| byte).collect();
            Ok(Value::Bytes(Cow::Owned(bytes)))
        }
        "bits" => Err(EvalError::new(
            "binary data must be a whole number of bytes",
        )),
        other => Err(EvalError::invalid("type", other)),
    }
}

#[derive(Clone, Copy)]
enum ByteOrder {
    BigEndian,
    LittleEndian,
}

/// A non-empty range of bits within `bytes`. The most significant bit of a byte comes first.
struct Bits<'b> {
    bytes: &'b [u8],
    skipped: usize,
    length: usize,
}

impl<'b> Bits<'b> {
    fn new(bytes: &'b [u8], start: usize, length: usize) -> EvalResult<Self> {
        if start == 0 || length == 0 {
            return Err(EvalError::new(
                "the position and the length must be at least 1",
            ));
        }
        let skipped = start - 1;
        let end = skipped.saturating_add(length);
        let available = bytes.len().saturating_mul(8);
        if end > available {
            return Err(EvalError::new(format!(
                "the data has {available} bits, not {end}"
            )));
        }
        Ok(Self {
            bytes,
            skipped,
            length,
        })
    }

    /// Groups of eight bits, each with its width. Only the last can be narrower.
    fn chunks(&self) -> impl Iterator<Item = (u8, usize)> {
        (0..self.length).step_by(8).map(|offset| {
            let position = self.skipped + offset;
            let following = self.bytes.get(position / 8 + 1).copied().unwrap_or(0);
            let window = u16::from_be_bytes([self.bytes[position / 8], following]);
            let width = (self.length - offset).min(8);
            (((window << (position % 8)) >> (16 - width)) as u8, width)
        })
    }

    fn unsigned(&self, order: ByteOrder) -> EvalResult<i128> {
        if self.length > MAX_BITS {
            return Err(EvalError::new(format!(
                "an integer has at most {MAX_BITS} bits"
            )));
        }
        let mut number = 0;
        for (index, (chunk, width)) in self.chunks().enumerate() {
            number = match order {
                ByteOrder::BigEndian => (number << width) | i128::from(chunk),
                ByteOrder::LittleEndian => number | (i128::from(chunk) << (8 * index)),
            };
        }
        Ok(number)
    }
}

/// IEEE 754 binary16.
fn half(bits: u16) -> f64 {
    let fraction = f64::from(bits & 0x3ff);
    let magnitude = match i32::from((bits >> 10) & 0x1f) {
        0 => fraction * 2_f64.powi(-24),
        0x1f => f64::NAN,
        exponent => (1024.0 + fraction) * 2_f64.powi(exponent - 25),
    };
    if bits >> 15 == 1 {
        -magnitude
    } else {
        magnitude
    }
}
