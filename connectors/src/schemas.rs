//! Binds rules to versions of the cluster's Protobuf schemas.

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
/// those is missing, or lacks a type.
pub fn pin(
    draft: &mut ObjectSpec,
    tenant: TenantId,
    registry: &SchemaRegistry,
) -> Result<(), InvalidSetting> {
    let mut ids = Vec::new();
    if let Some(rule) = rule_of(draft) {
        ids = latest_ids(&rule, tenant, registry)?;
        compile(&rule, &ids, registry)?;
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
    rule.check_schemas(&schemas).map_err(InvalidSetting::new)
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
