//! Tests of rule evaluation.

use crate::ids::{Revision, TenantId};
use proptest::prelude::*;
use proptest::sample::select;

use super::command::PolicyChange;
use super::{
    Action, Cidr, Client, Coverage, Grant, HoldReason, ManagedBy, Method, NameMatcher,
    PasswordHash, Permission, Policy, Principal, QosSet, Reason, Rule, RuleError, RuleId,
    RuleTopic, StoredRule, User, UserName,
};
use crate::limits::MAX_RULE_TEXT_BYTES;
use crate::retained::QoS;
use crate::samples::{filter, topic};

const EVERY_QOS: [QoS; 3] = [QoS::AtMostOnce, QoS::AtLeastOnce, QoS::ExactlyOnce];

fn allow(text: &str) -> Rule {
    let topic = RuleTopic::filter(text).unwrap();
    Rule::new(Permission::Allow, Action::All, topic)
}

fn deny(text: &str) -> Rule {
    Rule {
        permission: Permission::Deny,
        ..allow(text)
    }
}

fn allow_any() -> Rule {
    Rule::new(Permission::Allow, Action::All, RuleTopic::Any)
}

fn exact(name: &str) -> NameMatcher {
    NameMatcher::exact(name).unwrap()
}

/// Numbers the rules from 1.
fn ordered_policy(rules: impl IntoIterator<Item = (i32, ManagedBy, Rule)>) -> Policy {
    let mut policy = Policy::default();
    for (id, (priority, source, rule)) in (1..).zip(rules) {
        policy.apply(PolicyChange::RuleAdded(StoredRule {
            id: RuleId::new(id),
            priority,
            source,
            rule,
        }));
    }
    policy
}

fn policy_of(rules: impl IntoIterator<Item = Rule>) -> Policy {
    ordered_policy(rules.into_iter().map(|rule| (0, ManagedBy::Api, rule)))
}

/// Stores a user, and returns the principal that its password gives.
fn add_user(policy: &mut Policy, name: &str, hash: &str, is_superuser: bool) -> Principal {
    let name = UserName::new(name).unwrap();
    let password = PasswordHash::new(hash);
    let user = User {
        password: password.clone(),
        is_superuser,
        source: ManagedBy::Api,
    };
    policy.apply(PolicyChange::UserSet(name.clone(), user));
    let method = Method::Password(password);
    Principal { name, method }
}

fn certified(name: &str) -> Principal {
    Principal {
        name: UserName::new(name).unwrap(),
        method: Method::Certificate,
    }
}

fn with_token(rules: Option<Vec<Rule>>) -> Principal {
    let grant = Grant {
        rules,
        ..Grant::default()
    };
    Principal {
        method: Method::Jwt(Box::new(grant)),
        ..certified("ann")
    }
}

fn client<'a>(principal: Option<&'a Principal>, id: &'a str) -> Client<'a> {
    Client {
        principal,
        id,
        address: [10, 0, 0, 1].into(),
    }
}

fn anonymous() -> Client<'static> {
    client(None, "c")
}

fn may_publish(policy: &Policy, client: Client<'_>, topic: &str) -> bool {
    let permissions = policy.permissions(client);
    let decision = permissions.publish(client, topic, QoS::AtMostOnce, false);
    decision.is_allowed()
}

fn may_receive(policy: &Policy, client: Client<'_>, topic: &str) -> bool {
    let decision = policy
        .permissions(client)
        .receive(client, topic, None, QoS::AtMostOnce);
    decision.coverage == Coverage::All
}

fn subscribe(policy: &Policy, client: Client<'_>, text: &str) -> Coverage {
    let permissions = policy.permissions(client);
    let decision = permissions.subscribe(client, &filter(text), QoS::AtMostOnce);
    decision.coverage
}

#[test]
fn default_becomes_deny_with_the_first_rule_and_stays_so() {
    assert!(may_publish(&Policy::default(), anonymous(), "t"));
    let mut policy = policy_of([allow("a")]);
    assert!(may_publish(&policy, anonymous(), "a"));
    assert!(!may_publish(&policy, anonymous(), "t"));
    policy.apply(PolicyChange::RuleRemoved(RuleId::new(1)));
    assert!(!may_publish(&policy, anonymous(), "a"));
}

