//! Multiplexes the Raft traffic of all shards over one RPC service, by prefixing each RPC with its
//! shard number.

use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use quorate_model::ids::NodeId;
use quorate_transport::{Link, LinkError};

/// A link to the replicas of one shard on other nodes.
pub(crate) struct ShardLink {
    pub(crate) number: u8,
    pub(crate) link: Arc<dyn Link>,
}

impl Link for ShardLink {
    fn call(
        &self,
        to: NodeId,
        request: Bytes,
        timeout: Duration,
    ) -> BoxFuture<'static, Result<Bytes, LinkError>> {
        let mut message = BytesMut::with_capacity(1 + request.len());
        message.put_u8(self.number);
        message.put(request);
        self.link.call(to, message.freeze(), timeout)
    }
}

/// Splits a received message into its shard number and the request. Returns `None` if it is empty.
pub(crate) fn split_shard_number(mut message: Bytes) -> Option<(u8, Bytes)> {
    let number = *message.first()?;
    Some((number, message.split_off(1)))
}
