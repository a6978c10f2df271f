//! Queries for the admin API: pages of rules, rules that cannot match, and the edits that an import
//! needs. Most of them visit every rule, so call them on a clone, outside any lock.

use std::collections::{BTreeMap, BinaryHeap, VecDeque};

use super::command::{AccessRejection, Edit};
use super::policy::{Policy, Scope};
use super::rule::{Action, NameMatcher, Permission, Rule, RuleId, StoredRule};
use super::topic::{Placeholders, Relation, RuleTopic};
use super::user::{ManagedBy, PasswordHash, User, UserName};
use crate::ids::TenantId;
use crate::limits::{MAX_RULES, MAX_RULES_PER_SCOPE, MAX_USERS};

/// Selects rules in evaluation order.
#[derive(Clone, Copy, Debug, Default)]
pub struct RuleQuery<'a> {
    pub tenant: TenantId,
    /// Only the rules that name exactly this user.
    pub user: Option<&'a str>,
    /// Only the rules that name exactly this client ID.
    pub client: Option<&'a str>,
    /// Only the rules that name this group.
    pub group: Option<&'a str>,
    /// The lowest [`StoredRule::order`] to return.
    pub from: Option<(i32, ManagedBy, RuleId)>,
    pub limit: usize,
}

impl Policy {
    /// Returns the selected rules, and how many there are without `from` and `limit`.
    pub fn find_rules(&self, query: RuleQuery<'_>) -> (Vec<&StoredRule>, usize) {
        let names = |matcher: &NameMatcher, name: Option<&str>| {
            name.is_none() || exact_name(matcher) == name
        };
        let mut lowest = BinaryHeap::new();
        let mut total = 0;
        for stored in self.rules_of(query.tenant) {
            let rule = &stored.rule;
            let is_selected = names(&rule.user, query.user)
                && names(&rule.client, query.client)
                && (query.group.is_none() || rule.group.as_deref() == query.group);
            if !is_selected {
                continue;
            }
            total += 1;
            let order = stored.order();
            if query.from.is_some_and(|from| order < from) {
                continue;
            }
            if lowest.len() < query.limit {
                lowest.push(order);
            } else if let Some(mut highest) = lowest.peek_mut()
                && order < *highest
            {
                *highest = order;
            }
        }
        let orders = lowest.into_sorted_vec().into_iter();
        let rules = orders.filter_map(|(_, _, id)| self.rule(id));
        (rules.collect(), total)
    }

    /// The priority that puts a new rule before all others, and before later ones of priority 0.
    /// `None` if a rule has the lowest possible priority.
    pub fn first_priority(&self, tenant: TenantId) -> Option<i32> {
        let priorities = self.rules_of(tenant).map(|stored| stored.priority);
        priorities.fold(0, i32::min).checked_sub(1)
    }

    /// If `rule` could never match once added through the API, returns an earlier rule that decides
    /// in its place. Misses a rule whose topics or clients are covered only by several together.
    pub fn shadowing_rule(&self, tenant: TenantId, rule: &Rule, priority: i32) -> Option<RuleId> {
        let (_, last) = RuleId::bounds(tenant);
        self.shadowing_rule_of(last, rule, priority)
    }

    /// Like [`Self::shadowing_rule`], if `rule` were to replace the rule `id`.
    pub fn shadowing_rule_of(&self, id: RuleId, rule: &Rule, priority: i32) -> Option<RuleId> {
        let user = exact_name(&rule.user);
        let client = exact_name(&rule.client);
        // No topic contains NUL, so a name that the rule leaves open equals only itself.
        let values = Placeholders {
            username: (rule.user != NameMatcher::Absent).then_some(user.unwrap_or("\0user")),
            client_id: client.unwrap_or("\0client"),
        };
        let scopes = [
            user.map(|user| Scope::User(user.into())),
            client.map(|client| Scope::Client(client.into())),
            Some(Scope::Everyone),
        ];
        let first_to_decide = |action: Action| {
            let lists = scopes.iter().flatten();
            let lists = lists.filter_map(|scope| self.rules_in(id.tenant(), scope.clone()));
            let earlier = lists.flat_map(|list| list.iter());
            let mut covering: Vec<&StoredRule> = earlier
                .filter(|other| other.id != id && other.order() < (priority, ManagedBy::Api, id))
                .filter(|other| other.rule.has_weaker_conditions(rule, action))
                .filter(|other| covers_topics(&other.rule, &rule.topic, values))
                .map(|other| &**other)
                .collect();
            covering.sort_by_key(|other| other.order());
            // A rule without a group can keep a client out of a group, but cannot let it in.
            if covering.first()?.rule.permission == Permission::Allow {
                covering.retain(|other| other.rule.group == rule.group);
            }
            covering.first().map(|other| other.id)
        };
        match rule.action {
            _ if rule.group.is_some() => first_to_decide(Action::Subscribe),
            Action::All => first_to_decide(Action::Subscribe).and(first_to_decide(Action::Publish)),
            action => first_to_decide(action),
        }
    }

