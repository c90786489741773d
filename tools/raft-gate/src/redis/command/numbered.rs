//! The commands that `RAFT.ONCE session number command ...` sends as transactions of the store.
//!
//! The cluster stores the answer to such a *numbered* command in the session. A retry may go through another
//! gate, and gets that stored answer. So gates of all versions must send a numbered command in the same form.
//! A gate of version 0.8 sends the commands of this file as transactions. If it found the answer of an
//! execution by the leader, it would tell its client that nothing was done.
//!
//! This is the only reason for the file. Without `RAFT.ONCE`, the leader executes all but the [`Direct`] ones.
//!
//! [`Numbered::add`] builds the transaction, and returns what is [`Expected`] of its answer.

use bytes::Bytes;
use raft_commands::redis::expiry::{Expiry, Since};
use raft_commands::redis::set_options::{Condition, SetAnswer, parse_set, positive_expiry};
use raft_commands::redis::{Mistake, Reply, Words};
use raft_model::Malformed;
use raft_state::kv::{self, Action, Answer, MAX_STEPS, Operation, TransactionBuilder};

use super::direct::{Direct, Steps, When, count_deleted, is_done, ok_if_done, unit_of};

/// A command after `RAFT.ONCE` that becomes a transaction of the store, instead of a call.
#[derive(Debug)]
pub(crate) enum Numbered {
    /// A direct command, or one that can be rewritten as such, like `SETEX` or `DECR`.
    Direct(Direct),
    /// `SETNX` and `MSETNX`, which answer 1 or 0.
    SetIfAbsent(Vec<(Bytes, Bytes)>),
    /// `MSET`, with its keys and values.
    SetAll(Vec<(Bytes, Bytes)>),
}

/// What the cluster can answer to a numbered command. Any other answer belongs to another command, for which
/// the client has used the same number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Expected {
    pub(crate) steps: Steps,
    action: ActionKind,
    /// Whether its only step is a nested transaction, which has the actions.
    is_conditional: bool,
}

/// What each action of a numbered command does to its key. That decides which answers it can have.
#[derive(Clone, Copy, Debug)]
enum ActionKind {
    Put(Expiry),
    Increment,
    Delete,
    Expire(Expiry),
}

impl Numbered {
    /// Reads the words after a command's name. `None` if it must be executed.
    pub(crate) fn parse(
        name: &'static str,
        words: &mut Words<'_>,
    ) -> Result<Option<Numbered>, Mistake> {
        let has_few_pairs = words.len() <= 2 * MAX_STEPS;
        let command = match name {
            "setnx" | "msetnx" if has_few_pairs => Numbered::SetIfAbsent(pairs(words, name)?),
            "mset" if has_few_pairs => Numbered::SetAll(pairs(words, name)?),
            "setex" | "psetex" => {
                let key = words.key()?;
                let expiry = positive_expiry(words.integer()?, unit_of(name), Since::Now, name)?;
                let value = words.next()?;
                Numbered::Direct(Direct::Set { key, value, when: When::Always, expiry })
            }
            "decr" => Numbered::Direct(Direct::Increment { key: words.key()?, by: -1 }),
            "decrby" => {
                let key = words.key()?;
                let negated = words.integer()?.checked_neg();
                let by = negated.ok_or(Mistake::Other("decrement would overflow"))?;
                Numbered::Direct(Direct::Increment { key, by })
            }
            "delex" if words.len() == 1 => return Numbered::parse("del", words),
            _ => return Ok(Direct::parse(name, words)?.map(Numbered::Direct)),
        };
        Ok(Some(command))
    }

    /// Adds its steps to an empty transaction. `wall` is the wall clock, in milliseconds since 1970.
    pub(crate) fn add(
        &self,
        wall: i64,
        out: &mut TransactionBuilder,
    ) -> Result<Expected, Malformed> {
        let steps = match self {
            Numbered::Direct(direct) => direct.add(wall, out)?,
            Numbered::SetAll(pairs) => {
                for (key, value) in pairs {
                    out.then_do(&Action::Change(Operation::Put { key, value }));
                }
                Steps { count: pairs.len(), reply: |_| Reply::OK }
            }
            Numbered::SetIfAbsent(pairs) => {
                let mut nested = TransactionBuilder::default();
                for (key, value) in pairs {
                    nested.require(&kv::Condition::absent(key));
                    nested.then_do(&Action::Change(Operation::Put { key, value }));
                }
                out.then_do(&Action::Nested(nested.transaction()?));
                Steps { count: 1, reply: |answers| Reply::Integer(is_done(answers).into()) }
            }
        };
        Ok(Expected { steps, action: self.action(), is_conditional: self.is_conditional() })
    }

