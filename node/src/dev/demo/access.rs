//! The demo's users and ACL rules. They are not in an access file, so the console can edit them.

use quorate_admin::api::Action::{self, All, Publish, Subscribe};
use quorate_admin::api::{
    Code, NewRule, NewUser, PageRequest, Permission, RuleFilter, RuleInfo, Secret,
};
use quorate_admin::{AdminClient, ClientError};

/// Without this setting, the first user would lock out the clients of the documentation's examples.
pub(in crate::dev) const ALLOW_ANONYMOUS: &str = "auth.allow_anonymous=true";
pub(in crate::dev) const PASSWORD: &str = "demo";

pub(in crate::dev) const BACKEND_USER: &str = "backend";
pub(super) const TRUCK_USER: &str = "truck";
pub(super) const PARTNER_USER: &str = "partner";
/// The devices of a site log in under its name.
pub(super) const SITES: [&str; 4] = ["austin", "berlin", "lyon", "osaka"];

pub(super) async fn add_users(core: &AdminClient) -> Result<(), ClientError> {
    for name in [BACKEND_USER, TRUCK_USER, PARTNER_USER]
        .into_iter()
        .chain(SITES)
    {
        let user = NewUser {
            name: name.to_owned(),
            password: Secret::new(PASSWORD),
            superuser: false,
        };
        match core.add_user(&user).await {
            Ok(_) => {}
            // An earlier run has added the user.
            Err(ClientError::Problem(problem)) if problem.code == Code::Conflict => {}
            Err(error) => return Err(error),
        }
    }
    Ok(())
}

pub(super) async fn add_rules(core: &AdminClient) -> Result<(), ClientError> {
    let page = PageRequest {
        from: None,
        limit: PageRequest::MAX_LIMIT,
    };
    let existing = core.find_rules(&RuleFilter::default(), &page).await?.rules;
    for rule in rules() {
        if !existing.iter().any(|stored| is_same(stored, &rule)) {
            core.add_rule(&rule).await?;
        }
    }
    Ok(())
}

/// Compares the fields that `rules` sets, other than the priority.
fn is_same(stored: &RuleInfo, rule: &NewRule) -> bool {
    let same_request = stored.action == rule.action && stored.topic.as_ref() == Some(&rule.topic);
    let same_clients = stored.user == rule.user && stored.anonymous == rule.anonymous;
    let same_scope = same_request && same_clients && stored.group == rule.group;
    same_scope && stored.permission == rule.permission
}

fn rules() -> Vec<NewRule> {
    vec![
        NewRule {
            anonymous: true,
            priority: -1,
            ..NewRule::new(Permission::Deny, Publish, "firmware/#")
        },
        allow(All, "sites/${username}/#"),
        allow(Subscribe, "firmware/#"),
        allow_user(TRUCK_USER, All, "fleet/${clientid}/#"),
        allow_user(PARTNER_USER, All, "partner/#"),
        allow_user("source:weather", Publish, "weather/#"),
        allow_user(BACKEND_USER, All, "#"),
        NewRule {
            group: Some("on-call".to_owned()),
            ..allow_user(BACKEND_USER, Subscribe, "alerts/#")
        },
        NewRule {
            anonymous: true,
            ..allow(All, "#")
        },
        // `#` does not match these. A stream or queue also requires the right to its topics.
        allow(Subscribe, "$stream/#"),
        allow(Subscribe, "$queue/#"),
        allow(Subscribe, "$SYS/#"),
    ]
}

fn allow(action: Action, topic: &str) -> NewRule {
    NewRule::new(Permission::Allow, action, topic)
}

fn allow_user(user: &str, action: Action, topic: &str) -> NewRule {
    NewRule {
        user: Some(user.to_owned()),
        ..allow(action, topic)
    }
}
