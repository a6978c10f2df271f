//! The values that rules compute with, and their JSON form.

use std::borrow::Cow;
use std::fmt;

use data_encoding::BASE64;
use serde::de::{MapAccess, SeqAccess, Visitor};
use serde::{Deserialize, Deserializer, Serialize, Serializer};

use crate::error::{EvalError, EvalResult};

pub(crate) static MISSING: Value<'static> = Value::Missing;

pub(crate) type Entries<'a> = Vec<(Cow<'a, str>, Value<'a>)>;

/// A JSON-like value that borrows its strings from the message or the rule where it can.
#[derive(Clone, Debug, PartialEq)]
pub enum Value<'a> {
    /// An absent field. In JSON it is omitted from objects, and is `null` elsewhere.
    Missing,
    Null,
    Bool(bool),
    Int(i128),
    /// Always finite.
    Float(f64),
    Text(Cow<'a, str>),
    /// Data that is not UTF-8, or that a schema declares as bytes. In JSON it is a Base64 string.
    Bytes(Cow<'a, [u8]>),
    Array(Vec<Value<'a>>),
    /// Entries in insertion order. If parsed JSON repeats a key, lookups find the last entry.
    Object(Vec<(Cow<'a, str>, Value<'a>)>),
}

impl<'a> Value<'a> {
    /// `Text` if `bytes` is UTF-8, otherwise `Bytes`.
    pub fn from_bytes(bytes: &'a [u8]) -> Self {
        match str::from_utf8(bytes) {
            Ok(text) => Self::from(text),
            Err(_) => Self::Bytes(Cow::Borrowed(bytes)),
        }
    }

    /// Parses JSON. An integer that does not fit `i128` becomes the `Text` of its digits.
    pub fn from_json(bytes: &'a [u8]) -> Result<Self, EvalError> {
        let Json(mut value) = serde_json::from_slice::<Json<'a>>(bytes)
            .map_err(|error| EvalError::new(format!("not valid JSON: {error}")))?;
        if may_have_rounded_integer(&value) {
            restore_integers(&mut value, &mut NumberLiterals { rest: bytes });
        }
        Ok(value)
    }

    /// The entry of an object, or `Missing`.
    pub fn get(&self, key: &str) -> &Value<'a> {
        let Self::Object(entries) = self else {
            return &MISSING;
        };
        match entries.iter().rfind(|(name, _)| name == key) {
            Some((_, value)) => value,
            None => &MISSING,
        }
    }

    /// Appends compact JSON.
    pub fn write_json(&self, out: &mut Vec<u8>) {
        let result = serde_json::to_writer(out, self);
        assert!(
            result.is_ok(),
            "keys are strings, and writing to a Vec cannot fail"
        );
    }

    /// Appends `Text` and `Bytes` as they are, and other values as JSON.
    pub fn write_plain(&self, out: &mut Vec<u8>) {
        match self.as_bytes() {
            Some(bytes) => out.extend_from_slice(bytes),
            None => self.write_json(out),
        }
    }

    pub(crate) fn from_vec(bytes: Vec<u8>) -> Self {
        match String::from_utf8(bytes) {
            Ok(text) => Self::from(text),
            Err(error) => Self::Bytes(Cow::Owned(error.into_bytes())),
        }
    }

    pub(crate) fn from_utf8(bytes: &'a [u8]) -> EvalResult<Self> {
        let text = str::from_utf8(bytes).map_err(|_| EvalError::new("a string is not UTF-8"))?;
        Ok(Self::from(text))
    }

    /// A decoded float. Devices send NaN for a missing reading, which must not fail a whole batch.
    pub(crate) fn from_f64(number: f64) -> Self {
        if number.is_finite() {
            Self::Float(number)
        } else {
            Self::Null
        }
    }

    /// Keeps the shortest decimal form, so that 21.1 does not become 21.100000381469727.
    pub(crate) fn from_f32(number: f32) -> Self {
        let widened = format!("{number:e}").parse();
        Self::from_f64(widened.unwrap_or(f64::NAN))
    }

    pub(crate) fn get_mut(&mut self, key: &str) -> Option<&mut Self> {
        let Self::Object(entries) = self else {
            return None;
        };
        let (_, value) = entries.iter_mut().rfind(|(name, _)| name == key)?;
        Some(value)
    }

    pub(crate) fn finite(number: f64) -> EvalResult<Self> {
        if !number.is_finite() {
            return Err(EvalError::new("the result is not a finite number"));
        }
        Ok(Self::Float(number))
    }

    pub(crate) fn parse_number(text: &str) -> EvalResult<Self> {
        let number = if text.contains(['.', 'e', 'E']) {
            let float = text.parse::<f64>().ok();
            float.filter(|float| float.is_finite()).map(Self::Float)
        } else {
            text.parse::<i128>().ok().map(Self::Int)
        };
        number.ok_or_else(|| EvalError::invalid("number", text))
    }

    pub(crate) fn is_missing(&self) -> bool {
        matches!(self, Self::Missing)
    }

    pub(crate) fn is_missing_or_null(&self) -> bool {
        matches!(self, Self::Missing | Self::Null)
    }

    pub(crate) fn is_number(&self) -> bool {
        matches!(self, Self::Int(_) | Self::Float(_))
    }

    pub(crate) fn as_bytes(&self) -> Option<&[u8]> {
        match self {
            Self::Text(text) => Some(text.as_bytes()),
            Self::Bytes(bytes) => Some(&bytes[..]),
            _ => None,
        }
    }

    /// The bytes of a string that is borrowed, so that parts of it can be borrowed as long.
    pub(crate) fn as_borrowed_bytes(&self) -> Option<&'a [u8]> {
        match *self {
            Self::Text(Cow::Borrowed(text)) => Some(text.as_bytes()),
            Self::Bytes(Cow::Borrowed(bytes)) => Some(bytes),
            _ => None,
        }
    }

    pub(crate) fn as_array(&self) -> EvalResult<&[Self]> {
        match self {
            Self::Array(items) => Ok(items),
            _ => Err(self.mismatch("an array")),
        }
    }

    pub(crate) fn as_int(&self) -> EvalResult<i128> {
        match self {
            Self::Int(number) => Ok(*number),
            _ => Err(self.mismatch("an integer")),
        }
    }

    pub(crate) fn as_float(&self) -> EvalResult<f64> {
        match self {
            Self::Int(number) => Ok(*number as f64),
            Self::Float(number) => Ok(*number),
            _ => Err(self.mismatch("a number")),
        }
    }

    pub(crate) fn mismatch(&self, expected: &str) -> EvalError {
        let found = match self {
            Self::Missing => "a missing value",
            Self::Null => "null",
            Self::Bool(_) => "a boolean",
            Self::Int(_) => "an integer",
            Self::Float(_) => "a float",
            Self::Text(_) => "a string",
            Self::Bytes(_) => "binary data",
            Self::Array(_) => "an array",
            Self::Object(_) => "an object",
        };
        EvalError::new(format!("expected {expected}, found {found}"))
    }

    pub(crate) fn into_static(self) -> Value<'static> {
        match self {
            Self::Missing => Value::Missing,
            Self::Null => Value::Null,
            Self::Bool(flag) => Value::Bool(flag),
            Self::Int(number) => Value::Int(number),
            Self::Float(number) => Value::Float(number),
            Self::Text(text) => Value::Text(Cow::Owned(text.into_owned())),
            Self::Bytes(bytes) => Value::Bytes(Cow::Owned(bytes.into_owned())),
            Self::Array(items) => Value::Array(items.into_iter().map(Self::into_static).collect()),
            Self::Object(entries) => {
                let mut owned = Vec::with_capacity(entries.len());
                for (key, value) in entries {
                    owned.push((Cow::<str>::Owned(key.into_owned()), value.into_static()));
                }
                Value::Object(owned)
            }
        }
    }
}

