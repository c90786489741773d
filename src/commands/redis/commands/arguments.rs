//! Argument parsers shared by several commands: options, counts, indexes, floats and timeouts.

use std::ops::Range;
use std::time::Duration;

use bytes::Bytes;

use crate::redis::error::{CommandError, Result};
use crate::redis::{ArgError, Args, parse_integer};

/// Redis stores a timeout as `i64` milliseconds, so it must be below about 2^63.
const MAX_TIMEOUT_MS: f64 = 9e18;

/// Consumes the next argument if it is the keyword `option` and a value follows it. The value is
/// left for the caller to read. Returns whether the keyword was consumed.
pub(super) fn consume_option_with_value(args: &mut Args<'_>, option: &str) -> bool {
    consume_option_with_values(args, option, 1)
}

/// Consumes the next argument if it is the keyword `option` and at least `value_count` values
/// follow it. The values are left for the caller to read. Returns whether the keyword was consumed.
pub(super) fn consume_option_with_values(
    args: &mut Args<'_>,
    option: &str,
    value_count: usize,
) -> bool {
    args.len() > value_count && args.consume_option(option)
}

/// Fails with a syntax error if any arguments remain.
pub(super) fn expect_end(args: &Args<'_>) -> Result<()> {
    if args.is_empty() { Ok(()) } else { Err(ArgError::Syntax.into()) }
}

/// Reads the next `count` arguments as keys.
pub(super) fn read_keys(args: &mut Args<'_>, count: usize) -> Result<Vec<Bytes>> {
    (0..count).map(|_| Ok(args.next_key()?)).collect()
}

/// Reads an integer. Fails with `error_message` if the next argument is not an integer.
pub(super) fn read_integer_or(args: &mut Args<'_>, error_message: &'static str) -> Result<i64> {
    let arg = args.next()?;
    parse_integer(&arg).ok_or_else(|| ArgError::Other(error_message).into())
}

/// Reads an integer that is at least `min`. Fails with `error_message` if the next argument is
/// smaller or not an integer.
pub(super) fn read_integer_at_least(
    args: &mut Args<'_>,
    min: usize,
    error_message: &'static str,
) -> Result<usize> {
    let number = read_integer_or(args, error_message)?;
    match usize::try_from(number) {
        Ok(number) if number >= min => Ok(number),
        _ => Err(ArgError::Other(error_message).into()),
    }
}

/// Reads the optional count of `LPOP`, `SPOP`, `ZPOPMIN` and similar commands.
pub(super) fn read_pop_count(args: &mut Args<'_>) -> Result<Option<usize>> {
    if args.is_empty() {
        return Ok(None);
    }
    read_integer_at_least(args, 0, "value is out of range, must be positive").map(Some)
}

/// Reads an integer whose sign selects a mode, such as the count of `SRANDMEMBER`. Its absolute
/// value must fit in an `i64`.
pub(super) fn read_signed_count(args: &mut Args<'_>) -> Result<i64> {
    let count = args.next_integer()?;
    if count == i64::MIN {
        let max = i64::MAX;
        let message = format_args!("value is out of range, value must between -{max} and {max}");
        return Err(CommandError::generic(message));
    }
    Ok(count)
}

/// Reads the value of a scan's `COUNT` option, which must be positive.
pub(super) fn read_scan_count(args: &mut Args<'_>) -> Result<usize> {
    match usize::try_from(args.next_integer()?) {
        Ok(count) if count > 0 => Ok(count),
        _ => Err(ArgError::Syntax.into()),
    }
}

/// Maps a limit of 0, which means "no limit", to `usize::MAX`.
pub(super) const fn zero_as_unlimited(limit: usize) -> usize {
    if limit == 0 { usize::MAX } else { limit }
}

/// Converts the inclusive indexes of a command such as `LRANGE` into a range within `0..len`. A
/// negative index counts from the end: -1 is the last element.
pub(super) fn index_range(first: i64, last: i64, len: usize) -> Range<usize> {
    let len = len as i64;
    let resolve_index = |index: i64| if index < 0 { index + len } else { index };
    let start = resolve_index(first).clamp(0, len);
    let end = resolve_index(last).clamp(-1, len - 1) + 1;
    start as usize..end.max(start) as usize
}

/// Parses a float as Redis does. It accepts `inf`, but neither NaN nor a number that overflows or
/// underflows.
pub(in crate::redis) fn parse_double(text: &[u8]) -> Option<f64> {
    let text = str::from_utf8(text).ok()?;
    let number: f64 = text.parse().ok()?;
    // Rust rounds `1e999` to infinity and `1e-999` to 0, where C's `strtod` reports an error.
    let mantissa = text.split(['e', 'E']).next()?;
    let has_nonzero_digit = mantissa.bytes().any(|byte| (b'1'..=b'9').contains(&byte));
    let is_out_of_range = has_nonzero_digit && (number.is_infinite() || number == 0.0);
    if number.is_nan() || is_out_of_range { None } else { Some(number) }
}

/// Parses the timeout of a blocking command, in seconds. Returns `None` for 0, which means "block
/// indefinitely".
pub(super) fn parse_timeout(arg: &[u8]) -> Result<Option<Duration>> {
    let seconds =
        parse_double(arg).ok_or(ArgError::Other("timeout is not a float or out of range"))?;
    match (seconds * 1000.0).ceil() {
        ..0.0 => Err(CommandError::generic("timeout is negative")),
        MAX_TIMEOUT_MS.. => Err(CommandError::generic("timeout is out of range")),
        0.0 => Ok(None),
        milliseconds => Ok(Some(Duration::from_millis(milliseconds as u64))),
    }
}