#[test]
fn placeholders_stand_for_the_principal_and_the_client_id() {
    let policy = policy_of([allow("u/${username}/#"), allow("c/x-${clientid}")]);
    let ann = certified("ann");
    for (topic, expected) in [
        ("u/ann/t", true),
        ("u/bob/t", false),
        ("u/${username}/t", false),
        ("c/x-phone", true),
        ("c/x-ann", false),
    ] {
        let is_allowed = may_publish(&policy, client(Some(&ann), "phone"), topic);
        assert_eq!(is_allowed, expected, "{topic}");
    }
    // An anonymous client has no name, not an empty one.
    assert!(!may_publish(&policy, anonymous(), "u//t"));
    let escaped = policy_of([allow("${$}{clientid}")]);
    assert!(may_publish(&escaped, anonymous(), "${clientid}"));
    assert!(!may_publish(&escaped, anonymous(), "c"));
}

#[test]
fn placeholder_values_never_widen_a_grant() {
    for template in ["${username}/#", "${clientid}/#", "d/${username}/#"] {
        let policy = policy_of([allow(template)]);
        for value in ["+", "#", "+/+", "bob/t", "/", "bob/#"] {
            let principal = certified(value);
            let client = client(Some(&principal), value);
            for topic in ["bob", "bob/t", "d/bob", "d/bob/t", "//t"] {
                assert!(!may_publish(&policy, client, topic), "{value} {topic}");
                assert!(!may_receive(&policy, client, topic), "{value} {topic}");
            }
            assert_eq!(subscribe(&policy, client, "#"), Coverage::None);
        }
    }
    let policy = policy_of([allow("${clientid}/#")]);
    let coverage = subscribe(&policy, client(None, "$SYS"), "$SYS/#");
    assert_eq!(coverage, Coverage::None);
    // A value is not expanded again.
    let policy = policy_of([allow("d/${clientid}")]);
    let ann = certified("ann");
    let sly = client(Some(&ann), "${username}");
    assert!(!may_publish(&policy, sly, "d/ann"));
}

#[test]
fn placeholder_values_never_evade_a_denial() {
    let policy = policy_of([deny("${clientid}/config"), allow_any()]);
    for (id, topic) in [
        ("a", "a/config"),
        ("a/b", "a/b/config"),
        ("$a", "$a/config"),
    ] {
        assert!(!may_publish(&policy, client(None, id), topic), "{id}");
        assert!(!may_receive(&policy, client(None, id), topic), "{id}");
        assert!(may_publish(&policy, client(None, id), "other"), "{id}");
    }
}

#[test]
fn invalid_rules_are_rejected() {
    let unknown = |name: &str| Err(RuleError::UnknownPlaceholder(name.to_owned()));
    assert_eq!(RuleTopic::filter("a/${user}"), unknown("user"));
    assert_eq!(RuleTopic::filter("a/${username"), unknown(""));
    let shared = RuleTopic::filter("$share/g/t");
    assert_eq!(shared, Err(RuleError::SharedFilter));
    for text in ["", "a/#/b", "a+", "a\0"] {
        let result = RuleTopic::filter(text);
        assert!(matches!(result, Err(RuleError::Filter(_))), "{text:?}");
    }
    let long = "x".repeat(MAX_RULE_TEXT_BYTES + 1);
    assert_eq!(RuleTopic::filter(&long), Err(RuleError::TooLong));
    assert_eq!(NameMatcher::exact(&long), Err(RuleError::TooLong));
    assert_eq!(NameMatcher::exact(""), Err(RuleError::EmptyName));
    assert!(NameMatcher::imported_regex(&"(a)".repeat(16)).is_ok());
    assert!(NameMatcher::imported_regex(&"(a)".repeat(17)).is_err());
    assert!(NameMatcher::regex(&"(a)".repeat(17)).is_ok());
    for pattern in ["(", "(a{1000}){1000}"] {
        let result = NameMatcher::regex(pattern);
        assert!(matches!(result, Err(RuleError::Regex(_))), "{pattern}");
    }
}

