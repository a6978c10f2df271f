//! A UDP proxy placed in front of a node's cluster transport port, so that tests can partition the
//! network in either direction.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// Forwards datagrams to a node and its responses back. Its threads run until the process exits.
pub(crate) struct UdpProxy {
    /// The address that other nodes dial instead of the node's own.
    pub(crate) address: SocketAddr,
    /// Whether datagrams sent to the node are forwarded rather than dropped.
    pass_requests: Arc<AtomicBool>,
    /// Whether datagrams sent back by the node are forwarded rather than dropped.
    pass_responses: Arc<AtomicBool>,
}

impl UdpProxy {
    /// Starts a proxy to `port` on the loopback interface, with both directions open.
    pub(crate) fn start(port: u16) -> Self {
        let listen_socket = Arc::new(UdpSocket::bind("127.0.0.1:0").unwrap());
        let proxy = Self {
            address: listen_socket.local_addr().unwrap(),
            pass_requests: Arc::new(AtomicBool::new(true)),
            pass_responses: Arc::new(AtomicBool::new(true)),
        };
        let (pass_requests, pass_responses) = (
            Arc::clone(&proxy.pass_requests),
            Arc::clone(&proxy.pass_responses),
        );
        thread::spawn(move || {
            // One socket to the node per sender, so that each response can be returned to the right
            // sender.
            let mut upstreams = BTreeMap::<SocketAddr, Arc<UdpSocket>>::new();
            let mut datagram = vec![0; 1 << 16];
            while let Ok((length, sender)) = listen_socket.recv_from(&mut datagram) {
                let upstream = upstreams.entry(sender).or_insert_with(|| {
                    open_upstream(port, sender, &listen_socket, &pass_responses)
                });
                if pass_requests.load(Ordering::Relaxed) {
                    // Ignore errors: to the sender, a stopped node simply does not respond.
                    let _ = upstream.send(&datagram[..length]);
                }
            }
        });
        proxy
    }

    /// Sets whether datagrams reach the node, and whether its responses are passed back.
    pub(crate) fn set_passing(&self, pass_requests: bool, pass_responses: bool) {
        self.pass_requests.store(pass_requests, Ordering::Relaxed);
        self.pass_responses.store(pass_responses, Ordering::Relaxed);
    }
}

/// Opens the socket that forwards `sender`'s datagrams to the node, and spawns a thread that passes
/// the responses back.
fn open_upstream(
    port: u16,
    sender: SocketAddr,
    listen_socket: &Arc<UdpSocket>,
    pass_responses: &Arc<AtomicBool>,
) -> Arc<UdpSocket> {
    let upstream = UdpSocket::bind("127.0.0.1:0").unwrap();
    upstream.connect(("127.0.0.1", port)).unwrap();
    let upstream = Arc::new(upstream);
    let (response_socket, listen_socket, pass_responses) = (
        Arc::clone(&upstream),
        Arc::clone(listen_socket),
        Arc::clone(pass_responses),
    );
    thread::spawn(move || {
        let mut datagram = vec![0; 1 << 16];
        loop {
            // An error only means that the node is currently down.
            if let Ok(length) = response_socket.recv(&mut datagram)
                && pass_responses.load(Ordering::Relaxed)
            {
                let _ = listen_socket.send_to(&datagram[..length], sender);
            }
        }
    });
    upstream
}
