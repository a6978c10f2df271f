//! Random values. They derive from the message's seed, so a retry produces the same ones.

use data_encoding::HEXLOWER;
use quorate_model::stable_hash::stable_hash;

use super::{Call, Function, Output, Role, define};
use crate::value::Value;

pub(super) const FUNCTIONS: &[Function] = &[
    define("random", 0, 0, random).with_role(Role::Random),
    define("uuid_v4", 0, 0, |call| uuid(call, &[8, 13, 18, 23])).with_role(Role::Random),
    define("uuid_v4_no_hyphen", 0, 0, |call| uuid(call, &[])).with_role(Role::Random),
];

fn draw(call: &Call<'_, '_>) -> [u8; 16] {
    let serial = call.draws.get();
    call.draws.set(serial + 1);
    let mut input = [0_u8; 24];
    input[..16].copy_from_slice(&call.environment.seed.to_le_bytes());
    input[16..].copy_from_slice(&serial.to_le_bytes());
    let mut bytes = [0_u8; 16];
    bytes[..8].copy_from_slice(&stable_hash(0, &input).to_le_bytes());
    bytes[8..].copy_from_slice(&stable_hash(0x9e37_79b9_7f4a_7c15, &input).to_le_bytes());
    bytes
}

fn random<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let mantissa = u128::from_le_bytes(draw(call)) >> (128 - f64::MANTISSA_DIGITS);
    Value::finite(mantissa as f64 / (1_u64 << f64::MANTISSA_DIGITS) as f64)
}

fn uuid<'a>(call: &Call<'_, 'a>, hyphens: &[usize]) -> Output<'a> {
    let mut bytes = draw(call);
    // The version and the variant (RFC 9562).
    bytes[6] = (bytes[6] & 0x0f) | 0x40;
    bytes[8] = (bytes[8] & 0x3f) | 0x80;
    let mut text = HEXLOWER.encode(&bytes);
    for &position in hyphens {
        text.insert(position, '-');
    }
    Ok(Value::from(text))
}
