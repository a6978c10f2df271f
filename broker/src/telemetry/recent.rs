//! A list of recent events, in which a flood displaces its own.

use quorate_model::fair_map::FairMap;
use quorate_model::ids::TenantId;

pub(super) const CAPACITY: usize = 10_000;
/// A source with no more events than this loses them only to age.
const SHARE: usize = CAPACITY / 10;

/// A client's first event counts against its origin, and its further ones against itself. Neither
/// changing client IDs nor repeating one thus displaces the events of other origins, and the latter
/// spares the client's neighbours too.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
enum Source<O> {
    Origin(O),
    Client(u64),
    Tenant(TenantId),
}

#[derive(Debug)]
pub(super) struct Recent<O, T> {
    /// By the hash of the client ID, and a number that increases with each event.
    events: FairMap<(Option<u64>, u64), Source<O>, T, CAPACITY, SHARE>,
    count: u64,
}

impl<O, T> Default for Recent<O, T> {
    fn default() -> Self {
        Self {
            events: FairMap::default(),
            count: 0,
        }
    }
}

impl<O: Ord + Clone, T> Recent<O, T> {
    pub(super) fn record(&mut self, origin: O, client: Option<u64>, event: T) {
        let earlier = self.events.range((client, 0)..=(client, u64::MAX)).next();
        let source = match client {
            Some(client) if earlier.is_some() => Source::Client(client),
            _ => Source::Origin(origin),
        };
        self.insert(source, client, event);
    }

    /// Charges the event to its tenant as a whole, which can have any number of origins.
    pub(super) fn record_in(&mut self, tenant: TenantId, event: T) {
        self.insert(Source::Tenant(tenant), None, event);
    }

    fn insert(&mut self, source: Source<O>, client: Option<u64>, event: T) {
        self.count += 1;
        self.events.insert((client, self.count), source, event);
    }

    pub(super) fn newest_first(&self) -> impl Iterator<Item = &T> {
        self.events.newest_first()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_of_disconnects_displaces_only_its_own() {
        let mut recent = Recent::default();
        recent.record("site", Some(0), "bystander");
        for number in 0..CAPACITY as u64 {
            recent.record("site", Some(1), "reconnecting");
            recent.record("elsewhere", Some(2 + number), "changing its ID");
            recent.record_in(TenantId::new(1), "in a tenant");
        }
        assert_eq!(recent.newest_first().count(), CAPACITY);
        assert_eq!(recent.newest_first().last(), Some(&"bystander"));
    }
}
