//! The values of all sources, merged by figment, with the origin of each.

use std::collections::BTreeSet;
use std::fmt::Display;
use std::mem;

use figment::Figment;
use figment::providers::Serialized;
use serde::de::DeserializeOwned;
use toml::de::DeValue;
use toml::{Spanned, Table, Value};

use crate::diagnostics::{Problem, ValueOrigin, ValueOrigins};
use crate::sections::declare::Key;
use crate::sections::schema::{self, entry_path};
use crate::value::listener_id::ListenerId;
use crate::value::syntax::{ValueType, text_of, to_problem};

/// Each source is merged on top of the previous ones, key by key.
#[derive(Clone, Default)]
pub(super) struct Layers {
    values: Figment,
    /// Has no entry for a key that keeps its declared default. A listener's section has the origin
    /// of its first mention.
    pub(super) origins: ValueOrigins,
    /// Includes listeners whose section is empty.
    pub(super) listeners: BTreeSet<ListenerId>,
    /// Errors, any of which makes the configuration invalid.
    pub(super) problems: Vec<Problem>,
    pub(super) warnings: Vec<Problem>,
}

impl Layers {
    /// Creates the listener whose section is at `path`, if there is one.
    pub(super) fn mention_section(&mut self, path: &[&str], origin: ValueOrigin) {
        if let Some(id) = schema::listener_at(path)
            && self.listeners.insert(id)
        {
            self.origins.insert(path.join("."), origin);
        }
    }

    /// Assigns `value` to the key at `path`, or records a problem if it has the wrong type.
    ///
    /// `offset` is the key's byte position in its source, and `origin_at` maps such a position to
    /// an origin. Each entry of a table gets its own origin.
    pub(super) fn set(
        &mut self,
        path: &[&str],
        key: &Key,
        value: &DeValue<'_>,
        offset: usize,
        origin_at: &dyn Fn(usize) -> ValueOrigin,
    ) {
        if let Some((_, section)) = path.split_last() {
            self.mention_section(section, origin_at(offset));
        }
        let path = path.join(".");
        let value_type = key.syntax.value_type;
        if let (ValueType::Table, DeValue::Table(table)) = (value_type, value) {
            for (entry, value) in table {
                let origin = origin_at(entry.span().start);
                self.set_entry(&path, entry.get_ref(), value.get_ref(), origin);
            }
        } else if let Some(value) = self.accept(&path, value_type, value, origin_at(offset)) {
            self.put(&path, value);
        }
    }

    /// Assigns the value of a variable or flag to the key at `path`.
    pub(super) fn set_text(&mut self, path: &[&str], key: &Key, text: &str, origin: &ValueOrigin) {
        let value = parse_lenient(key.syntax.value_type, text);
        self.set(path, key, &value, 0, &|_| origin.clone());
    }

    /// Assigns one entry of a table-valued key.
    pub(super) fn set_entry(
        &mut self,
        key: &str,
        entry: &str,
        value: &DeValue<'_>,
        origin: ValueOrigin,
    ) {
        let path = entry_path(key, entry);
        if let Some(value) = self.accept(&path, ValueType::String, value, origin) {
            let table = Table::from_iter([(entry.to_owned(), value)]);
            self.put(key, Value::Table(table));
        }
    }

    /// Records the origin of a value that has the `expected` type, and a problem for any other.
    fn accept(
        &mut self,
        path: &str,
        expected: ValueType,
        value: &DeValue<'_>,
        origin: ValueOrigin,
    ) -> Option<Value> {
        match stringify(expected, value) {
            Ok(value) => {
                self.origins.insert(path.to_owned(), origin);
                Some(value)
            }
            Err(found) => {
                let message = format!("expected {}, found {found}", describe(expected));
                let problem = Problem::new(message).for_key(path).with_origin(&origin);
                self.problems.push(problem);
                None
            }
        }
    }

    /// Overrides the value of `key` and keeps its origin.
    pub(super) fn put(&mut self, key: &str, value: Value) {
        self.values = mem::take(&mut self.values).merge(Serialized::default(key, value));
    }

