//! The TOML file that declares objects, and the changes that put it into effect.

use std::collections::BTreeMap;

use data_encoding::BASE64;
use quorate_admin::api::{
    ApplyPlan, ChangeAction, Code, NewSchema, ObjectSettings, PlannedChange, PlannedSchema, Problem,
};
use quorate_connectors::definition::{MASK, check_version, has_masks};
use quorate_connectors::escaping;
use quorate_connectors::schemas::{check_replacement, pin, preload};
use quorate_core::{Declarations, DeclaredNames};
use quorate_model::access::TenantQuotas;
use quorate_model::ids::{ObjectId, Timestamp};
use quorate_model::object::{
    Catalog, CatalogCommand, CatalogRejection, MAX_CONNECTORS, MAX_OBJECTS, MAX_SCHEMAS,
    MAX_SINKS_PER_STREAM, MAX_TOTAL_SCHEMA_BYTES, Object, ObjectKind, ObjectName, ObjectSpec,
    Options, PayloadSchema, SchemaId, SchemaRegistry,
};
use serde::Deserialize;
use toml::Spanned;

use super::audience::is_visible;
use super::edits::{self, Backlog};
use super::settings::{Declaration, defaults, differences, kind_info, parse_name, parse_new, seal};
use super::{schemas, stream_sinks};
use crate::admin::scope::Scope;

/// Bounds the parser's memory, and leaves over 1 KB for each of `MAX_OBJECTS`.
const MAX_FILE_BYTES: usize = 16 << 20;

/// The secrets of the sinks and sources.
pub(super) type StoredSecrets = BTreeMap<ObjectId, Options>;

/// A validated file. Its sinks and sources are drafts.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DeclaredObjects {
    objects: BTreeMap<(ObjectKind, ObjectName), Declaration>,
    /// The descriptor set of each schema.
    schemas: BTreeMap<ObjectName, Vec<u8>>,
    /// Whether the file applies even if that discards or alters messages.
    pub(super) discard_messages: bool,
}

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Tables {
    discard_messages: bool,
    schema: Vec<Spanned<NewSchema>>,
    stream: Vec<Spanned<ObjectSettings>>,
    queue: Vec<Spanned<ObjectSettings>>,
    sink: Vec<Spanned<ObjectSettings>>,
    source: Vec<Spanned<ObjectSettings>>,
}

/// A command, with its description for the operator and the audit log.
#[derive(Debug)]
pub(super) struct Change {
    name: ObjectName,
    pub(super) command: CatalogCommand,
    pub(super) info: PlannedChange,
    pub(super) backlog: Backlog,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// The versions to add, before the sinks that use them change.
    pub(super) schemas: Vec<PayloadSchema>,
    /// A stream is created before its sinks, and deleted after them. See also `schedule::order`.
    pub(super) changes: Vec<Change>,
    unchanged: u64,
    undeclared: u64,
}

impl DeclaredObjects {
    /// Parses a file of the cluster's operator, for the default tenant.
    pub(crate) fn parse(text: &str) -> Result<Self, Problem> {
        Self::parse_in(Scope::DEFAULT, text)
    }

    pub(super) fn parse_in(scope: Scope, text: &str) -> Result<Self, Problem> {
        if text.len() > MAX_FILE_BYTES {
            let error = format!("the file exceeds {} MiB", MAX_FILE_BYTES >> 20);
            return Err(Problem::usage(error));
        }
        let tables: Tables = toml::from_str(text).map_err(|error| {
            let position = error.span().map_or(0, |span| span.start);
            error_at(text, position, error.message())
        })?;
        let mut declared = BTreeMap::new();
        for (kind, tables) in [
            (ObjectKind::Stream, tables.stream),
            (ObjectKind::Queue, tables.queue),
            (ObjectKind::Sink, tables.sink),
            (ObjectKind::Source, tables.source),
        ] {
            for table in tables {
                let invalid = |error: &str| error_at(text, table.span().start, error);
                let parsed = parse_new(scope, kind, table.get_ref());
                let (name, draft) = parsed.map_err(|problem| invalid(&problem.error))?;
                // A draft that refers to stored secrets can be checked only by `plan`.
                if !has_masks(&draft.spec) {
                    let sealed = seal(&mut draft.spec.clone(), &Options::default());
                    sealed.map_err(|problem| invalid(&problem.error))?;
                }
                if declared.insert((kind, name.clone()), draft).is_some() {
                    let name = name.plain();
                    return Err(invalid(&format!("{kind} `{name}` is declared twice")));
                }
            }
        }
        Ok(Self {
            objects: declared,
            schemas: parse_schemas(scope, text, &tables.schema)?,
            discard_messages: tables.discard_messages,
        })
    }

