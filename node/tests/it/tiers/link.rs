//! A way between two nodes that can be cut, in either direction.

use std::collections::BTreeMap;
use std::net::{SocketAddr, UdpSocket};
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};
use std::thread;

/// Passes datagrams on to a node, and its answers back. Ends with the process.
pub(crate) struct Link {
    pub(crate) address: SocketAddr,
    there: Arc<AtomicBool>,
    back: Arc<AtomicBool>,
}

impl Link {
    pub(crate) fn to(port: u16) -> Self {
        let near = Arc::new(UdpSocket::bind("127.0.0.1:0").unwrap());
        let link = Self {
            address: near.local_addr().unwrap(),
            there: Arc::new(AtomicBool::new(true)),
            back: Arc::new(AtomicBool::new(true)),
        };
        let (there, back) = (Arc::clone(&link.there), Arc::clone(&link.back));
        thread::spawn(move || {
            let mut far = BTreeMap::<SocketAddr, Arc<UdpSocket>>::new();
            let mut datagram = vec![0; 1 << 16];
            while let Ok((length, from)) = near.recv_from(&mut datagram) {
                let far = far
                    .entry(from)
                    .or_insert_with(|| begin(port, from, &near, &back));
                if there.load(Ordering::Relaxed) {
                    // A node that is gone is one that does not answer.
                    let _ = far.send(&datagram[..length]);
                }
            }
        });
        link
    }

    /// Whether datagrams get to the node, and whether its answers come back.
    pub(crate) fn let_pass(&self, there: bool, back: bool) {
        self.there.store(there, Ordering::Relaxed);
        self.back.store(back, Ordering::Relaxed);
    }
}

/// The far side for one that sends.
fn begin(
    port: u16,
    from: SocketAddr,
    near: &Arc<UdpSocket>,
    back: &Arc<AtomicBool>,
) -> Arc<UdpSocket> {
    let far = UdpSocket::bind("127.0.0.1:0").unwrap();
    far.connect(("127.0.0.1", port)).unwrap();
    let far = Arc::new(far);
    let (answers, near, back) = (Arc::clone(&far), Arc::clone(near), Arc::clone(back));
    thread::spawn(move || {
        let mut datagram = vec![0; 1 << 16];
        loop {
            // An error is a node that is down for the moment.
            if let Ok(length) = answers.recv(&mut datagram)
                && back.load(Ordering::Relaxed)
            {
                let _ = near.send_to(&datagram[..length], from);
            }
        }
    });
    far
}
