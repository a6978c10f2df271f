//! Nothing is left of those who are gone, and nothing is missing of those who are there.

use std::collections::BTreeSet;

use super::CheckResult;
use crate::history::Micros;
use crate::story::{IndexedHistory, Session};

/// Filter and node, or client and node.
type Pair<'a> = (&'a str, &'a str);

/// What nodes have to know, and what they may know.
struct Expected<'a> {
    what: &'static str,
    certain: BTreeSet<Pair<'a>>,
    possible: BTreeSet<Pair<'a>>,
}

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    let (routes, clients) = (routes(story), clients(story));
    for census in &story.censuses {
        let known = census.routes.iter().flat_map(|(filter, nodes)| {
            let nodes = nodes.iter();
            nodes.map(move |node| (filter.as_str(), node.as_str()))
        });
        routes.compare(&mut judgement, story, &census.node, &known.collect());
        let known = census.clients.iter();
        let known = known.map(|(client, node)| (client.as_str(), node.as_str()));
        clients.compare(&mut judgement, story, &census.node, &known.collect());
    }
    judgement
}

/// Those whose clients are there to the end.
fn connected(story: &IndexedHistory) -> impl Iterator<Item = &Session> {
    story.sessions.iter().filter(|session| {
        let last = session.connections.last();
        let last = last.and_then(|number| story.connections.get(number));
        session.ended.is_none() && last.is_some_and(|it| it.left.is_none())
    })
}

fn clients(story: &IndexedHistory) -> Expected<'_> {
    let clients = connected(story).map(|it| (it.client.as_str(), it.node.as_str()));
    let clients: BTreeSet<Pair<'_>> = clients.collect();
    Expected {
        what: "client",
        certain: clients.clone(),
        possible: clients,
    }
}

fn routes(story: &IndexedHistory) -> Expected<'_> {
    let held = connected(story).flat_map(|session| {
        let held = session.subscriptions.iter().filter(|it| it.until.is_none());
        held.map(|it| (it.filter.as_str(), session.node.as_str()))
    });
    // A subscription whose answer got lost may hold all the same.
    let asked = connected(story).flat_map(|session| {
        let asked = session.wishes.iter().filter(|it| it.until.is_none());
        asked.map(|it| (it.filter.as_str(), session.node.as_str()))
    });
    Expected {
        what: "route",
        certain: held.collect(),
        possible: asked.collect(),
    }
}

impl Expected<'_> {
    fn compare(
        &self,
        judgement: &mut CheckResult,
        story: &IndexedHistory,
        node: &str,
        known: &BTreeSet<Pair<'_>>,
    ) {
        judgement.checked += self.certain.union(known).count() as u64;
        let what = self.what;
        let ghosts = known.difference(&self.possible).map(|pair| {
            let (name, at) = pair;
            (
                pair,
                format!("{node} knows a {what} that is a ghost: {name} on {at}."),
            )
        });
        let missing = self.certain.difference(known).map(|pair| {
            let (name, at) = pair;
            (
                pair,
                format!("{node} does not know the {what} {name} on {at}."),
            )
        });
        for ((name, at), tale) in ghosts.chain(missing) {
            judgement.fault(last_asked(story, name)..story.end, &[name, at], tale);
        }
    }
}

/// When a client of that name came last, or somebody subscribed to that filter.
fn last_asked(story: &IndexedHistory, name: &str) -> Micros {
    let connections = story.connections.values();
    let came = connections
        .filter(|it| it.client == name)
        .map(|it| it.asked);
    let wishes = story.sessions.iter().flat_map(|session| &session.wishes);
    let wished = wishes.filter(|it| it.filter == name).map(|it| it.since);
    came.chain(wished).max().unwrap_or(story.end)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn ghosts_and_their_opposite_are_found() {
        let script = || {
            Script::new()
                .enter(1, "there", "rep1")
                .subscribe(1, "a", 1)
                .enter(2, "gone", "rep1")
                .subscribe(2, "b", 1)
                .break_off(2)
        };
        for (routes, clients, expected) in [
            (&["a"][..], &["there"][..], 0),
            (&["a", "b"], &["there"], 1),
            (&["a"], &["there", "gone"], 1),
            (&[], &["there"], 1),
        ] {
            let script = script().census("core1", "rep1", routes, clients);
            let judgement = check(&script.story());
            assert_eq!(judgement.violations.len(), expected, "{judgement:?}");
        }
    }
}
