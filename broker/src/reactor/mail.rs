//! What others have for a reactor.

use quorate_mqtt::reason::ReasonCode;

use super::Reactor;
use crate::mailbox::Mail;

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
    pub(super) fn open_mail(&mut self, mail: Mail) {
        match mail {
            _ if self.is_fenced && mail.is_for_kept_sessions() => self.log.withheld.push(mail),
            Mail::Decided(answers) => self.on_decided(answers),
            Mail::Mismatch { commands, replies } => {
                panic!("{replies} replies to {commands} commands, not a reply for each command")
            }
            Mail::Parcels(parcels) => self.on_parcels(parcels),
            Mail::Arrived(connection) => self.settle(*connection),
            Mail::Room => self.on_room(),
            Mail::PasswordChecked { connection, user } => {
                self.on_password_checked(connection, user);
            }
            Mail::Newcomer(newcomer) => self.on_newcomer(newcomer),
            Mail::Received(received) => self.on_received(received),
            Mail::Accepted(accepted) => self.on_accepted(accepted),
            Mail::Orphans(orphans) => self.on_orphans(orphans),
            Mail::LineLoad => self.on_line_load(),
            Mail::Logged {
                waiters,
                is_written,
            } => self.on_logged(waiters, is_written),
            Mail::LogEnds => self.on_log_ends(),
            Mail::Found(round) => self.on_found(&round),
            Mail::CatchUp { shard, response } => self.on_catch_up(shard, response.as_ref()),
            Mail::Dealt {
                group,
                shard,
                dealt,
            } => {
                // Who may have been given up has none of them any more.
                let dealt = dealt.filter(|_| !self.is_fenced);
                self.on_dealt(&group, shard, dealt);
            }
            Mail::Member(group) => self.on_member(&group),
            Mail::Taken {
                client,
                epoch,
                done: _done,
            } => {
                self.flush_before_takeover(&client, |own| own < epoch);
                self.on_taken(client, epoch);
            }
            Mail::WillDue {
                client,
                epoch,
                will,
            } => self.on_offered(client, epoch, &will),
            Mail::Kicked { client, epoch } => self.on_kicked(&client, epoch),
            Mail::Wanted { client, epoch } => {
                self.flush_before_takeover(&client, |own| own <= epoch);
                self.on_wanted(&client, epoch);
            }
            Mail::Left(client) => self.on_left(&client),
            Mail::Describe {
                client,
                in_full,
                answer,
            } => {
                if let Some(report) = self.describe(&client, in_full) {
                    // Whoever asked may have gone.
                    let _ = answer.try_send(report);
                }
            }
            Mail::Banned(banned) => self.end_banned(&banned),
            Mail::Announce(done) => self.announce(&done),
            // Much time may have passed since it was written.
            Mail::Tenure => self.on_fenced(!self.shared.serves_at(self.shared.clock.now())),
            Mail::SendAway => self.send_all_away(ReasonCode::UseAnotherServer),
            Mail::Drain => self.drain(),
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
