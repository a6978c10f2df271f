//! A slab allocator with 32-bit handles, which stay valid until they are released.

/// A vector whose freed slots are reused, most recently freed first.
///
/// A freed slot holds a placeholder supplied by the caller. This saves the extra word that
/// `Option<T>` needs when `T` has no niche.
pub(super) struct Slab<T> {
    slots: Vec<T>,
    free: Vec<u32>,
}

impl<T> Slab<T> {
    pub(super) const fn new() -> Self {
        Self {
            slots: Vec::new(),
            free: Vec::new(),
        }
    }

    pub(super) fn insert(&mut self, value: T) -> u32 {
        if let Some(handle) = self.free.pop() {
            self.slots[handle as usize] = value;
            return handle;
        }
        let count = self.slots.len();
        // Callers use `u32::MAX` as a null handle.
        assert!(count < u32::MAX as usize, "the slab is full: {count} slots");
        if count == self.slots.capacity() {
            // Grow by a quarter: doubling, as `Vec` does, would waste a third on average.
            self.slots.reserve_exact(count / 4 + 4);
        }
        self.slots.push(value);
        count as u32
    }

    /// Frees the slot and returns its value, leaving `vacant` as the placeholder.
    pub(super) fn release(&mut self, handle: u32, vacant: T) -> T {
        let value = std::mem::replace(&mut self.slots[handle as usize], vacant);
        self.free.push(handle);
        // Give the memory back once the slab is empty.
        if self.free.len() == self.slots.len() {
            *self = Self::new();
        }
        value
    }

    pub(super) fn get(&self, handle: u32) -> &T {
        &self.slots[handle as usize]
    }

    pub(super) fn get_mut(&mut self, handle: u32) -> &mut T {
        &mut self.slots[handle as usize]
    }

    /// The number of occupied slots.
    pub(super) fn len(&self) -> usize {
        self.slots.len() - self.free.len()
    }

    /// An exclusive upper bound on all handles: the number of slots, occupied or free.
    pub(super) fn handle_bound(&self) -> usize {
        self.slots.len()
    }
}
