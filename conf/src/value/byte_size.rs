//! Human-readable byte sizes such as `64KiB` or `1MB`.

use std::fmt;
use std::str::FromStr;

use thiserror::Error;

/// A non-zero number of bytes.
///
/// `KB`, `MB` and `GB` are powers of 1024, as in other MQTT brokers, so they mean the same as
/// `KiB`, `MiB` and `GiB`. Units are case-insensitive; a bare number means bytes.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Hash)]
pub struct ByteSize(u64);

#[derive(Clone, Copy, Debug, PartialEq, Eq, Error)]
pub enum ByteSizeError {
    #[error("expected an integer with a unit of B, KB, MB or GB, such as `64KB` or `1MB`")]
    Malformed,
    #[error("size must be at least one byte")]
    Zero,
    #[error("size must fit in 64 bits")]
    TooLarge,
}

/// Factor and spellings of each unit, largest first. `Display` uses the first spelling.
const UNITS: [(u64, [&str; 2]); 4] = [
    (1 << 30, ["GB", "GiB"]),
    (1 << 20, ["MB", "MiB"]),
    (1 << 10, ["KB", "KiB"]),
    (1, ["", "B"]),
];

impl ByteSize {
    /// # Panics
    ///
    /// Panics if `bytes` is zero.
    pub const fn new(bytes: u64) -> Self {
        assert!(bytes > 0, "size must not be zero");
        Self(bytes)
    }

    pub const fn bytes(self) -> u64 {
        self.0
    }
}

impl FromStr for ByteSize {
    type Err = ByteSizeError;

    fn from_str(text: &str) -> Result<Self, ByteSizeError> {
        let digits = text.bytes().take_while(u8::is_ascii_digit).count();
        let (number, unit) = text.split_at(digits);
        if number.is_empty() {
            return Err(ByteSizeError::Malformed);
        }
        let unit = unit.strip_prefix(' ').unwrap_or(unit);
        let (factor, _) = UNITS
            .iter()
            .find(|(_, spellings)| {
                spellings
                    .iter()
                    .any(|spelling| spelling.eq_ignore_ascii_case(unit))
            })
            .ok_or(ByteSizeError::Malformed)?;
        // `number` contains only digits, so parsing can fail only by overflow.
        let number: u64 = number.parse().map_err(|_| ByteSizeError::TooLarge)?;
        match number.checked_mul(*factor) {
            None => Err(ByteSizeError::TooLarge),
            Some(0) => Err(ByteSizeError::Zero),
            Some(bytes) => Ok(Self(bytes)),
        }
    }
}

impl fmt::Display for ByteSize {
    fn fmt(&self, formatter: &mut fmt::Formatter<'_>) -> fmt::Result {
        let largest_exact_unit = UNITS
            .iter()
            .find(|(factor, _)| self.0.is_multiple_of(*factor));
        let (factor, unit) =
            largest_exact_unit.map_or((1, ""), |(factor, spellings)| (*factor, spellings[0]));
        write!(formatter, "{}{unit}", self.0 / factor)
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn parses_and_displays_units() {
        for (text, bytes, displayed) in [
            ("1", 1, "1"),
            ("17B", 17, "17"),
            ("1000", 1000, "1000"),
            ("1KB", 1 << 10, "1KB"),
            ("64KiB", 64 << 10, "64KB"),
            ("1024 kb", 1 << 20, "1MB"),
            ("1MB", 1 << 20, "1MB"),
            ("4GB", 4 << 30, "4GB"),
            ("1536MiB", 1536 << 20, "1536MB"),
        ] {
            let size: ByteSize = text.parse().unwrap();
            assert_eq!(
                (size.bytes(), size.to_string().as_str()),
                (bytes, displayed)
            );
        }
    }

    #[test]
    fn rejects_invalid_sizes() {
        for text in ["", "MB", "1.5MB", "-1", "+1", "1 MB ", "1XB", "1MBB", "é"] {
            assert_eq!(
                text.parse::<ByteSize>(),
                Err(ByteSizeError::Malformed),
                "{text}"
            );
        }
        assert_eq!("0KB".parse::<ByteSize>(), Err(ByteSizeError::Zero));
        for text in ["18446744073709551616", "17179869184GB"] {
            assert_eq!(text.parse::<ByteSize>(), Err(ByteSizeError::TooLarge));
        }
    }

    proptest! {
        #[test]
        fn display_round_trips(bytes in 1..=u64::MAX, shift in 0..64_u32) {
            // The right shift varies the magnitude. The left shift appends zero bits, which can
            // make the size a multiple of a unit.
            let size = ByteSize((bytes >> shift).max(1) << shift.min(30).min(bytes.leading_zeros()));
            let displayed = size.to_string();
            prop_assert_eq!(displayed.parse::<ByteSize>(), Ok(size));
            prop_assert!(displayed.len() <= size.0.to_string().len());
        }

        #[test]
        fn parsing_never_panics_or_yields_zero(text in ".{0,24}") {
            if let Ok(size) = text.parse::<ByteSize>() {
                prop_assert!(size.bytes() > 0);
            }
        }
    }
}
