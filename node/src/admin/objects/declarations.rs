//! The TOML file that declares streams and queues, and the changes that put it into effect.

use std::collections::BTreeMap;

use quorate_admin::api::{ApplyPlan, ChangeAction, Code, ObjectSettings, PlannedChange, Problem};
use quorate_model::object::{
    CatalogCommand, CatalogRejection, MAX_OBJECTS, Object, ObjectKind, ObjectName, ObjectSpec,
};
use serde::Deserialize;
use toml::Spanned;

use super::settings::{defaults, differences, kind_info, parse_new};

/// Bounds the parser's memory, and leaves over 1 KB for each of `MAX_OBJECTS`.
const MAX_FILE_BYTES: usize = 16 << 20;

/// A validated file.
#[derive(Debug, PartialEq, Eq)]
pub(crate) struct DeclaredObjects(BTreeMap<(ObjectKind, ObjectName), ObjectSpec>);

#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct Tables {
    stream: Vec<Spanned<ObjectSettings>>,
    queue: Vec<Spanned<ObjectSettings>>,
}

/// A command, with its description for the operator and the audit log.
#[derive(Debug)]
pub(super) struct Change {
    pub(super) command: CatalogCommand,
    pub(super) info: PlannedChange,
}

#[derive(Debug, Default)]
pub(super) struct Plan {
    /// Deletions precede creations, for which they may make room.
    pub(super) changes: Vec<Change>,
    unchanged: u64,
    undeclared: u64,
}

impl DeclaredObjects {
    pub(crate) fn parse(text: &str) -> Result<Self, Problem> {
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
        ] {
            for table in tables {
                let invalid = |error: &str| error_at(text, table.span().start, error);
                let parsed = parse_new(kind, table.get_ref());
                let (name, spec) = parsed.map_err(|problem| invalid(&problem.error))?;
                if declared.insert((kind, name.clone()), spec).is_some() {
                    return Err(invalid(&format!("{kind} `{name}` is declared twice")));
                }
            }
        }
        Ok(Self(declared))
    }

    pub(super) fn of<'a>(objects: impl IntoIterator<Item = &'a Object>) -> Self {
        let entries = objects
            .into_iter()
            .map(|object| (key(object), object.spec.clone()));
        Self(entries.collect())
    }

    /// Leaves out the settings that have their defaults.
    pub(super) fn to_toml(&self) -> String {
        let mut text = String::from("# Streams and queues, for `quorate apply`.\n");
        for ((kind, name), spec) in &self.0 {
            let settings = differences(&defaults(*kind), spec).join("\n");
            text.push_str(&format!("\n[[{kind}]]\nname = \"{name}\"\n{settings}\n"));
        }
        text
    }

    /// Fails if the catalog would reject any of the changes.
    pub(super) fn plan<'a>(
        &self,
        existing: impl IntoIterator<Item = &'a Object>,
        prunes: bool,
    ) -> Result<Plan, Problem> {
        let mut plan = Plan::default();
        let mut missing = self.0.clone();
        for object in existing {
            match missing.remove(&key(object)) {
                Some(spec) if spec == object.spec => plan.unchanged += 1,
                Some(spec) => plan.changes.push(Change::update(object, spec)?),
                None if prunes => plan.changes.push(Change::delete(object)),
                None => plan.undeclared += 1,
            }
        }
        if self.0.len() + plan.undeclared as usize > MAX_OBJECTS {
            return Err(Problem::usage(CatalogRejection::TooMany));
        }
        for ((_, name), spec) in missing {
            plan.changes.push(Change::create(name, spec));
        }
        Ok(plan)
    }
}

fn key(object: &Object) -> (ObjectKind, ObjectName) {
    (object.spec.kind(), object.name.clone())
}

fn error_at(text: &str, position: usize, error: &str) -> Problem {
    let line_ends = text.bytes().take(position).filter(|byte| *byte == b'\n');
    Problem::usage(format!("line {}: {error}", line_ends.count() + 1))
}

impl Plan {
    pub(super) fn into_info(self) -> ApplyPlan {
        ApplyPlan {
            changes: self.changes.into_iter().map(|change| change.info).collect(),
            unchanged: self.unchanged,
            undeclared: self.undeclared,
        }
    }
}

impl Change {
    pub(super) fn create(name: ObjectName, spec: ObjectSpec) -> Self {
        Self {
            info: describe(ChangeAction::Create, &name, &defaults(spec.kind()), &spec),
            command: CatalogCommand::Create { name, spec },
        }
    }

    pub(super) fn update(object: &Object, spec: ObjectSpec) -> Result<Self, Problem> {
        let order = |spec: &ObjectSpec| spec.policy().map(|policy| policy.is_ordered);
        if order(&spec) != order(&object.spec) {
            let error = format!(
                "queue `{}`: {}",
                object.name,
                CatalogRejection::FixedSetting
            );
            return Err(Problem::new(Code::Conflict, error));
        }
        Ok(Self {
            info: describe(ChangeAction::Update, &object.name, &object.spec, &spec),
            command: CatalogCommand::Update {
                id: object.id,
                expected: object.spec.clone(),
                spec,
            },
        })
    }

    pub(super) fn delete(object: &Object) -> Self {
        Self {
            info: describe(
                ChangeAction::Delete,
                &object.name,
                &object.spec,
                &object.spec,
            ),
            command: CatalogCommand::Delete { id: object.id },
        }
    }

    pub(super) fn audit_action(&self) -> String {
        format!("{}.{}", self.info.kind, self.info.action)
    }

    pub(super) fn audit_target(&self) -> String {
        if self.info.settings.is_empty() {
            return self.info.name.clone();
        }
        format!("{}: {}", self.info.name, self.info.settings.join(", "))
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
        name: name.to_string(),
        settings: differences(old, new),
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::{ObjectId, Timestamp};

    use super::*;

    const STREAM: &str = "[[stream]]\nname = 'a'\ntopics = ['t/#']\n";
    const QUEUE: &str = "[[queue]]\nname = 'a'\ntopics = ['\"\\', 'u']\n";

    fn plan(before: &str, after: &str, prunes: bool) -> Result<Vec<String>, Problem> {
        let mut objects = Vec::new();
        for ((_, name), spec) in DeclaredObjects::parse(before)?.0 {
            let id = ObjectId::new(objects.len() as u64 + 1);
            objects.push(Object {
                id,
                name,
                created: Timestamp::new(0),
                spec,
            });
        }
        let plan = DeclaredObjects::parse(after)?.plan(&objects, prunes)?;
        let line = |change: &Change| format!("{} {}", change.audit_action(), change.audit_target());
        Ok(plan.changes.iter().map(line).collect())
    }

    #[test]
    fn export_keeps_every_setting() {
        let text = format!(
            "{STREAM}max_age = 'off'\nmax_bytes = 1001\noverflow = 'refuse'\n\
             {QUEUE}ordered = true\nack_timeout = '1500ms'\nmax_attempts = 2\nbackoff = '0s'\n\
             max_backoff = '1h'\nalarm_age = 'off'\nmax_bytes = '2GB'\n"
        );
        let declared = DeclaredObjects::parse(&text).unwrap();
        assert_eq!(DeclaredObjects::parse(&declared.to_toml()), Ok(declared));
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