#[test]
fn rules_of_all_scopes_are_ordered_by_priority_source_and_id() {
    let for_user = |name| Rule {
        user: exact(name),
        ..allow("t")
    };
    let for_client = |id| Rule {
        client: exact(id),
        ..deny("t")
    };
    let mut policy = ordered_policy([
        (1, ManagedBy::Api, for_user("ann")),
        (0, ManagedBy::File, for_client("c")),
        (0, ManagedBy::Api, allow("t")),
        (0, ManagedBy::Api, for_user("ann")),
        (-1, ManagedBy::File, deny("t")),
        (-2, ManagedBy::Api, for_user("bob")),
        (-2, ManagedBy::Api, for_client("d")),
    ]);
    let ann = certified("ann");
    let ann = client(Some(&ann), "c");
    for id in [5, 3, 4, 2, 1].map(RuleId::new) {
        let decision = policy
            .permissions(ann)
            .receive(ann, "t", None, QoS::AtMostOnce);
        assert_eq!(decision.reason, Reason::Rule(id));
        policy.apply(PolicyChange::RuleRemoved(id));
        policy.validate();
    }
    let decision = policy
        .permissions(ann)
        .receive(ann, "t", None, QoS::AtMostOnce);
    assert_eq!(decision.reason, Reason::Default);
}

#[test]
fn name_conditions_select_clients() {
    let ann = certified("ann");
    let joanna = certified("joanna");
    for (user, expected) in [
        (NameMatcher::Any, [true, true, true]),
        (NameMatcher::Absent, [true, false, false]),
        (exact("ann"), [false, true, false]),
        (NameMatcher::regex("ann").unwrap(), [false, true, true]),
        (NameMatcher::regex("^ann$").unwrap(), [false, true, false]),
        (NameMatcher::regex(".*").unwrap(), [false, true, true]),
    ] {
        let policy = policy_of([Rule { user, ..allow("t") }]);
        // The client ID is not a user name.
        let clients = [None, Some(&ann), Some(&joanna)].map(|user| client(user, "ann"));
        let allowed = clients.map(|client| may_publish(&policy, client, "t"));
        assert_eq!(allowed, expected);
    }
}

#[test]
fn address_condition_selects_a_range() {
    for (range, canonical, inside, outside) in [
        ("10.1.2.3/8", "10.0.0.0/8", "10.255.0.1", "11.0.0.1"),
        ("10.0.0.1", "10.0.0.1/32", "10.0.0.1", "10.0.0.2"),
        ("0.0.0.0/0", "0.0.0.0/0", "8.8.8.8", "::1"),
        ("fe80::1/10", "fe80::/10", "fe80::9", "fd00::1"),
        ("::ffff:10.0.0.0/104", "10.0.0.0/8", "10.0.0.9", "11.0.0.1"),
    ] {
        let cidr: Cidr = range.parse().unwrap();
        assert_eq!(cidr.to_string(), canonical);
        let address = Some(cidr);
        let policy = policy_of([Rule {
            address,
            ..allow("t")
        }]);
        let allowed = [inside, outside].map(|address| {
            let mut client = anonymous();
            client.address = address.parse().unwrap();
            may_publish(&policy, client, "t")
        });
        assert_eq!(allowed, [true, false], "{range}");
    }
    for text in ["", "10.0.0.0/33", "10.0.0", "localhost"] {
        assert!(text.parse::<Cidr>().is_err(), "{text}");
    }
}