    pub(super) fn put_if_unset(&mut self, key: &str, value: Value) {
        self.values = mem::take(&mut self.values).join(Serialized::default(key, value));
    }

    /// Overrides the declared default of `key`, but not a value that the user set.
    pub(super) fn derive(&mut self, key: &str, value: impl Display, origin: ValueOrigin) {
        if !self.origins.contains(key) {
            self.put(key, Value::from(value.to_string()));
            self.origins.insert(key.to_owned(), origin);
        }
    }

    pub(super) fn value(&self, key: &str) -> Option<Value> {
        self.values.extract_inner(key).ok()
    }

    /// The unvalidated value of `key`.
    pub(super) fn text(&self, key: &str) -> Option<String> {
        self.value(key).map(|value| text_of(&value).into_owned())
    }

    pub(super) fn is_enabled(&self, listener: &ListenerId) -> bool {
        let enabled = self.text(&format!("{}.enabled", listener.section()));
        enabled.as_deref() != Some("false")
    }

    pub(super) fn extract<T: DeserializeOwned>(&self, section: &str) -> Result<T, Problem> {
        let result = self.values.focus(section).extract();
        result.map_err(|error| to_problem(error.kind.clone()).for_key(section))
    }
}

/// Converts a value to a string or an array of strings, so that errors can quote it as it was
/// written. On a type mismatch, returns the type of the offending value or array element.
fn stringify(expected: ValueType, value: &DeValue<'_>) -> Result<Value, &'static str> {
    match (expected, value) {
        (ValueType::StringList | ValueType::NumberList, DeValue::Array(array)) => {
            let items = array.iter().map(|item| match (expected, item.get_ref()) {
                (ValueType::StringList, item @ DeValue::String(_))
                | (ValueType::NumberList, item @ DeValue::Integer(_)) => {
                    stringify(ValueType::Number, item)
                }
                (_, item) => Err(item.type_str()),
            });
            items.collect::<Result<_, _>>().map(Value::Array)
        }
        (ValueType::Table, _) => Err(value.type_str()),
        (_, DeValue::String(text)) => Ok(Value::String(text.to_string())),
        (ValueType::Number | ValueType::Size, DeValue::Integer(number)) => {
            let decimal = i128::from_str_radix(number.as_str(), number.radix());
            let text = decimal.map_or_else(|_| number.to_string(), |number| number.to_string());
            Ok(Value::from(text))
        }
        (ValueType::Number, DeValue::Float(number)) => Ok(Value::from(number.as_str())),
        (ValueType::Bool, DeValue::Boolean(flag)) => Ok(Value::from(flag.to_string())),
        _ => Err(value.type_str()),
    }
}

/// Parses the value of an environment variable or flag: as TOML if that gives a string or the
/// expected type, otherwise as a literal string. So `QUORATE_NODE__COOKIE=0123` keeps its leading
/// zero, and addresses need no nested quotes in a shell.
pub(super) fn parse_lenient(value_type: ValueType, text: &str) -> DeValue<'_> {
    let parsed = DeValue::parse(text).ok().map(Spanned::into_inner);
    let parsed = parsed.filter(|value| {
        value.is_str()
            || match value_type {
                ValueType::String | ValueType::Secret => false,
                ValueType::Number => value.is_integer() || value.is_float(),
                ValueType::Size => value.is_integer(),
                ValueType::Bool => value.is_bool(),
                ValueType::StringList | ValueType::NumberList => value.is_array(),
                ValueType::Table => value.is_table(),
            }
    });
    parsed.unwrap_or_else(|| DeValue::String(text.into()))
}

fn describe(value_type: ValueType) -> &'static str {
    match value_type {
        ValueType::String | ValueType::Secret => "a string",
        ValueType::Number => "a number",
        ValueType::Size => "a size like \"1MB\"",
        ValueType::Bool => "true or false",
        ValueType::StringList => "an array of strings",
        ValueType::NumberList => "an array of numbers",
        ValueType::Table => "a table of strings, like { \"core2@10.0.0.2\" = \"10.0.0.9:4370\" }",
    }
}
