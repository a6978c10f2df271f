//! The topics with which MQTT clients use objects.
//!
//! ```text
//! SUBSCRIBE  $stream/NAME[@START][/FILTER]
//! SUBSCRIBE  $queue/NAME[/FILTER]
//! SUBSCRIBE  $share/queue:NAME/FILTER
//! PUBLISH    $delayed/SECONDS/TOPIC
//! ```

use std::borrow::Cow;
use std::str::FromStr;

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::definition::{InvalidName, ObjectKind, ObjectName};
use crate::ids::{StreamOffset, TenantId, Timestamp};
use crate::tenant;
use crate::topic::filter::TopicFilter;
use crate::topic::reserved::{DELAYED_PREFIX, QUEUE_PREFIX, STREAM_PREFIX, object_topic};

/// The user property with the topic to which a message of a stream or queue was published.
pub const ORIGINAL_TOPIC_PROPERTY: &str = "original-topic";
/// The user property with a message's offset in a stream, or with the start of a SUBSCRIBE.
pub const OFFSET_PROPERTY: &str = "stream-offset";
/// The user property with a message's ID in a queue.
pub const ID_PROPERTY: &str = "message-id";
/// The user property with the Unix time at which a message was stored, in microseconds.
pub const TIME_PROPERTY: &str = "ts";
/// The user property that counts a queue's attempts to deliver a message.
pub const ATTEMPT_PROPERTY: &str = "attempt";

const SHARED_QUEUE_PREFIX: &str = "$share/queue:";
/// Marks a stored `$queue/NAME@share/FILTER` as subscribed through `$share/queue:NAME/FILTER`.
const SHARE_MARK: &str = "@share";

/// A start from this number on is a Unix time in microseconds, as in EMQX. That is September 2001.
const MIN_START_MICROS: u64 = 1_000_000_000_000_000;
/// A larger number of seconds is a Unix time, as in EMQX. This is about 497 days.
const MAX_DELAY_S: u64 = 42_949_669;

/// A subscription to a stream or queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ObjectFilter {
    pub kind: ObjectKind,
    pub name: ObjectName,
    pub start: Option<StreamStart>,
    /// Selects some of a stream's messages. For a queue, it must select all.
    pub topics: Option<TopicFilter>,
    /// The topic that matches the filter which the client has subscribed to.
    pub delivery_topic: DeliveryTopic,
}

/// The topic on which a subscriber receives a message.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum DeliveryTopic {
    Original,
    /// The subscription, with the original topic in place of its `FILTER`, if it has one.
    Subscribed,
}

/// Where a reader starts in a stream.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub enum StreamStart {
    Earliest,
    /// With the next message that is published.
    Latest,
    Offset(StreamOffset),
    /// With the first message that was stored at this time of day or later.
    Time(Timestamp),
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct DelayedTopic<'a> {
    pub delay_ms: u64,
    pub topic: &'a str,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum SyntaxError {
    #[error(transparent)]
    Name(#[from] InvalidName),
    #[error(
        "a start is `earliest`, `latest`, an offset, a time such as 2027-01-31T08:00:00Z, or a \
         Unix time in microseconds"
    )]
    Start,
    #[error(
        "subscribe to a stream as `$stream/NAME`, `$stream/NAME@START` or either with `/FILTER`"
    )]
    Stream,
    #[error(
        "subscribe to a queue as `$queue/NAME/FILTER`, `$share/queue:NAME/FILTER` or `$queue/NAME`"
    )]
    Queue,
    #[error("publish to `$delayed/SECONDS/TOPIC`, with a delay of at most {MAX_DELAY_S} seconds")]
    Delayed,
}

impl ObjectFilter {
    /// `filter` is a result of [`stored_filter`], for a client of `tenant`.
    pub fn parse(tenant: TenantId, filter: &str) -> Result<Self, SyntaxError> {
        let filter = tenant::plain(filter);
        if let Some(rest) = filter.strip_prefix(QUEUE_PREFIX) {
            let (level, topics) = split_optional(rest, '/');
            let (name, delivery_topic) = match level.strip_suffix(SHARE_MARK) {
                Some(name) if topics.is_some() => (name, DeliveryTopic::Original),
                _ => (level, DeliveryTopic::Subscribed),
            };
            return Ok(Self {
                kind: ObjectKind::Queue,
                name: ObjectName::in_tenant(tenant, name)?,
                start: None,
                topics: unshared_filter(tenant, topics, SyntaxError::Queue)?,
                delivery_topic,
            });
        }
        let rest = filter.strip_prefix(STREAM_PREFIX);
        let (level, topics) = split_optional(rest.ok_or(SyntaxError::Stream)?, '/');
        let (name, start) = split_optional(level, '@');
        Ok(Self {
            kind: ObjectKind::Stream,
            name: ObjectName::in_tenant(tenant, name)?,
            start: start.map(str::parse).transpose()?,
            topics: unshared_filter(tenant, topics, SyntaxError::Stream)?,
            delivery_topic: DeliveryTopic::Subscribed,
        })
    }