#[test]
fn login_fingerprint_changes_only_with_what_decides_deliveries() {
    let policy = policy_of([Rule {
        address: Some("10.0.0.0/8".parse().unwrap()),
        client: exact("mobile"),
        ..allow("t")
    }]);
    let fingerprint_at = |id, address: [u8; 4]| {
        let mut client = client(None, id);
        client.address = address.into();
        policy.login_fingerprint(client)
    };
    let inside = fingerprint_at("mobile", [10, 0, 0, 1]);
    assert_eq!(fingerprint_at("mobile", [10, 0, 0, 2]), inside);
    assert_ne!(fingerprint_at("mobile", [11, 0, 0, 1]), inside);
    assert_eq!(fingerprint_at("other", [10, 0, 0, 1]), 0);

    let fingerprint_with = |rules| policy.login_fingerprint(client(Some(&with_token(rules)), "c"));
    let publish = Rule {
        action: Action::Publish,
        ..allow("b")
    };
    let narrow = fingerprint_with(Some(vec![allow("a")]));
    assert_eq!(fingerprint_with(Some(vec![allow("a"), publish])), narrow);
    assert_ne!(fingerprint_with(Some(vec![allow("a"), allow("b")])), narrow);
    assert_ne!(fingerprint_with(Some(Vec::new())), fingerprint_with(None));
}

#[test]
fn action_qos_and_retain_conditions_select_requests() {
    let policy = policy_of([
        Rule {
            action: Action::Publish,
            qos: QosSet::from_iter([QoS::AtLeastOnce]),
            retain: Some(false),
            ..allow("in")
        },
        Rule {
            action: Action::Subscribe,
            qos: QosSet::from_iter([QoS::AtLeastOnce]),
            retain: Some(true),
            ..allow("out")
        },
    ]);
    let client = anonymous();
    let permissions = policy.permissions(anonymous());
    for qos in EVERY_QOS {
        let publish = |topic, retain| permissions.publish(client, topic, qos, retain).is_allowed();
        let subscribe = |text| {
            permissions
                .subscribe(client, &filter(text), qos)
                .is_allowed()
        };
        let expected = qos == QoS::AtLeastOnce;
        assert_eq!([publish("in", false), subscribe("out")], [expected; 2]);
        assert!(!publish("in", true) && !publish("out", true) && !subscribe("in"));
        // A wildcard subscription with another QoS does not get round the condition.
        let receive = |topic| permissions.receive(client, topic, None, qos).is_allowed();
        assert_eq!([receive("out"), receive("in")], [expected, false]);
    }
}

#[test]
fn shared_subscription_needs_all_of_its_topics() {
    let policy = policy_of([deny("a/secret"), allow("a/#")]);
    for (text, expected) in [
        ("a/b/#", Coverage::All),
        ("a/+", Coverage::Some),
        ("#", Coverage::Some),
        ("a/secret", Coverage::None),
        ("b/#", Coverage::None),
        ("$share/g/a/b/#", Coverage::All),
        ("$share/g/a/+", Coverage::None),
    ] {
        assert_eq!(subscribe(&policy, anonymous(), text), expected, "{text}");
    }
}

fn literal(permission: Permission, text: &str) -> Rule {
    Rule::new(permission, Action::All, RuleTopic::literal(text).unwrap())
}

#[test]
fn literal_rule_concerns_only_that_filter() {
    let policy = policy_of([literal(Permission::Deny, "#"), allow_any()]);
    assert_eq!(subscribe(&policy, anonymous(), "#"), Coverage::None);
    assert_eq!(
        subscribe(&policy, anonymous(), "$share/g/#"),
        Coverage::None
    );
    assert_eq!(subscribe(&policy, anonymous(), "a/#"), Coverage::All);
    assert!(may_publish(&policy, anonymous(), "a") && may_receive(&policy, anonymous(), "a"));

    let policy = policy_of([literal(Permission::Allow, "a/+")]);
    assert_eq!(subscribe(&policy, anonymous(), "a/+"), Coverage::All);
    assert_eq!(subscribe(&policy, anonymous(), "a/b"), Coverage::None);
    assert!(!may_publish(&policy, anonymous(), "a/b") && may_receive(&policy, anonymous(), "a/b"));

    let policy = policy_of([literal(Permission::Allow, "a/${clientid}")]);
    assert!(may_publish(&policy, anonymous(), "a/${clientid}"));
    assert!(!may_publish(&policy, anonymous(), "a/c"));
}

