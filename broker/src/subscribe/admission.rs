//! Decides whether a session may have a subscription.

use quorate_model::retained::QoS;
use quorate_model::topic::filter::TopicFilter;
use quorate_mqtt::limits::Limits;
use quorate_mqtt::reason::ReasonCode;

use crate::session::SessionEntry;

/// Limits the total length of one client's shared filters, which are attached to every message
/// forwarded for them.
const MAX_SHARED_FILTER_BYTES: usize = 64 * 1024;

/// The one place that admits a SUBSCRIBE. Returns the reason to refuse a well-formed filter.
/// `is_overloaded` is set if too many others await their SUBACK.
pub(super) fn admit(
    entry: &SessionEntry,
    (filter, qos): (&TopicFilter, QoS),
    is_overloaded: bool,
    limits: &Limits,
) -> Result<(), ReasonCode> {
    if is_overloaded {
        return Err(ReasonCode::QuotaExceeded);
    }
    check_limits(entry, filter, limits)?;
    match entry
        .access
        .may_subscribe(entry.session.client_id(), filter, qos)
    {
        true => Ok(()),
        false => Err(ReasonCode::NotAuthorized),
    }
}

fn check_limits(
    entry: &SessionEntry,
    filter: &TopicFilter,
    limits: &Limits,
) -> Result<(), ReasonCode> {
    let filters = &entry.filters;
    if filter.share_group().is_some() && !limits.shared_subscriptions {
        return Err(ReasonCode::SharedSubscriptionsNotSupported);
    }
    if filter.is_wildcard() && !limits.wildcard_subscriptions {
        return Err(ReasonCode::WildcardSubscriptionsNotSupported);
    }
    if limits.has_too_many_levels(filter.pattern()) {
        return Err(ReasonCode::TopicFilterInvalid);
    }
    let shared_lengths = filters.shared().map(|filter| filter.as_str().len());
    let has_too_many_shared = filter.share_group().is_some()
        && shared_lengths.sum::<usize>() + filter.as_str().len() > MAX_SHARED_FILTER_BYTES;
    let bytes = filters.bytes() + filter.as_str().len();
    let is_full = filters.len() >= limits.max_subscriptions
        || bytes > limits.max_subscription_bytes
        || has_too_many_shared;
    // Replacing an existing subscription uses no further quota.
    match is_full && !filters.contains(filter) {
        true => Err(ReasonCode::QuotaExceeded),
        false => Ok(()),
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::fixture::Fixture;

    #[test]
    fn full_session_may_only_replace_subscriptions() {
        let mut fixture = Fixture::new();
        let session = fixture.session("a");
        let (entry, limits) = (&mut fixture.sessions[session], &fixture.shared.limits);
        let [first, second, third] = ["1", "2", "3"].map(|name| TopicFilter::new(name).unwrap());
        let qos = QoS::AtMostOnce;
        let refused = Err(ReasonCode::QuotaExceeded);
        assert_eq!(admit(entry, (&first, qos), true, limits), refused);
        entry.filters.insert(first.clone());
        entry.filters.insert(second);
        assert_eq!(admit(entry, (&third, qos), false, limits), refused);
        assert_eq!(admit(entry, (&first, qos), false, limits), Ok(()));
    }
}
