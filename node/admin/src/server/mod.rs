//! The admin API's HTTP/1.1 servers, on a Unix socket and on TCP.
//!
//! Each server limits the number and age of its connections, closes them on shutdown, and joins
//! every task before it returns. `socket` creates the socket file, `listener` accepts connections
//! and `connection` serves one. A request passes through `service` and `router` to a handler, which
//! parses it with the types in `extract`. `body` reads uploads. `tenancy` confines the keys of
//! tenants, and `tenant_limits` paces them.

mod body;
mod connection;
mod extract;
mod http_error;
mod listener;
mod router;
mod service;
mod socket;
mod tenancy;
mod tenant_limits;

use std::cmp::Reverse;
use std::collections::BTreeMap;
use std::future::Future;
use std::net::IpAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{AbortHandle, JoinError, JoinSet};
use tokio::time::timeout;
use tracing::{error, warn};

pub use self::body::{is_import, read_at_least, read_body};
use self::connection::{Connection, DRAIN_TIMEOUT};
pub use self::extract::{JsonBody, PathParam, QueryParams};
pub use self::http_error::HttpError;
use self::listener::Listener;
pub use self::router::{LOGIN_PATH, OIDC_PATH, is_login_path};
use self::service::Trust;
pub use self::service::{
    AdminService, Backend, PUBLISH_PATH, Peer, STALE_HEADER, body_limit, is_open_to_members,
};
pub use self::socket::AdminSocket;
use crate::socket_path::PathTooLong;
use crate::tls::ServerTls;

/// The limit on open connections per server, if file descriptors are plentiful.
pub const MAX_CONNECTIONS: usize = 256;

/// On shutdown, each connection has `DRAIN_TIMEOUT` to finish its request. Its task is aborted if
/// it has still not exited this much later.
const JOIN_GRACE: Duration = Duration::from_secs(1);

/// Why an admin server could not start listening.
#[derive(Debug, Error)]
pub enum BindError {
    #[error(transparent)]
    PathTooLong(#[from] PathTooLong),
    #[error("{} exists and is not a socket", .0.display())]
    NotASocket(PathBuf),
    #[error("another process is listening on {}", .0.display())]
    InUse(PathBuf),
    #[error("cannot create socket {}: {source}", path.display())]
    Io {
        path: PathBuf,
        source: std::io::Error,
    },
}

/// Serves the admin API until `shutdown` completes, then removes the socket file.
pub async fn serve_unix(
    socket: AdminSocket,
    service: AdminService,
    max_connections: usize,
    shutdown: impl Future<Output = ()> + Send,
) {
    let listener = socket.listener;
    let file = socket.path;
    let mut connections = Connections::new(service, None, max_connections);
    connections.accept_until(&listener, shutdown).await;
    // Remove the file before draining, so that clients find a working socket or none.
    drop(listener);
    if let Err(error) = std::fs::remove_file(&file) {
        warn!(file = %file.display(), %error, "failed to remove admin socket");
    }
    connections.drain().await;
}

/// Serves the admin API until `shutdown` completes. With `tls`, it serves only HTTPS.
pub async fn serve_tcp(
    listener: TcpListener,
    tls: Option<ServerTls>,
    service: AdminService,
    max_connections: usize,
    shutdown: impl Future<Output = ()> + Send,
) {
    let mut connections = Connections::new(service, tls, max_connections);
    connections.accept_until(&listener, shutdown).await;
    drop(listener);
    connections.drain().await;
}

/// The connection tasks of one server.
struct Connections {
    service: AdminService,
    tls: Option<ServerTls>,
    max_connections: usize,
    tasks: JoinSet<()>,
    /// One per task that has not been evicted, oldest first.
    slots: Vec<Slot>,
    /// Set to true to make all connections shut down gracefully.
    draining: watch::Sender<bool>,
}

struct Slot {
    network: Option<IpAddr>,
    trust: Trust,
    task: AbortHandle,
}

impl Connections {
    fn new(service: AdminService, tls: Option<ServerTls>, max_connections: usize) -> Self {
        Self {
            service,
            tls,
            max_connections,
            tasks: JoinSet::new(),
            slots: Vec::new(),
            draining: watch::Sender::new(false),
        }
    }