    pub(super) fn of(catalog: &Catalog, scope: Scope) -> Self {
        let visible = catalog.iter().filter(|object| is_visible(object, scope));
        let objects = visible.map(|object| (key(object), Declaration::of(&object.spec)));
        let mut schemas = BTreeMap::new();
        // The latest version of each comes last.
        for schema in catalog.schemas().of_tenant(scope.tenant) {
            schemas.insert(schema.id.name.clone(), schema.descriptor_set.clone());
        }
        Self {
            objects: objects.collect(),
            schemas,
            discard_messages: false,
        }
    }

    /// Whether applying this file to an empty cluster would create `object` just as it is. An empty
    /// plan does not show that, because an update keeps a pause, secrets and some omitted settings.
    fn recreates(
        &self,
        object: &Object,
        stored: &StoredSecrets,
        schemas: &SchemaRegistry,
        cluster_version: u16,
    ) -> bool {
        let Some(draft) = self.objects.get(&key(object)) else {
            return false;
        };
        let spec = draft.clone().into_new(cluster_version);
        let change = Change::create(object.name.clone(), spec, schemas, cluster_version);
        let command = change.map(|change| change.command);
        let Ok(CatalogCommand::Create { spec, secrets, .. }) = command else {
            return false;
        };
        let is_paused = object
            .spec
            .connector()
            .is_some_and(|connector| connector.is_paused);
        let stored = stored.get(&object.id).cloned().unwrap_or_default();
        // `differences` misses the settings that only its first argument has.
        let is_same = differences(&spec, &object.spec).is_empty()
            && differences(&object.spec, &spec).is_empty();
        is_same && secrets == stored && !is_paused
    }

    pub(super) fn descriptor_sets(&self) -> Vec<Vec<u8>> {
        self.schemas.values().cloned().collect()
    }

    /// See [`Declaration::fit_into`].
    pub(super) fn fit_into(&mut self, quotas: TenantQuotas) {
        for declaration in self.objects.values_mut() {
            declaration.fit_into(quotas);
        }
    }

    /// Leaves out the settings that have their defaults. Under a storage quota, the size limit has
    /// no fixed default: see [`Declaration::fit_into`].
    pub(super) fn to_toml(&self, quotas: TenantQuotas) -> String {
        let mut text = String::from("# Streams, queues, sinks and sources, for `quorate apply`.\n");
        for ((kind, name), Declaration { spec, .. }) in &self.objects {
            let name = name.plain();
            let implied = implied_settings(*kind, quotas.max_stored_bytes.is_some());
            let settings = differences(&implied, spec).join("\n");
            text.push_str(&format!("\n[[{kind}]]\nname = \"{name}\"\n{settings}\n"));
        }
        for (name, descriptor_set) in &self.schemas {
            let name = name.plain();
            let base64 = BASE64.encode(descriptor_set);
            text.push_str(&format!(
                "\n[[schema]]\nname = \"{name}\"\ndescriptor_set = \"{base64}\"\n"
            ));
        }
        text
    }

    /// Adds the new versions to `plan`, and returns the registry that results. No schema is pruned,
    /// because a sink's waiting messages may need one that no rule names.
    fn plan_schemas(
        &self,
        current: &SchemaRegistry,
        plan: &mut Plan,
        cluster_version: u16,
    ) -> Result<SchemaRegistry, Problem> {
        let mut resulting = current.clone();
        for (name, descriptor_set) in &self.schemas {
            schemas::check_version(cluster_version)?;
            let latest = current.latest(name);
            if latest.is_some_and(|latest| latest.descriptor_set == *descriptor_set) {
                plan.unchanged += 1;
                continue;
            }
            let schema = PayloadSchema {
                id: SchemaId {
                    name: name.clone(),
                    version: latest.map_or(0, |latest| latest.id.version) + 1,
                },
                created: Timestamp::default(),
                descriptor_set: descriptor_set.clone(),
            };
            plan.schemas.push(schema.clone());
            resulting = resulting.with(schema);
        }
        Ok(resulting)
    }

