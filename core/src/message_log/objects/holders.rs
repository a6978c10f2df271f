//! Counts which publishers hold an object's messages, and decides which of them pay for its space.
//! Does no I/O.
//!
//! The rule is that of the [sessions](fair_share): the largest *holders* are cut down to a common
//! level, and within each, its largest clients. A holder is a principal. Anonymous clients are one
//! holder together, because a device can take any number of client IDs.
//!
//! No client stands out if a device keeps changing its ID, but its address does. So if a few *large
//! addresses* have most of a holder's messages, only they pay. They may also be proxies, whose
//! addresses change, so they are not cut down to a level but lose their oldest messages together.
//!
//! A [`Tally`] counts only the largest of each kind (Misra and Gries, 1982), so its size does not
//! depend on their number. A count is never too high, and too low by less than 1/64 of the total.

use std::cmp::Reverse;
use std::collections::{BTreeMap, BTreeSet};
use std::ops::RangeInclusive;

use quorate_model::ids::{Offset, TenantId};
use quorate_model::message_log::Record;

use crate::message_log::retention::fair_share;

/// A tally keeps at least this many holders, and at most twice as many. So it does with
/// addresses, and with clients.
const COUNTERS: usize = 64;
/// Nobody is cut down to less than this part of the object. Finding a holder's messages reads those
/// around them too, so this also bounds that work.
const MIN_PART: u64 = 32;
/// Sizes that differ by less than this part of the larger count as equal.
const TOLERANCE: u64 = 8;
/// A large address has more than this part of its holder's messages.
const LARGE_ADDRESS_PART: u64 = 8;

/// Identifies a client and its holder by the keys that brokers compare with an object's status.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct ClientKey {
    pub(super) holder: u64,
    pub(super) client: u64,
}

/// The same for those of a holder's clients that have one address.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct AddressKey {
    pub(super) holder: u64,
    pub(super) address: u64,
}

/// The keys of all that a message is charged to.
#[derive(Clone, Copy, Debug)]
pub(super) struct Sender {
    pub(super) holder: u64,
    pub(super) address: u64,
    pub(super) client: u64,
}

/// The *weight* of some messages, usually their size, and who holds the most of it.
#[derive(Clone, Debug, Default)]
pub(super) struct Tally {
    total: u64,
    holders: Counters<u64>,
    addresses: Counters<AddressKey>,
    clients: Counters<ClientKey>,
}

#[derive(Clone, Debug)]
struct Counters<K>(BTreeMap<K, Count>);

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Count {
    pub(super) weight: u64,
    /// No counted message has a lower offset.
    first: Offset,
    /// That of the newest message, from which the names can be read.
    pub(super) last: Offset,
    /// That of the newest message.
    address: u64,
}

/// The weight that each payer has yet to give up, starting with its oldest messages.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub(super) struct Cuts {
    pub(super) clients: BTreeMap<ClientKey, u64>,
    /// What a holder owes beyond the cuts of its clients. Any of its messages counts.
    pub(super) holders: BTreeMap<u64, u64>,
    /// The large addresses of those holders. If one has any, only their messages count.
    pub(super) addresses: BTreeSet<AddressKey>,
    /// What the payers cannot free. The oldest messages count, whoever holds them.
    pub(super) oldest: u64,
}

/// Whole holders, their addresses, and single clients.
#[derive(Clone, Debug, Default)]
pub(super) struct Payers {
    pub(super) holders: BTreeSet<u64>,
    pub(super) addresses: BTreeSet<AddressKey>,
    pub(super) clients: BTreeSet<ClientKey>,
}

#[derive(Clone, Copy, Debug)]
pub(super) enum Payer {
    Holder(u64),
    Address(AddressKey),
    Client(ClientKey),
}

/// A holder or client that stands out.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Largest {
    pub(super) count: Count,
    /// Clients are listed in place of their holder if they have at least half of its messages.
    pub(super) is_one_client: bool,
}

impl Sender {
    /// For an encoded `record` on the stored `topic`, in an object of `owner`.
    pub(super) fn of(record: &[u8], owner: TenantId, topic: &str) -> Self {
        let author = Record::decode(record).map(|record| record.author);
        let author = author.unwrap_or_default();
        let holder = author.holder_key_in(owner, topic);
        Self {
            holder,
            address: Record::address_of(record).key_in(holder),
            client: author.client_key(),
        }
    }

