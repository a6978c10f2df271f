//! All configuration layers (defaults, file, environment and command line) merged into one unparsed
//! value per key. Each value keeps its *origin*, such as `/etc/quorate.toml:3`, for error messages.

use std::collections::BTreeMap;

use figment::Figment;
use figment::value::{Tag, Value};

use crate::origin::{Origin, Origins};
use crate::setting::Setting;

pub(crate) struct MergedLayers {
    values: Figment,
    origins: Origins,
}

impl MergedLayers {
    /// Merges `settings`; later ones win. `named_sections` records where the user first mentioned
    /// each listener section, which gives it an origin even if all its keys are defaults.
    pub(crate) fn new(
        settings: impl IntoIterator<Item = Setting>,
        named_sections: BTreeMap<String, Origin>,
    ) -> Self {
        let mut merged = Self {
            values: Figment::new(),
            origins: Origins::default(),
        };
        for (section, origin) in named_sections {
            merged.origins.insert(section, origin);
        }
        for setting in settings {
            let origin = setting.origin().clone();
            merged.origins.insert(setting.path(), origin);
            merged.values = merged.values.merge(setting);
        }
        merged
    }

    pub(crate) fn get_string(&self, key: &str) -> Option<(String, Origin)> {
        let value = self.values.find_value(key).ok()?;
        let origin = self.origin(value.tag());
        Some((value.into_string()?, origin))
    }

    pub(crate) fn get_list(&self, key: &str) -> Option<(Vec<String>, Origin)> {
        let value = self.values.find_value(key).ok()?;
        let origin = self.origin(value.tag());
        let items = value.into_array()?.into_iter();
        Some((items.filter_map(Value::into_string).collect(), origin))
    }

    pub(crate) fn get_table(&self, key: &str) -> BTreeMap<String, (String, Origin)> {
        let value = self.values.find_value(key).ok();
        let entries = value.and_then(Value::into_dict).unwrap_or_default();
        entries
            .into_iter()
            .filter_map(|(entry, value)| {
                let origin = self.origin(value.tag());
                Some((entry, (value.into_string()?, origin)))
            })
            .collect()
    }

    /// Names of the sections directly below `section`.
    pub(crate) fn subsection_names(&self, section: &str) -> Vec<String> {
        let value = self.values.find_value(section).ok();
        let children = value.and_then(Value::into_dict).unwrap_or_default();
        children.into_keys().collect()
    }

    /// The origin of the value with this figment tag. Each `Setting` stores its origin as the name
    /// in its figment metadata.
    fn origin(&self, tag: Tag) -> Origin {
        let metadata = self.values.get_metadata(tag);
        metadata.map_or(Origin::DEFAULT, |metadata| {
            Origin::from_text(metadata.name.clone())
        })
    }

    /// Origins of all values, and of the listener sections that the user mentioned.
    pub(crate) fn origins(&self) -> &Origins {
        &self.origins
    }
}
