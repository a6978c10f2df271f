//! ACL rules: `/api/v1/acl`. They are read from this node's view, and changed through Raft.

use std::net::{IpAddr, Ipv4Addr};

use axum::Json;
use axum::extract::State;
use axum::http::StatusCode;
use quorate_admin::api::{
    AclCheck, AclCheckResult, AclDecision, AclReason, CheckedAction, Code, ImportFormat, NewRule,
    Permission, Problem, RuleCreated, RuleFilter, RuleImport, RuleInfo, RulePage, RuleRemoved,
    RuleUpdate, RuleUpdated, RulesImported, TenantParam,
};
use quorate_admin::{JsonBody, PageRequest, PathParam, QueryParams};
use quorate_auth::import::{emqx_rules, mosquitto_rules};
use quorate_model::access::command::{AccessRejection, Edit};
use quorate_model::access::{
    Client, Coverage, Decision, ManagedBy, Method, Policy, Principal, Reason, Rule, RuleError,
    RuleId, RuleQuery, StoredRule,
};
use quorate_model::ids::{TenantId, Timestamp};
use quorate_model::object::{Catalog, ObjectFilter, ObjectKind, stored_filter};
use quorate_model::retained::QoS;
use quorate_model::state::reply::{Rejection, Reply};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;
use utoipa_axum::routes;

use super::access::{apply, blocking, confirm, current_policy, local_policy, qualify_text};
use super::caller::Caller;
use super::import::{Draft, check_size, invalid_file};
use super::local_node::{HandlerState, Router};
use super::messaging::publish::delivered_topic;
use super::objects::held_back::{self, Authors};
use super::problems::from_rejection;
use super::rule_info::{
    check_placeholders, check_regexes, check_rule, parse_qos, parse_rule, rule_info, updated_rule,
};
use super::scope::Scope;
use super::users::{check_not_login, parse_name};

/// Stands in for an omitted client ID. No real one contains NUL, and no topic does.
const UNNAMED_CLIENT: &str = "\0";
/// How many rules of an import are compared with the existing ones. Each can meet 30,000 of them.
const MAX_SHADOW_CHECKS: usize = 100;

pub(super) fn router() -> Router {
    Router::new()
        .routes(routes!(list_rules, add_rule))
        .routes(routes!(update_rule, remove_rule))
        .routes(routes!(import_rules))
        .routes(routes!(check_acl))
}

/// List ACL rules in the order in which they are checked.
#[utoipa::path(
    get,
    path = "/api/v1/acl",
    tag = "access",
    params(RuleFilter, PageRequest, TenantParam),
    responses((status = OK, body = RulePage), Problem)
)]
async fn list_rules(
    State(node): HandlerState,
    scope: Scope,
    QueryParams(filter): QueryParams<RuleFilter>,
    page: PageRequest,
) -> Result<Json<RulePage>, Problem> {
    let policy = local_policy(&node)?;
    let page = blocking(move || rule_page(&policy, scope.tenant, &filter, &page));
    page.await.map(Json)
}

fn rule_page(
    policy: &Policy,
    tenant: TenantId,
    filter: &RuleFilter,
    page: &PageRequest,
) -> Result<RulePage, Problem> {
    let invalid = || Problem::usage("invalid `from`").with_hint("use the previous page's `next`");
    let from = page.from.as_deref();
    let from = from.map(|text| parse_cursor(tenant, text).ok_or_else(invalid));
    let (rules, total) = policy.find_rules(RuleQuery {
        tenant,
        user: filter.user.as_deref(),
        client: filter.client.as_deref(),
        group: filter.group.as_deref(),
        from: from.transpose()?,
        limit: page.limit as usize + 1,
    });
    let mut rules: Vec<RuleInfo> = rules.into_iter().map(rule_info).collect();
    let next = page.truncate(&mut rules, cursor);
    Ok(RulePage {
        rules,
        total: total as u64,
        next,
        no_match: if policy.settings_of(tenant).denies_by_default {
            Permission::Deny
        } else {
            Permission::Allow
        },
    })
}

