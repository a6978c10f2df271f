//! Bans and cluster-wide settings: plain rows with bounds.

use crate::cluster::ban::{Ban, BanSubject};
use crate::limits;
use crate::state::apply::execute::{Decision, Execution, too_large};
use crate::state::change::Change;
use crate::state::reply::{CommandLimit, Reply};

impl Execution<'_> {
    pub(in crate::state) fn ban(&mut self, subject: &BanSubject, ban: &Ban) -> Decision {
        if !subject.is_within_limits() || ban.reason.len() > limits::MAX_BAN_TEXT_BYTES {
            return Err(too_large(CommandLimit::BanText, limits::MAX_BAN_TEXT_BYTES));
        }
        let is_new = self.view.ban(subject).is_none();
        if is_new && self.view.ban_count() >= limits::MAX_BANS {
            self.clear_bans_that_are_over();
            if self.view.ban_count() >= limits::MAX_BANS {
                return Err(too_large(CommandLimit::Bans, limits::MAX_BANS));
            }
        }
        let (subject, ban) = (subject.clone(), ban.clone());
        self.emit(Change::BanSet { subject, ban });
        Ok(Reply::Done)
    }

    fn clear_bans_that_are_over(&mut self) {
        let over = self.view.bans_from(None);
        let over = over.filter(|(_, ban)| ban.is_over(self.time));
        let over: Vec<BanSubject> = over.map(|(subject, _)| subject.clone()).collect();
        for subject in over {
            self.emit(Change::BanRemoved { subject });
        }
    }

    pub(in crate::state) fn unban(&mut self, subject: &BanSubject) -> Decision {
        if self.view.ban(subject).is_some() {
            let subject = subject.clone();
            self.emit(Change::BanRemoved { subject });
        }
        Ok(Reply::Done)
    }

    pub(in crate::state) fn set_setting(&mut self, key: &str, value: &str) -> Decision {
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
        if self.is_skewed() {
            return Ok(Reply::Done);
        }
        let (key, value) = (key.to_owned(), value.to_owned());
        self.emit(Change::SettingSet { key, value });
        Ok(Reply::Done)
    }

    pub(in crate::state) fn remove_setting(&mut self, key: &str) -> Decision {
        if self.view.setting(key).is_some() {
            let key = key.to_owned();
            self.emit(Change::SettingRemoved { key });
        }
        Ok(Reply::Done)
    }
}
