//! Counts how often runs reached elections, crashes and so on. Tests assert minimums, to catch a
//! scenario that passes only because it no longer exercises anything.

use std::collections::BTreeMap;
use std::fmt;
use std::ops::AddAssign;

#[derive(Debug, Clone, Default)]
pub struct Coverage(BTreeMap<String, u64>);

impl Coverage {
    pub fn count(&mut self, counter: &str) {
        self.add(counter, 1);
    }

    pub fn add(&mut self, counter: &str, amount: u64) {
        *self.0.entry(counter.to_owned()).or_default() += amount;
    }

    pub fn get(&self, counter: &str) -> u64 {
        self.0.get(counter).copied().unwrap_or_default()
    }

    /// The counters that were added to but are still zero.
    pub fn zeros(&self) -> Vec<&str> {
        let zeros = self.0.iter().filter(|(_, count)| **count == 0);
        zeros.map(|(counter, _)| counter.as_str()).collect()
    }
}

impl AddAssign<&Self> for Coverage {
    fn add_assign(&mut self, other: &Self) {
        for (counter, amount) in &other.0 {
            self.add(counter, *amount);
        }
    }
}

impl fmt::Display for Coverage {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let counters = self
            .0
            .iter()
            .map(|(counter, count)| format!("{count} {counter}"));
        formatter.write_str(&counters.collect::<Vec<_>>().join(", "))
    }
}
