//! Parses the lifetime of a join token, API key or ban, such as `30m`, `24h` or `7d`.

use std::str::FromStr;

use quorate_conf::{HumanDuration, HumanDurationError};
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
        let duration = match HumanDuration::from_str(text).map(HumanDuration::get) {
            Ok(duration) if duration.subsec_millis() == 0 => duration,
            Ok(_) | Err(HumanDurationError::Malformed) => return Err(TtlError::InvalidFormat),
            Err(_) => return Err(TtlError::OutOfRange),
        };
        let seconds = duration.as_secs();
        // The command line applies the limits for join tokens to keys and bans too.
        let range = MIN_TOKEN_LIFETIME_MS..=MAX_TOKEN_LIFETIME_MS;
        if range.contains(&(seconds * 1000)) {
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
