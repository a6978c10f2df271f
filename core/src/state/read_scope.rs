//! Asserts that a thread does not lock the cluster state twice. That deadlocks only if an entry is
//! applied between the two reads, which a test would hardly ever see.

use std::cell::Cell;

thread_local! {
    /// The address of the lock that this thread has taken last and still holds.
    static HELD: Cell<Option<usize>> = const { Cell::new(None) };
}

pub(super) struct ReadScope {
    outer: Option<usize>,
}

impl ReadScope {
    pub(super) fn enter<T>(lock: &T) -> Self {
        let address = std::ptr::from_ref(lock).addr();
        let outer = HELD.replace(Some(address));
        assert!(outer != Some(address), "nested read of the cluster state");
        Self { outer }
    }
}

impl Drop for ReadScope {
    fn drop(&mut self) {
        HELD.set(self.outer);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    #[should_panic(expected = "nested read")]
    fn nested_read_panics() {
        let lock = 0;
        let _outer = ReadScope::enter(&lock);
        let _inner = ReadScope::enter(&lock);
    }
}
