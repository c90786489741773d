//! The commands that search a list for an element.

use raft_state::kv::Map;
use raft_state::kv::MapKind::List;

use super::layout;
use crate::redis::commands::arguments::{read_at_least, read_signed_count, zero_as_unlimited};
use crate::redis::commands::pops::{End, EndNames};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words};

const UNLIMITED: usize = usize::MAX;

/// A linear search.
struct Search<'a> {
    wanted: &'a [u8],
    from: End,
    /// The search ends after it has compared so many elements.
    max_compared: usize,
    /// It also ends when it has found so many.
    max_matches: usize,
}

impl Search<'_> {
    /// The ranks of the matches, in the order in which they were found.
    fn run(&self, keyspace: &Keyspace<'_>, list: Map<'_>) -> Result<Vec<usize>> {
        let ranks = self.from.ranks(self.max_compared, list.len());
        let elements = self.from.walk(list.range(ranks.clone()));
        let mut matches = Vec::new();
        for (rank, (_, element)) in self.from.walk(ranks).zip(elements) {
            keyspace.visit(element.len().min(self.wanted.len()))?;
            if element == self.wanted {
                keyspace.reserve_items(1)?;
                matches.push(rank);
                if matches.len() == self.max_matches {
                    break;
                }
            }
        }
        Ok(matches)
    }
}

/// A negative count or rank asks for a search from the back.
const fn starting_end(signed_count: i64) -> End {
    if signed_count < 0 { End::Back } else { End::Front }
}

/// `LINSERT key BEFORE|AFTER pivot element`
///
/// Replies with the new length, with 0 if the list doesn't exist, or with -1 if it lacks the pivot.
pub(super) fn linsert(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let side = End::parse(words, EndNames { front: "BEFORE", back: "AFTER" })?;
    let list = keyspace.map(&key, List)?;
    let len = list.len();
    let pivot = words.next()?;
    let search =
        Search { wanted: &pivot, from: End::Front, max_compared: UNLIMITED, max_matches: 1 };
    let Some(pivot_rank) = search.run(keyspace, list)?.pop() else {
        return Ok(Reply::Integer(if len == 0 { 0 } else { -1 }));
    };
    let rank = match side {
        End::Front => pivot_rank,
        End::Back => pivot_rank + 1,
    };
    layout::insert(keyspace, &key, rank, &words.next()?)?;
    keyspace.notify(Class::List, "linsert", &key)?;
    Ok(Reply::count(len + 1))
}

/// `LREM key count element`
///
/// A count of 0 removes all matches.
pub(super) fn lrem(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let count = words.integer()?;
    let list = keyspace.map(&key, List)?;
    let wanted = words.next()?;
    let search = Search {
        wanted: &wanted,
        from: starting_end(count),
        max_compared: UNLIMITED,
        max_matches: zero_as_unlimited(count.unsigned_abs() as usize),
    };
    let mut ranks = search.run(keyspace, list)?;
    ranks.sort_unstable();
    // A run of neighbours is removed as one change. The last run goes first, so that the other
    // ranks stay valid.
    for run in ranks.chunk_by(|rank, next| rank + 1 == *next).rev() {
        keyspace.remove_ranks(&key, List, run[0]..run[0] + run.len())?;
    }
    if !ranks.is_empty() {
        keyspace.notify_removal(Class::List, "lrem", &key)?;
    }
    Ok(Reply::count(ranks.len()))
}

struct LposOptions {
    /// `RANK`: the number of the first match that is reported. 1 is the first from the front, -1
    /// from the back.
    first_match: i64,
    /// `COUNT`: how many matches are reported. With this option the reply is an array.
    count: Option<usize>,
    /// `MAXLEN`
    max_compared: usize,
}

impl LposOptions {
    fn parse(words: &mut Words<'_>) -> Result<LposOptions> {
        let mut options = LposOptions { first_match: 1, count: None, max_compared: UNLIMITED };
        while !words.is_empty() {
            if words.takes("RANK") {
                options.first_match = read_signed_count(words)?;
                if options.first_match == 0 {
                    return Err(Stop::error(
                        "RANK can't be zero: use 1 to start from the first match, 2 from the second \
                         ... or use negative to start from the end of the list",
                    ));
                }
            } else if words.takes("COUNT") {
                let count = read_at_least(words, 0, "COUNT can't be negative")?;
                options.count = Some(zero_as_unlimited(count));
            } else if words.takes("MAXLEN") {
                let length = read_at_least(words, 0, "MAXLEN can't be negative")?;
                options.max_compared = zero_as_unlimited(length);
            } else {
                return Err(Mistake::Syntax.into());
            }
        }
        Ok(options)
    }
}

/// `LPOS key element [RANK rank] [COUNT count] [MAXLEN length]`
pub(super) fn lpos(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let wanted = words.next()?;
    let options = LposOptions::parse(words)?;
    let skipped_matches = options.first_match.unsigned_abs() as usize - 1;
    let search = Search {
        wanted: &wanted,
        from: starting_end(options.first_match),
        max_compared: options.max_compared,
        max_matches: options.count.unwrap_or(1).saturating_add(skipped_matches),
    };
    let list = keyspace.map(&key, List)?;
    let mut indexes = Vec::new();
    for rank in search.run(keyspace, list)?.into_iter().skip(skipped_matches) {
        // Charge each index to the budget for replies, like an empty element.
        keyspace.copy(&[])?;
        indexes.push(Reply::count(rank));
    }
    match options.count {
        Some(_) => Ok(Reply::Array(indexes)),
        None => Ok(indexes.pop().unwrap_or(Reply::Null)),
    }
}
