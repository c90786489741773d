//! Unions, intersections and differences of sorted sets. A plain set counts as one whose scores are 1.

use std::collections::BTreeMap;

use super::layout::{self, Members, Scored};
use super::listed;
use crate::kv::{Map, MapKind, Typed};
use crate::redis::commands::pops::at_least;
use crate::redis::commands::shared::{double, hashed, unhashed};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words};

/// The steps for finding a member in a tree.
const LOOKUP_STEPS: usize = 8;

#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Operation {
    Union,
    Intersection,
    Difference,
}

/// What becomes of the result.
#[derive(Clone, Copy, PartialEq, Eq)]
pub(super) enum Output {
    Members,
    Stored,
    Count,
}

struct Source<'a> {
    map: Map<'a>,
    weight: f64,
}

impl<'a> Source<'a> {
    fn of(keys: &'a Keyspace<'_>, key: &[u8]) -> Result<Source<'a>> {
        let map = match keys.get(key)? {
            Some(Typed::Map(map)) if map.kind() == MapKind::Set => map,
            _ => keys.map(key, MapKind::SortedSet)?,
        };
        Ok(Source { map, weight: 1.0 })
    }

    fn sorted(&self) -> Option<Members<'a>> {
        (self.map.kind() == MapKind::SortedSet).then_some(Members(self.map))
    }

    fn len(&self) -> usize {
        self.sorted().map_or(self.map.len(), Members::len)
    }

    /// The members with their weighted scores.
    fn members(&self) -> impl Iterator<Item = (&'a [u8], f64)> {
        let members: Box<dyn Iterator<Item = (&'a [u8], f64)> + 'a> = match self.sorted() {
            Some(members) => Box::new(members.range(0..members.len())),
            None => Box::new(self.map.iter().map(|(field, _)| (unhashed(b"", field), 1.0))),
        };
        members.map(|(member, score)| (member, or_zero(score * self.weight)))
    }

    /// The weighted score of a member.
    fn score(&self, keys: &Keyspace<'_>, member: &[u8]) -> Result<Option<f64>> {
        count_lookup(keys, member)?;
        let score = match self.sorted() {
            Some(members) => members.score(member),
            None => self.map.get(&hashed(b"", member)).map(|_| 1.0),
        };
        Ok(score.map(|score| score * self.weight))
    }
}

fn count_lookup(keys: &Keyspace<'_>, member: &[u8]) -> Result<()> {
    keys.spend(LOOKUP_STEPS)?;
    keys.visit(member.len())
}

/// Infinity times 0, and the sum of both infinities, count as 0.
fn or_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

struct Query<'a> {
    operation: Operation,
    sources: Vec<Source<'a>>,
    /// Combines the score so far with the next one.
    aggregate: fn(f64, f64) -> f64,
    with_scores: bool,
    /// An intersection ends with so many members, unless this is 0.
    limit: usize,
}

impl<'a> Query<'a> {
    fn read(
        keys: &'a Keyspace<'_>,
        words: &mut Words<'_>,
        (name, operation, output): (&str, Operation, Output),
    ) -> Result<Query<'a>> {
        let count = words.integer()?;
        if count < 1 {
            let text = format_args!("at least 1 input key is needed for '{name}' command");
            return Err(Stop::error(text));
        }
        if count > words.len() as i64 {
            return Err(Mistake::Syntax.into());
        }
        let sources = (0..count).map(|_| Source::of(keys, &words.key()?)).collect::<Result<_>>()?;
        let sum: fn(f64, f64) -> f64 = |all, next| or_zero(all + next);
        let mut query = Query { operation, sources, aggregate: sum, with_scores: false, limit: 0 };
        let combines = operation != Operation::Difference && output != Output::Count;
        while !words.is_empty() {
            if combines && words.len() > query.sources.len() && words.takes("WEIGHTS") {
                for source in &mut query.sources {
                    let weight = double(&words.next()?);
                    source.weight = weight.ok_or(Mistake::Other("weight value is not a float"))?;
                }
            } else if combines && words.takes("AGGREGATE") {
                query.aggregate = match &words.next()?.to_ascii_uppercase()[..] {
                    b"SUM" => sum,
                    b"MIN" => |all, next| if next < all { next } else { all },
                    b"MAX" => |all, next| if next > all { next } else { all },
                    _ => return Err(Mistake::Syntax.into()),
                };
            } else if output == Output::Members && words.takes("WITHSCORES") {
                query.with_scores = true;
            } else if output == Output::Count && words.takes("LIMIT") {
                query.limit = at_least(words, 0, "LIMIT can't be negative")?;
            } else {
                return Err(Mistake::Syntax.into());
            }
        }
        // The smallest one bounds an intersection's work. Sums are rounded as in Redis in this order.
        if operation != Operation::Difference {
            query.sources.sort_by_key(Source::len);
        }
        Ok(query)
    }

    /// The result, in no order.
    fn run(&self, keys: &Keyspace<'_>) -> Result<Vec<(&'a [u8], f64)>> {
        if self.operation == Operation::Union {
            let mut all = BTreeMap::new();
            for (member, score) in self.sources.iter().flat_map(Source::members) {
                count_lookup(keys, member)?;
                let entry = all.entry(member);
                entry.and_modify(|all| *all = (self.aggregate)(*all, score)).or_insert(score);
            }
            return Ok(all.into_iter().collect());
        }
        let mut kept = Vec::new();
        'members: for (member, mut score) in self.sources[0].members() {
            count_lookup(keys, member)?;
            for other in &self.sources[1..] {
                match (self.operation, other.score(keys, member)?) {
                    (Operation::Intersection, Some(next)) => score = (self.aggregate)(score, next),
                    (Operation::Difference, None) => {}
                    _ => continue 'members,
                }
            }
            kept.push((member, score));
            if kept.len() == self.limit {
                break;
            }
        }
        Ok(kept)
    }
}

/// Runs the command that has this name, operation and output.
pub(super) fn combine(
    keys: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    command @ (_, _, output): (&str, Operation, Output),
) -> Result {
    let destination = (output == Output::Stored).then(|| words.key()).transpose()?;
    let query = Query::read(keys, words, command)?;
    let mut found = query.run(keys)?;
    if output == Output::Count {
        return Ok(Reply::count(found.len()));
    }
    // Adding 0 turns -0 into 0.
    found.sort_unstable_by(|a, b| (a.1 + 0.0).total_cmp(&(b.1 + 0.0)).then_with(|| a.0.cmp(b.0)));
    let copies = found.into_iter().map(|(member, score)| Ok((keys.copy(member)?, score)));
    let members: Vec<Scored> = copies.collect::<Result<_>>()?;
    let Some(destination) = destination else { return Ok(listed(members, query.with_scores)) };
    layout::replace(keys, &destination, &members)?;
    Ok(Reply::count(members.len()))
}
