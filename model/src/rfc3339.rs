//! Formats a `Timestamp` as an RFC 3339 string in UTC.

use crate::ids::Timestamp;

const DAY_MS: u64 = 86_400_000;
/// The last millisecond of the year 9999; RFC 3339 years have four digits.
const MAX_TIMESTAMP_MS: u64 = 253_402_300_799_999;

impl Timestamp {
    /// Formats the time in UTC, such as `2026-02-28T23:59:59.250Z`. Times after the year 9999 are
    /// clamped to its last millisecond.
    pub fn rfc3339(self) -> String {
        let millis = self.get().min(MAX_TIMESTAMP_MS);
        let (year, month, day) = civil_date(millis / DAY_MS);
        let millis_of_day = millis % DAY_MS;
        let (hour, minute) = (millis_of_day / 3_600_000, millis_of_day / 60_000 % 60);
        let (second, milli) = (millis_of_day / 1_000 % 60, millis_of_day % 1_000);
        format!("{year:04}-{month:02}-{day:02}T{hour:02}:{minute:02}:{second:02}.{milli:03}Z")
    }
}

/// Converts days since 1970-01-01 to a Gregorian (year, month, day), with month and day counted
/// from 1. Internally years start in March, so that the leap day is the last day of a year.
///
/// This is Howard Hinnant's `civil_from_days` algorithm. An *era* is a 400-year cycle.
fn civil_date(days_since_1970: u64) -> (u64, u64, u64) {
    const DAYS_PER_400_YEARS: u64 = 146_097;
    // 1970-01-01 is 719,468 days after 0000-03-01.
    let since_march_0000 = days_since_1970 + 719_468;
    let era = since_march_0000 / DAYS_PER_400_YEARS;
    let day_of_era = since_march_0000 % DAYS_PER_400_YEARS;
    // A leap day is added every 4 years (1,460 days without it), omitted every 100 years (36,524
    // days), and added after all on the last day of the era (day 146,096).
    let leap_days = day_of_era / 1_460 - day_of_era / 36_524 + day_of_era / 146_096;
    let year_of_era = (day_of_era - leap_days) / 365;
    let day_of_year = day_of_era - (365 * year_of_era + year_of_era / 4 - year_of_era / 100);
    // From March on, month lengths repeat in groups of five (31, 30, 31, 30, 31): 153 days.
    let month_from_march = (5 * day_of_year + 2) / 153;
    let day = day_of_year - (153 * month_from_march + 2) / 5 + 1;
    // January and February belong to the next calendar year, so `next_year` is a carry of 0 or 1.
    let (month, next_year) = match month_from_march {
        0..=9 => (month_from_march + 3, 0),
        _ => (month_from_march - 9, 1),
    };
    (era * 400 + year_of_era + next_year, month, day)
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
            (MAX_TIMESTAMP_MS, "9999-12-31T23:59:59.999Z"),
            (u64::MAX, "9999-12-31T23:59:59.999Z"),
        ] {
            assert_eq!(Timestamp::new(millis).rfc3339(), text, "{millis}");
        }
    }

    /// Compares with a naive calendar that counts forward day by day.
    #[test]
    fn civil_date_matches_naive_calendar_for_800_years() {
        let mut day = 0;
        for year in 1970..2770_u64 {
            let is_leap = year % 4 == 0 && (year % 100 != 0 || year % 400 == 0);
            let february = if is_leap { 29 } else { 28 };
            let lengths = [31, february, 31, 30, 31, 30, 31, 31, 30, 31, 30, 31];
            for (month, length) in (1..).zip(lengths) {
                for day_of_month in 1..=length {
                    assert_eq!(civil_date(day), (year, month, day_of_month), "day {day}");
                    day += 1;
                }
            }
        }
    }
}
