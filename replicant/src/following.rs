//! The view of a replicant, and how it grows. Pure.

use quorate_model::cluster::ban::BanSubject;
use quorate_model::ids::{Digest, NodeId, Revision};
use quorate_model::protocol::feed::{self, FeedUpdate};
use quorate_model::protocol::frame::FrameError;
use quorate_model::state::RestoredView;
use quorate_model::state::change::Change;
use quorate_model::state::view::ClusterView;

#[derive(Debug)]
pub(crate) struct ViewReplica {
    view: ClusterView,
    revision: Revision,
    chain: Digest,
}

/// What a core sent does not fit to what this node has. One of both is wrong, and nobody can
/// say which: the replicant begins anew.
#[derive(Debug, Clone, PartialEq, Eq, thiserror::Error)]
pub(crate) enum Divergence {
    #[error("the changes cannot be read: {0}")]
    Unreadable(#[from] FrameError),
    #[error("this view has the digest {found} at revision {revision}, the core's {expected}")]
    OtherDigest {
        revision: Revision,
        found: Digest,
        expected: Digest,
    },
    #[error("it leads from revision {from} back to {to}")]
    Backwards { from: Revision, to: Revision },
}

/// What the steps have changed, for those who act on it.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(crate) struct ViewUpdate {
    pub(crate) has_other_members: bool,
    pub(crate) removed: Vec<NodeId>,
    pub(crate) banned: Vec<BanSubject>,
}

/// Reassembles an entry that arrives in pages, so that the view only sees whole entries.
#[derive(Debug, Default)]
pub(crate) struct PartialEntry(Vec<u8>);

impl PartialEntry {
    pub(crate) fn offset(&self) -> u64 {
        self.0.len() as u64
    }

    /// Buffers the page in `steps`, or completes its first entry with the buffered pages.
    pub(crate) fn reassemble(&mut self, steps: &mut FeedUpdate) {
        if !self.0.is_empty()
            && let Some(last_page) = steps.changes.first_mut()
        {
            self.0.append(last_page);
            *last_page = std::mem::take(&mut self.0);
        }
        self.0.append(&mut steps.partial);
    }
}

impl ViewReplica {
    pub(crate) fn restored(restored: RestoredView, own: NodeId) -> Self {
        let mut view = restored.view;
        view.set_own(own);
        Self {
            view,
            revision: restored.revision,
            chain: restored.chain,
        }
    }

    pub(crate) const fn view(&self) -> &ClusterView {
        &self.view
    }

    pub(crate) const fn revision(&self) -> Revision {
        self.revision
    }

    pub(crate) const fn chain(&self) -> Digest {
        self.chain
    }

    /// After an error the view is of no use any more.
    pub(crate) fn grow(&mut self, steps: &FeedUpdate) -> Result<ViewUpdate, Divergence> {
        if steps.revision < self.revision {
            return Err(Divergence::Backwards {
                from: self.revision,
                to: steps.revision,
            });
        }
        let mut grown = ViewUpdate::default();
        for encoded in &steps.changes {
            for change in feed::decode_changes(encoded)? {
                grown.has_other_members |= change.is_about_members();
                match &change {
                    Change::MemberRemoved { node } => grown.removed.push(*node),
                    Change::BanSet { subject, .. } => grown.banned.push(subject.clone()),
                    _ => {}
                }
                self.view.fold(&change);
            }
        }
        let found = self.view.digest();
        if let Some(expected) = steps.digest
            && expected != found
        {
            return Err(Divergence::OtherDigest {
                revision: steps.revision,
                found,
                expected,
            });
        }
        (self.revision, self.chain) = (steps.revision, steps.chain);
        self.view.advance(steps.revision);
        Ok(grown)
    }
}

#[cfg(test)]
mod tests {
    use quorate_model::cluster::ClusterName;
    use quorate_model::ids::{ClusterId, Timestamp};

    use super::*;

    fn following() -> ViewReplica {
        let view = ClusterView::new(1);
        let restored = RestoredView {
            digest: view.digest(),
            view,
            revision: Revision::new(5),
            chain: Digest::new(5),
        };
        ViewReplica::restored(restored, NodeId::new(1))
    }

    fn steps(revision: u64, changes: Vec<Vec<u8>>, digest: Option<Digest>) -> FeedUpdate {
        FeedUpdate {
            revision: Revision::new(revision),
            chain: Digest::new(u128::from(revision)),
            digest,
            changes,
            partial: Vec::new(),
            notices: Vec::new(),
            end: Revision::new(revision),
            watermark: Revision::new(0),
            leased: None,
        }
    }

    #[test]
    fn what_does_not_fit_is_noticed() {
        let formed = Change::Formed(quorate_model::cluster::Cluster {
            id: ClusterId::new(1),
            name: ClusterName::new("c").unwrap(),
            formed: Timestamp::new(1),
        });
        let mut view = ClusterView::new(2);
        view.fold(&formed);
        let (changes, digest) = (feed::encode_changes(&vec![formed]), view.digest());
        let good = steps(6, vec![changes.clone()], Some(digest));
        assert!(following().grow(&good).is_ok());
        // One entry was left out, or is another than the core's.
        let short = steps(6, Vec::new(), Some(digest));
        let refused = following().grow(&short);
        assert!(matches!(refused, Err(Divergence::OtherDigest { .. })));
        let back = following().grow(&steps(4, Vec::new(), None));
        assert!(matches!(back, Err(Divergence::Backwards { .. })));
        let mut damaged = changes;
        *damaged.last_mut().unwrap() ^= 1;
        let refused = following().grow(&steps(6, vec![damaged], Some(digest)));
        assert!(matches!(refused, Err(Divergence::Unreadable(_))));
    }

    #[test]
    fn paged_entry_is_applied_when_complete() {
        let encoded = feed::encode_changes(&vec![Change::SettingSet {
            key: String::from("key"),
            value: String::from("value"),
        }]);
        let (mut following, mut partial) = (following(), PartialEntry::default());
        // An empty response in between must not discard the buffer.
        for page in [0..10, 10..10, 10..20] {
            let mut response = steps(5, Vec::new(), Some(following.view().digest()));
            response.partial = encoded[page].to_vec();
            partial.reassemble(&mut response);
            following.grow(&response).unwrap();
        }
        assert_eq!(partial.offset(), 20);
        let mut response = steps(6, vec![encoded[20..].to_vec()], None);
        partial.reassemble(&mut response);
        following.grow(&response).unwrap();
        assert_eq!(following.view().setting("key"), Some("value"));
        assert_eq!(partial.offset(), 0);
    }
}