    const fn address_key(self) -> AddressKey {
        AddressKey {
            holder: self.holder,
            address: self.address,
        }
    }

    const fn client_key(self) -> ClientKey {
        ClientKey {
            holder: self.holder,
            client: self.client,
        }
    }
}

impl AddressKey {
    const fn range_of(holder: u64) -> RangeInclusive<Self> {
        let first = Self { holder, address: 0 };
        let address = u64::MAX;
        first..=Self { holder, address }
    }
}

impl ClientKey {
    const fn range_of(holder: u64) -> RangeInclusive<Self> {
        let first = Self { holder, client: 0 };
        let client = u64::MAX;
        first..=Self { holder, client }
    }
}

impl Tally {
    pub(super) const fn total(&self) -> u64 {
        self.total
    }

    pub(super) fn add(&mut self, sender: Sender, offset: Offset, weight: u64) {
        let count = Count {
            weight,
            first: offset,
            last: offset,
            address: sender.address,
        };
        self.total += weight;
        self.holders.add(sender.holder, count);
        self.addresses.add(sender.address_key(), count);
        self.clients.add(sender.client_key(), count);
        self.shrink();
    }

    /// The message need not have been counted, if it has become waiting since.
    pub(super) fn remove(&mut self, sender: Sender, weight: u64) {
        let weight = weight.min(self.total);
        self.total -= weight;
        self.holders.subtract(sender.holder, weight);
        self.addresses.subtract(sender.address_key(), weight);
        self.clients.subtract(sender.client_key(), weight);
    }

    /// Records that the payers have no message before `from`. Returns where their next may be.
    pub(super) fn next_payment(&mut self, cuts: &Cuts, from: Offset) -> Option<Offset> {
        let clients = cuts.clients.keys();
        let clients = clients.filter_map(|key| self.clients.advance(key, from));
        let addresses = cuts.addresses.iter();
        let addresses = addresses.filter_map(|key| self.addresses.advance(key, from));
        let holders = cuts.whole_holders();
        let holders = holders.filter_map(|key| self.holders.advance(&key, from));
        clients.chain(addresses).chain(holders).min()
    }

    /// Loses nothing, so the result has more counters until it is [shrunk](Self::shrink).
    pub(super) fn merge(&mut self, other: &Self) {
        self.total += other.total;
        for (key, count) in &other.holders.0 {
            self.holders.add(*key, *count);
        }
        for (key, count) in &other.addresses.0 {
            self.addresses.add(*key, *count);
        }
        for (key, count) in &other.clients.0 {
            self.clients.add(*key, *count);
        }
    }

    pub(super) fn shrink(&mut self) {
        self.holders.shrink();
        self.addresses.shrink();
        self.clients.shrink();
    }

    /// Whether no holder stands out, nor any address or client of a holder.
    pub(super) fn is_even(&self, excess: u64) -> bool {
        let floor = self.floor(excess);
        let has_even_parts = |(holder, count): (&u64, &Count)| {
            let clients = self.clients_of(*holder).map(|(_, count)| count.weight);
            let has_even_addresses = count.weight <= floor || self.has_even_addresses(*holder);
            has_even_addresses && is_even(clients, count.weight, floor)
        };
        let holders = self.holders.0.values().map(|count| count.weight);
        is_even(holders, self.total, floor) && self.holders.0.iter().all(has_even_parts)
    }

    /// Whether there are no large addresses, or no others that are much smaller.
    fn has_even_addresses(&self, holder: u64) -> bool {
        let total = self.weight_of_holder(holder);
        let large = self.large_addresses(holder);
        let of_large: u64 = large.iter().map(|key| self.weight_of_address(*key)).sum();
        let weights = self.addresses_of(holder).map(|(_, count)| count.weight);
        large.is_empty() || of_large >= total || is_even(weights, total, 0)
    }

