//! Reads `--set key=value` flags.

use toml::de::{DeTable, DeValue};

use super::layers::{Layers, parse_lenient};
use super::unknown::{section_as_key, unknown_path};
use crate::diagnostics::{Problem, ValueOrigin};
use crate::sections::schema::{self, PathKind};
use crate::value::syntax::ValueType;

/// Reads the `key=value` argument of each flag, in order.
pub(super) fn read(layers: &mut Layers, overrides: &[String]) {
    for argument in overrides {
        if let Err(problem) = read_flag(layers, argument) {
            layers.problems.push(problem);
        }
    }
}

fn read_flag(layers: &mut Layers, argument: &str) -> Result<(), Problem> {
    // These errors must not include the value, which may be a secret.
    let (key, text) = argument.split_once('=').ok_or_else(|| {
        let is_key_char =
            |character: &char| character.is_ascii_alphanumeric() || matches!(character, '_' | '.');
        let key_prefix: String = argument.chars().take_while(is_key_char).collect();
        Problem::new(format!("--set {key_prefix}: the `=` is missing"))
            .with_hint("use --set key=value, such as --set node.name=core1@10.0.0.1")
    })?;
    let key = key.trim();
    let origin = ValueOrigin::flag(key);
    let path = split_key(key).ok_or_else(|| {
        Problem::new(format!("`{key}` is not a valid key"))
            .with_origin(&origin)
            .with_hint("use --set key=value, such as --set node.name=core1@10.0.0.1")
    })?;
    let path: Vec<&str> = path.iter().map(String::as_str).collect();
    match schema::lookup(&path) {
        PathKind::Key(key) => layers.set_text(&path, key, text, &origin),
        PathKind::Section => return Err(section_as_key(&path, &origin)),
        PathKind::Unknown => match path.split_last() {
            // One entry of a table-valued key, whose entry names are not in the schema.
            Some((entry, table)) if is_table(table) => {
                let value = parse_lenient(ValueType::String, text);
                layers.set_entry(&table.join("."), entry, &value, origin);
            }
            _ => return Err(unknown_path(&path, &origin)),
        },
    }
    Ok(())
}

fn is_table(path: &[&str]) -> bool {
    matches!(schema::lookup(path), PathKind::Key(key) if key.syntax.value_type == ValueType::Table)
}

/// Splits a dotted key such as `transport.dial."core2@127.0.0.1"` using the TOML parser. Control
/// characters are rejected so that the key cannot inject further TOML lines.
fn split_key(key: &str) -> Option<Vec<String>> {
    if key.contains(char::is_control) {
        return None;
    }
    let line = format!("{key} = 0");
    let table = DeTable::parse(&line).ok()?;
    let mut parts = Vec::new();
    let mut current = table.get_ref();
    loop {
        let (name, value) = current.iter().next()?;
        parts.push(name.get_ref().clone().into_owned());
        match value.get_ref() {
            DeValue::Table(table) => current = table,
            _ => return Some(parts),
        }
    }
}
