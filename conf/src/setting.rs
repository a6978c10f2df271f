//! The contents of a configuration layer (defaults, file, environment or flags) before merging.
//!
//! Values are checked against the TOML type that the schema expects and stored as strings; the
//! `reader` module parses them after the merge.

use std::collections::BTreeMap;

use figment::value::{Dict, Map, Value};
use figment::{Error, Metadata, Profile, Provider};
use toml::Spanned;
use toml::de::{DeInteger, DeValue};

use crate::origin::Origin;
use crate::problem::Problem;
use crate::schema::{self, Key, ValueType};

/// One value assigned to one key by one layer.
///
/// The figment crate, which merges the layers, tracks origins per `Provider`. Each setting is
/// therefore a provider of its own, so that it keeps its line, variable or flag.
#[derive(Clone, Debug)]
pub(crate) struct Setting {
    /// Dotted path, such as `node.name`.
    key: String,
    /// Name of the entry, if the key is a table such as `transport.dial`.
    entry: Option<String>,
    value: Value,
    /// Where the value was set: a line of the file, a variable, a flag or the defaults.
    origin: Origin,
}

/// The settings of one or more layers, and the problems found while reading them.
#[derive(Debug, Default)]
pub(crate) struct Layer {
    pub(crate) settings: Vec<Setting>,
    /// Where each section with a user-chosen name, such as `listeners.tcp.public`, was first
    /// mentioned. Includes empty sections.
    pub(crate) named_sections: BTreeMap<String, Origin>,
    /// Errors, any of which makes the configuration invalid.
    pub(crate) problems: Vec<Problem>,
    pub(crate) warnings: Vec<Problem>,
}

impl Setting {
    /// Returns the value if this setting assigns a string to `key`.
    pub(crate) fn string_for(&self, key: &str) -> Option<&str> {
        let is_for_key = self.entry.is_none() && self.key == key;
        is_for_key.then(|| self.value.as_str()).flatten()
    }

    /// The full dotted path, as written in a TOML file.
    pub(crate) fn path(&self) -> String {
        match &self.entry {
            Some(entry) => entry_path(&self.key, entry),
            None => self.key.clone(),
        }
    }

    pub(crate) fn origin(&self) -> &Origin {
        &self.origin
    }
}

impl Layer {
    pub(crate) fn append(&mut self, later: Self) {
        self.settings.extend(later.settings);
        for (section, origin) in later.named_sections {
            self.named_sections.entry(section).or_insert(origin);
        }
        self.problems.extend(later.problems);
        self.warnings.extend(later.warnings);
    }

    /// Records that the section at `path` was mentioned, if it has a user-chosen name.
    pub(crate) fn record_section(&mut self, path: &[&str], origin: Origin) {
        if schema::section(path).is_some_and(schema::Section::is_named) {
            self.named_sections.entry(path.join(".")).or_insert(origin);
        }
    }

    /// Assigns `value` to the key at `path`, or records a problem if it has the wrong type.
    ///
    /// `key` is the schema's declaration of that key. `offset` is the key's byte position in the
    /// layer's source, and `origin_at` maps such a position to an origin. Each entry of a table
    /// gets its own origin.
    pub(crate) fn set(
        &mut self,
        path: &[&str],
        key: &Key,
        value: &DeValue<'_>,
        offset: usize,
        origin_at: &dyn Fn(usize) -> Origin,
    ) {
        if let Some((_, section)) = path.split_last() {
            self.record_section(section, origin_at(offset));
        }
        let path = path.join(".");
        if let (ValueType::Table, DeValue::Table(table)) = (key.value_type, value) {
            for (entry, value) in table {
                let origin = origin_at(entry.span().start);
                self.set_entry(&path, entry.get_ref(), value.get_ref(), origin);
            }
            return;
        }
        let origin = origin_at(offset);
        match stringify(key.value_type, value) {
            Ok(value) => self.push(path, None, value, origin),
            Err(found) => self.report_type_mismatch(&path, key.value_type, found, &origin),
        }
    }

    /// Assigns one entry of a table-valued key.
    pub(crate) fn set_entry(
        &mut self,
        key: &str,
        entry: &str,
        value: &DeValue<'_>,
        origin: Origin,
    ) {
        match value.as_str() {
            Some(text) => {
                self.push(
                    key.to_owned(),
                    Some(entry.to_owned()),
                    Value::from(text),
                    origin,
                );
            }
            None => self.report_type_mismatch(
                &entry_path(key, entry),
                ValueType::String,
                value,
                &origin,
            ),
        }
    }

    fn push(&mut self, key: String, entry: Option<String>, value: Value, origin: Origin) {
        self.settings.push(Setting {
            key,
            entry,
            value,
            origin,
        });
    }

