//! Decides who pays when the log is short of space. Does no I/O.
//!
//! The largest holders are cut down to a common *level*, which is as high as frees enough space.
//! Within a principal, its largest consumers are cut down in the same way. Whatever is below the
//! level is not affected. Anonymous consumers, which a survey lists one by one, count together as
//! one principal, because their number costs an attacker nothing. So does each tenant other than
//! the default one.
//!
//! A survey lists only the largest holders and consumers. They pay only their part of what is to be
//! freed. The others pay theirs in later rounds, as they become the largest.

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::slice;

use quorate_model::ids::TenantId;
use quorate_model::message_log::{
    BacklogSize, BacklogSpan, Holder, HolderUsage, ShardSurvey, Usage,
};
use quorate_model::session::reader_id::ReaderId;

/// A consumer that has to give up the oldest part of its backlog.
#[derive(Clone, Copy, Debug)]
pub(super) struct Cut<'a> {
    pub(super) holder: &'a Holder,
    pub(super) consumer: &'a ReaderId,
    /// Above 0, and at most 1.
    pub(super) fraction: f64,
}

/// Adds up the holders of several shards. Holders and consumers are sorted, largest first.
pub(super) fn merge<'a>(surveys: impl Iterator<Item = &'a ShardSurvey>) -> Vec<HolderUsage> {
    let mut totals = BTreeMap::<&Holder, (Usage, BTreeMap<&ReaderId, Usage>)>::new();
    for holder in surveys.flat_map(|survey| &survey.holders) {
        let (total, consumers) = totals.entry(&holder.holder).or_default();
        *total += holder.usage;
        for (consumer, usage) in &holder.consumers {
            *consumers.entry(consumer).or_default() += *usage;
        }
    }
    let mut holders = Vec::with_capacity(totals.len());
    for (holder, (usage, consumers)) in totals {
        let consumers = consumers.into_iter();
        let mut consumers: Vec<_> = consumers.map(|(id, usage)| (id.clone(), usage)).collect();
        consumers.sort_by_key(|(_, usage)| Reverse(usage.size.stored_bytes));
        holders.push(HolderUsage {
            holder: holder.clone(),
            usage,
            consumers,
        });
    }
    holders.sort_by_key(|holder| Reverse(holder.usage.size.stored_bytes));
    holders
}

/// Takes the consumers that satisfy `is_removed` out of `holders`, and returns their total share.
pub(super) fn remove_consumers(
    holders: &mut Vec<HolderUsage>,
    is_removed: impl Fn(&Holder, &ReaderId) -> bool,
) -> u64 {
    let mut total = 0;
    for HolderUsage {
        holder,
        usage,
        consumers,
    } in holders.iter_mut()
    {
        let listed_share = consumers_share(consumers);
        let removed = consumers.extract_if(.., |(consumer, _)| is_removed(holder, consumer));
        let removed_share: u64 = removed.map(|(_, usage)| usage.share).sum();
        if removed_share > 0 {
            // The consumers that are not listed are taken to be like those that are.
            let removed_share = scale(usage.share, removed_share, listed_share);
            let sizes = consumers.iter().map(|(_, usage)| usage.size.stored_bytes);
            usage.size.stored_bytes = usage.size.stored_bytes.min(sizes.sum());
            assert!(removed_share <= usage.share, "a part exceeds its whole");
            usage.share -= removed_share;
            total += removed_share;
        }
    }
    holders.retain(|holder| !holder.consumers.is_empty());
    holders.sort_by_key(|holder| Reverse(holder.usage.size.stored_bytes));
    total
}

fn consumers_share(consumers: &[(ReaderId, Usage)]) -> u64 {
    consumers.iter().map(|(_, usage)| usage.share).sum()
}

pub(super) fn holders_share(holders: &[HolderUsage]) -> u64 {
    holders.iter().map(|holder| holder.usage.share).sum()
}

/// The fraction `part / whole` of `bytes`, but at most all of them.
fn scale(bytes: u64, part: u64, whole: u64) -> u64 {
    if part >= whole {
        return bytes;
    }
    (u128::from(bytes) * u128::from(part)).div_ceil(u128::from(whole)) as u64
}

