//! The production implementation of the `Platform` traits, through which cores and replicants
//! access the disk, UDP sockets and randomness. The simulator has its own implementation.

use std::io;
use std::net::{Ipv4Addr, Ipv6Addr, SocketAddr, UdpSocket};
use std::path::PathBuf;
use std::sync::Arc;

use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
#[cfg(debug_assertions)]
use quorate_core::FaultPoint;
use quorate_core::{DiskError, DiskSpace, DiskUsage, NodeIdentity, Platform};
use quorate_core::{IoMode, SystemClock, TimeSource};
use quorate_model::ids::{NodeId, Timestamp};
use quorate_raft_store::{Engine, SegmentEngine, SledEngine, StoreError};
use quorate_replicant::{self as replicant, ReplicantIdentity};
use ring::rand::{SecureRandom, SystemRandom};
use socket2::{Domain, Protocol, Socket, Type};

use crate::data_dir::DataDir;

/// Requested size of the UDP socket buffers, which absorb bursts while the process is busy. The
/// kernel may grant less.
const SOCKET_BUFFER_BYTES: usize = 8 << 20;

pub(crate) struct OsPlatform {
    dir: DataDir,
    /// Local address of the transport between nodes.
    bind_address: SocketAddr,
}

impl OsPlatform {
    pub(crate) const fn new(dir: DataDir, bind_address: SocketAddr) -> Self {
        Self { dir, bind_address }
    }

    fn shard_path(&self, node: NodeId, shard: u8) -> PathBuf {
        self.dir.message_log_path(node).join(shard.to_string())
    }

    pub(crate) const fn dir(&self) -> &DataDir {
        &self.dir
    }
}

impl Platform for OsPlatform {
    fn load_identity(&self) -> Result<Option<NodeIdentity>, DiskError> {
        self.dir.load_identity(NodeIdentity::decode)
    }

    fn save_identity(&self, identity: &NodeIdentity) -> Result<(), DiskError> {
        self.dir.save_identity(&identity.encode())
    }

    fn load_clock_skew(&self) -> Result<u64, DiskError> {
        self.dir.load_clock_skew()
    }

    fn save_clock_skew(&self, skew_ms: u64) -> Result<(), DiskError> {
        self.dir.save_clock_skew(skew_ms)
    }

    fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError> {
        Ok(Arc::new(SledEngine::open(&self.dir.store_path(node))?))
    }

    fn open_shard(
        &self,
        node: NodeId,
        shard: u8,
        may_create: bool,
    ) -> Result<Option<Arc<dyn Engine>>, StoreError> {
        let engine = SegmentEngine::open_existing(&self.shard_path(node, shard), may_create)?;
        Ok(engine.map(|engine| Arc::new(engine) as _))
    }

    fn delete_shard(&self, node: NodeId, shard: u8) -> Result<(), StoreError> {
        SegmentEngine::delete(&self.shard_path(node, shard))
    }

    fn has_store(&self, node: NodeId) -> bool {
        SledEngine::exists(&self.dir.store_path(node))
    }

    fn store_owners(&self) -> Result<Vec<NodeId>, DiskError> {
        self.dir.store_owners()
    }

    fn has_earlier_data(&self) -> bool {
        self.dir.has_earlier_data()
    }

    fn swap_stores(&self, node: NodeId, other: NodeId) -> Result<(), DiskError> {
        self.dir.swap_stores(node, other)
    }

    fn mark_store_for_discard(&self, node: NodeId) -> Result<(), DiskError> {
        self.dir.mark_store_for_discard(node)
    }

    fn discard_stores_except(&self, node: Option<NodeId>) -> Result<(), DiskError> {
        self.dir.discard_stores_except(node)
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        udp_socket(self.bind_address)
    }

    fn bind_for_join(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        ephemeral_socket(self.bind_address)
    }

    fn io_mode(&self) -> IoMode {
        IoMode::Thread
    }

    fn random(&self) -> u128 {
        random()
    }

