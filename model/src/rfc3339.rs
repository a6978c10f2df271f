//! Formats a `Timestamp` as an RFC 3339 string in UTC.

use time::UtcDateTime;

use crate::ids::Timestamp;

impl Timestamp {
    /// Formats the time in UTC, such as `2026-02-28T23:59:59.250Z`. Times after the year 9999 are
    /// clamped to its last millisecond.
    pub fn rfc3339(self) -> String {
        let nanos = i128::from(self.get()) * 1_000_000;
        let time = UtcDateTime::from_unix_timestamp_nanos(nanos).unwrap_or(UtcDateTime::MAX);
        // The `Rfc3339` format of `time` would omit trailing zeros from the milliseconds.
        let (hour, minute, second, milli) = time.as_hms_milli();
        format!(
            "{}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z",
            time.date()
        )
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn formats_known_timestamps() {
        for (millis, text) in [
            (0, "1970-01-01T00:00:00.000Z"),
            (951_782_399_999, "2000-02-28T23:59:59.999Z"),
            (951_782_400_000, "2000-02-29T00:00:00.000Z"),
            (951_868_800_000, "2000-03-01T00:00:00.000Z"),
            (1_709_210_096_007, "2024-02-29T12:34:56.007Z"),
            (1_735_689_599_000, "2024-12-31T23:59:59.000Z"),
            (1_772_323_200_000, "2026-03-01T00:00:00.000Z"),
            (4_107_542_399_000, "2100-02-28T23:59:59.000Z"),
            (4_107_542_400_000, "2100-03-01T00:00:00.000Z"),
            (253_402_300_799_999, "9999-12-31T23:59:59.999Z"),
            (u64::MAX, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(Timestamp::new(millis).rfc3339(), text, "{millis}");
        }
    }
}