impl<'a> From<&'a str> for Value<'a> {
    fn from(text: &'a str) -> Self {
        Self::Text(Cow::Borrowed(text))
    }
}

impl From<String> for Value<'_> {
    fn from(text: String) -> Self {
        Self::Text(Cow::Owned(text))
    }
}

impl From<bool> for Value<'_> {
    fn from(flag: bool) -> Self {
        Self::Bool(flag)
    }
}

impl From<u64> for Value<'_> {
    fn from(number: u64) -> Self {
        Self::Int(i128::from(number))
    }
}

impl From<i64> for Value<'_> {
    fn from(number: i64) -> Self {
        Self::Int(i128::from(number))
    }
}

impl<'a, T: Into<Value<'a>>> From<Option<T>> for Value<'a> {
    fn from(option: Option<T>) -> Self {
        option.map_or(Self::Null, Into::into)
    }
}

impl Serialize for Value<'_> {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        match self {
            Self::Missing | Self::Null => serializer.serialize_unit(),
            Self::Bool(flag) => serializer.serialize_bool(*flag),
            Self::Int(number) => serializer.serialize_i128(*number),
            Self::Float(number) => serializer.serialize_f64(*number),
            Self::Text(text) => serializer.serialize_str(text),
            Self::Bytes(bytes) => serializer.serialize_str(&BASE64.encode(bytes)),
            Self::Array(items) => serializer.collect_seq(items),
            Self::Object(entries) => {
                let present = entries.iter().filter(|(_, value)| !value.is_missing());
                serializer.collect_map(present.map(|(key, value)| (key, value)))
            }
        }
    }
}

