//! Everybody ends up with the same retained messages.

use std::collections::{BTreeMap, BTreeSet};

use super::{CheckResult, SECOND, seconds};
use crate::history::{Micros, Phase};
use crate::story::{IndexedHistory, Read, Sent};

/// Until then, what was never acknowledged may be written: its node may have been cut off.
const ON_ITS_WAY: Micros = 30 * SECOND;

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    let Some(settled) = story.phase(Phase::Settled) else {
        return judgement;
    };
    let mut last = BTreeMap::<&str, Vec<&Read>>::new();
    for read in story.reads.iter().filter(|read| read.began >= settled) {
        last.entry(&read.topic).or_default().push(read);
    }
    let mut retained = BTreeMap::<&str, Vec<&Sent>>::new();
    for sent in story.messages.values().filter(|it| it.message.retain) {
        retained.entry(&sent.message.topic).or_default().push(sent);
    }
    for (topic, reads) in last {
        judgement.checked += reads.len() as u64;
        let values: BTreeSet<Option<&str>> = reads.iter().map(|read| value(read)).collect();
        let told = reads.iter().map(|read| {
            let node = story.connections.get(&read.connection);
            let node = node.map_or("?", |it| &it.node);
            format!("{node} has {}", value(read).unwrap_or("nothing"))
        });
        let began = reads[0].began;
        if values.len() > 1 {
            let told: Vec<String> = told.collect();
            let what = format!("Of what is retained on {topic}, {}.", told.join(", "));
            judgement.fault(began..story.end, &[topic], what);
            continue;
        }
        let written = retained.get(topic).map_or(&[][..], Vec::as_slice);
        let kept = value(reads[0]);
        if let Some(later) = lost(written, kept, began) {
            let (id, at) = (&later.message.id, seconds(later.began));
            let kept = kept.unwrap_or("nothing");
            let what = format!(
                "All nodes have kept {kept} on {topic}, though {id} was published after that, at \
                 {at}, and acknowledged."
            );
            judgement.fault(later.began..story.end, &[topic, id, kept], what);
        }
    }
    judgement
}

fn value(read: &Read) -> Option<&str> {
    read.answer.as_ref().map(|(_, id)| id.as_str())
}

/// One that was acknowledged before `read`, and that what is kept can't have replaced.
fn lost<'a>(written: &[&'a Sent], kept: Option<&str>, read: u64) -> Option<&'a Sent> {
    let kept = written.iter().find(|sent| Some(&*sent.message.id) == kept);
    let replaced_by = kept.map_or(0, |kept| {
        let sent = kept.repeated.unwrap_or(kept.began);
        kept.acknowledged.unwrap_or(sent + ON_ITS_WAY)
    });
    let mut later = written
        .iter()
        .filter(|sent| sent.acknowledged.is_some_and(|at| at < read) && replaced_by < sent.began);
    later.next().copied()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn nodes_that_differ_and_older_values_are_found() {
        let script = || {
            Script::new()
                .enter(1, "first", "rep1")
                .enter(2, "second", "rep2")
                .retain(1, "m1", "r")
                .acknowledge("m1")
                .retain(1, "m2", "r")
                .acknowledge("m2")
                .phase(Phase::Settled)
        };
        for (reads, expected) in [(["m2", "m2"], 0), (["m1", "m2"], 1), (["m1", "m1"], 1)] {
            let script = script().read(1, "r", reads[0]).read(2, "r", reads[1]);
            let judgement = check(&script.story());
            assert_eq!(judgement.violations.len(), expected, "{reads:?}");
        }
        for (later, expected) in [(SECOND, 0), (ON_ITS_WAY, 1)] {
            let script = Script::new()
                .enter(1, "first", "rep1")
                .retain(1, "m1", "r")
                .wait(later)
                .retain(1, "m2", "r")
                .acknowledge("m2")
                .phase(Phase::Settled)
                .read(1, "r", "m1");
            let judgement = check(&script.story());
            assert_eq!(judgement.violations.len(), expected, "{later}");
        }
        let nothing = script().read_nothing(1, "r").read_nothing(2, "r");
        let judgement = check(&nothing.story());
        assert_eq!(judgement.violations.len(), 1);
    }
}
