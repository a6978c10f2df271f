//! Describes an object's largest publishers, and the commands that stop them.
//!
//! A publisher chooses its own names. No text from here lets them end a quotation, start a command
//! in backquotes, or become a further word or option of a command.

use quorate_admin::api::{Entity, EntityKind, PublisherShare};
use quorate_connectors::original_client;
use quorate_core::MAX_PUBLISHER_NAME_BYTES;
use quorate_model::access::{TenantName, Tenants};
use quorate_model::ids::TenantId;
use quorate_model::object::{Holding, Object, ObjectName, ObjectStatus, ObjectUsage, Publisher};
use quorate_model::tenant;

use super::audience::split_tenant;
use crate::terminal::{escape_backquotes, shell_word};

const NAME_TOO_LONG: &str = "Its name is too long to be shown in a command.";

/// `None` once the object is full, which its status can show before its usage does.
pub(in crate::admin) fn full_in_secs(status: &ObjectStatus, usage: &ObjectUsage) -> Option<u64> {
    usage.full_in_secs.filter(|_| !status.is_refusing())
}

/// How a response names publishers. They are stored qualified.
#[derive(Clone, Copy)]
pub(in crate::admin) struct Naming<'a> {
    pub(in crate::admin) tenants: &'a Tenants,
    /// The names of any other tenant are shown as `TENANT:NAME`.
    pub(in crate::admin) viewer: TenantId,
}

impl Naming<'_> {
    pub(super) fn show(self, stored: &str) -> String {
        if self.viewer.owns(stored) {
            return tenant::plain(stored).to_owned();
        }
        self.tenants.full_name(stored)
    }

    /// Without `--tenant`, a command would act on the default tenant's publisher of the same name.
    /// `None` if the tenant has been deleted.
    fn command(self, tenant: TenantId, words: &str) -> Option<String> {
        if tenant.is_default() {
            return Some(format!("quorate {words}"));
        }
        let name = self.tenants.name_of(tenant)?;
        Some(format!("quorate --tenant {name} {words}"))
    }

    /// In a sink over all tenants, the default tenant's client `acme:a` becomes `default:acme:a`.
    /// Otherwise a purge of its messages would remove those of the client `a` of the tenant `acme`.
    fn disambiguate(self, object: &Object, holding: &Holding) -> Holding {
        let spans_tenants = object.spec.spans_tenants();
        let rename = |stored: &String| {
            let is_default = TenantId::of(stored).is_default();
            if spans_tenants && is_default && split_tenant(self.tenants, stored).is_some() {
                return format!("{}{}{stored}", TenantName::DEFAULT, TenantName::SEPARATOR);
            }
            stored.clone()
        };
        Holding {
            publisher: Publisher {
                principal: holding.publisher.principal.as_ref().map(rename),
                client_id: holding.publisher.client_id.as_ref().map(rename),
            },
            percent: holding.percent,
        }
    }

    /// A command that selects the publisher's messages in `object`.
    fn object_command(self, object: &Object, verb: &str, publisher: &Publisher) -> Option<String> {
        let viewer = object.name.tenant();
        let options = selecting_options(publisher, Self { viewer, ..self })?;
        let command = self.command(viewer, &format!("{} {verb}", object.spec.kind()))?;
        Some(with_name(&command, object.name.plain(), &options))
    }
}

/// A share of the object's messages.
pub(in crate::admin) fn message_share(
    object: &Object,
    holding: &Holding,
    naming: Naming<'_>,
) -> PublisherShare {
    let selected = naming.disambiguate(object, holding);
    let purge = naming.object_command(object, "purge", &selected.publisher);
    let remedy = stop_remedy(&holding.publisher, purge.as_deref(), naming);
    share(&selected, remedy, naming)
}

/// A share of the delayed messages.
pub(in crate::admin) fn delayed_share(holding: &Holding, naming: Naming<'_>) -> PublisherShare {
    share(holding, delayed_remedy(&holding.publisher, naming), naming)
}

fn delayed_remedy(publisher: &Publisher, naming: Naming<'_>) -> Option<String> {
    let viewer = tenant_of(publisher);
    let options = selecting_options(publisher, Naming { viewer, ..naming });
    let cancel =
        options.and_then(|options| naming.command(viewer, &format!("delayed cancel {options}")));
    stop_remedy(publisher, cancel.as_deref(), naming)
}

/// A share of the object's dead letters.
pub(in crate::admin) fn dead_letter_share(
    object: &Object,
    holding: &Holding,
    naming: Naming<'_>,
) -> PublisherShare {
    let selected = naming.disambiguate(object, holding);
    let command = naming.object_command(object, "dead-letters", &selected.publisher);
    let remedy = if has_cut_name(&selected.publisher) {
        Some(NAME_TOO_LONG.to_owned())
    } else {
        command.map(|command| format!("`{command}` selects only this publisher's dead letters."))
    };
    share(&selected, remedy, naming)
}

