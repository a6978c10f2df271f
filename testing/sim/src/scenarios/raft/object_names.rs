//! Clients read and write numbered *objects* that hold integers. Each is stored as real cluster
//! state: a setting, a retained message, a route or the owner of a client ID. This module derives
//! the keys from the numbers, and maps state changes back to objects.

use quorate_model::ids::NodeId;
use quorate_model::retained::{Message, QoS};
use quorate_model::session::client_id::ClientId;
use quorate_model::state::change::Change;
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

use crate::scenarios::raft::history::Object;

const SETTING_PREFIX: &str = "setting-";
const RETAINED_PREFIX: &str = "retained/";
const ROUTE_PREFIX: &str = "route/";
const CLIENT_PREFIX: &str = "client-";

pub fn setting_key(number: u32) -> String {
    format!("{SETTING_PREFIX}{number}")
}

pub fn topic(number: u32) -> TopicName {
    let name = format!("{RETAINED_PREFIX}{number}");
    TopicName::new(name).unwrap_or_else(|error| panic!("invalid workload topic: {error}"))
}

pub fn filter(number: u32) -> TopicFilter {
    let filter = format!("{ROUTE_PREFIX}{number}/#");
    TopicFilter::new(filter).unwrap_or_else(|error| panic!("invalid workload filter: {error}"))
}

pub fn client_id(number: u32) -> ClientId {
    let id = format!("{CLIENT_PREFIX}{number}");
    ClientId::new(id).unwrap_or_else(|error| panic!("invalid workload client ID: {error}"))
}

/// A retained message whose payload is `value` in decimal.
pub fn message(value: u64) -> Message {
    Message {
        qos: QoS::AtLeastOnce,
        payload: value.to_string().into_bytes(),
        properties: Vec::new(),
        expires: None,
    }
}

pub fn parse_message_value(message: &Message) -> Option<u64> {
    parse_value(std::str::from_utf8(&message.payload).ok()?)
}

/// Parses the leading number, ignoring any padding after the first space.
pub fn parse_value(text: &str) -> Option<u64> {
    text.split(' ').next()?.parse().ok()
}

/// The effect of a cluster state change on the workload's objects.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Effect {
    /// The object now has this value, or was removed if it is `None`.
    Set(Object, Option<u64>),
    /// All routes of the node with this ID were removed.
    RoutesDropped(u64),
}

/// Returns `None` if the change does not concern a workload object.
pub fn effect_of(change: &Change) -> Option<Effect> {
    match change {
        Change::SettingSet { key, value } => {
            let object = Object::Setting(parse_number(key, SETTING_PREFIX)?);
            Some(Effect::Set(object, Some(parse_value(value)?)))
        }
        Change::SettingRemoved { key } => Some(Effect::Set(
            Object::Setting(parse_number(key, SETTING_PREFIX)?),
            None,
        )),
        Change::RetainedSet { topic, retained } => {
            let object = Object::Retained(parse_number(topic.as_str(), RETAINED_PREFIX)?);
            Some(Effect::Set(
                object,
                Some(parse_message_value(&retained.message)?),
            ))
        }
        Change::RetainedCleared { topic } => {
            let object = Object::Retained(parse_number(topic.as_str(), RETAINED_PREFIX)?);
            Some(Effect::Set(object, None))
        }
        Change::RouteAdded { origin, filter } => {
            let object = route_object(origin.node, filter)?;
            Some(Effect::Set(object, Some(origin.incarnation.get())))
        }
        Change::RouteRemoved { node, filter } => {
            Some(Effect::Set(route_object(*node, filter)?, None))
        }
        Change::RoutesDropped { node } => Some(Effect::RoutesDropped(node.get())),
        Change::ClusterSet(_)
        | Change::ConfigSet(_)
        | Change::MemberSet(_)
        | Change::MemberRemoved { .. }
        | Change::Access(_)
        | Change::HintsSet { .. }
        | Change::RouteMoved { .. }
        | Change::RetainedKept { .. }
        | Change::RetainedReleased { .. }
        | Change::ApiKeySet { .. }
        | Change::ApiKeyRemoved { .. }
        | Change::LogLayoutSet(_)
        | Change::ShardMapSet(_)
        | Change::ProfileSet { .. }
        | Change::Catalog(_)
        | Change::AlarmRaised(_)
        | Change::AlarmCleared(_)
        | Change::QuotasSet(_)
        | Change::LogLimitsSet(_)
        | Change::RebalanceSet(_)
        | Change::ClockOffsetSet(_)
        | Change::BanSet { .. }
        | Change::BanRemoved { .. } => None,
    }
}

fn route_object(node: NodeId, filter: &TopicFilter) -> Option<Object> {
    let name = filter.as_str().strip_suffix("/#")?;
    Some(Object::Route(parse_number(name, ROUTE_PREFIX)?, node.get()))
}

fn parse_number(name: &str, prefix: &str) -> Option<u32> {
    name.strip_prefix(prefix)?.parse().ok()
}
