//! The bound on the memory and work of one evaluation.

use std::borrow::Cow;
use std::cell::Cell;
use std::io;

use crate::error::{EvalError, EvalResult};
use crate::value::{Entries, Value};

const BASE_BYTES: usize = 32 * 1024;
const INPUT_FACTOR: usize = 64;
/// A reading of a few bytes, once decoded and named, becomes an output of about a kilobyte.
const BATCH_FACTOR: usize = 1024;
const MAX_BATCH_BYTES: usize = 16 * 1024 * 1024;
/// How many times its size a compressed payload can count for. A metric that resembles its
/// predecessor is compressed to about two bytes, and its row costs about three kilobytes.
const MAX_EXPANSION: usize = 8;
/// The most that decompression adds to the size of the input.
const MAX_EXPANSION_BYTES: usize = 256 * 1024;
/// Cloning, serializing and dropping a value all recurse this deep.
const MAX_VALUE_DEPTH: usize = 128;
/// The cost of one array element, object key or object value, without its contents.
pub(crate) const NODE_BYTES: usize = 32;

/// The bytes that an evaluation may still allocate or examine.
///
/// A copy is charged for its strings even when it only borrows them, which also bounds the size of
/// the serialized output. Constant work per expression is free, because the length of the rule
/// bounds it. The only loop is `FOREACH`, which pays for the length of its body at each element.
pub(crate) struct Budget {
    /// At most `limit`.
    remaining: Cell<usize>,
    limit: Cell<usize>,
    input_bytes: usize,
    /// Selects the remedy that the error names.
    is_compressed: Cell<bool>,
}

impl Budget {
    pub(crate) fn new(inputs: &[&Value<'_>]) -> Self {
        let input_bytes: usize = inputs.iter().map(|input| size(input, 1)).sum();
        Self::with_limit(input_bytes, usual_limit(input_bytes))
    }

    /// The larger budget of a rule that has `FOREACH` or decodes a binary format.
    pub(crate) fn for_batch(input: &Value<'_>) -> Self {
        let input_bytes = size(input, 1);
        Self::with_limit(input_bytes, batch_limit(input_bytes))
    }

    const fn with_limit(input_bytes: usize, limit: usize) -> Self {
        Self {
            remaining: Cell::new(limit),
            limit: Cell::new(limit),
            input_bytes,
            is_compressed: Cell::new(false),
        }
    }

    pub(crate) fn note_compression(&self) {
        self.is_compressed.set(true);
    }

    /// Raises the limit towards that of the uncompressed message. Several calls do not add up.
    pub(crate) fn expand(&self, compressed_bytes: usize, plain_bytes: usize) {
        let counted = plain_bytes.min(compressed_bytes.saturating_mul(MAX_EXPANSION));
        let added = counted.saturating_sub(compressed_bytes);
        let limit = batch_limit(self.input_bytes + added.min(MAX_EXPANSION_BYTES));
        if limit > self.limit.get() {
            self.remaining.set(limit - self.spent());
            self.limit.set(limit);
        }
    }

    pub(crate) const fn spent(&self) -> usize {
        self.limit.get() - self.remaining.get()
    }

    pub(crate) const fn remaining(&self) -> usize {
        self.remaining.get()
    }

    pub(crate) fn charge(&self, bytes: usize) -> EvalResult<()> {
        let remaining = self.remaining.get().checked_sub(bytes);
        self.remaining.set(remaining.unwrap_or(0));
        if remaining.is_none() {
            return Err(self.exceeded());
        }
        Ok(())
    }

    fn exceeded(&self) -> EvalError {
        let remedy = if self.is_compressed.get() {
            "publish the payload uncompressed, or with fewer metrics"
        } else {
            "simplify the rule, or publish fewer values in each message"
        };
        EvalError::new(format!(
            "the evaluation exceeds its budget of memory and work; {remedy}"
        ))
    }

    pub(crate) fn charge_each(&self, count: usize, bytes: usize) -> EvalResult<()> {
        self.charge(count.saturating_mul(bytes))
    }

    pub(crate) fn copy<'a>(&self, value: &Value<'a>) -> EvalResult<Value<'a>> {
        // Measuring is work too: do not start it once the budget is spent.
        self.charge(1)?;
        self.charge(size(value, NODE_BYTES))?;
        check_depth(value, MAX_VALUE_DEPTH)?;
        Ok(value.clone())
    }

    /// An owned value was charged when it was built.
    pub(crate) fn own<'a>(&self, value: Cow<'_, Value<'a>>) -> EvalResult<Value<'a>> {
        match value {
            Cow::Borrowed(value) => self.copy(value),
            Cow::Owned(value) => {
                check_depth(&value, MAX_VALUE_DEPTH)?;
                Ok(value)
            }
        }
    }

    pub(crate) fn parse_json<'a>(&self, bytes: &'a [u8]) -> EvalResult<Value<'a>> {
        self.charge(bytes.len())?;
        // Every nested value and every key follows one of these characters.
        let nodes = bytes
            .iter()
            .filter(|byte| matches!(**byte, b',' | b':' | b'[' | b'{'));
        self.charge_each(nodes.count(), NODE_BYTES)?;
        Value::from_json(bytes).map_err(EvalError::while_decoding)
    }

    /// Parses a string value as JSON. The result borrows from whatever `value` borrows from.
    pub(crate) fn decode<'a>(&self, value: &Value<'a>) -> EvalResult<Value<'a>> {
        if let Value::Text(Cow::Borrowed(text)) = *value {
            return self.parse_json(text.as_bytes());
        }
        let bytes = value.as_bytes().ok_or_else(|| value.mismatch("a string"))?;
        let parsed = self.parse_json(bytes)?;
        Ok(parsed.into_static())
    }

    /// Appends to an object without looking for the key. The value was charged when it was built.
    pub(crate) fn push_entry<'a>(
        &self,
        entries: &mut Entries<'a>,
        key: impl Into<Cow<'a, str>>,
        value: Value<'a>,
    ) -> EvalResult<()> {
        let key = key.into();
        self.charge(2 * NODE_BYTES + key.len())?;
        entries.push((key, value));
        Ok(())
    }

    pub(crate) fn copy_all<'a>(&self, items: &[Value<'a>]) -> EvalResult<Value<'a>> {
        self.charge_each(items.len(), NODE_BYTES)?;
        let copies = items.iter().map(|item| self.copy(item));
        copies.collect::<EvalResult<_>>().map(Value::Array)
    }

    pub(crate) fn push_str(&self, text: &str, out: &mut String) -> EvalResult<()> {
        self.charge(text.len())?;
        out.push_str(text);
        Ok(())
    }

    pub(crate) fn write_json(&self, value: &Value<'_>, out: &mut Vec<u8>) -> EvalResult<()> {
        self.charge(1)?;
        let writer = ChargedWriter { budget: self, out };
        serde_json::to_writer(writer, value).map_err(|_| self.exceeded())
    }

    pub(crate) fn write_plain(&self, value: &Value<'_>, out: &mut Vec<u8>) -> EvalResult<()> {
        if value.is_missing() {
            return Err(value.mismatch("a value"));
        }
        let Some(bytes) = value.as_bytes() else {
            return self.write_json(value, out);
        };
        self.charge(bytes.len())?;
        out.extend_from_slice(bytes);
        Ok(())
    }
}

