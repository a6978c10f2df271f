//! A string with small-string optimisation, used for the topic levels in the wildcard trie.

/// The most bytes that fit inline without making the enum larger than `Boxed` requires.
const INLINE_BYTES: usize = 22;

/// Topic levels are usually short. Storing them inline avoids an allocation, and a second cache
/// line when comparing them.
pub(super) enum CompactText {
    Inline { len: u8, bytes: [u8; INLINE_BYTES] },
    Boxed(Box<str>),
}

impl CompactText {
    pub(super) const EMPTY: Self = Self::Inline {
        len: 0,
        bytes: [0; INLINE_BYTES],
    };

    pub(super) fn new(text: &str) -> Self {
        if text.len() > INLINE_BYTES {
            return Self::Boxed(text.into());
        }
        let mut bytes = [0; INLINE_BYTES];
        bytes[..text.len()].copy_from_slice(text.as_bytes());
        Self::Inline {
            len: text.len() as u8,
            bytes,
        }
    }

    pub(super) fn as_bytes(&self) -> &[u8] {
        match self {
            Self::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Self::Boxed(text) => text.as_bytes(),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn round_trips_inline_and_boxed_lengths() {
        assert_eq!(size_of::<CompactText>(), 24);
        for length in 0..60 {
            let text = "é".repeat(length / 2) + if length % 2 == 0 { "" } else { "x" };
            let compact = CompactText::new(&text);
            assert_eq!(compact.as_bytes(), text.as_bytes());
            let inline = matches!(compact, CompactText::Inline { .. });
            assert_eq!(inline, length <= INLINE_BYTES);
        }
        assert!(CompactText::EMPTY.as_bytes().is_empty());
    }
}
