//! Counts an HTTP sink's connections against the node's budget, and closes those it does not need.

use std::sync::{Arc, OnceLock};
use std::time::Duration;

use parking_lot::Mutex;
use quorate_outbound::HttpClient;
use tokio::time::sleep;
use tokio_util::task::AbortOnDropHandle;

use crate::contract::Unavailable;
use crate::sockets::{SocketPermit, Sockets};

const TRIM_INTERVAL: Duration = Duration::from_secs(1);
const POLL_INTERVAL: Duration = Duration::from_millis(20);

pub(super) struct Connections {
    shared: Arc<Shared>,
    /// Started by the first request, because a sink is opened without a runtime.
    trimmer: OnceLock<AbortOnDropHandle<()>>,
}

struct Shared {
    client: HttpClient,
    sockets: Sockets,
    usage: Mutex<Usage>,
}

#[derive(Default)]
struct Usage {
    /// At least one for each connection, since the client opens one only if none is idle. The first
    /// is kept for good, and the others are spare ones.
    permits: Vec<SocketPermit>,
    /// `reservations <= permits.len()`.
    reservations: usize,
}

/// The right to make one request at a time. It must outlive the response's body.
pub(super) struct Reservation<'a>(&'a Shared);

impl Connections {
    pub(super) fn new(client: HttpClient, sockets: Sockets) -> Self {
        let shared = Shared {
            client,
            sockets,
            usage: Mutex::default(),
        };
        Self {
            shared: Arc::new(shared),
            trimmer: OnceLock::new(),
        }
    }

    /// How many the sink may have at present. At least 1.
    pub(super) fn share(&self) -> usize {
        self.shared.share(&self.shared.usage.lock())
    }

    /// Waits if other sinks have taken sockets since the worker has asked for the share.
    pub(super) async fn reserve(&self) -> Result<Reservation<'_>, Unavailable> {
        self.trimmer.get_or_init(|| {
            let shared = Arc::clone(&self.shared);
            AbortOnDropHandle::new(tokio::spawn(async move {
                loop {
                    sleep(TRIM_INTERVAL).await;
                    shared.trim(&mut shared.usage.lock());
                }
            }))
        });
        loop {
            if let Some(reservation) = self.shared.try_reserve()? {
                return Ok(reservation);
            }
            sleep(POLL_INTERVAL).await;
        }
    }
}

impl Shared {
    fn share(&self, usage: &Usage) -> usize {
        let spare = usage.permits.len().max(1) - 1;
        1 + self.sockets.spare_share(spare)
    }

    fn try_reserve(&self) -> Result<Option<Reservation<'_>>, Unavailable> {
        let mut usage = self.usage.lock();
        if usage.permits.is_empty() {
            usage.permits.push(self.sockets.acquire()?);
        }
        if usage.reservations == usage.permits.len() {
            let Some(permit) = self.sockets.acquire_spare() else {
                return Ok(None);
            };
            usage.permits.push(permit);
        }
        usage.reservations += 1;
        Ok(Some(Reservation(self)))
    }

    fn trim(&self, usage: &mut Usage) {
        assert!(usage.reservations <= usage.permits.len());
        let max_idle = self.share(usage).saturating_sub(usage.reservations);
        let idle = self.client.trim_idle(max_idle);
        usage.permits.truncate((usage.reservations + idle).max(1));
    }
}

impl Reservation<'_> {
    pub(super) const fn client(&self) -> &HttpClient {
        &self.0.client
    }
}

impl Drop for Reservation<'_> {
    fn drop(&mut self) {
        let mut usage = self.0.usage.lock();
        usage.reservations -= 1;
        self.0.trim(&mut usage);
    }
}

#[cfg(test)]
mod tests {
    use futures::future::join_all;
    use quorate_outbound::{Proxies, Reach, TlsOptions};
    use tokio::net::TcpListener;

    use super::*;

    fn connections(url: &str, sockets: &Sockets) -> Connections {
        let tls = TlsOptions::default();
        let client = HttpClient::new(&url.parse().unwrap(), &tls, &Proxies::none(), Reach::Any);
        Connections::new(client.unwrap(), sockets.clone())
    }

    async fn fill<'a>(sink: &'a Connections, held: &mut Vec<Reservation<'a>>) {
        while held.len() < sink.share() {
            held.push(sink.reserve().await.unwrap());
        }
    }

    #[tokio::test]
    async fn sink_that_hangs_leaves_sockets_and_then_shares_them_equally() {
        let sockets = Sockets::new(2_000);
        let sinks = [(); 2].map(|()| connections("http://h", &sockets));
        let mut held = [Vec::new(), Vec::new()];
        for _ in 0..8 {
            for (sink, held) in sinks.iter().zip(&mut held) {
                held.clear();
                fill(sink, held).await;
                assert!((200..700).contains(&held.len()), "{}", held.len());
            }
        }
        assert!(held[0].len().abs_diff(held[1].len()) < 10);
    }

    #[tokio::test]
    async fn idle_connections_are_closed_and_given_back() {
        let listener = TcpListener::bind("127.0.0.1:0").await.unwrap();
        let url = format!("http://{}", listener.local_addr().unwrap());
        let sink = connections(&url, &Sockets::new(100));
        let connect = async |_| {
            let reservation = sink.reserve().await.unwrap();
            reservation.client().connect().await.unwrap();
        };
        join_all((0..4).map(connect)).await;
        assert_eq!(sink.shared.usage.lock().permits.len(), 4);

        tokio::time::pause();
        sleep(Duration::from_secs(35)).await;
        assert_eq!(sink.shared.usage.lock().permits.len(), 1);
    }
}