/// The whole sort key, so that the next page can be found even if this rule has been removed.
fn cursor(rule: &RuleInfo) -> String {
    format!("{}:{}:{}", rule.id, rule.priority, rule.source.as_str())
}

fn parse_cursor(tenant: TenantId, text: &str) -> Option<(i32, ManagedBy, RuleId)> {
    let (id, rest) = text.split_once(':')?;
    let (priority, source) = match rest.split_once(':')? {
        (priority, "api") => (priority, ManagedBy::Api),
        (priority, "file") => (priority, ManagedBy::File),
        _ => return None,
    };
    let id = RuleId::in_tenant(tenant, id.parse().ok()?)?;
    Some((priority.parse().ok()?, source, id))
}

/// Add an ACL rule. From the first rule on, a request that no rule matches is denied.
#[utoipa::path(
    post,
    path = "/api/v1/acl",
    tag = "access",
    params(TenantParam),
    request_body = NewRule,
    responses((status = CREATED, body = RuleCreated), Problem)
)]
async fn add_rule(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    JsonBody(request): JsonBody<NewRule>,
) -> Result<(StatusCode, Json<RuleCreated>), Problem> {
    let tenant = scope.tenant;
    let NewRule {
        first, priority, ..
    } = request;
    if let Some(user) = &request.user {
        check_not_login(&node, scope.tenant, user)?;
    }
    let rule = parse_rule(request)?;
    let policy = current_policy(&node).await?;
    let first_rule = !policy.settings_of(tenant).denies_by_default;
    let group = rule.group.as_deref();
    let protects_group = group.is_some_and(|group| !policy.is_group_protected(tenant, group));
    let before = policy.clone();
    let (new, shadowed_by) = blocking(move || {
        let priority = choose_priority(first, priority, &policy, tenant)?;
        let shadowing = policy.shadowing_rule(tenant, &rule, priority);
        let new = StoredRule {
            id: RuleId::default(),
            priority,
            source: ManagedBy::Api,
            rule,
        };
        Ok((new, shadowing.and_then(|id| policy.rule(id)).map(rule_info)))
    })
    .await?;
    let added = rule_info(&new);
    let may_hold_back = first_rule || added.permission == Permission::Deny;
    let target = format!("{added} (priority {})", new.priority);
    let StoredRule { rule, priority, .. } = new;
    let edit = Edit::add_rule(tenant, rule, priority);
    let (reply, unconfirmed) = apply(&node, &caller, "acl.add", target, edit).await?;
    let Reply::RuleAdded { id } = reply else {
        let error = format!("unexpected reply: {reply:?}");
        return Err(Problem::new(Code::Internal, error));
    };
    let mut held_back = None;
    if may_hold_back {
        held_back = held_back::since(&node, &before, Authors::All(tenant)).await?;
    }
    let created = RuleCreated {
        id: id.number(),
        priority,
        first_rule,
        protects_group,
        shadowed_by,
        unconfirmed,
        held_back,
    };
    Ok((StatusCode::CREATED, Json(created)))
}

fn choose_priority(
    is_first: bool,
    priority: i32,
    policy: &Policy,
    tenant: TenantId,
) -> Result<i32, Problem> {
    match (is_first, priority) {
        (false, priority) => Ok(priority),
        (true, 0) => policy.first_priority(tenant).ok_or_else(|| {
            Problem::new(Code::Conflict, "a rule has the lowest possible priority")
                .with_hint("give that rule a higher priority with `quorate acl update`")
        }),
        (true, _) => Err(Problem::usage("`first` and `priority` exclude each other")),
    }
}