    fn disk_space(&self) -> Option<DiskSpace> {
        let disk = rustix::fs::statvfs(self.dir.path()).ok()?;
        let kept_for_root = disk.f_bfree.saturating_sub(disk.f_bavail);
        let blocks = disk.f_blocks.saturating_sub(kept_for_root);
        // Some network file systems report no size.
        (blocks > 0).then(|| DiskSpace {
            size: blocks.saturating_mul(disk.f_frsize),
            free: disk.f_bavail.saturating_mul(disk.f_frsize),
        })
    }

    fn disk_usage(&self) -> Result<DiskUsage, DiskError> {
        self.dir.usage()
    }

    fn resize_ballast(&self, bytes: u64) -> Result<(), DiskError> {
        self.dir.resize_ballast(bytes)
    }

    /// In debug builds, tests simulate a crash at the fault point named by `CRASH_QUORATE_AT`.
    #[cfg(debug_assertions)]
    fn fault_point(&self, point: FaultPoint) {
        if std::env::var("CRASH_QUORATE_AT").is_ok_and(|name| name == format!("{point:?}")) {
            std::process::abort();
        }
    }
}

impl replicant::Platform for OsPlatform {
    fn load_identity(&self) -> Result<Option<ReplicantIdentity>, replicant::DiskError> {
        let identity = self.dir.load_identity(ReplicantIdentity::decode);
        let identity = identity.and_then(|identity| match identity {
            Some(identity) => Ok(Some(identity)),
            None => self.dir.check_no_store().map(|()| None),
        });
        identity.map_err(|error| replicant::DiskError(error.to_string()))
    }

    fn save_identity(&self, identity: &ReplicantIdentity) -> Result<(), replicant::DiskError> {
        let result = self.dir.save_identity(&identity.encode());
        result.map_err(|error| replicant::DiskError(error.to_string()))
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        udp_socket(self.bind_address)
    }

    fn bind_for_join(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        ephemeral_socket(self.bind_address)
    }

    fn random(&self) -> u128 {
        random()
    }

    fn now(&self) -> Timestamp {
        SystemClock.now()
    }
}

/// A seed for hashing, so that clients cannot craft collisions, or for jitter.
pub(crate) fn random_seed() -> u64 {
    random() as u64
}

pub(crate) fn random() -> u128 {
    let mut bytes = [0; 16];
    match SystemRandom::new().fill(&mut bytes) {
        Ok(()) => u128::from_ne_bytes(bytes),
        Err(_) => panic!("the system random number generator failed; cannot generate IDs"),
    }
}

/// Binds an ephemeral port in the same address family as `bind_address`.
fn ephemeral_socket(bind_address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    udp_socket(match bind_address {
        SocketAddr::V4(_) => SocketAddr::from((Ipv4Addr::UNSPECIFIED, 0)),
        SocketAddr::V6(_) => SocketAddr::from((Ipv6Addr::UNSPECIFIED, 0)),
    })
}

/// Binds a UDP socket. The unspecified IPv6 address is bound dual-stack.
fn udp_socket(address: SocketAddr) -> io::Result<Arc<dyn AsyncUdpSocket>> {
    let socket = Socket::new(
        Domain::for_address(address),
        Type::DGRAM,
        Some(Protocol::UDP),
    )?;
    if let SocketAddr::V6(address) = address {
        socket.set_only_v6(!address.ip().is_unspecified())?;
    }
    // Best effort: a smaller buffer only drops datagrams sooner, and QUIC retransmits them.
    let _ = socket.set_recv_buffer_size(SOCKET_BUFFER_BYTES);
    let _ = socket.set_send_buffer_size(SOCKET_BUFFER_BYTES);
    let with_address =
        |error: io::Error| io::Error::new(error.kind(), format!("{address}: {error}"));
    socket.bind(&address.into()).map_err(with_address)?;
    TokioRuntime.wrap_udp_socket(UdpSocket::from(socket))
}
