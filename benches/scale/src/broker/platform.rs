//! The disk and sockets of a core that starts once, with the production storage engines.

use std::io;
use std::net::{Ipv4Addr, UdpSocket};
use std::path::{Path, PathBuf};
use std::sync::Arc;

use parking_lot::Mutex;
use quinn::{AsyncUdpSocket, Runtime, TokioRuntime};
use quorate_core::{DiskError, IoMode, NodeIdentity, Platform};
use quorate_model::ids::NodeId;
use quorate_raft_store::{Engine, SegmentEngine, SledEngine, StoreError};

pub(super) struct ScratchPlatform {
    directory: PathBuf,
    identity: Mutex<Option<NodeIdentity>>,
}

impl ScratchPlatform {
    pub(super) fn new(directory: &Path) -> Self {
        Self {
            directory: directory.to_owned(),
            identity: Mutex::new(None),
        }
    }

    fn store_path(&self, node: NodeId) -> PathBuf {
        self.directory.join(format!("raft-{node}"))
    }

    fn shard_path(&self, node: NodeId, shard: u8) -> PathBuf {
        self.directory.join(format!("messages-{node}-{shard}"))
    }
}

impl Platform for ScratchPlatform {
    fn load_identity(&self) -> Result<Option<NodeIdentity>, DiskError> {
        Ok(self.identity.lock().clone())
    }

    fn save_identity(&self, identity: &NodeIdentity) -> Result<(), DiskError> {
        *self.identity.lock() = Some(identity.clone());
        Ok(())
    }

    fn load_clock_skew(&self) -> Result<u64, DiskError> {
        Ok(0)
    }

    fn save_clock_skew(&self, _: u64) -> Result<(), DiskError> {
        Ok(())
    }

    fn open_store(&self, node: NodeId) -> Result<Arc<dyn Engine>, StoreError> {
        Ok(Arc::new(SledEngine::open(&self.store_path(node))?))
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
        SledEngine::exists(&self.store_path(node))
    }

    /// The directory is new, and the core never changes its ID.
    fn discard_stores_except(&self, _: Option<NodeId>) -> Result<(), DiskError> {
        Ok(())
    }

    fn bind(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        let socket = UdpSocket::bind((Ipv4Addr::LOCALHOST, 0))?;
        TokioRuntime.wrap_udp_socket(socket)
    }

    fn bind_for_join(&self) -> io::Result<Arc<dyn AsyncUdpSocket>> {
        self.bind()
    }

    fn io_mode(&self) -> IoMode {
        IoMode::Thread
    }

    fn random(&self) -> u128 {
        rand::random()
    }
}
