//! Reads the TOML configuration file and records the line of each value.

use std::fs;
use std::path::Path;

use toml::de::{DeTable, DeValue};

use super::layers::Layers;
use super::secrets::{is_file_reference, permission_warning};
use super::unknown::{section_as_key, unknown_path};
use crate::diagnostics::{Problem, ValueOrigin};
use crate::sections::schema::{self, PathKind};

/// Reads the file, which must be the first source. Fails only if it is unreadable or not valid
/// TOML; problems with individual keys are collected in `layers`.
pub(super) fn read(layers: &mut Layers, path: &Path) -> Result<(), Problem> {
    let text = fs::read_to_string(path).map_err(|error| {
        Problem::new(format!(
            "cannot read the configuration file {}: {error}",
            path.display()
        ))
        .with_hint("`quorate config example core` prints an example to start from")
    })?;
    let origin_at = |offset: usize| ValueOrigin::file(path, line_number(&text, offset));
    let table = DeTable::parse(&text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        // Use only the message: the parser's full report quotes the line, which may hold a secret.
        Problem::new(format!("not valid TOML: {}", error.message())).with_origin(&origin_at(offset))
    })?;
    read_table(layers, &[], table.get_ref(), &origin_at);
    let secrets = ["node.cookie", "node.replicant_secret"].map(|key| layers.text(key));
    if secrets
        .iter()
        .flatten()
        .any(|secret| !is_file_reference(secret))
    {
        layers.warnings.extend(permission_warning(path));
    }
    Ok(())
}

/// Adds the keys of `table`, the section at `parent_path`, to `layers`, and descends into its
/// subsections. `origin_at` turns a byte offset in the file into a `path:line` for messages.
fn read_table(
    layers: &mut Layers,
    parent_path: &[&str],
    table: &DeTable<'_>,
    origin_at: &dyn Fn(usize) -> ValueOrigin,
) {
    for (name, value) in table {
        let offset = name.span().start;
        let path = [parent_path, &[name.get_ref().as_ref()]].concat();
        match (schema::lookup(&path), value.get_ref()) {
            (PathKind::Key(key), value) => layers.set(&path, key, value, offset, origin_at),
            (PathKind::Section, DeValue::Table(subtable)) => {
                layers.mention_section(&path, origin_at(offset));
                read_table(layers, &path, subtable, origin_at);
            }
            (PathKind::Section, _) => layers
                .problems
                .push(section_as_key(&path, &origin_at(offset))),
            (PathKind::Unknown, _) => layers
                .problems
                .push(unknown_path(&path, &origin_at(offset))),
        }
    }
}

fn line_number(text: &str, offset: usize) -> usize {
    let before = text.as_bytes().iter().take(offset);
    1 + before.filter(|byte| **byte == b'\n').count()
}