    /// Empty unless they have most of the holder's weight, so that a site with many devices behind
    /// one address keeps at least half.
    fn large_addresses(&self, holder: u64) -> Vec<AddressKey> {
        let total = self.weight_of_holder(holder);
        let mut large = Vec::new();
        let mut of_large = 0;
        for (key, count) in self.addresses_of(holder) {
            if count.weight > total / LARGE_ADDRESS_PART {
                large.push(key);
                of_large += count.weight;
            }
        }
        if of_large <= total / 2 {
            large.clear();
        }
        large
    }

    /// Chooses who frees `excess`.
    pub(super) fn cuts(&self, excess: u64) -> Cuts {
        let floor = self.floor(excess);
        let mut cuts = Cuts {
            oldest: excess,
            ..Cuts::default()
        };
        let holders = self.holders.0.iter().map(|(key, count)| (*key, *count));
        for (holder, owed) in cut(holders, excess, floor) {
            // A level is a whole number, so the cuts can add up to a little more than the excess.
            cuts.oldest = cuts.oldest.saturating_sub(owed);
            let addresses = self.large_addresses(holder);
            let max_spared = self.weight_of_holder(holder) / LARGE_ADDRESS_PART;
            let may_pay = |(_, count): &(ClientKey, Count)| {
                let is_at_large_address = addresses.iter().any(|key| key.address == count.address);
                // A flood must not be spared for changing its address.
                addresses.is_empty() || is_at_large_address || count.weight > max_spared
            };
            let clients = cut(self.clients_of(holder).filter(may_pay), owed, floor);
            let by_clients: u64 = clients.iter().map(|(_, owed)| owed).sum();
            if by_clients < owed {
                cuts.holders.insert(holder, owed - by_clients);
                cuts.addresses.extend(addresses);
            }
            cuts.clients.extend(clients);
        }
        cuts
    }

    pub(super) fn weight_of_holder(&self, holder: u64) -> u64 {
        self.holders.0.get(&holder).map_or(0, |count| count.weight)
    }

    fn weight_of_address(&self, key: AddressKey) -> u64 {
        self.addresses.0.get(&key).map_or(0, |count| count.weight)
    }

    /// Where the client has last published from.
    pub(super) fn address_of(&self, key: ClientKey) -> Option<AddressKey> {
        let count = self.clients.0.get(&key)?;
        Some(AddressKey {
            holder: key.holder,
            address: count.address,
        })
    }

    pub(super) fn weight_of_client(&self, key: ClientKey) -> u64 {
        self.clients.0.get(&key).map_or(0, |count| count.weight)
    }

    pub(super) fn weight_of_payers(&self, payers: &Payers) -> u64 {
        let holders = self.holders.0.keys();
        holders.map(|holder| self.paid_by(*holder, payers)).sum()
    }

    /// The holder that has the most besides what `payers` have, if that stands out. In its place
    /// comes its largest other client if that stands out too, or else an address with most of it.
    pub(super) fn next_payer(&self, payers: &Payers, excess: u64) -> Option<Payer> {
        let floor = self.floor(excess);
        let holders = self.holders.0.keys();
        let rests = holders.map(|key| (self.rest_of_holder(*key, payers), *key));
        let (rest, holder) = rests.filter(|(rest, _)| *rest > floor).max()?;
        let clients = self.clients_of(holder);
        let large =
            clients.filter(|(key, count)| count.weight > floor && !self.is_paying(*key, payers));
        if let Some((key, _)) = large.max_by_key(|(_, count)| count.weight) {
            return Some(Payer::Client(key));
        }
        match self.largest_other_address(holder, payers) {
            Some((key, weight)) if weight > rest / 2 => Some(Payer::Address(key)),
            _ => Some(Payer::Holder(holder)),
        }
    }

    /// The holder's address that has the most besides what `payers` have, and how much that is.
    pub(super) fn largest_other_address(
        &self,
        holder: u64,
        payers: &Payers,
    ) -> Option<(AddressKey, u64)> {
        let mut rests = BTreeMap::new();
        for (key, count) in self.addresses_of(holder) {
            if !payers.addresses.contains(&key) {
                rests.insert(key, count.weight);
            }
        }
        for client in payers.clients.range(ClientKey::range_of(holder)) {
            if let Some(address) = self.address_of(*client) {
                // Its earlier messages may have come from other addresses.
                deduct(&mut rests, address, self.weight_of_client(*client));
            }
        }
        rests.into_iter().max_by_key(|(_, rest)| *rest)
    }

