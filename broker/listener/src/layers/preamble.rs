//! Reassembles the preamble that precedes a connection's data: a PROXY header or a WebSocket
//! upgrade request.

/// Buffers a partial preamble until the rest arrives.
#[derive(Debug, Default)]
pub(super) struct PreambleBuffer {
    buffer: Vec<u8>,
}

impl PreambleBuffer {
    /// Calls `parse` with all bytes received so far. `parse` returns `None` while the preamble is
    /// incomplete, and otherwise the parsed value and the preamble's length.
    ///
    /// Returns the parsed value and how many bytes of `input` belong to the preamble.
    pub(super) fn feed<T, E>(
        &mut self,
        input: &[u8],
        parse: impl FnOnce(&[u8]) -> Result<Option<(T, usize)>, E>,
    ) -> Result<Option<(T, usize)>, E> {
        // Fast path: the preamble almost always arrives in one read.
        if self.buffer.is_empty() {
            let parsed = parse(input)?;
            if parsed.is_none() {
                self.buffer = input.to_vec();
            }
            return Ok(parsed);
        }
        let buffered = self.buffer.len();
        self.buffer.extend_from_slice(input);
        let Some((parsed, length)) = parse(&self.buffer)? else {
            return Ok(None);
        };
        assert!(
            length > buffered,
            "preamble of {length} bytes was already complete in the {buffered} buffered bytes"
        );
        self.buffer = Vec::new();
        Ok(Some((parsed, length - buffered)))
    }

    pub(super) fn buffered_bytes(&self) -> usize {
        self.buffer.len()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// Parses a preamble terminated by `!`; a `?` is an error.
    fn parse(bytes: &[u8]) -> Result<Option<(Vec<u8>, usize)>, ()> {
        match bytes.iter().position(|byte| matches!(byte, b'!' | b'?')) {
            Some(index) if bytes[index] == b'?' => Err(()),
            Some(index) => Ok(Some((bytes[..index].to_vec(), index + 1))),
            None => Ok(None),
        }
    }

    #[test]
    fn preamble_is_reassembled_at_any_split_point() {
        let text = b"head!rest";
        for split_at in 0..5 {
            let mut preamble = PreambleBuffer::default();
            assert_eq!(preamble.feed(&text[..split_at], parse), Ok(None));
            let parsed = preamble.feed(&text[split_at..], parse).unwrap().unwrap();
            assert_eq!(parsed, (b"head".to_vec(), 5 - split_at));
            assert_eq!(preamble.buffered_bytes(), 0);
        }
        let parsed = PreambleBuffer::default()
            .feed(text, parse)
            .unwrap()
            .unwrap();
        assert_eq!(parsed, (b"head".to_vec(), 5));
        assert_eq!(PreambleBuffer::default().feed(b"he?", parse), Err(()));
    }
}
