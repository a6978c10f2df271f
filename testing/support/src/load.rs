//! Helpers for tests that generate load: choosing between a quick and a full-size workload, and
//! sharing the CPUs with the tests that run concurrently in this process.
//!
//! Nodes keep their real timeouts in tests, so too many of them starve each other until leases
//! expire and leaders change. A test therefore *reserves* its nodes before it starts the first, and
//! holds the reservation until its thread ends. `Node` and `Cluster` do so by themselves.

use std::cell::RefCell;
use std::sync::{Arc, Condvar, Mutex};
use std::thread;

use quorate_faults::scale::is_full;

const NODES_PER_CPU: usize = 6;

/// Returns `full` if `TEST_FULL=1` is set, and `quick` otherwise.
pub fn quick_or_full<T>(quick: T, full: T) -> T {
    if is_full() { full } else { quick }
}

/// Tests are admitted in the order of their tickets, so that a large cluster is not overtaken
/// forever. `next_admitted <= next_ticket`.
struct Admission {
    reserved_nodes: usize,
    next_ticket: u64,
    next_admitted: u64,
}

static ADMISSION: Mutex<Admission> = Mutex::new(Admission {
    reserved_nodes: 0,
    next_ticket: 0,
    next_admitted: 0,
});
static ADMISSION_CHANGED: Condvar = Condvar::new();

struct Reservation {
    nodes: usize,
}

impl Drop for Reservation {
    fn drop(&mut self) {
        ADMISSION.lock().unwrap().reserved_nodes -= self.nodes;
        ADMISSION_CHANGED.notify_all();
    }
}

thread_local! {
    static RESERVATION: RefCell<Reservation> = const { RefCell::new(Reservation { nodes: 0 }) };
    /// Has one further reference for each of the thread's nodes.
    static NODE_COUNT: Arc<()> = Arc::new(());
}

fn max_nodes() -> usize {
    NODES_PER_CPU * thread::available_parallelism().map_or(1, usize::from)
}

/// Raises the calling test's reservation to `nodes`. A test that starts several nodes without
/// `Cluster::start` calls this first.
///
/// Only a test's first call waits for room. Later ones may exceed the limit instead, because two
/// growing tests would otherwise wait for each other.
pub fn reserve_nodes(nodes: usize) {
    if !is_test_thread() {
        return;
    }
    RESERVATION.with_borrow_mut(|reservation| {
        if reservation.nodes == 0 {
            wait_for_admission(nodes);
        } else if nodes > reservation.nodes {
            ADMISSION.lock().unwrap().reserved_nodes += nodes - reservation.nodes;
        }
        reservation.nodes = reservation.nodes.max(nodes);
    });
}

/// The test harness names each thread after its test. Any other thread works for a test that has
/// been admitted, and would wait for that test's own nodes.
fn is_test_thread() -> bool {
    let thread = thread::current();
    thread
        .name()
        .is_some_and(|name| !name.starts_with("tokio-"))
}

/// Counts a node towards its test's reservation, until it is dropped.
pub(crate) struct NodeSlot {
    _count: Arc<()>,
}

impl NodeSlot {
    pub(crate) fn take() -> Self {
        let count = NODE_COUNT.with(Arc::clone);
        reserve_nodes(Arc::strong_count(&count) - 1);
        Self { _count: count }
    }
}

fn wait_for_admission(nodes: usize) {
    // A cluster above the limit runs alone.
    let max_other_nodes = max_nodes().saturating_sub(nodes);
    let mut admission = ADMISSION.lock().unwrap();
    let ticket = admission.next_ticket;
    admission.next_ticket += 1;
    while admission.next_admitted != ticket || admission.reserved_nodes > max_other_nodes {
        admission = ADMISSION_CHANGED.wait(admission).unwrap();
    }
    admission.next_admitted += 1;
    admission.reserved_nodes += nodes;
    ADMISSION_CHANGED.notify_all();
}

/// Reserves more than half of the machine for a test that saturates a CPU, so that no two such
/// tests run at once. Call it before starting any node.
pub fn reserve_cpu() {
    reserve_nodes(max_nodes() / 2 + 1);
}

/// Like [`reserve_cpu`], for a test that saturates a CPU only with `TEST_FULL=1`.
pub fn reserve_cpu_if_full() {
    if is_full() {
        reserve_cpu();
    }
}