    /// The weight of each client that is not among `payers`, the largest first.
    pub(super) fn other_clients(&self, payers: &Payers) -> Vec<(ClientKey, u64)> {
        let clients = self.clients.0.iter();
        let mut others: Vec<_> = clients.map(|(key, count)| (*key, count.weight)).collect();
        others.retain(|(key, _)| !self.is_paying(*key, payers));
        others.sort_by_key(|(_, weight)| Reverse(*weight));
        others
    }

    /// What each holder has besides what `payers` have, the largest first.
    pub(super) fn other_holders(&self, payers: &Payers) -> Vec<(u64, u64)> {
        let holders = self.holders.0.keys();
        let rests = holders.map(|key| (*key, self.rest_of_holder(*key, payers)));
        let mut others: Vec<_> = rests.collect();
        others.sort_by_key(|(_, weight)| Reverse(*weight));
        others
    }

    /// What a holder has besides what `payers` have.
    pub(super) fn rest_of_holder(&self, holder: u64, payers: &Payers) -> u64 {
        self.weight_of_holder(holder) - self.paid_by(holder, payers)
    }

    fn is_paying(&self, key: ClientKey, payers: &Payers) -> bool {
        payers.clients.contains(&key)
            || payers.holders.contains(&key.holder)
            || self.has_paying_address(key, payers)
    }

    fn has_paying_address(&self, key: ClientKey, payers: &Payers) -> bool {
        let address = self.address_of(key);
        address.is_some_and(|address| payers.addresses.contains(&address))
    }

    /// How much of a holder's weight is that of `payers`.
    fn paid_by(&self, holder: u64, payers: &Payers) -> u64 {
        let whole = self.weight_of_holder(holder);
        if payers.holders.contains(&holder) {
            return whole;
        }
        let addresses = payers.addresses.range(AddressKey::range_of(holder));
        let of_addresses: u64 = addresses.map(|key| self.weight_of_address(*key)).sum();
        let clients = payers.clients.range(ClientKey::range_of(holder));
        let elsewhere = clients.filter(|key| !self.has_paying_address(**key, payers));
        let of_clients: u64 = elsewhere.map(|key| self.weight_of_client(*key)).sum();
        whole.min(of_addresses + of_clients)
    }

    /// The largest first.
    pub(super) fn largest(&self) -> Vec<Largest> {
        self.largest_among(|_| true)
    }

    /// Like [`Self::largest`], without the holders that `cuts` spare.
    pub(super) fn largest_payers(&self, cuts: &Cuts) -> Vec<Largest> {
        self.largest_among(|holder| {
            let mut clients = cuts.clients.range(ClientKey::range_of(holder));
            !cuts.has_payers() || cuts.holders.contains_key(&holder) || clients.next().is_some()
        })
    }

    fn largest_among(&self, is_included: impl Fn(u64) -> bool) -> Vec<Largest> {
        let floor = self.floor(0);
        let mut largest = Vec::new();
        for (holder, count) in &self.holders.0 {
            if count.weight <= floor || !is_included(*holder) {
                continue;
            }
            let clients = self.clients_of(*holder).map(|(_, count)| count);
            let mut clients: Vec<Count> = clients.collect();
            clients.retain(|client| client.weight > floor || 2 * client.weight >= count.weight);
            let of_clients: u64 = clients.iter().map(|client| client.weight).sum();
            let is_one_client = 2 * of_clients >= count.weight;
            let counts = if is_one_client { clients } else { vec![*count] };
            largest.extend(counts.into_iter().map(|count| Largest {
                count,
                is_one_client,
            }));
        }
        largest.sort_by_key(|largest| Reverse(largest.count.weight));
        largest
    }

    fn floor(&self, excess: u64) -> u64 {
        assert!(excess <= self.total, "the excess is part of the total");
        (self.total - excess) / MIN_PART
    }

    fn addresses_of(&self, holder: u64) -> impl Iterator<Item = (AddressKey, Count)> {
        let addresses = self.addresses.0.range(AddressKey::range_of(holder));
        addresses.map(|(key, count)| (*key, *count))
    }

