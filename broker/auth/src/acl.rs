//! Parses the `acl` of a JWT or of the HTTP backend's response, in EMQX's two forms, and the rows
//! of its table of rules.
//!
//! Unknown fields are errors, because ignoring a condition would widen a rule.

use quorate_model::access::{Action, Permission, Rule, RuleTopic};
use quorate_model::retained::QoS;
use serde::Deserialize;
use serde_json::Value;

/// A client's rules are searched linearly for each of its messages.
pub(crate) const MAX_RULES: usize = 1_000;

/// An element of the list form.
#[derive(Deserialize)]
#[serde(deny_unknown_fields)]
struct Entry {
    permission: String,
    action: String,
    topic: String,
    qos: Option<Vec<u8>>,
    retain: Option<bool>,
}

/// The older form.
#[derive(Default, Deserialize)]
#[serde(default, deny_unknown_fields)]
struct TopicLists {
    #[serde(rename = "pub")]
    publish: Vec<String>,
    #[serde(rename = "sub")]
    subscribe: Vec<String>,
    all: Vec<String>,
}

/// A row of EMQX's table, as text. NULL is empty.
pub(crate) struct RuleRow<'a> {
    pub(crate) permission: &'a str,
    pub(crate) action: &'a str,
    pub(crate) topic: &'a str,
    pub(crate) qos: &'a str,
    pub(crate) retain: &'a str,
}

/// Returns `Ok(None)` if there is no `acl`.
pub(crate) fn parse(acl: Option<&Value>) -> Result<Option<Vec<Rule>>, &'static str> {
    let rules = match acl {
        None | Some(Value::Null) => return Ok(None),
        Some(Value::Array(entries)) => entries.iter().map(parse_entry).collect(),
        Some(lists) => parse_topic_lists(lists),
    };
    match rules {
        Some(rules) if rules.len() <= MAX_RULES => Ok(Some(rules)),
        Some(_) => Err("the acl has too many rules"),
        None => Err("the acl is malformed"),
    }
}

fn parse_entry(entry: &Value) -> Option<Rule> {
    let entry = Entry::deserialize(entry).ok()?;
    let permission = parse_permission(&entry.permission)?;
    let action = parse_action(&entry.action)?;
    let topic = parse_topic(permission, &entry.topic)?;
    let mut rule = Rule::new(permission, action, topic);
    if let Some(levels) = entry.qos {
        rule.qos = levels.into_iter().map(qos_level).collect::<Option<_>>()?;
    }
    rule.retain = entry.retain;
    Some(rule)
}

