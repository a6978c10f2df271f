//! The access file, which declares users and rules in TOML.
//!
//! The document is read by hand, because serde's errors quote the value that has the wrong type,
//! which may be a password.

use std::fmt::Display;

use quorate_model::access::{Action, Cidr, NameMatcher, Permission, QosSet, Rule, RuleTopic};
use toml::Spanned;
use toml::de::{DeTable, DeValue};

use super::budget::Budget;
use super::{
    ImportError, ImportedSecret, ImportedUser, UserList, qos_level, rule_topic, without_bom,
};

const USER_KEYS: &[&str] = &[
    "name",
    "password_hash",
    "password",
    "old_password_hash",
    "old_password",
    "superuser",
];
const RULE_KEYS: &[&str] = &[
    "permission",
    "action",
    "topic",
    "any_topic",
    "user",
    "user_regex",
    "anonymous",
    "client",
    "client_regex",
    "address",
    "qos",
    "retain",
    "group",
    "priority",
];

#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AccessFile {
    pub users: Vec<ImportedUser>,
    /// Those of `users` that also have an old password, with that as their secret.
    pub old_passwords: Vec<ImportedUser>,
    /// Each rule with its priority, in the order of the file.
    pub rules: Vec<(i32, Rule)>,
    /// Whether a user that the file lacks is removed even if messages wait for its sessions.
    pub discard_messages: bool,
}

/// A value, and what an error needs to locate it.
#[derive(Clone, Copy)]
struct Field<'a> {
    text: &'a str,
    key: &'a str,
    value: &'a Spanned<DeValue<'a>>,
}

/// Parses `[[user]]` and `[[rule]]` tables. A list of topics gives one rule for each.
pub fn access_file(text: &str) -> Result<AccessFile, ImportError> {
    let text = without_bom(text);
    // The `Display` form of the error would quote the line.
    let document = DeTable::parse(text).map_err(|error| {
        let offset = error.span().map_or(0, |span| span.start);
        ImportError::at(text, offset, error.message())
    })?;
    let value = Spanned::new(document.span(), DeValue::Table(document.into_inner()));
    let root = Field {
        text,
        key: "",
        value: &value,
    };
    root.check_keys(&["user", "rule", "discard_messages"])?;
    let discard_messages = root
        .get("discard_messages")
        .map(Field::boolean)
        .transpose()?;

    let mut list = UserList::default();
    let mut old_passwords = UserList::default();
    let mut rules = Vec::new();
    for table in root.get("user").into_iter().flat_map(Field::items) {
        add_user(table, &mut list, &mut old_passwords)?;
    }
    let mut budget = Budget::for_input(text);
    for table in root.get("rule").into_iter().flat_map(Field::items) {
        let (priority, template) = rule_template(table)?;
        if table.has_flag("any_topic")? {
            budget
                .charge(&template)
                .map_err(|error| table.error(error))?;
            rules.push((priority, template));
            continue;
        }
        for topic in table.require("topic")?.non_empty_items()? {
            let rule = Rule {
                topic: topic.parse(rule_topic)?,
                ..template.clone()
            };
            budget.charge(&rule).map_err(|error| topic.error(error))?;
            rules.push((priority, rule));
        }
    }
    Ok(AccessFile {
        users: list.users,
        old_passwords: old_passwords.users,
        rules,
        discard_messages: discard_messages.unwrap_or(false),
    })
}

fn add_user(
    table: Field<'_>,
    list: &mut UserList,
    old_passwords: &mut UserList,
) -> Result<(), ImportError> {
    table.check_keys(USER_KEYS)?;
    let name = table.require("name")?;
    let secret = match (table.get("password_hash"), table.get("password")) {
        (Some(hash), None) => hash.parse(ImportedSecret::hash)?,
        (None, Some(password)) => password.parse(cleartext)?,
        _ => return Err(table.error("set exactly one of `password_hash` and `password`")),
    };
    let is_superuser = table.get("superuser").map_or(Ok(false), Field::boolean)?;
    name.parse(|name| list.add(name, secret, is_superuser))?;
    table.check_exclusive(&["old_password_hash", "old_password"])?;
    let old = match (table.get("old_password_hash"), table.get("old_password")) {
        (Some(hash), _) => hash.parse(ImportedSecret::hash)?,
        (None, Some(password)) => password.parse(cleartext)?,
        (None, None) => return Ok(()),
    };
    name.parse(|name| old_passwords.add(name, old, is_superuser))
}

fn cleartext(text: &str) -> Result<ImportedSecret, String> {
    if text.starts_with("file://") {
        // Taken literally, this would be a guessable password.
        return Err("a password cannot be read from a file; use `password_hash`".to_owned());
    }
    ImportedSecret::cleartext(text)
}