struct ChargedWriter<'a> {
    budget: &'a Budget,
    out: &'a mut Vec<u8>,
}

impl io::Write for ChargedWriter<'_> {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.budget.charge(bytes.len()).map_err(io::Error::other)?;
        self.out.extend_from_slice(bytes);
        Ok(bytes.len())
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

const fn usual_limit(input_bytes: usize) -> usize {
    let allowance = input_bytes.saturating_mul(INPUT_FACTOR);
    allowance.saturating_add(BASE_BYTES)
}

fn batch_limit(input_bytes: usize) -> usize {
    let extra = input_bytes.saturating_mul(BATCH_FACTOR);
    usual_limit(input_bytes).saturating_add(extra.min(MAX_BATCH_BYTES))
}

/// The budget of a rule with `FOREACH` or a decoder, for an uncompressed `input`.
pub fn batch_budget(input: &Value<'_>) -> usize {
    Budget::for_batch(input).remaining()
}

/// Estimates the memory that `value` occupies, as if it borrowed nothing.
pub fn memory_bytes(value: &Value<'_>) -> usize {
    size(value, NODE_BYTES)
}

fn size(value: &Value<'_>, node_bytes: usize) -> usize {
    match value {
        Value::Text(text) => text.len(),
        Value::Bytes(bytes) => bytes.len(),
        Value::Array(items) => items
            .iter()
            .map(|item| node_bytes + size(item, node_bytes))
            .sum(),
        Value::Object(entries) => entries
            .iter()
            .map(|(key, item)| 2 * node_bytes + key.len() + size(item, node_bytes))
            .sum(),
        _ => 0,
    }
}

fn check_depth(value: &Value<'_>, levels: usize) -> EvalResult<()> {
    let Some(levels) = levels.checked_sub(1) else {
        return Err(EvalError::new("a value is nested too deeply"));
    };
    match value {
        Value::Array(items) => items.iter().try_for_each(|item| check_depth(item, levels)),
        Value::Object(entries) => entries
            .iter()
            .try_for_each(|(_, item)| check_depth(item, levels)),
        _ => Ok(()),
    }
}
