//! Imports EMQX's `acl.conf`. In both EMQX and Quorate the first matching rule decides, so rules
//! keep their order. A list of topics or an `'or'` becomes one rule per alternative.

use quorate_model::access::{Action, Cidr, NameMatcher, Permission, QosSet, Rule, RuleTopic};

use super::budget::Budget;
use super::erlang::{Parser, Term};
use super::{ImportError, qos_level, rule_topic, to_message, without_bom};

const EXPECTED_RULE: &str =
    "expected `{allow | deny, Who, Action, Topics}`, `{allow, all}` or `{deny, all}`";
const EXPECTED_WHO: &str = "unsupported condition; expected `all` or a tuple that starts with \
    `username`, `clientid`, `ipaddr`, `ipaddrs`, `'and'` or `'or'`";
const EXPECTED_OPTION: &str = "expected `{qos, 0 | 1 | 2}`, `{qos, [...]}` or one \
    `{retain, true | false | all}` after the action";
const SECURITY_PROFILE: &str = "`security_profile` has no equivalent; if the rule applied to your \
    EMQX nodes, replace the condition with `all`, and otherwise delete the rule";
const REPEATED_CONDITION: &str =
    "an `'and'` can have only one condition each on the user name, the client ID and the address";

/// Translates `acl.conf`. Except for syntax errors, an error reports the first line of its rule.
pub fn emqx_rules(text: &str) -> Result<Vec<Rule>, ImportError> {
    let text = without_bom(text);
    let mut parser = Parser::new(text);
    let mut budget = Budget::for_input(text);
    let mut rules = Vec::new();
    while let Some((start, term)) = parser.next_term()? {
        let translated = translate(&term, &mut budget);
        rules.extend(translated.map_err(|message| ImportError::at(text, start, message))?);
    }
    Ok(rules)
}

fn translate(term: &Term, budget: &mut Budget) -> Result<Vec<Rule>, String> {
    let Term::Tuple(items) = term else {
        return Err(EXPECTED_RULE.into());
    };
    let permission = match items.first().and_then(Term::as_atom) {
        Some("allow") => Permission::Allow,
        Some("deny") => Permission::Deny,
        _ => return Err(EXPECTED_RULE.into()),
    };
    let mut rule = Rule::new(permission, Action::All, RuleTopic::Any);
    let (who, action, topics) = match items.as_slice() {
        [_, who] => return restrict(vec![rule], who, budget),
        [_, who, action, topics] => (who, action, topics),
        _ => return Err(EXPECTED_RULE.into()),
    };
    set_action(&mut rule, action)?;
    let mut rules = Vec::new();
    for term in topics.items() {
        rules.push(Rule {
            topic: topic(term, permission)?,
            ..rule.clone()
        });
    }
    restrict(rules, who, budget)
}

fn set_action(rule: &mut Rule, term: &Term) -> Result<(), &'static str> {
    let (name, options) = match term.as_tagged() {
        Some((name, options)) => (Some(name), options.items()),
        None => (term.as_atom(), &[][..]),
    };
    rule.action = match name {
        Some("publish") => Action::Publish,
        Some("subscribe") => Action::Subscribe,
        Some("all") => Action::All,
        _ => return Err("the action must be `publish`, `subscribe` or `all` (formerly `pubsub`)"),
    };
    let mut levels = Vec::new();
    let mut has_retain = false;
    for option in options {
        match option.as_tagged() {
            Some(("qos", value)) if !value.items().is_empty() => {
                for item in value.items() {
                    let Term::Integer(level) = item else {
                        return Err(EXPECTED_OPTION);
                    };
                    levels.push(qos_level(*level).ok_or(EXPECTED_OPTION)?);
                }
            }
            Some(("retain", value)) if !has_retain => {
                has_retain = true;
                rule.retain = match value.as_atom() {
                    Some("true") => Some(true),
                    Some("false") => Some(false),
                    Some("all") => None,
                    _ => return Err(EXPECTED_OPTION),
                };
            }
            _ => return Err(EXPECTED_OPTION),
        }
    }
    if !levels.is_empty() {
        rule.qos = QosSet::from_iter(levels);
    }
    Ok(())
}

