//! What a function is given, and typed access to its arguments.

use std::borrow::Cow;
use std::cell::Cell;

use super::Output;
use crate::budget::{Budget, NODE_BYTES};
use crate::error::{EvalError, EvalResult};
use crate::pattern::Pattern;
use crate::protobuf::Schemas;
use crate::sparkplug::Aliases;
use crate::value::{MISSING, Value};

/// What an evaluation uses instead of a clock and a random number generator.
#[derive(Clone, Copy, Debug)]
pub struct Environment {
    /// Unix time.
    pub now_ms: u64,
    /// Determines the results of `uuid_v4` and `random`, so it must differ from message to message.
    pub seed: u128,
}

/// What an evaluation needs besides the message.
#[derive(Clone, Copy, Default)]
pub struct Context<'c, 'a> {
    /// For `schema_decode`. The output borrows the names of fields from them.
    pub schemas: Option<&'a Schemas>,
    /// For `spb_decode`: those of the latest birth before this message.
    pub aliases: Option<&'c Aliases>,
    /// Maps the index of an element to the value of `id` in `DO` and `INCASE`.
    pub element_id: Option<&'c dyn Fn(u32) -> String>,
    /// The value of the field `tenant`. `*` includes that only if the input has it too.
    pub tenant: Option<&'c str>,
    /// What each output after the first costs for the message's topic and properties.
    pub repeated_bytes: usize,
    /// Receives how much of its budget the evaluation has used.
    pub work: Option<&'c Cell<usize>>,
}

/// The arguments and context of one function call.
pub(crate) struct Call<'c, 'a> {
    pub(crate) arguments: &'c [Cow<'c, Value<'a>>],
    pub(crate) pattern: Option<&'c Pattern>,
    pub(crate) budget: &'c Budget,
    pub(crate) environment: &'c Environment,
    pub(crate) context: Context<'c, 'a>,
    /// How many random values this evaluation has drawn.
    pub(crate) draws: &'c Cell<u64>,
}

impl<'a> Call<'_, 'a> {
    pub(super) fn has(&self, index: usize) -> bool {
        index < self.arguments.len()
    }

    pub(super) fn value(&self, index: usize) -> &Value<'a> {
        if !self.has(index) {
            return &MISSING;
        }
        &self.arguments[index]
    }

    /// Charges the string's length, which pays for scanning it or for copying parts of it.
    pub(super) fn text(&self, index: usize) -> EvalResult<&str> {
        let value = self.value(index);
        let Value::Text(text) = value else {
            return Err(value.mismatch("a string"));
        };
        self.budget.charge(text.len())?;
        Ok(&text[..])
    }

    pub(super) fn text_or(&self, index: usize, default: &'static str) -> EvalResult<&str> {
        if self.has(index) {
            self.text(index)
        } else {
            Ok(default)
        }
    }

    pub(super) fn array(&self, index: usize) -> EvalResult<&[Value<'a>]> {
        self.value(index).as_array()
    }

    /// A string or binary data. The caller charges for what it reads.
    pub(super) fn bytes(&self, index: usize) -> EvalResult<&[u8]> {
        let value = self.value(index);
        value.as_bytes().ok_or_else(|| value.mismatch("a string"))
    }

    /// Parses a string as JSON, and leaves any other value as it is.
    pub(super) fn parsed(&self, index: usize) -> EvalResult<Cow<'_, Value<'a>>> {
        match self.value(index) {
            text @ Value::Text(_) => self.budget.decode(text).map(Cow::Owned),
            other => Ok(Cow::Borrowed(other)),
        }
    }

    /// Converts a string or a boolean.
    pub(super) fn number(&self, index: usize) -> Output<'a> {
        match self.value(index) {
            Value::Text(_) => Value::parse_number(self.text(index)?.trim()),
            Value::Bool(flag) => Ok(Value::Int(i128::from(*flag))),
            number if number.is_number() => Ok(number.clone()),
            other => Err(other.mismatch("a number")),
        }
    }

    pub(super) fn count(&self, index: usize) -> EvalResult<usize> {
        let number = self.value(index).as_int()?;
        usize::try_from(number).map_err(|_| EvalError::overflow())
    }

    pub(super) fn regex(&self) -> &Pattern {
        let Some(pattern) = self.pattern else {
            unreachable!("the parser compiles the pattern of every regex function");
        };
        pattern
    }

    /// `part` is a slice of the first argument. The result is borrowed if that argument is.
    pub(super) fn substring(&self, part: &str) -> Value<'a> {
        if let Value::Text(Cow::Borrowed(whole)) = *self.value(0) {
            let start = part.as_ptr().addr().wrapping_sub(whole.as_ptr().addr());
            if let Some(borrowed) = whole.get(start..start.saturating_add(part.len())) {
                return Value::from(borrowed);
            }
        }
        Value::Text(Cow::Owned(part.to_owned()))
    }

    pub(super) fn substrings<'p>(
        &self,
        parts: impl Iterator<Item = &'p str>,
        keep_empty: bool,
    ) -> Output<'a> {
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