    fn clients_of(&self, holder: u64) -> impl Iterator<Item = (ClientKey, Count)> {
        let clients = self.clients.0.range(ClientKey::range_of(holder));
        clients.map(|(key, count)| (*key, *count))
    }
}

impl Cuts {
    /// Otherwise only the oldest messages go, whoever holds them.
    pub(super) fn has_payers(&self) -> bool {
        !self.clients.is_empty() || !self.holders.is_empty()
    }

    /// A holder or its addresses count only if none of its clients pays.
    pub(super) fn payers(&self) -> Payers {
        let has_client = |holder: u64| self.clients.keys().any(|key| key.holder == holder);
        let holders = self.whole_holders();
        let addresses = self.addresses.iter().copied();
        Payers {
            holders: holders.filter(|holder| !has_client(*holder)).collect(),
            addresses: addresses.filter(|key| !has_client(key.holder)).collect(),
            clients: self.clients.keys().copied().collect(),
        }
    }

    /// The holders that pay from any address.
    fn whole_holders(&self) -> impl Iterator<Item = u64> {
        let holders = self.holders.keys().copied();
        holders.filter(|holder| !self.has_addresses(*holder))
    }

    fn has_addresses(&self, holder: u64) -> bool {
        let mut addresses = self.addresses.range(AddressKey::range_of(holder));
        addresses.next().is_some()
    }

    /// Whether the tally has messages of a payer.
    pub(super) fn has_payer_in(&self, tally: &Tally) -> bool {
        let has_client = |key: &ClientKey| tally.weight_of_client(*key) > 0;
        let has_address = |key: &AddressKey| tally.weight_of_address(*key) > 0;
        let has_holder = |holder: u64| tally.weight_of_holder(holder) > 0;
        self.clients.keys().any(has_client)
            || self.addresses.iter().any(has_address)
            || self.whole_holders().any(has_holder)
    }

    /// Returns whether a message is to be removed, and if so, deducts it.
    pub(super) fn take(&mut self, sender: Sender, weight: u64) -> bool {
        if deduct(&mut self.clients, sender.client_key(), weight) {
            return true;
        }
        let holder = sender.holder;
        let is_spared =
            self.has_addresses(holder) && !self.addresses.contains(&sender.address_key());
        if is_spared || !deduct(&mut self.holders, holder, weight) {
            return false;
        }
        if !self.holders.contains_key(&holder) {
            self.addresses.retain(|key| key.holder != holder);
        }
        true
    }
}

fn deduct<K: Ord>(owed: &mut BTreeMap<K, u64>, key: K, weight: u64) -> bool {
    let Some(rest) = owed.get_mut(&key) else {
        return false;
    };
    if *rest > weight {
        *rest -= weight;
    } else {
        owed.remove(&key);
    }
    true
}

/// What each has to give up so that they free `excess` together, without going below `floor`.
fn cut<K>(counts: impl Iterator<Item = (K, Count)>, excess: u64, floor: u64) -> Vec<(K, u64)> {
    let weights = counts.map(|(key, count)| (key, count.weight));
    let mut large: Vec<(K, u64)> = weights.filter(|(_, weight)| *weight > floor).collect();
    let sizes = large.iter().map(|(_, weight)| *weight);
    let level = fair_share::level_of_sizes(sizes, excess).max(floor);
    large.retain(|(_, weight)| *weight > level);
    for (_, weight) in &mut large {
        *weight -= level;
    }
    large
}

/// `weights` are the known parts of `total`.
fn is_even(weights: impl Iterator<Item = u64>, total: u64, floor: u64) -> bool {
    let mut smallest = u64::MAX;
    let mut largest = 0;
    let mut known = 0;
    for weight in weights {
        smallest = smallest.min(weight);
        largest = largest.max(weight);
        known += weight;
    }
    let are_equal = known == total && smallest >= largest - largest / TOLERANCE;
    are_equal || largest <= floor
}

impl<K: Ord> Counters<K> {
    fn add(&mut self, key: K, added: Count) {
        let none = Count { weight: 0, ..added };
        let count = self.0.entry(key).or_insert(none);
        count.weight += added.weight;
        count.first = count.first.min(added.first);
        if added.last >= count.last {
            count.last = added.last;
            count.address = added.address;
        }
    }