    /// Fails if the catalog would reject any of the changes, unless for the limits that
    /// `schedule::order` checks.
    pub(super) fn plan<'a>(
        &self,
        existing: impl IntoIterator<Item = &'a Object>,
        secrets: &StoredSecrets,
        schemas: &SchemaRegistry,
        prunes: bool,
        cluster_version: u16,
    ) -> Result<Plan, Problem> {
        let mut plan = Plan::default();
        let schemas = &self.plan_schemas(schemas, &mut plan, cluster_version)?;
        let mut missing = self.objects.clone();
        let specs = missing.values().map(|draft| &draft.spec);
        let mut connectors = specs.filter_map(ObjectSpec::connector).count();
        let declared = self.objects.iter();
        let mut resulting: BTreeMap<_, _> = declared
            .map(|(key, draft)| (key.clone(), &draft.spec))
            .collect();
        for object in existing {
            match missing.remove(&key(object)) {
                Some(draft) => {
                    let draft = draft.into_update_of(&object.spec);
                    let change = Change::update(object, draft, secrets, schemas, cluster_version);
                    let mut change = change.map_err(|problem| about(&key(object), problem))?;
                    if change.info.settings.is_empty() {
                        plan.unchanged += 1;
                    } else {
                        edits::plan(&mut change, false, cluster_version)?;
                        plan.changes.push(change);
                    }
                }
                None if prunes => plan.changes.push(Change::delete(object)),
                None => {
                    check_undeclared(object, &plan.schemas, schemas)?;
                    plan.undeclared += 1;
                    resulting.insert(key(object), &object.spec);
                    connectors += usize::from(object.spec.connector().is_some());
                }
            }
        }
        if self.objects.len() + plan.undeclared as usize > MAX_OBJECTS
            || connectors > MAX_CONNECTORS
        {
            return Err(Problem::usage(CatalogRejection::TooMany));
        }
        check_inputs(&resulting, cluster_version)?;
        // A stream can be deleted only after its sinks.
        plan.changes.sort_by_key(|Change { info, .. }| {
            info.action == ChangeAction::Delete && info.kind == kind_info(ObjectKind::Stream)
        });
        for (key, draft) in missing {
            let implied = implied_settings(key.0, draft.is_sized_by_quota());
            let spec = draft.into_new(cluster_version);
            let change = Change::create(key.1.clone(), spec, schemas, cluster_version);
            let mut change = change.map_err(|problem| about(&key, problem))?;
            if let CatalogCommand::Create { spec, .. } = &change.command {
                change.info.settings = differences(&implied, spec);
            }
            plan.changes.push(change);
        }
        Ok(plan)
    }
}

impl Declarations for DeclaredObjects {
    fn unedited(
        &self,
        catalog: &Catalog,
        secrets: &StoredSecrets,
        cluster_version: u16,
    ) -> DeclaredNames {
        // Compiling every sink's rule must not hold up the other tasks of this thread.
        tokio::task::block_in_place(|| {
            let _preloaded = preload(self.schemas.values().map(Vec::as_slice));
            let registry = catalog.schemas();
            let mut names = DeclaredNames::default();
            for object in catalog.iter() {
                if self.recreates(object, secrets, registry, cluster_version) {
                    names.objects.insert(key(object));
                }
            }
            for (name, descriptor_set) in &self.schemas {
                let latest = registry.latest(name);
                if latest.is_some_and(|latest| latest.descriptor_set == *descriptor_set) {
                    names.schemas.insert(name.clone());
                }
            }
            names
        })
    }
}

fn parse_schemas(
    scope: Scope,
    text: &str,
    tables: &[Spanned<NewSchema>],
) -> Result<BTreeMap<ObjectName, Vec<u8>>, Problem> {
    let mut declared = BTreeMap::new();
    let mut bytes = 0;
    for table in tables {
        let invalid = |problem: Problem| error_at(text, table.span().start, &problem.error);
        let given = table.get_ref();
        let name = parse_name(scope.tenant, &given.name).map_err(invalid)?;
        let descriptor_set =
            schemas::parse_descriptor_set(&given.descriptor_set).map_err(invalid)?;
        bytes += descriptor_set.len();
        if declared.len() == MAX_SCHEMAS || bytes > MAX_TOTAL_SCHEMA_BYTES {
            return Err(invalid(Problem::usage(CatalogRejection::SchemaLimit)));
        }
        if declared.insert(name, descriptor_set).is_some() {
            let error = format!("schema `{}` is declared twice", given.name);
            return Err(error_at(text, table.span().start, &error));
        }
    }
    Ok(declared)
}

/// An undeclared sink gets the new versions with its next edit, which must not fail for that.
fn check_undeclared(
    object: &Object,
    added: &[PayloadSchema],
    registry: &SchemaRegistry,
) -> Result<(), Problem> {
    for schema in added {
        let name = &schema.id.name;
        if object.spec.schemas().iter().any(|used| used.name == *name) {
            let checked = check_replacement(&object.spec, name, &schema.descriptor_set, registry);
            checked.map_err(|error| about(&key(object), Problem::usage(error)))?;
        }
    }
    Ok(())
}

