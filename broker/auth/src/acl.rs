//! Parses the `acl` of a JWT or of the HTTP backend's response, in EMQX's two forms.
//!
//! Unknown fields are errors, because ignoring a condition would widen a rule.

use quorate_model::access::{Action, Permission, Rule, RuleTopic};
use quorate_model::retained::QoS;
use serde::Deserialize;
use serde_json::Value;

/// A client's rules are searched linearly for each of its messages.
const MAX_RULES: usize = 1_000;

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
    let permission = match entry.permission.as_str() {
        "allow" => Permission::Allow,
        "deny" => Permission::Deny,
        _ => return None,
    };
    let action = match entry.action.as_str() {
        "publish" | "pub" => Action::Publish,
        "subscribe" | "sub" => Action::Subscribe,
        "all" => Action::All,
        _ => return None,
    };
    let mut rule = Rule::new(permission, action, parse_topic(&entry.topic)?);
    if let Some(levels) = entry.qos {
        let all = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];
        let levels = levels
            .into_iter()
            .map(|qos| all.get(usize::from(qos)).copied());
        rule.qos = levels.collect::<Option<_>>()?;
    }
    rule.retain = entry.retain;
    Some(rule)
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
            rules.push(Rule::new(Permission::Allow, action, parse_topic(&topic)?));
        }
    }
    // Unlike the list form, this one leaves nothing to the cluster's rules.
    rules.push(Rule::new(Permission::Deny, Action::All, RuleTopic::Any));
    Some(rules)
}

fn parse_topic(text: &str) -> Option<RuleTopic> {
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