/// A number that is too large must not reach into another tenant's IDs.
fn rule_id(tenant: TenantId, number: u64) -> Result<RuleId, Problem> {
    RuleId::in_tenant(tenant, number).ok_or_else(|| {
        Problem::new(Code::NotFound, format!("there is no rule {number}"))
            .with_hint("list the rules: quorate acl list")
    })
}

/// Change an ACL rule in one step. It keeps its ID.
#[utoipa::path(
    patch,
    path = "/api/v1/acl/{id}",
    tag = "access",
    params(("id" = u64, Path, description = "Rule ID"), TenantParam),
    request_body = RuleUpdate,
    responses((status = OK, body = RuleUpdated), Problem)
)]
async fn update_rule(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    PathParam(number): PathParam<u64>,
    JsonBody(request): JsonBody<RuleUpdate>,
) -> Result<Json<RuleUpdated>, Problem> {
    if request == RuleUpdate::default() {
        let problem = Problem::usage("there is nothing to change");
        return Err(problem.with_hint("give the parts of the rule that are to change"));
    }
    if let Some(user) = &request.user {
        check_not_login(&node, scope.tenant, user)?;
    }
    let tenant = scope.tenant;
    let id = rule_id(tenant, number)?;
    let policy = current_policy(&node).await?;
    let missing = || from_rejection(&Rejection::Access(AccessRejection::NoSuchRule(id)));
    let old = policy.rule(id).ok_or_else(missing)?.clone();
    let mut new = StoredRule {
        rule: updated_rule(old.rule.clone(), &request)?,
        ..old
    };
    let group = new.rule.group.as_deref();
    let protects_group = group.is_some_and(|group| !policy.is_group_protected(tenant, group));
    let before = policy.clone();
    let (new, shadowed_by) = blocking(move || {
        if request.first || request.priority.is_some() {
            let priority = request.priority.unwrap_or(0);
            new.priority = choose_priority(request.first, priority, &policy, tenant)?;
        }
        let shadowing = policy.shadowing_rule_of(id, &new.rule, new.priority);
        Ok((new, shadowing.and_then(|id| policy.rule(id)).map(rule_info)))
    })
    .await?;
    let rule = rule_info(&new);
    let target = format!(
        "{number}: {rule} (priority {}), was {}",
        new.priority,
        rule_info(&old)
    );
    let edit = Edit::UpdateRule {
        expected: Box::new(old),
        rule: Box::new(new.rule),
        priority: new.priority,
    };
    let (_, unconfirmed) = apply(&node, &caller, "acl.update", target, edit).await?;
    Ok(Json(RuleUpdated {
        id: id.number(),
        rule,
        protects_group,
        opened_group: opened_group(&before, &local_policy(&node)?, tenant, id),
        shadowed_by,
        unconfirmed,
        held_back: held_back::since(&node, &before, Authors::All(tenant)).await?,
    }))
}

/// Remove an ACL rule. Existing subscriptions stop receiving what it allowed.
#[utoipa::path(
    delete,
    path = "/api/v1/acl/{id}",
    tag = "access",
    params(("id" = u64, Path, description = "Rule ID"), TenantParam),
    responses((status = OK, body = RuleRemoved), Problem)
)]
async fn remove_rule(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    PathParam(number): PathParam<u64>,
) -> Result<Json<RuleRemoved>, Problem> {
    let tenant = scope.tenant;
    let id = rule_id(tenant, number)?;
    let before = current_policy(&node).await?;
    // Once the rule is gone, its ID alone would tell a reader of the audit log nothing.
    let target = match before.rule(id) {
        Some(stored) => format!("{number}: {}", rule_info(stored)),
        None => number.to_string(),
    };
    let edit = Edit::RemoveRule { id };
    let (_, unconfirmed) = apply(&node, &caller, "acl.remove", target, edit).await?;
    let held_back = held_back::since(&node, &before, Authors::All(tenant)).await?;
    Ok(Json(RuleRemoved {
        opened_group: opened_group(&before, &local_policy(&node)?, tenant, id),
        unconfirmed,
        held_back,
    }))
}

