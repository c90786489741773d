//! The commands that search a list for an element.

use raft_state::kv::Map;
use raft_state::kv::MapKind::List;

use super::layout;
use crate::redis::commands::arguments::{
    read_integer_at_least, read_signed_count, zero_as_unlimited,
};
use crate::redis::commands::pop::{CollectionEnd, EndNames};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;
use crate::redis::{ArgError, Args, Reply};

const UNLIMITED: usize = usize::MAX;

/// A linear search from one end of a list.
struct ListSearch<'a> {
    target: &'a [u8],
    from: CollectionEnd,
    /// The search stops after comparing this many elements.
    max_comparisons: usize,
    /// The search stops after finding this many matches.
    max_matches: usize,
}

impl ListSearch<'_> {
    /// Returns the ranks of the matches, in the order in which they were found.
    fn find_matches(&self, keyspace: &Keyspace<'_>, list: Map<'_>) -> Result<Vec<usize>> {
        let ranks = self.from.ranks(self.max_comparisons, list.len());
        let elements = self.from.iterate(list.range(ranks.clone()));
        let mut matches = Vec::new();
        for (rank, (_, element)) in self.from.iterate(ranks).zip(elements) {
            keyspace.charge_visit(element.len().min(self.target.len()))?;
            if element == self.target {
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

/// Returns the end at which a search starts. A negative `LREM` count or `LPOS` rank selects the
/// back.
const fn starting_end(signed_count: i64) -> CollectionEnd {
    if signed_count < 0 { CollectionEnd::Back } else { CollectionEnd::Front }
}

/// `LINSERT key BEFORE|AFTER pivot element`
///
/// Replies with the new length, with 0 if the list doesn't exist, or with -1 if the pivot is not
/// found.
pub(super) fn linsert(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let side = CollectionEnd::parse(args, EndNames { front: "BEFORE", back: "AFTER" })?;
    let list = keyspace.get_map(&key, List)?;
    let len = list.len();
    let pivot = args.next()?;
    let search = ListSearch {
        target: &pivot,
        from: CollectionEnd::Front,
        max_comparisons: UNLIMITED,
        max_matches: 1,
    };
    let Some(pivot_rank) = search.find_matches(keyspace, list)?.pop() else {
        return Ok(Reply::Integer(if len == 0 { 0 } else { -1 }));
    };
    let rank = match side {
        CollectionEnd::Front => pivot_rank,
        CollectionEnd::Back => pivot_rank + 1,
    };
    layout::insert(keyspace, &key, rank, &args.next()?)?;
    keyspace.notify(EventClass::List, "linsert", &key)?;
    Ok(Reply::count(len + 1))
}

/// `LREM key count element`
///
/// A count of 0 removes all matches.
pub(super) fn lrem(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let count = args.next_integer()?;
    let list = keyspace.get_map(&key, List)?;
    let target = args.next()?;
    let search = ListSearch {
        target: &target,
        from: starting_end(count),
        max_comparisons: UNLIMITED,
        max_matches: zero_as_unlimited(count.unsigned_abs() as usize),
    };
    let mut ranks = search.find_matches(keyspace, list)?;
    ranks.sort_unstable();
    // Each run of adjacent matches is removed as one range. Runs are removed from back to front, so
    // that the remaining ranks stay valid.
    for run in ranks.chunk_by(|rank, next| rank + 1 == *next).rev() {
        keyspace.remove_ranks(&key, List, run[0]..run[0] + run.len())?;
    }
    if !ranks.is_empty() {
        keyspace.notify_removal(EventClass::List, "lrem", &key)?;
    }
    Ok(Reply::count(ranks.len()))
}

struct LposOptions {
    /// `RANK`: the first match to report. 1 is the first match from the front, and -1 the first
    /// from the back.
    first_match: i64,
    /// `COUNT`: the number of matches to report. With this option, the reply is an array.
    count: Option<usize>,
    /// `MAXLEN`
    max_comparisons: usize,
}

impl LposOptions {
    fn parse(args: &mut Args<'_>) -> Result<LposOptions> {
        let mut options = LposOptions { first_match: 1, count: None, max_comparisons: UNLIMITED };
        while !args.is_empty() {
            if args.consume_option("RANK") {
                options.first_match = read_signed_count(args)?;
                if options.first_match == 0 {
                    return Err(CommandError::generic(
                        "RANK can't be zero: use 1 to start from the first match, 2 from the \
                         second ... or use negative to start from the end of the list",
                    ));
                }
            } else if args.consume_option("COUNT") {
                let count = read_integer_at_least(args, 0, "COUNT can't be negative")?;
                options.count = Some(zero_as_unlimited(count));
            } else if args.consume_option("MAXLEN") {
                let max_len = read_integer_at_least(args, 0, "MAXLEN can't be negative")?;
                options.max_comparisons = zero_as_unlimited(max_len);
            } else {
                return Err(ArgError::Syntax.into());
            }
        }
        Ok(options)
    }
}

/// `LPOS key element [RANK rank] [COUNT count] [MAXLEN length]`
pub(super) fn lpos(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let target = args.next()?;
    let options = LposOptions::parse(args)?;
    let skipped_matches = options.first_match.unsigned_abs() as usize - 1;
    let search = ListSearch {
        target: &target,
        from: starting_end(options.first_match),
        max_comparisons: options.max_comparisons,
        max_matches: options.count.unwrap_or(1).saturating_add(skipped_matches),
    };
    let list = keyspace.get_map(&key, List)?;
    let mut indexes = Vec::new();
    for rank in search.find_matches(keyspace, list)?.into_iter().skip(skipped_matches) {
        // Charge each index to the reply budget as if it were an empty element.
        keyspace.copy_bytes(&[])?;
        indexes.push(Reply::count(rank));
    }
    match options.count {
        Some(_) => Ok(Reply::Array(indexes)),
        None => Ok(indexes.pop().unwrap_or(Reply::Null)),
    }
}
