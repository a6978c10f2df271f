//! The node's listeners, which can be added, changed and closed while the reactors run.
//!
//! Connections and sessions name their listener by its index, and can outlive it. So the table only
//! grows: a closed listener keeps its entry, and gets it back if it is opened again.

use std::net::SocketAddr;
use std::ops::Index;
use std::sync::OnceLock;

use mio::net::TcpListener;
use parking_lot::{Mutex, MutexGuard};
use quorate_listener::Listener;

/// How many names of listeners a process can use in its lifetime.
pub(crate) const MAX_LISTENERS: usize = 1_024;

/// The entries that are set form a prefix.
pub(crate) struct Listeners(Box<[OnceLock<Box<Entry>>]>);

struct Entry {
    listener: Listener,
    /// The bound address, or `None` while the listener is closed.
    address: Mutex<Option<SocketAddr>>,
    /// Kept here, and not by the reactor that polls it, so that its port can be freed at once.
    tcp_socket: Mutex<Option<TcpListener>>,
}

impl Default for Listeners {
    fn default() -> Self {
        Self((0..MAX_LISTENERS).map(|_| OnceLock::new()).collect())
    }
}

impl Listeners {
    /// Adds a closed listener, and returns its index. Only one thread may add at a time, and it
    /// must stay within `MAX_LISTENERS`.
    pub(crate) fn add(&self, listener: Listener) -> usize {
        let index = self.iter().count();
        let entry = Entry {
            listener,
            address: Mutex::default(),
            tcp_socket: Mutex::default(),
        };
        let is_added = self.0[index].set(Box::new(entry)).is_ok();
        assert!(is_added, "listeners were added concurrently");
        index
    }

    /// All listeners with their indexes, including the closed ones.
    pub(crate) fn iter(&self) -> impl Iterator<Item = (usize, &Listener)> {
        let entries = self.0.iter().map_while(OnceLock::get);
        entries.map(|entry| &entry.listener).enumerate()
    }

    pub(crate) fn open(&self) -> impl Iterator<Item = (usize, &Listener)> {
        self.iter().filter(|(index, _)| self.is_open(*index))
    }

    pub(crate) fn is_open(&self, index: usize) -> bool {
        self.address(index).is_some()
    }

    pub(crate) fn address(&self, index: usize) -> Option<SocketAddr> {
        *self.entry(index).address.lock()
    }

    pub(crate) fn set_address(&self, index: usize, address: Option<SocketAddr>) {
        *self.entry(index).address.lock() = address;
    }

    pub(crate) fn tcp_socket(&self, index: usize) -> MutexGuard<'_, Option<TcpListener>> {
        self.entry(index).tcp_socket.lock()
    }

    fn entry(&self, index: usize) -> &Entry {
        let Some(entry) = self.0[index].get() else {
            panic!("there is no listener {index}");
        };
        entry
    }
}

impl Index<usize> for Listeners {
    type Output = Listener;

    fn index(&self, index: usize) -> &Listener {
        &self.entry(index).listener
    }
}
