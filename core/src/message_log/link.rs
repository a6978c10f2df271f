use std::sync::Arc;
use std::time::Duration;

use bytes::{BufMut, Bytes, BytesMut};
use futures::future::BoxFuture;
use quorate_model::ids::NodeId;
use quorate_transport::{Link, LinkError};

/// The way to one shard on other cores: all of them share a service, so each message begins with
/// the number of its shard.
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

/// Whom a message is for, and what remains of it.
pub(crate) fn addressed(mut message: Bytes) -> Option<(u8, Bytes)> {
    let number = *message.first()?;
    Some((number, message.split_off(1)))
}
