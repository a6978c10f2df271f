//! Finds the persistent sessions or logged groups that read a filter from the message log.
//!
//! Retention works on a point-in-time copy of the subscriptions, so that it never holds the state's
//! lock. They are therefore kept in a persistent map.

use std::iter;

use imbl::OrdMap;

use crate::ids::Revision;
use crate::topic::filter::TopicFilter;

/// The subscriptions that are served from the log, by filter. `K` is the key of the subscriber's
/// row. Cloning takes constant time.
#[derive(Clone, Debug, PartialEq, Eq)]
pub(super) struct Readers<K: Ord + Clone>(OrdMap<TopicFilter, Subscribers<K>>);

/// The subscribers of one filter, each with the revision at which it subscribed.
#[derive(Clone, Debug, PartialEq, Eq)]
enum Subscribers<K: Ord + Clone> {
    One(K, Revision),
    /// At least two.
    Many(Box<OrdMap<K, Revision>>),
}

impl<K: Ord + Clone> Default for Readers<K> {
    fn default() -> Self {
        Self(OrdMap::new())
    }
}

impl<K: Ord + Clone + Send + Sync> Readers<K> {
    /// Adds or replaces a subscription.
    pub(super) fn set(&mut self, key: &K, filter: &TopicFilter, since: Revision) {
        let key = key.clone();
        let Some(subscribers) = self.0.get_mut(filter) else {
            self.0.insert(filter.clone(), Subscribers::One(key, since));
            return;
        };
        match subscribers {
            Subscribers::One(only, only_since) if *only == key => *only_since = since,
            Subscribers::One(first, first_since) => {
                let both = OrdMap::from_iter([(first.clone(), *first_since), (key, since)]);
                *subscribers = Subscribers::Many(Box::new(both));
            }
            Subscribers::Many(all) => _ = all.insert(key, since),
        }
    }

    pub(super) fn remove(&mut self, key: &K, filter: &TopicFilter) {
        let Some(subscribers) = self.0.get_mut(filter) else {
            return;
        };
        match subscribers {
            Subscribers::One(only, _) if only == key => _ = self.0.remove(filter),
            Subscribers::One(..) => {}
            Subscribers::Many(all) => {
                all.remove(key);
                if let Some((only, since)) = all.get_min().filter(|_| all.len() == 1) {
                    *subscribers = Subscribers::One(only.clone(), *since);
                }
            }
        }
    }

    pub(super) fn subscribers<'a>(
        &'a self,
        filter: &TopicFilter,
    ) -> Box<dyn Iterator<Item = (&'a K, &'a Revision)> + Send + 'a> {
        match self.0.get(filter) {
            None => Box::new(iter::empty()),
            Some(Subscribers::One(key, since)) => Box::new(iter::once((key, since))),
            Some(Subscribers::Many(all)) => Box::new(all.iter()),
        }
    }
}
