//! What a sink's worker does until the upgrade from cluster version 3 is finalized.

use std::collections::BTreeSet;

use quorate_model::ids::Offset;
use quorate_model::object::Object;

use crate::contract::Unavailable;
use crate::worker::sink_log::SinkLog;

/// Version 3 removes only the oldest waiting messages.
pub(super) async fn find_removed(
    log: &SinkLog,
    sink: &Object,
    offsets: Vec<Offset>,
) -> Result<BTreeSet<Offset>, Unavailable> {
    let read = log.read(sink, None).await?;
    let retries = log.read_retries(sink.id).await?.batch;
    let first = retries.messages().chain(read.batch.messages()).next();
    let oldest = first.map_or(read.batch.next, |message| message.offset);
    Ok(offsets
        .into_iter()
        .filter(|offset| *offset < oldest)
        .collect())
}
