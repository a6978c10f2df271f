//! Describes an object's largest publishers, and the commands that stop them.
//!
//! A publisher chooses its own names. No text from here lets them end a quotation, start a command
//! in backquotes, or become a further word or option of a command.

use quorate_admin::api::PublisherShare;
use quorate_model::object::{Holding, Object, ObjectName, ObjectStatus, ObjectUsage, Publisher};

use crate::terminal::shell_word;

/// A longer name may have been cut, and a command with it would then miss the publisher.
const MAX_COMMAND_NAME_BYTES: usize = 252;

/// `None` once the object is full, which its status can show before its usage does.
pub(in crate::admin) fn full_in_secs(status: &ObjectStatus, usage: &ObjectUsage) -> Option<u64> {
    usage.full_in_secs.filter(|_| !status.is_refusing())
}

/// A share of the object's messages.
pub(in crate::admin) fn message_share(object: &Object, holding: &Holding) -> PublisherShare {
    let remedy = selecting_options(&holding.publisher).map(|options| {
        let purge = object_command(object, "purge", &options);
        stop_remedy(&holding.publisher, &purge)
    });
    share(holding, remedy)
}

/// A share of the delayed messages.
pub(in crate::admin) fn delayed_share(holding: &Holding) -> PublisherShare {
    let remedy = selecting_options(&holding.publisher).map(|options| {
        let cancel = format!("quorate delayed cancel {options}");
        stop_remedy(&holding.publisher, &cancel)
    });
    share(holding, remedy)
}

/// A share of the object's dead letters.
pub(in crate::admin) fn dead_letter_share(object: &Object, holding: &Holding) -> PublisherShare {
    let remedy = selecting_options(&holding.publisher).map(|options| {
        let command = object_command(object, "dead-letters", &options);
        format!("`{command}` selects only this publisher's dead letters.")
    });
    share(holding, remedy)
}

fn share(holding: &Holding, remedy: Option<String>) -> PublisherShare {
    let publisher = &holding.publisher;
    PublisherShare {
        user: publisher.principal.clone(),
        client: publisher.client_id.clone(),
        percent: holding.percent,
        description: publisher.to_string().replace('`', "\\u{60}"),
        remedy,
    }
}

/// The usage does not tell whether other clients share a client's login, so both cases are covered.
/// `purge` is the command that removes its messages. Empty if no command can name the publisher.
fn stop_remedy(publisher: &Publisher, purge: &str) -> String {
    let user = whole_name(publisher.principal.as_deref());
    let client = whole_name(publisher.client_id.as_deref());
    if let Some((kind @ ("source" | "sink"), name)) = user.and_then(|user| user.split_once(':'))
        && ObjectName::new(name).is_ok()
    {
        let pause = with_name(&format!("quorate {kind} pause"), name, "");
        return format!("If that {kind} misbehaves, run `{pause}` and `{purge}`.");
    }

    let mut sentences = Vec::new();
    if let Some(client) = client {
        let subject = shell_word(&format!("client:{client}"));
        sentences.push(format!(
            "If that client misbehaves, run `quorate ban add {subject}` and `{purge}`."
        ));
    }
    if let Some(user) = user {
        let revoke = with_name("quorate user revoke", user, "--purge");
        sentences.push(if client.is_some() {
            format!("To end its login for all clients, run `{revoke}`.")
        } else {
            format!("If that user misbehaves, run `{revoke}`.")
        });
    }
    sentences.join(" ")
}

/// `None` if no options select the publisher's messages.
fn selecting_options(publisher: &Publisher) -> Option<String> {
    let mut options = Vec::new();
    if let Some(user) = whole_name(publisher.principal.as_deref()) {
        options.push(format!("--user {}", shell_word(user)));
    }
    if let Some(client) = whole_name(publisher.client_id.as_deref()) {
        options.push(format!("--client {}", shell_word(client)));
    }
    (!options.is_empty()).then(|| options.join(" "))
}

fn whole_name(name: Option<&str>) -> Option<&str> {
    name.filter(|name| name.len() <= MAX_COMMAND_NAME_BYTES)
}

fn object_command(object: &Object, verb: &str, options: &str) -> String {
    let command = format!("quorate {} {verb}", object.spec.kind());
    with_name(&command, object.name.as_str(), options)
}

/// A name that starts with `-` must follow `--`, or it would be taken for an option.
fn with_name(command: &str, name: &str, options: &str) -> String {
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

    use super::*;

    fn share_of(user: Option<&str>, client: Option<&str>) -> PublisherShare {
        let sink = Object {
            id: ObjectId::new(1),
            name: ObjectName::new("db").unwrap(),
            created: Timestamp::new(0),
            spec: ObjectSpec::new(ObjectKind::Sink, Vec::new()),
        };
        let holding = Holding {
            publisher: Publisher {
                principal: user.map(str::to_owned),
                client_id: client.map(str::to_owned),
            },
            percent: 90,
        };
        message_share(&sink, &holding)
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
        assert!(commands(None, None).is_empty());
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
        let cut = "x".repeat(256);
        assert_eq!(
            commands(Some("fleet"), Some(&cut)),
            ["quorate user revoke fleet --purge"]
        );
    }
}
