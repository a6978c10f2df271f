//! Human-readable durations such as `250ms`, `30s` or `1h30m`.

use std::fmt;
use std::str::FromStr;
use std::time::Duration;

use thiserror::Error;

/// A non-zero duration in whole milliseconds. It is at most `MAX_DAYS` days, so it can be added
/// to any clock without overflow.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct HumanDuration(Duration);

const MAX_DAYS: u64 = 36_500;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum HumanDurationError {
    #[error(
        "expected integers with units of d, h, m, s or ms, largest first, such as `250ms`, `30s` \
         or `1h30m`"
    )]
    Malformed,
    #[error("duration must be greater than zero")]
    Zero,
    #[error("duration must be at most {MAX_DAYS}d")]
    TooLong,
}

/// Length in milliseconds and suffix of each unit, largest first.
const UNITS: [(u64, &str); 5] = [
    (86_400_000, "d"),
    (3_600_000, "h"),
    (60_000, "m"),
    (1_000, "s"),
    (1, "ms"),
];

const MAX_MS: u64 = MAX_DAYS * UNITS[0].0;
const MAX_DIGITS: usize = MAX_MS.ilog10() as usize + 1;

impl HumanDuration {
    /// # Panics
    ///
    /// Panics if `duration` is zero, too long or not in whole milliseconds.
    pub const fn new(duration: Duration) -> Self {
        let is_in_range = !duration.is_zero() && duration.as_millis() <= MAX_MS as u128;
        assert!(is_in_range && duration.subsec_nanos().is_multiple_of(1_000_000));
        Self(duration)
    }

    pub const fn get(self) -> Duration {
        self.0
    }
}

impl From<HumanDuration> for Duration {
    fn from(duration: HumanDuration) -> Self {
        duration.0
    }
}

impl FromStr for HumanDuration {
    type Err = HumanDurationError;

    fn from_str(text: &str) -> Result<Self, HumanDurationError> {
        // `humantime` accepts more, and some of it is a trap: `5M` is five months.
        let mut remaining_units = UNITS.iter();
        let mut units = text
            .split(|c: char| c.is_ascii_digit())
            .filter(|unit| !unit.is_empty());
        if !units.all(|unit| remaining_units.any(|(_, suffix)| *suffix == unit)) {
            return Err(HumanDurationError::Malformed);
        }
        // `humantime` can panic on a total close to `u64::MAX` seconds.
        if text
            .split(char::is_alphabetic)
            .any(|number| number.len() > MAX_DIGITS)
        {
            return Err(HumanDurationError::TooLong);
        }
        match humantime::parse_duration(text) {
            Err(_) => Err(HumanDurationError::Malformed),
            Ok(duration) if duration.is_zero() => Err(HumanDurationError::Zero),
            Ok(duration) if duration > Duration::from_millis(MAX_MS) => {
                Err(HumanDurationError::TooLong)
            }
            Ok(duration) => Ok(Self(duration)),
        }
    }
}

impl fmt::Display for HumanDuration {
    /// Writes the shortest exact form: `90m` rather than `1h30m`, and `25h` rather than `1500m`.
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let ms = u64::try_from(self.0.as_millis()).unwrap_or(MAX_MS);
        let forms = (0..UNITS.len()).map(|first| format_with_units(ms, &UNITS[first..]));
        let shortest = forms.min_by_key(String::len).unwrap_or_default();
        formatter.write_str(&shortest)
    }
}

fn format_with_units(mut ms: u64, units: &[(u64, &str)]) -> String {
    let mut text = String::new();
    for (factor, unit) in units {
        let number = ms / factor;
        ms %= factor;
        if number > 0 {
            text += &format!("{number}{unit}");
        }
    }
    text
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_and_displays_units() {
        for (text, ms, displayed) in [
            ("250ms", 250, "250ms"),
            ("1000ms", 1_000, "1s"),
            ("30s", 30_000, "30s"),
            ("5m", 300_000, "5m"),
            ("24h", 86_400_000, "1d"),
            ("7d", 604_800_000, "7d"),
            ("1h30m", 5_400_000, "90m"),
            ("1d1h", 90_000_000, "25h"),
            ("1d1ms", 86_400_001, "1d1ms"),
            ("2m0s1ms", 120_001, "2m1ms"),
        ] {
            let duration: HumanDuration = text.parse().unwrap();
            assert_eq!(duration.get(), Duration::from_millis(ms), "{text}");
            assert_eq!(duration.to_string(), displayed);
        }
    }

    #[test]
    fn rejects_invalid_durations() {
        for text in [
            "", "5", "m", "5x", "1.5h", "-1s", "5 m", " 5m", "5m ", "5M", "30m1h", "1m1m", "1h30",
            "é",
        ] {
            let error = text.parse::<HumanDuration>();
            assert_eq!(error, Err(HumanDurationError::Malformed), "{text}");
        }
        for text in ["0s", "0h0m"] {
            assert_eq!(text.parse::<HumanDuration>(), Err(HumanDurationError::Zero));
        }
        for text in [
            "36501d",
            "36500d1ms",
            "213503982335d",
            "99999999999999999999s",
            "18446744073709551615s1000ms",
        ] {
            let error = text.parse::<HumanDuration>();
            assert_eq!(error, Err(HumanDurationError::TooLong), "{text}");
        }
        assert!("36500d".parse::<HumanDuration>().is_ok());
    }

    proptest! {
        #[test]
        fn display_round_trips(
            count in 1..=MAX_MS,
            unit in 0..UNITS.len(),
        ) {
            let ms = (count % (MAX_MS / UNITS[unit].0)).max(1) * UNITS[unit].0;
            let duration = HumanDuration(Duration::from_millis(ms));
            let displayed = duration.to_string();
            prop_assert_eq!(displayed.parse::<HumanDuration>(), Ok(duration));
            let in_ms = format!("{ms}ms");
            prop_assert!(displayed.len() <= in_ms.len());
        }

        #[test]
        fn parsing_never_panics_or_yields_zero(text in "([0-9]{1,20}(d|h|m|s|ms|.)){0,4}") {
            if let Ok(duration) = text.parse::<HumanDuration>() {
                prop_assert!(!duration.get().is_zero());
            }
        }
    }
}
