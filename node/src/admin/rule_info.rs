//! Converts ACL rules between the API's types and the cluster state's.

use quorate_admin::api::{self, NewRule, Problem, RuleCondition, RuleInfo, RuleUpdate};
use quorate_model::access::{
    Action, Cidr, NameMatcher, Permission, QosSet, Rule, RuleError, RuleTopic, StoredRule,
};
use quorate_model::retained::QoS;
use quorate_model::topic::reserved::{DELAYED_PREFIX, QUEUE_PREFIX, object_topic};

use super::access::source_info;

const QOS_LEVELS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

pub(super) fn rule_info(stored: &StoredRule) -> RuleInfo {
    let rule = &stored.rule;
    let exact = |matcher: &NameMatcher| {
        matches!(matcher, NameMatcher::Exact(_)).then(|| matcher.text().to_owned())
    };
    let regex = |matcher: &NameMatcher| {
        matches!(matcher, NameMatcher::Regex(_)).then(|| matcher.text().to_owned())
    };
    let levels = QOS_LEVELS.into_iter().filter(|qos| rule.qos.contains(*qos));
    RuleInfo {
        id: stored.id.number(),
        priority: stored.priority,
        source: source_info(stored.source),
        permission: match rule.permission {
            Permission::Allow => api::Permission::Allow,
            Permission::Deny => api::Permission::Deny,
        },
        action: match rule.action {
            Action::Publish => api::Action::Publish,
            Action::Subscribe => api::Action::Subscribe,
            Action::All => api::Action::All,
        },
        topic: rule.topic.as_str().map(str::to_owned),
        literal: matches!(rule.topic, RuleTopic::Literal(_)),
        user: exact(&rule.user),
        user_regex: regex(&rule.user),
        anonymous: rule.user == NameMatcher::Absent,
        client: exact(&rule.client),
        client_regex: regex(&rule.client),
        address: rule.address.map(|range| range.to_string()),
        qos: (rule.qos != QosSet::ALL).then(|| levels.map(|qos| qos as u8).collect()),
        retain: rule.retain,
        group: rule.group.clone(),
    }
}

pub(super) fn parse_rule(request: NewRule) -> Result<Rule, Problem> {
    let update = RuleUpdate {
        permission: Some(request.permission),
        action: Some(request.action),
        topic: Some(request.topic),
        user: request.user,
        anonymous: request.anonymous,
        client: request.client,
        address: request.address,
        qos: request.qos,
        retain: request.retain,
        group: request.group,
        ..RuleUpdate::default()
    };
    let blank = Rule::new(Permission::Deny, Action::All, RuleTopic::Any);
    updated_rule(blank, &update)
}

pub(super) fn updated_rule(mut rule: Rule, request: &RuleUpdate) -> Result<Rule, Problem> {
    let invalid =
        |field: &str, error: RuleError| Problem::usage(format!("invalid {field}: {error}"));
    check_effective(request.topic.as_deref(), request.group.as_deref())?;
    for condition in &request.clear {
        match condition {
            RuleCondition::User => rule.user = NameMatcher::Any,
            RuleCondition::Client => rule.client = NameMatcher::Any,
            RuleCondition::Address => rule.address = None,
            RuleCondition::Qos => rule.qos = QosSet::ALL,
            RuleCondition::Retain => rule.retain = None,
            RuleCondition::Group => rule.group = None,
        }
    }
    rule.permission = match request.permission {
        Some(api::Permission::Allow) => Permission::Allow,
        Some(api::Permission::Deny) => Permission::Deny,
        None => rule.permission,
    };
    rule.action = match request.action {
        Some(api::Action::Publish) => Action::Publish,
        Some(api::Action::Subscribe) => Action::Subscribe,
        Some(api::Action::All) => Action::All,
        None => rule.action,
    };
    if let Some(topic) = &request.topic {
        // As part of a filter, the prefix would give a denial that is listed like a literal one,
        // but does not match.
        if topic.starts_with("eq ") {
            let error = "invalid topic: only an import or the access file can add a rule with `eq`";
            let hint = "omit `eq` to apply the rule to all topics of the filter";
            return Err(Problem::usage(error).with_hint(hint));
        }
        rule.topic = RuleTopic::filter(topic).map_err(|error| invalid("topic", error))?;
        check_placeholders(&rule)?;
    }
    rule.user = match (&request.user, request.anonymous) {
        (Some(_), true) => return Err(Problem::usage("`user` and `anonymous` exclude each other")),
        (Some(user), false) => NameMatcher::exact(user).map_err(|error| invalid("user", error))?,
        (None, true) => NameMatcher::Absent,
        (None, false) => rule.user,
    };
    if let Some(client) = &request.client {
        rule.client = NameMatcher::exact(client).map_err(|error| invalid("client", error))?;
    }
    if let Some(address) = &request.address {
        let range = address.parse::<Cidr>();
        rule.address = Some(range.map_err(|error| invalid("address", error))?);
    }
    if let Some(levels) = &request.qos {
        if levels.is_empty() {
            return Err(Problem::usage("`qos` is empty; omit it to match any QoS"));
        }
        let levels = levels.iter().copied().map(parse_qos);
        rule.qos = levels.collect::<Result<QosSet, Problem>>()?;
    }
    if request.retain.is_some() && rule.action == Action::Subscribe {
        let problem = Problem::usage("`retain` applies only to publishing");
        return Err(problem.with_hint("omit it, or use the action `publish`"));
    }
    rule.retain = request.retain.or(rule.retain);
    // Validate an unchanged group again, because the rule's action may have changed.
    if let Some(group) = request.group.clone().or(rule.group.take()) {
        rule.set_group(&group)
            .map_err(|error| invalid("group", error))?;
    }
    Ok(rule)
}

