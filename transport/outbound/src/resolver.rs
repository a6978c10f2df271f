//! Name lookups that a silent name server cannot turn into a stall elsewhere.
//!
//! `getaddrinfo` blocks and cannot be cancelled. On tokio's blocking pool, the lookups of callers
//! that time out and retry would pile up in front of Raft's disk reads. So each name has at most
//! one lookup, on a thread of its own, and all callers share its result.

use std::collections::BTreeMap;
use std::io;
use std::net::{SocketAddr, ToSocketAddrs};
use std::time::Duration;

use parking_lot::Mutex;
use tokio::sync::watch;
use tokio::time::timeout;

/// Bounds the table and the threads. Beyond it, a name without a running lookup is forgotten.
const MAX_NAMES: usize = 4096;
/// How long [`Resolver::resolve_or_recall`] prefers a fresh answer to the previous one.
const FRESH_ANSWER_WAIT: Duration = Duration::from_millis(200);

/// The operating system's resolver.
pub static RESOLVER: Resolver = Resolver::new(ask_system);
/// The same, for clients with a limited reach. Their names are not the operator's choice, and must
/// not crowd out the cluster's own.
pub(crate) static LIMITED_RESOLVER: Resolver = Resolver::new(ask_system);

fn ask_system(name: &str) -> io::Result<Vec<SocketAddr>> {
    Ok(name.to_socket_addrs()?.collect())
}

type BlockingLookup = fn(&str) -> io::Result<Vec<SocketAddr>>;
/// Holds `None` until the lookup has ended.
type Lookup = watch::Receiver<Option<Result<Vec<SocketAddr>, String>>>;

#[derive(Debug)]
pub struct Resolver {
    look_up: BlockingLookup,
    names: Mutex<BTreeMap<String, Name>>,
}

#[derive(Debug, Default)]
struct Name {
    running: Option<Lookup>,
    last_answer: Option<Vec<SocketAddr>>,
}

impl Resolver {
    const fn new(look_up: BlockingLookup) -> Self {
        Self {
            look_up,
            names: Mutex::new(BTreeMap::new()),
        }
    }

    /// Resolves `HOST:PORT`.
    pub(crate) async fn resolve(&'static self, name: &str) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let mut lookup = self.start(name)?;
        loop {
            if let Some(result) = lookup.borrow_and_update().clone() {
                return result.map_err(io::Error::other);
            }
            lookup.changed().await.map_err(io::Error::other)?;
        }
    }

    /// Resolves `HOST:PORT`, but returns the previous answer if the lookup fails or is slow. That
    /// address may belong to another host by now, so the caller must authenticate its peer.
    pub async fn resolve_or_recall(&'static self, name: &str) -> io::Result<Vec<SocketAddr>> {
        let fresh = self.resolve(name);
        let Some(previous) = self.last_answer(name) else {
            return fresh.await;
        };
        match timeout(FRESH_ANSWER_WAIT, fresh).await {
            Ok(Ok(addresses)) => Ok(addresses),
            Ok(Err(_)) | Err(_) => Ok(previous),
        }
    }

    fn last_answer(&self, name: &str) -> Option<Vec<SocketAddr>> {
        self.names.lock().get(name)?.last_answer.clone()
    }

    /// Starts a lookup, unless one is running.
    fn start(&'static self, name: &str) -> io::Result<Lookup> {
        let mut names = self.names.lock();
        if names.len() >= MAX_NAMES && !names.contains_key(name) {
            let idle = names.iter().find(|(_, entry)| entry.running.is_none());
            let idle = idle.map(|(name, _)| name.clone());
            let idle = idle.ok_or_else(|| io::Error::other("too many name lookups are running"))?;
            names.remove(&idle);
        }
        let entry = names.entry(name.to_owned()).or_default();
        if let Some(lookup) = &entry.running {
            return Ok(lookup.clone());
        }
        let (sender, lookup) = watch::channel(None);
        let name = name.to_owned();
        let thread = std::thread::Builder::new().name(String::from("name-lookup"));
        thread.spawn(move || {
            let result = (self.look_up)(&name).map_err(|error| error.to_string());
            let mut names = self.names.lock();
            let entry = names.entry(name).or_default();
            entry.running = None;
            if let Ok(addresses) = &result {
                entry.last_answer = Some(addresses.clone());
            }
            sender.send_replace(Some(result));
        })?;
        entry.running = Some(lookup.clone());
        Ok(lookup)
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Barrier;
    use std::sync::atomic::{AtomicU16, Ordering};

    use super::*;

    #[tokio::test]
    async fn silent_name_server_costs_one_thread_and_no_known_address() {
        static LOOKUPS: AtomicU16 = AtomicU16::new(0);
        static RECOVERY: Barrier = Barrier::new(2);
        // The port counts the lookups. The second one hangs.
        static RESOLVER: Resolver = Resolver::new(|_| {
            let port = LOOKUPS.fetch_add(1, Ordering::Relaxed) + 1;
            if port == 2 {
                RECOVERY.wait();
            }
            Ok(vec![SocketAddr::from(([127, 0, 0, 1], port))])
        });
        for _ in 0..3 {
            let addresses = RESOLVER.resolve_or_recall("core:1").await.unwrap();
            assert_eq!(addresses[0].port(), 1);
        }
        let mut running = RESOLVER.start("core:1").unwrap();
        RECOVERY.wait();
        running.changed().await.unwrap();
        assert_eq!(LOOKUPS.load(Ordering::Relaxed), 2);
        assert_eq!(RESOLVER.last_answer("core:1").unwrap()[0].port(), 2);
    }
}
