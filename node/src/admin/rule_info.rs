//! Converts ACL rules between the API's types and the cluster state's.

use quorate_admin::api::{self, NewRule, Problem, RuleInfo};
use quorate_model::access::{
    Action, Cidr, NameMatcher, Permission, QosSet, Rule, RuleError, RuleTopic, StoredRule,
};
use quorate_model::retained::QoS;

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
        id: stored.id.get(),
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

pub(super) fn parse_rule(request: &NewRule) -> Result<Rule, Problem> {
    let invalid =
        |field: &str, error: RuleError| Problem::usage(format!("invalid {field}: {error}"));
    let permission = match request.permission {
        api::Permission::Allow => Permission::Allow,
        api::Permission::Deny => Permission::Deny,
    };
    let action = match request.action {
        api::Action::Publish => Action::Publish,
        api::Action::Subscribe => Action::Subscribe,
        api::Action::All => Action::All,
    };
    let topic = RuleTopic::filter(&request.topic).map_err(|error| invalid("topic", error))?;
    let mut rule = Rule::new(permission, action, topic);
    rule.user = match (&request.user, request.anonymous) {
        (Some(_), true) => return Err(Problem::usage("`user` and `anonymous` exclude each other")),
        (Some(user), false) => NameMatcher::exact(user).map_err(|error| invalid("user", error))?,
        (None, true) => NameMatcher::Absent,
        (None, false) => NameMatcher::Any,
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
    if request.retain.is_some() && action == Action::Subscribe {
        let problem = Problem::usage("`retain` applies only to publishing");
        return Err(problem.with_hint("omit it, or use the action `publish`"));
    }
    rule.retain = request.retain;
    if let Some(group) = &request.group {
        rule.set_group(group)
            .map_err(|error| invalid("group", error))?;
    }
    Ok(rule)
}

pub(super) fn parse_qos(level: u8) -> Result<QoS, Problem> {
    let qos = QOS_LEVELS.get(usize::from(level)).copied();
    qos.ok_or_else(|| Problem::usage(format!("QoS must be 0, 1 or 2, got {level}")))
}
