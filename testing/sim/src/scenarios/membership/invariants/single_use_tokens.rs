//! A join token admits only one node, even if several nodes present it.

use std::collections::BTreeMap;

use quorate_model::cluster::candidate::JoinCredential;
use quorate_model::cluster::event::EventKind;
use quorate_model::ids::{NodeId, TokenId};

use super::{Invariant, MembershipPlan};
use crate::scenarios::membership::event::{Event, Observation};

#[derive(Debug, Default)]
pub(super) struct SingleUseTokens {
    /// The first node that each token admitted.
    admitted: BTreeMap<TokenId, NodeId>,
}

impl Invariant<MembershipPlan> for SingleUseTokens {
    fn name(&self) -> &'static str {
        "single-use tokens"
    }

    fn observe(&mut self, event: &Event) -> Result<(), String> {
        let Observation::Applied(state) = &event.observation else {
            return Ok(());
        };
        for entry in &state.membership_events {
            let EventKind::Admitted {
                node,
                credential: JoinCredential::Token(token),
                ..
            } = entry
            else {
                continue;
            };
            let first_node = *self.admitted.entry(*token).or_insert(*node);
            if first_node != *node {
                return Err(format!(
                    "token {token} admitted both {first_node} and {node}"
                ));
            }
        }
        Ok(())
    }
}
