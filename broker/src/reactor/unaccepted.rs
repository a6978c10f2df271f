//! Messages that are acknowledged when other nodes have them.

use quorate_model::mutant::Mutant;
use quorate_mqtt::reason::ReasonCode;
use quorate_mqtt::session::Input;

use super::Reactor;
use crate::neighbours::PendingAckId;
use crate::places::Slab;
use crate::proposals::Publisher;

/// They wait for as long as the cluster does not know whether a node is gone.
#[derive(Debug, Default)]
pub(super) struct PendingAcks {
    all: Slab<Waiting>,
    /// Counts them all, so that a late answer is not taken for another one.
    last: u32,
    /// Those that were published while nobody knew whether this node may still serve.
    withheld: Vec<PendingAckId>,
}

#[derive(Debug)]
struct Waiting {
    tenant: u32,
    publisher: Publisher,
    /// How many have not accepted it yet.
    parts: usize,
}

impl PendingAcks {
    /// The publisher is answered when this node and so many others have the message; and if
    /// this one is fenced, not before that is over.
    pub(super) fn add(&mut self, publisher: &mut Publisher, nodes: usize, is_fenced: bool) {
        self.last = self.last.wrapping_add(1);
        let outstanding = PendingAckId {
            place: self.all.vacant(),
            tenant: self.last,
        };
        publisher.outstanding = Some(outstanding);
        self.all.insert(Waiting {
            tenant: outstanding.tenant,
            publisher: *publisher,
            parts: 1 + nodes + usize::from(is_fenced),
        });
        if is_fenced {
            self.withheld.push(outstanding);
        }
    }

    /// One more node has to accept them.
    pub(super) fn add_part(&mut self, waiting: &[PendingAckId]) {
        for outstanding in waiting {
            if let Some(waiting) = self.find(*outstanding) {
                waiting.parts += 1;
            }
        }
    }

    /// Its publisher gets another answer, unless it has had one.
    pub(super) fn forget(&mut self, outstanding: PendingAckId) -> bool {
        let is_there = self.find(outstanding).is_some();
        if is_there {
            self.all.remove(outstanding.place);
        }
        is_there
    }

    fn find(&mut self, outstanding: PendingAckId) -> Option<&mut Waiting> {
        let waiting = self.all.get_mut(outstanding.place)?;
        (waiting.tenant == outstanding.tenant).then_some(waiting)
    }
}

impl Reactor {
    /// Each of them has been accepted by one more.
    pub(super) fn on_accepted(&mut self, accepted: Vec<PendingAckId>) {
        for outstanding in accepted {
            self.on_part(outstanding);
        }
    }

    pub(super) fn on_part(&mut self, outstanding: PendingAckId) {
        let Some(waiting) = self.unaccepted.find(outstanding) else {
            return;
        };
        waiting.parts -= 1;
        if waiting.parts == 0 {
            let waiting = self.unaccepted.all.remove(outstanding.place);
            self.acknowledge(&waiting.publisher);
        }
    }

    /// When this node may serve again, what it took meanwhile is as good as before.
    pub(super) fn on_fenced(&mut self, is_fenced: bool) {
        let is_fenced = is_fenced && !self.shared.is_mutant(Mutant::NoFencing)
            || self.is_fenced && self.shared.is_mutant(Mutant::StayingFenced);
        if self.is_fenced && !is_fenced {
            self.wake_all_backlogs();
        }
        self.is_fenced = is_fenced;
        if is_fenced {
            self.refuse_claimants();
        } else {
            let withheld = std::mem::take(&mut self.unaccepted.withheld);
            self.on_accepted(withheld);
            for mail in std::mem::take(&mut self.log.withheld) {
                self.open_mail(mail);
            }
        }
    }

    /// The cluster had given this node up: others may have had the clients of its receivers.
    pub(super) fn refuse_withheld(&mut self) {
        for outstanding in std::mem::take(&mut self.unaccepted.withheld) {
            self.refuse(outstanding);
        }
    }

    /// Nobody can say that all have the message.
    pub(super) fn refuse(&mut self, outstanding: PendingAckId) {
        let waiting = self.unaccepted.find(outstanding);
        let Some(publisher) = waiting.map(|waiting| waiting.publisher) else {
            return;
        };
        if self.unaccepted.forget(outstanding) {
            let refusal = Err(ReasonCode::UnspecifiedError);
            self.tell(&publisher, Input::Verdict(publisher.ticket, refusal));
        }
    }
}
