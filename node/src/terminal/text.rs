//! Sanitises untrusted text for display in a terminal.

/// Replaces control characters with spaces and collapses whitespace. Names and messages come from
/// other nodes and must not be able to inject terminal escape sequences.
pub(crate) fn one_line(text: &str) -> String {
    let clean: String = text
        .chars()
        .map(|ch| if ch.is_control() { ' ' } else { ch })
        .collect();
    clean.split_whitespace().collect::<Vec<_>>().join(" ")
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn removes_control_characters_and_newlines() {
        assert_eq!(one_line("a\n  b\r\n"), "a b");
        assert_eq!(one_line("\u{1b}[2Jcore1@h\u{7}"), "[2Jcore1@h");
    }
}
