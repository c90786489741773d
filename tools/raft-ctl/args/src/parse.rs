//! Value parsers for command-line options: durations, counts and sizes.

use std::time::Duration;

use log::Level;
use raft_ops::config;
use raft_ops::duration::parse_precise_duration;
use raft_state::kv::{ExpiryPolicy, MAX_TIME_TO_LIVE, Settings};

use super::bench::RateList;

/// Parses a duration with a unit, as in raft.ini. A bare number is rejected: raft.ini reads it as
/// milliseconds, but on a command line most users mean seconds.
pub(super) fn duration_with_unit(text: &str) -> Result<Duration, String> {
    if text.bytes().all(|byte| byte.is_ascii_digit()) && !text.is_empty() {
        return Err(format!("give a unit, as in {text}s or {text}ms"));
    }
    config::parse_duration(text).ok_or_else(|| {
        "expected a number with ms, s, m, h or d, for example 500ms, 30s or 12h".to_owned()
    })
}

/// Parses a duration from 1 ms to 1 day.
pub(super) fn duration(text: &str) -> Result<Duration, String> {
    match duration_with_unit(text)? {
        duration if duration.is_zero() => Err("must be more than 0".to_owned()),
        duration if duration > MAX_DURATION => Err("must be at most 1 day".to_owned()),
        duration => Ok(duration),
    }
}

/// Like [`duration`], but a bare number means seconds.
pub(super) fn run_time(text: &str) -> Result<Duration, String> {
    duration(&default_to_seconds(text))
}

/// Parses a duration from 0 to 1 hour. A bare number means seconds.
pub(super) fn warm_up_time(text: &str) -> Result<Duration, String> {
    match duration_with_unit(&default_to_seconds(text))? {
        time if time > Duration::from_secs(3600) => Err("must be at most 1 hour".to_owned()),
        time => Ok(time),
    }
}

fn default_to_seconds(text: &str) -> String {
    text.parse::<u64>().map_or_else(|_| text.to_owned(), |seconds| format!("{seconds}s"))
}

/// Like [`duration`], but also accepts microseconds: `500us`.
pub(super) fn latency(text: &str) -> Result<Duration, String> {
    parse_precise_duration(text)
        .filter(|latency| (Duration::from_micros(1)..=MAX_DURATION).contains(latency))
        .ok_or_else(|| "expected a number with us, ms or s, for example 500us or 10ms".to_owned())
}

/// Parses the minimum severity of events.
pub(super) fn level(text: &str) -> Result<Level, String> {
    text.parse().map_err(|_| "expected error, warn, info or debug".to_owned())
}

/// Parses a nonzero duration of up to 100 years, such as a TTL.
pub(super) fn long_duration(text: &str) -> Result<Duration, String> {
    match duration_with_unit(text)? {
        duration if duration.is_zero() => Err("must be more than 0".to_owned()),
        duration if duration > MAX_TIME_TO_LIVE => Err("must be at most 100 years".to_owned()),
        duration => Ok(duration),
    }
}

/// Parses a TTL, or `ever` for no expiry.
pub(super) fn expiry_policy(text: &str) -> Result<ExpiryPolicy, String> {
    match text {
        "ever" => Ok(ExpiryPolicy::Permanent),
        _ => long_duration(text).map(ExpiryPolicy::TimeToLive),
    }
}

/// Parses the idle timeout of a session.
pub(super) fn session_timeout(text: &str) -> Result<Duration, String> {
    let timeout = long_duration(text)?;
    if timeout < Duration::from_secs(1) || timeout > Settings::default().session_timeout {
        Err("must be from 1s to 1h: a session that should last longer must be renewed".to_owned())
    } else {
        Ok(timeout)
    }
}

const MAX_DURATION: Duration = Duration::from_secs(24 * 60 * 60);

/// Parses a positive count such as `100000`, `100k` or `2M`.
pub(super) fn count(text: &str) -> Result<u64, String> {
    let units = [("k", 1000), ("M", 1_000_000)];
    let unit = units.iter().find_map(|(unit, scale)| Some((text.strip_suffix(unit)?, *scale)));
    let (digits, scale) = unit.unwrap_or((text, 1));
    let number = without_commas(digits).parse::<u64>().ok().filter(|_| !digits.starts_with('+'));
    number
        .and_then(|number| number.checked_mul(scale))
        .ok_or_else(|| "expected a count, for example 100000, 100k or 2M".to_owned())
        .and_then(require_nonzero)
}

/// Parses a log index or a number of entries. Zero is allowed.
pub(super) fn index(text: &str) -> Result<u64, String> {
    let number = without_commas(text).parse();
    number.map_err(|_| "expected a whole number, for example 0 or 883410".to_owned())
}

/// Removes commas that separate thousands, so that a number can be pasted from any output.
fn without_commas(text: &str) -> String {
    let mut lengths = text.split(',').map(str::len);
    let is_grouped = matches!(lengths.next(), Some(1..=3)) && lengths.all(|length| length == 3);
    if is_grouped { text.replace(',', "") } else { text.to_owned() }
}

/// Parses the index of an entry, which is at least 1.
pub(super) fn entry_index(text: &str) -> Result<u64, String> {
    index(text).and_then(require_nonzero)
}

/// Parses the amount that `incr` adds.
pub(super) fn delta(text: &str) -> Result<i64, String> {
    text.parse().map_err(|_| {
        format!("expected a whole number from {} to {}, for example -20", i64::MIN, i64::MAX)
    })
}

