//! Messages out of the message log, for groups that have a member whose session the cluster keeps.
//!
//! One reactor asks for all members of a group that this node has, and hands out what it gets as if it
//! had been published here. What a member lets go of without an acknowledgement goes back.

use std::collections::BTreeMap;
use std::sync::Arc;

use quorate_model::ids::{NodeId, Revision};
use quorate_model::message_log::Assignment;
use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::message::MessageRef;
use quorate_mqtt::moment::MonotonicTime;
use quorate_mqtt::session::{DeliveryLease, DeliveryOutcome, DropReason, GroupNumber};

use super::Reactor;
use super::publishing::MOST_TRIED;
use crate::deadlines::Timer;
use crate::message_log::{GroupConsumer, MemberStatus};
use crate::routing::{RedispatchReason, Target};

/// How often it is looked what members have settled.
const SWEEP_MS: u64 = 64;
/// And for groups that the log has messages for since then.
const LOOK_MS: u64 = 1_000;

#[derive(Debug, Default)]
pub(super) struct GroupConsumers {
    /// One for each shard.
    pulls: BTreeMap<TopicFilter, Vec<GroupConsumer>>,
    is_armed: bool,
    /// When it was last looked for others.
    looked: MonotonicTime,
}

impl Reactor {
    /// The group has a member more, or one that has come back.
    pub(super) fn on_member(&mut self, group: &TopicFilter) {
        self.look_at_group(group);
        if !self.groups.is_armed {
            self.arm_groups();
        }
    }

    /// Another node may have got the first member whose session is kept.
    fn look_at_groups(&mut self) {
        let mut is_log_used = false;
        let control = &self.shared.control;
        control.view(&mut |view| is_log_used = view.is_log_used());
        if !is_log_used {
            return;
        }
        let router = self.shared.router();
        let here = |group: &&TopicFilter| self.shared.home_of(group.as_str()) == self.number;
        let here: Vec<TopicFilter> = router.groups().filter(here).cloned().collect();
        drop(router);
        here.iter().for_each(|group| self.look_at_group(group));
    }

    fn look_at_group(&mut self, group: &TopicFilter) {
        if self.groups.pulls.contains_key(group) || self.wanted_as_of(group).is_none() {
            return;
        }
        self.open_log();
        let pulls = (0..self.log.reach.len()).map(|_| GroupConsumer::default());
        self.groups.pulls.insert(group.clone(), pulls.collect());
        self.ask_for_group(group);
    }

    /// As of which entry the log has messages for members of the group that are here, if it has.
    fn wanted_as_of(&self, group: &TopicFilter) -> Option<Revision> {
        if self.is_fenced || self.shared.router().attended(group).is_none() {
            return None;
        }
        let mut as_of = None;
        self.shared.control.view(&mut |view| {
            let is_logged = view.has_route(NodeId::LOG, group);
            as_of = is_logged.then(|| view.revision());
        });
        as_of
    }

    fn members_of(&self, group: &TopicFilter, wanted: Option<Revision>) -> MemberStatus {
        match wanted {
            None => MemberStatus::Away,
            Some(_) if self.shared.router().has_room(group) => MemberStatus::Free,
            Some(_) => MemberStatus::Busy,
        }
    }

    fn arm_groups(&mut self) {
        let patience_ms = match self.groups.pulls.is_empty() {
            true => LOOK_MS,
            false => SWEEP_MS,
        };
        self.groups.is_armed = true;
        self.deadlines
            .add(self.now.plus_millis(patience_ms), Timer::Groups);
    }

    pub(super) fn on_groups_deadline(&mut self) {
        self.groups.is_armed = false;
        let is_look_due = self.groups.looked.plus_millis(LOOK_MS) <= self.now;
        let groups: Vec<TopicFilter> = self.groups.pulls.keys().cloned().collect();
        for group in groups {
            if is_look_due && let Some(pulls) = self.groups.pulls.get_mut(&group) {
                pulls.iter_mut().for_each(GroupConsumer::wonder);
            }
            self.ask_for_group(&group);
        }
        if is_look_due {
            self.groups.looked = self.now;
            self.look_at_groups();
        }
        let is_any = self.shared.router().groups().next().is_some();
        if is_any || !self.groups.pulls.is_empty() {
            self.arm_groups();
        }
    }

