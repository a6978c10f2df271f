//! The kinds of connector, one file for each system.

mod http;
mod kafka;
mod mqtt;
mod postgres;

use crate::contract::Kind;

pub static KINDS: [Kind; 6] = [
    http::SINK,
    postgres::SINK,
    kafka::SINK,
    mqtt::SINK,
    kafka::SOURCE,
    mqtt::SOURCE,
];