/// Parses a size in bytes, as in raft.ini: `256`, `4KiB` or `1MiB`.
pub(super) fn size(text: &str) -> Result<usize, String> {
    config::parse_size(text)
        .and_then(|size| usize::try_from(size).ok())
        .ok_or_else(|| "expected a size, for example 256, 4KiB or 1MiB".to_owned())
}

/// Parses a rate or a list of rates. Commas between thousands make one number, unless no cluster
/// could be that fast, or it could be a list too. A trailing comma makes a list.
pub(super) fn rates(text: &str) -> Result<RateList, String> {
    const MAX_GROUPED_RATE: u64 = 9_999_999;
    let items = text.strip_suffix(',').unwrap_or(text).split(',');
    let list =
        items.clone().map(|item| Ok(count(item)? as f64)).collect::<Result<Vec<_>, String>>();
    // An item with a leading zero belongs to a number.
    let is_list =
        text.contains(',') && list.is_ok() && !items.clone().any(|it| it.starts_with('0'));
    match count(text) {
        Ok(rate) if !is_list => Ok(RateList(vec![rate as f64])),
        Ok(rate) if rate <= MAX_GROUPED_RATE => {
            Err(format!("write {rate} for one rate, or end a list with a comma"))
        }
        Err(_) if list.is_ok() && !is_list => {
            Err("write the rates of a list as 1000 or 1k".to_owned())
        }
        _ => Ok(RateList(list?)),
    }
}

/// Parses a fraction from 0 to 1.
pub(super) fn fraction(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(value) if (0.0..=1.0).contains(&value) => Ok(value),
        _ => Err("expected a fraction from 0 to 1, for example 0.5".to_owned()),
    }
}

/// Parses the exponent of a Zipf distribution. 0 gives a uniform distribution.
pub(super) fn zipf_exponent(text: &str) -> Result<f64, String> {
    match text.parse::<f64>() {
        Ok(exponent) if (0.0..=10.0).contains(&exponent) => Ok(exponent),
        _ => Err("expected an exponent from 0 to 10, for example 0.99".to_owned()),
    }
}

fn require_nonzero(count: u64) -> Result<u64, String> {
    if count == 0 { Err("must be at least 1".to_owned()) } else { Ok(count) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn duration_must_be_nonzero_and_have_a_unit() {
        assert_eq!(duration("500ms"), Ok(Duration::from_millis(500)));
        assert_eq!(long_duration("5M"), Ok(Duration::from_secs(300)), "minutes, as in raft.ini");
        assert_eq!(duration("1m30s"), Ok(Duration::from_secs(90)));
        assert_eq!(latency("500us"), Ok(Duration::from_micros(500)));
        assert!(latency("500").is_err() && latency("0us").is_err());
        assert_eq!(duration("5").unwrap_err(), "give a unit, as in 5s or 5ms");
        for invalid in ["", "s", "-1s", "0s", "25h", "1 fortnight", "1m30", "500us"] {
            assert!(duration(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn benchmark_times_accept_a_unit_and_default_to_seconds() {
        for (text, millis) in [("2", 2000), ("2s", 2000), ("500ms", 500), ("1m", 60_000)] {
            assert_eq!(run_time(text), Ok(Duration::from_millis(millis)));
            assert_eq!(warm_up_time(text), Ok(Duration::from_millis(millis)));
        }
        assert_eq!(warm_up_time("0"), Ok(Duration::ZERO));
        assert!(run_time("0").is_err() && run_time("86401").is_err());
        assert!(warm_up_time("61m").is_err());
    }

    #[test]
    fn counts_and_sizes_accept_unit_suffixes() {
        assert_eq!(count("100k"), Ok(100_000));
        assert_eq!(count("2M"), Ok(2_000_000));
        assert_eq!(size("4KiB"), Ok(4096));
        assert_eq!(size("0"), Ok(0));
        for invalid in ["", "k", "1.5k", "0", "-1", "99999999999999999999", "18446744073709551615k"]
        {
            assert!(count(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn numbers_may_have_commas_between_thousands() {
        assert_eq!((index("161,491"), count("1,000,000")), (Ok(161_491), Ok(1_000_000)));
        for invalid in ["1,5", "1234,567", ",100", "100,", "1,5k"] {
            assert!(index(invalid).is_err() && count(invalid).is_err(), "{invalid}");
        }
    }

    #[test]
    fn rate_with_commas_is_one_number_or_a_list_but_never_a_guess() {
        let parse = |text| rates(text).map(|list| list.0).ok();
        assert_eq!(parse("20k"), Some(vec![20e3]));
        assert_eq!(parse("20,000"), Some(vec![20e3]));
        assert_eq!(parse("100,000,000"), Some(vec![1e8]));
        assert_eq!((parse("125,500"), parse("1,125,500")), (None, None));
        assert_eq!(parse("125,500,"), Some(vec![125.0, 500.0]));
        assert_eq!(parse("100,200,400"), Some(vec![100.0, 200.0, 400.0]));
        assert_eq!(parse("500,1000,2k"), Some(vec![500.0, 1e3, 2e3]));
        for invalid in ["", ",", "1,,2", "5,0", "1,000,2,000", "1,050,2,050", "1k,x"] {
            assert_eq!(parse(invalid), None, "{invalid}");
        }
    }

    #[test]
    fn fraction_and_exponent_must_be_in_range() {
        assert_eq!(fraction("0.25"), Ok(0.25));
        for invalid in ["", "1.1", "-0.1", "NaN", "half"] {
            assert!(fraction(invalid).is_err(), "{invalid}");
        }
        assert_eq!(zipf_exponent("0.99"), Ok(0.99));
        for invalid in ["", "-1", "11", "NaN", "steep"] {
            assert!(zipf_exponent(invalid).is_err(), "{invalid}");
        }
    }
}