/// Reads everything but the topics.
fn rule_template(table: Field<'_>) -> Result<(i32, Rule), ImportError> {
    table.check_keys(RULE_KEYS)?;
    table.check_exclusive(&["topic", "any_topic"])?;
    table.check_exclusive(&["user", "user_regex", "anonymous"])?;
    table.check_exclusive(&["client", "client_regex"])?;
    let permission = table.require("permission")?.parse(|text| match text {
        "allow" => Ok(Permission::Allow),
        "deny" => Ok(Permission::Deny),
        _ => Err("expected \"allow\" or \"deny\""),
    })?;
    let action = table.require("action")?.parse(|text| match text {
        "publish" => Ok(Action::Publish),
        "subscribe" => Ok(Action::Subscribe),
        "all" => Ok(Action::All),
        _ => Err("expected \"publish\", \"subscribe\" or \"all\""),
    })?;
    let mut rule = Rule::new(permission, action, RuleTopic::Any);
    if let Some(user) = table.get("user") {
        rule.user = user.parse(NameMatcher::exact)?;
    }
    if let Some(pattern) = table.get("user_regex") {
        rule.user = pattern.parse(NameMatcher::regex)?;
    }
    if table.has_flag("anonymous")? {
        rule.user = NameMatcher::Absent;
    }
    if let Some(client) = table.get("client") {
        rule.client = client.parse(NameMatcher::exact)?;
    }
    if let Some(pattern) = table.get("client_regex") {
        rule.client = pattern.parse(NameMatcher::regex)?;
    }
    if let Some(address) = table.get("address") {
        rule.address = Some(address.parse(str::parse::<Cidr>)?);
    }
    if let Some(qos) = table.get("qos") {
        let levels = qos.non_empty_items()?.map(|item| {
            let level = item.integer().and_then(qos_level);
            level.ok_or_else(|| item.error("expected 0, 1, 2 or a list of them"))
        });
        rule.qos = levels.collect::<Result<QosSet, _>>()?;
    }
    if let Some(retain) = table.get("retain") {
        if action == Action::Subscribe {
            return Err(retain.error("applies only to publishing; remove it"));
        }
        rule.retain = Some(retain.boolean()?);
    }
    if let Some(group) = table.get("group") {
        group.parse(|name| rule.set_group(name))?;
    }
    let Some(field) = table.get("priority") else {
        return Ok((0, rule));
    };
    match field.integer().map(i32::try_from) {
        Some(Ok(priority)) => Ok((priority, rule)),
        _ => Err(field.error("expected a 32-bit integer")),
    }
}

impl<'a> Field<'a> {
    /// Checks that the value is a table with no keys other than `known`.
    fn check_keys(self, known: &[&str]) -> Result<(), ImportError> {
        let table = self.value.get_ref().as_table();
        let table = table.ok_or_else(|| self.error(format!("expected `[[{}]]`", self.key)))?;
        for key in table.keys() {
            let name: &str = key.get_ref();
            if !known.contains(&name) {
                let message = format!("unknown key `{name}`; expected one of {}", known.join(", "));
                return Err(ImportError::at(self.text, key.span().start, message));
            }
        }
        Ok(())
    }

    fn check_exclusive(self, keys: &[&'a str]) -> Result<(), ImportError> {
        match keys.iter().filter_map(|&key| self.get(key)).nth(1) {
            Some(second) => Err(second.error(format!("set only one of {}", keys.join(", ")))),
            None => Ok(()),
        }
    }

    /// Rejects `false`, which a reader could take for the opposite condition.
    fn has_flag(self, key: &'a str) -> Result<bool, ImportError> {
        match self.get(key) {
            Some(field) if field.boolean()? => Ok(true),
            Some(field) => Err(field.error("can only be true; remove it")),
            None => Ok(false),
        }
    }

    fn get(self, key: &'a str) -> Option<Self> {
        let value = self.value.get_ref().as_table()?.get(key)?;
        Some(Self { key, value, ..self })
    }

    fn require(self, key: &'a str) -> Result<Self, ImportError> {
        self.get(key)
            .ok_or_else(|| self.error(format!("the key `{key}` is missing")))
    }

    /// The items of an array. Any other value counts as an array of one.
    fn items(self) -> impl ExactSizeIterator<Item = Self> {
        let values: &'a [Spanned<DeValue<'a>>] = match self.value.get_ref().as_array() {
            Some(array) => array,
            None => std::slice::from_ref(self.value),
        };
        values.iter().map(move |value| Self { value, ..self })
    }

    fn non_empty_items(self) -> Result<impl Iterator<Item = Self>, ImportError> {
        let items = self.items();
        match items.len() {
            0 => Err(self.error("the list must not be empty")),
            _ => Ok(items),
        }
    }

    /// Converts a string.
    fn parse<T, E: Display>(
        self,
        convert: impl FnOnce(&str) -> Result<T, E>,
    ) -> Result<T, ImportError> {
        let text = self.value.get_ref().as_str();
        let text = text.ok_or_else(|| self.error("expected a quoted string"))?;
        convert(text).map_err(|error| self.error(error))
    }

    fn boolean(self) -> Result<bool, ImportError> {
        let flag = self.value.get_ref().as_bool();
        flag.ok_or_else(|| self.error("expected true or false"))
    }

    fn integer(self) -> Option<i64> {
        let integer = self.value.get_ref().as_integer()?;
        i64::from_str_radix(integer.as_str(), integer.radix()).ok()
    }

    fn error(self, problem: impl Display) -> ImportError {
        let message = format!("`{}`: {problem}", self.key);
        ImportError::at(self.text, self.value.span().start, message)
    }
}
