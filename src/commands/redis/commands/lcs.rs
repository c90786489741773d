//! `LCS`: the longest common subsequence of two strings.

use raft_state::kv::Typed;

use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words};

#[derive(Default)]
struct Options {
    /// `LEN`: reply only with the length of the subsequence.
    wants_length: bool,
    /// `IDX`: reply with the places of its *runs*, the parts that are contiguous in both strings.
    wants_runs: bool,
    /// `WITHMATCHLEN`
    wants_run_lengths: bool,
    /// `MINMATCHLEN`
    min_run_length: i64,
}

impl Options {
    fn parse(words: &mut Words<'_>) -> Result<Options> {
        let mut options = Options::default();
        while !words.is_empty() {
            if words.takes("LEN") {
                options.wants_length = true;
            } else if words.takes("IDX") {
                options.wants_runs = true;
            } else if words.takes("WITHMATCHLEN") {
                options.wants_run_lengths = true;
            } else if words.takes("MINMATCHLEN") {
                options.min_run_length = words.integer()?;
            } else {
                return Err(Mistake::Syntax.into());
            }
        }
        if options.wants_length && options.wants_runs {
            return Err(Stop::error(
                "If you want both the length and indexes, please just use IDX.",
            ));
        }
        Ok(options)
    }
}

/// Where a byte of the subsequence is in both strings.
#[derive(Clone, Copy)]
struct CommonByte {
    in_first: usize,
    in_second: usize,
}

/// `LCS key1 key2 [LEN] [IDX] [MINMATCHLEN length] [WITHMATCHLEN]`
pub(super) fn lcs(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let first = string_or_empty(keyspace, &words.key()?)?;
    let second = string_or_empty(keyspace, &words.key()?)?;
    let options = Options::parse(words)?;
    let common = common_bytes_backwards(keyspace, first, second)?;
    if options.wants_length {
        return Ok(Reply::count(common.len()));
    }
    if options.wants_runs {
        let runs = runs_reply(&common, &options);
        return Ok(Reply::map([("matches", runs), ("len", Reply::count(common.len()))]));
    }
    let subsequence: Vec<u8> = common.iter().rev().map(|byte| first[byte.in_first]).collect();
    keyspace.bulk(&subsequence)
}

fn string_or_empty<'a>(keyspace: &'a Keyspace<'_>, key: &[u8]) -> Result<&'a [u8]> {
    match keyspace.get(key)? {
        None => Ok(&[]),
        Some(Typed::String(value)) => Ok(value),
        Some(Typed::Map(_)) => Err(Stop::error("The specified keys must contain string values")),
    }
}

/// Lists the runs, the last one first. Each has its inclusive range in both strings, and perhaps
/// its length.
fn runs_reply(common_backwards: &[CommonByte], options: &Options) -> Reply {
    let are_adjacent = |later: &CommonByte, earlier: &CommonByte| {
        later.in_first == earlier.in_first + 1 && later.in_second == earlier.in_second + 1
    };
    let range_reply = |start, end| Reply::Array(vec![Reply::count(start), Reply::count(end)]);
    let mut runs = Vec::new();
    for run in common_backwards.chunk_by(are_adjacent) {
        if (run.len() as i64) < options.min_run_length {
            continue;
        }
        let end = run[0];
        let start = run[run.len() - 1];
        let mut items = vec![
            range_reply(start.in_first, end.in_first),
            range_reply(start.in_second, end.in_second),
        ];
        if options.wants_run_lengths {
            items.push(Reply::count(run.len()));
        }
        runs.push(Reply::Array(items));
    }
    Reply::Array(runs)
}

/// Finds the subsequence by dynamic programming, and returns its bytes from the last one to the first.
fn common_bytes_backwards(
    keyspace: &Keyspace<'_>,
    first: &[u8],
    second: &[u8],
) -> Result<Vec<CommonByte>> {
    let width = second.len() + 1;
    let cell_count = width.saturating_mul(first.len() + 1);
    // No budget has 2^32 steps. So the shorter string has fewer than 2^16 bytes, and each length
    // fits a `u16`.
    keyspace.spend(cell_count)?;
    keyspace.reserve(cell_count * size_of::<u16>())?;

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
    let mut common = Vec::new();
    let mut i = first.len();
    let mut j = second.len();
    while i > 0 && j > 0 {
        if first[i - 1] == second[j - 1] {
            i -= 1;
            j -= 1;
            common.push(CommonByte { in_first: i, in_second: j });
        } else if lengths[cell(i - 1, j)] > lengths[cell(i, j - 1)] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    Ok(common)
}
