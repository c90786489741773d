//! `LCS`: the longest common subsequence of two strings.

use crate::kv::Typed;
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words};

pub(super) fn lcs(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let mut value = || match keys.get(&words.key()?)? {
        None => Ok(&[][..]),
        Some(Typed::String(value)) => Ok(value),
        Some(Typed::Map(_)) => Err(Stop::error("The specified keys must contain string values")),
    };
    let (a, b) = (value()?, value()?);
    let (mut wants_length, mut wants_runs, mut with_lengths, mut shortest) =
        (false, false, false, 0);
    while !words.is_empty() {
        match () {
            () if words.takes("LEN") => wants_length = true,
            () if words.takes("IDX") => wants_runs = true,
            () if words.takes("WITHMATCHLEN") => with_lengths = true,
            () if words.takes("MINMATCHLEN") => shortest = words.integer()?,
            () => return Err(Mistake::Syntax.into()),
        }
    }
    if wants_length && wants_runs {
        return Err(Stop::error("If you want both the length and indexes, please just use IDX."));
    }
    let pairs = common_positions(keys, a, b)?;
    if wants_length {
        return Ok(Reply::count(pairs.len()));
    }
    if !wants_runs {
        return keys.bulk(&pairs.iter().rev().map(|(at, _)| a[*at]).collect::<Vec<_>>());
    }
    let runs = pairs.chunk_by(|later, earlier| *later == (earlier.0 + 1, earlier.1 + 1));
    let runs = runs.filter(|run| run.len() as i64 >= shortest).map(|run| {
        let span =
            |last: usize| Reply::Array([last + 1 - run.len(), last].map(Reply::count).into());
        let length = with_lengths.then_some(Reply::count(run.len()));
        Reply::Array([span(run[0].0), span(run[0].1)].into_iter().chain(length).collect())
    });
    Ok(Reply::map([("matches", Reply::Array(runs.collect())), ("len", Reply::count(pairs.len()))]))
}

/// Where each byte of the subsequence is in `a` and in `b`, the last one first.
fn common_positions(keys: &Keyspace<'_>, a: &[u8], b: &[u8]) -> Result<Vec<(usize, usize)>> {
    let width = b.len() + 1;
    let cells = width.saturating_mul(a.len() + 1);
    // No budget has 2^32 steps, so the shorter string has fewer than 2^16 bytes.
    keys.spend(cells)?;
    // The length of the subsequence for each pair of prefixes.
    let mut lengths = vec![0_u16; cells];
    for (i, in_a) in a.iter().enumerate() {
        for (j, in_b) in b.iter().enumerate() {
            let at = i * width + j;
            lengths[at + width + 1] = if in_a == in_b {
                lengths[at] + 1
            } else {
                lengths[at + 1].max(lengths[at + width])
            };
        }
    }
    let (mut i, mut j, mut pairs) = (a.len(), b.len(), Vec::new());
    while i > 0 && j > 0 {
        if a[i - 1] == b[j - 1] {
            (i, j) = (i - 1, j - 1);
            pairs.push((i, j));
        } else if lengths[(i - 1) * width + j] > lengths[i * width + j - 1] {
            i -= 1;
        } else {
            j -= 1;
        }
    }
    Ok(pairs)
}
