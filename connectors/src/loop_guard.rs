//! Keeps bridged messages from looping.
//!
//! A message carries a *trail*: a mark for each connector that it has passed, and for each *place*
//! that it has been at. A place is a topic of one system. No connector passes a message twice, or
//! takes it to a place where it has been. A reply that copies the properties of its request has
//! another topic, and so is not mistaken for an echo.
//!
//! Any client can set a trail, so a connector *believes* one only if another connector seems to
//! have written it. It replaces any other trail with its own. So that a loop through an ordinary
//! client still ends, it then adds a mark to the message's *laps*, and stops a message that already
//! has that mark. A sink makes such a message a dead letter.

use std::fmt::Write;

use quorate_model::access::UserName;
use quorate_model::message_log::Author;
use quorate_model::stable_hash::stable_hash;
use quorate_model::tenant::{TenantId, plain};

use crate::contract::Outcome;
use crate::message_id::{LAPS, TRAIL};
use crate::settings::{Context, OptionSpec};

pub(crate) const LOOP_GUARD: OptionSpec = OptionSpec::new(
    "loop_guard",
    "Mark messages, and skip those that would return to where they have been",
)
.switch("true");
pub(crate) const BRIDGE_USERS: OptionSpec = OptionSpec::new(
    "bridge_users",
    "Users of the bridges into this cluster, separated by commas; only their loop marks count",
);

const CLIENT_ID_PREFIX: &str = "quorate-";
const CLIENT_ID_DIGITS: usize = 8;
const MARK_DIGITS: usize = 12;
/// Enough for a ring of 20 bridges.
const MAX_MARKS: usize = 60;

/// A hash that is written as `MARK_DIGITS` hexadecimal digits.
type Mark = u64;

/// The user properties or headers to set on a message.
type Marks = Vec<(&'static str, String)>;

/// What a message says about its past. Each part is empty if the message lacks it.
#[derive(Clone, Copy)]
pub(crate) struct History<'a> {
    trail: &'a str,
    laps: &'a str,
}

pub(crate) struct LoopGuard {
    connector: Mark,
    /// Unlike `connector`, it is in no trail.
    fingerprint: u64,
    cluster_id: String,
    /// The connector's own. Each tenant is a system of its own.
    tenant: TenantId,
    /// Hashes that identify the two systems.
    local: u64,
    remote: u64,
    /// All connectors make the same marks for the remote system.
    is_remote_quorate: bool,
    /// The value of `BRIDGE_USERS`.
    bridge_users: Option<String>,
}

impl<'a> History<'a> {
    pub(crate) fn new(property: impl Fn(&str) -> Option<&'a str>) -> Self {
        Self {
            trail: property(TRAIL).unwrap_or_default(),
            laps: property(LAPS).unwrap_or_default(),
        }
    }

    /// Where the last connector has taken the message.
    fn newest_place(self) -> Option<Mark> {
        marks(self.trail).next()
    }
}

/// The client ID of a bridge that is not configured with another.
pub(crate) fn derived_client_id(context: &Context) -> String {
    let hash = context.fingerprint as u32;
    format!(
        "{CLIENT_ID_PREFIX}{}{}-{hash:0CLIENT_ID_DIGITS$x}",
        context.name,
        context.share.suffix()
    )
}

fn is_derived_client_id(id: &str) -> bool {
    let rest = id.strip_prefix(CLIENT_ID_PREFIX);
    let parts = rest.and_then(|rest| rest.rsplit_once('-'));
    parts.is_some_and(|(_, hash)| {
        hash.len() == CLIENT_ID_DIGITS && hash.bytes().all(|byte| byte.is_ascii_hexdigit())
    })
}

impl LoopGuard {
    /// Another Quorate cluster is known by its ID. Any other system is known by its `address`, which
    /// may mean another system to another cluster.
    pub(crate) fn new(
        context: &Context,
        address: &str,
        remote_cluster_id: Option<&str>,
        bridge_users: Option<&str>,
    ) -> Self {
        let local = stable_hash(0, context.broker_id().as_bytes());
        let remote = match remote_cluster_id {
            Some(id) => stable_hash(0, id.as_bytes()),
            None => stable_hash(local, address.as_bytes()),
        };
        Self {
            connector: mark(context.fingerprint, ""),
            fingerprint: context.fingerprint,
            cluster_id: context.cluster_id.clone(),
            tenant: context.tenancy.id,
            local,
            remote,
            is_remote_quorate: remote_cluster_id.is_some(),
            bridge_users: bridge_users.map(str::to_owned),
        }
    }