/// Chooses the cuts, in the order of `holders`, that free their part of `excess` bytes. These and
/// the holders that are not listed hold `total_bytes`.
pub(super) fn cuts(holders: &[HolderUsage], total_bytes: u64, excess: u64) -> Vec<Cut<'_>> {
    let mut cuts = Vec::new();
    let excess = scale(excess, holders_share(holders), total_bytes);
    let (principal_level, anonymous_level) = holder_levels(holders, excess);
    for holder in holders {
        let holder_level = match holder.holder {
            Holder::Principal(_) | Holder::Tenant(_) => principal_level,
            Holder::Anonymous(_) => anonymous_level,
        };
        let to_free = freed(holder.usage, holder_level);
        if to_free == 0 {
            continue;
        }
        let listed_share = consumers_share(&holder.consumers);
        let to_free = scale(to_free, listed_share, holder.usage.share);
        let consumer_level = level(&holder.consumers.iter().map(|(_, usage)| *usage), to_free);
        for (consumer, usage) in &holder.consumers {
            let fraction = fraction_above(*usage, consumer_level);
            if fraction > 0.0 {
                cuts.push(Cut {
                    holder: &holder.holder,
                    consumer,
                    fraction,
                });
            }
        }
    }
    cuts
}

/// The cuts that bring each tenant down to its limit, each with that tenant's excess.
pub(super) fn tenant_cuts<'a>(
    holders: &'a [HolderUsage],
    limits: &BTreeMap<TenantId, u64>,
) -> Vec<(Cut<'a>, u64)> {
    let mut all = Vec::new();
    for holder in holders {
        // No message is shared between tenants, so a tenant's share is all that it stores.
        let stored_bytes = holder.usage.share;
        if let Holder::Tenant(tenant) = &holder.holder
            && let Some(&limit) = limits.get(tenant)
            && stored_bytes > limit
        {
            let excess = stored_bytes - limit;
            let own = cuts(slice::from_ref(holder), stored_bytes, excess);
            all.extend(own.into_iter().map(|cut| (cut, excess)));
        }
    }
    all
}

/// The levels that free `excess` bytes: that of the principals, and that of the anonymous consumers.
fn holder_levels(holders: &[HolderUsage], excess: u64) -> (u64, u64) {
    let mut principals = Vec::new();
    let mut anonymous = Vec::new();
    for holder in holders {
        match holder.holder {
            Holder::Principal(_) | Holder::Tenant(_) => principals.push(holder.usage),
            Holder::Anonymous(_) => anonymous.push(holder.usage),
        }
    }
    // The sum of their sizes would count a broadcast once for each consumer.
    let share: u64 = anonymous.iter().map(|usage| usage.share).sum();
    let sizes = anonymous.iter().map(|usage| usage.size.stored_bytes);
    let size = BacklogSize {
        stored_bytes: sizes.fold(share, u64::max),
        ..BacklogSize::default()
    };
    let together = Usage { size, share };
    principals.push(together);
    let principal_level = level(&principals.iter().copied(), excess);
    let anonymous_level = level(&anonymous.iter().copied(), freed(together, principal_level));
    (principal_level, anonymous_level)
}

fn fraction_above(usage: Usage, level: u64) -> f64 {
    let size = usage.size.stored_bytes;
    size.saturating_sub(level) as f64 / size.max(1) as f64
}

/// The space that is freed by cutting `usage` down to `level`. A message that others hold too is
/// freed only if they are cut as well, so only a share of it counts.
fn freed(usage: Usage, level: u64) -> u64 {
    let size = usage.size.stored_bytes;
    if level >= size {
        return 0;
    }
    scale(usage.share, size - level, size)
}

/// The [`level`] for holders that share no message, as those of an object.
pub(in crate::message_log) fn level_of_sizes(
    sizes: impl Iterator<Item = u64> + Clone,
    excess: u64,
) -> u64 {
    let usage = |stored_bytes| Usage {
        size: BacklogSize {
            stored_bytes,
            ..BacklogSize::default()
        },
        share: stored_bytes,
    };
    level(&sizes.map(usage), excess)
}

/// The highest level that frees `excess` bytes, or 0 if none does.
fn level(usages: &(impl Iterator<Item = Usage> + Clone), excess: u64) -> u64 {
    let sizes = usages.clone().map(|usage| usage.size.stored_bytes);
    let mut low = 0;
    let mut high = sizes.max().unwrap_or(0);
    while low < high {
        let middle = low + (high - low).div_ceil(2);
        let total: u64 = usages.clone().map(|usage| freed(usage, middle)).sum();
        if total >= excess {
            low = middle;
        } else {
            high = middle - 1;
        }
    }
    low
}

