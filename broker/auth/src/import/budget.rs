//! Bounds the rules that a file expands to.

use quorate_model::access::Rule;

const MIN_BYTES: usize = 16 << 20;
const BYTES_PER_INPUT_BYTE: usize = 64;
const MAX_BYTES: usize = 1 << 30;

/// The remaining bytes of rules that a parser may build. Nested alternatives multiply, so a short
/// file could otherwise take unbounded time and memory.
pub(super) struct Budget(usize);

impl Budget {
    pub(super) fn for_input(text: &str) -> Self {
        let bytes = text.len().saturating_mul(BYTES_PER_INPUT_BYTE);
        Self(bytes.clamp(MIN_BYTES, MAX_BYTES))
    }

    pub(super) fn charge(&mut self, rule: &Rule) -> Result<(), &'static str> {
        let text_bytes: usize = rule.text_lengths().iter().sum();
        let remaining = self.0.checked_sub(size_of::<Rule>() + text_bytes);
        self.0 = remaining.ok_or("the file expands to too many rules; use fewer alternatives")?;
        Ok(())
    }
}
