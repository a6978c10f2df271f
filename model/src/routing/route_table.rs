//! The replicated table of routes, which is also the index that matches topics.
//!
//! There is one packed row per filter. Its key is the filter's *pattern*, followed for a shared
//! subscription by a zero byte and the group's name. Its value lists the slots of the filter's
//! holders as varints, in the order of their node IDs.

use std::{iter, mem};

use rkyv::{Archive, Deserialize, Serialize};
use smallvec::SmallVec;

use crate::ids::{Digest, NodeId, Origin};
use crate::packed::encoding::{Reader, Writer, well_formed};
use crate::packed::{Cursor, PackedMap, Pages};
use crate::routing::holders::Holders;
use crate::routing::matcher::{GROUP_SEPARATOR, Matcher};
use crate::tenant::NameRange;
use crate::topic::filter::TopicFilter;
use crate::topic::index::is_in_trie;
use crate::topic::shape::DeepPatterns;

/// How many rows one sweep examines for dropped routes.
const ROWS_PER_SWEEP: usize = 1_024;
/// How many more it examines for each route added since the last, so that dropped routes cannot
/// accumulate.
const ROWS_PER_INSERT: usize = 4;

/// All routes. The time to clone the table is independent of their number.
#[derive(Clone, Debug, Default)]
pub(crate) struct RouteTable {
    /// Indexed by [`Section`].
    sections: [PackedMap; 2],
    holders: Holders,
    /// The rows of both sections, including those whose routes have all been dropped.
    row_count: usize,
    /// The rows of `Section::Exact` that have wildcards.
    deep_patterns: DeepPatterns,
    /// The `$share/GROUP/FILTER` of each shared row, so that groups can be listed in order.
    group_names: PackedMap,
    /// The section and key at which the next sweep starts.
    sweep_position: (Section, Vec<u8>),
    /// The further rows that the next sweep examines.
    sweep_debt: usize,
}

/// Divides the rows by how a topic finds them.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Archive, Serialize, Deserialize)]
pub(crate) enum Section {
    /// Patterns without wildcards, and deep ones, which take one lookup per shape.
    #[default]
    Exact,
    /// The topic trie. The patterns below one of its nodes are adjacent in key order, so the nodes
    /// need no memory of their own.
    Trie,
}

/// Which rows a match visits.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(crate) enum Rows {
    All,
    /// Those that are not shared. The work does not depend on the number of groups.
    Plain,
}

/// One filter and its holders.
#[derive(Clone, Copy)]
pub(crate) struct Row<'a> {
    key: &'a [u8],
    value: &'a [u8],
    holders: &'a Holders,
}

/// One receiver of a topic.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Target<'a> {
    /// The node has subscribers to which the publisher forwards directly.
    Node(NodeId),
    /// The node has persistent sessions that read the topic from the message log. Messages that are
    /// not logged are still forwarded to it directly.
    LogReader(NodeId),
    /// The message log must store the message, for the consumers of this plain filter.
    Log(&'a TopicFilter),
    /// One of `members` must receive the message for the shared subscription `filter`.
    Group {
        filter: &'a TopicFilter,
        members: &'a [NodeId],
    },
}

type Slots = SmallVec<usize, 8>;

/// Changes the holders of one filter. None of its slots has been dropped.
struct RowEditor<'a> {
    filter: &'a TopicFilter,
    holders: &'a mut Holders,
    slots: &'a mut Slots,
}

impl RowEditor<'_> {
    fn search(&self, node: NodeId) -> Result<usize, usize> {
        let node_of = |slot: &usize| self.holders.holder(*slot).map(|holder| holder.node);
        self.slots.binary_search_by_key(&Some(node), node_of)
    }

    fn add(&mut self, holder: Origin) {
        if let Err(index) = self.search(holder.node) {
            let slot = self.holders.assign_slot(holder);
            self.holders.count_route(slot, self.filter);
            self.slots.insert(index, slot);
        }
    }

    fn remove(&mut self, node: NodeId) {
        if let Ok(index) = self.search(node) {
            let slot = self.slots.remove(index);
            self.holders.uncount_route(slot, self.filter);
        }
    }
}

