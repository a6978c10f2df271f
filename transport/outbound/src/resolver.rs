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
/// Each running lookup holds a thread and a socket, which no other budget counts.
const MAX_LOOKUPS_PER_OWNER: usize = 64;
/// Of `HOST:PORT`. No host name in DNS has over 255 bytes.
const MAX_NAME_BYTES: usize = 512;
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
    /// The running lookups that each owner has started. Has no zeros, and is locked after `names`.
    running_by_owner: Mutex<BTreeMap<u32, usize>>,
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
            running_by_owner: Mutex::new(BTreeMap::new()),
        }
    }

    /// Resolves `HOST:PORT`. Fails with `QuotaExceeded` if too many lookups are running, in all or
    /// for `owner`.
    pub(crate) async fn resolve(
        &'static self,
        name: &str,
        owner: Option<u32>,
    ) -> io::Result<Vec<SocketAddr>> {
        if let Ok(address) = name.parse() {
            return Ok(vec![address]);
        }
        let mut lookup = self.start(name, owner)?;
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
        let fresh = self.resolve(name, None);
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
    fn start(&'static self, name: &str, owner: Option<u32>) -> io::Result<Lookup> {
        if name.len() > MAX_NAME_BYTES {
            return Err(io::Error::other("the host name is too long"));
        }
        let mut names = self.names.lock();
        if let Some(lookup) = names.get(name).and_then(|entry| entry.running.clone()) {
            return Ok(lookup);
        }
        let mut running_by_owner = self.running_by_owner.lock();
        let own = owner.and_then(|owner| running_by_owner.get(&owner).copied());
        if own.is_some_and(|count| count >= MAX_LOOKUPS_PER_OWNER) {
            return Err(too_many_lookups());
        }
        if names.len() >= MAX_NAMES && !names.contains_key(name) {
            let idle = names.iter().find(|(_, entry)| entry.running.is_none());
            let idle = idle.map(|(name, _)| name.clone());
            let idle = idle.ok_or_else(too_many_lookups)?;
            names.remove(&idle);
        }
        let entry = names.entry(name.to_owned()).or_default();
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
            if let Some(owner) = owner {
                self.release(owner);
            }
            sender.send_replace(Some(result));
        })?;
        entry.running = Some(lookup.clone());
        if let Some(owner) = owner {
            *running_by_owner.entry(owner).or_default() += 1;
        }
        Ok(lookup)
    }

    fn release(&self, owner: u32) {
        let mut running_by_owner = self.running_by_owner.lock();
        let count = running_by_owner.entry(owner).or_default();
        assert!(*count > 0, "a running lookup is counted");
        *count -= 1;
        if *count == 0 {
            running_by_owner.remove(&owner);
        }
    }
}

fn too_many_lookups() -> io::Error {
    io::Error::new(
        io::ErrorKind::QuotaExceeded,
        "too many name lookups are running",
    )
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
        let mut running = RESOLVER.start("core:1", None).unwrap();
        RECOVERY.wait();
        running.changed().await.unwrap();
        assert_eq!(LOOKUPS.load(Ordering::Relaxed), 2);
        assert_eq!(RESOLVER.last_answer("core:1").unwrap()[0].port(), 2);
    }

    #[tokio::test]
    async fn hanging_lookups_refuse_only_their_owner() {
        static RECOVERY: Barrier = Barrier::new(MAX_LOOKUPS_PER_OWNER + 1);
        static RESOLVER: Resolver = Resolver::new(|name| {
            if name.starts_with("silent") {
                RECOVERY.wait();
            }
            Ok(Vec::new())
        });
        let mut lookups = Vec::new();
        for number in 0..MAX_LOOKUPS_PER_OWNER {
            let name = format!("silent{number}:1");
            lookups.push(RESOLVER.start(&name, Some(1)).unwrap());
        }
        let error = RESOLVER.resolve("db:1", Some(1)).await.unwrap_err();
        assert_eq!(error.kind(), io::ErrorKind::QuotaExceeded);
        RESOLVER.start("silent0:1", Some(1)).unwrap();
        RESOLVER.resolve("db:1", Some(2)).await.unwrap();

        RECOVERY.wait();
        for mut lookup in lookups {
            lookup.changed().await.unwrap();
        }
        RESOLVER.resolve("db:1", Some(1)).await.unwrap();
        assert!(RESOLVER.running_by_owner.lock().is_empty());
    }

    #[test]
    fn overlong_name_is_not_kept() {
        static RESOLVER: Resolver = Resolver::new(|_| Ok(Vec::new()));
        let name = format!("{}:1", "x".repeat(MAX_NAME_BYTES));
        RESOLVER.start(&name, Some(1)).unwrap_err();
        assert!(RESOLVER.names.lock().is_empty());
    }
}