#[test]
fn literal_grant_of_a_denied_filter_gives_no_messages() {
    let denial = literal(Permission::Deny, "a/#");
    let grant = literal(Permission::Allow, "a/#");
    let policy = policy_of([denial.clone(), grant.clone(), allow("a/public")]);
    assert_eq!(subscribe(&policy, anonymous(), "a/+"), Coverage::Some);
    assert!(may_receive(&policy, anonymous(), "a/public"));
    assert!(!may_receive(&policy, anonymous(), "a/secret"));
    let permissions = policy.permissions(anonymous());
    let ruling = permissions.ruling(anonymous(), "a/public", QoS::AtMostOnce);
    assert_eq!(ruling.filter.as_deref(), Some("a/public"));

    let principal = with_token(Some(vec![denial.clone()]));
    let policy = policy_of([grant.clone()]);
    assert!(!may_receive(
        &policy,
        client(Some(&principal), "c"),
        "a/secret"
    ));

    let for_another_qos = Rule {
        qos: [QoS::ExactlyOnce].into_iter().collect(),
        ..denial.clone()
    };
    for rules in [
        [grant.clone(), denial.clone()],
        [literal(Permission::Deny, "#"), grant.clone()],
        [for_another_qos, grant.clone()],
        [for_group("g", "ann", denial), grant],
    ] {
        assert!(may_receive(&policy_of(rules), anonymous(), "a/secret"));
    }
}

#[test]
fn literal_denial_revokes_only_what_a_literal_grant_gave() {
    let before = Revision::new(1);
    let qos = QoS::AtLeastOnce;
    for (granted, is_revoked) in [("a/#", true), ("b/#", false)] {
        let denial = literal(Permission::Deny, "a/#");
        let mut policy = policy_of([denial.clone(), literal(Permission::Allow, granted)]);
        policy
            .revocations
            .record(TenantId::DEFAULT, Revision::new(2), denial);
        assert_eq!(
            policy.is_revoked_after(before, anonymous(), "a/b", qos),
            is_revoked
        );
        assert_eq!(
            policy.is_still_revoked(before, anonymous(), &filter("a/+"), qos),
            is_revoked
        );
        assert!(!policy.is_revoked_after(before, anonymous(), "c", qos));
    }
}

fn for_group(group: &str, user: &str, mut rule: Rule) -> Rule {
    rule.set_group(group).unwrap();
    rule.user = exact(user);
    rule
}

#[test]
fn protected_group_admits_only_those_that_a_rule_naming_it_allows() {
    let mut policy = policy_of([allow_any(), for_group("g", "backend", allow("t/#"))]);
    let root = add_user(&mut policy, "root", "hash", true);
    let backend = certified("backend");
    let granted = with_token(Some(vec![allow_any()]));
    let stranger = certified("eve");
    for (principal, is_member) in [
        (Some(&backend), true),
        (Some(&root), true),
        (Some(&granted), false),
        (Some(&stranger), false),
        (None, false),
    ] {
        let client = client(principal, "c");
        let permissions = policy.permissions(client);
        let qos = QoS::AtMostOnce;
        let joins = permissions.subscribe(client, &filter("$share/g/t/+"), qos);
        let receives = permissions.receive(client, "t/a", Some("g"), qos);
        assert_eq!(joins.is_allowed(), is_member, "{principal:?}");
        assert_eq!(receives.is_allowed(), is_member, "{principal:?}");
        assert_eq!(joins.reason == Reason::ProtectedGroup, !is_member);
        assert_eq!(subscribe(&policy, client, "$share/h/t/+"), Coverage::All);
    }
    let backend = client(Some(&backend), "c");
    assert_eq!(subscribe(&policy, backend, "$share/g/#"), Coverage::None);

    // The rule is not among the stranger's own, yet it changes the stranger's permissions.
    let stranger = client(Some(&stranger), "c");
    let before = policy.permissions(stranger);
    policy.apply(PolicyChange::RuleRemoved(RuleId::new(2)));
    assert!(!before.is_same_as(&policy.permissions(stranger)));
    assert_eq!(subscribe(&policy, stranger, "$share/g/t/+"), Coverage::All);
}

