//! The topics with which MQTT clients use objects.
//!
//! ```text
//! SUBSCRIBE  $stream/NAME[@START][/FILTER]
//! SUBSCRIBE  $queue/NAME
//! PUBLISH    $delayed/SECONDS/TOPIC
//! ```

use std::str::FromStr;

use rkyv::{Archive, Deserialize, Serialize};
use thiserror::Error;
use time::OffsetDateTime;
use time::format_description::well_known::Rfc3339;

use super::definition::{InvalidName, ObjectKind, ObjectName};
use crate::ids::{StreamOffset, Timestamp};
use crate::topic::filter::TopicFilter;
use crate::topic::reserved::{DELAYED_PREFIX, QUEUE_PREFIX, STREAM_PREFIX};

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
    /// Selects some of a stream's messages.
    pub topics: Option<TopicFilter>,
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
    #[error("subscribe to a queue as `$queue/NAME`; its topics are set when it is created")]
    Queue,
    #[error("publish to `$delayed/SECONDS/TOPIC`, with a delay of at most {MAX_DELAY_S} seconds")]
    Delayed,
}

impl ObjectFilter {
    pub fn parse(filter: &str) -> Result<Self, SyntaxError> {
        if let Some(name) = filter.strip_prefix(QUEUE_PREFIX) {
            if name.contains('/') {
                return Err(SyntaxError::Queue);
            }
            return Ok(Self {
                kind: ObjectKind::Queue,
                name: ObjectName::new(name)?,
                start: None,
                topics: None,
            });
        }
        let rest = filter.strip_prefix(STREAM_PREFIX);
        let (level, topics) = split_optional(rest.ok_or(SyntaxError::Stream)?, '/');
        let (name, start) = split_optional(level, '@');
        Ok(Self {
            kind: ObjectKind::Stream,
            name: ObjectName::new(name)?,
            start: start.map(str::parse).transpose()?,
            topics: topics.map(plain_filter).transpose()?,
        })
    }
}

fn split_optional(text: &str, separator: char) -> (&str, Option<&str>) {
    match text.split_once(separator) {
        Some((first, rest)) => (first, Some(rest)),
        None => (text, None),
    }
}

fn plain_filter(text: &str) -> Result<TopicFilter, SyntaxError> {
    match TopicFilter::new(text) {
        Ok(filter) if filter.share_group().is_none() => Ok(filter),
        _ => Err(SyntaxError::Stream),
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
    use crate::topic::reserved::object_topic;

    #[test]
    fn stream_filter_has_a_name_a_start_and_topics() {
        let text = "$stream/plant@2027-01-15T08:00:00Z/line/+/#";
        let filter = ObjectFilter::parse(text).unwrap();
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
    fn malformed_filters_are_named() {
        for (text, error) in [
            ("$stream/", SyntaxError::Name(InvalidName)),
            ("$stream/+", SyntaxError::Name(InvalidName)),
            ("$stream/a@", SyntaxError::Start),
            ("$stream/a@-1", SyntaxError::Start),
            ("$stream/a/", SyntaxError::Stream),
            ("$stream/a/$share/g/t", SyntaxError::Stream),
            ("$queue/a@0", SyntaxError::Name(InvalidName)),
            ("$queue/a/b", SyntaxError::Queue),
        ] {
            assert_eq!(ObjectFilter::parse(text), Err(error), "{text}");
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
