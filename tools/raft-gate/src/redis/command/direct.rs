//! Commands that the cluster can decide by itself, each as one or several steps of a transaction.

use bytes::Bytes;
use raft_node::kv::{
    Action, Answer, Comparand, Condition as When, Lifetime, Operation, Refusal, Sign,
    TransactionBuilder,
};
use raft_node::model::Malformed;

use super::execute::OVERFLOW;
use super::expiry::Left;
use super::words::Mistake;
use super::{Command, Condition, Only, Set, SetAnswer};
use crate::redis::resp::Reply;

/// How the answers to a command's steps become its reply.
pub(crate) type Told = fn(&[Answer<'_>]) -> Reply;

/// A command as steps of a transaction.
#[derive(Debug)]
pub(crate) struct Direct {
    pub(crate) steps: usize,
    pub(crate) told: Told,
}

/// Adds the steps of a command to a transaction: all of them, whatever the other steps do. `None` if
/// the command needs to see keys first. `wall` is the wall clock, in milliseconds since 1970.
pub(crate) fn direct(
    command: &Command,
    wall: i64,
    out: &mut TransactionBuilder,
) -> Result<Option<Direct>, Malformed> {
    let told: Told = match command {
        Command::Set(set) if set.answer != SetAnswer::Old => return put(set, wall, out),
        Command::MultiSet { pairs } => {
            for (key, value) in pairs {
                out.then_do(&Action::Change(Operation::Put { key, value }));
            }
            return Ok(Some(Direct { steps: pairs.len(), told: |_| Reply::OK }));
        }
        Command::MultiSetAbsent { pairs } => {
            let mut nested = TransactionBuilder::default();
            for (key, value) in pairs {
                nested.require(&When::absent(key));
                nested.then_do(&Action::Change(Operation::Put { key, value }));
            }
            out.then_do(&Action::Nested(nested.transaction()?));
            |answers| Reply::Integer(i64::from(has_matched(answers)))
        }
        Command::Increment { key, by } => {
            out.then_do(&Action::Attempt(Operation::Increment { key, by: *by }));
            incremented
        }
        Command::Delete { keys } => {
            for key in keys {
                out.then_do(&Action::Change(Operation::Delete { key }));
            }
            return Ok(Some(Direct { steps: keys.len(), told: existed }));
        }
        Command::DeleteIf { key, condition } => {
            let delete = Action::Change(Operation::Delete { key });
            add_if(key, condition, &delete, out)?;
            |answers| match answers {
                [Answer::Transacted { answers, .. }] => existed(answers),
                answers => existed(answers),
            }
        }
        Command::Expire { key, expiry, only } if *only == Only::default() => {
            let action = match expiry.left(wall) {
                Left::Time(time) => {
                    Operation::SetLifetime { key, lifetime: Lifetime::TimeToLive(time) }
                }
                Left::Nothing => Operation::Delete { key },
                Left::Unlimited | Left::Kept => return Ok(None),
            };
            out.then_do(&Action::Change(action));
            existed
        }
        _ => return Ok(None),
    };
    Ok(Some(Direct { steps: 1, told }))
}

fn put(set: &Set, wall: i64, out: &mut TransactionBuilder) -> Result<Option<Direct>, Malformed> {
    let Set { key, value, condition, expiry, answer } = set;
    let action = match expiry.left(wall) {
        Left::Unlimited => Action::Change(Operation::Put { key, value }),
        Left::Kept => Action::Replace { key, value },
        Left::Time(time) => {
            Action::Change(Operation::PutFor { key, value, lifetime: Lifetime::TimeToLive(time) })
        }
        Left::Nothing => Action::Change(Operation::Delete { key }),
    };
    add_if(key, condition, &action, out)?;
    let told: Told = match answer {
        SetAnswer::Number => |answers| Reply::Integer(i64::from(is_done(answers))),
        _ => |answers| if is_done(answers) { Reply::OK } else { Reply::Null },
    };
    Ok(Some(Direct { steps: 1, told }))
}

/// Adds a step that is carried out if the condition holds.
fn add_if(
    key: &Bytes,
    condition: &Condition,
    action: &Action<'_>,
    out: &mut TransactionBuilder,
) -> Result<(), Malformed> {
    let mut nested = TransactionBuilder::default();
    match condition {
        Condition::None => {
            out.then_do(action);
            return Ok(());
        }
        Condition::Absent => nested.require(&When::absent(key)).then_do(action),
        Condition::Present => nested.require(&When::present(key)).then_do(action),
        Condition::Equal(value) => nested.require(&equal(key, value)).then_do(action),
        // An absent key has no value that could be compared, and counts as different.
        Condition::NotEqual(value) => nested.require(&equal(key, value)).otherwise_do(action),
    };
    out.then_do(&Action::Nested(nested.transaction()?));
    Ok(())
}

fn equal<'a>(key: &'a Bytes, value: &'a Bytes) -> When<'a> {
    When { key, sign: Sign::Equal, operand: Comparand::Value(value) }
}

/// Whether the step of a command was carried out.
fn is_done(answers: &[Answer<'_>]) -> bool {
    match answers {
        [Answer::Transacted { answers, .. }] => !answers.is_empty(),
        _ => true,
    }
}

fn has_matched(answers: &[Answer<'_>]) -> bool {
    matches!(answers, [Answer::Transacted { matched: true, .. }])
}

/// How many keys existed.
fn existed(answers: &[Answer<'_>]) -> Reply {
    let existed = |answer: &&Answer<'_>| {
        matches!(answer, Answer::Deleted { existed: true } | Answer::LifetimeSet { existed: true })
    };
    Reply::Integer(answers.iter().filter(existed).count() as i64)
}

fn incremented(answers: &[Answer<'_>]) -> Reply {
    match answers {
        [Answer::Incremented { value, .. }] => Reply::Integer(*value),
        [Answer::Refused(Refusal::NotANumber)] => Mistake::NotAnInteger.into(),
        [Answer::Refused(Refusal::Overflow)] => Reply::error(OVERFLOW),
        _ => Reply::UNREADABLE,
    }
}
