//! Renders the effective configuration as TOML for `quorate config show`. Apart from redacted
//! secrets, loading the output gives the same configuration.

use toml::Value;

use super::layers::Layers;
use super::resolve::SectionKey;
use crate::diagnostics::{ConfigError, ValueOrigins};
use crate::sections::cluster::DiscoveryStrategy;
use crate::sections::schema::entry_path;

/// The section, name and canonical value of each key that has a value. Holds no secrets.
#[derive(Clone, Debug)]
pub(super) struct Listing(Vec<(String, String, Value)>);

impl Listing {
    /// Omits the sections of discovery strategies other than `strategy`.
    pub(super) fn new(
        layers: &Layers,
        keys: &[SectionKey],
        strategy: DiscoveryStrategy,
    ) -> Result<Self, ConfigError> {
        let mut lines = Vec::new();
        for used in keys {
            let SectionKey { section, key } = used;
            let subsection = section.strip_prefix("cluster.");
            let is_selected = subsection.is_none_or(|name| name == strategy.as_str());
            let Some(value) = layers.value(&used.path()).filter(|_| is_selected) else {
                continue;
            };
            match key.syntax.canonical(&value)? {
                // Dotted keys give each entry its own line and origin.
                Value::Table(entries) => {
                    for (entry, value) in entries {
                        lines.push((section.clone(), entry_path(key.name, &entry), value));
                    }
                }
                value => lines.push((section.clone(), key.name.to_owned(), value)),
            }
        }
        Ok(Self(lines))
    }

    pub(super) fn entries(&self) -> impl Iterator<Item = (String, String)> {
        let lines = self.0.iter();
        lines.map(|(section, name, value)| (format!("{section}.{name}"), value.to_string()))
    }

    pub(super) fn render(&self, origins: Option<&ValueOrigins>) -> String {
        let mut text = String::new();
        let mut current_section = "";
        for (section, name, value) in &self.0 {
            if section != current_section {
                text += if current_section.is_empty() { "" } else { "\n" };
                text += &format!("[{section}]\n");
                current_section = section;
            }
            text += &format!("{name} = {value}");
            if let Some(origins) = origins {
                text += &format!("  # {}", origins.get(&format!("{section}.{name}")));
            }
            text.push('\n');
        }
        text
    }
}