/// `serde_json` reads an integer that fits neither `i64` nor `u64` as a float. Its features that
/// avoid this would apply to every crate of the workspace.
fn may_have_rounded_integer(value: &Value<'_>) -> bool {
    match value {
        Value::Float(number) => number.abs() >= i64::MAX as f64,
        Value::Array(items) => items.iter().any(may_have_rounded_integer),
        Value::Object(entries) => entries
            .iter()
            .any(|(_, item)| may_have_rounded_integer(item)),
        _ => false,
    }
}

/// `value` has a number for each of `literals`, in the same order, even if a key is repeated.
fn restore_integers<'a>(value: &mut Value<'a>, literals: &mut NumberLiterals<'a>) {
    match value {
        Value::Int(_) | Value::Float(_) => {
            if let Some(literal) = literals.next()
                && may_have_rounded_integer(value)
                && !literal.contains(['.', 'e', 'E'])
            {
                *value = match literal.parse::<i128>() {
                    Ok(number) => Value::Int(number),
                    Err(_) => Value::from(literal),
                };
            }
        }
        Value::Array(items) => {
            for item in items {
                restore_integers(item, literals);
            }
        }
        Value::Object(entries) => {
            for (_, item) in entries {
                restore_integers(item, literals);
            }
        }
        _ => {}
    }
}

/// The numbers of a valid JSON document, as they are written.
struct NumberLiterals<'a> {
    /// Does not start within a string or a number.
    rest: &'a [u8],
}

impl<'a> Iterator for NumberLiterals<'a> {
    type Item = &'a str;

    fn next(&mut self) -> Option<&'a str> {
        let mut is_in_string = false;
        loop {
            let mut step = 1;
            match *self.rest.first()? {
                b'-' | b'0'..=b'9' if !is_in_string => break,
                b'"' => is_in_string = !is_in_string,
                b'\\' => step = 2,
                _ => {}
            }
            self.rest = self.rest.get(step..)?;
        }
        let length = self
            .rest
            .iter()
            .take_while(|byte| matches!(**byte, b'0'..=b'9' | b'-' | b'+' | b'.' | b'e' | b'E'))
            .count();
        let (literal, rest) = self.rest.split_at(length);
        self.rest = rest;
        str::from_utf8(literal).ok()
    }
}

/// Keeps `Deserialize` private: only `serde_json` is known to limit the nesting.
struct Json<'a>(Value<'a>);

impl<'de> Deserialize<'de> for Json<'de> {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        deserializer.deserialize_any(JsonVisitor).map(Json)
    }
}

struct JsonVisitor;

impl<'de> Visitor<'de> for JsonVisitor {
    type Value = Value<'de>;

    fn expecting(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        formatter.write_str("a JSON value")
    }

    fn visit_unit<E>(self) -> Result<Value<'de>, E> {
        Ok(Value::Null)
    }

    fn visit_bool<E>(self, flag: bool) -> Result<Value<'de>, E> {
        Ok(Value::Bool(flag))
    }

    fn visit_i64<E>(self, number: i64) -> Result<Value<'de>, E> {
        Ok(Value::from(number))
    }

    fn visit_u64<E>(self, number: u64) -> Result<Value<'de>, E> {
        Ok(Value::from(number))
    }

    fn visit_f64<E>(self, number: f64) -> Result<Value<'de>, E> {
        Ok(Value::Float(number))
    }

    fn visit_borrowed_str<E>(self, text: &'de str) -> Result<Value<'de>, E> {
        Ok(Value::from(text))
    }

    fn visit_str<E>(self, text: &str) -> Result<Value<'de>, E> {
        Ok(Value::Text(Cow::Owned(text.to_owned())))
    }

    fn visit_seq<A: SeqAccess<'de>>(self, mut access: A) -> Result<Value<'de>, A::Error> {
        let mut items = Vec::new();
        while let Some(Json(item)) = access.next_element::<Json<'de>>()? {
            items.push(item);
        }
        Ok(Value::Array(items))
    }

    fn visit_map<A: MapAccess<'de>>(self, mut access: A) -> Result<Value<'de>, A::Error> {
        let mut entries = Vec::new();
        while let Some((Json(key), Json(value))) = access.next_entry::<Json<'de>, Json<'de>>()? {
            let Value::Text(key) = key else {
                return Err(serde::de::Error::custom("key must be a string"));
            };
            entries.push((key, value));
        }
        Ok(Value::Object(entries))
    }
}