    /// The numbers of users and of rules that do not come from the access file.
    pub fn api_counts(&self, tenant: TenantId) -> (usize, usize) {
        let users = self.users_of(tenant, "");
        let users = users.filter(|(_, user)| user.source == ManagedBy::Api);
        let rules = self
            .rules_of(tenant)
            .filter(|stored| stored.source == ManagedBy::Api);
        (users.count(), rules.count())
    }

    /// The edits that remove the rules that an import replaces: all but those of the access file,
    /// and those for a group. No import can name a group, which would be open without its rules.
    pub fn edits_to_remove_api_rules(&self, tenant: TenantId) -> Vec<Edit> {
        let rules = self
            .rules_of(tenant)
            .filter(|stored| stored.source == ManagedBy::Api && stored.rule.group.is_none());
        rules
            .map(|stored| Edit::RemoveRule { id: stored.id })
            .collect()
    }

    /// The edits after which the access file's part of the policy is `users` and `rules`, the
    /// latter with their priorities and in file order. Unchanged users are not touched, nor are the
    /// rules of each priority up to the first new one.
    pub fn edits_to_declare(
        &self,
        mut users: BTreeMap<UserName, User>,
        rules: Vec<(i32, Rule)>,
    ) -> Vec<Edit> {
        // Removals come first, to make room within the limits.
        let mut edits = Vec::new();
        for (name, user) in self.users_of(TenantId::DEFAULT, "") {
            match users.get(name) {
                Some(declared) if declared == user => _ = users.remove(name),
                None if user.source == ManagedBy::File => {
                    edits.push(Edit::RemoveUser { name: name.clone() });
                }
                _ => {}
            }
        }
        let mut missing = BTreeMap::<i32, VecDeque<Rule>>::new();
        for (priority, rule) in rules {
            missing.entry(priority).or_default().push_back(rule);
        }
        // A rule can only be added after the others of its priority, so a stored rule stays only if
        // it is the next one that the file declares.
        for stored in self
            .rules_of(TenantId::DEFAULT)
            .filter(|stored| stored.source == ManagedBy::File)
        {
            match missing.get_mut(&stored.priority) {
                Some(rules) if rules.front() == Some(&stored.rule) => _ = rules.pop_front(),
                _ => edits.push(Edit::RemoveRule { id: stored.id }),
            }
        }
        edits.extend(users.into_iter().map(|(name, user)| Edit::AddUser {
            name,
            password: user.password,
            is_superuser: user.is_superuser,
            replace: true,
        }));
        for (priority, rules) in missing {
            let rules = rules.into_iter();
            edits.extend(rules.map(|rule| Edit::AddRule { rule, priority }));
        }
        edits
    }

    /// Fails if staging the result of [`Self::edits_to_declare`] would exceed a limit on the number
    /// of users or rules.
    pub fn check_room_for(&self, edits: &[Edit]) -> Result<(), AccessRejection> {
        let mut users = self.user_count();
        let mut rules = self.rule_count();
        let mut scopes = BTreeMap::<Scope, usize>::new();
        let stored_beside = |rule: &Rule| self.rules_in_scope_of(TenantId::DEFAULT, rule).len();
        for edit in edits {
            match edit {
                Edit::RemoveUser { .. } => users -= 1,
                Edit::AddUser { name, .. } if self.user(name).is_none() => {
                    users += 1;
                    if users > MAX_USERS {
                        return Err(AccessRejection::TooManyUsers);
                    }
                }
                Edit::RemoveRule { id } => {
                    let stored = self.rule(*id).ok_or(AccessRejection::NoSuchRule(*id))?;
                    rules -= 1;
                    let scope = scopes.entry(Scope::of(&stored.rule));
                    *scope.or_insert_with(|| stored_beside(&stored.rule)) -= 1;
                }
                Edit::AddRule { rule, .. } => {
                    rules += 1;
                    if rules > MAX_RULES {
                        return Err(AccessRejection::TooManyRules);
                    }
                    let scope = scopes.entry(Scope::of(rule));
                    let in_scope = scope.or_insert_with(|| stored_beside(rule));
                    *in_scope += 1;
                    if *in_scope > MAX_RULES_PER_SCOPE {
                        return Err(AccessRejection::TooManyRulesInScope);
                    }
                }
                _ => {}
            }
        }
        Ok(())
    }

