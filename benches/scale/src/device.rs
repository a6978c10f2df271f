//! The ID, subscriptions and will of a simulated client, which all follow from its number.

use std::net::Ipv4Addr;
use std::ops::Range;

use anyhow::Result;
use clap::ValueEnum;
use quorate_model::access::WillAuthor;
use quorate_model::ids::Revision;
use quorate_model::retained::{Message, QoS};
use quorate_model::session::client_id::ClientId;
use quorate_model::session::will::Will;
use quorate_model::session::{Subscription, SubscriptionParams};
use quorate_model::topic::filter::TopicFilter;
use quorate_model::topic::name::TopicName;

/// An ID has eight digits that identify the device.
pub(crate) const MAX_DEVICES: u32 = 100_000_000;
pub(crate) const SUBSCRIPTIONS: usize = 2;
/// Spreads consecutive numbers over all IDs, so that new rows are not neighbours in a sorted table.
const SCATTER: u64 = 61_803_399;
/// The inverse of `SCATTER` modulo `MAX_DEVICES`.
const GATHER: u64 = 82_636_599;
const UUID_MULTIPLIER: u128 = 0x9e37_79b9_7f4a_7c15_f39c_c060_5ced_c835;

#[derive(Clone, Copy, Debug, ValueEnum)]
pub(crate) enum IdFormat {
    /// Like device-00001234
    Short,
    /// 36 characters without a common prefix
    Uuid,
}

impl IdFormat {
    pub(crate) fn id(self, number: u32) -> String {
        let digits = rank(number);
        match self {
            Self::Short => format!("device-{digits:08}"),
            Self::Uuid => {
                let noise = u128::from(digits).wrapping_mul(UUID_MULTIPLIER) >> 32;
                let mut id = format!("{digits:08}{noise:024x}");
                for position in [8, 13, 18, 23] {
                    id.insert(position, '-');
                }
                id
            }
        }
    }

    pub(crate) fn client(self, number: u32) -> Result<ClientId> {
        Ok(ClientId::new(self.id(number))?)
    }
}

/// Divides devices into groups of about as many as one proposal has claims.
pub(crate) fn batches(numbers: Range<u32>) -> impl Iterator<Item = Range<u32>> {
    const LEN: u32 = 500;
    let end = numbers.end;
    numbers
        .step_by(LEN as usize)
        .map(move |start| start..end.min(start + LEN))
}

/// Orders the devices as their IDs are ordered.
pub(crate) fn rank(number: u32) -> u32 {
    multiply(number, SCATTER)
}

fn multiply(number: u32, factor: u64) -> u32 {
    (u64::from(number) * factor % u64::from(MAX_DEVICES)) as u32
}

/// The number of the device whose ID, in either format, starts `text`.
pub(crate) fn number_of(text: &str) -> Option<u32> {
    let text = text.strip_prefix("device-").unwrap_or(text);
    let digits: u32 = text.get(..8)?.parse().ok()?;
    Some(multiply(digits, GATHER))
}

/// The number of the device that has `topic` to itself.
pub(crate) fn recipient_of(topic: &str) -> Option<u32> {
    number_of(topic.strip_prefix("devices/")?)
}

pub(crate) fn subscriptions(client: &ClientId) -> Result<[Subscription; SUBSCRIPTIONS]> {
    let own = TopicFilter::new(format!("devices/{client}/commands"))?;
    let common = TopicFilter::new("broadcast/#")?;
    Ok([own, common].map(|filter| Subscription {
        filter,
        since: Revision::default(),
        params: SubscriptionParams {
            qos: QoS::AtLeastOnce,
            no_local: false,
            retain_as_published: false,
            was_logged: false,
            id: 0,
        },
    }))
}

pub(crate) fn will(client: &ClientId) -> Result<Will> {
    Ok(Will {
        topic: TopicName::new(format!("devices/{client}/status"))?,
        message: Message {
            qos: QoS::AtLeastOnce,
            payload: b"offline".to_vec(),
            properties: Vec::new(),
            expires: None,
        },
        retain: false,
        delay_s: 0,
        expiry_s: None,
        is_persistent: true,
        author: Some(Box::new(WillAuthor {
            user: None,
            address: Ipv4Addr::LOCALHOST.into(),
            is_stored_user: false,
            is_granted: false,
        })),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn id_and_topic_lead_back_to_the_number() {
        for format in [IdFormat::Short, IdFormat::Uuid] {
            for number in [0, 1, 1_234, MAX_DEVICES - 1] {
                let client = format.client(number).unwrap();
                let [own, _] = subscriptions(&client).unwrap();
                assert_eq!(number_of(client.as_str()), Some(number));
                assert_eq!(recipient_of(own.filter.as_str()), Some(number));
            }
        }
    }
}