/// Chooses the oldest spans to drop from `backlog`, which is indexed by shard, to bring it down to
/// `limit`. Returns their sum for each shard. Never drops a message that `limit` has room for.
pub(super) fn oldest_spans(backlog: &[&[BacklogSpan]], limit: BacklogSize) -> Vec<BacklogSpan> {
    let mut remaining = total_size(backlog);
    let mut heads = backlog.to_vec();
    let mut dropped = vec![BacklogSpan::default(); backlog.len()];
    while remaining.exceeds(limit) {
        let firsts = heads.iter().enumerate();
        let firsts = firsts.filter_map(|(shard, spans)| Some((shard, *spans.first()?)));
        let Some((shard, span)) = firsts.min_by_key(|(_, span)| span.time) else {
            break;
        };
        remaining -= span.size;
        if span.size.messages > 1 && !remaining.exceeds(limit) {
            break;
        }
        dropped[shard].extend(span);
        heads[shard] = &heads[shard][1..];
    }
    dropped
}

pub(super) fn total_size(backlog: &[&[BacklogSpan]]) -> BacklogSize {
    let spans = backlog.iter().copied().flatten();
    spans.map(|span| span.size).sum()
}

#[cfg(test)]
mod tests {
    use quorate_model::access::UserName;
    use quorate_model::ids::{Offset, Timestamp};
    use quorate_model::session::client_id::ClientId;

    use super::*;

    fn usage(size: u64, share: u64) -> Usage {
        let size = BacklogSize {
            messages: size,
            bytes: size,
            stored_bytes: size,
        };
        Usage { size, share }
    }

    /// A principal whose sessions hold distinct messages, and are named by it and their position.
    fn principal(name: &str, sizes: &[u64]) -> HolderUsage {
        let session = |(number, size): (usize, &u64)| {
            let client = ClientId::new(format!("{name}{number}")).unwrap();
            (ReaderId::Session(client), usage(*size, *size))
        };
        let total = sizes.iter().sum();
        HolderUsage {
            holder: Holder::Principal(UserName::new(name).unwrap()),
            usage: usage(total, total),
            consumers: sizes.iter().enumerate().map(session).collect(),
        }
    }

    /// Each consumer that pays, with the percentage of its backlog.
    fn payers(holders: &[HolderUsage], excess: u64) -> Vec<(&str, u64)> {
        let cuts = cuts(holders, holders_share(holders), excess).into_iter();
        cuts.map(|cut| (cut.consumer.name(), (cut.fraction * 100.0).round() as u64))
            .collect()
    }

    #[test]
    fn only_the_largest_holders_pay() {
        let holders = [
            principal("a", &[10_000]),
            principal("b", &[8_000]),
            principal("c", &[100]),
        ];
        assert_eq!(payers(&holders, 0), []);
        assert_eq!(payers(&holders, 1_000), [("a0", 10)]);
        assert_eq!(payers(&holders, 6_000), [("a0", 40), ("b0", 25)]);
    }

    #[test]
    fn principal_cannot_hide_behind_many_small_sessions() {
        let holders = [principal("a", &[1_000; 10]), principal("b", &[5_000])];
        let payers = payers(&holders, 1_000);
        assert_eq!(payers.len(), 10);
        assert!(
            payers
                .iter()
                .all(|(name, cut)| name.starts_with('a') && *cut == 10)
        );
    }

    #[test]
    fn anonymous_sessions_pay_together_but_once_for_a_broadcast() {
        let beside_anonymous = |share: u64| {
            let mut holders = vec![principal("user", &[5_000])];
            for number in 0..10 {
                let mut holder = principal(&format!("anonymous{number}"), &[1_000]);
                holder.holder = Holder::Anonymous(holder.consumers[0].0.clone());
                holder.usage.share = share;
                holder.consumers[0].1.share = share;
                holders.push(holder);
            }
            holders
        };
        let distinct = beside_anonymous(1_000);
        let cuts = payers(&distinct, 1_000);
        assert_eq!(cuts.len(), 10);
        assert!(
            cuts.iter()
                .all(|(name, cut)| *name != "user0" && *cut == 10)
        );
        let broadcast = beside_anonymous(100);
        assert_eq!(payers(&broadcast, 1_000), [("user0", 20)]);
    }

