//! The kinds of connector, one file for each system.

pub(crate) mod http;
mod kafka;
mod mqtt;
mod postgres;

use quorate_model::object::ObjectKind;

pub(crate) use self::kafka::kafka_topic_of;
pub use self::mqtt::attribution::original_client;
pub(crate) use self::mqtt::republish::passes_clears;
pub use self::mqtt::republish::{REPUBLISH_URL, SPARKPLUG_CERTIFICATES};
pub(crate) use self::mqtt::{retain_warning, session_of};
use crate::contract::{Kind, Open, OpenedSink, OpenedSource, Opener};
use crate::settings::{InvalidSetting, Settings};

pub static KINDS: [Kind; 7] = [
    http::SINK,
    postgres::SINK,
    kafka::SINK,
    mqtt::SINK,
    mqtt::republish::SINK,
    kafka::SOURCE,
    mqtt::SOURCE,
];

pub(crate) fn find_kind(direction: ObjectKind, url: &str) -> Result<&'static Kind, InvalidSetting> {
    let scheme = url.split_once("://").map_or("", |(scheme, _)| scheme);
    let kinds = || KINDS.iter().filter(|kind| kind.direction() == direction);
    if let Some(kind) = kinds().find(|kind| kind.schemes.contains(&scheme)) {
        return Ok(kind);
    }
    let schemes: Vec<&str> = kinds().flat_map(|kind| kind.schemes).copied().collect();
    let schemes = schemes.join("://, ");
    Err(InvalidSetting::new(format!(
        "a {direction} needs a URL that starts with one of {schemes}://"
    )))
}

/// Connects with the kind that the URL's scheme names.
#[derive(Clone, Copy, Debug)]
pub struct NetworkOpener;

impl Opener for NetworkOpener {
    fn open_sink<'a>(&self, settings: &'a Settings) -> OpenedSink<'a> {
        match find_kind(ObjectKind::Sink, &settings.url.to_string())?.open {
            Open::Sink(open) => open(settings),
            Open::Source(_) => unreachable!("the kind was found among the sinks"),
        }
    }

    fn open_source<'a>(&self, settings: &'a Settings, position: String) -> OpenedSource<'a> {
        match find_kind(ObjectKind::Source, &settings.url.to_string())?.open {
            Open::Source(open) => open(settings, position),
            Open::Sink(_) => unreachable!("the kind was found among the sources"),
        }
    }
}
