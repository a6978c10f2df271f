//! mosquitto's `password_file` and `acl_file`.

use quorate_model::access::{Action, NameMatcher, Permission, Rule, RuleTopic};

use super::{ImportError, ImportedSecret, ImportedUser, UserList, to_message, without_bom};

/// Parses lines of `NAME:HASH`.
pub fn mosquitto_users(text: &str) -> Result<Vec<ImportedUser>, ImportError> {
    let mut list = UserList::default();
    for_each_line(text, |line| {
        let (name, hash) = line.split_once(':').ok_or("expected `NAME:HASH`")?;
        let hash = hash.trim_ascii();
        if !hash.starts_with('$') {
            let advice = "hash the file with `mosquitto_passwd -U FILE` first";
            return Err(format!("the password is not hashed; {advice}"));
        }
        list.add(name.trim_ascii(), ImportedSecret::hash(hash)?, false)
    })?;
    Ok(list.users)
}

/// Translates an ACL file into rules whose first match is mosquitto's decision.
///
/// mosquitto denies what no line allows, even if the file is empty. The caller must therefore make
/// denial the default, whether or not there are rules.
pub fn mosquitto_rules(text: &str) -> Result<Vec<Rule>, ImportError> {
    let mut rules = Vec::new();
    let mut patterns = Patterns::default();
    let mut user = NameMatcher::Absent;
    for_each_line(text, |line| {
        // mosquitto separates words with spaces only.
        let (keyword, rest) = line.split_once(' ').unwrap_or((line, ""));
        let rest = rest.trim_ascii();
        match keyword {
            "user" => user = NameMatcher::exact(rest).map_err(to_message)?,
            "topic" => {
                let rule = parse_rule(rest, escape)?;
                rules.extend(rule.map(|rule| Rule {
                    user: user.clone(),
                    ..rule
                }));
            }
            "pattern" => patterns.add(rest)?,
            _ => return Err("expected `user`, `topic` or `pattern`, then a space".to_owned()),
        }
        Ok(())
    })?;
    // Within each kind of line, a denial wins wherever it stands. Any `topic` line beats a pattern.
    let is_grant = |rule: &Rule| rule.permission == Permission::Allow;
    for rules in [rules.as_mut_slice(), patterns.rules.as_mut_slice()] {
        rules.sort_by_key(is_grant);
    }
    rules.extend(patterns.user_guard);
    rules.extend(patterns.client_guard);
    rules.extend(patterns.rules);
    Ok(rules)
}

/// The rules for the `pattern` lines.
///
/// mosquitto applies no pattern to a client with `+` or `#` in its user name or its ID. Here, such
/// a name only disables the grants that contain its placeholder. If there are others, a *guard*
/// rule denies these clients before the patterns are checked.
#[derive(Default)]
struct Patterns {
    user_guard: Option<Rule>,
    client_guard: Option<Rule>,
    rules: Vec<Rule>,
}

impl Patterns {
    fn add(&mut self, text: &str) -> Result<(), String> {
        let to_template = |filter: &str| {
            let template = escape(filter).replace("%u", "${username}");
            template.replace("%c", "${clientid}")
        };
        let Some(rule) = parse_rule(text, to_template)? else {
            return Ok(());
        };
        let guard = Rule::new(Permission::Deny, Action::All, RuleTopic::Any);
        let has_wildcard = || NameMatcher::regex("[+#]").map_err(to_message);
        let is_grant = rule.permission == Permission::Allow;
        if is_grant && !text.contains("%u") && self.user_guard.is_none() {
            self.user_guard = Some(Rule {
                user: has_wildcard()?,
                ..guard.clone()
            });
        }
        if is_grant && !text.contains("%c") && self.client_guard.is_none() {
            self.client_guard = Some(Rule {
                client: has_wildcard()?,
                ..guard
            });
        }
        self.rules.push(rule);
        Ok(())
    }
}

/// Parses `[ACCESS] FILTER`. Returns `None` for a `$share` filter, which has no effect: mosquitto
/// checks the topics of messages, not subscriptions.
fn parse_rule(text: &str, to_template: fn(&str) -> String) -> Result<Option<Rule>, String> {
    let (access, filter) = text.split_once(' ').unwrap_or(("readwrite", text));
    let (permission, action) = match access {
        "read" => (Permission::Allow, Action::Subscribe),
        "write" => (Permission::Allow, Action::Publish),
        "readwrite" => (Permission::Allow, Action::All),
        "deny" => (Permission::Deny, Action::All),
        _ => {
            let advice = "a filter that contains spaces needs one of them before it";
            return Err(format!(
                "expected `read`, `write`, `readwrite` or `deny`; {advice}"
            ));
        }
    };
    let filter = filter.trim_ascii();
    if filter.split('/').next() == Some("$share") {
        return Ok(None);
    }
    let topic = RuleTopic::filter(&to_template(filter)).map_err(to_message)?;
    Ok(Some(Rule::new(permission, action, topic)))
}

/// Keeps a literal `${` from starting a placeholder.
fn escape(filter: &str) -> String {
    filter.replace("${", "${$}{")
}

/// Calls `parse` with each trimmed line that is neither blank nor a comment.
fn for_each_line(
    text: &str,
    mut parse: impl FnMut(&str) -> Result<(), String>,
) -> Result<(), ImportError> {
    for (index, line) in without_bom(text).lines().map(str::trim_ascii).enumerate() {
        if !line.is_empty() && !line.starts_with('#') {
            parse(line).map_err(|message| ImportError {
                line: index + 1,
                message,
            })?;
        }
    }
    Ok(())
}
