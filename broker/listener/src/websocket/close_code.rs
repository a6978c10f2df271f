//! Status codes of WebSocket close frames (RFC 6455, 7.4).

use std::fmt;

/// A status code that is valid in a close frame.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Hash)]
pub struct CloseCode(u16);

impl CloseCode {
    pub const NORMAL: Self = Self(1000);
    pub const GOING_AWAY: Self = Self(1001);
    pub const PROTOCOL_ERROR: Self = Self(1002);
    pub const UNSUPPORTED_DATA: Self = Self(1003);
    pub const INVALID_DATA: Self = Self(1007);
    pub const POLICY_VIOLATION: Self = Self(1008);
    pub const TOO_BIG: Self = Self(1009);
    pub const INTERNAL_ERROR: Self = Self(1011);

    /// Returns `None` for a code that must not be sent: one that is unassigned, or reserved for
    /// reporting locally how a connection ended.
    pub fn new(number: u16) -> Option<Self> {
        let registered = matches!(number, 1000..=1003 | 1007..=1014);
        let application_defined = (3000..=4999).contains(&number);
        (registered || application_defined).then_some(Self(number))
    }

    pub fn number(self) -> u16 {
        self.0
    }
}

impl fmt::Display for CloseCode {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(formatter)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn only_sendable_codes_are_accepted() {
        let valid = [
            1000, 1001, 1002, 1003, 1007, 1008, 1009, 1010, 1011, 1012, 1013, 1014, 3000, 3999,
            4000, 4999,
        ];
        let invalid = [
            0, 1, 999, 1004, 1005, 1006, 1015, 1016, 1100, 2000, 2999, 5000, 65_535,
        ];
        for number in valid {
            assert_eq!(CloseCode::new(number).map(CloseCode::number), Some(number));
        }
        for number in invalid {
            assert_eq!(CloseCode::new(number), None, "{number}");
        }
    }

    #[test]
    fn named_codes_are_valid() {
        for code in [
            CloseCode::NORMAL,
            CloseCode::GOING_AWAY,
            CloseCode::PROTOCOL_ERROR,
            CloseCode::UNSUPPORTED_DATA,
            CloseCode::INVALID_DATA,
            CloseCode::POLICY_VIOLATION,
            CloseCode::TOO_BIG,
            CloseCode::INTERNAL_ERROR,
        ] {
            assert_eq!(CloseCode::new(code.number()), Some(code));
        }
    }
}
