//! Decides whether a connector's templates escape their values.
//!
//! The catalog holds `escape = true` or nothing, and nothing means no escaping, because release 0.3
//! stored its connectors so. The default that operators see is applied when a draft is submitted.

mod v3;

use quorate_model::object::{ConnectorSpec, ObjectSpec, Options};

use super::{InvalidSetting, OptionSpec};

pub(crate) const ESCAPE: OptionSpec = OptionSpec::new(
    "escape",
    "Escape the values that templates insert; off for templates from release 0.3",
)
.switch("true")
.shaping();

const WARNING: &str = "its templates do not escape values, so a message can add fields, records \
                       or topic levels; set the option `escape` (after an upgrade, finalize first)";

pub(super) fn is_on(options: &Options) -> bool {
    options.get(ESCAPE.name) == Some("true")
}

/// Gives the draft's option its stored form. If it is omitted, `existing` templates keep their
/// output.
pub fn resolve(
    draft: &mut ObjectSpec,
    existing: Option<&ObjectSpec>,
    cluster_version: u16,
) -> Result<(), InvalidSetting> {
    let Some(draft) = draft.connector_mut() else {
        return Ok(());
    };
    let existing = existing.and_then(ObjectSpec::connector);
    let escapes = match (draft.options.get(ESCAPE.name), existing) {
        (Some(given), _) => {
            let parsed = given.to_ascii_lowercase().parse();
            parsed.map_err(|_| ESCAPE.invalid("expected one of true, false"))?
        }
        (None, Some(existing)) if is_on(&existing.options) => true,
        (None, Some(existing)) if is_affected(&existing.options) => false,
        (None, _) => cluster_version >= 4 && is_affected(&draft.options),
    };
    if escapes {
        draft.options.set(ESCAPE.name, "true");
    } else {
        draft.options.remove(ESCAPE.name);
    }
    if cluster_version < 4 {
        v3::check(draft)?;
    }
    Ok(())
}

/// What to tell the operator, if a stored connector has templates that do not escape.
pub fn warning(connector: &ConnectorSpec) -> Option<&'static str> {
    let options = &connector.options;
    (is_affected(options) && !is_on(options)).then_some(WARNING)
}

/// A stored connector's options, such that a new connector with them has the same output.
pub fn explicit_options(connector: &ConnectorSpec) -> Options {
    let mut options = connector.options.clone();
    if warning(connector).is_some() {
        options.set(ESCAPE.name, "false");
    }
    options
}

/// Whether the option can make a difference.
fn is_affected(options: &Options) -> bool {
    let topic = options.get("topic_template").unwrap_or_default();
    let body = options.get("body").unwrap_or_default();
    let is_one_placeholder = body.starts_with("${") && body.find('}') == Some(body.len() - 1);
    let is_batched = options.get("batch_size").is_some_and(|size| size != "1");
    let affects_body = body.contains("${") && (is_batched || !is_one_placeholder);
    affects_body || topic.replace("${topic}", "_").contains("${")
}

#[cfg(test)]
mod tests {
    use quorate_model::object::ObjectKind;

    use super::*;

    const BODY: (&str, &str) = ("body", "v=${payload}");

    fn submit(
        options: &[(&str, &str)],
        existing: Option<&ObjectSpec>,
        cluster_version: u16,
    ) -> Result<ObjectSpec, InvalidSetting> {
        let mut spec = ObjectSpec::new(ObjectKind::Sink, Vec::new());
        let connector = spec.connector_mut().unwrap();
        connector.url = "http://h".into();
        for (name, value) in options {
            connector.options.set(name, value);
        }
        resolve(&mut spec, existing, cluster_version).map(|()| spec)
    }

    fn escapes(spec: &ObjectSpec) -> bool {
        is_on(&spec.connector().unwrap().options)
    }

    #[test]
    fn template_of_version_3_keeps_its_output_until_the_operator_opts_in() {
        let old = submit(&[BODY], None, 3).unwrap();
        assert!(warning(old.connector().unwrap()).is_some());
        assert_eq!(submit(&[BODY], Some(&old), 4).unwrap(), old);
        let exported = explicit_options(old.connector().unwrap());
        let exported: Vec<_> = exported.iter().collect();
        assert_eq!(submit(&exported, None, 4).unwrap(), old);

        let new = submit(&[BODY, ("escape", "true")], Some(&old), 4).unwrap();
        assert!(escapes(&new));
        assert_eq!(submit(&[BODY], Some(&new), 4).unwrap(), new);
    }

    #[test]
    fn first_template_escapes() {
        let old = submit(&[("body", "${payload}")], None, 3).unwrap();
        assert_eq!(warning(old.connector().unwrap()), None);
        assert!(escapes(&submit(&[BODY], Some(&old), 4).unwrap()));
        assert!(escapes(&submit(&[BODY], None, 4).unwrap()));
    }

    #[test]
    fn what_version_3_would_not_honour_waits_for_finalization() {
        for option in [
            ("escape", "true"),
            ("body", "${ raw(payload) }"),
            ("header", "a: ${qos}"),
            ("query", "a=${qos}"),
        ] {
            assert!(submit(&[option], None, 3).is_err(), "{option:?}");
            assert!(submit(&[option], None, 4).is_ok(), "{option:?}");
        }
    }
}
