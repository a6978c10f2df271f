//! Has the kernel drop a flood of *strays*, the datagrams that can belong to no connection, before
//! they take room in the socket that all clients share.
//!
//! The filter looks only at a datagram's QUIC version and connection ID. Unlike a ban of an
//! address, it therefore spares the neighbours behind a NAT, and a forged address gains nothing.
//! It is attached only during a flood, because it also drops a client's stateless reset, and the
//! handshakes of other QUIC versions.

use std::collections::VecDeque;
use std::net::UdpSocket;

use parking_lot::Mutex;
use quorate_mqtt::time::MonotonicTime;

/// This many strays within `PERIOD_MS` are a flood.
const FLOOD_STRAYS: usize = 1_024;
const PERIOD_MS: u64 = 1_000;
/// The kernel compiles each filter, which takes as long as reading hundreds of datagrams.
const MIN_UPDATE_INTERVAL_MS: u64 = 10;
/// The filter hides whether a flood goes on, so it is removed after this time to find out.
const FILTER_MS: u64 = 60_000;
const MAX_ENDED_IDS: usize = 64;

/// The bit of a packet's first byte that marks a long header, which the version follows. In a short
/// header, the connection ID follows.
pub(super) const LONG_HEADER: u8 = 0x80;
const QUIC_VERSION: u32 = 1;
/// The lower bits of a connection ID are pseudorandom, and the others are its listener's *tag*.
const RANDOM_BITS: u32 = 48;

#[derive(Debug)]
pub(super) struct Strays {
    /// A second handle to the listener's socket.
    socket: UdpSocket,
    tag: u16,
    state: Mutex<State>,
}

#[derive(Debug, Default)]
struct State {
    count: usize,
    counted_since: MonotonicTime,
    /// Of the latest stray that had the tag. A flood is most likely to be the one that set it.
    latest_id: Option<u64>,
    /// The IDs that the filter drops although they have the tag, the oldest first.
    ended_ids: VecDeque<u64>,
    /// When the filter was last changed, if it is attached.
    updated_at: Option<MonotonicTime>,
}

impl Strays {
    /// `tag` must survive a restart, or the filter would drop the datagrams of the old connections
    /// before they are reset.
    pub(super) fn new(socket: UdpSocket, tag: u16) -> Self {
        Self {
            socket,
            tag,
            state: Mutex::default(),
        }
    }

    /// Turns 64 random bits into a connection ID of this listener.
    pub(super) fn tagged_id(&self, random: u64) -> [u8; 8] {
        let id = (u64::from(self.tag) << RANDOM_BITS) | (random >> u16::BITS);
        id.to_be_bytes()
    }

    /// Counts the datagram if its header shows that it is a stray, and returns whether it does.
    pub(super) fn inspect(&self, datagram: &[u8]) -> bool {
        let is_plausible = match datagram {
            [first, rest @ ..] if first & LONG_HEADER != 0 => {
                rest.starts_with(&QUIC_VERSION.to_be_bytes())
            }
            [_, rest @ ..] => rest.len() > 8 && rest.starts_with(&self.tag.to_be_bytes()),
            [] => false,
        };
        if !is_plausible {
            self.state.lock().count += 1;
        }
        !is_plausible
    }

    /// Counts a datagram for which quinn has found no connection, unless `inspect` has.
    pub(super) fn on_unknown_id(&self, id: &[u8]) {
        if let Ok(id) = <[u8; 8]>::try_from(id)
            && id.starts_with(&self.tag.to_be_bytes())
        {
            let mut state = self.state.lock();
            state.count += 1;
            state.latest_id = Some(u64::from_be_bytes(id));
        }
    }

    /// Attaches, extends or removes the filter.
    pub(super) fn review(&self, now: MonotonicTime) {
        let mut state = self.state.lock();
        let age_ms = state.updated_at.map(|time| time.millis_until(now));
        let may_update = age_ms.is_none_or(|age_ms| age_ms >= MIN_UPDATE_INTERVAL_MS);
        let is_flood = state.count >= FLOOD_STRAYS && may_update;
        if is_flood || state.counted_since.millis_until(now) >= PERIOD_MS {
            state.count = 0;
            state.counted_since = now;
        }
        if is_flood {
            state.add_latest_id();
            state.updated_at = Some(now);
            kernel::attach(&self.socket, self.tag, &state.ended_ids);
        } else if age_ms.is_some_and(|age_ms| age_ms >= FILTER_MS) {
            state.ended_ids.clear();
            state.updated_at = None;
            kernel::detach(&self.socket);
        }
    }
}

impl State {
    fn add_latest_id(&mut self) {
        let Some(id) = self.latest_id.take() else {
            return;
        };
        self.ended_ids.retain(|other| *other != id);
        if self.ended_ids.len() == MAX_ENDED_IDS {
            self.ended_ids.pop_front();
        }
        self.ended_ids.push_back(id);
    }
}

/// The filter, in classic BPF, which needs no privileges.
#[cfg(target_os = "linux")]
mod kernel {
    use std::collections::VecDeque;
    use std::net::UdpSocket;

    use socket2::{SockFilter, SockRef};