    /// Whether it selects every message of an object that captures these topics.
    pub fn covers(&self, captured: &[TopicFilter]) -> bool {
        let Some(topics) = &self.topics else {
            return true;
        };
        // Behind a prefix, `#` matches the topics that start with `$` too.
        let selects_all = self.delivery_topic == DeliveryTopic::Subscribed && topics.plain() == "#";
        selects_all || captured.iter().all(|captured| topics.covers(captured))
    }
}

/// The filter under which a subscription is kept. `$share/queue:NAME/FILTER` becomes
/// `$queue/NAME@share/FILTER`, so that routing and the cluster state do not take it for a group.
pub fn stored_filter(subscribed: TopicFilter) -> TopicFilter {
    let rest = subscribed.as_str().strip_prefix(SHARED_QUEUE_PREFIX);
    let Some((name, topics)) = rest.and_then(|rest| rest.split_once('/')) else {
        return subscribed;
    };
    let topics = tenant::plain(topics);
    // Both forms have the same length and wildcards.
    let plain = format!("{QUEUE_PREFIX}{name}{SHARE_MARK}/{topics}");
    let stored = TopicFilter::in_tenant(subscribed.tenant(), &plain);
    stored.unwrap_or_else(|error| panic!("the stored form of {subscribed} is invalid: {error}"))
}

/// The filter as its client has written it: the inverse of [`stored_filter`], without the tenant.
pub fn subscribed_filter(stored: &TopicFilter) -> Cow<'_, str> {
    if let Some(rest) = tenant::plain(stored.as_str()).strip_prefix(QUEUE_PREFIX)
        && let Some((level, topics)) = rest.split_once('/')
        && let Some(name) = level.strip_suffix(SHARE_MARK)
    {
        return Cow::Owned(format!("{SHARED_QUEUE_PREFIX}{name}/{topics}"));
    }
    stored.plain()
}

impl DeliveryTopic {
    /// The result can be too long for MQTT.
    pub fn apply<'a>(self, filter: &'a TopicFilter, original: &'a str) -> Cow<'a, str> {
        let original = tenant::plain(original);
        if self == Self::Original {
            return Cow::Borrowed(original);
        }
        let filter = tenant::plain(filter.as_str());
        match split_after_name(filter) {
            Some((prefix, _)) => Cow::Owned([prefix, original].concat()),
            None => Cow::Borrowed(filter),
        }
    }
}

/// The inverse of [`DeliveryTopic::apply`], for a client. Leaves an ordinary topic as it is.
pub fn published_topic<'a>(
    delivered: &'a str,
    mut user_properties: impl Iterator<Item = (&'a str, &'a str)>,
) -> &'a str {
    if object_topic(delivered).is_none() {
        return delivered;
    }
    if let Some((_, original)) = split_after_name(delivered) {
        return original;
    }
    let property = user_properties.find(|(name, _)| *name == ORIGINAL_TOPIC_PROPERTY);
    property.map_or(delivered, |(_, original)| original)
}

/// Splits after the slash that ends the second level.
fn split_after_name(text: &str) -> Option<(&str, &str)> {
    let (slash, _) = text.match_indices('/').nth(1)?;
    Some(text.split_at(slash + 1))
}

fn split_optional(text: &str, separator: char) -> (&str, Option<&str>) {
    match text.split_once(separator) {
        Some((first, rest)) => (first, Some(rest)),
        None => (text, None),
    }
}

fn unshared_filter(
    tenant: TenantId,
    text: Option<&str>,
    error: SyntaxError,
) -> Result<Option<TopicFilter>, SyntaxError> {
    let Some(text) = text else {
        return Ok(None);
    };
    match TopicFilter::in_tenant(tenant, text) {
        Ok(filter) if filter.share_group().is_none() => Ok(Some(filter)),
        _ => Err(error),
    }
}

impl FromStr for StreamStart {
    type Err = SyntaxError;

    fn from_str(text: &str) -> Result<Self, SyntaxError> {
        let micros = match (text, text.parse()) {
            ("earliest", _) => return Ok(Self::Earliest),
            ("latest", _) => return Ok(Self::Latest),
            (_, Ok(offset @ ..MIN_START_MICROS)) => {
                return Ok(Self::Offset(StreamOffset::new(offset)));
            }
            (_, Ok(micros)) => micros,
            (_, Err(_)) => {
                let time = OffsetDateTime::parse(text, &Rfc3339).map_err(|_| SyntaxError::Start)?;
                u64::try_from(time.unix_timestamp_nanos() / 1_000).unwrap_or(0)
            }
        };
        // Rounding down skips no message, because their times are rounded down too.
        Ok(Self::Time(Timestamp::new(micros / 1_000)))
    }
}

