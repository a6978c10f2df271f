//! Binds rules to versions of the cluster's Protobuf schemas.

use std::collections::BTreeSet;

use quorate_model::object::{MAX_SCHEMA_BYTES, ObjectName, ObjectSpec, SchemaId, SchemaRegistry};
use quorate_model::tenant::TenantId;
use quorate_rules::{Descriptors, MAX_DESCRIPTOR_SET_BYTES, Rule, Schemas};

use crate::message::parse_rule;
use crate::settings::InvalidSetting;

const _: () = assert!(MAX_SCHEMA_BYTES == MAX_DESCRIPTOR_SET_BYTES);

/// Validates a descriptor set, and returns the full names of its message types.
pub fn message_types(descriptor_set: &[u8]) -> Result<Vec<String>, InvalidSetting> {
    let descriptors = Descriptors::parse(descriptor_set).map_err(InvalidSetting::new)?;
    Ok(descriptors.message_types().map(str::to_owned).collect())
}

/// While it exists, the functions here need not parse its descriptor sets, which can take seconds.
#[must_use]
pub struct Preloaded {
    _parsed: Vec<Descriptors>,
}

/// Leaves it to those functions to report an invalid one.
pub fn preload<'a>(descriptor_sets: impl IntoIterator<Item = &'a [u8]>) -> Preloaded {
    let parsed = descriptor_sets.into_iter().map(Descriptors::parse);
    Preloaded {
        _parsed: parsed.flatten().collect(),
    }
}

/// Whether the rule is valid and names a schema.
pub fn is_needed_by(sql: &str) -> bool {
    parse_rule(sql).is_ok_and(|rule| !rule.schema_uses().is_empty())
}

/// Gives a sink of `tenant` the latest version of each schema that its rule names. Fails if one of
/// those is missing, or lacks a type or a field.
pub fn pin(
    draft: &mut ObjectSpec,
    tenant: TenantId,
    registry: &SchemaRegistry,
) -> Result<(), InvalidSetting> {
    let mut ids = Vec::new();
    if let Some(rule) = rule_of(draft) {
        ids = latest_ids(&rule, tenant, registry)?;
        let schemas = compile(&rule, &ids, registry)?;
        rule.check_fields(&schemas).map_err(InvalidSetting::new)?;
    }
    if ids != draft.schemas()
        && let Some(sink) = draft.sink_mut()
    {
        sink.schemas = ids;
    }
    Ok(())
}

/// Fails unless the sink's rule works with this replacement of the schema `name`.
pub fn check_replacement(
    sink: &ObjectSpec,
    name: &ObjectName,
    descriptor_set: &[u8],
    registry: &SchemaRegistry,
) -> Result<(), InvalidSetting> {
    let Some(rule) = rule_of(sink) else {
        return Ok(());
    };
    let mut schemas = compile(&rule, sink.schemas(), registry)?;
    let replacement = Descriptors::parse(descriptor_set).map_err(InvalidSetting::new)?;
    schemas.insert(name.plain(), replacement);
    rule.check_schemas(&schemas).map_err(InvalidSetting::new)?;
    rule.check_fields(&schemas).map_err(InvalidSetting::new)
}

/// The names of the fields that a message type loses between two descriptor sets.
pub fn removed_fields(old: &[u8], new: &[u8]) -> Result<BTreeSet<String>, InvalidSetting> {
    let old = Descriptors::parse(old).map_err(InvalidSetting::new)?;
    let new = Descriptors::parse(new).map_err(InvalidSetting::new)?;
    Ok(old.fields_missing_from(&new))
}

/// The first of `fields` that follows a dot in the rule. Rules have no types, so it may be another
/// value's field of the same name.
pub fn first_field_used<'a>(sql: &'a str, fields: &BTreeSet<String>) -> Option<&'a str> {
    let ends_name = |character: char| !character.is_alphanumeric() && character != '_';
    sql.split('.')
        .skip(1)
        .filter_map(|rest| rest.trim_start_matches(['"', '\'']).split(ends_name).next())
        .find(|name| fields.contains(*name))
}

pub(crate) fn rule_of(spec: &ObjectSpec) -> Option<Rule> {
    parse_rule(spec.connector()?.sql.as_deref()?).ok()
}

pub(crate) fn latest_ids(
    rule: &Rule,
    tenant: TenantId,
    registry: &SchemaRegistry,
) -> Result<Vec<SchemaId>, InvalidSetting> {
    let mut ids = Vec::new();
    for usage in rule.schema_uses() {
        let name = ObjectName::in_tenant(tenant, &usage.schema).ok();
        let Some(schema) = name.and_then(|name| registry.latest(&name)) else {
            return Err(InvalidSetting::new(format!(
                "there is no schema named `{}`; add it with `quorate schema create`",
                usage.schema
            )));
        };
        ids.push(schema.id.clone());
    }
    ids.sort_unstable();
    ids.dedup();
    Ok(ids)
}

/// Fails unless these versions have every type that the rule names.
pub(crate) fn compile(
    rule: &Rule,
    ids: &[SchemaId],
    registry: &SchemaRegistry,
) -> Result<Schemas, InvalidSetting> {
    let mut schemas = Schemas::default();
    for id in ids {
        let stored = registry.get(id);
        let stored =
            stored.ok_or_else(|| InvalidSetting::new(format!("schema {id} is missing")))?;
        let descriptors = Descriptors::parse(&stored.descriptor_set);
        schemas.insert(id.name.plain(), descriptors.map_err(InvalidSetting::new)?);
    }
    rule.check_schemas(&schemas).map_err(InvalidSetting::new)?;
    Ok(schemas)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removed_field_is_found_only_as_a_whole_path_segment() {
        let fields = BTreeSet::from([String::from("a0")]);
        for (sql, expected) in [
            ("SELECT r FROM t WHERE r.a0>0", Some("a0")),
            (r#"SELECT r.b."a0" FROM t"#, Some("a0")),
            ("SELECT r.a01, r.a0_b AS a0 FROM t", None),
        ] {
            assert_eq!(first_field_used(sql, &fields), expected, "{sql}");
        }
    }
}
