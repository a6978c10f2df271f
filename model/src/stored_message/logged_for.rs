//! The topic filters for which a message is in the log: the log's routes that it matched on its
//! publisher's node.
//!
//! A route exists for as long as any session or group subscribes to its filter. A subscription that
//! is older than a message's `view_revision`, and matches it, therefore has its filter listed. The
//! cores index messages by these filters, and never match a stored topic to find a backlog.

use std::fmt::Write;

use crate::ids::ObjectId;
use crate::topic::filter::TopicFilter;
use crate::topic::reserved::OBJECT_KEY_PREFIX;

/// Follows each filter. MQTT permits it in no string.
const TERMINATOR: char = '\0';

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LoggedFor<'a>(&'a str);

/// An owned [`LoggedFor`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct LoggedForBuf(String);

impl<'a> LoggedFor<'a> {
    /// `encoded` is what [`Self::as_str`] has returned.
    pub const fn new(encoded: &'a str) -> Self {
        Self(encoded)
    }

    pub const fn as_str(self) -> &'a str {
        self.0
    }

    /// In the object shard, the filters are the keys of objects. Elsewhere, none is.
    #[inline]
    pub fn object_keys(self) -> impl Iterator<Item = &'a str> {
        let keys = if self.0.starts_with(OBJECT_KEY_PREFIX) {
            self.0
        } else {
            ""
        };
        keys.split_terminator(TERMINATOR)
    }

    /// The filters, which have not been validated, and can repeat.
    #[inline]
    pub fn texts(self) -> impl Iterator<Item = &'a str> {
        self.0.split_terminator(TERMINATOR)
    }

    /// Skips text that is not a filter, which only a faulty node writes.
    pub fn filters(self) -> impl Iterator<Item = TopicFilter> + 'a {
        self.texts()
            .filter_map(|text| TopicFilter::stored(text).ok())
    }
}

impl LoggedForBuf {
    pub fn push(&mut self, filter: &TopicFilter) {
        self.0.push_str(filter.as_str());
        self.0.push(TERMINATOR);
    }

    /// Like `push` with the object's key, without allocating that.
    pub fn push_object(&mut self, id: ObjectId) {
        // Writing to a string cannot fail.
        let _ = write!(self.0, "{OBJECT_KEY_PREFIX}{id}{TERMINATOR}");
    }

    pub fn clear(&mut self) {
        self.0.clear();
    }

    pub fn get(&self) -> LoggedFor<'_> {
        LoggedFor(&self.0)
    }
}

impl From<LoggedFor<'_>> for LoggedForBuf {
    fn from(filters: LoggedFor<'_>) -> Self {
        Self(filters.0.to_owned())
    }
}
