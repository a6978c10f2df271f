//! The lowest-precedence configuration layer: the default values declared in the schema.

use crate::origin::Origin;
use crate::schema::{self, SECTIONS, Section};
use crate::setting::{Layer, parse_lenient};

/// Defaults of all sections except listeners, whose names are not known yet. The schema gives each
/// default as text, which is parsed like the value of an environment variable.
pub(crate) fn defaults() -> Layer {
    // A named section is one with a user-chosen name in its path, that is, a listener.
    let fixed_sections = SECTIONS.iter().filter(|section| !section.is_named());
    defaults_for(fixed_sections.map(|section| section.path))
}

/// Defaults of the given sections, which may include listeners such as `listeners.tcp.default`.
pub(crate) fn defaults_for<'a>(sections: impl IntoIterator<Item = &'a str>) -> Layer {
    let mut layer = Layer::default();
    for path in sections {
        let path: Vec<&str> = path.split('.').collect();
        let keys = schema::section(&path).into_iter().flat_map(Section::keys);
        for key in keys {
            if let Some(text) = key.default {
                let path = [path.as_slice(), &[key.name]].concat();
                let value = parse_lenient(key.value_type, text);
                // A default has no position in a file, hence offset 0 and a constant origin.
                layer.set(&path, key, &value, 0, &|_| Origin::DEFAULT);
            }
        }
    }
    assert!(layer.problems.is_empty(), "defaults: {:?}", layer.problems);
    layer
}