    async fn accept_until<L: Listener>(
        &mut self,
        listener: &L,
        shutdown: impl Future<Output = ()> + Send,
    ) {
        let mut shutdown = pin!(shutdown);
        loop {
            // An evicted connection counts until its task has ended.
            let has_capacity = self.tasks.len() < self.max_connections + usize::from(L::EVICTS);
            tokio::select! {
                biased;
                () = &mut shutdown => return,
                Some(result) = self.tasks.join_next() => log_task_failure(result),
                (stream, peer) = listener.accept_with_retry(), if has_capacity => {
                    self.make_room();
                    let network = peer.network();
                    let trust = Trust::default();
                    let connection = Connection {
                        service: self.service.clone(),
                        peer,
                        trust: trust.clone(),
                        draining: self.draining.subscribe(),
                    };
                    let tls = self.tls.as_ref().map(ServerTls::acceptor);
                    let task = self.tasks.spawn(connection.run(stream, tls));
                    self.slots.push(Slot { network, trust, task });
                }
            }
        }
    }

    fn make_room(&mut self) {
        self.slots.retain(|slot| !slot.task.is_finished());
        if self.slots.len() < self.max_connections {
            return;
        }
        let slots = self.slots.iter();
        let slots = slots.map(|slot| (slot.trust.is_granted(), slot.network));
        if let Some(victim) = choose_victim(&slots.collect::<Vec<_>>()) {
            self.slots.remove(victim).task.abort();
        }
    }

    async fn drain(mut self) {
        self.draining.send_replace(true);
        let join_all = async {
            while let Some(result) = self.tasks.join_next().await {
                log_task_failure(result);
            }
        };
        if timeout(DRAIN_TIMEOUT + JOIN_GRACE, join_all).await.is_err() {
            warn!(remaining = self.tasks.len(), "aborting admin connections");
            self.tasks.shutdown().await;
        }
    }
}

/// Picks the connection to evict, given whether each is authenticated and its network, oldest
/// first. The victim is of the kind that has more connections, and the oldest of the network that
/// has the most. A flood therefore displaces only its own connections, even if it has a key.
fn choose_victim(slots: &[(bool, Option<IpAddr>)]) -> Option<usize> {
    let trusted = slots.iter().filter(|(is_trusted, _)| *is_trusted).count();
    let evicts_trusted = trusted > slots.len() / 2;
    let mut groups = BTreeMap::new();
    for (index, group) in slots.iter().enumerate() {
        let (count, _oldest) = groups.entry(*group).or_insert((0_usize, index));
        *count += 1;
    }
    let ranks = groups
        .into_iter()
        .map(|((is_trusted, _), (count, oldest))| {
            (is_trusted != evicts_trusted, Reverse(count), oldest)
        });
    ranks.min().map(|(_, _, oldest)| oldest)
}

fn log_task_failure(result: Result<(), JoinError>) {
    if let Err(error) = result
        && error.is_panic()
    {
        error!(%error, "admin connection task failed");
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn flood_evicts_its_own_oldest_connection() {
        let slot = |is_trusted, host: u8| (is_trusted, Some(IpAddr::from([10, 0, 0, host])));
        let operator = slot(true, 1);
        let probe = slot(false, 2);
        let flood = slot(false, 3);
        let slots = [operator, operator, operator, probe, flood, flood];
        assert_eq!(choose_victim(&slots), Some(4));
        assert_eq!(choose_victim(&slots[..3]), Some(0));
    }

    #[test]
    fn flood_with_a_key_does_not_evict_a_probe() {
        let slot = |is_trusted, host: u8| (is_trusted, Some(IpAddr::from([10, 0, 0, host])));
        let operator = slot(true, 1);
        let probe = slot(false, 2);
        let flood = slot(true, 3);
        assert_eq!(choose_victim(&[operator, probe, flood, flood]), Some(2));
    }
}
