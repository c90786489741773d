//! Unions, intersections and differences of sorted sets. Plain sets are also accepted as inputs.

use std::cmp::Ordering;
use std::collections::BTreeMap;

use raft_state::kv::{Map, MapKind, TypedValue};

use super::layout::{self, ScoredMember, SortedSetView};
use super::members_reply;
use crate::redis::commands::arguments::{
    consume_option_with_values, parse_double, read_integer_at_least,
};
use crate::redis::commands::hashed_names::{NO_PREFIX, field_to_name, name_to_field};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::{ArgError, Args, Reply};

/// The work budget cost of finding a member in a tree.
const LOOKUP_STEPS: usize = 8;

/// The score of each member of a plain set.
const PLAIN_SET_SCORE: f64 = 1.0;

/// A member borrowed from the store, with its score.
type MemberRef<'a> = (&'a [u8], f64);

/// `ZUNION numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]`
pub(super) fn zunion(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_result(keyspace, args, SetOpKind::Union, "zunion")
}

/// `ZINTER numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX] [WITHSCORES]`
pub(super) fn zinter(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_result(keyspace, args, SetOpKind::Intersection, "zinter")
}

/// `ZDIFF numkeys key [key ...] [WITHSCORES]`
pub(super) fn zdiff(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_result(keyspace, args, SetOpKind::Difference, "zdiff")
}

/// `ZUNIONSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]`
pub(super) fn zunionstore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    store_result(keyspace, args, SetOpKind::Union, "zunionstore")
}

/// `ZINTERSTORE destination numkeys key [key ...] [WEIGHTS weight ...] [AGGREGATE SUM|MIN|MAX]`
pub(super) fn zinterstore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    store_result(keyspace, args, SetOpKind::Intersection, "zinterstore")
}

/// `ZDIFFSTORE destination numkeys key [key ...]`
pub(super) fn zdiffstore(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    store_result(keyspace, args, SetOpKind::Difference, "zdiffstore")
}

/// `ZINTERCARD numkeys key [key ...] [LIMIT limit]`
pub(super) fn zintercard(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let query = SetOpQuery::parse(
        keyspace,
        args,
        SetOpKind::Intersection,
        OutputMode::Count,
        "zintercard",
    )?;
    Ok(Reply::count(query.evaluate(keyspace)?.len()))
}

fn reply_with_result(
    keyspace: &Keyspace<'_>,
    args: &mut Args<'_>,
    operation: SetOpKind,
    command: &str,
) -> Result {
    let query = SetOpQuery::parse(keyspace, args, operation, OutputMode::Reply, command)?;
    let members = sorted_copy(keyspace, query.evaluate(keyspace)?)?;
    Ok(members_reply(members, query.with_scores))
}

fn store_result(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    operation: SetOpKind,
    command: &str,
) -> Result {
    let destination = args.next_key()?;
    let query = SetOpQuery::parse(keyspace, args, operation, OutputMode::Store, command)?;
    let members = sorted_copy(keyspace, query.evaluate(keyspace)?)?;
    layout::replace(keyspace, &destination, &members, command)?;
    Ok(Reply::count(members.len()))
}

/// Copies members out of the store, sorted by score and then by member.
fn sorted_copy(
    keyspace: &Keyspace<'_>,
    mut members: Vec<MemberRef<'_>>,
) -> Result<Vec<ScoredMember>> {
    members.sort_unstable_by(cmp_by_score_then_member);
    members.into_iter().map(|(member, score)| Ok((keyspace.copy_bytes(member)?, score))).collect()
}