    /// A count can be lower than the weight of its messages.
    fn subtract(&mut self, key: K, weight: u64) {
        match self.0.get_mut(&key) {
            Some(count) if count.weight > weight => count.weight -= weight,
            _ => _ = self.0.remove(&key),
        }
    }

    fn advance(&mut self, key: &K, from: Offset) -> Option<Offset> {
        let count = self.0.get_mut(key)?;
        count.first = count.first.max(from);
        (count.first <= count.last).then_some(count.first)
    }

    /// Subtracts the same from all, so that a newcomer has the same chance as the others.
    fn shrink(&mut self) {
        if self.0.len() <= 2 * COUNTERS {
            return;
        }
        let mut weights: Vec<u64> = self.0.values().map(|count| count.weight).collect();
        let (_, &mut cut, _) =
            weights.select_nth_unstable_by_key(COUNTERS, |weight| Reverse(*weight));
        self.0.retain(|_, count| count.weight > cut);
        for count in self.0.values_mut() {
            count.weight -= cut;
        }
    }
}

impl<K> Default for Counters<K> {
    fn default() -> Self {
        Self(BTreeMap::new())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const fn key(holder: u64, client: u64) -> ClientKey {
        ClientKey { holder, client }
    }

    const fn at(address: u64, key: ClientKey) -> Sender {
        Sender {
            holder: key.holder,
            address,
            client: key.client,
        }
    }

    /// All clients have one address.
    fn tally(messages: impl IntoIterator<Item = (ClientKey, u64)>) -> Tally {
        let messages = messages.into_iter();
        tally_of_senders(messages.map(|(key, weight)| (at(0, key), weight)))
    }

    fn tally_of_senders(messages: impl IntoIterator<Item = (Sender, u64)>) -> Tally {
        let mut tally = Tally::default();
        for (offset, (sender, weight)) in (0..).zip(messages) {
            tally.add(sender, Offset::new(offset), weight);
        }
        tally
    }

    /// Messages of holder 1 that weigh 10, each under a new client ID.
    fn crowd_at(address: u64, messages: u64) -> impl Iterator<Item = (Sender, u64)> {
        (1..=messages).map(move |n| (at(address, key(1, (address << 32) + n)), 10))
    }

    #[test]
    fn flood_under_changing_client_ids_spares_the_other_addresses_of_its_login() {
        let [meter, gateway] = [2, 3].map(|n| at(n, key(1, n)));
        let history = [(meter, 10), (gateway, 10_000)].into_iter();
        let mut tally = tally_of_senders(history.chain(crowd_at(7, 9_000)));
        assert!(!tally.is_even(1_000));
        let mut cuts = tally.cuts(1_000);
        assert_eq!(cuts.oldest, 0);
        let next = tally.next_payment(&cuts, Offset::default());
        assert_eq!(next, Some(Offset::new(2)));
        assert!(!cuts.take(meter, 10) && !cuts.take(gateway, 10));
        let flood = crowd_at(7, 9_000);
        let taken = flood.filter(|(sender, weight)| cuts.take(*sender, *weight));
        assert_eq!(taken.count(), 100);
        assert_eq!(cuts, Cuts::default());
    }

    #[test]
    fn flood_under_one_client_id_pays_before_the_fleet_behind_a_proxy() {
        let flood = key(1, 0);
        for (address, weight) in [(7, 5_000), (8, 20_000)] {
            let fleet = crowd_at(7, 9_000);
            let tally = tally_of_senders(fleet.chain([(at(address, flood), weight)]));
            assert!(tally.cuts(500).clients.into_iter().eq([(flood, 500)]));
        }
    }

    #[test]
    fn load_from_proxies_or_from_a_site_with_up_to_half_of_a_fleet_is_even() {
        let old_and_new_proxy = crowd_at(7, 2_000).chain(crowd_at(8, 8_000));
        assert!(tally_of_senders(old_and_new_proxy).is_even(1_000));
        let proxies = (1..=8).flat_map(|address| crowd_at(address, 1_000 + address));
        assert!(tally_of_senders(proxies).is_even(1_000));
        let fleet = (10..510).flat_map(|address| crowd_at(address, 10));
        assert!(tally_of_senders(fleet.chain(crowd_at(7, 5_000))).is_even(1_000));
    }

    #[test]
    fn only_the_largest_holder_of_an_object_pays() {
        let tally = tally([(key(1, 1), 6_000), (key(2, 2), 4_000), (key(3, 3), 10)]);
        assert!(!tally.is_even(100));
        assert!(tally.cuts(100).clients.into_iter().eq([(key(1, 1), 100)]));
        let both = tally.cuts(4_000);
        assert!(both.clients.into_values().eq([3_000, 1_000]));
        assert_eq!(both.oldest, 0);
    }

    #[test]
    fn largest_client_of_a_shared_login_pays_among_any_number_of_others() {
        let fleet = (1..20_000).flat_map(|client| [(key(1, client), 8), (key(1, 0), 2)]);
        let tally = tally(fleet);
        assert!(tally.clients.0.len() <= 2 * COUNTERS);
        assert!(!tally.is_even(2_000));
        let cuts = tally.cuts(2_000);
        assert!(cuts.clients.into_iter().eq([(key(1, 0), 2_000)]));
        assert!(cuts.holders.is_empty());
    }

    #[test]
    fn holder_cannot_hide_behind_many_client_ids() {
        let flood = (0..5_000).map(|client| (key(1, client), 10));
        let tally = tally(flood.chain([(key(2, 0), 20_000)]));
        let cuts = tally.cuts(1_000);
        assert!(cuts.clients.is_empty());
        assert!(cuts.holders.into_iter().eq([(1, 1_000)]));
        let kinds = tally.largest().into_iter().map(|held| held.is_one_client);
        assert!(kinds.eq([false, true]));
    }

    #[test]
    fn several_floods_of_one_login_are_each_named() {
        let floods = (1..=3).map(|client| (key(1, client), 3_000));
        let fleet = (10..60).map(|client| (key(1, client), 20));
        let largest = tally(floods.chain(fleet)).largest();
        let named = largest
            .iter()
            .map(|held| (held.count.weight, held.is_one_client));
        assert!(named.eq([(3_000, true); 3]));
    }

    #[test]
    fn even_load_has_no_largest_holder() {
        for publishers in [1, 3, 100, 130, 5_000] {
            let own_logins = (0..20_000).map(|n| (key(n % publishers, 0), 100));
            assert!(tally(own_logins).is_even(1_000), "{publishers}");
            let one_login = (0..20_000).map(|n| (key(0, n % publishers), 100));
            assert!(tally(one_login).is_even(1_000), "{publishers}");
        }
    }

    #[test]
    fn flood_far_beyond_the_limit_spares_a_single_message() {
        let tally = tally([(key(1, 1), 200_000_000), (key(2, 2), 100)]);
        let excess = tally.total() - 1_000_000;
        assert!(!tally.is_even(excess));
        let mut cuts = tally.cuts(excess);
        assert_eq!(cuts.oldest, 0);
        assert!(!cuts.take(at(0, key(2, 2)), 100));
        assert!(cuts.take(at(0, key(1, 1)), excess));
        assert_eq!(cuts, Cuts::default());
    }

    #[test]
    fn search_for_a_payer_starts_at_its_first_message_and_never_goes_back() {
        let fleet = (0..100).map(|_| (key(2, 2), 1));
        let mut tally = tally(fleet.chain([(key(1, 1), 500); 3]));
        let cuts = tally.cuts(1_000);
        for (from, expected) in [
            (0, Some(100)),
            (102, Some(102)),
            (0, Some(102)),
            (103, None),
        ] {
            let next = tally.next_payment(&cuts, Offset::new(from));
            assert_eq!(next.map(Offset::get), expected);
        }
    }

    #[test]
    fn small_holders_share_what_the_largest_cannot_free() {
        let fleet = (1..=95).map(|holder| (key(holder, 0), 1_000));
        let tally = tally(fleet.chain([(key(0, 0), 5_000)]));
        let cuts = tally.cuts(4_000);
        assert!(cuts.clients.into_iter().eq([(key(0, 0), 2_000)]));
        assert_eq!(cuts.oldest, 2_000);
    }
}
