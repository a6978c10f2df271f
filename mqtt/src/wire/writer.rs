//! Appends MQTT data types to an output buffer.
//!
//! Length prefixes are filled in after their content: one byte is reserved, and the content is
//! shifted if the length needs more.

use super::frame::{MAX_VARIABLE_INTEGER, variable_integer_bytes};

/// # Panics
/// If the string exceeds 65,535 bytes. Decoded or validated strings never do.
pub(crate) fn write_string(out: &mut Vec<u8>, string: &str) {
    write_binary(out, string.as_bytes());
}

/// # Panics
/// If the data exceeds 65,535 bytes.
pub(crate) fn write_binary(out: &mut Vec<u8>, data: &[u8]) {
    let length = u16::try_from(data.len());
    let length = length.unwrap_or_else(|_| panic!("MQTT field too long: {} bytes", data.len()));
    out.extend_from_slice(&length.to_be_bytes());
    out.extend_from_slice(data);
}

pub(crate) fn write_variable_integer(out: &mut Vec<u8>, mut value: usize) {
    assert!(
        value <= MAX_VARIABLE_INTEGER,
        "variable byte integer too large: {value}"
    );
    loop {
        let low_bits = (value & 0x7f) as u8;
        value >>= 7;
        if value == 0 {
            return out.push(low_bits);
        }
        out.push(low_bits | 0x80);
    }
}

/// Calls `write` and prefixes its output with its length as a variable byte integer.
pub(crate) fn write_length_prefixed(out: &mut Vec<u8>, write: impl FnOnce(&mut Vec<u8>)) {
    let prefix_index = out.len();
    out.push(0);
    write(out);
    set_length(out, prefix_index);
}

/// Replaces the placeholder byte at `prefix_index` with the length of everything after it.
fn set_length(out: &mut Vec<u8>, prefix_index: usize) {
    let start = prefix_index + 1;
    let length = out.len() - start;
    assert!(
        length <= MAX_VARIABLE_INTEGER,
        "length too large to encode: {length}"
    );
    let extra_bytes = variable_integer_bytes(length) - 1;
    if extra_bytes == 0 {
        out[prefix_index] = length as u8;
        return;
    }
    let end = out.len();
    out.resize(end + extra_bytes, 0);
    out.copy_within(start..end, start + extra_bytes);
    // Encode the length in place: seven bits per byte, with the top bit set on all but the last.
    let mut remaining = length;
    for (index, byte) in out[prefix_index..=prefix_index + extra_bytes]
        .iter_mut()
        .enumerate()
    {
        *byte = (remaining & 0x7f) as u8 | u8::from(index < extra_bytes) << 7;
        remaining >>= 7;
    }
}