fn cmp_by_score_then_member(
    (left_member, left_score): &MemberRef<'_>,
    (right_member, right_score): &MemberRef<'_>,
) -> Ordering {
    // Adding 0 turns -0 into 0; `total_cmp` would otherwise distinguish them.
    let by_score = (left_score + 0.0).total_cmp(&(right_score + 0.0));
    by_score.then_with(|| left_member.cmp(right_member))
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum SetOpKind {
    Union,
    Intersection,
    Difference,
}

/// What a command does with the result, which determines the options that it accepts.
#[derive(Clone, Copy, PartialEq, Eq)]
enum OutputMode {
    Reply,
    Store,
    Count,
}

/// How the scores of a member in several inputs are combined.
#[derive(Clone, Copy)]
enum ScoreAggregate {
    Sum,
    Min,
    Max,
}

impl ScoreAggregate {
    fn parse(arg: &[u8]) -> Result<ScoreAggregate> {
        match &arg.to_ascii_uppercase()[..] {
            b"SUM" => Ok(ScoreAggregate::Sum),
            b"MIN" => Ok(ScoreAggregate::Min),
            b"MAX" => Ok(ScoreAggregate::Max),
            _ => Err(ArgError::Syntax.into()),
        }
    }

    fn combine(self, accumulated: f64, next_score: f64) -> f64 {
        match self {
            ScoreAggregate::Sum => nan_as_zero(accumulated + next_score),
            ScoreAggregate::Min if next_score < accumulated => next_score,
            ScoreAggregate::Max if next_score > accumulated => next_score,
            ScoreAggregate::Min | ScoreAggregate::Max => accumulated,
        }
    }
}

/// Redis treats `inf * 0` and `inf + -inf` as 0.
fn nan_as_zero(score: f64) -> f64 {
    if score.is_nan() { 0.0 } else { score }
}

/// An input sorted set or plain set, with the weight by which its scores are multiplied.
struct WeightedSet<'a> {
    map: Map<'a>,
    weight: f64,
}

impl<'a> WeightedSet<'a> {
    fn lookup(keyspace: &'a Keyspace<'_>, key: &[u8]) -> Result<WeightedSet<'a>> {
        let map = match keyspace.get(key)? {
            Some(TypedValue::Map(map)) if map.kind() == MapKind::Set => map,
            _ => keyspace.get_map(key, MapKind::SortedSet)?,
        };
        Ok(WeightedSet { map, weight: 1.0 })
    }

    /// Returns `None` for a plain set.
    fn as_sorted_set(&self) -> Option<SortedSetView<'a>> {
        (self.map.kind() == MapKind::SortedSet).then_some(SortedSetView(self.map))
    }

    fn len(&self) -> usize {
        self.map.element_count()
    }

    /// Iterates over the members with their weighted scores.
    fn members(&self) -> impl Iterator<Item = MemberRef<'a>> {
        let members: Box<dyn Iterator<Item = MemberRef<'a>> + 'a> = match self.as_sorted_set() {
            Some(set) => Box::new(set.range(0..set.len())),
            None => Box::new(
                self.map
                    .iter()
                    .map(|(field, _)| (field_to_name(NO_PREFIX, field), PLAIN_SET_SCORE)),
            ),
        };
        members.map(|(member, score)| (member, nan_as_zero(score * self.weight)))
    }

    /// Returns the weighted score of `member`, or `None` if the set doesn't contain it.
    fn score(&self, keyspace: &Keyspace<'_>, member: &[u8]) -> Result<Option<f64>> {
        charge_lookup(keyspace, member)?;
        let score = match self.as_sorted_set() {
            Some(set) => set.score(member),
            None => self.map.get(&name_to_field(NO_PREFIX, member)).map(|_| PLAIN_SET_SCORE),
        };
        Ok(score.map(|score| score * self.weight))
    }
}

/// Charges one member lookup to the work budget, which bounds the execution time of a batch of
/// commands.
fn charge_lookup(keyspace: &Keyspace<'_>, member: &[u8]) -> Result<()> {
    keyspace.charge_steps(LOOKUP_STEPS)?;
    keyspace.charge_visit(member.len())
}

struct SetOpQuery<'a> {
    operation: SetOpKind,
    /// Never empty.
    inputs: Vec<WeightedSet<'a>>,
    aggregate: ScoreAggregate,
    with_scores: bool,
    /// An intersection stops once it has this many members. 0 means no limit.
    limit: usize,
}

