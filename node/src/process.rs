//! Process-wide tuning applied before a node starts: the open file limit and glibc's allocator.

use rustix::process::{Resource, Rlimit, getrlimit, setrlimit};

/// Raises the soft limit on open files to the hard limit, since every client needs a file
/// descriptor. Returns the resulting limit, or `None` if it is unlimited.
pub(crate) fn raise_open_file_limit() -> Option<u64> {
    let limits = getrlimit(Resource::Nofile);
    let raised = Rlimit {
        current: limits.maximum,
        maximum: limits.maximum,
    };
    match setrlimit(Resource::Nofile, raised) {
        Ok(()) => limits.maximum,
        Err(_) => limits.current,
    }
}

/// Pins glibc's mmap and trim thresholds at their initial values, so that freed memory returns to
/// the system. By default glibc raises them, up to 32 MiB, whenever a large buffer is freed, and
/// then holds on to the memory of a past burst.
#[cfg(all(target_os = "linux", target_env = "gnu"))]
pub(crate) fn pin_malloc_thresholds() {
    const THRESHOLD_BYTES: libc::c_int = 128 * 1024;
    for parameter in [libc::M_MMAP_THRESHOLD, libc::M_TRIM_THRESHOLD] {
        // SAFETY: `mallopt` takes only integers and may be called at any time. If it rejects them,
        // the defaults remain, which is harmless.
        unsafe { libc::mallopt(parameter, THRESHOLD_BYTES) };
    }
}

#[cfg(not(all(target_os = "linux", target_env = "gnu")))]
pub(crate) fn pin_malloc_thresholds() {}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn soft_file_limit_is_raised_to_hard_limit() {
        let before = getrlimit(Resource::Nofile);
        let lower = Rlimit {
            current: before.current.map(|current| current - 1),
            maximum: before.maximum,
        };
        assert_eq!(setrlimit(Resource::Nofile, lower), Ok(()));
        assert_eq!(raise_open_file_limit(), before.maximum);
        assert_eq!(getrlimit(Resource::Nofile).current, before.maximum);
    }

    /// An mmapped buffer, which returns to the system when freed, is recognisable by its usable
    /// size being rounded up to whole pages.
    #[cfg(all(target_os = "linux", target_env = "gnu"))]
    #[test]
    fn large_buffer_is_mmapped_after_larger_one_is_freed() {
        const LENGTH: usize = 300_000;
        pin_malloc_thresholds();
        drop(vec![1_u8; 16 << 20]);
        let mut buffer: Vec<u8> = Vec::with_capacity(LENGTH);
        // SAFETY: the buffer is alive, and Rust's allocator is malloc.
        let usable = unsafe { libc::malloc_usable_size(buffer.as_mut_ptr().cast()) };
        assert!(usable > LENGTH + 1_000, "{usable} bytes for {LENGTH}");
    }
}