#[test]
fn group_rule_grants_nothing_outside_its_group_and_yields_to_an_earlier_denial() {
    let policy = policy_of([deny("t/secret"), for_group("g", "ann", allow("t/#"))]);
    let ann = certified("ann");
    let ann = client(Some(&ann), "c");
    assert_eq!(subscribe(&policy, ann, "$share/g/t/a"), Coverage::All);
    for denied in ["$share/g/t/+", "$share/h/t/a", "t/a"] {
        assert_eq!(subscribe(&policy, ann, denied), Coverage::None, "{denied}");
    }
    assert!(!may_publish(&policy, ann, "t/a") && !may_receive(&policy, ann, "t/a"));
}

#[test]
fn group_must_be_a_share_name_on_a_rule_that_covers_subscribing() {
    for name in ["a/b", "$share/g", "+", "#", "${username}", "a\0", "a\n"] {
        assert_eq!(allow("t").set_group(name), Err(RuleError::GroupName));
    }
    assert_eq!(allow("t").set_group(""), Err(RuleError::EmptyName));
    let mut publish = Rule::new(Permission::Allow, Action::Publish, RuleTopic::Any);
    assert_eq!(publish.set_group("g"), Err(RuleError::GroupOfPublish));
}

#[test]
fn sys_topics_are_reserved_whatever_the_rules() {
    let mut policy = policy_of([allow("$SYS/#"), allow_any()]);
    let root = add_user(&mut policy, "root", "hash", true);
    for policy in [Policy::default(), policy] {
        for client in [anonymous(), client(Some(&root), "c")] {
            for (topic, expected) in [
                ("$SYS", false),
                ("$SYS/broker/uptime", false),
                ("$SYS/broker/connection/other/state", false),
                ("$SYS/broker/connection/c/state/x", false),
                ("$SYS/broker/connection/c/state", true),
                ("$SYSTEM", true),
                ("$sparkplug/certificates/a", false),
                ("$sparkplug/other", true),
            ] {
                assert_eq!(may_publish(&policy, client, topic), expected, "{topic}");
            }
        }
    }
    let policy = policy_of([allow("#")]);
    assert_eq!(subscribe(&policy, anonymous(), "$SYS/#"), Coverage::None);
    let own_state = "$SYS/broker/connection/c/state";
    assert!(!may_publish(&policy, anonymous(), own_state));
}

#[test]
fn stored_superuser_flag_and_validity_depend_on_the_password() {
    let mut policy = policy_of([deny("#")]);
    let root = add_user(&mut policy, "root", "one", true);
    let namesake = certified("root");
    assert!(may_publish(&policy, client(Some(&root), "c"), "t"));
    assert!(!may_publish(&policy, client(Some(&namesake), "c"), "t"));
    let renewed = add_user(&mut policy, "root", "two", true);
    assert!(!policy.accepts(&root) && policy.accepts(&renewed));
    policy.apply(PolicyChange::UserRemoved(root.name));
    assert!(!policy.accepts(&renewed) && policy.accepts(&namesake));
}

#[test]
fn token_rules_come_first_and_make_the_default_deny() {
    let policy = policy_of([deny("a"), allow("b"), allow("c")]);
    let bearer = with_token(Some(vec![allow("a"), deny("b")]));
    let bearer = client(Some(&bearer), "c");
    let allowed = ["a", "b", "c", "d"].map(|topic| may_publish(&policy, bearer, topic));
    assert_eq!(allowed, [true, false, true, false]);
    for (rules, expected) in [(None, true), (Some(Vec::new()), false)] {
        let bearer = with_token(rules);
        let is_allowed = may_publish(&Policy::default(), client(Some(&bearer), "c"), "t");
        assert_eq!(is_allowed, expected);
    }
}

