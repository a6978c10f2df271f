//! Tuning of glibc's allocator, which should reuse freed buffers for some seconds and then return
//! them to the system. Mapping each large message afresh would cost a page fault per 4 KiB, whereas
//! glibc's own policy holds on to the memory of a past burst.
//!
//! `malloc_trim` returns the free pages inside all arenas, but the free end of only the main one.
//! glibc shortens another arena only when a large block is freed in it, and then only if its free
//! end exceeds the trim threshold. We therefore keep one block in each arena, the *anchor*. A block
//! stays in its arena when it is resized, so growing and shrinking the anchor frees a large block
//! there, from any thread.
//!
//! With another C library, all of this is harmless and has no effect.

use std::hint::black_box;
use std::sync::{Mutex, PoisonError};
use std::thread;
use std::time::{Duration, Instant};

const MIN_RELEASE_INTERVAL: Duration = Duration::from_secs(5);
const MAX_RELEASE_INTERVAL: Duration = Duration::from_secs(60);
/// What is freed in one arena is of no use to the threads of another. glibc would create eight
/// arenas for each CPU, whatever the memory.
const MEMORY_PER_ARENA: u64 = 256 << 20;
/// Below the 3 MB receive buffer of a QUIC endpoint, most of which is never touched if it is
/// mapped. Discovery opens an endpoint for each address that it probes.
const MMAP_THRESHOLD: i32 = 2 << 20;
/// What an arena keeps at its end between two releases. With 4 MB, a cluster needs about an eighth
/// more CPU for large messages.
const TRIM_THRESHOLD: i32 = 32 << 20;
/// Too large for a thread's cache of small blocks, which mixes those of all arenas.
const ANCHOR_BYTES: usize = 2 << 10;
/// Freeing less than 64 KiB never shortens an arena.
const GROWN_ANCHOR_BYTES: usize = 128 << 10;

static ANCHORS: Mutex<Vec<Vec<u8>>> = Mutex::new(Vec::new());

enum Parameter {
    MaxArenas,
    MmapThreshold,
    TrimThreshold,
}

/// Sets glibc's parameters, and starts the thread that periodically returns freed memory. `memory`
/// is what the node may use. Must be called before the node starts its threads.
pub(crate) fn tune(memory: Option<u64>) {
    let cpus = thread::available_parallelism().map_or(1, usize::from) as u64;
    let arenas = (memory.unwrap_or(u64::MAX) / MEMORY_PER_ARENA).clamp(2, 8 * cpus);
    set(Parameter::MaxArenas, arenas as i32);
    set(Parameter::MmapThreshold, MMAP_THRESHOLD);
    set(Parameter::TrimThreshold, TRIM_THRESHOLD);
    // New threads get new arenas up to the limit, and then the existing ones in turn. The second
    // round reaches those of the threads that are already running.
    let anchors = allocate_anchors(2 * arenas);
    *ANCHORS.lock().unwrap_or_else(PoisonError::into_inner) = anchors;

    let release = || loop {
        let started = Instant::now();
        release_free_memory();
        // A large heap takes longer, during which other threads cannot allocate from it.
        let pause = 500 * started.elapsed();
        thread::sleep(pause.clamp(MIN_RELEASE_INTERVAL, MAX_RELEASE_INTERVAL));
    };
    let builder = thread::Builder::new().name(String::from("allocator"));
    if let Err(error) = builder.spawn(release) {
        tracing::warn!(%error, "freed memory will not be returned to the system");
    }
}

/// Allocates each anchor on a thread of its own. Each thread waits for the next, which would
/// otherwise inherit its arena. Returns fewer if the system refuses a thread.
fn allocate_anchors(count: u64) -> Vec<Vec<u8>> {
    if count == 0 {
        return Vec::new();
    }
    let spawned = thread::Builder::new().spawn(move || {
        let anchor = Vec::with_capacity(ANCHOR_BYTES);
        let mut anchors = allocate_anchors(count - 1);
        anchors.push(anchor);
        anchors
    });
    spawned.map_or_else(|_| Vec::new(), |thread| thread.join().unwrap_or_default())
}

/// Returns the free pages of all arenas to the system.
pub(crate) fn release_free_memory() {
    let mut anchors = ANCHORS.lock().unwrap_or_else(PoisonError::into_inner);
    set(Parameter::TrimThreshold, 0);
    for anchor in anchors.iter_mut() {
        anchor.reserve_exact(GROWN_ANCHOR_BYTES);
        black_box(&mut *anchor).shrink_to(ANCHOR_BYTES);
    }
    set(Parameter::TrimThreshold, TRIM_THRESHOLD);
    trim();
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn set(parameter: Parameter, value: i32) {
    let parameter = match parameter {
        Parameter::MaxArenas => libc::M_ARENA_MAX,
        Parameter::MmapThreshold => libc::M_MMAP_THRESHOLD,
        Parameter::TrimThreshold => libc::M_TRIM_THRESHOLD,
    };
    // SAFETY: `mallopt` takes only integers and may be called at any time. If it rejects them, the
    // defaults remain, which is harmless.
    unsafe { libc::mallopt(parameter, value) };
}

#[cfg(all(target_os = "linux", target_env = "gnu"))]
fn trim() {
    // SAFETY: `malloc_trim` takes only an integer, and locks each arena that it visits.
    unsafe { libc::malloc_trim(0) };
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn set(_: Parameter, _: i32) {}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
fn trim() {}

#[cfg(test)]
#[cfg(all(target_os = "linux", target_env = "gnu"))]
mod tests {
    use std::process::Command;
    use std::sync::Barrier;

    use super::*;
    use crate::process::ResourceUsage;

    /// The allocator and the resident memory belong to the process, so the test needs its own.
    #[test]
    fn memory_of_a_burst_is_returned_from_every_arena() {
        const IS_CHILD: &str = "TEST_IS_ALLOCATOR_CHILD";
        if std::env::var_os(IS_CHILD).is_some() {
            return check_burst();
        }
        let output = Command::new(std::env::current_exe().unwrap())
            .arg("memory_of_a_burst_is_returned_from_every_arena")
            .env(IS_CHILD, "1")
            .output()
            .unwrap();
        let report = String::from_utf8_lossy(&output.stdout);
        assert!(report.contains("ok. 1 passed"), "{report}");
    }

    fn check_burst() {
        const THREADS: usize = 8;
        const MEGABYTES_EACH: usize = 6;
        let resident_bytes = || ResourceUsage::read().unwrap().resident_bytes as usize;
        tune(None);
        let before = resident_bytes();

        let all_allocated = Barrier::new(THREADS);
        thread::scope(|scope| {
            for _ in 0..THREADS {
                scope.spawn(|| {
                    let buffers = [(); MEGABYTES_EACH].map(|()| vec![1_u8; 1 << 20]);
                    all_allocated.wait();
                    drop(black_box(buffers));
                });
            }
        });
        release_free_memory();

        let kept = resident_bytes().saturating_sub(before);
        assert!(kept < (MEGABYTES_EACH - 1) << 20, "{kept} bytes were kept");
    }
}
