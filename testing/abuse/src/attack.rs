//! Runs an abuse on a thread of its own, so that it does not delay the clients that measure it.

use std::io;
use std::net::Ipv4Addr;
use std::sync::Arc;
use std::sync::atomic::AtomicU32;
use std::sync::atomic::Ordering::Relaxed;
use std::thread::{self, JoinHandle};

use tokio::sync::oneshot;

use crate::abuser::{Abuser, Counters};
use crate::abuses::Abuse;
use crate::client::Endpoint;

/// A broker may treat the anonymous clients of one address as one principal. On the loopback
/// interface, the abuser therefore does not share the address of the other clients.
const LOOPBACK_SOURCE: Ipv4Addr = Ipv4Addr::new(127, 0, 0, 2);

static NEXT_ATTACK: AtomicU32 = AtomicU32::new(0);

/// A running abuse. Dropping it stops the abuse without waiting for the clean-up.
pub struct Attack {
    stop: Option<oneshot::Sender<()>>,
    counters: Arc<Counters>,
    thread: JoinHandle<Vec<String>>,
}

/// How the broker has responded to the abuser so far.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Counts {
    pub accepted: u64,
    pub refused: u64,
    /// Connections that the broker refused or closed.
    pub disconnects: u64,
}

impl Attack {
    /// Abuses the first endpoint. Some abuses also use the second, which may be the same.
    pub fn start(abuse: &Abuse, mut endpoints: [Endpoint; 2]) -> io::Result<Self> {
        for endpoint in &mut endpoints {
            if endpoint.address.is_ipv4() && endpoint.address.ip().is_loopback() {
                endpoint.source = endpoint.source.or(Some(LOOPBACK_SOURCE.into()));
            }
        }
        let number = NEXT_ATTACK.fetch_add(1, Relaxed);
        let name = format!("{}-{number}", std::process::id());
        let counters = Arc::<Counters>::default();
        let abuser = Abuser::new(endpoints, name, Arc::clone(&counters));
        let actors = abuse.actors();
        let (stop, stopped) = oneshot::channel();
        let thread = thread::Builder::new().spawn(move || {
            let mut builder = tokio::runtime::Builder::new_current_thread();
            match builder.enable_all().build() {
                Ok(runtime) => runtime.block_on(abuser.run(&actors, stopped)),
                Err(error) => vec![format!("the abuser could not start: {error}")],
            }
        })?;
        Ok(Self {
            stop: Some(stop),
            counters,
            thread,
        })
    }

    pub fn counts(&self) -> Counts {
        Counts {
            accepted: self.counters.accepted.load(Relaxed),
            refused: self.counters.refused.load(Relaxed),
            disconnects: self.counters.disconnects.load(Relaxed),
        }
    }

    /// Ends the abuse and starts the clean-up, which ends within two minutes.
    pub fn stop(&mut self) {
        self.stop = None;
    }

    pub fn is_finished(&self) -> bool {
        self.thread.is_finished()
    }

    /// Stops the abuse and blocks until it has cleaned up. Returns what the broker did wrong to the
    /// abuser itself, such as losing a message for one of its groups.
    pub fn finish(mut self) -> Vec<String> {
        self.stop();
        let problems = self.thread.join();
        problems.unwrap_or_else(|_| vec!["the abuser panicked".to_owned()])
    }
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeSet;
    use std::io::{Read, Write};
    use std::net::{TcpListener, TcpStream};
    use std::sync::Mutex;
    use std::time::{Duration, Instant};

    use quorate_mqtt::codec::frame::{self, Split};
    use quorate_mqtt::codec::{self, decode_connect};
    use quorate_mqtt::packet::{Acknowledgement, ConnAck, Packet};
    use quorate_mqtt::reason::ReasonCode;
    use quorate_mqtt::version::Version;

    use super::*;

    /// The persistent sessions and retained topics of the test's broker.
    type Store = Mutex<BTreeSet<String>>;

    /// Accepts a CONNECT and clears retained messages. Closes the connection on any other packet.
    fn serve(mut stream: TcpStream, store: &Store) -> Option<()> {
        let mut input = Vec::new();
        let mut version = None::<Version>;
        loop {
            let Split::Complete { frame, len } = frame::split(&input, usize::MAX).unwrap() else {
                let mut buffer = [0; 4096];
                let read = stream.read(&mut buffer).ok().filter(|read| *read > 0)?;
                input.extend_from_slice(&buffer[..read]);
                continue;
            };
            let packet = match version {
                None => Packet::Connect(decode_connect(frame).unwrap()),
                Some(version) => codec::decode(version, frame).ok()?,
            };
            let mut store = store.lock().unwrap();
            let response = match packet {
                Packet::Connect(connect) => {
                    version = Some(connect.version);
                    if connect.clean_start {
                        store.remove(connect.client_id);
                    } else {
                        store.insert(connect.client_id.to_owned());
                    }
                    Packet::ConnAck(ConnAck::new(ReasonCode::Success))
                }
                Packet::Publish(publish) if publish.retain && publish.payload.is_empty() => {
                    store.remove(publish.topic);
                    let ack = Acknowledgement::new(publish.packet_id?, ReasonCode::Success);
                    Packet::PubAck(ack)
                }
                Packet::Publish(publish) if publish.retain => {
                    store.insert(publish.topic.to_owned());
                    return None;
                }
                _ => return None,
            };
            drop(store);
            let mut output = Vec::new();
            codec::encode(version?, &response, &mut output);
            stream.write_all(&output).ok()?;
            input.drain(..len);
        }
    }

    #[test]
    fn abuser_reconnects_when_disconnected_and_cleans_up() {
        let listener = TcpListener::bind("127.0.0.1:0").unwrap();
        let endpoint = Endpoint {
            address: listener.local_addr().unwrap(),
            source: None,
            user_name: None,
            password: None,
        };
        let store = Arc::<Store>::default();
        let shared = Arc::clone(&store);
        thread::spawn(move || {
            for stream in listener.incoming().flatten() {
                let store = Arc::clone(&shared);
                thread::spawn(move || serve(stream, &store));
            }
        });
        for name in ["overlapping-filters-persistent", "retained-store"] {
            let endpoints = [endpoint.clone(), endpoint.clone()];
            let attack = Attack::start(Abuse::find(name).unwrap(), endpoints).unwrap();
            let deadline = Instant::now() + Duration::from_secs(60);
            // The abuse has two actors, so a third disconnect follows a reconnect.
            while attack.counts().disconnects < 3 {
                assert!(Instant::now() < deadline, "{name} did not reconnect");
                thread::sleep(Duration::from_millis(10));
            }
            assert!(!store.lock().unwrap().is_empty(), "{name}");
            assert_eq!(attack.finish(), Vec::<String>::new(), "{name}");
            assert_eq!(*store.lock().unwrap(), BTreeSet::new(), "{name}");
        }
    }
}