impl<'a> SetOpQuery<'a> {
    /// Parses `numkeys key [key ...]` and the options, and looks up the keys.
    fn parse(
        keyspace: &'a Keyspace<'_>,
        args: &mut Args<'_>,
        operation: SetOpKind,
        output: OutputMode,
        command: &str,
    ) -> Result<SetOpQuery<'a>> {
        let key_count = args.next_integer()?;
        if key_count < 1 {
            let message = format_args!("at least 1 input key is needed for '{command}' command");
            return Err(CommandError::generic(message));
        }
        if key_count > args.len() as i64 {
            return Err(ArgError::Syntax.into());
        }
        let mut inputs = Vec::new();
        for _ in 0..key_count {
            inputs.push(WeightedSet::lookup(keyspace, &args.next_key()?)?);
        }
        let mut query = SetOpQuery {
            operation,
            inputs,
            aggregate: ScoreAggregate::Sum,
            with_scores: false,
            limit: 0,
        };
        query.parse_options(args, output)?;
        // The smallest input bounds the work of an intersection. Redis also adds scores in this
        // order, which decides how a sum is rounded.
        if operation != SetOpKind::Difference {
            query.inputs.sort_by_key(WeightedSet::len);
        }
        Ok(query)
    }

    fn parse_options(&mut self, args: &mut Args<'_>, output: OutputMode) -> Result<()> {
        let combines_scores =
            self.operation != SetOpKind::Difference && output != OutputMode::Count;
        while !args.is_empty() {
            if combines_scores && consume_option_with_values(args, "WEIGHTS", self.inputs.len()) {
                for input in &mut self.inputs {
                    let weight = parse_double(&args.next()?);
                    input.weight = weight.ok_or(ArgError::Other("weight value is not a float"))?;
                }
            } else if combines_scores && args.consume_option("AGGREGATE") {
                self.aggregate = ScoreAggregate::parse(&args.next()?)?;
            } else if output == OutputMode::Reply && args.consume_option("WITHSCORES") {
                self.with_scores = true;
            } else if output == OutputMode::Count && args.consume_option("LIMIT") {
                self.limit = read_integer_at_least(args, 0, "LIMIT can't be negative")?;
            } else {
                return Err(ArgError::Syntax.into());
            }
        }
        Ok(())
    }

    /// Returns the members of the result, in no particular order.
    fn evaluate(&self, keyspace: &Keyspace<'_>) -> Result<Vec<MemberRef<'a>>> {
        match self.operation {
            SetOpKind::Union => self.compute_union(keyspace),
            SetOpKind::Intersection | SetOpKind::Difference => self.filter_first_input(keyspace),
        }
    }

    fn compute_union(&self, keyspace: &Keyspace<'_>) -> Result<Vec<MemberRef<'a>>> {
        let mut scores = BTreeMap::new();
        for (member, score) in self.inputs.iter().flat_map(WeightedSet::members) {
            charge_lookup(keyspace, member)?;
            let len_before = scores.len();
            scores
                .entry(member)
                .and_modify(|accumulated| {
                    *accumulated = self.aggregate.combine(*accumulated, score)
                })
                .or_insert(score);
            keyspace.reserve_items(scores.len() - len_before)?;
        }
        Ok(scores.into_iter().collect())
    }

    /// Returns the members of the first input that are in all other inputs (for an intersection) or
    /// in none of them (for a difference).
    fn filter_first_input(&self, keyspace: &Keyspace<'_>) -> Result<Vec<MemberRef<'a>>> {
        let mut result = Vec::new();
        'members: for (member, mut score) in self.inputs[0].members() {
            charge_lookup(keyspace, member)?;
            for other_input in &self.inputs[1..] {
                match (self.operation, other_input.score(keyspace, member)?) {
                    (SetOpKind::Intersection, Some(next_score)) => {
                        score = self.aggregate.combine(score, next_score)
                    }
                    (SetOpKind::Difference, None) => {}
                    _ => continue 'members,
                }
            }
            keyspace.reserve_items(1)?;
            result.push((member, score));
            if result.len() == self.limit {
                break;
            }
        }
        Ok(result)
    }
}
