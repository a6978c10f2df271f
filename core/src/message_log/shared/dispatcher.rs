//! Who has which message of a group. Only the leader of a shard deals, and what it knows of that ends
//! with its term: the next one asks the nodes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex, MutexGuard, PoisonError};
use std::time::Duration;

use quorate_model::ids::Revision;
use quorate_model::state::GroupCursor;
use quorate_model::topic::filter::TopicFilter;
use tokio::sync::Notify;
use tokio::time::Instant;

use crate::message_log::shared::delivery_state::GroupDeliveryState;

/// How long a new leader waits for nodes to say what they have had from the last one.
const HEARING: Duration = Duration::from_secs(3);

pub(crate) type DeliveryStateHandle = Arc<tokio::sync::Mutex<GroupDeliveryState>>;

/// The groups of one shard.
#[derive(Default)]
pub(crate) struct SharedDispatcher {
    term: Mutex<Option<Term>>,
    /// Something has come back that others may have.
    pub(crate) has_back: Notify,
}

struct Term {
    number: u64,
    begun: Instant,
    /// Groups that began later were nobody else's.
    known: Revision,
    decks: BTreeMap<TopicFilter, DeliveryStateHandle>,
}

impl SharedDispatcher {
    /// Whether this core is known to lead in that term.
    pub(crate) fn leads(&self, number: u64) -> bool {
        let term = self.lock();
        term.as_ref().is_some_and(|term| term.number >= number)
    }

    /// It does, and nothing holds any more that was so in an earlier one. The cluster was as of that
    /// entry at least.
    pub(crate) fn lead(&self, number: u64, known: Revision) {
        let mut term = self.lock();
        if term.as_ref().is_none_or(|term| term.number < number) {
            *term = Some(Term {
                number,
                begun: Instant::now(),
                known,
                decks: BTreeMap::new(),
            });
        }
    }

    /// None if the term is over.
    pub(crate) fn deck(
        &self,
        number: u64,
        group: &TopicFilter,
        stand: &GroupCursor,
    ) -> Option<DeliveryStateHandle> {
        let mut term = self.lock();
        let term = term.as_mut().filter(|term| term.number == number)?;
        let (begun, known) = (term.begun, term.known);
        let deck = term.decks.entry(group.clone()).or_insert_with(|| {
            let opens = (stand.since <= known).then(|| begun + HEARING);
            Arc::new(tokio::sync::Mutex::new(GroupDeliveryState::new(
                group, stand, opens,
            )))
        });
        Some(Arc::clone(deck))
    }

    pub(crate) fn decks(&self) -> Vec<(TopicFilter, DeliveryStateHandle)> {
        let term = self.lock();
        let decks = term.iter().flat_map(|term| &term.decks);
        decks
            .map(|(group, deck)| (group.clone(), Arc::clone(deck)))
            .collect()
    }

    /// How many there are.
    pub(crate) fn groups(&self) -> u32 {
        let term = self.lock();
        term.as_ref().map_or(0, |term| term.decks.len() as u32)
    }

    /// The group is no more.
    pub(crate) fn forget(&self, group: &TopicFilter) {
        if let Some(term) = &mut *self.lock() {
            term.decks.remove(group);
        }
    }

    fn lock(&self) -> MutexGuard<'_, Option<Term>> {
        // Nothing panics half-way while it is held.
        self.term.lock().unwrap_or_else(PoisonError::into_inner)
    }
}
