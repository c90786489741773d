//! Unions, intersections and differences of sorted sets. A plain set may be an input, too.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use raft_state::kv::{Map, MapKind, Typed};

use super::layout::{self, Members, ScoredMember};
use super::members_reply;
use crate::redis::commands::arguments::{double, read_at_least, takes_with_values};
use crate::redis::commands::hashed_names::{NO_PREFIX, hashed, unhashed};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words};

/// The work of finding a member in a tree.
const LOOKUP_STEPS: usize = 8;

/// The score of each member of a plain set.
const PLAIN_SCORE: f64 = 1.0;

/// A member that is still in the store, with its score.
type MemberRef<'a> = (&'a [u8], f64);

/// `ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]`
pub(super) fn zunion(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_result(keyspace, words, Operation::Union, "zunion")
}

/// `ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]`
pub(super) fn zinter(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_result(keyspace, words, Operation::Intersection, "zinter")
}

/// `ZDIFF numkeys key [key ...] [WITHSCORES]`
pub(super) fn zdiff(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    reply_with_result(keyspace, words, Operation::Difference, "zdiff")
}

/// `ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]`
pub(super) fn zunionstore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    store_result(keyspace, words, Operation::Union, "zunionstore")
}

/// `ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]`
pub(super) fn zinterstore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    store_result(keyspace, words, Operation::Intersection, "zinterstore")
}

/// `ZDIFFSTORE destination numkeys key [key ...]`
pub(super) fn zdiffstore(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    store_result(keyspace, words, Operation::Difference, "zdiffstore")
}

/// `ZINTERCARD numkeys key [key ...] [LIMIT limit]`
pub(super) fn zintercard(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let query =
        Query::parse(keyspace, words, Operation::Intersection, Output::Count, "zintercard")?;
    Ok(Reply::count(query.run(keyspace)?.len()))
}

fn reply_with_result(
    keyspace: &Keyspace<'_>,
    words: &mut Words<'_>,
    operation: Operation,
    command: &str,
) -> Result {
    let query = Query::parse(keyspace, words, operation, Output::Reply, command)?;
    let members = sorted_copy(keyspace, query.run(keyspace)?)?;
    Ok(members_reply(members, query.with_scores))
}

fn store_result(
    keyspace: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    operation: Operation,
    command: &str,
) -> Result {
    let destination = words.key()?;
    let query = Query::parse(keyspace, words, operation, Output::Store, command)?;
    let members = sorted_copy(keyspace, query.run(keyspace)?)?;
    layout::replace(keyspace, &destination, &members, command)?;
    Ok(Reply::count(members.len()))
}

/// Copies members out of the store, in the order of a sorted set.
fn sorted_copy(
    keyspace: &Keyspace<'_>,
    mut members: Vec<MemberRef<'_>>,
) -> Result<Vec<ScoredMember>> {
    members.sort_unstable_by(by_score_then_member);
    members.into_iter().map(|(member, score)| Ok((keyspace.copy(member)?, score))).collect()
}

fn by_score_then_member(
    (left_member, left_score): &MemberRef<'_>,
    (right_member, right_score): &MemberRef<'_>,
) -> Ordering {
    // Adding 0 turns -0 into 0, which `total_cmp` would tell apart.
    let by_score = (left_score + 0.0).total_cmp(&(right_score + 0.0));
    by_score.then_with(|| left_member.cmp(right_member))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Operation {
    Union,
    Intersection,
    Difference,
}

/// What a command does with the result. That decides which options it has.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Output {
    Reply,
    Store,
    Count,
}

/// How the scores of a member in several inputs are combined.
#[derive(Clone, Copy)]
enum Aggregate {
    Sum,
    Min,
    Max,
}

impl Aggregate {
    fn parse(word: &[u8]) -> Result<Aggregate> {
        match &word.to_ascii_uppercase()[..] {
            b"SUM" => Ok(Aggregate::Sum),
            b"MIN" => Ok(Aggregate::Min),
            b"MAX" => Ok(Aggregate::Max),
            _ => Err(Mistake::Syntax.into()),
        }
    }

    fn combine(self, so_far: f64, next: f64) -> f64 {
        match self {
            Aggregate::Sum => nan_as_zero(so_far + next),
            Aggregate::Min if next < so_far => next,
            Aggregate::Max if next > so_far => next,
            Aggregate::Min | Aggregate::Max => so_far,
        }
    }
}

/// In Redis, infinity times 0 and the sum of both infinities count as 0.
fn nan_as_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// A sorted set or plain set, and the factor for its scores.
struct Input<'a> {
    map: Map<'a>,
    weight: f64,
}