fn topic(term: &Term, permission: Permission) -> Result<RuleTopic, String> {
    match (term, term.as_tagged()) {
        (Term::Atom(name), _) if name == "all" => Ok(RuleTopic::Any),
        // `#` does not match topics that start with `$`. Widen a denial of `#` to all topics, or a
        // later `{allow, all}` would allow those.
        (Term::Text(text), _) if text == "#" && permission == Permission::Deny => {
            Ok(RuleTopic::Any)
        }
        // Taken literally, the placeholders of EMQX 4 would make a denial ineffective.
        (Term::Text(text), _) if text.split('/').any(|level| matches!(level, "%u" | "%c")) => {
            Err("replace `%u` with `${username}`, and `%c` with `${clientid}`".into())
        }
        (Term::Text(text), _) => rule_topic(text).map_err(to_message),
        (_, Some(("eq", Term::Text(text)))) => RuleTopic::literal(text).map_err(to_message),
        _ => Err("a topic must be a quoted filter or `{eq, \"FILTER\"}`".into()),
    }
}

/// Limits `rules` to the clients that match `who`.
fn restrict(mut rules: Vec<Rule>, who: &Term, budget: &mut Budget) -> Result<Vec<Rule>, String> {
    match who.as_tagged() {
        None if who.as_atom() == Some("all") => {}
        Some(("and", Term::List(conditions))) => {
            for condition in conditions {
                rules = restrict(rules, condition, budget)?;
            }
        }
        Some(("or", Term::List(conditions))) => {
            return alternatives(&rules, conditions, budget, restrict);
        }
        Some(("ipaddrs", Term::List(ranges))) => {
            return alternatives(&rules, ranges, budget, restrict_address);
        }
        Some(("ipaddr", range)) => return restrict_address(rules, range, budget),
        Some((field @ ("username" | "user" | "clientid" | "client"), name)) => {
            let matcher = name_matcher(name)?;
            for rule in &mut rules {
                let slot = match field {
                    "username" | "user" => &mut rule.user,
                    _ => &mut rule.client,
                };
                if *slot != NameMatcher::Any {
                    return Err(REPEATED_CONDITION.into());
                }
                *slot = matcher.clone();
                budget.charge(rule)?;
            }
        }
        Some(("security_profile", _)) => return Err(SECURITY_PROFILE.into()),
        _ => return Err(EXPECTED_WHO.into()),
    }
    Ok(rules)
}

/// Restricts a copy of `rules` by each of `conditions`.
fn alternatives(
    rules: &[Rule],
    conditions: &[Term],
    budget: &mut Budget,
    apply: impl Fn(Vec<Rule>, &Term, &mut Budget) -> Result<Vec<Rule>, String>,
) -> Result<Vec<Rule>, String> {
    let mut expanded = Vec::new();
    for condition in conditions {
        rules.iter().try_for_each(|rule| budget.charge(rule))?;
        expanded.extend(apply(rules.to_vec(), condition, budget)?);
    }
    Ok(expanded)
}

fn restrict_address(
    mut rules: Vec<Rule>,
    range: &Term,
    budget: &mut Budget,
) -> Result<Vec<Rule>, String> {
    let Term::Text(range) = range else {
        return Err("an address must be a quoted string such as \"10.0.0.0/8\"".into());
    };
    let range = range.parse::<Cidr>().map_err(to_message)?;
    for rule in &mut rules {
        if rule.address.replace(range).is_some() {
            return Err(REPEATED_CONDITION.into());
        }
        budget.charge(rule)?;
    }
    Ok(rules)
}

fn name_matcher(term: &Term) -> Result<NameMatcher, String> {
    match (term, term.as_tagged()) {
        (Term::Text(name), _) => NameMatcher::exact(name).map_err(to_message),
        (_, Some(("re", Term::Text(pattern)))) => {
            NameMatcher::imported_regex(pattern).map_err(to_message)
        }
        _ => Err("a name must be a quoted string or `{re, \"PATTERN\"}`".into()),
    }
}
