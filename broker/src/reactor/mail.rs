//! What others have for a reactor.

use quorate_mqtt::reason::ReasonCode;

use super::Reactor;
use crate::mailbox::ReactorEvent;

impl Reactor {
    pub(super) fn on_mail(&mut self) {
        let taken = self.shared.mailboxes[self.number.index()].take();
        if taken.was_crowded {
            self.shared.tell_of_room();
        }
        for mail in taken.mail {
            self.open_mail(mail);
        }
    }

    /// What this node may not do now waits until it may.
    pub(super) fn open_mail(&mut self, mail: ReactorEvent) {
        match mail {
            _ if self.is_fenced && mail.is_for_kept_sessions() => self.log.withheld.push(mail),
            ReactorEvent::Decided(answers) => self.on_decided(answers),
            ReactorEvent::Mismatch { commands, replies } => {
                panic!("{replies} replies to {commands} commands, not a reply for each command")
            }
            ReactorEvent::Parcels(parcels) => self.on_parcels(parcels),
            ReactorEvent::Arrived(connection) => self.settle(*connection),
            ReactorEvent::Room => self.on_room(),
            ReactorEvent::PasswordChecked { connection, user } => {
                self.on_password_checked(connection, user);
            }
            ReactorEvent::Newcomer(newcomer) => self.on_newcomer(newcomer),
            ReactorEvent::Received(received) => self.on_received(received),
            ReactorEvent::Accepted(accepted) => self.on_accepted(accepted),
            ReactorEvent::Orphans(orphans) => self.on_orphans(orphans),
            ReactorEvent::LineLoad => self.on_line_load(),
            ReactorEvent::Logged {
                waiters,
                is_written,
            } => self.on_logged(waiters, is_written),
            ReactorEvent::LogEnds => self.on_log_ends(),
            ReactorEvent::Found(round) => self.on_found(&round),
            ReactorEvent::CatchUp { shard, response } => self.on_catch_up(shard, response.as_ref()),
            ReactorEvent::Dealt {
                group,
                shard,
                dealt,
            } => {
                // Who may have been given up has none of them any more.
                let dealt = dealt.filter(|_| !self.is_fenced);
                self.on_dealt(&group, shard, dealt);
            }
            ReactorEvent::Member(group) => self.on_member(&group),
            ReactorEvent::Taken {
                client,
                epoch,
                done: _done,
            } => {
                self.flush_before_takeover(&client, |own| own < epoch);
                self.on_taken(client, epoch);
            }
            ReactorEvent::WillDue {
                client,
                epoch,
                will,
            } => self.on_offered(client, epoch, &will),
            ReactorEvent::Kicked { client, epoch } => self.on_kicked(&client, epoch),
            ReactorEvent::Wanted { client, epoch } => {
                self.flush_before_takeover(&client, |own| own <= epoch);
                self.on_wanted(&client, epoch);
            }
            ReactorEvent::Left(client) => self.on_left(&client),
            ReactorEvent::Describe {
                client,
                in_full,
                answer,
            } => {
                if let Some(report) = self.describe(&client, in_full) {
                    // Whoever asked may have gone.
                    let _ = answer.try_send(report);
                }
            }
            ReactorEvent::Banned(banned) => self.end_banned(&banned),
            ReactorEvent::Announce(done) => self.announce(&done),
            // Much time may have passed since it was written.
            ReactorEvent::Tenure => self.on_fenced(!self.shared.serves_at(self.shared.clock.now())),
            ReactorEvent::SendAway => self.send_all_away(ReasonCode::UseAnotherServer),
            ReactorEvent::Drain => self.drain(),
        }
    }

    /// Goes on with those that were held, for as long as there is room. It may be less than
    /// they wait for: there is room in one mailbox, and none in another.
    fn on_room(&mut self) {
        let mut mailboxes = self.shared.mailboxes.iter();
        self.outgoing.is_crowded = mailboxes.any(|mailbox| mailbox.is_crowded());
        self.release_held();
    }
}
