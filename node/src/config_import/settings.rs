//! Writes TOML.

use std::collections::BTreeMap;
use std::path::Path;

use toml::Value;

/// The lines of each section of a configuration. A key may be set only once.
#[derive(Default)]
pub(super) struct Settings(BTreeMap<String, String>);

impl Settings {
    pub(super) fn set(&mut self, section: &str, key: &str, value: impl Into<Value>) {
        let lines = self.0.entry(section.to_owned()).or_default();
        push_entry(lines, key, value);
    }

    pub(super) fn set_path(&mut self, section: &str, key: &str, path: &Path) {
        self.set(section, key, path.display().to_string());
    }

    pub(super) fn has_section(&self, section: &str) -> bool {
        self.0.contains_key(section)
    }

    pub(super) fn to_toml(&self) -> String {
        let mut text = String::new();
        for (section, lines) in &self.0 {
            text.push_str(&format!("\n[{section}]\n{lines}"));
        }
        text
    }
}

pub(super) fn push_entry(text: &mut String, key: &str, value: impl Into<Value>) {
    let value: Value = value.into();
    text.push_str(&format!("{key} = {value}\n"));
}
