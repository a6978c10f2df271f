//! A tree of one tenant's topics that have had a message, by plain name and in bounded memory.
//!
//! A *branch* is a topic with all topics below it. A message counts for every branch on its path
//! that the tree has room for, so the rate of a branch is exact even if its children are missing.
//! Each depth has its own budget: a million devices do not hide the other branches above them.

use std::collections::BTreeMap;

use quorate_model::retained::QoS;
use quorate_model::tenant;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::time::MonotonicTime;

use super::meter::{Meter, Rate};

const MAX_CHILDREN: usize = 500;
/// All further depths share the last budget.
const BUDGETS: usize = 8;
const BUDGET_BYTES: usize = 3 << 20;
/// This part of each budget is for the first children of a branch, so that a wide branch does not
/// hide the narrow ones beside it.
const RESERVED_BYTES: usize = 1 << 20;
const RESERVED_CHILDREN: usize = 3;
/// Charged for each branch in addition to its name. Includes the payload and a node of `children`.
const BRANCH_BYTES: usize = 512;
const MAX_PATH_BYTES: usize = 512;
const MAX_PAYLOAD_BYTES: usize = 128;
pub const MAX_REPORTED_BRANCHES: usize = 2_000;

const ROOT: usize = 0;

#[derive(Debug)]
pub(super) struct Tree {
    /// Branches are never removed, so their indexes stay valid.
    branches: Vec<Branch>,
    /// The memory of the branches at each depth, at most `BUDGET_BYTES`.
    used_bytes: [usize; BUDGETS],
}

#[derive(Debug, Default)]
struct Branch {
    children: BTreeMap<Box<str>, usize>,
    /// There was no room for one of its children.
    is_truncated: bool,
    meter: Meter,
    messages: u64,
    last: Option<(MonotonicTime, MessagePreview)>,
}

#[derive(Clone, Debug)]
pub struct MessagePreview {
    pub qos: QoS,
    pub retain: bool,
    pub payload_prefix: Vec<u8>,
    pub payload_size: usize,
}

#[derive(Debug)]
pub struct TreeReport {
    pub rate: Rate,
    pub branches: Vec<BranchReport>,
    /// The top level or this report lacks branches.
    pub is_truncated: bool,
}

#[derive(Debug)]
pub struct BranchReport {
    pub path: String,
    pub rate: Rate,
    pub messages: u64,
    pub has_children: bool,
    pub is_truncated: bool,
    /// The latest message of the topic `path`, with its age in milliseconds.
    pub last: Option<(u64, MessagePreview)>,
}

impl Default for Tree {
    fn default() -> Self {
        Self {
            branches: vec![Branch::default()],
            used_bytes: [0; BUDGETS],
        }
    }
}

impl Tree {
    pub(super) fn record(&mut self, message: &MessageRef<'_>, now: MonotonicTime) {
        let mut current = ROOT;
        self.branches[ROOT].count(message, now);
        let mut path_bytes = 0;
        for (depth, name) in tenant::plain(message.topic).split('/').enumerate() {
            path_bytes += name.len() + 1;
            let mut child = self.child(current, name);
            if child.is_none() && path_bytes <= MAX_PATH_BYTES {
                child = self.add_child(current, name, depth);
            }
            let Some(child) = child else {
                self.branches[current].is_truncated = true;
                return;
            };
            self.branches[child].count(message, now);
            current = child;
        }
        let payload = message.payload;
        let previous = self.branches[current].last.take();
        let mut payload_prefix = previous.map_or_else(Vec::new, |(_, last)| last.payload_prefix);
        payload[..payload.len().min(MAX_PAYLOAD_BYTES)].clone_into(&mut payload_prefix);
        let preview = MessagePreview {
            qos: message.meta.qos,
            retain: message.meta.retain,
            payload_prefix,
            payload_size: payload.len(),
        };
        self.branches[current].last = Some((now, preview));
    }

    fn child(&self, parent: usize, name: &str) -> Option<usize> {
        self.branches[parent].children.get(name).copied()
    }

    /// Returns `None` if there is no room.
    fn add_child(&mut self, parent: usize, name: &str, depth: usize) -> Option<usize> {
        let index = self.branches.len();
        let siblings = &mut self.branches[parent].children;
        let used_bytes = &mut self.used_bytes[depth.min(BUDGETS - 1)];
        let bytes = BRANCH_BYTES + name.len();
        let budget = if siblings.len() < RESERVED_CHILDREN {
            BUDGET_BYTES
        } else {
            BUDGET_BYTES - RESERVED_BYTES
        };
        if siblings.len() >= MAX_CHILDREN || *used_bytes + bytes > budget {
            return None;
        }
        *used_bytes += bytes;
        siblings.insert(name.into(), index);
        self.branches.push(Branch::default());
        Some(index)
    }

