//! The nodes that deliver a logged message to their live subscribers, in place of a forwarded copy.
//! A message that has any is *addressed*. See `docs/design/durable-delivery.md`.
//!
//! ```text
//! (node 8 | group length 2 | group)*
//! ```
//!
//! Integers are little-endian and sizes are in bytes. The group is empty if there is none.

use crate::ids::NodeId;
use crate::topic::filter::TopicFilter;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Addressees<'a>(&'a [u8]);

/// An owned [`Addressees`].
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct AddresseesBuf(Vec<u8>);

/// A node that gives the message to all its ordinary subscribers, and to one member of `group`. It
/// is listed once for each such group.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Addressee<'a> {
    pub node: NodeId,
    pub group: Option<&'a str>,
}

impl<'a> Addressees<'a> {
    /// `encoded` is what [`Self::as_bytes`] has returned.
    pub const fn new(encoded: &'a [u8]) -> Self {
        Self(encoded)
    }

    pub const fn as_bytes(self) -> &'a [u8] {
        self.0
    }

    pub const fn is_empty(self) -> bool {
        self.0.is_empty()
    }

    pub fn contains(self, node: NodeId) -> bool {
        self.iter().any(|addressee| addressee.node == node)
    }

    /// Stops at a malformed entry, which only a faulty node writes.
    pub fn iter(self) -> impl Iterator<Item = Addressee<'a>> {
        let mut remaining = self.0;
        std::iter::from_fn(move || {
            let (node, rest) = remaining.split_first_chunk::<8>()?;
            let (length, rest) = rest.split_first_chunk::<2>()?;
            let (group, rest) = rest.split_at_checked(usize::from(u16::from_le_bytes(*length)))?;
            let group = str::from_utf8(group).ok()?;
            remaining = rest;
            Some(Addressee {
                node: NodeId::new(u64::from_le_bytes(*node)),
                group: (!group.is_empty()).then_some(group),
            })
        })
    }
}

impl AddresseesBuf {
    /// # Panics
    /// If the group is longer than an MQTT string can be.
    pub fn push(&mut self, node: NodeId, group: Option<&TopicFilter>) {
        let group = group.map_or("", TopicFilter::as_str);
        let Ok(length) = u16::try_from(group.len()) else {
            panic!("a filter of {} bytes is not an MQTT string", group.len());
        };
        self.0.extend_from_slice(&node.get().to_le_bytes());
        self.0.extend_from_slice(&length.to_le_bytes());
        self.0.extend_from_slice(group.as_bytes());
    }

    pub fn get(&self) -> Addressees<'_> {
        Addressees(&self.0)
    }
}

impl From<Addressees<'_>> for AddresseesBuf {
    fn from(addressees: Addressees<'_>) -> Self {
        Self(addressees.0.to_owned())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn addressees_round_trip_and_a_truncated_entry_is_left_out() {
        let group = TopicFilter::new("$share/g/t").unwrap();
        let mut addressees = AddresseesBuf::default();
        addressees.push(NodeId::new(1), None);
        addressees.push(NodeId::new(2), Some(&group));
        let decode = |bytes| -> Vec<_> {
            let entries = Addressees::new(bytes).iter();
            entries
                .map(|entry| (entry.node.get(), entry.group))
                .collect()
        };
        let bytes = addressees.get().as_bytes();
        assert_eq!(decode(bytes), [(1, None), (2, Some("$share/g/t"))]);
        assert_eq!(decode(&bytes[..bytes.len() - 1]), [(1, None)]);
    }
}
