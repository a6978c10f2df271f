//! Parses the lifetime of a join token or ban from the command line, such as `30m`, `24h` or `7d`.

use std::str::FromStr;

use quorate_model::limits::{MAX_TOKEN_LIFETIME_MS, MIN_TOKEN_LIFETIME_MS};
use thiserror::Error;

const SECONDS_PER_DAY: u64 = 24 * 60 * 60;

#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) struct Ttl {
    pub(super) seconds: u64,
}

#[derive(Debug, Clone, Copy, PartialEq, Eq, Error)]
pub(super) enum TtlError {
    #[error("expected a number followed by s, m, h or d, such as 30m, 24h or 7d")]
    InvalidFormat,
    #[error("must be between 1s and {}d", MAX_TOKEN_LIFETIME_MS / 1000 / SECONDS_PER_DAY)]
    OutOfRange,
}

impl FromStr for Ttl {
    type Err = TtlError;

    fn from_str(text: &str) -> Result<Self, TtlError> {
        let digit_count = text
            .find(|ch: char| !ch.is_ascii_digit())
            .filter(|digit_count| *digit_count > 0)
            .ok_or(TtlError::InvalidFormat)?;
        let (number, unit) = text.split_at(digit_count);
        let unit_s: u64 = match unit {
            "s" => 1,
            "m" => 60,
            "h" => 60 * 60,
            "d" => SECONDS_PER_DAY,
            _ => return Err(TtlError::InvalidFormat),
        };
        // `number` contains only digits, so parsing can fail only by overflow.
        let number: u64 = number.parse().map_err(|_| TtlError::OutOfRange)?;
        let seconds = number.saturating_mul(unit_s);
        // The command line applies the limits for join tokens to bans too.
        let range = MIN_TOKEN_LIFETIME_MS..=MAX_TOKEN_LIFETIME_MS;
        if range.contains(&seconds.saturating_mul(1000)) {
            Ok(Self { seconds })
        } else {
            Err(TtlError::OutOfRange)
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parses_durations_and_rejects_invalid_ones() {
        for (text, seconds) in [
            ("90s", 90),
            ("30m", 1_800),
            ("24h", 86_400),
            ("366d", 31_622_400),
        ] {
            assert_eq!(text.parse(), Ok(Ttl { seconds }), "{text}");
        }
        for bad in ["", "24", "h", "-1h", "1.5h", "1 h", "1w", "é"] {
            assert_eq!(bad.parse::<Ttl>(), Err(TtlError::InvalidFormat), "{bad:?}");
        }
        for bad in ["0h", "367d", "99999999999999999999s", "213503982334602d"] {
            assert_eq!(bad.parse::<Ttl>(), Err(TtlError::OutOfRange), "{bad:?}");
        }
        assert!(
            TtlError::OutOfRange
                .to_string()
                .contains("between 1s and 366d")
        );
    }
}
