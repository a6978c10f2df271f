//! The prefixes to which other brokers give a meaning that Quorate does not implement.
//!
//! As ordinary topics they would match nothing, and a client would never find out why.

const RESERVED_PREFIXES: [&str; 4] = ["$queue/", "$stream/", "$delayed/", "$exclusive/"];

/// The reserved prefix of a topic name or filter, if it has one.
#[inline]
pub fn reserved_prefix(topic: &str) -> Option<&'static str> {
    if !topic.starts_with('$') {
        return None;
    }
    let mut prefixes = RESERVED_PREFIXES.into_iter();
    prefixes.find(|prefix| topic.starts_with(prefix))
}
