//! Applies the commands that change client bans and cluster-wide settings in the replicated state.
//! Both are limited in size and number.
//!
//! `Execution` is the context of the command being applied. A handler reads the tables through
//! `view` and modifies them only with `emit`, which applies a `Change` and records it for the nodes
//! that replicate the tables from outside Raft. `time` comes from the Raft entry, so it is the same
//! on every replica.

use crate::cluster::ban::{Ban, BanSubject};
use crate::limits;
use crate::state::apply::execute::{CommandResult, Execution, too_large};
use crate::state::change::Change;
use crate::state::reply::{CommandLimit, Reply};

impl Execution<'_> {
    /// Adds or replaces the ban on `subject`, which is a client ID, a user or an address.
    pub(in crate::state) fn ban(&mut self, subject: &BanSubject, ban: &Ban) -> CommandResult {
        if !subject.is_within_limits() || ban.reason.len() > limits::MAX_BAN_TEXT_BYTES {
            return Err(too_large(CommandLimit::BanText, limits::MAX_BAN_TEXT_BYTES));
        }
        let is_new = self.view.ban(subject).is_none();
        if is_new && self.view.ban_count() >= limits::MAX_BANS {
            self.remove_expired_bans();
            if self.view.ban_count() >= limits::MAX_BANS {
                return Err(too_large(CommandLimit::Bans, limits::MAX_BANS));
            }
        }
        let (subject, ban) = (subject.clone(), ban.clone());
        self.emit(Change::BanSet { subject, ban });
        Ok(Reply::Done)
    }

    fn remove_expired_bans(&mut self) {
        let bans = self.view.bans_from(None);
        let expired = bans.filter(|(_, ban)| ban.has_expired(self.time));
        let expired: Vec<BanSubject> = expired.map(|(subject, _)| subject.clone()).collect();
        for subject in expired {
            self.emit(Change::BanRemoved { subject });
        }
    }

    pub(in crate::state) fn unban(&mut self, subject: &BanSubject) -> CommandResult {
        if self.view.ban(subject).is_some() {
            let subject = subject.clone();
            self.emit(Change::BanRemoved { subject });
        }
        Ok(Reply::Done)
    }

    pub(in crate::state) fn set_setting(&mut self, key: &str, value: &str) -> CommandResult {
        if key.len() > limits::MAX_SETTING_KEY_BYTES {
            return Err(too_large(
                CommandLimit::SettingKey,
                limits::MAX_SETTING_KEY_BYTES,
            ));
        }
        if value.len() > limits::MAX_SETTING_VALUE_BYTES {
            let limit = limits::MAX_SETTING_VALUE_BYTES;
            return Err(too_large(CommandLimit::SettingValue, limit));
        }
        let is_new = self.view.setting(key).is_none();
        if is_new && self.view.setting_count() >= limits::MAX_SETTINGS {
            return Err(too_large(CommandLimit::Settings, limits::MAX_SETTINGS));
        }
        let (key, value) = (key.to_owned(), value.to_owned());
        self.emit(Change::SettingSet { key, value });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn remove_setting(&mut self, key: &str) -> CommandResult {
        if self.view.setting(key).is_some() {
            let key = key.to_owned();
            self.emit(Change::SettingRemoved { key });
        }
        Ok(Reply::Done)
    }
}
