//! Parses the values of options: times, counts, sizes.

use std::time::Duration;

use log::Level;
use raft_ops::config;
use raft_state::kv::{Lifetime, MAX_TIME_TO_LIVE};

/// A time with its unit, as in raft.ini. A bare number is refused: raft.ini takes it as
/// milliseconds, but most people who type one here mean seconds.
pub fn time(text: &str) -> Result<Duration, String> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) && !text.is_empty() {
        return Err(format!("give a unit, as in {text}s or {text}ms"));
    }
    config::parse_duration(text).ok_or_else(|| {
        "expected a whole number with ms, s, m, h or d, for example 500ms, 30s or 12h".to_owned()
    })
}

/// A time from 1 ms to 1 day.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    match time(text)? {
        duration if duration.is_zero() => Err("must be more than 0".to_owned()),
        duration if duration > MAX_DURATION => Err("must be at most 1 day".to_owned()),
        duration => Ok(duration),
    }
}

/// Like [`duration`], or in microseconds: `500us`.
pub(super) fn latency(text: &str) -> Result<Duration, String> {
    match text.strip_suffix("us") {
        Some(number) => count(number).map(Duration::from_micros),
        None => duration(text),
    }
    .map_err(|_| "expected a whole number with us, ms or s, for example 500us or 10ms".to_owned())
}

/// The least serious level of events.
pub(super) fn level(text: &str) -> Result<Level, String> {
    text.parse().map_err(|_| "expected error, warn, info or debug".to_owned())
}

/// A time to live.
pub(super) fn lifetime(text: &str) -> Result<Duration, String> {
    match time(text)? {
        lifetime if lifetime.is_zero() => Err("must be more than 0".to_owned()),
        lifetime if lifetime > MAX_TIME_TO_LIVE => Err("must be at most 100 years".to_owned()),
        lifetime => Ok(lifetime),
    }
}

/// A time to live, or `ever`.
pub(super) fn key_time(text: &str) -> Result<Lifetime, String> {
    match text {
        "ever" => Ok(Lifetime::Permanent),
        _ => lifetime(text).map(Lifetime::TimeToLive),
    }
}

/// The time after which an unused session expires.
pub(super) fn session_timeout(text: &str) -> Result<Duration, String> {
    let timeout = lifetime(text)?;
    match timeout < Duration::from_secs(1) || timeout > Duration::from_secs(366 * 24 * 3600) {
        true => Err("must be from 1 second to 366 days".to_owned()),
        false => Ok(timeout),
    }
}

const MAX_DURATION: Duration = Duration::from_secs(24 * 60 * 60);

/// A count, as `100000` or `100k` or `2M`.
pub(super) fn count(text: &str) -> Result<u64, String> {
    let units = [("k", 1000), ("M", 1_000_000)];
    let unit = units.iter().find_map(|(unit, scale)| Some((text.strip_suffix(unit)?, *scale)));
    let (digits, scale) = unit.unwrap_or((text, 1));
    let number = digits.parse::<u64>().ok().filter(|_| !digits.starts_with('+'));
    number
        .and_then(|number| number.checked_mul(scale))
        .ok_or_else(|| "expected a count, for example 100000, 100k or 2M".to_owned())
        .and_then(positive)
}

/// An index, or another number of entries.
pub(super) fn index(text: &str) -> Result<u64, String> {
    text.parse().map_err(|_| "expected a whole number, for example 0 or 883410".to_owned())
}

/// The index of an entry.
pub(super) fn entry(text: &str) -> Result<u64, String> {
    index(text).and_then(positive)
}

/// A number for `incr` to add.
pub(super) fn summand(text: &str) -> Result<i64, String> {
    text.parse().map_err(|_| {
        format!("expected a whole number from {} to {}, for example -20", i64::MIN, i64::MAX)
    })
}

/// A size in bytes, as in raft.ini: `256`, `4KiB` or `1MiB`.
pub(super) fn size(text: &str) -> Result<usize, String> {
    config::parse_size(text)
        .and_then(|size| usize::try_from(size).ok())
        .ok_or_else(|| "expected a size, for example 256, 4KiB or 1MiB".to_owned())
}

/// Requests per second, as `5000` or `20k`.
pub(super) fn rate(text: &str) -> Result<f64, String> {
    count(text).map(|rate| rate as f64)
}

/// A share, 0 to 1.
pub(super) fn share(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(share) if (0.0..=1.0).contains(&share) => Ok(share),
        _ => Err("expected a share from 0 to 1, for example 0.5".to_owned()),
    }
}

/// The exponent of Zipf's law: 0 makes all keys equally likely.
pub(super) fn exponent(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(exponent) if (0.0..=10.0).contains(&exponent) => Ok(exponent),
        _ => Err("expected an exponent from 0 to 10, for example 0.99".to_owned()),
    }
}

fn positive(count: u64) -> Result<u64, String> {
    if count == 0 { Err("must be at least 1".to_owned()) } else { Ok(count) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_duration_has_a_unit_and_is_not_nothing() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(lifetime("5M"), Ok(Duration::from_secs(300)), "minutes, as in raft.ini");
        assert_eq!(duration("5").unwrap_err(), "give a unit, as in 5s or 5ms");
        for wrong in ["", "s", "-1s", "0s", "25h", "1 fortnight", "1m30s"] {
            assert!(duration(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn counts_and_sizes_take_their_units() {
        assert_eq!(count("100k"), Ok(100_000));
        assert_eq!(count("2M"), Ok(2_000_000));
        assert_eq!(size("4KiB"), Ok(4096));
        assert_eq!(size("0"), Ok(0));
        for wrong in ["", "k", "1.5k", "0", "-1", "99999999999999999999", "18446744073709551615k"] {
            assert!(count(wrong).is_err(), "{wrong}");
        }
    }

    #[test]
    fn a_share_is_between_none_and_all() {
        assert_eq!(share("0.25"), Ok(0.25));
        for wrong in ["", "1.1", "-0.1", "NaN", "half"] {
            assert!(share(wrong).is_err(), "{wrong}");
        }
        assert_eq!(exponent("0.99"), Ok(0.99));
        for wrong in ["", "-1", "11", "NaN", "steep"] {
            assert!(exponent(wrong).is_err(), "{wrong}");
        }
    }
}
