//! Selects the *edition* of a sink's settings that applies to a message: the rule and the shaping
//! options under which it was accepted, with the current server, credentials and tuning. Every
//! topic here is a stored one.

use std::ops::{Index, IndexMut};

use quorate_model::ids::Offset;
use quorate_model::message_log::FetchedMessage;
use quorate_model::tenant;
use quorate_model::topic::filter::{TopicFilter, pattern_matches};

use super::{InvalidSetting, Settings};

/// A position in [`Settings::editions`], which is valid only for the same settings.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub(crate) struct EditionId(usize);

pub(crate) struct PerEdition<T>(Vec<T>);

pub(super) struct Earlier {
    end: Offset,
    settings: Settings,
}

impl Settings {
    /// Editions must be added oldest first.
    pub(crate) fn add_earlier(&mut self, end: Offset, mut settings: Self) {
        settings.reads_stream = self.reads_stream;
        self.earlier.push(Earlier { end, settings });
    }

    /// Oldest first, so the last is `self`.
    pub(crate) fn editions(&self) -> impl Iterator<Item = &Self> {
        let earlier = self.earlier.iter().map(|edition| &edition.settings);
        earlier.chain([self])
    }

    pub(crate) const fn current_edition(&self) -> EditionId {
        EditionId(self.earlier.len())
    }

    pub(crate) fn edition(&self, id: EditionId) -> &Self {
        if id == self.current_edition() {
            return self;
        }
        &self.earlier[id.0].settings
    }

    pub(crate) fn per_edition<'a, T>(
        &'a self,
        build: impl FnMut(&'a Self) -> Result<T, InvalidSetting>,
    ) -> Result<PerEdition<T>, InvalidSetting> {
        let values: Result<_, _> = self.editions().map(build).collect();
        values.map(PerEdition)
    }

    /// The result [covers](Self::covers) the message if any edition does. `is_retry` means that the
    /// message has been a dead letter.
    pub(crate) fn edition_of(&self, stored: &FetchedMessage<'_>, is_retry: bool) -> EditionId {
        let current = self.current_edition();
        if self.earlier.is_empty() || (is_retry && self.matches(stored.topic)) {
            return current;
        }
        let by_offset = self
            .earlier
            .partition_point(|edition| edition.end <= stored.offset);
        // A node that has yet to learn of an edit appends messages on the old topics after its end.
        let older = (0..=by_offset).rev();
        let newer = by_offset + 1..=current.0;
        let mut candidates = older.chain(newer).map(EditionId);
        candidates
            .find(|id| self.edition(*id).covers(stored.topic))
            .unwrap_or(current)
    }

    /// Whether this edition is meant for the topic. If not, its rule must not see the message.
    pub(crate) fn covers(&self, topic: &str) -> bool {
        self.reads_stream || self.matches(topic)
    }

    /// False for the messages that this edition skips by their topic: others in a sink's stream, and
    /// the Sparkplug messages that it captures only for their aliases.
    pub(crate) fn selects(&self, topic: &str) -> bool {
        if self.decodes_sparkplug() && self.matches(topic) {
            let plain = tenant::plain(topic);
            let matches = |filter: &TopicFilter| pattern_matches(filter.as_str(), plain);
            return self.rule_filters.iter().any(matches);
        }
        !self.reads_stream || self.matches(topic)
    }

    fn matches(&self, topic: &str) -> bool {
        let matches = |filter: &TopicFilter| pattern_matches(filter.as_str(), topic);
        self.stored_topics.is_empty() || self.stored_topics.iter().any(matches)
    }

    /// Fails with the reason for a dead letter if this edition's rule is for other topics. A message
    /// that has been a dead letter was selected once, so it is never skipped by its topic.
    pub(crate) fn check_topic(&self, topic: &str, is_retry: bool) -> Result<(), &'static str> {
        let is_deselected = is_retry && !self.selects(topic);
        if self.rule.is_some() && (is_deselected || !self.covers(topic)) {
            return Err("the rule no longer selects this topic; add it to FROM, and retry");
        }
        if is_deselected {
            return Err("the sink no longer selects this topic; add it to the topics, and retry");
        }
        Ok(())
    }
}

impl<T> Index<EditionId> for PerEdition<T> {
    type Output = T;

    fn index(&self, id: EditionId) -> &T {
        &self.0[id.0]
    }
}

impl<T> IndexMut<EditionId> for PerEdition<T> {
    fn index_mut(&mut self, id: EditionId) -> &mut T {
        &mut self.0[id.0]
    }
}