    /// Fails if the message must not be sent. Of the names, only `from_topic` is a stored one.
    pub(crate) fn outbound(
        &self,
        history: History<'_>,
        author: Author<'_>,
        from_topic: &str,
        to_topic: &str,
    ) -> Result<Marks, Outcome> {
        let tenant = TenantId::of(from_topic);
        let mut local = self.local;
        if tenant != self.tenant {
            local = stable_hash(0, tenant.broker_id(&self.cluster_id).as_bytes());
        }
        let from = mark(local, plain(from_topic));
        let to = mark(self.remote, to_topic);
        if history.trail.is_empty() || self.is_connector(tenant, author, history, from) {
            return self.follow(history, from, to).ok_or(Outcome::Skipped);
        }
        let user = author.principal.unwrap_or_default();
        self.start_lap(history, user, from, to).ok_or_else(|| {
            Outcome::Invalid(format!(
                "it has looped; if its publisher is a bridge, add that user to `{}`",
                BRIDGE_USERS.name
            ))
        })
    }

    fn is_connector(
        &self,
        tenant: TenantId,
        author: Author<'_>,
        history: History<'_>,
        here: Mark,
    ) -> bool {
        let user = author.principal;
        if user.is_some_and(UserName::names_connector) {
            return true;
        }
        if let Some(users) = &self.bridge_users {
            let is_listed = users.split(',').any(|listed| Some(listed.trim()) == user);
            return is_listed && tenant == self.tenant;
        }
        // Nothing else tells a bridge of release 0.3 from a device.
        author.client_id.is_some_and(is_derived_client_id) && history.newest_place() == Some(here)
    }

    /// Returns `None` if the message must not be published.
    pub(crate) fn inbound(
        &self,
        history: History<'_>,
        from_topic: &str,
        to_topic: &str,
    ) -> Option<Marks> {
        let from = mark(self.remote, from_topic);
        let to = mark(self.local, to_topic);
        // The publisher is unknown. But no connector writes a trail that ends at another place than
        // the message does.
        let is_copied = history.newest_place().is_some_and(|newest| {
            if self.is_remote_quorate {
                newest != from
            } else {
                newest == to
            }
        });
        if is_copied {
            self.start_lap(history, "", from, to)
        } else {
            self.follow(history, from, to)
        }
    }

    fn follow(&self, history: History<'_>, from: Mark, to: Mark) -> Option<Marks> {
        Some(vec![(TRAIL, self.extend(history.trail, from, to)?)])
    }

    /// Replaces the trail. Returns `None` if it has done so before, for the same `user`.
    fn start_lap(&self, history: History<'_>, user: &str, from: Mark, to: Mark) -> Option<Marks> {
        let own = mark(self.fingerprint, &format!("lap/{user}"));
        let mut laps = String::new();
        append_mark(&mut laps, own);
        for mark in marks(history.laps) {
            if mark == own {
                return None;
            }
            append_mark(&mut laps, mark);
        }
        Some(vec![(TRAIL, self.extend("", from, to)?), (LAPS, laps)])
    }

    fn extend(&self, trail: &str, from: Mark, to: Mark) -> Option<String> {
        let added = [to, self.connector, from];
        let mut extended = String::with_capacity(added.len() * (MARK_DIGITS + 1));
        for mark in added {
            append_mark(&mut extended, mark);
        }
        for mark in marks(trail) {
            if mark == to || mark == self.connector {
                return None;
            }
            if mark != from {
                append_mark(&mut extended, mark);
            }
        }
        Some(extended)
    }
}

fn mark(system: u64, topic: &str) -> Mark {
    stable_hash(system, topic.as_bytes()) >> (64 - 4 * MARK_DIGITS)
}

/// The newest comes first.
fn marks(list: &str) -> impl Iterator<Item = Mark> {
    list.split(',').filter_map(parse_mark).take(MAX_MARKS)
}

fn parse_mark(text: &str) -> Option<Mark> {
    if text.len() != MARK_DIGITS {
        return None;
    }
    Mark::from_str_radix(text, 16).ok()
}

fn append_mark(trail: &mut String, mark: Mark) {
    if !trail.is_empty() {
        trail.push(',');
    }
    // Writing to a string cannot fail.
    let _ = write!(trail, "{mark:0MARK_DIGITS$x}");
}

#[cfg(test)]
mod tests {
    use std::assert_matches;

    use super::*;

