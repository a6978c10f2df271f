//! Parses the TOML configuration file given with `-c` and records the line of each value. The
//! result is a `Layer`: the settings from one source, to be merged with those from environment
//! variables and flags.

use std::fs;
use std::path::Path;

use toml::de::{DeTable, DeValue};

use crate::cookie::{is_file_reference, permission_warning};
use crate::origin::Origin;
use crate::problem::Problem;
use crate::schema::{self, PathKind};
use crate::setting::{Layer, Setting};
use crate::unknown::{section_as_key, unknown_path};

/// Reads the file. Fails only if it is unreadable or not valid TOML; problems with individual keys
/// are collected in the layer.
pub(crate) fn file(path: &Path) -> Result<Layer, Problem> {
    let text = fs::read_to_string(path).map_err(|error| {
        Problem::new(format!(
            "cannot read the configuration file {}: {error}",
            path.display()
        ))
        .with_hint("`quorate config example core` prints an example to start from")
    })?;
    let mut layer = parse(path, &text)?;
    if layer.settings.iter().any(is_inline_cookie) {
        layer.warnings.extend(permission_warning(path));
    }
    Ok(layer)
}

fn parse(path: &Path, text: &str) -> Result<Layer, Problem> {
    let origin_at = |offset: usize| Origin::file(path, line_number(text, offset));
    let table = DeTable::parse(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        // Use only the message: the parser's full report quotes the line, which may hold a secret.
        Problem::new(format!("not valid TOML: {}", error.message())).with_origin(&origin_at(offset))
    })?;
    let mut layer = Layer::default();
    read_table(&mut layer, &[], table.get_ref(), &origin_at);
    Ok(layer)
}

/// Adds the keys of `table`, the section at `parent_path`, to `layer`, and descends into its
/// subsections. `origin_at` turns a byte offset in the file into a `path:line` for messages.
fn read_table(
    layer: &mut Layer,
    parent_path: &[&str],
    table: &DeTable<'_>,
    origin_at: &dyn Fn(usize) -> Origin,
) {
    for (name, value) in table {
        let offset = name.span().start;
        let path = [parent_path, &[name.get_ref().as_ref()]].concat();
        match (schema::lookup(&path), value.get_ref()) {
            (PathKind::Key(key), value) => layer.set(&path, key, value, offset, origin_at),
            (PathKind::Section, DeValue::Table(subtable)) => {
                layer.record_section(&path, origin_at(offset));
                read_table(layer, &path, subtable, origin_at);
            }
            (PathKind::Section, _) => layer
                .problems
                .push(section_as_key(&path, &origin_at(offset))),
            (PathKind::Unknown, _) => layer.problems.push(unknown_path(&path, &origin_at(offset))),
        }
    }
}

/// Whether the setting holds the cookie (the secret that admits nodes to the cluster) itself,
/// rather than a `file://` reference. The file should then not be readable by other users.
fn is_inline_cookie(setting: &Setting) -> bool {
    setting
        .string_for("node.cookie")
        .is_some_and(|text| !is_file_reference(text))
}

fn line_number(text: &str, offset: usize) -> usize {
    let before = text.as_bytes().iter().take(offset);
    1 + before.filter(|byte| **byte == b'\n').count()
}