/// The group that the rule `id` named `before` a change, if no rule names it `after` that.
fn opened_group(before: &Policy, after: &Policy, tenant: TenantId, id: RuleId) -> Option<String> {
    let group = before.rule(id)?.rule.group.clone();
    group.filter(|group| !after.is_group_protected(tenant, group))
}

/// Import all rules of a mosquitto ACL file or an EMQX `acl.conf`, or none if it has an error.
///
/// The rules get priority 0. Afterwards, a request that no rule matches is denied.
#[utoipa::path(
    post,
    path = "/api/v1/acl/import",
    tag = "access",
    params(RuleImport, TenantParam),
    request_body(content = String, content_type = "text/plain", description = "The file"),
    responses((status = OK, body = RulesImported), Problem)
)]
async fn import_rules(
    State(node): HandlerState,
    scope: Scope,
    caller: Caller,
    QueryParams(options): QueryParams<RuleImport>,
    text: String,
) -> Result<Json<RulesImported>, Problem> {
    node.core()?;
    let tenant = scope.tenant;
    let rules = blocking(move || match options.format {
        ImportFormat::Mosquitto => mosquitto_rules(&text).map_err(invalid_file),
        ImportFormat::Emqx => emqx_rules(&text).map_err(invalid_file),
    })
    .await?;
    check_size(&caller, rules.len())?;
    for rule in &rules {
        let checked = check_rule(rule).and_then(|()| check_placeholders(rule));
        checked.map_err(|problem| Problem {
            error: format!("{}; nothing was imported", problem.error),
            ..problem
        })?;
    }
    let imported = rules.len() as u64;
    let (draft, policy) = Draft::begin(&node, ManagedBy::Api).await?;
    let first_rule = !policy.settings_of(tenant).denies_by_default;
    let before = policy.clone();
    let (edits, removed, shadowed_by) = blocking(move || {
        if !tenant.is_default() {
            // Replacing spares the rules for a group.
            let stored = policy.rules_of(tenant).map(|stored| &stored.rule);
            let kept = stored.filter(|rule| !options.replace || rule.group.is_some());
            let kept = kept.filter(|rule| rule.has_regex()).count();
            check_regexes(&rules, kept).map_err(invalid_file)?;
        }
        let mut edits = if options.replace {
            policy.edits_to_remove_api_rules(tenant)
        } else {
            Vec::new()
        };
        let removed = edits.len() as u64;
        let shadowed_by = reversing_rule(&policy, tenant, &rules, options.replace);
        // A file without rules denies everything in the broker that it comes from.
        edits.push(Edit::deny_by_default(tenant));
        let rules = rules.into_iter();
        edits.extend(rules.map(|rule| Edit::add_rule(tenant, rule, 0)));
        Ok((edits, removed, shadowed_by))
    })
    .await?;
    let format = options.format.as_str();
    let target = format!("{format} rules: {imported}, removed: {removed}");
    let revision = draft
        .commit(edits, tenant, &caller, "acl.import", target)
        .await?;
    Ok(Json(RulesImported {
        imported,
        removed,
        first_rule,
        shadowed_by,
        unconfirmed: confirm(&node, revision).await?,
        held_back: held_back::since(&node, &before, Authors::All(tenant)).await?,
    }))
}

/// Finds a rule that outlasts the import of `rules`, and decides the opposite in place of one.
fn reversing_rule(
    policy: &Policy,
    tenant: TenantId,
    rules: &[Rule],
    replaces: bool,
) -> Option<RuleInfo> {
    let is_denial = |rule: &&Rule| rule.permission == quorate_model::access::Permission::Deny;
    let denials = rules.iter().filter(is_denial);
    let grants = rules.iter().filter(|rule| !is_denial(rule));
    let mut checked = denials.chain(grants).take(MAX_SHADOW_CHECKS);
    checked.find_map(|rule| {
        let earlier = policy.rule(policy.shadowing_rule(tenant, rule, 0)?)?;
        let is_kept = !replaces || earlier.source == ManagedBy::File;
        let is_opposite = earlier.rule.permission != rule.permission;
        (is_kept && is_opposite).then(|| rule_info(earlier))
    })
}

