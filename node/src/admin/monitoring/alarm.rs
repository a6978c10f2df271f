//! Builds alarms. The names in them are stored ones, until `tenants::name_tenants` has run.

use quorate_admin::api::{Alarm, Entity, EntityKind, Problem, Severity};
use quorate_model::access::Tenants;
use quorate_model::cluster::log_limits::LogLimits;
use quorate_model::message_log::LogAlarm;
use quorate_model::object::{ObjectKind, ObjectName};
use quorate_model::tenant::plain;

use crate::admin::finder::entity_kind;
use crate::admin::messaging::paging::abbreviate;
use crate::admin::objects::publishers::with_name;
use crate::admin::scope::owner_name;
use crate::terminal::{escape_backquotes, shell_word, with_tenant_flag};

/// The alarm concerns the whole cluster until a node is set.
pub(super) fn alarm(
    name: &str,
    severity: Severity,
    summary: impl Into<String>,
    action: impl Into<String>,
) -> Alarm {
    Alarm {
        name: name.to_owned(),
        severity,
        node: None,
        subject: None,
        involved: Vec::new(),
        summary: summary.into(),
        action: action.into(),
    }
}

/// Makes the object the alarm's subject.
pub(super) fn about_object(alarm: Alarm, kind: ObjectKind, name: &ObjectName) -> Alarm {
    let alarm = alarm.about(format!("{kind} {name}"));
    alarm.involving(entity_kind(kind), name.as_str())
}

/// The reverse of `about_object` and `name_tenants`, for the history, which stores only the subject.
pub(super) fn recorded_object(alarm: &str, subject: &str) -> Option<Entity> {
    // The subject of another alarm can be a name that a client has chosen.
    let is_of_connector = alarm == "connector_failing" || alarm.starts_with("certificate_expir");
    if !alarm.starts_with("object_") && !is_of_connector {
        return None;
    }
    let (kind, full_name) = subject.split_once(' ')?;
    let kind = match kind {
        "stream" => EntityKind::Stream,
        "queue" => EntityKind::Queue,
        "sink" => EntityKind::Sink,
        "source" => EntityKind::Source,
        _ => return None,
    };
    let Some((tenant, name)) = full_name.split_once(':') else {
        return Some(Entity::new(kind, full_name));
    };
    Some(Entity {
        tenant: Some(tenant.to_owned()),
        ..Entity::new(kind, name)
    })
}

pub(super) fn refused_file_alarm((file, reason): (&str, String)) -> Alarm {
    alarm(
        "file_refused",
        Severity::Warning,
        format!("The {file} is not in force: {reason}"),
        "Correct the file before the node restarts. For the configuration file, then run \
         `quorate config reload` on the node.",
    )
    .about(file)
}

pub(super) fn locked_users_alarm(count: usize) -> Option<Alarm> {
    (count > 0).then(|| {
        alarm(
            "users_locked",
            Severity::Warning,
            format!("Users that the access file lacks are locked, to keep their messages: {count}"),
            "`quorate user list` marks them. Declare them again, or remove them with their \
             sessions by starting the file with `discard_messages = true`.",
        )
    })
}

pub(super) fn idle_rule_alarm(problem: Problem) -> Alarm {
    let remedy = problem.hint.unwrap_or_default();
    alarm(
        "rule_never_matches",
        Severity::Warning,
        format!("The access file has a rule for {}", problem.error),
        format!("Correct the file: {remedy}."),
    )
}

pub(super) fn limit_alarms(limits: &LogLimits) -> Vec<Alarm> {
    let mut alarms = Vec::new();
    if limits.awaits_confirmation {
        alarms.push(alarm(
            "limits_unconfirmed",
            Severity::Warning,
            "The leader's `sessions.*` limits would discard messages, and are not in force",
            "Raise them again, or run `quorate config reload` on the leader, which counts the \
             messages and asks.",
        ));
    }
    let Some(budget) = limits.budget else {
        return alarms;
    };
    if budget.is_overcommitted {
        alarms.push(alarm(
            "disk_too_small",
            Severity::Warning,
            "The stored messages need more space than the cores' disks can safely give them",
            "Free or add space on the core with the lowest `quorate_disk_room_bytes`, or lower \
             `sessions.max_log_bytes` or the limits of the largest streams, queues and sinks.",
        ));
    }
    if !limits.capping_shards.is_empty() {
        let megabytes = budget.objects >> 20;
        alarms.push(alarm(
            "objects_exceed_disk",
            Severity::Warning,
            format!(
                "Streams, queues and sinks share {megabytes} MB of disk, so the largest drop or \
                 refuse messages before their own limits"
            ),
            "Add disk space on the cores, or lower the objects' `--max-bytes` until they fit.",
        ));
    }
    alarms
}

