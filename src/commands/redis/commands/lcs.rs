//! `LCS`: the longest common subsequence of two strings.

use raft_state::kv::TypedValue;

use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::{ArgError, Args, Reply};

#[derive(Default)]
struct LcsOptions {
    /// `LEN`: reply only with the length of the subsequence.
    length_only: bool,
    /// `IDX`: reply with the positions of the subsequence's *runs*, the parts that are contiguous
    /// in both strings.
    with_indexes: bool,
    /// `WITHMATCHLEN`
    with_run_lengths: bool,
    /// `MINMATCHLEN`
    min_run_length: i64,
}

impl LcsOptions {
    fn parse(args: &mut Args<'_>) -> Result<LcsOptions> {
        let mut options = LcsOptions::default();
        while !args.is_empty() {
            if args.consume_option("LEN") {
                options.length_only = true;
            } else if args.consume_option("IDX") {
                options.with_indexes = true;
            } else if args.consume_option("WITHMATCHLEN") {
                options.with_run_lengths = true;
            } else if args.consume_option("MINMATCHLEN") {
                options.min_run_length = args.next_integer()?;
            } else {
                return Err(ArgError::Syntax.into());
            }
        }
        if options.length_only && options.with_indexes {
            return Err(CommandError::generic(
                "If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }
}

/// The offsets of one byte of the subsequence in the two strings.
#[derive(Clone, Copy)]
struct CommonByte {
    first_offset: usize,
    second_offset: usize,
}

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`
pub(super) fn lcs(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let first = string_or_empty(keyspace, &args.next_key()?)?;
    let second = string_or_empty(keyspace, &args.next_key()?)?;
    let options = LcsOptions::parse(args)?;
    let common_bytes = find_lcs_reversed(keyspace, first, second)?;
    if options.length_only {
        return Ok(Reply::count(common_bytes.len()));
    }
    if options.with_indexes {
        let runs = runs_reply(&common_bytes, &options);
        return Ok(Reply::map([("matches", runs), ("len", Reply::count(common_bytes.len()))]));
    }
    let subsequence: Vec<u8> =
        common_bytes.iter().rev().map(|byte| first[byte.first_offset]).collect();
    keyspace.bulk_reply(&subsequence)
}

fn string_or_empty<'a>(keyspace: &'a Keyspace<'_>, key: &[u8]) -> Result<&'a [u8]> {
    match keyspace.get(key)? {
        None => Ok(&[]),
        Some(TypedValue::String(value)) => Ok(value),
        Some(TypedValue::Map(_)) => {
            Err(CommandError::generic("The specified keys must contain string values"))
        }
    }
}

/// Lists the runs from last to first. Each item has the run's inclusive range in both strings and,
/// with `WITHMATCHLEN`, its length.
fn runs_reply(reversed_lcs: &[CommonByte], options: &LcsOptions) -> Reply {
    let are_adjacent = |later: &CommonByte, earlier: &CommonByte| {
        later.first_offset == earlier.first_offset + 1
            && later.second_offset == earlier.second_offset + 1
    };
    let range_reply = |start, end| Reply::Array(vec![Reply::count(start), Reply::count(end)]);
    let mut runs = Vec::new();
    for run in reversed_lcs.chunk_by(are_adjacent) {
        if (run.len() as i64) < options.min_run_length {
            continue;
        }
        let end = run[0];
        let start = run[run.len() - 1];
        let mut items = vec![
            range_reply(start.first_offset, end.first_offset),
            range_reply(start.second_offset, end.second_offset),
        ];
        if options.with_run_lengths {
            items.push(Reply::count(run.len()));
        }
        runs.push(Reply::Array(items));
    }
    Reply::Array(runs)
}

/// Finds the subsequence by dynamic programming, and returns its bytes in reverse order.
fn find_lcs_reversed(
    keyspace: &Keyspace<'_>,
    first: &[u8],
    second: &[u8],
) -> Result<Vec<CommonByte>> {
    let width = second.len() + 1;
    let cell_count = width.saturating_mul(first.len() + 1);
    // Every work budget is below 2^32 steps. If this charge succeeds, the shorter string therefore
    // has fewer than 2^16 bytes, and every length fits in a `u16`.
    keyspace.charge_steps(cell_count)?;
    keyspace.reserve_memory(cell_count * size_of::<u16>())?;

    // `lengths[cell(i, j)]` is the length of the longest common subsequence of `first[..i]` and
    // `second[..j]`.
    let cell = |i: usize, j: usize| i * width + j;
    let mut lengths = vec![0_u16; cell_count];
    for (i, first_byte) in first.iter().enumerate() {
        for (j, second_byte) in second.iter().enumerate() {
            lengths[cell(i + 1, j + 1)] = if first_byte == second_byte {
                lengths[cell(i, j)] + 1
            } else {
                lengths[cell(i, j + 1)].max(lengths[cell(i + 1, j)])
            };
        }
    }

    // Walk back from the ends of both strings, always toward the longer subsequence.
    let mut common_bytes = Vec::new();
    let mut i = first.len();
    let mut j = second.len();
    while i > 0 && j > 0 {
        if first[i - 1] == second[j - 1] {
            i -= 1;
            j -= 1;
            common_bytes.push(CommonByte { first_offset: i, second_offset: j });
        } else if lengths[cell(i - 1, j)] > lengths[cell(i, j - 1)] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    Ok(common_bytes)
}