#[test]
fn will_is_checked_against_the_policy_when_it_is_due() {
    let mut policy = policy_of([allow("wills/${username}/${clientid}")]);
    let ann = add_user(&mut policy, "ann", "hash", false);
    let will = ("wills/ann/c", QoS::AtMostOnce, false);
    let author = client(Some(&ann), "c").will_author(will);
    assert!(policy.allows_will(&author, "c", will));
    let mut without_rule = policy.clone();
    let mut without_user = policy;
    without_rule.apply(PolicyChange::RuleRemoved(RuleId::new(1)));
    assert!(!without_rule.allows_will(&author, "c", will));
    without_user.apply(PolicyChange::UserRemoved(ann.name));
    assert!(!without_user.allows_will(&author, "c", will));
    // The rules of a token are not stored, so their decision is final.
    let bearer = with_token(Some(vec![allow("wills/#")]));
    let author = client(Some(&bearer), "c").will_author(will);
    assert!(without_rule.allows_will(&author, "c", will));
}

#[test]
fn only_a_new_deny_rule_holds_back_a_delayed_message_that_a_token_allowed() {
    let bearer = with_token(Some(vec![allow("#")]));
    let bearer = client(Some(&bearer), "c");
    let request = ("t", QoS::AtLeastOnce, false);
    let author = bearer.will_author(request);
    for (before, after, is_held) in [
        (vec![], vec![allow("other")], false),
        (vec![], vec![deny("t")], true),
        (vec![deny("#")], vec![allow("other"), deny("#")], false),
        (vec![deny("#")], vec![deny("t"), deny("#")], true),
    ] {
        let stamp = policy_of(before).stamp(bearer, request);
        let reason = policy_of(after).hold_reason(&author, "c", Some(stamp), request);
        assert_eq!(reason, is_held.then_some(HoldReason::Denied));
    }
}

#[test]
fn stored_user_does_not_get_the_rights_of_a_source() {
    assert!(UserName::for_user("source:plant").is_err());
    let mut policy = Policy::default();
    let impostor = add_user(&mut policy, "source:plant", "hash", true);
    assert!(!policy.accepts(&impostor));
    let request = ("t", QoS::AtLeastOnce, false);
    let author = client(Some(&impostor), "c").will_author(request);
    assert!(!policy.allows_will(&author, "c", request));
    assert!(policy.hold_reason(&author, "c", None, request).is_some());
}

/// A filter of up to three levels, of which the last may be `#`.
fn pattern() -> impl Strategy<Value = String> {
    let levels = prop::collection::vec(select(vec!["a", "b", "$a", "+", "+"]), 0..3);
    (levels, select(vec!["a", "b", "+", "#", "#"])).prop_map(|(mut levels, last)| {
        levels.push(last);
        levels.join("/")
    })
}

/// Enough topics to tell any two patterns apart: they have one more level and one more name.
fn all_topics() -> Vec<String> {
    let names = ["a", "b", "$a", "c"];
    let mut topics = Vec::from(names.map(String::from));
    let mut start = 0;
    for _ in 0..3 {
        let parents = topics[start..].iter();
        let children = parents.flat_map(|parent| names.map(|name| format!("{parent}/{name}")));
        let children: Vec<String> = children.collect();
        start = topics.len();
        topics.extend(children);
    }
    topics
}

/// A rule without placeholders, or conditions on QoS and RETAIN.
fn plain_rule() -> impl Strategy<Value = Rule> {
    let names = || {
        select(vec![
            NameMatcher::Any,
            NameMatcher::Any,
            exact("x"),
            exact("y"),
        ])
    };
    let permission = select(vec![Permission::Allow, Permission::Deny]);
    let action = select(vec![Action::All, Action::Publish, Action::Subscribe]);
    let fields = (permission, action, pattern(), names(), names());
    fields.prop_map(|(permission, action, pattern, user, client)| Rule {
        user,
        client,
        ..Rule::new(permission, action, RuleTopic::filter(&pattern).unwrap())
    })
}