impl<'a> Input<'a> {
    fn look_up(keyspace: &'a Keyspace<'_>, key: &[u8]) -> Result<Input<'a>> {
        let map = match keyspace.get(key)? {
            Some(Typed::Map(map)) if map.kind() == MapKind::Set => map,
            _ => keyspace.map(key, MapKind::SortedSet)?,
        };
        Ok(Input { map, weight: 1.0 })
    }

    /// `None` for a plain set.
    fn as_sorted_set(&self) -> Option<Members<'a>> {
        (self.map.kind() == MapKind::SortedSet).then_some(Members(self.map))
    }

    fn len(&self) -> usize {
        self.map.elements()
    }

    /// The members with their weighted scores.
    fn members(&self) -> impl Iterator<Item = MemberRef<'a>> {
        let members: Box<dyn Iterator<Item = MemberRef<'a>> + 'a> = match self.as_sorted_set() {
            Some(members) => Box::new(members.range(0..members.len())),
            None => Box::new(
                self.map.iter().map(|(field, _)| (unhashed(NO_PREFIX, field), PLAIN_SCORE)),
            ),
        };
        members.map(|(member, score)| (member, nan_as_zero(score * self.weight)))
    }

    /// The weighted score of a member.
    fn score(&self, keyspace: &Keyspace<'_>, member: &[u8]) -> Result<Option<f64>> {
        charge_lookup(keyspace, member)?;
        let score = match self.as_sorted_set() {
            Some(members) => members.score(member),
            None => self.map.get(&hashed(NO_PREFIX, member)).map(|_| PLAIN_SCORE),
        };
        Ok(score.map(|score| score * self.weight))
    }
}

fn charge_lookup(keyspace: &Keyspace<'_>, member: &[u8]) -> Result<()> {
    keyspace.spend(LOOKUP_STEPS)?;
    keyspace.visit(member.len())
}

struct Query<'a> {
    operation: Operation,
    /// There is at least one.
    inputs: Vec<Input<'a>>,
    aggregate: Aggregate,
    with_scores: bool,
    /// An intersection ends when it has this many members, unless this is 0.
    limit: usize,
}

impl<'a> Query<'a> {
    /// Parses `numkeys key [key ...]` and the options, and looks the keys up.
    fn parse(
        keyspace: &'a Keyspace<'_>,
        words: &mut Words<'_>,
        operation: Operation,
        output: Output,
        command: &str,
    ) -> Result<Query<'a>> {
        let key_count = words.integer()?;
        if key_count < 1 {
            let text = format_args!("at least 1 input key is needed for '{command}' command");
            return Err(Stop::error(text));
        }
        if key_count > words.len() as i64 {
            return Err(Mistake::Syntax.into());
        }
        let mut inputs = Vec::new();
        for _ in 0..key_count {
            inputs.push(Input::look_up(keyspace, &words.key()?)?);
        }
        let mut query =
            Query { operation, inputs, aggregate: Aggregate::Sum, with_scores: false, limit: 0 };
        query.parse_options(words, output)?;
        // The smallest input bounds the work of an intersection. Redis also adds scores in this
        // order, which decides how a sum is rounded.
        if operation != Operation::Difference {
            query.inputs.sort_by_key(Input::len);
        }
        Ok(query)
    }

    fn parse_options(&mut self, words: &mut Words<'_>, output: Output) -> Result<()> {
        let combines_scores = self.operation != Operation::Difference && output != Output::Count;
        while !words.is_empty() {
            if combines_scores && takes_with_values(words, "WEIGHTS", self.inputs.len()) {
                for input in &mut self.inputs {
                    let weight = double(&words.next()?);
                    input.weight = weight.ok_or(Mistake::Other("weight value is not a float"))?;
                }
            } else if combines_scores && words.takes("AGGREGATE") {
                self.aggregate = Aggregate::parse(&words.next()?)?;
            } else if output == Output::Reply && words.takes("WITHSCORES") {
                self.with_scores = true;
            } else if output == Output::Count && words.takes("LIMIT") {
                self.limit = read_at_least(words, 0, "LIMIT can't be negative")?;
            } else {
                return Err(Mistake::Syntax.into());
            }
        }
        Ok(())
    }

    /// The members of the result, in no particular order.
    fn run(&self, keyspace: &Keyspace<'_>) -> Result<Vec<MemberRef<'a>>> {
        match self.operation {
            Operation::Union => self.unite(keyspace),
            Operation::Intersection | Operation::Difference => self.filter_first_input(keyspace),
        }
    }

    fn unite(&self, keyspace: &Keyspace<'_>) -> Result<Vec<MemberRef<'a>>> {
        let mut scores = BTreeMap::new();
        for (member, score) in self.inputs.iter().flat_map(Input::members) {
            charge_lookup(keyspace, member)?;
            let earlier_members = scores.len();
            scores
                .entry(member)
                .and_modify(|so_far| *so_far = self.aggregate.combine(*so_far, score))
                .or_insert(score);
            keyspace.reserve_items(scores.len() - earlier_members)?;
        }
        Ok(scores.into_iter().collect())
    }

    /// Keeps the members of the first input that all others have, or for a difference, that no
    /// other has.
    fn filter_first_input(&self, keyspace: &Keyspace<'_>) -> Result<Vec<MemberRef<'a>>> {
        let mut kept = Vec::new();
        'members: for (member, mut score) in self.inputs[0].members() {
            charge_lookup(keyspace, member)?;
            for other in &self.inputs[1..] {
                match (self.operation, other.score(keyspace, member)?) {
                    (Operation::Intersection, Some(next)) => {
                        score = self.aggregate.combine(score, next)
                    }
                    (Operation::Difference, None) => {}
                    _ => continue 'members,
                }
            }
            keyspace.reserve_items(1)?;
            kept.push((member, score));
            if kept.len() == self.limit {
                break;
            }
        }
        Ok(kept)
    }
}
