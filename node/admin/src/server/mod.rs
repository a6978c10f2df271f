//! The admin API's HTTP/1.1 servers, on a Unix socket and on loopback TCP.
//!
//! Each server limits the number and age of its connections, closes them on shutdown, and joins
//! every task before it returns. `socket` creates the socket file, `listener` accepts connections
//! and `connection` serves one. A request passes through `guard` and `router` to a handler, which
//! parses it with the types in `extract`.

mod connection;
mod extract;
mod guard;
mod http_error;
mod listener;
mod router;
mod socket;

use std::future::Future;
use std::net::SocketAddr;
use std::path::PathBuf;
use std::pin::pin;
use std::time::Duration;

use axum::Router;
use hyper_util::service::TowerToHyperService;
use thiserror::Error;
use tokio::net::TcpListener;
use tokio::sync::watch;
use tokio::task::{JoinError, JoinSet};
use tokio::time::timeout;
use tracing::{error, warn};
use utoipa_axum::router::OpenApiRouter;

use self::connection::{DRAIN_TIMEOUT, run_connection};
pub use self::extract::{JsonBody, PathParam, QueryParams};
use self::guard::Exposure;
pub use self::http_error::HttpError;
use self::listener::Listener;
use self::router::router;
pub use self::socket::AdminSocket;
use crate::socket_path::PathTooLong;

/// Limit on open connections per server. Further connections wait in the kernel's listen backlog.
const MAX_CONNECTIONS: usize = 256;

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
    #[error("the admin API has no authentication and must listen on loopback, not on {0}")]
    NotLoopback(SocketAddr),
    #[error("cannot create socket {}: {source}", path.display())]
    Io {
        path: PathBuf,
        source: std::io::Error,
    },
    #[error("cannot get the listener's address: {0}")]
    NoAddress(std::io::Error),
}

/// Serves the admin API until `shutdown` completes, then removes the socket file.
pub async fn serve_unix(
    socket: AdminSocket,
    handlers: OpenApiRouter,
    shutdown: impl Future<Output = ()> + Send,
) {
    let (listener, file) = (socket.listener, socket.path);
    let mut connections = Connections::new(router(handlers, Exposure::Unix));
    connections.accept_until(&listener, shutdown).await;
    // Remove the file before draining, so that clients find a working socket or none.
    drop(listener);
    if let Err(error) = std::fs::remove_file(&file) {
        warn!(file = %file.display(), %error, "failed to remove admin socket");
    }
    connections.drain().await;
}

/// Serves the admin API until `shutdown` completes. Fails unless `listener` is bound to a loopback
/// address.
pub async fn serve_tcp(
    listener: TcpListener,
    handlers: OpenApiRouter,
    shutdown: impl Future<Output = ()> + Send,
) -> Result<(), BindError> {
    let address = listener.local_addr().map_err(BindError::NoAddress)?;
    if !address.ip().is_loopback() {
        return Err(BindError::NotLoopback(address));
    }
    let mut connections = Connections::new(router(handlers, Exposure::Loopback));
    connections.accept_until(&listener, shutdown).await;
    drop(listener);
    connections.drain().await;
    Ok(())
}

/// The connection tasks of one server.
struct Connections {
    service: TowerToHyperService<Router>,
    tasks: JoinSet<()>,
    /// Set to true to make all connections shut down gracefully.
    draining: watch::Sender<bool>,
}

impl Connections {
    fn new(router: Router) -> Self {
        Self {
            service: TowerToHyperService::new(router),
            tasks: JoinSet::new(),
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
            let has_capacity = self.tasks.len() < MAX_CONNECTIONS;
            tokio::select! {
                biased;
                () = &mut shutdown => return,
                Some(result) = self.tasks.join_next() => log_task_failure(result),
                stream = listener.accept_with_retry() , if has_capacity => {
                    let service = self.service.clone();
                    let draining = self.draining.subscribe();
                    self.tasks.spawn(run_connection(stream, service, draining));
                }
            }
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

fn log_task_failure(result: Result<(), JoinError>) {
    if let Err(error) = result {
        error!(%error, "admin connection task failed");
    }
}
