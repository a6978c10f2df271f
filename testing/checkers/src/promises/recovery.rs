//! The cluster heals by itself.

use super::{CheckResult, SECOND, seconds};
use crate::history::{Micros, Phase};
use crate::story::IndexedHistory;

const BOUND: Micros = 30 * SECOND;

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    let Some(healed) = story.phase(Phase::Healed) else {
        return judgement;
    };
    judgement.checked = 1;
    let settled = story.phase(Phase::Settled);
    let now = settled.unwrap_or(story.end);
    // Of a run that was given up before, nobody can tell.
    if now > healed + BOUND {
        let what = match settled {
            Some(_) => "The cluster was whole again only",
            None => "The cluster was not whole again",
        };
        let since = seconds(now - healed);
        judgement.fault(
            healed..now,
            &[],
            format!("{what} {since} after the load, and nothing had failed since then."),
        );
    }
    if let Some(settled) = settled.filter(|_| story.phase(Phase::Over).is_some()) {
        check_last_words(&mut judgement, story, settled);
    }
    judgement
}

/// When all is well, whoever comes is let in, and what is published is taken.
fn check_last_words(judgement: &mut CheckResult, story: &IndexedHistory, settled: Micros) {
    let knocks = story.connections.values();
    for knock in knocks.filter(|it| settled <= it.asked) {
        judgement.checked += 1;
        if knock.entered.is_none() {
            let (client, node, at) = (&knock.client, &knock.node, seconds(knock.asked));
            let what = format!("All was well again, and {node} did not let {client} in at {at}.");
            judgement.fault(knock.asked..story.end, &[client, node], what);
        }
    }
    let messages = story.messages.values();
    let words = messages.filter(|it| settled <= it.began && it.message.qos > 0 && !it.is_will);
    for sent in words {
        judgement.checked += 1;
        if sent.acknowledged.is_none() {
            let publisher = story.connection_of(sent);
            let (client, node) = publisher.map_or(("?", "?"), |it| (&it.client, &it.node));
            let (id, at) = (&sent.message.id, seconds(sent.began));
            let what = format!(
                "All was well again, and {node} never acknowledged {id}, which {client} published \
                 at {at}."
            );
            judgement.fault(sent.began..story.end, &[id, client], what);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::script::Script;

    #[test]
    fn a_cluster_that_stays_ill_is_found() {
        for (took, last, expected) in [
            (5 * SECOND, Phase::Settled, 0),
            (40 * SECOND, Phase::Settled, 1),
            (40 * SECOND, Phase::Over, 1),
            (5 * SECOND, Phase::Stopped, 0),
        ] {
            let script = Script::new().phase(Phase::Healed).wait(took).phase(last);
            let judgement = check(&script.story());
            assert_eq!(judgement.violations.len(), expected);
        }
    }
}