fn conditional_rule() -> impl Strategy<Value = Rule> {
    let levels = prop::collection::vec(select(EVERY_QOS.to_vec()), 1..9);
    (plain_rule(), levels, any::<bool>()).prop_map(|(mut rule, levels, is_literal)| {
        rule.qos = levels.into_iter().collect();
        if is_literal {
            rule.topic = RuleTopic::literal(rule.topic.as_str().unwrap()).unwrap();
        }
        rule
    })
}

/// The reference: the first rule of `sorted` that matches for the user and client ID `x`.
fn scan<'a>(sorted: &[&'a StoredRule], action: Action, name: &str) -> Option<&'a StoredRule> {
    let selects = |matcher: &NameMatcher| matcher.text() != "y";
    sorted.iter().copied().find(|stored| {
        let rule = &stored.rule;
        [action, Action::All].contains(&rule.action)
            && selects(&rule.user)
            && selects(&rule.client)
            && filter(rule.topic.as_str().unwrap()).matches(&topic(name))
    })
}

proptest! {
    #[test]
    fn indexed_evaluation_equals_a_scan_of_all_rules(
        rules in prop::collection::vec(
            (-1..2_i32, select(vec![ManagedBy::Api, ManagedBy::File]), plain_rule()),
            1..12,
        ),
    ) {
        let policy = ordered_policy(rules);
        let principal = certified("x");
        let client = client(Some(&principal), "x");
        let permissions = policy.permissions(client);
        let mut sorted: Vec<&StoredRule> = policy.rules_of(TenantId::DEFAULT).collect();
        sorted.sort_by_key(|stored| (stored.priority, stored.source, stored.id));
        for name in all_topics() {
            for (action, decision) in [
                (Action::Publish, permissions.publish(client, &name, QoS::AtMostOnce, false)),
                (Action::Subscribe, permissions.receive(client, &name, None, QoS::AtMostOnce)),
            ] {
                let expected = match scan(&sorted, action, &name) {
                    Some(stored) if stored.rule.permission == Permission::Allow => {
                        (Coverage::All, Reason::Rule(stored.id))
                    }
                    Some(stored) => (Coverage::None, Reason::Rule(stored.id)),
                    None => (Coverage::None, Reason::Default),
                };
                prop_assert_eq!((decision.coverage, decision.reason), expected, "{}", name);
            }
        }
    }

    /// `Some` is always safe, because each delivery is then checked. `All` and `None` must be true.
    #[test]
    fn coverage_of_a_filter_agrees_with_its_topics(
        rules in prop::collection::vec(prop_oneof![plain_rule(), conditional_rule()], 1..8),
        text in pattern(),
        qos in select(EVERY_QOS.to_vec()),
    ) {
        let policy = policy_of(rules);
        let principal = certified("x");
        let client = client(Some(&principal), "x");
        let permissions = policy.permissions(client);
        let request = filter(&text);
        let mut topics = all_topics();
        topics.retain(|name| request.matches(&topic(name)));
        let is_allowed = |name: &&String| permissions.receive(client, name, None, qos).is_allowed();
        let allowed = topics.iter().filter(is_allowed).count();
        match permissions.receive(client, &text, None, qos).coverage {
            Coverage::All => prop_assert_eq!(allowed, topics.len()),
            Coverage::None => prop_assert_eq!(allowed, 0),
            Coverage::Some => prop_assert!(request.is_wildcard()),
        }
        // A member that was denied a message would hand it back to its group for ever.
        let shared = filter(&format!("$share/g/{text}"));
        if permissions.subscribe(client, &shared, qos).is_allowed() {
            prop_assert_eq!(allowed, topics.len());
        }
    }

    #[test]
    fn filter_is_granted_exactly_if_it_overlaps_the_rule(grant in pattern(), text in pattern()) {
        let granted = filter(&grant);
        let request = filter(&text);
        let mut topics = all_topics().into_iter().map(|name| topic(&name));
        let overlaps = topics.any(|name| granted.matches(&name) && request.matches(&name));
        let coverage = subscribe(&policy_of([allow(&grant)]), anonymous(), &text);
        prop_assert_eq!(coverage != Coverage::None, overlaps);
    }
}