/// For the rules that a tenant's administrator can add. Each check of a rule copies the client's
/// names for every placeholder.
pub(super) fn check_placeholders(rule: &Rule) -> Result<(), Problem> {
    const MAX_PLACEHOLDERS: usize = 8;
    let topic = rule.topic.as_str().unwrap_or_default();
    let counts = ["${username}", "${clientid}"].map(|name| topic.matches(name).count());
    if counts.iter().sum::<usize>() > MAX_PLACEHOLDERS {
        let error = format!("a rule's topic can have {MAX_PLACEHOLDERS} placeholders");
        return Err(Problem::usage(error));
    }
    Ok(())
}

/// For an import into a tenant that keeps `kept` rules with a regular expression. Nothing else adds
/// one. A node keeps each that it has used, and up to 17 times its size for each thread.
pub(super) fn check_regexes(added: &[Rule], kept: usize) -> Result<(), String> {
    const MAX_RULES: usize = 64;
    const MAX_BYTES: usize = 16 * 1024;
    let count = added.iter().filter(|rule| rule.has_regex()).count();
    if count > 0 && kept + count > MAX_RULES {
        return Err(format!(
            "a tenant can have {MAX_RULES} rules with a regular expression"
        ));
    }
    match added.iter().find(|rule| !rule.regexes_fit(MAX_BYTES)) {
        Some(Rule { topic, .. }) => Err(format!(
            "a regular expression in the rule for `{topic}` is too large"
        )),
        None => Ok(()),
    }
}

/// Fails for a rule that could never match, and names it by its topic.
pub(crate) fn check_rule(rule: &Rule) -> Result<(), Problem> {
    check_effective(rule.topic.as_str(), rule.group.as_deref()).map_err(|problem| Problem {
        error: format!("{}: {}", rule.topic, problem.error),
        ..problem
    })
}

/// Fails for the topic and group of a rule that could never match.
fn check_effective(topic: Option<&str>, group: Option<&str>) -> Result<(), Problem> {
    let topic = topic.unwrap_or_default();
    if topic.starts_with(DELAYED_PREFIX) {
        let error =
            "this rule would never match: a delayed message is checked as a publish to its topic";
        let hint = "name that topic, without `$delayed/SECONDS/`";
        return Err(Problem::usage(error).with_hint(hint));
    }
    let Some(object) = misnamed_object(topic, group) else {
        return Ok(());
    };
    let error = "this rule would never match: a rule names a stream or queue as a whole";
    let hint = format!(
        "use the topic `{object}` without a group, and a second rule for its messages' topics"
    );
    Err(Problem::usage(error).with_hint(hint))
}

/// The topic of the stream or queue that is named in a form to which no rule applies.
fn misnamed_object(topic: &str, group: Option<&str>) -> Option<String> {
    let group = topic.strip_prefix("$share/").or(group);
    if let Some(rest) = group.and_then(|group| group.strip_prefix("queue:")) {
        let name = rest.split('/').next()?;
        return Some(format!("{QUEUE_PREFIX}{name}"));
    }
    let object = object_topic(topic)?;
    match topic.strip_prefix(object)? {
        "" | "/#" => None,
        _ => Some(object.to_owned()),
    }
}

pub(super) fn parse_qos(level: u8) -> Result<QoS, Problem> {
    let qos = QOS_LEVELS.get(usize::from(level)).copied();
    qos.ok_or_else(|| Problem::usage(format!("QoS must be 0, 1 or 2, got {level}")))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn tenant_imports_few_and_small_regular_expressions() {
        let rule = |pattern| Rule {
            client: NameMatcher::regex(pattern).unwrap(),
            ..Rule::new(Permission::Allow, Action::All, RuleTopic::Any)
        };
        assert!(check_regexes(&[rule("^meter-[0-9a-f]{1,64}$")], 63).is_ok());
        assert!(check_regexes(&[rule("^meter")], 64).is_err());
        assert!(check_regexes(&[rule("a{1000}")], 0).is_err());
        assert!(check_regexes(&[], 100).is_ok());
    }

    #[test]
    fn rule_for_the_delayed_prefix_is_refused() {
        for (topic, is_valid) in [
            ("$delayed/#", false),
            ("$delayed/+/a", false),
            ("a/$delayed/#", true),
        ] {
            let rule = Rule::new(
                Permission::Deny,
                Action::Publish,
                RuleTopic::filter(topic).unwrap(),
            );
            assert_eq!(check_rule(&rule).is_ok(), is_valid, "{topic}");
        }
    }

    #[test]
    fn topic_with_the_prefix_eq_is_refused() {
        for (topic, is_valid) in [("eq a/#", false), ("eq a", false), ("eq/a b", true)] {
            let update = RuleUpdate {
                topic: Some(topic.to_owned()),
                ..RuleUpdate::default()
            };
            let rule = Rule::new(Permission::Deny, Action::All, RuleTopic::Any);
            assert_eq!(updated_rule(rule, &update).is_ok(), is_valid, "{topic}");
        }
    }

    #[test]
    fn topic_has_at_most_eight_placeholders() {
        for (rest, is_valid) in [("", true), ("${clientid}", false)] {
            let update = RuleUpdate {
                topic: Some("${username}/${clientid}/".repeat(4) + rest),
                ..RuleUpdate::default()
            };
            let rule = Rule::new(Permission::Allow, Action::All, RuleTopic::Any);
            assert_eq!(updated_rule(rule, &update).is_ok(), is_valid);
        }
    }
}