    /// The edits after which the access file's `users` have only the `declared` old passwords. They
    /// must follow those of [`Self::edits_to_declare`], because a new password ends the old one.
    pub fn edits_to_declare_old_passwords(
        &self,
        users: &BTreeMap<UserName, User>,
        declared: &BTreeMap<UserName, PasswordHash>,
    ) -> Vec<Edit> {
        let mut edits = Vec::new();
        for (name, user) in users {
            let hash = declared.get(name);
            let stored = self.old_password(name).map(|old| &old.hash);
            let is_replaced = self.user(name) != Some(user);
            if hash != stored || (hash.is_some() && is_replaced) {
                edits.push(Edit::SetOldPassword {
                    name: name.clone(),
                    hash: hash.cloned(),
                });
            }
        }
        edits
    }
}

fn exact_name(matcher: &NameMatcher) -> Option<&str> {
    match matcher {
        NameMatcher::Exact(name) => Some(name),
        NameMatcher::Any | NameMatcher::Absent | NameMatcher::Regex(_) => None,
    }
}

/// Whether `rule` applies to all of `topics` for a client with these placeholder values.
fn covers_topics(rule: &Rule, topics: &RuleTopic, values: Placeholders<'_>) -> bool {
    match (&rule.topic, topics) {
        (RuleTopic::Any, _) => true,
        (RuleTopic::Filter(template), RuleTopic::Filter(other)) => {
            let is_grant = rule.permission == Permission::Allow;
            let filter = other.expand(values, false);
            filter.is_some_and(|filter| {
                template.relation(&filter, values, is_grant) == Relation::Covers
            })
        }
        (ours, theirs) => ours == theirs,
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::access::PasswordHash;
    use crate::access::command::PolicyChange;
    use crate::retained::QoS;

    /// Parses `ACTION TOPIC [KEY=VALUE ...]` into a rule that allows.
    fn rule(text: &str) -> Rule {
        let mut words = text.split(' ');
        let action = match words.next().unwrap() {
            "publish" => Action::Publish,
            "subscribe" => Action::Subscribe,
            _ => Action::All,
        };
        let topic = RuleTopic::filter(words.next().unwrap()).unwrap();
        let mut rule = Rule::new(Permission::Allow, action, topic);
        for word in words {
            match word.split_once('=').unwrap() {
                ("user", name) => rule.user = NameMatcher::exact(name).unwrap(),
                ("users", pattern) => rule.user = NameMatcher::regex(pattern).unwrap(),
                ("client", name) => rule.client = NameMatcher::exact(name).unwrap(),
                ("address", range) => rule.address = Some(range.parse().unwrap()),
                ("qos", "0") => rule.qos = [QoS::AtMostOnce].into_iter().collect(),
                ("group", name) => rule.set_group(name).unwrap(),
                ("retain", flag) => rule.retain = Some(flag == "true"),
                _ => panic!("unknown condition {word}"),
            }
        }
        rule
    }

    /// The rules get IDs from 1.
    fn policy(rules: &[(i32, ManagedBy, &str)]) -> Policy {
        let mut policy = Policy::default();
        for (id, &(priority, source, text)) in (1..).zip(rules) {
            policy.apply(PolicyChange::RuleAdded(StoredRule {
                id: RuleId::new(id),
                priority,
                source,
                rule: rule(text),
            }));
        }
        policy
    }

    #[test]
    fn rules_are_paged_in_evaluation_order() {
        let policy = policy(&[
            (0, ManagedBy::File, "all a user=alice"),
            (5, ManagedBy::Api, "all b user=alice client=c1"),
            (0, ManagedBy::Api, "all c client=c1"),
            (-2, ManagedBy::Api, "all d"),
        ]);
        let find = |user, client, from, limit| {
            let (rules, total) = policy.find_rules(RuleQuery {
                tenant: TenantId::DEFAULT,
                user,
                client,
                group: None,
                from,
                limit,
            });
            let ids = rules.iter().map(|stored| stored.id.get());
            (ids.collect::<Vec<_>>(), total)
        };
        assert_eq!(find(None, None, None, 9), (vec![4, 3, 1, 2], 4));
        assert_eq!(find(None, None, None, 2), (vec![4, 3], 4));
        let removed = Some((0, ManagedBy::Api, RuleId::new(7)));
        assert_eq!(find(None, None, removed, 1), (vec![1], 4));
        assert_eq!(find(Some("alice"), None, None, 9), (vec![1, 2], 2));
        assert_eq!(find(None, Some("c1"), None, 9), (vec![3, 2], 2));
        assert_eq!(find(Some("alice"), Some("c1"), None, 9), (vec![2], 1));
        assert_eq!(policy.first_priority(TenantId::DEFAULT), Some(-3));
    }

    #[test]
    fn rule_is_shadowed_only_if_all_its_requests_are_decided() {
        for (earlier, later, is_shadowed) in [
            ("all a/#", "publish a/b user=u", true),
            ("all a/b", "all a/#", false),
            ("all #", "all $SYS/#", false),
            ("publish a", "all a", false),
            ("all a user=u", "all a", false),
            ("all a client=c", "all a user=u client=c", true),
            ("all a users=^u", "all a user=u1", true),
            ("all a users=.", "all a", false),
            ("all ${username}/#", "all u/a user=u", true),
            ("all ${username}/#", "all u/a", false),
            ("all ${username}/#", "all ${username}/a", true),
            ("all ${username}/#", "all ${clientid}/a", false),
            ("all a address=10.0.0.0/8", "all a address=10.1.2.3", true),
            ("all a address=10.0.0.0", "all a address=10.0.0.0/8", false),
            ("all a address=0.0.0.0/0", "all a", false),
            ("all a qos=0", "all a", false),
            ("all a", "all a qos=0 retain=true", true),
            ("all a retain=true", "publish a", false),
            ("all a retain=true", "subscribe a", true),
            ("all a", "subscribe a group=g", false),
            ("all a group=g", "subscribe a", false),
            ("all a group=h", "subscribe a group=g", false),
            ("subscribe a group=g", "all a group=g", true),
        ] {
            let policy = policy(&[(0, ManagedBy::Api, earlier)]);
            let found = policy.shadowing_rule(TenantId::DEFAULT, &rule(later), 0);
            assert_eq!(found.is_some(), is_shadowed, "{earlier}, then {later}");
            assert_eq!(
                policy.shadowing_rule(TenantId::DEFAULT, &rule(later), -1),
                None
            );
        }
        let declared = policy(&[(0, ManagedBy::File, "all #")]);
        assert_eq!(
            declared.shadowing_rule(TenantId::DEFAULT, &rule("all a"), 0),
            None
        );
        assert!(
            declared
                .shadowing_rule(TenantId::DEFAULT, &rule("all a"), 1)
                .is_some()
        );
    }

    #[test]
    fn declaring_touches_only_what_changed() {
        let mut policy = policy(&[
            (0, ManagedBy::File, "all a"),
            (0, ManagedBy::File, "all gone"),
            (0, ManagedBy::Api, "all api"),
            (0, ManagedBy::File, "all b"),
            (1, ManagedBy::File, "all c"),
            (1, ManagedBy::File, "all d"),
        ]);
        let name = |name: &str| UserName::new(name).unwrap();
        let user = |source| User {
            password: PasswordHash::new("hash"),
            is_superuser: false,
            source,
        };
        for (text, source) in [
            ("adopted", ManagedBy::Api),
            ("api", ManagedBy::Api),
            ("gone", ManagedBy::File),
            ("same", ManagedBy::File),
        ] {
            policy.apply(PolicyChange::UserSet(name(text), user(source)));
        }
        let users = ["adopted", "same"].map(|text| (name(text), user(ManagedBy::File)));
        let rules = [(1, "all d"), (0, "all a"), (0, "all b"), (1, "all c")];
        let rules = rules.map(|(priority, text)| (priority, rule(text)));
        let expected = [
            Edit::RemoveUser { name: name("gone") },
            Edit::RemoveRule { id: RuleId::new(2) },
            Edit::RemoveRule { id: RuleId::new(5) },
            Edit::AddUser {
                name: name("adopted"),
                password: PasswordHash::new("hash"),
                is_superuser: false,
                replace: true,
            },
            Edit::AddRule {
                rule: rule("all c"),
                priority: 1,
            },
        ];
        let edits = policy.edits_to_declare(users.into(), rules.into());
        assert_eq!(edits, expected);
    }

    #[test]
    fn declared_rules_share_their_scope_with_those_of_the_api() {
        let policy = policy(&[
            (0, ManagedBy::Api, "all api"),
            (0, ManagedBy::Api, "all api user=ann"),
            (0, ManagedBy::File, "all gone"),
        ]);
        let check = |count| {
            let rules = vec![(0, rule("all new")); count];
            policy.check_room_for(&policy.edits_to_declare(BTreeMap::new(), rules))
        };
        assert_eq!(check(MAX_RULES_PER_SCOPE - 1), Ok(()));
        let refusal = AccessRejection::TooManyRulesInScope;
        assert_eq!(check(MAX_RULES_PER_SCOPE), Err(refusal));
    }
}