fn share(holding: &Holding, remedy: Option<String>, naming: Naming<'_>) -> PublisherShare {
    let show = |stored: &String| naming.show(stored);
    let shown = Publisher {
        principal: holding.publisher.principal.as_ref().map(show),
        client_id: holding.publisher.client_id.as_ref().map(show),
    };
    PublisherShare {
        description: escape_backquotes(&shown.to_string()),
        user: shown.principal,
        client: shown.client_id,
        percent: holding.percent,
        remedy,
    }
}

/// The publisher's client and user, or the sink or source that it is. The names are stored ones.
pub(in crate::admin) fn entities(publisher: &Publisher) -> Vec<Entity> {
    let user = whole_name(publisher.principal.as_deref());
    if let Some((kind, name)) = user.map(tenant::plain).and_then(as_connector) {
        return vec![Entity::new(kind, tenant_of(publisher).qualify(name))];
    }
    let client = whole_name(publisher.client_id.as_deref());
    let client = client.map(|id| Entity::new(EntityKind::Client, id));
    let user = user.map(|name| Entity::new(EntityKind::User, name));
    client.into_iter().chain(user).collect()
}

/// The sink or source that publishes under the plain name `user`.
fn as_connector(user: &str) -> Option<(EntityKind, &str)> {
    let (kind, name) = user.split_once(':')?;
    ObjectName::new(name).ok()?;
    match kind {
        "sink" => Some((EntityKind::Sink, name)),
        "source" => Some((EntityKind::Source, name)),
        _ => None,
    }
}

pub(in crate::admin) fn tenant_of(publisher: &Publisher) -> TenantId {
    let name = publisher
        .principal
        .as_ref()
        .or(publisher.client_id.as_ref());
    name.map_or(TenantId::DEFAULT, TenantId::of)
}

/// The usage does not tell whether other clients share a client's login, so both cases are covered.
/// `purge` is the command that removes its messages, if there is one.
fn stop_remedy(publisher: &Publisher, purge: Option<&str>, naming: Naming<'_>) -> Option<String> {
    let command = |words: &str| naming.command(tenant_of(publisher), words);
    let user = whole_name(publisher.principal.as_deref()).map(tenant::plain);
    let client = whole_name(publisher.client_id.as_deref()).map(tenant::plain);
    let and_purge = purge
        .map(|purge| format!(" and `{purge}`"))
        .unwrap_or_default();
    if let Some((kind, name)) = user.and_then(as_connector) {
        if let Some(original) = user
            .zip(client)
            .and_then(|(user, id)| original_client(user, id))
        {
            let subject = shell_word(&format!("client:{original}"));
            let ban = command(&format!("ban add {subject}"))?;
            return Some(format!(
                "If the client whose messages that sink republishes misbehaves, run \
                 `{ban}`{and_purge}."
            ));
        }
        let pause = with_name(&command(&format!("{kind} pause"))?, name, "");
        return Some(format!(
            "If that {kind} misbehaves, run `{pause}`{and_purge}."
        ));
    }

    let mut sentences = Vec::new();
    if has_cut_name(publisher) {
        sentences.push(NAME_TOO_LONG.to_owned());
    }
    if let Some(client) = client {
        let subject = shell_word(&format!("client:{client}"));
        let ban = command(&format!("ban add {subject}"))?;
        sentences.push(format!(
            "If that client misbehaves, run `{ban}`{and_purge}."
        ));
    }
    if let Some(user) = user {
        let revoke = with_name(&command("user revoke")?, user, "--purge");
        sentences.push(if publisher.client_id.is_some() {
            format!("To end its login for all clients, run `{revoke}`.")
        } else {
            format!("If that user misbehaves, `{revoke}` ends its login for all clients.")
        });
    }
    (!sentences.is_empty()).then(|| sentences.join(" "))
}

/// `None` if no options select only the publisher's messages.
fn selecting_options(publisher: &Publisher, naming: Naming<'_>) -> Option<String> {
    if has_cut_name(publisher) {
        return None;
    }
    let mut options = Vec::new();
    if let Some(user) = &publisher.principal {
        options.push(format!("--user {}", shell_word(&naming.show(user))));
    }
    if let Some(client) = &publisher.client_id {
        options.push(format!("--client {}", shell_word(&naming.show(client))));
    }
    (!options.is_empty()).then(|| options.join(" "))
}

fn has_cut_name(publisher: &Publisher) -> bool {
    let mut names = publisher.principal.iter().chain(&publisher.client_id);
    names.any(|name| whole_name(Some(name.as_str())).is_none())
}

/// A command with a cut name would miss the publisher.
fn whole_name(name: Option<&str>) -> Option<&str> {
    name.filter(|name| name.len() <= MAX_PUBLISHER_NAME_BYTES)
}