/// Fails unless each sink among `objects` can read the stream that it names.
fn check_inputs(
    objects: &BTreeMap<(ObjectKind, ObjectName), &ObjectSpec>,
    cluster_version: u16,
) -> Result<(), Problem> {
    let mut sinks = BTreeMap::<&ObjectName, usize>::new();
    for (key, spec) in objects {
        let Some(stream) = spec.input_stream() else {
            continue;
        };
        stream_sinks::check_version(cluster_version)?;
        if !objects.contains_key(&(ObjectKind::Stream, stream.clone())) {
            let error = format!("declare its stream `{}` too", stream.plain());
            return Err(about(key, Problem::usage(error)));
        }
        let count = sinks.entry(stream).or_default();
        *count += 1;
        if *count > MAX_SINKS_PER_STREAM {
            return Err(about(key, Problem::usage(CatalogRejection::TooManySinks)));
        }
    }
    Ok(())
}

/// The settings that a plan or an export leaves out.
fn implied_settings(kind: ObjectKind, shows_size: bool) -> ObjectSpec {
    let mut implied = defaults(kind);
    if shows_size {
        // No object has this limit, so each one's is written.
        implied.max_bytes = 1;
    }
    implied
}

fn key(object: &Object) -> (ObjectKind, ObjectName) {
    (object.spec.kind(), object.name.clone())
}

fn about((kind, name): &(ObjectKind, ObjectName), problem: Problem) -> Problem {
    let error = format!("{kind} `{}`: {}", name.plain(), problem.error);
    Problem { error, ..problem }
}

fn error_at(text: &str, position: usize, error: &str) -> Problem {
    let line_ends = text.bytes().take(position).filter(|byte| *byte == b'\n');
    Problem::usage(format!("line {}: {error}", line_ends.count() + 1))
}

impl Plan {
    pub(super) fn into_info(self) -> ApplyPlan {
        let schemas = self.schemas.iter().map(|schema| PlannedSchema {
            name: schema.id.name.plain().to_owned(),
            version: schema.id.version,
        });
        ApplyPlan {
            schemas: schemas.collect(),
            changes: self.changes.into_iter().map(|change| change.info).collect(),
            unchanged: self.unchanged,
            undeclared: self.undeclared,
            discards: None,
            warning: None,
        }
    }
}

impl Change {
    pub(super) fn create(
        name: ObjectName,
        mut spec: ObjectSpec,
        schemas: &SchemaRegistry,
        cluster_version: u16,
    ) -> Result<Self, Problem> {
        check_version(&spec, cluster_version).map_err(Problem::usage)?;
        pin(&mut spec, name.tenant(), schemas).map_err(Problem::usage)?;
        escaping::resolve(&mut spec, None, cluster_version).map_err(Problem::usage)?;
        if spec.spans_tenants() && cluster_version < 4 {
            let error = "a sink cannot span all tenants until the upgrade is finalized";
            return Err(Problem::new(Code::NotAllowed, error));
        }
        let secrets = seal(&mut spec, &Options::default())?;
        Ok(Self {
            name: name.clone(),
            info: describe(ChangeAction::Create, &name, &defaults(spec.kind()), &spec),
            backlog: Backlog::Unaffected,
            command: CatalogCommand::Create {
                name,
                spec,
                secrets,
            },
        })
    }