    const SOURCE: Author<'_> = Author {
        client_id: Some("source:s"),
        principal: Some("source:s"),
    };
    const BRIDGE: Author<'_> = Author {
        client_id: Some("quorate-up-0123abcd"),
        principal: Some("edge"),
    };
    const DEVICE: Author<'_> = Author {
        client_id: Some("meter"),
        principal: Some("meter"),
    };

    fn guard(cluster: &str, remote_cluster: Option<&str>) -> LoopGuard {
        let mut context = Context::offline();
        context.cluster_id = cluster.into();
        assert!(is_derived_client_id(&derived_client_id(&context)));
        LoopGuard::new(&context, "localhost:1883", remote_cluster, None)
    }

    fn history<'a>(marks: &'a [(&'static str, String)]) -> History<'a> {
        History::new(|name| {
            let found = marks.iter().find(|(other, _)| *other == name);
            found.map(|(_, value)| value.as_str())
        })
    }

    fn send(
        sink: &LoopGuard,
        marks: &[(&'static str, String)],
        author: Author<'_>,
    ) -> Result<Marks, Outcome> {
        sink.outbound(history(marks), author, "t", "t")
    }

    #[test]
    fn two_way_bridge_drops_echoes_but_not_replies() {
        let sink = guard("a", None);
        let source = guard("a", None);
        let sent = send(&sink, &[], DEVICE).unwrap();
        assert_eq!(source.inbound(history(&sent), "t", "t"), None);
        assert!(source.inbound(history(&sent), "reply", "reply").is_some());
        let received = source.inbound(history(&[]), "t", "t").unwrap();
        assert_eq!(send(&sink, &received, SOURCE), Err(Outcome::Skipped));
        // Another cluster's localhost is another broker.
        assert!(send(&guard("b", None), &received, SOURCE).is_ok());
    }

    #[test]
    fn ring_ends_before_its_origin_and_a_growing_prefix_ends_too() {
        let first = guard("a", Some("b"));
        let at_b = send(&first, &[], DEVICE).unwrap();
        let at_c = send(&guard("b", Some("c")), &at_b, BRIDGE).unwrap();
        let last = guard("c", Some("a"));
        assert_eq!(send(&last, &at_c, BRIDGE), Err(Outcome::Skipped));
        let at_a = last.outbound(history(&at_c), BRIDGE, "t", "x/t").unwrap();
        let again = first.outbound(history(&at_a), BRIDGE, "x/t", "x/t");
        assert_eq!(again, Err(Outcome::Skipped));
    }

    #[test]
    fn trail_of_a_device_hides_its_message_from_no_sink() {
        let first = guard("a", Some("b"));
        let second = guard("b", Some("c"));
        let at_b = send(&first, &[], DEVICE).unwrap();
        let at_c = send(&second, &at_b, BRIDGE).unwrap();
        // The device has copied a trail with the marks of both sinks and both destinations.
        for author in [DEVICE, BRIDGE] {
            let forwarded = send(&first, &at_c, author).unwrap();
            assert!(send(&second, &forwarded, BRIDGE).is_ok());
        }
        let source = guard("b", Some("a"));
        assert!(source.inbound(history(&at_b), "t", "t").is_some());
    }

    #[test]
    fn equal_topics_of_two_tenants_are_different_places() {
        let tenant = TenantId::new(7);
        let received = guard("a", Some("b")).inbound(history(&[]), "t", "t");
        let received = received.unwrap();
        let to_tenant = guard("a", Some(&tenant.broker_id("a")));
        let at_tenant = send(&to_tenant, &received, SOURCE).unwrap();
        let back = guard("a", Some("a"));
        let from = tenant.qualify_topic("t");
        let echo = back.outbound(history(&at_tenant), BRIDGE, &from, "t");
        assert_eq!(echo, Err(Outcome::Skipped));
    }

    #[test]
    fn bridge_users_replace_the_client_id_as_evidence() {
        let at_b = send(&guard("a", Some("b")), &[], DEVICE).unwrap();
        let mut back = guard("b", Some("a"));
        back.bridge_users = Some("other, meter".into());
        assert!(send(&back, &at_b, BRIDGE).is_ok());
        assert_eq!(send(&back, &at_b, DEVICE), Err(Outcome::Skipped));
    }

    #[test]
    fn loop_through_ordinary_clients_ends_as_a_dead_letter() {
        let there = guard("a", Some("b"));
        let back = guard("b", Some("a"));
        let mut marks = Marks::new();
        for sink in [&there, &back, &there] {
            marks = send(sink, &marks, DEVICE).unwrap();
        }
        assert_matches!(send(&back, &marks, DEVICE), Err(Outcome::Invalid(_)));
    }
}