/// A name that starts with `-` must follow `--`, or it would be taken for an option.
pub(in crate::admin) fn with_name(command: &str, name: &str, options: &str) -> String {
    let quoted = shell_word(name);
    let mut words = if name.starts_with('-') {
        vec![command, options, "--", quoted.as_str()]
    } else {
        vec![command, quoted.as_str(), options]
    };
    words.retain(|word| !word.is_empty());
    words.join(" ")
}

#[cfg(test)]
mod tests {
    use quorate_model::ids::{ObjectId, Timestamp};
    use quorate_model::object::{ObjectKind, ObjectSpec};
    use quorate_model::topic::filter::TopicFilter;

    use super::*;

    fn share_of(user: Option<&str>, client: Option<&str>) -> PublisherShare {
        share_in(Vec::new(), user, client)
    }

    fn share_in(
        topics: Vec<TopicFilter>,
        user: Option<&str>,
        client: Option<&str>,
    ) -> PublisherShare {
        let sink = Object {
            id: ObjectId::new(1),
            name: ObjectName::new("db").unwrap(),
            created: Timestamp::new(0),
            spec: ObjectSpec::new(ObjectKind::Sink, topics),
        };
        let holding = Holding {
            publisher: Publisher {
                principal: user.map(str::to_owned),
                client_id: client.map(str::to_owned),
            },
            percent: 90,
        };
        let naming = Naming {
            tenants: &Tenants::default(),
            viewer: TenantId::DEFAULT,
        };
        message_share(&sink, &holding, naming)
    }

    fn commands(user: Option<&str>, client: Option<&str>) -> Vec<String> {
        let remedy = share_of(user, client).remedy.unwrap_or_default();
        let quoted = remedy.split('`').skip(1).step_by(2);
        quoted.map(str::to_owned).collect()
    }

    #[test]
    fn remedy_fits_the_kind_of_publisher() {
        let revoke = "quorate user revoke fleet --purge";
        assert_eq!(commands(Some("fleet"), None), [revoke]);
        assert_eq!(
            commands(Some("fleet"), Some("a")),
            [
                "quorate ban add client:a",
                "quorate sink purge db --user fleet --client a",
                revoke
            ]
        );
        assert_eq!(
            commands(None, Some("a")),
            [
                "quorate ban add client:a",
                "quorate sink purge db --client a"
            ]
        );
        assert_eq!(
            commands(Some("source:up"), Some("source:up"))[0],
            "quorate source pause up"
        );
        assert_eq!(
            commands(Some("sink:r"), Some("sink:r/fleet/a"))[0],
            "quorate ban add client:a"
        );
        assert!(commands(None, None).is_empty());
    }

    #[test]
    fn revocation_is_suggested_only_with_its_reach() {
        let cut = "x".repeat(2_000);
        for client in [None, Some("a"), Some(cut.as_str())] {
            let remedy = share_of(Some("fleet"), client).remedy.unwrap();
            assert!(remedy.contains("login for all clients"), "{remedy}");
        }
    }

    #[test]
    fn publisher_of_a_deleted_tenant_is_not_mistaken_for_one_of_the_default_tenant() {
        let share = share_of(Some(&TenantId::new(1).qualify("fleet")), None);
        assert_eq!(share.user.as_deref(), Some("(deleted):fleet"));
        assert_eq!(share.remedy, None);
    }

    #[test]
    fn client_id_cannot_name_a_tenant_in_a_sink_over_all_tenants() {
        let filter = TopicFilter::new("t/#").unwrap().for_all_tenants().unwrap();
        let share = share_in(vec![filter.clone()], None, Some("default:a"));
        assert_eq!(share.client.as_deref(), Some("default:default:a"));
        let remedy = share.remedy.unwrap();
        assert!(remedy.contains("ban add client:default:a`"), "{remedy}");
        assert!(remedy.contains("--client default:default:a`"), "{remedy}");

        let share = share_in(vec![filter], None, Some("aa:bb"));
        assert_eq!(share.client.as_deref(), Some("aa:bb"));
        let share = share_of(None, Some("default:a"));
        assert_eq!(share.client.as_deref(), Some("default:a"));
    }

    #[test]
    fn hostile_names_stay_one_argument_of_the_remedy() {
        assert_eq!(
            commands(Some("--yes"), None),
            ["quorate user revoke --purge -- --yes"]
        );
        assert_eq!(
            commands(None, Some("`id`"))[0],
            r"quorate ban add $'client:\x60id\x60'"
        );
        let description = share_of(None, Some("`id`\u{1b}")).description;
        assert!(!description.contains(['`', '\u{1b}']), "{description}");
        let cut = "x".repeat(MAX_PUBLISHER_NAME_BYTES + 1);
        let publisher = Publisher {
            principal: Some("fleet".to_owned()),
            client_id: Some(cut.clone()),
        };
        let naming = Naming {
            tenants: &Tenants::default(),
            viewer: TenantId::DEFAULT,
        };
        assert_eq!(selecting_options(&publisher, naming), None);
        assert_eq!(
            commands(Some("fleet"), Some(&cut)),
            ["quorate user revoke fleet --purge"]
        );
    }
}
