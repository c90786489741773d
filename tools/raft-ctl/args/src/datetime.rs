//! Parses timestamps in the formats that other programs print. A time of day needs a zone, since
//! guessing it could restore a backup to the wrong hour. A plain date is a day in UTC.

use std::time::{Duration, SystemTime, UNIX_EPOCH};

use jiff::civil::{Date, DateTime, Time};
use jiff::{SignedDuration, Timestamp};
use raft_archive::WallTime;

use super::parse;

/// Describes the accepted formats. Error messages append it to "expected ..., or".
pub(super) const EXPECTED_FORMATS: &str = "a time in UTC or with a numeric offset: \
                                           2026-12-28T14:05:00Z, '2026-12-28 15:05 +0100', \
                                           2026-12-28, or Unix seconds as @1798466700";

/// The only accepted zone names. Other abbreviations are ambiguous: CST is used in both America and
/// China.
const UTC_NAMES: [&str; 3] = ["UTC", "GMT", "Z"];

/// Go prints its monotonic clock after a time, as `m=+0.001`.
const GO_MONOTONIC_CLOCK: &str = "m=";

/// The accepted `strptime` formats, after the time zone has been removed.
const LAYOUTS: [&str; 10] = [
    "%Y-%m-%d %H:%M:%S%.f",
    "%Y-%m-%dT%H:%M:%S%.f",
    "%Y-%m-%d %H:%M",
    "%Y-%m-%dT%H:%M",
    // systemd
    "%a %Y-%m-%d %H:%M:%S%.f",
    // Mail and HTTP
    "%a, %d %b %Y %H:%M:%S",
    // git, and date in the English locales
    "%a %b %d %H:%M:%S%.f %Y",
    "%a %b %d %I:%M:%S %p %Y",
    "%a %d %b %H:%M:%S %Y",
    "%a %d %b %Y %I:%M:%S %p",
];

/// Parses a timestamp from 1970 or later, and rounds it down to milliseconds. A plain date means
/// the start of that day.
pub(super) fn parse_timestamp(text: &str) -> Option<WallTime> {
    parse_with_default_time(text, Time::MIN)
}

/// Parses the inclusive end of a range, where a plain date means the end of that day.
pub(super) fn parse_end_timestamp(text: &str) -> Option<WallTime> {
    parse_with_default_time(text, Time::MAX)
}

fn parse_with_default_time(text: &str, time_of_day: Time) -> Option<WallTime> {
    let text = text.trim();
    let timestamp = match text.strip_prefix('@') {
        Some(seconds) => parse_unix_seconds(seconds)?,
        None => text.parse().ok().or_else(|| parse_with_separate_zone(text)).or_else(|| {
            let date = Date::strptime("%Y-%m-%d", text).ok()?;
            format!("{date}T{time_of_day}Z").parse().ok()
        })?,
    };
    u64::try_from(timestamp.as_millisecond()).ok().map(WallTime)
}

/// Parses a timestamp, or a duration that is subtracted from the current time.
pub(super) fn parse_since(text: &str) -> Result<SystemTime, String> {
    if let Some(WallTime(milliseconds)) = parse_timestamp(text) {
        return Ok(UNIX_EPOCH + Duration::from_millis(milliseconds));
    }
    let age = parse::long_duration(text)
        .map_err(|error| format!("{error}; or give {EXPECTED_FORMATS}"))?;
    Ok((SystemTime::now() - age).max(UNIX_EPOCH))
}

fn parse_unix_seconds(seconds: &str) -> Option<Timestamp> {
    if !seconds.bytes().all(|byte| byte.is_ascii_digit() || byte == b'.') {
        return None;
    }
    // As an ISO 8601 duration, the number may have a fraction.
    let since_epoch: SignedDuration = format!("PT{seconds}S").parse().ok()?;
    Timestamp::from_duration(since_epoch).ok()
}

/// Parses a timestamp whose time zone is a separate word, at any position.
fn parse_with_separate_zone(text: &str) -> Option<Timestamp> {
    let mut words: Vec<&str> = text.split_whitespace().collect();
    words.pop_if(|word| word.starts_with(GO_MONOTONIC_CLOCK));
    if matches!(words[..], [.., offset, name] if is_redundant_zone_name(name, offset)) {
        words.pop();
    }
    let position = words.iter().position(|word| is_offset(word) || is_utc(word))?;
    let zone = words.remove(position);
    let offset = if is_utc(zone) { "Z" } else { zone };
    let without_zone = words.join(" ");
    let local_time =
        LAYOUTS.iter().find_map(|layout| DateTime::strptime(layout, &without_zone).ok())?;
    format!("{local_time}{offset}").parse().ok()
}

fn is_offset(word: &str) -> bool {
    word.starts_with(['+', '-'])
}

fn is_utc(word: &str) -> bool {
    UTC_NAMES.iter().any(|name| name.eq_ignore_ascii_case(word))
}

