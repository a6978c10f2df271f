//! Turns a password file and an ACL file into an access file.

use quorate_admin::api::Problem;
use quorate_auth::import::{ImportedSecret, ImportedUser, mosquitto_rules, mosquitto_users};
use quorate_model::access::{Action, NameMatcher, Permission, Rule, RuleTopic};

use super::Host;
use super::section::{Line, Rejection, error_at};
use super::settings::push_entry;

/// The users and rules of the cluster. `None` means that no listener has such a file.
#[derive(Default)]
pub(super) struct Access {
    pub(super) users: Option<Vec<ImportedUser>>,
    pub(super) rules: Option<Vec<Rule>>,
}

impl Access {
    /// Adopts both files of a listener, or neither. Files that differ are not merged, because each
    /// listener would then grant what only the other did.
    pub(super) fn adopt(
        &mut self,
        password_file: Option<&Line>,
        acl_file: Option<&Line>,
        host: &dyn Host,
    ) -> Result<(), Rejection> {
        let reason = "it differs from an earlier listener's file, and all listeners share one";
        let mut users = None;
        if let Some(line) = password_file {
            users = Some(read_users(line, host)?);
            if self.users.is_some() && self.users != users {
                return Err(line.unsupported(reason));
            }
        }
        if let Some(line) = acl_file {
            let rules = Some(read_rules(line, host)?);
            if self.rules.is_some() && self.rules != rules {
                return Err(line.unsupported(reason));
            }
            self.rules = rules;
        }
        if users.is_some() {
            self.users = users;
        }
        Ok(())
    }

    /// Returns `None` if no file is needed. `grants` are the rights that sources need.
    pub(super) fn into_toml(self, grants: Vec<Rule>) -> Option<String> {
        if self.users.is_none() && self.rules.is_none() {
            return None;
        }
        let mut text = String::new();
        for user in self.users.iter().flatten() {
            push_user(&mut text, user);
        }
        // Without an ACL file there must be no grants, because the first rule denies all else.
        if let Some(mut rules) = self.rules {
            if rules.is_empty() {
                rules.push(Rule::new(Permission::Deny, Action::All, RuleTopic::Any));
            }
            // The grants come first, because mosquitto exempts its bridges from the ACL file.
            for rule in grants.iter().chain(&rules) {
                push_rule(&mut text, rule);
            }
        }
        Some(text)
    }
}

fn read_users(line: &Line, host: &dyn Host) -> Result<Vec<ImportedUser>, Problem> {
    let users = mosquitto_users(&line.read(host)?);
    users.map_err(|error| error_at(&line.path(host), error.line, error.message))
}

fn read_rules(line: &Line, host: &dyn Host) -> Result<Vec<Rule>, Problem> {
    let rules = mosquitto_rules(&line.read(host)?);
    let rules = rules.map_err(|error| error_at(&line.path(host), error.line, error.message))?;
    for topic in rules.iter().filter_map(|rule| rule.topic.as_str()) {
        if topic.starts_with("eq ") {
            return Err(line.error("an access file cannot hold a topic that starts with `eq `"));
        }
    }
    Ok(rules)
}

fn push_user(text: &mut String, user: &ImportedUser) {
    text.push_str("\n[[user]]\n");
    push_entry(text, "name", user.name.as_str());
    match &user.secret {
        ImportedSecret::Hash(hash) => push_entry(text, "password_hash", hash.reveal()),
        ImportedSecret::Cleartext(password) => push_entry(text, "password", password.as_str()),
    }
}

/// Writes only the conditions that mosquitto's rules can have: those on names.
fn push_rule(text: &mut String, rule: &Rule) {
    let permission = match rule.permission {
        Permission::Allow => "allow",
        Permission::Deny => "deny",
    };
    let action = match rule.action {
        Action::Publish => "publish",
        Action::Subscribe => "subscribe",
        Action::All => "all",
    };
    text.push_str("\n[[rule]]\n");
    push_entry(text, "permission", permission);
    push_entry(text, "action", action);
    match rule.topic.as_str() {
        Some(filter) => push_entry(text, "topic", filter),
        None => push_entry(text, "any_topic", true),
    }
    for (key, matcher) in [("user", &rule.user), ("client", &rule.client)] {
        match matcher {
            NameMatcher::Any => {}
            NameMatcher::Absent => push_entry(text, "anonymous", true),
            NameMatcher::Exact(name) => push_entry(text, key, name.as_str()),
            NameMatcher::Regex(_) => push_entry(text, &format!("{key}_regex"), matcher.text()),
        }
    }
}
