//! Who comes back goes on where it was.

use std::collections::BTreeMap;

use super::{CheckResult, seconds};
use crate::story::{Connection, IndexedHistory};

pub(super) fn check(story: &IndexedHistory) -> CheckResult {
    let mut judgement = CheckResult::default();
    let mut latest = BTreeMap::<&str, &Connection>::new();
    for connection in story.connections.values().filter(|it| it.is_lasting) {
        let Some(entered) = connection.entered else {
            continue;
        };
        let Some(former) = latest.insert(&connection.client, connection) else {
            continue;
        };
        let began = former.entered.unwrap_or(former.asked);
        judgement.checked += 1;
        if !connection.session_present {
            let (client, node) = (&connection.client, &connection.node);
            let what = format!(
                "{client} came to {node} at {}, and its session was gone, which it had on {} since \
                 {}.",
                seconds(entered),
                former.node,
                seconds(began)
            );
            judgement.fault(began..entered, &[client], what);
        }
    }
    judgement
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::history::FaultEffect;
    use crate::script::Script;

    #[test]
    fn a_session_that_is_gone_is_found_whatever_became_of_its_node() {
        for struck in ["core1", "rep1"] {
            let script = Script::new()
                .resume(1, "listener", "rep1")
                .break_off(1)
                .fault("killed", &[struck], FaultEffect::Death)
                .begin_anew(2, "listener", "rep1");
            let judgement = check(&script.story());
            assert_eq!(judgement.violations.len(), 1, "{struck}");
        }
        let kept = Script::new().resume(1, "listener", "rep1").break_off(1);
        let kept = kept.resume(2, "listener", "rep1");
        let judgement = check(&kept.story());
        assert_eq!((judgement.checked, judgement.violations.len()), (1, 0));
    }
}