    const fn action(&self) -> ActionKind {
        match self {
            Numbered::Direct(Direct::Set { expiry, .. }) => ActionKind::Put(*expiry),
            Numbered::Direct(Direct::Increment { .. }) => ActionKind::Increment,
            Numbered::Direct(Direct::Delete { .. }) => ActionKind::Delete,
            Numbered::SetIfAbsent(_) | Numbered::SetAll(_) => ActionKind::Put(Expiry::Never),
            Numbered::Direct(Direct::Expire { expiry, .. }) => ActionKind::Expire(*expiry),
        }
    }

    fn is_conditional(&self) -> bool {
        match self {
            Numbered::Direct(Direct::Set { when, .. }) => *when != When::Always,
            Numbered::SetIfAbsent(_) => true,
            _ => false,
        }
    }
}

impl Expected {
    /// For `SET` or `DELEX` with `IFEQ` or `IFNE`, and `None` for other commands. These are executed, but a
    /// session may have the answer from a gate of version 0.5 or earlier, which sent them as transactions.
    pub(crate) fn of_comparison(name: &str, words: &mut Words<'_>) -> Option<Expected> {
        let (action, steps) = match name {
            "set" => {
                let set = parse_set(words).ok()?;
                let compares =
                    matches!(set.condition, Condition::Equal(_) | Condition::NotEqual(_));
                if !compares || set.answer == SetAnswer::Old {
                    return None;
                }
                (ActionKind::Put(set.expiry), Steps { count: 1, reply: ok_if_done })
            }
            "delex" => {
                let [_key, option, _value] = words.rest() else { return None };
                if !option.eq_ignore_ascii_case(b"ifeq") && !option.eq_ignore_ascii_case(b"ifne") {
                    return None;
                }
                (ActionKind::Delete, Steps { count: 1, reply: count_deleted_if_done })
            }
            _ => return None,
        };
        Some(Expected { steps, action, is_conditional: true })
    }

    /// The reply for these answers to a whole transaction; `None` if they belong to another command.
    pub(crate) fn reply(&self, answers: &[Answer<'_>]) -> Option<Reply> {
        // The actions of a conditional command are in a nested transaction, and so are their answers.
        let action_answers = match answers {
            [Answer::Transacted { answers, .. }] if self.is_conditional => answers,
            _ if self.is_conditional => return None,
            answers => answers,
        };
        let fits_command = answers.len() == self.steps.count
            && action_answers.iter().all(|answer| self.action.can_have(answer));
        fits_command.then(|| (self.steps.reply)(answers))
    }
}

impl ActionKind {
    /// Whether the store can give this answer to an action of this kind.
    const fn can_have(self, answer: &Answer<'_>) -> bool {
        match (self, answer) {
            (ActionKind::Put(_), Answer::Put { .. })
            | (ActionKind::Increment, Answer::Incremented { .. })
            | (ActionKind::Increment, Answer::Refused(_) | Answer::Found(..))
            | (ActionKind::Delete, Answer::Deleted { .. })
            | (ActionKind::Expire(_), Answer::LifetimeSet { .. }) => true,
            // If the time had passed at the first attempt, that has deleted the key.
            (ActionKind::Put(expiry) | ActionKind::Expire(expiry), Answer::Deleted { .. }) => {
                matches!(expiry, Expiry::At(_) | Expiry::After(..=0))
            }
            _ => false,
        }
    }
}

/// Reads keys with their values.
fn pairs(words: &mut Words<'_>, name: &'static str) -> Result<Vec<(Bytes, Bytes)>, Mistake> {
    if !words.len().is_multiple_of(2) {
        return Err(Mistake::Count(name));
    }
    (0..words.len() / 2).map(|_| Ok((words.key()?, words.next()?))).collect()
}

/// The reply to a conditional `DELEX`. Its nested transaction has no answers if the condition failed.
fn count_deleted_if_done(answers: &[Answer<'_>]) -> Reply {
    match answers {
        [Answer::Transacted { answers, .. }] => count_deleted(answers),
        _ => Reply::UNREADABLE,
    }
}
