//! Lets the engines open files while the process has no free descriptor. That says nothing about
//! the disk, and passes as connections close, so it should not stop a store.

use std::fs::File;
use std::time::Duration;
use std::{io, thread};

use parking_lot::Mutex;
use rustix::io::Errno;

const SPARES: usize = 16;
const RETRY_INTERVAL: Duration = Duration::from_millis(10);
/// After half a minute, a restart is the quicker way to get descriptors back.
const MAX_RETRIES: u32 = 3_000;

/// Descriptors that exist only to be closed. Like the limit, they belong to the whole process.
static RESERVE: Mutex<Option<Vec<File>>> = Mutex::new(None);

/// Sets descriptors aside for all stores. Call it early: a descriptor is of use only while its
/// number is below the limit.
pub fn reserve_descriptors() {
    refill(RESERVE.lock().get_or_insert_default());
}

fn refill(spares: &mut Vec<File>) {
    while spares.len() < SPARES
        && let Ok(spare) = File::open("/dev/null")
    {
        spares.push(spare);
    }
}

pub(crate) fn are_exhausted(error: &io::Error) -> bool {
    let errno = Errno::from_io_error(error);
    matches!(errno, Some(Errno::MFILE | Errno::NFILE))
}

/// Repeats `attempt` while it lacks a descriptor, using up the spare ones before it waits.
pub(crate) fn open<T>(mut attempt: impl FnMut() -> io::Result<T>) -> io::Result<T> {
    for _ in 0..MAX_RETRIES {
        let result = attempt();
        let mut reserve = RESERVE.lock();
        if !result.as_ref().is_err_and(are_exhausted) {
            if let Some(spares) = &mut *reserve {
                refill(spares);
            }
            return result;
        }
        if reserve.as_mut().and_then(Vec::pop).is_none() {
            drop(reserve);
            thread::sleep(RETRY_INTERVAL);
        }
    }
    attempt()
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_a_lack_of_descriptors_is_retried() {
        let mut outcomes = vec![Errno::IO, Errno::NFILE, Errno::MFILE];
        let result = open::<()>(|| Err(outcomes.pop().unwrap().into()));
        assert_eq!(Errno::from_io_error(&result.unwrap_err()), Some(Errno::IO));
    }
}