impl Section {
    pub(crate) const ALL: [Self; 2] = [Self::Exact, Self::Trie];

    fn of(filter: &TopicFilter) -> Self {
        if is_in_trie(filter.pattern()) {
            Self::Trie
        } else {
            Self::Exact
        }
    }

    const fn other(self) -> Self {
        match self {
            Self::Exact => Self::Trie,
            Self::Trie => Self::Exact,
        }
    }
}

/// A long filter counts as several rows.
const fn sweep_work(filter_len: usize) -> usize {
    1 + filter_len / 256
}

fn encode_key(filter: &TopicFilter) -> Writer {
    let mut key = Writer::default();
    key.raw(filter.pattern().as_bytes());
    if let Some(group) = filter.share_group() {
        key.byte(GROUP_SEPARATOR);
        key.raw(group.as_bytes());
    }
    key
}

fn decode_key(key: &[u8]) -> Option<TopicFilter> {
    let text = str::from_utf8(key).ok()?;
    let filter = match text.split_once(char::from(GROUP_SEPARATOR)) {
        Some((pattern, group)) => TopicFilter::stored(["$share", group, pattern].join("/")),
        None => TopicFilter::stored(text),
    };
    filter.ok()
}

fn decode_slots(value: &[u8]) -> impl Iterator<Item = usize> {
    let mut reader = Reader::new(value);
    iter::from_fn(move || reader.number())
}

impl<'a> Row<'a> {
    pub(crate) fn filter(self) -> TopicFilter {
        well_formed(decode_key(self.key))
    }

    /// The text of the filter, unless it is shared.
    pub(crate) fn plain_filter(self) -> Option<&'a [u8]> {
        (!self.key.contains(&GROUP_SEPARATOR)).then_some(self.key)
    }

    /// In the order of their node IDs. There are none if all the routes have been dropped.
    pub(crate) fn holders(self) -> impl Iterator<Item = Origin> + use<'a> {
        decode_slots(self.value).filter_map(move |slot| self.holders.holder(slot))
    }

    /// Visits the receivers among the holders for which `is_included` returns true.
    pub(crate) fn for_each_target(
        self,
        is_included: impl Fn(&NodeId) -> bool,
        visit: &mut impl FnMut(Target<'_>),
    ) {
        let nodes = self.holders().map(|holder| holder.node).filter(is_included);
        if self.plain_filter().is_none() {
            let members: SmallVec<NodeId, 8> = nodes.collect();
            if !members.is_empty() {
                visit(Target::Group {
                    filter: &self.filter(),
                    members: &members,
                });
            }
            return;
        }
        for node in nodes {
            if node == NodeId::LOG {
                visit(Target::Log(&self.filter()));
            } else if node.is_reader() {
                visit(Target::LogReader(node.reader_owner()));
            } else {
                visit(Target::Node(node));
            }
        }
    }
}

impl RouteTable {
    pub(crate) const fn len(&self) -> usize {
        self.holders.totals().routes
    }

    /// The number of filters that have a route. `None` until all dropped routes have been swept,
    /// because they may be the only ones of their rows.
    pub(super) fn filter_count(&self) -> Option<usize> {
        (!self.holders.has_dropped_routes()).then_some(self.row_count)
    }

    pub(crate) const fn digest(&self) -> Digest {
        self.holders.totals().digest
    }

    /// What the routes count towards the quotas.
    pub(crate) const fn bytes(&self) -> usize {
        self.holders.totals().bytes
    }

    /// Whether any client subscribes to `disconnected` client events.
    pub(crate) const fn has_disconnect_subscribers(&self) -> bool {
        self.holders.totals().disconnect_routes > 0
    }

    pub(crate) fn has_holder(&self, node: NodeId) -> bool {
        self.holders.slot_of(node).is_some()
    }