    /// For as long as it has members here whose clients are there.
    fn ask_for_group(&mut self, group: &TopicFilter) {
        let wanted = self.wanted_as_of(group);
        let members = self.members_of(group, wanted);
        let affinity = self.shared.config.shared_strategy.affinity();
        let Some(pulls) = self.groups.pulls.get_mut(group) else {
            return;
        };
        for (shard, pull) in (0..).zip(pulls.iter_mut()) {
            pull.sweep();
            let known = wanted.unwrap_or_default();
            if let Some(wish) = pull.wish(shard, group, known, members, affinity) {
                self.shared.ask_for_group(self.number, wish);
            }
        }
        if wanted.is_none() && pulls.iter().all(GroupConsumer::is_idle) {
            self.groups.pulls.remove(group);
        }
    }

    /// `dealt` is none without an answer, and has none if the log has nothing for the group.
    pub(super) fn on_dealt(
        &mut self,
        group: &TopicFilter,
        shard: u8,
        dealt: Option<Option<Assignment>>,
    ) {
        let Some(pull) = self.pull(group, shard) else {
            return;
        };
        if matches!(dealt, Some(None)) {
            return pull.forget();
        }
        let dealt = dealt.flatten();
        pull.on_answer(dealt.as_ref());
        if let Some(dealt) = dealt {
            self.hand_to_members(group, shard, &dealt);
        }
        let wanted = self.wanted_as_of(group);
        let members = self.members_of(group, wanted);
        let affinity = self.shared.config.shared_strategy.affinity();
        let Some(pull) = self.pull(group, shard) else {
            return;
        };
        // What nobody had room for is asked for later.
        if !pull.sweep()
            && let Some(known) = wanted
            && let Some(wish) = pull.wish(shard, group, known, members, affinity)
        {
            self.shared.ask_for_group(self.number, wish);
        }
    }

    fn pull(&mut self, group: &TopicFilter, shard: u8) -> Option<&mut GroupConsumer> {
        let pulls = self.groups.pulls.get_mut(group)?;
        pulls.get_mut(usize::from(shard))
    }

    fn hand_to_members(&mut self, group: &TopicFilter, shard: u8, dealt: &Assignment) {
        for found in dealt.portion.messages() {
            let pull = self.pull(group, shard);
            let loan = pull.and_then(|pull| pull.lend(found.number, dealt.is_again));
            let number: Option<GroupNumber> = self.shared.router().attended(group);
            let (Some(loan), Some(number)) = (loan, number) else {
                continue;
            };
            let Some(logged) = self.open_logged(shard, &found) else {
                loan.settle();
                continue;
            };
            let mut routed = std::mem::take(&mut self.scratch.routed);
            let router = self.shared.router();
            let message = &logged.message;
            router.route_to_group(number, message, self.number, &mut routed);
            drop(router);
            routed.lend(&loan);
            drop(loan);
            self.deliver_all(&logged.message, &mut routed);
            self.scratch.routed = routed;
            if self.has_heavy_output {
                self.write_heavy();
            }
        }
    }

    /// What the member does not take goes back to its group.
    pub(super) fn deliver_lent(
        &mut self,
        message: &MessageRef<'_>,
        mut target: Target,
        loan: &Arc<DeliveryLease>,
    ) {
        if self.sessions[target.session].connection.is_none() {
            return;
        }
        let (fate, dropped) = self.deliver_target(message, &mut target, None);
        let is_full = fate == DeliveryOutcome::Dropped(DropReason::QueueFull);
        if is_full {
            loan.want();
        }
        if (is_full || fate == DeliveryOutcome::Dropped(DropReason::TooLarge))
            && let Some(group) = target.group
            && target.tried < MOST_TRIED
        {
            let why = RedispatchReason::Unwilling {
                tried: target.tried + 1,
            };
            if self.deliver_to_heir(message, target.session, group, why, Some(loan)) {
                return;
            }
        }
        let is_over = match fate {
            DeliveryOutcome::Sent => message.traits.qos.min(target.qos) == QoS::AtMostOnce,
            DeliveryOutcome::Dropped(DropReason::Expired) => true,
            // Nobody takes one of that size.
            DeliveryOutcome::Dropped(DropReason::TooLarge) => !loan.is_wanted(),
            DeliveryOutcome::Dropped(DropReason::QueueFull | DropReason::Offline) => return,
            DeliveryOutcome::Queued | DeliveryOutcome::Known | DeliveryOutcome::Deferred => false,
        };
        if is_over {
            loan.settle();
        }
        self.on_delivered(fate, dropped);
    }
}