    use super::{LONG_HEADER, QUIC_VERSION};

    /// The program sees the UDP header too. A load beyond the end drops the datagram.
    const PAYLOAD: u32 = 8;
    const LOAD_BYTE: u16 = 0x30;
    const LOAD_HALF_WORD: u16 = 0x28;
    const LOAD_WORD: u16 = 0x20;
    const IF_EQUAL: u16 = 0x15;
    const IF_SET: u16 = 0x45;
    const SAVE: SockFilter = SockFilter::new(0x07, 0, 0, 0);
    const RESTORE: SockFilter = SockFilter::new(0x87, 0, 0, 0);
    const DROP: SockFilter = SockFilter::new(0x06, 0, 0, 0);
    const ACCEPT: SockFilter = SockFilter::new(0x06, 0, 0, u32::MAX);

    pub(super) fn attach(socket: &UdpSocket, tag: u16, ended_ids: &VecDeque<u64>) {
        let load = |size, offset: u32| SockFilter::new(size, 0, 0, PAYLOAD + offset);
        // The next `length` instructions run only if the condition holds.
        let block = |condition, value, length| SockFilter::new(condition, 0, length, value);
        let mut program = vec![load(LOAD_BYTE, 0)];
        program.push(block(IF_SET, u32::from(LONG_HEADER), 4));
        program.push(load(LOAD_WORD, 1));
        program.extend([block(IF_EQUAL, QUIC_VERSION, 1), ACCEPT, DROP]);

        program.push(load(LOAD_HALF_WORD, 1));
        program.extend([SockFilter::new(IF_EQUAL, 1, 0, u32::from(tag)), DROP]);
        program.extend([load(LOAD_WORD, 1), SAVE, load(LOAD_WORD, 5)]);
        for id in ended_ids {
            program.extend([block(IF_EQUAL, *id as u32, 4), RESTORE]);
            program.extend([block(IF_EQUAL, (*id >> 32) as u32, 1), DROP, ACCEPT]);
        }
        program.push(ACCEPT);
        if let Err(error) = SockRef::from(socket).attach_filter(&program) {
            tracing::debug!(%error, "failed to filter a flood of QUIC datagrams");
        }
    }

    pub(super) fn detach(socket: &UdpSocket) {
        // This fails only if attaching has.
        let _ = SockRef::from(socket).detach_filter();
    }
}

/// Elsewhere, strays are read and then discarded.
#[cfg(not(target_os = "linux"))]
mod kernel {
    use std::collections::VecDeque;
    use std::net::UdpSocket;

    pub(super) fn attach(_: &UdpSocket, _: u16, _: &VecDeque<u64>) {}

    pub(super) fn detach(_: &UdpSocket) {}
}

#[cfg(test)]
#[cfg(target_os = "linux")]
mod tests {
    use super::*;

    const HANDSHAKE: &[u8] = &[0xc0, 0, 0, 0, 1, 0];

    fn short_packet(id: [u8; 8]) -> Vec<u8> {
        [&[0x40][..], &id[..], &[0; 20][..]].concat()
    }

    /// Sends the datagram, and then a marker that the filter accepts.
    fn arrives(socket: &UdpSocket, datagram: &[u8]) -> bool {
        let marker = [HANDSHAKE, &b"marker"[..]].concat();
        let address = socket.local_addr().unwrap();
        socket.send_to(datagram, address).unwrap();
        socket.send_to(&marker, address).unwrap();
        let mut buffer = [0; 64];
        let mut has_arrived = false;
        loop {
            let length = socket.recv(&mut buffer).unwrap();
            if buffer[..length] == marker {
                return has_arrived;
            }
            assert_eq!(&buffer[..length], datagram);
            has_arrived = true;
        }
    }

    #[test]
    fn kernel_drops_only_strays_and_only_during_a_flood() {
        let at = MonotonicTime::from_millis;
        let socket = UdpSocket::bind("127.0.0.1:0").unwrap();
        let strays = Strays::new(socket.try_clone().unwrap(), 0x5a17);
        // The first two differ only in their upper half.
        let [live, ended, other] = [1 << 60, 2 << 60, 3 << 20].map(|bits| strays.tagged_id(bits));
        let untagged = short_packet(live.map(|byte| !byte));
        let garbage = [untagged, vec![0xc0, 0, 0, 0, 2, 0], vec![0x40]];
        for datagram in &garbage {
            assert!(strays.inspect(datagram));
        }
        strays.review(at(0));
        assert!(garbage.iter().all(|datagram| arrives(&socket, datagram)));

        for _ in 0..FLOOD_STRAYS {
            strays.on_unknown_id(&ended);
        }
        strays.review(at(1));
        assert!(!garbage.iter().any(|datagram| arrives(&socket, datagram)));
        assert!(!arrives(&socket, &short_packet(ended)));
        for datagram in [short_packet(live), short_packet(other), HANDSHAKE.to_vec()] {
            assert!(!strays.inspect(&datagram) && arrives(&socket, &datagram));
        }

        strays.review(at(1 + FILTER_MS));
        assert!(arrives(&socket, &short_packet(ended)));
    }
}