    /// Each holder with the digest of its routes.
    pub(crate) fn holders(&self) -> impl Iterator<Item = (Origin, Digest)> {
        let holders = self.holders.iter();
        holders.map(|(holder, totals)| (holder, totals.digest))
    }

    const fn section(&self, section: Section) -> &PackedMap {
        &self.sections[section as usize]
    }

    const fn row<'a>(&'a self, key: &'a [u8], value: &'a [u8]) -> Row<'a> {
        Row {
            key,
            value,
            holders: &self.holders,
        }
    }

    pub(crate) fn holders_of(
        &self,
        filter: &TopicFilter,
    ) -> impl Iterator<Item = Origin> + use<'_> {
        let value = self.section(Section::of(filter)).get(&encode_key(filter));
        decode_slots(value.unwrap_or_default()).filter_map(|slot| self.holders.holder(slot))
    }

    pub(crate) fn contains(&self, node: NodeId, filter: &TopicFilter) -> bool {
        self.has_holder(node) && self.holders_of(filter).any(|holder| holder.node == node)
    }

    /// Converts the rows of one section in key order, from the pattern `from` on.
    pub(crate) fn scan<T, F: FnMut(Row<'_>) -> T>(
        &self,
        section: Section,
        from: &str,
        mut convert: F,
    ) -> impl Iterator<Item = T> + use<'_, T, F> {
        let rows = self.section(section);
        rows.scan(from.as_bytes(), move |key, value| {
            Some(convert(self.row(key, value)))
        })
    }

    /// Like [`Self::scan`], for the rows whose patterns are in `range`.
    pub(super) fn scan_range<T, F: FnMut(Row<'_>) -> T>(
        &self,
        section: Section,
        range: NameRange,
        from: &str,
        mut convert: F,
    ) -> impl Iterator<Item = T> + use<'_, T, F> {
        let start = from.max(range.start.as_str()).to_owned();
        let rows = self.section(section);
        rows.scan(start.as_bytes(), move |key, value| {
            range.extends_to(key).then(|| convert(self.row(key, value)))
        })
    }

    /// The shared filters from the text `from` on, in order. Some may have only dropped routes.
    pub(super) fn groups(&self, from: &str) -> impl Iterator<Item = TopicFilter> + use<'_> {
        self.group_names.scan(from.as_bytes(), |name, _| {
            let name = well_formed(str::from_utf8(name).ok());
            Some(well_formed(TopicFilter::stored(name).ok()))
        })
    }

    pub(crate) fn insert(&mut self, holder: Origin, filter: &TopicFilter) {
        self.sweep_debt += ROWS_PER_INSERT * sweep_work(filter.as_str().len());
        self.update_row(filter, |row| row.add(holder));
    }

    pub(crate) fn remove(&mut self, node: NodeId, filter: &TopicFilter) {
        self.update_row(filter, |row| row.remove(node));
    }

    /// Like `remove` followed by `insert`.
    pub(crate) fn transfer(&mut self, from: NodeId, to: Origin, filter: &TopicFilter) {
        self.update_row(filter, |row| {
            row.remove(from);
            row.add(to);
        });
    }

    /// Hides all routes of `node` without visiting them. [`Self::sweep`] frees them.
    pub(crate) fn drop_routes(&mut self, node: NodeId) {
        self.holders.drop_routes(node);
    }

    /// Frees the dropped routes in the row of `filter`, and lets `update` change the others.
    fn update_row(&mut self, filter: &TopicFilter, update: impl FnOnce(&mut RowEditor<'_>)) {
        let holders = &mut self.holders;
        let mut existed = false;
        let mut slots = Slots::new();
        self.sections[Section::of(filter) as usize].update(&encode_key(filter), |old| {
            existed = old.is_some();
            for slot in decode_slots(old.unwrap_or_default()) {
                if holders.holder(slot).is_some() {
                    slots.push(slot);
                } else {
                    holders.uncount_route(slot, filter);
                }
            }
            update(&mut RowEditor {
                filter,
                holders,
                slots: &mut slots,
            });
            let mut value = Writer::default();
            for slot in &slots {
                value.varint(*slot as u64);
            }
            (!slots.is_empty()).then_some(value)
        });
        let exists = !slots.is_empty();
        if exists != existed {
            self.record_row(filter, exists);
        }
    }

    /// Updates what is derived from the set of rows, after one was created or deleted.
    fn record_row(&mut self, filter: &TopicFilter, exists: bool) {
        if exists {
            self.row_count += 1;
            self.deep_patterns.add(filter.pattern());
        } else {
            self.row_count -= 1;
            self.deep_patterns.remove(filter.pattern());
        }
        if filter.share_group().is_some() {
            let name = filter.as_str().as_bytes();
            self.group_names.update(name, |_| exists.then(Vec::new));
        }
    }

    /// Frees a bounded number of dropped routes. Does not change the result of any lookup.
    pub(crate) fn sweep(&mut self) {
        let mut budget = ROWS_PER_SWEEP + mem::take(&mut self.sweep_debt);
        if !self.holders.has_dropped_routes() {
            return;
        }
        let (section, from) = mem::take(&mut self.sweep_position);
        let mut cursor = self.sections[section as usize].seek(&from);
        let mut swept = Vec::new();
        while budget > 0
            && let Some((key, value)) = cursor.next_row()
        {
            budget = budget.saturating_sub(sweep_work(key.len()));
            if decode_slots(value).any(|slot| self.holders.holder(slot).is_none()) {
                swept.push(self.row(key, value).filter());
            }
        }
        self.sweep_position = match cursor.next_row() {
            Some((key, _)) => (section, key.to_vec()),
            None => (section.other(), Vec::new()),
        };
        drop(cursor);
        for filter in swept {
            self.update_row(&filter, |_| {});
        }
    }

    /// Visits those of `rows` whose filters match `topic`.
    pub(crate) fn for_each_match(&self, topic: &str, rows: Rows, visit: &mut dyn FnMut(Row<'_>)) {
        let mut exact = self.section(Section::Exact).seek(topic.as_bytes());
        self.visit_pattern(&mut exact, topic.as_bytes(), rows, visit);
        self.deep_patterns.for_each_candidate(topic, |pattern| {
            exact.seek(pattern.as_bytes());
            self.visit_pattern(&mut exact, pattern.as_bytes(), rows, visit);
        });
        self.walk_trie(topic, rows, visit);
    }

    /// Visits the plain filter and the shared subscriptions with the pattern that `cursor` has sought.
    fn visit_pattern(
        &self,
        cursor: &mut Cursor<'_>,
        pattern: &[u8],
        rows: Rows,
        visit: &mut dyn FnMut(Row<'_>),
    ) {
        while let Some(next @ (None | Some(GROUP_SEPARATOR))) = cursor.peek_after(pattern)
            && (next.is_none() || rows == Rows::All)
            && let Some((key, value)) = cursor.next_row()
        {
            visit(self.row(key, value));
        }
    }

    fn walk_trie(&self, topic: &str, rows: Rows, visit: &mut dyn FnMut(Row<'_>)) {
        let topic = Writer::concat(&[topic.as_bytes(), b"/"]);
        let mut matcher = Matcher::new(&topic);
        let mut cursor = self.section(Section::Trie).seek(&[]);
        while let Some((shared, suffix)) = cursor.peek() {
            if matcher.matches(shared, suffix) {
                if rows == Rows::Plain
                    && let Some(after_groups) = matcher.pass_groups()
                {
                    cursor.seek(after_groups);
                    continue;
                }
                let (key, value) = well_formed(cursor.next_row());
                visit(self.row(key, value));
            } else if let Some(candidate) = matcher.next_candidate() {
                cursor.seek(candidate);
            } else {
                return;
            }
        }
    }

    /// The holder of each slot. A snapshot consists of these, followed by the pages.
    pub(crate) fn slots(&self) -> Vec<Option<Origin>> {
        self.holders.by_slot()
    }

    pub(crate) fn pages(&self, section: Section) -> Pages {
        self.section(section).pages()
    }

    /// Starts to restore a table. `None` if the slots are malformed.
    pub(crate) fn with_slots(slots: Vec<Option<Origin>>) -> Option<Self> {
        Some(Self {
            holders: Holders::from_slots(slots)?,
            ..Self::default()
        })
    }

    /// See [`PackedMap::append_page`]. After a failure, the table must be discarded.
    pub(crate) fn append_page(&mut self, section: Section, page: &[u8]) -> Option<()> {
        let holders = &mut self.holders;
        let mut filters = Vec::new();
        self.sections[section as usize].append_page(page, |key, value| {
            let filter = decode_key(key)?;
            if Section::of(&filter) != section || *encode_key(&filter) != *key {
                return None;
            }
            let mut previous = None;
            for slot in decode_slots(value) {
                if slot >= holders.slot_count() {
                    return None;
                }
                if let Some(holder) = holders.holder(slot)
                    && previous.replace(holder.node) >= Some(holder.node)
                {
                    return None;
                }
                holders.count_route(slot, &filter);
            }
            filters.push(filter);
            Some(())
        })?;
        for filter in filters {
            self.record_row(&filter, true);
        }
        Some(())
    }

    /// Asserts that everything derived agrees with the rows.
    pub(crate) fn validate(&self) {
        let mut copy = well_formed(Self::with_slots(self.slots()));
        for section in Section::ALL {
            self.section(section).validate();
            for page in self.pages(section) {
                well_formed(copy.append_page(section, &page));
            }
        }
        assert_eq!(self.holders, copy.holders);
        assert_eq!(self.row_count, copy.row_count);
        assert_eq!(self.deep_patterns.shapes(), copy.deep_patterns.shapes());
        assert!(self.groups("").eq(copy.groups("")));
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;

    use proptest::collection::vec;
    use proptest::prelude::*;

    use super::*;
    use crate::samples::{filter, origin};
    use crate::topic::name::TopicName;

    fn rows(table: &RouteTable) -> [usize; 2] {
        Section::ALL.map(|section| table.scan(section, "", |_| ()).count())
    }

    /// Also checks the match of only the plain rows.
    fn matches(table: &RouteTable, topic: &str) -> Vec<(u64, TopicFilter)> {
        let all = matches_among(table, topic, Rows::All);
        let mut plain = all.clone();
        plain.retain(|(_, filter)| filter.share_group().is_none());
        assert_eq!(matches_among(table, topic, Rows::Plain), plain);
        all
    }

    fn matches_among(table: &RouteTable, topic: &str, rows: Rows) -> Vec<(u64, TopicFilter)> {
        let mut found = Vec::new();
        table.for_each_match(topic, rows, &mut |row| {
            found.extend(
                row.holders()
                    .map(|holder| (holder.node.get(), row.filter())),
            );
        });
        found.sort();
        found
    }

    /// `!` sorts before both wildcards, and `$` between them. The optional prefix makes it deep.
    const FILTER: &str =
        r"(\$share/[gh]/)?(a/\+/a/a/a/a/a/)?(([a!$+]|\+|a[a!]?)?/){0,3}([a!$+#]|#|a[a!]?)?";
    const TOPIC: &str = r"(a/a/a/a/a/a/a/)?(([a!$]|a[a!]?)?/){0,3}([a!$]|a[a!]?)?";

    proptest! {
        #[test]
        fn matches_what_the_filters_match(
            steps in vec((0..20_u8, 1..4_u64, FILTER), 0..200),
            topics in vec(TOPIC, 30),
        ) {
            let mut table = RouteTable::default();
            let mut routes = BTreeSet::new();
            for (action, node, text) in steps {
                let Ok(filter) = TopicFilter::new(text) else { continue };
                match action {
                    0 => {
                        table.drop_routes(NodeId::new(node));
                        routes.retain(|(holder, _)| *holder != node);
                    }
                    1 => table.sweep(),
                    2..6 => {
                        let next = routes.range((node, filter.clone())..).next().cloned();
                        let route = next.unwrap_or((node, filter));
                        table.remove(NodeId::new(route.0), &route.1);
                        routes.remove(&route);
                    }
                    _ => {
                        table.insert(origin(node, 1), &filter);
                        routes.insert((node, filter));
                    }
                }
            }
            table.validate();
            let mut rebuilt = RouteTable::default();
            for (node, filter) in &routes {
                rebuilt.insert(origin(*node, 1), filter);
            }
            prop_assert_eq!(table.holders.totals(), rebuilt.holders.totals());
            for topic in topics.into_iter().filter_map(|text| TopicName::new(text).ok()) {
                let expected = routes.iter().filter(|(_, filter)| filter.matches(&topic));
                prop_assert_eq!(matches(&table, topic.as_str()), Vec::from_iter(expected.cloned()));
            }
        }
    }

    #[test]
    fn overlapping_filters_match_across_pages_and_long_keys() {
        let long = "g".repeat(200);
        let mut patterns = vec![String::new()];
        let mut filters = vec![filter("#")];
        for level in ["a", "", "bb", "!", "c", "dd", "e", "f"] {
            let extend = |prefix: &String| [format!("{prefix}+/"), format!("{prefix}{level}/")];
            patterns = patterns.iter().flat_map(extend).collect();
            for prefix in &patterns {
                filters.push(filter(&format!("{prefix}#")));
                filters.push(filter(&format!("{prefix}+")));
            }
            filters.push(filter(&format!("$share/{long}1/{}#", patterns[0])));
            filters.push(filter(&format!("$share/{long}2/{}#", patterns[0])));
            filters.push(filter(&format!("{}{long}/#", patterns[0])));
        }
        filters.sort();
        let mut table = RouteTable::default();
        for filter in &filters {
            table.insert(origin(1, 1), filter);
        }
        for text in [
            "a//bb/!/c/dd/e/f",
            "a//bb/!/c/dd/e/f/g/h",
            "a//b/!/c/ddd/e/x",
            "///////",
            "$a//bb",
        ] {
            let topic = TopicName::new(text).unwrap();
            let matching = filters.iter().filter(|filter| filter.matches(&topic));
            let expected = matching.map(|filter| (1, filter.clone()));
            assert_eq!(matches(&table, text), Vec::from_iter(expected), "{text}");
        }
    }

    #[test]
    fn match_of_plain_rows_passes_over_the_groups_of_each_pattern() {
        let mut table = RouteTable::default();
        // The last is as long as a pattern that matches `/` can be.
        for pattern in ["/", "#", "+/+", "+/+/#"] {
            table.insert(origin(1, 1), &filter(pattern));
            for group in 0..200 {
                table.insert(origin(1, 1), &filter(&format!("$share/{group}/{pattern}")));
            }
        }
        let mut visited = 0;
        table.for_each_match("/", Rows::Plain, &mut |_| visited += 1);
        assert_eq!(visited, 4);
        assert_eq!(matches(&table, "/").len(), 4 * 201);
    }

    #[test]
    fn dropped_routes_vanish_at_once_and_are_freed_gradually() {
        let mut table = RouteTable::default();
        for number in 0..3 * ROWS_PER_SWEEP {
            table.insert(origin(1, 1), &filter(&number.to_string()));
        }
        table.insert(origin(1, 1), &filter("$share/g/#"));
        table.sweep();
        table.drop_routes(NodeId::new(1));
        assert_eq!(matches(&table, "999"), []);
        table.sweep();
        assert_eq!(rows(&table), [2 * ROWS_PER_SWEEP, 1]);

        // A route of the node's next incarnation survives the sweeps.
        table.insert(origin(1, 2), &filter("999"));
        for _ in 0..3 {
            table.sweep();
            table.validate();
        }
        assert!(!table.holders.has_dropped_routes());
        assert_eq!(rows(&table), [1, 0]);
        assert_eq!(matches(&table, "999"), [(1, filter("999"))]);
    }
}