    #[test]
    fn only_the_largest_session_of_a_tenant_beyond_its_limit_pays() {
        let mut holders = [
            principal("user", &[50_000]),
            principal("over", &[10_000, 100]),
            principal("within", &[8_000]),
        ];
        let [over, within] = [1, 2].map(TenantId::new);
        holders[1].holder = Holder::Tenant(over);
        holders[2].holder = Holder::Tenant(within);
        let limits = BTreeMap::from([(over, 9_100), (within, 8_000)]);
        let cuts = tenant_cuts(&holders, &limits);
        let payers = cuts.iter();
        let payers = payers.map(|(cut, excess)| (cut.consumer.name(), *excess));
        assert_eq!(Vec::from_iter(payers), [("over0", 1_000)]);
    }

    #[test]
    fn small_session_of_the_largest_principal_does_not_pay() {
        let holders = [principal("a", &[10_000, 100])];
        assert_eq!(payers(&holders, 1_000), [("a0", 10)]);
    }

    #[test]
    fn holders_of_the_same_messages_are_all_cut_by_the_excess() {
        let sharing = |name: &str| {
            let mut holder = principal(name, &[10_000]);
            holder.usage.share = 5_000;
            holder.consumers[0].1.share = 5_000;
            holder
        };
        let holders = [sharing("a"), sharing("b"), principal("c", &[7_000])];
        assert_eq!(payers(&holders, 2_000), [("a0", 20), ("b0", 20)]);
    }

    #[test]
    fn listed_holders_and_consumers_pay_only_their_part() {
        let mut holders = [principal("a", &[1_000; 10]), principal("b", &[10_000])];
        // Half of all holders are listed, and one of ten consumers.
        holders[0].consumers.truncate(1);
        let cuts = cuts(&holders, 40_000, 4_000);
        assert!(
            cuts.iter().map(|cut| cut.fraction).eq([0.1, 0.1]),
            "{cuts:?}"
        );

        let mut holders = holders.to_vec();
        let removed = remove_consumers(&mut holders, |_, consumer| consumer.name() == "a0");
        assert_eq!(removed, 10_000);
    }

    #[test]
    fn principal_does_not_pay_for_its_removed_consumers() {
        let mut holders = vec![principal("a", &[10_000, 100]), principal("b", &[2_000])];
        let removed = remove_consumers(&mut holders, |_, consumer| consumer.name() == "a0");
        assert_eq!(removed, 10_000);
        assert_eq!(payers(&holders, 1_000), [("b0", 50)]);
    }

    /// Consecutive spans, each given by its time and its number of messages.
    fn spans(spans: &[(u64, u64)]) -> Vec<BacklogSpan> {
        let mut end = 0;
        let span = |&(time, messages): &(u64, u64)| {
            end += messages;
            BacklogSpan {
                time: Timestamp::new(time),
                end: Offset::new(end),
                size: usage(messages, 0).size,
            }
        };
        spans.iter().map(span).collect()
    }

    /// The new cursors if `messages` may stay.
    fn cursors(backlog: &[&[BacklogSpan]], messages: u64) -> Vec<u64> {
        let limit = BacklogSize {
            messages,
            ..BacklogSize::UNLIMITED
        };
        let dropped = oldest_spans(backlog, limit);
        dropped.iter().map(|span| span.end.get()).collect()
    }

    #[test]
    fn the_oldest_messages_of_all_shards_are_dropped() {
        let first = spans(&[(1, 1), (4, 1), (5, 1)]);
        let second = spans(&[(2, 1), (3, 1)]);
        let backlog = [&first[..], &second];
        assert_eq!(cursors(&backlog, 5), [0, 0]);
        assert_eq!(cursors(&backlog, 3), [1, 1]);
        assert_eq!(cursors(&backlog, 1), [2, 2]);
    }

    #[test]
    fn a_span_that_partly_fits_the_limit_is_kept() {
        let backlog = spans(&[(1, 4), (2, 4), (3, 4)]);
        assert_eq!(cursors(&[&backlog], 6), [4]);
    }
}