/// Go prints the zone twice: `+0100 CET`, or `+0300 +03`.
fn is_redundant_zone_name(name: &str, offset: &str) -> bool {
    let is_abbreviation =
        name.len() > "PM".len() && name.bytes().all(|byte| byte.is_ascii_alphabetic());
    is_offset(offset) && (is_abbreviation || offset.starts_with(name))
}

#[cfg(test)]
mod tests {
    use jiff::tz::{Offset, TimeZone};
    use rand::rngs::StdRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    const SEED: u64 = 1;
    const ITERATIONS: usize = 2000;
    const YEAR_2100_MS: u64 = 4_102_444_800_000;
    const QUARTER_HOUR_SECONDS: i32 = 900;

    const EQUIVALENT_TIMESTAMPS: [&str; 16] = [
        "@1798576012",
        "@1798576012.000999",
        "2026-12-29 20:26:52 UTC",
        " 2026-12-29 20:26:52 +0000\n",
        "2026-12-29 21:26:52+01",
        "2026-12-29T21:26:52+0100",
        "2026-12-29T15:26:52,000000000-05:00",
        "2026-12-29 21:26:52.0001 +0100 CET m=+0.000012",
        "2026-12-29 23:26:52 +0300 +03",
        "Tue 2026-12-29 20:26:52 UTC",
        "Tue Dec 29 20:26:52 UTC 2026",
        "Tue Dec 29 08:26:52 PM UTC 2026",
        "Tue 29 Dec 2026 08:26:52 PM UTC",
        "Tue 29 Dec 20:26:52 GMT 2026",
        "Wed Dec 30 01:56:52 2026 +0530",
        "Tue, 29 Dec 2026 20:26:52 GMT",
    ];

    #[test]
    fn parses_timestamps_of_other_programs() {
        for text in EQUIVALENT_TIMESTAMPS {
            assert_eq!(parse_timestamp(text), Some(WallTime(1_798_576_012_000)), "{text}");
        }
    }

    #[test]
    fn plain_date_covers_its_day_in_utc() {
        assert_eq!(parse_timestamp("2026-12-27"), Some(WallTime(1_798_329_600_000)));
        assert_eq!(parse_end_timestamp("2026-12-26"), Some(WallTime(1_798_329_599_999)));
        for text in ["2026-02-30", "26-12-27", "2026-12", "9999-12-31"] {
            assert_eq!(parse_end_timestamp(text), None, "{text}");
        }
    }

    #[test]
    fn rejects_ambiguous_and_invalid_timestamps() {
        for text in [
            "2026-12-29 20:26:52",
            "2026-12-29 20:26:52 CST",
            "2026-12-29 20:26:52 UTC +0100",
            "2026-12-29 20:26:52+01:00 UTC",
            "2026-12-29 20:26:52 +0100 +0200",
            "2026-12-29 08:26:52 +0000 PM",
            "2026-12-29 UTC",
            "2026-02-30 20:26:52 UTC",
            "26-12-29 20:26:52 UTC",
            "Mon Dec 29 20:26:52 UTC 2026",
            "Dec 29 20:26:52 UTC",
            "@1798576012000",
            "@1H1",
            "@-1",
            "@",
        ] {
            assert_eq!(parse_timestamp(text), None, "{text}");
        }
    }

    #[test]
    fn random_timestamps_round_trip_in_any_zone() {
        let mut rng = StdRng::seed_from_u64(SEED);
        for _ in 0..ITERATIONS {
            let millis = rng.random_range(0..YEAR_2100_MS);
            let truncated_millis = millis - millis % 1000;
            // UTC offsets from -12:00 to +14:00.
            let offset = rng.random_range(-48..=56) * QUARTER_HOUR_SECONDS;
            let zone = TimeZone::fixed(Offset::from_seconds(offset).unwrap());
            let timestamp = Timestamp::from_millisecond(millis.cast_signed()).unwrap();
            let zoned = timestamp.to_zoned_datetime(zone);
            for (layout, expected) in [
                ("@%s%.f", millis),
                ("%F %T%.f%:z", millis),
                ("%F %T%.9f %z ABC m=+1.5", millis),
                ("%a %F %T %:z", truncated_millis),
                ("%a %b %e %T %z %Y", truncated_millis),
                ("%a %b %e %I:%M:%S %p %z %Y", truncated_millis),
                ("%a %b %-d %T %Y %z", truncated_millis),
                ("%a, %d %b %Y %T %z", truncated_millis),
            ] {
                let text = zoned.strftime(layout).to_string();
                assert_eq!(parse_timestamp(&text), Some(WallTime(expected)), "{text}");
            }
        }
    }

    #[test]
    fn malformed_timestamp_does_not_panic() {
        let mut rng = StdRng::seed_from_u64(SEED);
        for text in EQUIVALENT_TIMESTAMPS.iter().cycle().take(ITERATIONS) {
            let start = rng.random_range(0..text.len());
            let end = rng.random_range(start..=text.len());
            let typo = char::from(rng.random::<u8>());
            let _ = parse_since(&format!("{}{typo}{}", &text[..start], &text[end..]));
        }
    }
}