impl<'a> DelayedTopic<'a> {
    /// `now` is the time of day. A time in the past means no delay.
    pub fn parse(topic: &'a str, now: Timestamp) -> Result<Self, SyntaxError> {
        let rest = topic.strip_prefix(DELAYED_PREFIX);
        let parts = rest.and_then(|rest| rest.split_once('/'));
        let (seconds, topic) = parts.ok_or(SyntaxError::Delayed)?;
        let seconds: u64 = seconds.parse().map_err(|_| SyntaxError::Delayed)?;
        let mut delay_ms = seconds.saturating_mul(1_000);
        if seconds > MAX_DELAY_S {
            let due = Timestamp::new(delay_ms);
            // A time long past was probably meant as a delay.
            if due.get().abs_diff(now.get()) > MAX_DELAY_S * 1_000 {
                return Err(SyntaxError::Delayed);
            }
            delay_ms = due.millis_since(now);
        }
        if topic.is_empty() {
            return Err(SyntaxError::Delayed);
        }
        Ok(Self { delay_ms, topic })
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn stream_filter_has_a_name_a_start_and_topics() {
        let text = "$stream/plant@2027-01-15T08:00:00Z/line/+/#";
        let filter = ObjectFilter::parse(TenantId::DEFAULT, text).unwrap();
        assert_eq!(filter.name.as_str(), "plant");
        let time = StreamStart::Time(Timestamp::new(1_800_000_000_000));
        assert_eq!(filter.start, Some(time));
        assert_eq!(filter.topics.unwrap().as_str(), "line/+/#");
        assert_eq!(object_topic(text), Some("$stream/plant"));

        assert_eq!("1800000000000999".parse(), Ok(time));
        assert_eq!("2027-01-15T09:00:00+01:00".parse(), Ok(time));
        assert_eq!("7".parse(), Ok(StreamStart::Offset(StreamOffset::new(7))));
    }

    #[test]
    fn delivery_topic_matches_the_subscribed_filter_and_reveals_the_original() {
        for (text, expected) in [
            ("$share/queue:q/a/+", "a/b"),
            ("$queue/q/#", "$queue/q/a/b"),
            ("$queue/q", "$queue/q"),
            ("$stream/s@007/+/b", "$stream/s@007/a/b"),
            ("$stream/s@earliest", "$stream/s@earliest"),
        ] {
            let subscribed = TopicFilter::new(text).unwrap();
            assert!(subscribed.overlaps(expected));
            let stored = stored_filter(subscribed);
            assert_eq!(subscribed_filter(&stored), text);
            let parsed = ObjectFilter::parse(TenantId::DEFAULT, stored.as_str()).unwrap();
            assert_eq!(parsed.delivery_topic.apply(&stored, "a/b"), expected);
            let properties = [(ORIGINAL_TOPIC_PROPERTY, "a/b")];
            assert_eq!(published_topic(expected, properties.into_iter()), "a/b");
        }
    }

    #[test]
    fn longest_filter_has_a_stored_form() {
        let longest = format!("{:x<65535}", "$share/queue:q/");
        assert!(stored_filter(TopicFilter::new(longest).unwrap()).is_for_object());
    }

    #[test]
    fn malformed_filters_are_named() {
        for (text, error) in [
            ("$stream/", SyntaxError::Name(InvalidName)),
            ("$stream/+", SyntaxError::Name(InvalidName)),
            ("$stream/a@", SyntaxError::Start),
            ("$stream/a@-1", SyntaxError::Start),
            ("$stream/a/", SyntaxError::Stream),
            ("$stream/a/$share/g/t", SyntaxError::Stream),
            ("$queue/a@0", SyntaxError::Name(InvalidName)),
            ("$queue/a@share", SyntaxError::Name(InvalidName)),
            ("$queue/a/", SyntaxError::Queue),
        ] {
            assert_eq!(
                ObjectFilter::parse(TenantId::DEFAULT, text),
                Err(error),
                "{text}"
            );
        }
    }

    #[test]
    fn delay_is_a_duration_or_a_nearby_unix_time() {
        let now = Timestamp::new(1_800_000_000_000);
        let delay_ms = |topic| {
            DelayedTopic::parse(topic, now)
                .ok()
                .map(|topic| topic.delay_ms)
        };
        assert_eq!(delay_ms("$delayed/5/a/b"), Some(5_000));
        assert_eq!(delay_ms("$delayed/1800000060/a"), Some(60_000));
        assert_eq!(delay_ms("$delayed/1799999999/a"), Some(0));
        for topic in [
            "$delayed/5",
            "$delayed/5/",
            "$delayed/x/a",
            "$delayed/50000000/a",
        ] {
            assert_eq!(delay_ms(topic), None, "{topic}");
        }
    }
}
