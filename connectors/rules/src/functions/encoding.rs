//! Text encodings, hashes and the decoders of binary formats.

use data_encoding::{
    BASE64, BASE64_NOPAD, BASE64URL, BASE64URL_NOPAD, Encoding, HEXLOWER, HEXUPPER,
    HEXUPPER_PERMISSIVE,
};
use md5::Md5;
use percent_encoding::{AsciiSet, NON_ALPHANUMERIC, percent_decode, percent_encode};
use sha1::Sha1;
use sha2::{Digest as _, Sha256};

use super::{Call, Function, Output, Role, define};
use crate::error::{EvalError, EvalResult};
use crate::value::Value;
use crate::{protobuf, sparkplug};

pub(super) const FUNCTIONS: &[Function] = &[
    define("json_encode", 1, 1, json_encode),
    define("json_decode", 1, 1, |call| {
        call.budget.decode(call.value(0))
    }),
    define("base64_encode", 1, 3, |call| encode(call, &base64(call)?)),
    define("base64_decode", 1, 3, |call| decode(call, &base64(call)?)),
    define("bin2hexstr", 1, 1, |call| encode(call, &HEXUPPER)),
    define("hexstr2bin", 1, 1, |call| {
        decode(call, &HEXUPPER_PERMISSIVE)
    }),
    define("url_encode", 1, 1, url_encode),
    define("url_decode", 1, 1, url_decode),
    define("md5", 1, 1, |call| {
        hash(call, |bytes| Md5::digest(bytes).to_vec())
    }),
    define("sha", 1, 1, |call| {
        hash(call, |bytes| Sha1::digest(bytes).to_vec())
    }),
    define("sha256", 1, 1, |call| {
        hash(call, |bytes| Sha256::digest(bytes).to_vec())
    }),
    define("schema_decode", 3, 3, schema_decode).with_role(Role::SchemaDecoder),
    define("spb_decode", 1, 1, spb_decode).with_role(Role::SparkplugDecoder),
    define("sparkplug_decode", 1, 1, spb_decode).with_role(Role::SparkplugDecoder),
];

/// All but the unreserved characters of RFC 3986.
const URL_ENCODED: &AsciiSet = &NON_ALPHANUMERIC
    .remove(b'-')
    .remove(b'.')
    .remove(b'_')
    .remove(b'~');
/// A hash processes at least one block, and has a result of at most this length.
const HASH_BLOCK_BYTES: usize = 64;

fn json_encode<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let mut out = Vec::new();
    call.budget.write_json(call.value(0), &mut out)?;
    Ok(Value::from_vec(out))
}

/// The variant that the options after the first argument select.
fn base64(call: &Call<'_, '_>) -> EvalResult<Encoding> {
    let mut is_url_safe = false;
    let mut is_padded = true;
    for index in 1..call.arguments.len() {
        match call.text(index)? {
            "urlsafe" => is_url_safe = true,
            "no_padding" => is_padded = false,
            other => return Err(EvalError::invalid("option", other)),
        }
    }
    Ok(match (is_url_safe, is_padded) {
        (false, true) => BASE64,
        (false, false) => BASE64_NOPAD,
        (true, true) => BASE64URL,
        (true, false) => BASE64URL_NOPAD,
    })
}

fn encode<'a>(call: &Call<'_, 'a>, encoding: &Encoding) -> Output<'a> {
    let bytes = call.bytes(0)?;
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

fn url_encode<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let bytes = call.bytes(0)?;
    call.budget.charge_each(bytes.len(), 3)?;
    Ok(Value::from(percent_encode(bytes, URL_ENCODED).to_string()))
}

fn url_decode<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let text = call.text(0)?;
    Ok(Value::from_vec(percent_decode(text.as_bytes()).collect()))
}

fn hash<'a>(call: &Call<'_, 'a>, digest: fn(&[u8]) -> Vec<u8>) -> Output<'a> {
    let bytes = call.bytes(0)?;
    call.budget.charge(bytes.len() + HASH_BLOCK_BYTES)?;
    Ok(Value::from(HEXLOWER.encode(&digest(bytes))))
}

fn schema_decode<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let Some(schemas) = call.context.schemas else {
        return Err(EvalError::new("there are no schemas"));
    };
    let (types, message) = schemas
        .find(call.text(0)?, call.text(2)?)
        .map_err(|error| EvalError::new(error.to_string()))?;
    let decoded = match call.value(1).as_borrowed_bytes() {
        Some(bytes) => protobuf::decode(types, message, bytes, call.budget),
        None => {
            protobuf::decode(types, message, call.bytes(1)?, call.budget).map(Value::into_static)
        }
    };
    decoded.map_err(EvalError::while_decoding)
}

fn spb_decode<'a>(call: &Call<'_, 'a>) -> Output<'a> {
    let aliases = call.context.aliases;
    let decoded = match call.value(0).as_borrowed_bytes() {
        Some(bytes) => sparkplug::decode_within(bytes, aliases, call.budget),
        None => {
            sparkplug::decode_within(call.bytes(0)?, aliases, call.budget).map(Value::into_static)
        }
    };
    decoded.map_err(EvalError::while_decoding)
}