/// Check whether a client may publish or subscribe, and find the rule that decides.
///
/// Rules that come with a client's JWT or from the HTTP backend are not considered.
#[utoipa::path(
    get,
    path = "/api/v1/acl/check",
    tag = "access",
    params(AclCheck, TenantParam),
    responses((status = OK, body = AclCheckResult), Problem)
)]
async fn check_acl(
    State(node): HandlerState,
    scope: Scope,
    QueryParams(request): QueryParams<AclCheck>,
) -> Result<Json<AclCheckResult>, Problem> {
    if let Some(user) = &request.user {
        check_not_login(&node, scope.tenant, user)?;
    }
    let policy = local_policy(&node)?;
    let now = node.time_of_day();
    let catalog = node.view(|view| view.catalog().clone())?;
    blocking(move || check(&policy, &catalog, scope.tenant, &request, now))
        .await
        .map(Json)
}

fn checked_filter(tenant: TenantId, request: &AclCheck) -> Result<TopicFilter, Problem> {
    let topic = &request.topic;
    let text = match &request.group {
        Some(group) if group.contains('/') => return Err(Problem::usage(RuleError::GroupName)),
        Some(group) => format!("$share/{group}/{topic}"),
        None => topic.clone(),
    };
    TopicFilter::in_tenant(tenant, &text).map_err(Problem::usage)
}

/// A stream or queue also takes the right to its topics. Returns the decision on those, unless
/// they are all allowed or `filter` names no object.
fn topic_restriction(
    policy: &Policy,
    catalog: &Catalog,
    client: Client<'_>,
    filter: &TopicFilter,
    qos: QoS,
) -> Option<Decision> {
    let filter = ObjectFilter::parse(TenantId::of(client.id), filter.as_str()).ok()?;
    let captured = &catalog.find(filter.kind, &filter.name)?.spec.topics;
    let permissions = policy.permissions(client);
    let decide = |topics: &TopicFilter| permissions.receive(client, topics.as_str(), None, qos);
    let mut restriction = captured
        .iter()
        .map(decide)
        .find(|decision| decision.coverage != Coverage::All)?;
    if filter.kind == ObjectKind::Queue {
        if restriction.coverage == Coverage::Some {
            restriction.reason = Reason::PartialShare;
        }
        restriction.coverage = Coverage::None;
        return Some(restriction);
    }
    if let Some(topics) = filter.topics.filter(|topics| topics.plain() != "#") {
        let decision = decide(&topics);
        return (decision.coverage != Coverage::All).then_some(decision);
    }
    if let Some(allowed) = captured
        .iter()
        .map(decide)
        .find(|decision| decision.is_allowed())
    {
        restriction.coverage = Coverage::Some;
        restriction.reason = allowed.reason;
    }
    Some(restriction)
}