    fn report_type_mismatch(
        &mut self,
        path: &str,
        expected: ValueType,
        found: &DeValue<'_>,
        origin: &Origin,
    ) {
        let message = format!(
            "expected {}, found {}",
            expected.description(),
            found.type_str()
        );
        self.problems
            .push(Problem::new(message).for_key(path).with_origin(origin));
    }
}

/// Converts a value to a string or list of strings. On a type mismatch, returns the offending value
/// or array element.
fn stringify<'a>(value_type: ValueType, value: &'a DeValue<'a>) -> Result<Value, &'a DeValue<'a>> {
    match (value_type, value) {
        (ValueType::StringList, DeValue::String(text)) => Ok(Value::from(split_list(text))),
        (ValueType::StringList, DeValue::Array(array)) => array
            .iter()
            .map(|item| item.get_ref().as_str().ok_or(item.get_ref()))
            .collect::<Result<Vec<_>, _>>()
            .map(Value::from),
        (ValueType::NumberList, DeValue::String(text)) => Ok(Value::from(split_list(text))),
        (ValueType::NumberList, DeValue::Array(array)) => array
            .iter()
            .map(|item| match item.get_ref() {
                DeValue::Integer(number) => Ok(to_decimal(number)),
                other => Err(other),
            })
            .collect::<Result<Vec<_>, _>>()
            .map(Value::from),
        (ValueType::StringList | ValueType::NumberList | ValueType::Table, _) => Err(value),
        (_, DeValue::String(text)) => Ok(Value::from(text.as_ref())),
        (ValueType::Number | ValueType::Size, DeValue::Integer(number)) => {
            Ok(Value::from(to_decimal(number)))
        }
        (ValueType::Number, DeValue::Float(number)) => Ok(Value::from(number.as_str())),
        (ValueType::Bool, DeValue::Boolean(flag)) => Ok(Value::from(flag.to_string())),
        _ => Err(value),
    }
}

/// Formats a TOML integer in decimal, whatever radix it was written in.
fn to_decimal(number: &DeInteger<'_>) -> String {
    i128::from_str_radix(number.as_str(), number.radix())
        .map_or_else(|_| number.to_string(), |number| number.to_string())
}

/// The path of a table entry, quoted as in a TOML file or a `--set` flag.
pub(crate) fn entry_path(key: &str, entry: &str) -> String {
    format!("{key}.{}", toml::Value::from(entry))
}

fn split_list(text: &str) -> Vec<&str> {
    let items = text.split(',').map(str::trim);
    items.filter(|item| !item.is_empty()).collect()
}

/// Parses the value of an environment variable or flag: as TOML if that gives a string or the
/// expected type, otherwise as a literal string. So `QUORATE_NODE__COOKIE=0123` keeps its leading
/// zero, and addresses need no nested quotes in a shell.
pub(crate) fn parse_lenient(value_type: ValueType, text: &str) -> DeValue<'_> {
    let parsed = DeValue::parse(text).ok().map(Spanned::into_inner);
    let parsed = parsed.filter(|value| {
        value.is_str()
            || match value_type {
                ValueType::String => false,
                ValueType::Number => value.is_integer() || value.is_float(),
                ValueType::Size => value.is_integer(),
                ValueType::Bool => value.is_bool(),
                ValueType::StringList | ValueType::NumberList => value.is_array(),
                ValueType::Table => value.is_table(),
            }
    });
    parsed.unwrap_or_else(|| DeValue::String(text.into()))
}

impl ValueType {
    fn description(self) -> &'static str {
        match self {
            Self::String => "a string",
            Self::Number => "a number",
            Self::Size => "a size like \"1MB\"",
            Self::Bool => "true or false",
            Self::StringList => "an array of strings",
            Self::NumberList => "an array of numbers",
            Self::Table => "a table of strings, like { \"core2@10.0.0.2\" = \"10.0.0.9:4370\" }",
        }
    }
}

impl Provider for Setting {
    fn metadata(&self) -> Metadata {
        Metadata::named(self.origin.clone().into_text())
    }

    /// Nests the value under its dotted path: `a.b = v` becomes `{ a: { b: v } }`.
    fn data(&self) -> Result<Map<Profile, Dict>, Error> {
        let mut value = self.value.clone();
        if let Some(entry) = &self.entry {
            value = Value::from(Dict::from([(entry.clone(), value)]));
        }
        let (sections, name) = self.key.rsplit_once('.').unwrap_or(("", &self.key));
        let mut data = Dict::from([(name.to_owned(), value)]);
        for section in sections.rsplit('.') {
            data = Dict::from([(section.to_owned(), Value::from(data))]);
        }
        Ok(Profile::Default.collect(data))
    }
}