/// `None` for the other alarms of the message log, which the nodes' reports show.
pub(super) fn backlog_alarm(raised: &LogAlarm, tenants: &Tenants) -> Option<Alarm> {
    let LogAlarm::LargeBacklog(backlog) = raised else {
        return None;
    };
    let tenant = backlog.consumer.tenant();
    let full_name = backlog.consumer.plain_name();
    // A name can have 64 KiB, and each report of a core would carry it four times, escaped.
    let short_name = abbreviate(&full_name);
    let name = short_name.as_deref().unwrap_or(&full_name);
    let (mut holder, advice) = if short_name.is_some() {
        let advice = "Bring its clients online, or delete their sessions".to_owned();
        (format!("consumer {name:?} (abbreviated)"), advice)
    } else if backlog.consumer.is_group() {
        let filter = shell_word(name);
        let advice = format!(
            "`quorate route subscribers --filter {filter}` lists its members. Bring them online or \
             add more, remove the group by unsubscribing them all or deleting their sessions"
        );
        (format!("group {name:?}"), advice)
    } else {
        let command = with_name("quorate session drop", name, "");
        let advice = format!("Bring it online or speed it up, remove it with `{command}`");
        (format!("session {name:?}"), advice)
    };
    if let Some(user) = &backlog.user {
        holder = format!("{holder} of user {:?}", plain(user.as_str()));
    }
    holder = escape_backquotes(&holder);
    let mut remedy = format!(
        "{advice}, or raise `sessions.max_log_bytes` if the disks have room. \
         `quorate session list --by-backlog` shows all backlogs."
    );
    if let Some(owner) = owner_name(tenants, tenant) {
        holder = format!("{holder} in tenant {owner}");
        remedy = with_tenant_flag(&remedy, &owner);
    }
    let mut raised = if backlog.is_refusing && !tenant.is_default() {
        alarm(
            "large_backlog",
            Severity::Critical,
            format!(
                "A tenant's quota or the message log is nearly full; publishes for {holder} are \
                 refused"
            ),
            format!("If `quorate tenant list` shows that it is the quota, raise that. {remedy}"),
        )
    } else if backlog.is_refusing {
        alarm(
            "large_backlog",
            Severity::Critical,
            format!("The message log is nearly full; publishes for {holder} are refused"),
            remedy,
        )
    } else {
        alarm(
            "large_backlog",
            Severity::Warning,
            format!("The message log is filling up; {holder} has one of the largest backlogs"),
            format!(
                "When space runs short, it loses its oldest messages, unless \
                 `sessions.refuse_when_full` names it. {remedy}"
            ),
        )
    };
    let kind = if backlog.consumer.is_group() {
        EntityKind::Group
    } else {
        EntityKind::Client
    };
    raised = raised.about(tenant.qualify(name));
    if short_name.is_none() {
        raised = raised.involving(kind, backlog.consumer.name());
    }
    if let Some(user) = &backlog.user {
        raised = raised.involving(EntityKind::User, user.as_str());
    }
    Some(raised)
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::TenantId;
    use quorate_model::message_log::LargeBacklog;
    use quorate_model::session::client_id::ClientId;
    use quorate_model::session::reader_id::ReaderId;
    use quorate_model::topic::filter::TopicFilter;

    use super::*;

    fn alarm_about(consumer: ReaderId) -> Alarm {
        let raised = LogAlarm::LargeBacklog(Box::new(LargeBacklog {
            consumer,
            user: None,
            is_refusing: false,
        }));
        backlog_alarm(&raised, &Tenants::default()).unwrap()
    }

    #[test]
    fn backlog_alarm_gives_the_command_that_drops_the_session() {
        for (id, words) in [("dev", "dev"), ("a; b", "'a; b'"), ("--yes", "-- --yes")] {
            let client = ClientId::in_tenant(TenantId::new(1), id).unwrap();
            let raised = alarm_about(ReaderId::Session(client));
            assert!(raised.summary.contains(&format!("session {id:?}")));
            assert!(raised.action.contains(&format!("session drop {words}`")));
        }
    }

    #[test]
    fn name_in_a_backlog_alarm_cannot_pass_for_a_command() {
        let client = ClientId::in_tenant(TenantId::DEFAULT, "`reboot`").unwrap();
        let filter = TopicFilter::in_tenant(TenantId::DEFAULT, "$share/g/`reboot`").unwrap();
        for consumer in [ReaderId::Session(client), ReaderId::Group(filter)] {
            let raised = alarm_about(consumer);
            assert!(raised.summary.contains(r"\u{60}reboot\u{60}"));
            assert!(!raised.action.contains("`reboot"));
        }
    }

    #[test]
    fn backlog_alarm_of_a_group_leads_to_its_members() {
        let filter = TopicFilter::in_tenant(TenantId::new(1), "$share/g/c/#").unwrap();
        let raised = alarm_about(ReaderId::Group(filter));
        assert!(raised.summary.contains("group \"$share/g/c/#\""));
        assert!(raised.action.contains("--filter '$share/g/c/#'`"));
        assert!(!raised.action.contains("session drop"));
    }

    #[test]
    fn backlog_alarm_abbreviates_a_long_name() {
        let about_group = |last_level: &str| {
            let filter = format!("$share/g/{}/{last_level}", "`".repeat(65_000));
            let filter = TopicFilter::in_tenant(TenantId::DEFAULT, &filter).unwrap();
            alarm_about(ReaderId::Group(filter))
        };
        let raised = about_group("a");
        assert!(serde_json::to_vec(&raised).unwrap().len() < 16 * 1024);
        assert!(!raised.action.contains("--filter"));
        assert_ne!(raised.subject, about_group("b").subject);
    }

    #[test]
    fn history_finds_the_object_only_in_the_subject_of_an_objects_alarm() {
        let jobs = Entity::new(EntityKind::Queue, "jobs");
        let found = recorded_object("object_full", "queue acme:jobs").unwrap();
        assert_eq!(found.name, "jobs");
        assert_eq!(found.tenant.as_deref(), Some("acme"));
        assert_eq!(recorded_object("object_full", "queue jobs"), Some(jobs));
        assert_eq!(recorded_object("large_backlog", "queue jobs"), None);
    }
}
