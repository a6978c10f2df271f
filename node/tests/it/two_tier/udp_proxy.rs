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
    gate: Arc<Gate>,
}

struct Gate {
    listen_socket: UdpSocket,
    /// Whether datagrams sent to the node are forwarded rather than dropped.
    pass_requests: AtomicBool,
    pass_responses: AtomicBool,
}

impl UdpProxy {
    /// Starts a proxy to `port` on the loopback interface, with both directions open.
    pub(crate) fn start(port: u16) -> Self {
        let gate = Arc::new(Gate {
            listen_socket: UdpSocket::bind("127.0.0.1:0").unwrap(),
            pass_requests: AtomicBool::new(true),
            pass_responses: AtomicBool::new(true),
        });
        let proxy = Self {
            address: gate.listen_socket.local_addr().unwrap(),
            gate: Arc::clone(&gate),
        };
        thread::spawn(move || {
            // One socket to the node per sender, so that each response can be returned to the right
            // sender.
            let mut upstreams = BTreeMap::<SocketAddr, Arc<UdpSocket>>::new();
            let mut datagram = vec![0; 1 << 16];
            while let Ok((length, sender)) = gate.listen_socket.recv_from(&mut datagram) {
                let upstream = upstreams
                    .entry(sender)
                    .or_insert_with(|| open_upstream(port, sender, Arc::clone(&gate)));
                if gate.pass_requests.load(Ordering::Relaxed) {
                    // Ignore errors: to the sender, a stopped node simply does not respond.
                    let _ = upstream.send(&datagram[..length]);
                }
            }
        });
        proxy
    }

    /// Sets whether datagrams reach the node, and whether its responses are passed back.
    pub(crate) fn set_passing(&self, requests: bool, responses: bool) {
        self.gate.pass_requests.store(requests, Ordering::Relaxed);
        self.gate.pass_responses.store(responses, Ordering::Relaxed);
    }
}

/// Opens the socket that forwards `sender`'s datagrams to the node, and spawns a thread that passes
/// the responses back.
fn open_upstream(port: u16, sender: SocketAddr, gate: Arc<Gate>) -> Arc<UdpSocket> {
    let upstream = UdpSocket::bind("127.0.0.1:0").unwrap();
    upstream.connect(("127.0.0.1", port)).unwrap();
    let upstream = Arc::new(upstream);
    let response_socket = Arc::clone(&upstream);
    thread::spawn(move || {
        let mut datagram = vec![0; 1 << 16];
        loop {
            // An error only means that the node is currently down.
            if let Ok(length) = response_socket.recv(&mut datagram)
                && gate.pass_responses.load(Ordering::Relaxed)
            {
                let _ = gate.listen_socket.send_to(&datagram[..length], sender);
            }
        }
    });
    upstream
}