    fn find(&self, path: &str) -> Option<usize> {
        path.split('/')
            .try_fold(ROOT, |parent, name| self.child(parent, name))
    }

    /// Lists the top level and the children of the `expanded` paths.
    pub(super) fn report(
        &self,
        expanded: &[String],
        age_ms: u64,
        now: MonotonicTime,
    ) -> TreeReport {
        let root = &self.branches[ROOT];
        let mut report = TreeReport {
            rate: root.meter.rate(age_ms, now),
            branches: Vec::new(),
            is_truncated: root.is_truncated,
        };
        // A map, so that a repeated path is listed once.
        let mut parents = BTreeMap::from([(String::new(), ROOT)]);
        for path in expanded {
            if let Some(parent) = self.find(path) {
                parents.insert(format!("{path}/"), parent);
            }
        }
        for (prefix, parent) in parents {
            for (name, child) in &self.branches[parent].children {
                if report.branches.len() == MAX_REPORTED_BRANCHES {
                    report.is_truncated = true;
                    return report;
                }
                let path = format!("{prefix}{name}");
                let branch = self.branches[*child].report(path, age_ms, now);
                report.branches.push(branch);
            }
        }
        report
    }
}

impl Branch {
    fn count(&mut self, message: &MessageRef<'_>, now: MonotonicTime) {
        self.meter.record(message.payload, now);
        self.messages += 1;
    }

    fn report(&self, path: String, age_ms: u64, now: MonotonicTime) -> BranchReport {
        let last = self.last.clone();
        BranchReport {
            path,
            rate: self.meter.rate(age_ms, now),
            messages: self.messages,
            has_children: !self.children.is_empty(),
            is_truncated: self.is_truncated,
            last: last.map(|(time, preview)| (time.millis_until(now), preview)),
        }
    }
}

#[cfg(test)]
pub(super) mod tests {
    use quorate_mqtt::message::MessageMeta;

    use super::*;

    const NOW: MonotonicTime = MonotonicTime::from_millis(0);

    pub(in crate::telemetry::traffic) fn message(topic: &str) -> MessageRef<'_> {
        let meta = MessageMeta {
            qos: QoS::AtMostOnce,
            retain: false,
            expires: MonotonicTime::NEVER,
            publisher: None,
        };
        MessageRef::new(meta, topic, &[], &[7; 200])
    }

    fn counts(report: &TreeReport) -> Vec<(&str, u64)> {
        let branches = report.branches.iter();
        branches
            .map(|branch| (branch.path.as_str(), branch.messages))
            .collect()
    }

    #[test]
    fn lists_expanded_branches_including_empty_levels() {
        let mut tree = Tree::default();
        for topic in ["a", "a/b/c", "a/", "/x", "z/1"] {
            tree.record(&message(topic), NOW);
        }
        let expanded = ["a", "", "a", "unknown"].map(String::from);
        let report = tree.report(&expanded, 0, NOW);
        assert_eq!(
            counts(&report),
            [
                ("", 1),
                ("a", 3),
                ("z", 1),
                ("/x", 1),
                ("a/", 1),
                ("a/b", 1)
            ]
        );
        let (_, last) = report.branches[1].last.as_ref().unwrap();
        assert_eq!(last.payload_prefix.len(), MAX_PAYLOAD_BYTES);
        assert!(report.branches[2].last.is_none());
    }

    #[test]
    fn full_tree_counts_every_message_and_has_room_above_the_crowded_depth() {
        let mut tree = Tree::default();
        for number in 0..20_000 {
            let topic = format!("fleet/{}/{number}", number % 1_000);
            tree.record(&message(&topic), NOW);
        }
        tree.record(&message("alerts/fire/hall"), NOW);
        assert!(tree.find("alerts/fire/hall").is_some());
        assert!(tree.branches.len() < MAX_CHILDREN + BUDGET_BYTES / BRANCH_BYTES);
        let report = tree.report(&[String::from("alerts")], 0, NOW);
        assert_eq!(
            counts(&report),
            [("alerts", 1), ("fleet", 20_000), ("alerts/fire", 1)]
        );
        assert!(report.branches[1].is_truncated);
    }
}
