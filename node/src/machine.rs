//! The machine that a node runs on: its disk, its sockets, its randomness.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::sync::Arc;

use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
#[cfg(debug_assertions)]
use quorate_core::FaultPoint;
use quorate_core::{DiskError, NodeIdentity, Platform};
use quorate_core::{IoMode, SystemClock, WallClock};
use quorate_model::ids::{NodeId, Timestamp};
use quorate_raft_store::{Engine, SegmentEngine, SledEngine, StoreError, Tree};
use quorate_replicant::{self as replicant, ReplicantIdentity};
use ring::rand::{SecureRandom, SystemRandom};
use socket2::{Domain, Protocol, Socket, Type};

use crate::data_dir::DataDir;

/// What bursts of datagrams wait in while the process is busy; the kernel gives
/// what it allows.
const SOCKET_BUFFER_BYTES: usize = 8 << 20;

pub(crate) struct Machine {
    dir: DataDir,
    bind: SocketAddr,
}

impl Machine {
    pub(crate) const fn new(dir: DataDir, bind: SocketAddr) -> Self {
        Self { dir, bind }
    }
}

impl Machine {
    pub(crate) const fn dir(&self) -> &DataDir {
        &self.dir
    }
}

impl Platform for Machine {
    fn load_identity(&self) -> Result<Option<NodeIdentity>, DiskError> {
        self.dir.load_identity(NodeIdentity::decode)
    }

    fn save_identity(&self, identity: &NodeIdentity) -> Result<(), DiskError> {
        self.dir.save_identity(&identity.encode())
    }

    fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError> {
        let engine = SledEngine::open(&self.dir.store(node))?;
        // Only a store that was never written to may get an empty message log.
        if engine.last(Tree::Meta)?.is_none() {
            SegmentEngine::reserve_several(&self.dir.message_log(node))?;
        }
        Ok(Arc::new(engine))
    }

    fn open_shards(&self, node: NodeId, shards: u8) -> Result<Vec<Arc<dyn Engine>>, StoreError> {
        let engines = SegmentEngine::open_several(&self.dir.message_log(node), shards)?;
        let engines = engines
            .into_iter()
            .map(|it| Arc::new(it) as Arc<dyn Engine>);
        Ok(engines.collect())
    }

    fn has_store(&self, node: NodeId) -> bool {
        SledEngine::exists(&self.dir.store(node))
    }

    fn discard_stores_except(&self, node: Option<NodeId>) -> Result<(), DiskError> {
        self.dir.discard_stores_except(node)
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        udp_socket(self.bind)
    }

    fn bind_for_visit(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        any_socket(self.bind)
    }

    fn io_mode(&self) -> IoMode {
        IoMode::Thread
    }

    fn random(&self) -> u128 {
        random()
    }

    fn free_disk_bytes(&self) -> Option<u64> {
        let disk = rustix::fs::statvfs(self.dir.path()).ok()?;
        Some(disk.f_bavail.saturating_mul(disk.f_frsize))
    }

    /// Tests of a debug build end the process here, as a crash would.
    #[cfg(debug_assertions)]
    fn reach(&self, point: FaultPoint) {
        if std::env::var("CRASH_QUORATE_AT").is_ok_and(|at| at == format!("{point:?}")) {
            std::process::abort();
        }
    }
}

impl replicant::Platform for Machine {
    fn load_identity(&self) -> Result<Option<ReplicantIdentity>, replicant::DiskError> {
        let identity = self.dir.load_identity(ReplicantIdentity::decode);
        identity.map_err(|error| replicant::DiskError(error.to_string()))
    }

    fn save_identity(&self, identity: &ReplicantIdentity) -> Result<(), replicant::DiskError> {
        let saved = self.dir.save_identity(&identity.encode());
        saved.map_err(|error| replicant::DiskError(error.to_string()))
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        udp_socket(self.bind)
    }

    fn bind_for_visit(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        any_socket(self.bind)
    }

    fn random(&self) -> u128 {
        random()
    }

    fn now(&self) -> Timestamp {
        SystemClock.now()
    }
}

fn random() -> u128 {
    let mut bytes = [0; 16];
    match SystemRandom::new().fill(&mut bytes) {
        Ok(()) => u128::from_ne_bytes(bytes),
        Err(_) => panic!("the system gives no random bytes; no id would be safe"),
    }
}

/// Of the same kind as `bind`.
fn any_socket(bind: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    udp_socket(match bind {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    })
}

/// An IPv6 socket on all addresses takes IPv4 too.
fn udp_socket(address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::DGRAM,
        Some(Protocol::UDP),
    )?;
    if let SocketAddr::V6(address) = address {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    // The kernel caps them; a smaller buffer drops sooner and loses nothing.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    let named = |error: io::Error| io::Error::new(error.kind(), format!("{address}: {error}"));
    socket.bind(&address.into()).map_err(named)?;
    TokioRuntime.wrap_udp_socket(UdpSocket::from(socket))
}