pub(crate) fn parse_row(row: &RuleRow<'_>) -> Result<Rule, &'static str> {
    let permission = parse_permission(row.permission);
    let permission = permission.ok_or("a rule's permission is not allow or deny")?;
    let action = parse_action(row.action);
    let action = action.ok_or("a rule's action is not publish, subscribe or all")?;
    let topic = parse_topic(permission, row.topic);
    let topic = topic.ok_or("a rule's topic is not a filter, or has an unknown placeholder")?;
    let mut rule = Rule::new(permission, action, topic);
    // A column that is an array comes in brackets.
    let levels = row.qos.trim_matches(['[', ']', ' ']);
    if !levels.is_empty() {
        let levels = levels.split(',');
        let levels = levels.map(|level| qos_level(level.trim().parse().ok()?));
        let levels = levels.collect::<Option<_>>();
        rule.qos = levels.ok_or("a rule's qos is not a list of 0, 1 and 2")?;
    }
    rule.retain = match row.retain.trim_end() {
        "" | "all" => None,
        "0" | "false" => Some(false),
        "1" | "true" => Some(true),
        _ => return Err("a rule's retain is not 0 or 1"),
    };
    Ok(rule)
}

fn parse_permission(text: &str) -> Option<Permission> {
    match text {
        "allow" => Some(Permission::Allow),
        "deny" => Some(Permission::Deny),
        _ => None,
    }
}

fn parse_action(text: &str) -> Option<Action> {
    match text {
        "publish" | "pub" => Some(Action::Publish),
        "subscribe" | "sub" => Some(Action::Subscribe),
        "all" => Some(Action::All),
        _ => None,
    }
}

fn qos_level(level: u8) -> Option<QoS> {
    let all = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
    all.get(usize::from(level)).copied()
}

fn parse_topic_lists(lists: &Value) -> Option<Vec<Rule>> {
    let lists = TopicLists::deserialize(lists).ok()?;
    let mut rules = Vec::new();
    for (action, topics) in [
        (Action::Publish, lists.publish),
        (Action::Subscribe, lists.subscribe),
        (Action::All, lists.all),
    ] {
        for topic in topics {
            let topic = parse_topic(Permission::Allow, &topic)?;
            rules.push(Rule::new(Permission::Allow, action, topic));
        }
    }
    // Unlike the list form, this one leaves nothing to the cluster's rules.
    rules.push(Rule::new(Permission::Deny, Action::All, RuleTopic::Any));
    Some(rules)
}

fn parse_topic(permission: Permission, text: &str) -> Option<RuleTopic> {
    // `#` does not match topics that start with `$`, which a later rule could then allow.
    if matches!((permission, text), (Permission::Deny, "#")) {
        return Some(RuleTopic::Any);
    }
    match text.strip_prefix("eq ") {
        Some(literal) => RuleTopic::literal(literal).ok(),
        None => RuleTopic::filter(text).ok(),
    }
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;

    fn allow(action: Action, filter: &str) -> Rule {
        let topic = RuleTopic::filter(filter).unwrap();
        Rule::new(Permission::Allow, action, topic)
    }

    #[test]
    fn list_form_keeps_order_and_conditions() {
        let acl = json!([
            {"permission": "deny", "action": "subscribe", "topic": "eq #"},
            {"permission": "allow", "action": "publish", "topic": "a/${clientid}", "qos": [1],
             "retain": false},
        ]);
        let literal = RuleTopic::literal("#").unwrap();
        let expected = vec![
            Rule::new(Permission::Deny, Action::Subscribe, literal),
            Rule {
                qos: [QoS::AtLeastOnce].into_iter().collect(),
                retain: Some(false),
                ..allow(Action::Publish, "a/${clientid}")
            },
        ];
        assert_eq!(parse(Some(&acl)), Ok(Some(expected)));
        assert_eq!(parse(Some(&json!([]))), Ok(Some(Vec::new())));
        assert_eq!(parse(None), Ok(None));
    }

    #[test]
    fn only_a_denial_of_all_topics_includes_the_reserved_ones() {
        let acl = json!([
            {"permission": "allow", "action": "publish", "topic": "#"},
            {"permission": "deny", "action": "all", "topic": "#"},
        ]);
        let expected = vec![
            allow(Action::Publish, "#"),
            Rule::new(Permission::Deny, Action::All, RuleTopic::Any),
        ];
        assert_eq!(parse(Some(&acl)), Ok(Some(expected)));
    }

    #[test]
    fn object_form_denies_everything_else() {
        let expected = vec![
            allow(Action::Publish, "a"),
            allow(Action::All, "b/#"),
            Rule::new(Permission::Deny, Action::All, RuleTopic::Any),
        ];
        let acl = json!({"pub": ["a"], "all": ["b/#"]});
        assert_eq!(parse(Some(&acl)), Ok(Some(expected)));
    }

    #[test]
    fn malformed_acl_is_an_error() {
        for acl in [
            json!("all"),
            json!({"publish": ["a"]}),
            json!({"pub": "a"}),
            json!({"pub": ["a/#/b"]}),
            json!({"pub": vec!["a"; MAX_RULES + 1]}),
            json!([{"permission": "allow", "action": "all"}]),
            json!([{"permission": "grant", "action": "all", "topic": "a"}]),
            json!([{"permission": "allow", "action": "all", "topic": "a", "qos": [3]}]),
            json!([{"permission": "allow", "action": "all", "topic": "a", "QoS": [1]}]),
        ] {
            assert!(parse(Some(&acl)).is_err(), "{acl}");
        }
    }
}