fn check(
    policy: &Policy,
    catalog: &Catalog,
    tenant: TenantId,
    request: &AclCheck,
    now: Timestamp,
) -> Result<AclCheckResult, Problem> {
    let name = request.user.as_deref().map(|name| parse_name(tenant, name));
    let principal = name.transpose()?.map(|name| {
        let method = match policy.user(&name) {
            Some(user) => Method::Password(user.password.clone()),
            None => Method::Certificate,
        };
        Principal { name, method }
    });
    let address = match &request.address {
        Some(text) => text
            .parse::<IpAddr>()
            .map_err(|_| Problem::usage(format!("{text:?} is not an IP address")))?,
        None => Ipv4Addr::UNSPECIFIED.into(),
    };
    let id = request.client.as_deref().unwrap_or(UNNAMED_CLIENT);
    // The ID selects the tenant whose rules apply.
    let id = qualify_text(tenant, id)?;
    let client = Client {
        principal: principal.as_ref(),
        id: &id,
        address: address.to_canonical(),
    };
    let permissions = policy.permissions(client);
    let qos = parse_qos(request.qos)?;
    let decision = match request.action {
        CheckedAction::Publish if request.group.is_some() => {
            return Err(Problem::usage(RuleError::GroupOfPublish));
        }
        CheckedAction::Publish => {
            let topic = TopicName::new(request.topic.as_str()).map_err(Problem::usage)?;
            let topic = delivered_topic(topic.as_str(), now)?;
            permissions.publish(client, &tenant.qualify_topic(topic), qos, request.retain)
        }
        CheckedAction::Subscribe => {
            let filter = stored_filter(checked_filter(tenant, request)?);
            let decision = permissions.subscribe(client, &filter, qos);
            if decision.is_allowed() {
                topic_restriction(policy, catalog, client, &filter, qos).unwrap_or(decision)
            } else {
                decision
            }
        }
    };
    let (reason, rule) = match decision.reason {
        Reason::Rule(id) => (AclReason::Rule, policy.rule(id).map(rule_info)),
        Reason::GrantRule => (AclReason::Rule, None),
        Reason::Default => (AclReason::NoMatch, None),
        Reason::Superuser => (AclReason::Superuser, None),
        Reason::Reserved => (AclReason::Reserved, None),
        Reason::PartialShare => (AclReason::PartialShare, None),
        Reason::ProtectedGroup => (AclReason::ProtectedGroup, None),
    };
    Ok(AclCheckResult {
        decision: match decision.coverage {
            Coverage::All => AclDecision::Allow,
            Coverage::Some => AclDecision::Partial,
            Coverage::None => AclDecision::Deny,
        },
        reason,
        rule,
        external: principal.is_some_and(|principal| principal.method == Method::Certificate),
    })
}

#[cfg(test)]
mod tests {
    use quorate_model::access::command::PolicyChange;
    use quorate_model::access::{self, Action, Rule, RuleTopic};
    use serde_json::json;

    use super::*;

    const TENANT: TenantId = TenantId::new(1);

    /// Allows `a/#` by rule 7 of `TENANT`. The default tenant has no rules.
    fn decide(tenant: TenantId, client: &str, topic: &str) -> Result<AclCheckResult, Problem> {
        let topics = RuleTopic::filter("a/#").unwrap();
        let mut policy = Policy::default();
        policy.apply(PolicyChange::RuleAdded(StoredRule {
            id: rule_id(TENANT, 7).unwrap(),
            priority: 0,
            source: ManagedBy::Api,
            rule: Rule::new(access::Permission::Allow, Action::All, topics),
        }));
        let request = json!({"action": "publish", "client": client, "topic": topic});
        let request = serde_json::from_value(request).unwrap();
        let now = Timestamp::default();
        check(&policy, &Catalog::default(), tenant, &request, now)
    }

    #[test]
    fn check_uses_the_rules_of_its_tenant() {
        let own = decide(TENANT, "c", "$delayed/5/a/b").unwrap();
        assert_eq!(own.rule.map(|rule| rule.id), Some(7));
        let other = decide(TenantId::DEFAULT, "c", "a/b").unwrap();
        assert!(other.rule.is_none());
    }

    #[test]
    fn input_cannot_name_another_tenant() {
        let forged = TENANT.qualify("a");
        assert!(decide(TenantId::DEFAULT, &forged, "a").is_err());
        assert!(decide(TenantId::DEFAULT, "c", &forged).is_err());
        assert!(decide(TenantId::DEFAULT, "c", &format!("$delayed/5/{forged}")).is_err());
        let foreign = rule_id(TENANT, 7).unwrap();
        assert!(rule_id(TenantId::DEFAULT, foreign.get()).is_err());
    }
}
