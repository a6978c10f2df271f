//! Grows batches of proposals by yielding to other tasks instead of waiting on a timer.

/// Yields until `queue_len` reaches `expected` or has not grown for `max_idle_yields` yields in a
/// row.
///
/// Proposers that have just received a response often send their next request at once. Without this
/// wait, the first of them would get a batch to itself and the rest would queue behind it, batch
/// after batch. `expected` is the queue length once all of them are back, so a lone proposer is
/// never delayed.
pub(crate) async fn wait_for_batch(
    expected: usize,
    max_idle_yields: u32,
    mut queue_len: impl FnMut() -> usize,
) {
    let mut last_len = queue_len();
    let mut idle_yields = 0;
    while last_len < expected && idle_yields < max_idle_yields {
        tokio::task::yield_now().await;
        let len = queue_len();
        idle_yields = if len > last_len { 0 } else { idle_yields + 1 };
        last_len = len;
    }
}