    /// A paused connector stays paused. The change lists no settings if it has no effect.
    pub(super) fn update(
        object: &Object,
        mut spec: ObjectSpec,
        stored: &StoredSecrets,
        schemas: &SchemaRegistry,
        cluster_version: u16,
    ) -> Result<Self, Problem> {
        check_version(&spec, cluster_version).map_err(Problem::usage)?;
        pin(&mut spec, object.name.tenant(), schemas).map_err(Problem::usage)?;
        escaping::resolve(&mut spec, Some(&object.spec), cluster_version)
            .map_err(Problem::usage)?;
        let order = |spec: &ObjectSpec| spec.policy().map(|policy| policy.is_ordered);
        if order(&spec) != order(&object.spec) {
            return Err(Problem::new(
                Code::Conflict,
                CatalogRejection::FixedSetting.to_string(),
            ));
        }
        if spec.input_stream() != object.spec.input_stream() {
            let error = CatalogRejection::FixedStream;
            return Err(Problem::new(Code::Conflict, error.to_string()));
        }
        if spec.spans_tenants() != object.spec.spans_tenants() {
            let error = CatalogRejection::FixedSpan;
            return Err(Problem::new(Code::Conflict, error.to_string()));
        }
        if let Some((new, old)) = spec.input_mut().zip(object.spec.input()) {
            new.clone_from(old);
        }
        if let Some((new, old)) = spec.connector_mut().zip(object.spec.connector()) {
            new.is_paused = old.is_paused;
            new.secrets_version = old.secrets_version;
        }
        // `edits::plan` restores the editions, if they fit the new settings.
        spec.prune_editions(|_| true);
        let stored = stored.get(&object.id).cloned().unwrap_or_default();
        let secrets = seal(&mut spec, &stored)?;
        let mut info = describe(ChangeAction::Update, &object.name, &object.spec, &spec);
        for (name, value) in secrets.iter() {
            if stored.get(name).is_some_and(|old| old != value) {
                info.settings.push(format!("options.{name} = \"{MASK}\""));
            }
        }
        for id in spec.schemas() {
            if !object.spec.schemas().contains(id) {
                info.settings.push(format!("schema = \"{id}\""));
            }
        }
        let command = CatalogCommand::Update {
            id: object.id,
            expected: object.spec.clone(),
            spec,
            secrets,
        };
        Ok(Self {
            name: object.name.clone(),
            command,
            info,
            backlog: Backlog::Unaffected,
        })
    }

    pub(super) fn delete(object: &Object) -> Self {
        Self {
            name: object.name.clone(),
            info: describe(
                ChangeAction::Delete,
                &object.name,
                &object.spec,
                &object.spec,
            ),
            backlog: Backlog::Unaffected,
            command: CatalogCommand::Delete { id: object.id },
        }
    }

    pub(super) fn subject(&self) -> String {
        format!("{} `{}`", self.info.kind, self.info.name)
    }

    pub(super) fn audit_action(&self) -> String {
        format!("{}.{}", self.info.kind, self.info.action)
    }

    pub(super) fn audit_target(&self) -> String {
        if self.info.settings.is_empty() {
            return self.name.to_string();
        }
        format!("{}: {}", self.name, self.info.settings.join(", "))
    }
}

fn describe(
    action: ChangeAction,
    name: &ObjectName,
    old: &ObjectSpec,
    new: &ObjectSpec,
) -> PlannedChange {
    PlannedChange {
        action,
        kind: kind_info(new.kind()),
        name: name.plain().to_owned(),
        settings: differences(old, new),
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::TenantId;

    use super::*;

    const STREAM: &str = "[[stream]]\nname = 'a'\ntopics = ['t/#']\n";
    const QUEUE: &str = "[[queue]]\nname = 'a'\ntopics = ['\"\\', 'u']\n";

    fn exported(declared: &DeclaredObjects) -> String {
        declared.to_toml(TenantQuotas::default())
    }

    fn plan(before: &str, after: &str, prunes: bool) -> Result<Vec<String>, Problem> {
        plan_from_version(4, before, after, prunes)
    }

    fn plan_from_version(
        version: u16,
        before: &str,
        after: &str,
        prunes: bool,
    ) -> Result<Vec<String>, Problem> {
        let mut objects = Vec::new();
        for ((_, name), draft) in DeclaredObjects::parse(before)?.objects {
            let id = ObjectId::new(objects.len() as u64 + 1);
            objects.push(Object {
                id,
                name,
                created: Timestamp::new(0),
                spec: draft.into_new(version),
            });
        }
        let plan = DeclaredObjects::parse(after)?.plan(
            &objects,
            &StoredSecrets::new(),
            &SchemaRegistry::default(),
            prunes,
            4,
        )?;
        let line = |change: &Change| format!("{} {}", change.audit_action(), change.audit_target());
        Ok(plan.changes.iter().map(line).collect())
    }

    #[test]
    fn export_keeps_every_setting() {
        let text = format!(
            "{STREAM}max_age = 'off'\nmax_bytes = 1001\noverflow = 'refuse'\n\
             {QUEUE}ordered = true\nack_timeout = '1500ms'\nmax_attempts = 2\nbackoff = '0s'\n\
             max_backoff = '1h'\nalarm_age = 'off'\nmax_bytes = '2GB'\n\
             prefetch = 5\noriginal_topics = true\n\
             [[sink]]\nname = 'a'\nsql = 'SELECT * FROM \"t\"'\nurl = 'http://u:***@h/p?***'\n\
             options.batch_size = 5\nalarm_age = '1m'\n\
             [[source]]\nname = 'a'\nurl = 'kafka://h/t?start=earliest'\n"
        );
        let declared = DeclaredObjects::parse(&text).unwrap();
        assert_eq!(DeclaredObjects::parse(&exported(&declared)), Ok(declared));
    }

    const ACME: Scope = Scope {
        tenant: TenantId::new(1),
        is_confined: true,
    };

    #[test]
    fn tenants_file_is_stored_qualified_and_exported_plain() {
        let text = format!(
            "{STREAM}[[sink]]\nname = 'b'\nstream = 'a'\nurl = 'http://h'\n\
             sql = 'SELECT * FROM \"t/1\"'\n\
             [[source]]\nname = 'c'\nurl = 'mqtt://h'\ntopics = ['up/#']\n"
        );
        let declared = DeclaredObjects::parse_in(ACME, &text).unwrap();
        for ((kind, name), draft) in &declared.objects {
            assert_eq!(name.tenant(), ACME.tenant);
            let is_qualified = draft.spec.topics[0].tenant() == ACME.tenant;
            assert_eq!(is_qualified, *kind != ObjectKind::Source);
        }
        let in_default_tenant = DeclaredObjects::parse(&text).unwrap();
        assert_eq!(exported(&declared), exported(&in_default_tenant));
    }

    #[test]
    fn only_the_clusters_operator_declares_a_sink_over_all_tenants() {
        let text = "[[sink]]\nname = 'a'\ntopics = ['t/#']\nurl = 'http://h'\nall_tenants = true\n";
        let declared = DeclaredObjects::parse(text).unwrap();
        assert!(
            declared
                .objects
                .values()
                .all(|draft| draft.spec.spans_tenants())
        );
        assert_eq!(DeclaredObjects::parse(&exported(&declared)), Ok(declared));

        let confined = Scope {
            is_confined: true,
            ..Scope::DEFAULT
        };
        let in_tenant = Scope {
            is_confined: false,
            ..ACME
        };
        for scope in [ACME, confined, in_tenant] {
            assert!(DeclaredObjects::parse_in(scope, text).is_err());
        }
        assert!(DeclaredObjects::parse(&format!("{text}stream = 's'")).is_err());
        assert!(plan(text, &text.replace("true", "false"), false).is_err());
    }

    #[test]
    fn omitted_size_fits_the_storage_quota_and_leaves_an_existing_limit() {
        let mut declared = DeclaredObjects::parse_in(ACME, STREAM).unwrap();
        declared.fit_into(TenantQuotas {
            max_stored_bytes: Some(50_000),
            ..TenantQuotas::default()
        });
        let (_, draft) = declared.objects.pop_first().unwrap();
        let mut existing = draft.clone().into_new(4);
        assert_eq!(existing.max_bytes, 5_000);
        existing.max_bytes = 20_000;
        assert_eq!(draft.into_update_of(&existing).max_bytes, 20_000);
    }

    #[test]
    fn plan_names_the_size_that_a_storage_quota_gives_a_new_object() {
        for (max_stored_bytes, is_named) in [(Some(1 << 40), true), (None, false)] {
            let mut declared = DeclaredObjects::parse_in(ACME, STREAM).unwrap();
            declared.fit_into(TenantQuotas {
                max_stored_bytes,
                ..TenantQuotas::default()
            });
            let registry = SchemaRegistry::default();
            let plan = declared.plan([], &StoredSecrets::new(), &registry, false, 4);
            let summary = plan.unwrap().changes[0].audit_target();
            assert_eq!(summary.contains("max_bytes"), is_named, "{summary}");
        }
    }

    #[test]
    fn export_under_a_storage_quota_keeps_a_size_limit_that_equals_the_default() {
        let quotas = TenantQuotas {
            max_stored_bytes: Some(2 << 30),
            ..TenantQuotas::default()
        };
        let text = format!("{STREAM}max_bytes = '1GB'\n");
        let declared = DeclaredObjects::parse_in(ACME, &text).unwrap();
        let mut imported = DeclaredObjects::parse_in(ACME, &declared.to_toml(quotas)).unwrap();
        imported.fit_into(quotas);
        assert_eq!(imported, declared);
    }

    #[test]
    fn declared_schema_gets_a_version_only_if_it_differs() {
        // A file `m.proto` with an empty message `M`.
        let base64 = BASE64.encode(b"\x0a\x0e\x0a\x07m.proto\x22\x03\x0a\x01M");
        let text = format!("[[schema]]\nname = 's'\ndescriptor_set = '{base64}'\n");
        let declared = DeclaredObjects::parse_in(ACME, &text).unwrap();
        let added = |registry: &SchemaRegistry| {
            let plan = declared.plan([], &StoredSecrets::new(), registry, true, 4);
            plan.unwrap().schemas
        };
        let first = added(&SchemaRegistry::default()).remove(0);
        assert_eq!(first.id.name.tenant(), ACME.tenant);
        assert!(added(&SchemaRegistry::default().with(first)).is_empty());
        let exported = declared.to_toml(TenantQuotas::default());
        assert_eq!(DeclaredObjects::parse_in(ACME, &exported), Ok(declared));

        for (count, is_valid) in [(MAX_SCHEMAS, true), (MAX_SCHEMAS + 1, false)] {
            let tables = (0..count).map(|number| text.replace("'s'", &format!("'s{number}'")));
            let result = DeclaredObjects::parse_in(ACME, &String::from_iter(tables));
            assert_eq!(result.is_ok(), is_valid);
        }
    }

    #[test]
    fn rule_and_schema_are_refused_unless_their_fields_agree() {
        let schema = |field: &str| {
            // A file `m.proto` with `message M { optional int32 FIELD = 1; }`.
            let start = b"\x0a\x19\x0a\x07m.proto\x22\x0e\x0a\x01M\x12\x09\x0a\x01";
            let end = b"\x18\x01\x20\x01\x28\x05";
            let base64 = BASE64.encode(&[&start[..], field.as_bytes(), &end[..]].concat());
            format!("[[schema]]\nname = 's'\ndescriptor_set = '{base64}'\n")
        };
        let sink = |field: &str| {
            let sql = format!(
                "SELECT schema_decode('s', payload, 'M') AS r FROM 't' WHERE r.{field} > 0"
            );
            format!("[[sink]]\nname = 'k'\nurl = 'http://h'\nsql = \"{sql}\"\n")
        };
        let apply = |tables: &[String], existing: &[Object], registry: &SchemaRegistry| {
            let declared = DeclaredObjects::parse(&tables.concat()).unwrap();
            let planned = declared.plan(existing, &StoredSecrets::new(), registry, false, 4);
            planned.map_err(|problem| problem.error)
        };
        let empty = SchemaRegistry::default();
        let error = apply(&[schema("a"), sink("b")], &[], &empty).unwrap_err();
        assert!(error.contains("the field `b`"), "{error}");

        let mut first = apply(&[schema("a"), sink("a")], &[], &empty).unwrap();
        let registry = empty.with(first.schemas.remove(0));
        let CatalogCommand::Create { name, spec, .. } = first.changes.remove(0).command else {
            panic!("expected a creation");
        };
        let existing = [Object {
            id: ObjectId::new(1),
            name,
            created: Timestamp::new(0),
            spec,
        }];
        for tables in [vec![schema("b")], vec![schema("b"), sink("a")]] {
            let error = apply(&tables, &existing, &registry).unwrap_err();
            assert!(error.contains("the field `a`"), "{error}");
        }
        apply(&[schema("b"), sink("b")], &existing, &registry).unwrap();
    }

    #[test]
    fn file_recreates_only_an_unedited_object() {
        let file = |url: &str, extra: &str| {
            let text = format!("[[sink]]\nname = 'a'\ntopics = ['t']\nurl = '{url}'\n{extra}");
            DeclaredObjects::parse(&text).unwrap()
        };
        let registry = SchemaRegistry::default();
        let declared = file("http://u:secret@h", "");
        let is_recreated = |mut actual: DeclaredObjects, is_paused: bool| {
            let ((_, name), draft) = actual.objects.pop_first().unwrap();
            let change = Change::create(name.clone(), draft.into_new(4), &registry, 4).unwrap();
            let CatalogCommand::Create {
                mut spec, secrets, ..
            } = change.command
            else {
                panic!("expected a creation");
            };
            spec.connector_mut().unwrap().is_paused = is_paused;
            let id = ObjectId::new(1);
            let object = Object {
                id,
                name,
                created: Timestamp::new(0),
                spec,
            };
            declared.recreates(&object, &StoredSecrets::from([(id, secrets)]), &registry, 4)
        };
        assert!(is_recreated(file("http://u:secret@h", ""), false));
        assert!(!is_recreated(file("http://u:secret@h", ""), true));
        assert!(!is_recreated(file("http://u:other@h", ""), false));
        for edit in [
            "max_age = '1h'",
            "overflow = 'refuse'",
            "options.batch_size = 5",
        ] {
            assert!(
                !is_recreated(file("http://u:secret@h", edit), false),
                "{edit}"
            );
        }
    }

    #[test]
    fn errors_name_their_line() {
        for (addition, expected) in [
            ("max_agee = '1d'", "line 4: unknown field `max_agee`"),
            ("max_age = '1 week'", "line 1: invalid max_age \"1 week\""),
            ("max_bytes = 0", "line 1: the size limit"),
            ("ordered = true", "line 1: `ordered` applies only to queues"),
            ("[[queue]]", "line 4: a queue needs a `name`"),
            ("[[streams]]", "line 4: unknown field `streams`"),
            (STREAM, "line 4: stream `a` is declared twice"),
        ] {
            let problem = DeclaredObjects::parse(&format!("{STREAM}{addition}")).unwrap_err();
            assert!(problem.error.starts_with(expected), "{problem}");
        }
    }

    #[test]
    fn plan_restores_defaults_and_deletes_only_when_pruning() {
        let before = format!("{STREAM}max_age = '1h'\n{QUEUE}");
        let update = "stream.update a: max_age = \"7d\"";
        assert!(plan(&before, &before, true).unwrap().is_empty());
        assert_eq!(plan(&before, STREAM, false).unwrap(), [update]);
        assert_eq!(
            plan(&before, STREAM, true).unwrap(),
            [update, "queue.delete a"]
        );
    }

    #[test]
    fn file_that_omits_original_topics_leaves_them() {
        let plain = format!("{STREAM}{QUEUE}");
        let changes = |version, before: &str, after: &str| {
            plan_from_version(version, before, after, false).unwrap()
        };
        assert!(changes(3, &plain, &plain).is_empty());
        let tuned = format!("{plain}original_topics = true\nprefetch = 5");
        assert_eq!(changes(4, &tuned, &plain), ["queue.update a: prefetch = 1"]);
        let converted = format!("{plain}original_topics = false");
        let expected = "queue.update a: original_topics = false, prefetch = 1";
        assert_eq!(changes(3, &plain, &converted), [expected]);
    }

    #[test]
    fn file_that_omits_a_connectors_overflow_leaves_it() {
        let is_unchanged = |version, before: &str, after: &str| {
            let changes = plan_from_version(version, before, after, false);
            changes.unwrap().is_empty()
        };
        for plain in [
            "[[sink]]\nname = 'a'\ntopics = ['t']\nurl = 'http://h'\n",
            "[[source]]\nname = 'a'\ntopics = ['t']\nurl = 'mqtt://h'\n",
        ] {
            let refusing = format!("{plain}overflow = 'refuse'");
            let dropping = format!("{plain}overflow = 'drop-oldest'");
            assert!(is_unchanged(3, plain, plain) && is_unchanged(3, plain, &refusing));
            assert!(is_unchanged(3, &dropping, plain) && is_unchanged(3, &dropping, &dropping));
            assert!(is_unchanged(4, &refusing, plain) && is_unchanged(4, plain, &dropping));
            assert!(!is_unchanged(4, plain, &refusing));
        }
    }

    #[test]
    fn file_keeps_the_rule_of_waiting_messages_once_the_upgrade_is_finalized() {
        let file = |topic: &str| {
            let rule = format!("SELECT * FROM \"{topic}\"");
            let text = format!("[[sink]]\nname = 'a'\nurl = 'http://h'\nsql = '{rule}'");
            DeclaredObjects::parse(&text).unwrap()
        };
        let ((_, name), draft) = file("old").objects.pop_first().unwrap();
        let sink = Object {
            id: ObjectId::new(1),
            name,
            created: Timestamp::new(0),
            spec: draft.into_new(3),
        };
        for version in [3, 4] {
            let plan = file("new").plan(
                [&sink],
                &StoredSecrets::new(),
                &SchemaRegistry::default(),
                false,
                version,
            );
            let change = plan.unwrap().changes.remove(0);
            let CatalogCommand::Update { spec, .. } = change.command else {
                panic!("expected an update");
            };
            let asks = matches!(change.backlog, Backlog::Reprocessed(_));
            assert_eq!(
                [asks, spec.is_v3(), spec.earlier_editions().is_empty()],
                [version == 3; 3]
            );
        }
    }

    #[test]
    fn long_backoff_raises_an_omitted_maximum() {
        let slow = format!("{QUEUE}backoff = '5m'\n");
        let expected = "queue.update a: backoff = \"5m\", max_backoff = \"5m\"";
        assert_eq!(plan(QUEUE, &slow, false).unwrap(), [expected]);
        assert!(plan(QUEUE, &format!("{slow}max_backoff = '1m'"), false).is_err());
    }

    #[test]
    fn change_of_order_fails_the_whole_plan() {
        let problem = plan(QUEUE, &format!("{STREAM}{QUEUE}ordered = true"), false).unwrap_err();
        assert_eq!(problem.code, Code::Conflict);
    }
}
