//! `SET`, `INCR`, `DEL` and `EXPIRE` as steps of a transaction of the store.
//!
//! The leader could execute them like all other commands. But they are the most frequent writes, and this way
//! is much faster: the entry needn't wait for the executor's thread, which would first copy what they change.
//! A pipeline of them, such as the `INCR` and `EXPIRE` of a rate limiter, takes one commit. And a leader that is
//! short of memory sees without an execution that a deletion or the renewal of a lock adds no data.
//!
//! The commands of many clients share one transaction. [`Direct::parse`] recognises a command, and
//! [`Direct::add`] adds its steps. When the store has answered each step, [`Steps::reply`] makes the reply.

use bytes::Bytes;
use raft_commands::redis::expiry::{Expiry, Left, Since, Unit};
use raft_commands::redis::set_options::{Condition, Set, SetAnswer, parse_set};
use raft_commands::redis::{Mistake, Reply, WRONG_TYPE, Words};
use raft_model::Malformed;
use raft_state::kv::{
    self, Action, Answer, Lifetime, MAX_STEPS, Operation, Refusal, TransactionBuilder,
};

/// About what a step takes in a transaction beside its key and value.
const STEP_OVERHEAD_BYTES: usize = 32;

/// A command that the store can carry out without the leader's executor.
#[derive(Debug)]
pub(crate) enum Direct {
    Set { key: Bytes, value: Bytes, when: When, expiry: Expiry },
    Increment { key: Bytes, by: i64 },
    Delete { keys: Vec<Bytes> },
    Expire { key: Bytes, expiry: Expiry },
}

/// The options `NX` and `XX` of `SET`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum When {
    Always,
    Absent,
    Present,
}

/// What a command has added to a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Steps {
    pub(crate) count: usize,
    /// Makes the command's reply from the answers to these steps.
    pub(crate) reply: fn(&[Answer<'_>]) -> Reply,
}

/// The room that a command takes in a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct Size {
    pub(crate) steps: usize,
    pub(crate) bytes: usize,
}

impl Direct {
    /// Reads the words after a command's name. `None` if it must be executed.
    pub(crate) fn parse(
        name: &'static str,
        words: &mut Words<'_>,
    ) -> Result<Option<Direct>, Mistake> {
        match Direct::parse_with_valid_keys(name, words) {
            // A transaction can't name an impossible key. The executor takes it for absent.
            Err(mistake) if mistake.is_limit() => Ok(None),
            parsed => parsed,
        }
    }

    fn parse_with_valid_keys(
        name: &'static str,
        words: &mut Words<'_>,
    ) -> Result<Option<Direct>, Mistake> {
        Ok(match name {
            "set" => Direct::of_set(parse_set(words)?),
            "incr" => Some(Direct::Increment { key: words.key()?, by: 1 }),
            // This is what `incr()` of redis-py sends.
            "incrby" => Some(Direct::Increment { key: words.key()?, by: words.integer()? }),
            "del" | "unlink" if words.len() <= MAX_STEPS => {
                Some(Direct::Delete { keys: words.keys()? })
            }
            // Without an option such as `NX`.
            "expire" | "pexpire" | "expireat" | "pexpireat" if words.len() == 2 => {
                let key = words.key()?;
                let since = if name.ends_with("at") { Since::UnixEpoch } else { Since::Now };
                let expiry = Expiry::read(words.integer()?, unit_of(name), since, name)?;
                Some(Direct::Expire { key, expiry })
            }
            _ => None,
        })
    }

    /// `None` if this `SET` reads the old value. It must then be executed, because only the executor says
    /// `WRONGTYPE` if the key holds a collection.
    fn of_set(Set { key, value, condition, expiry, answer }: Set) -> Option<Direct> {
        let when = match condition {
            Condition::None => When::Always,
            Condition::Absent => When::Absent,
            Condition::Present => When::Present,
            Condition::Equal(_) | Condition::NotEqual(_) => return None,
        };
        (answer == SetAnswer::Done).then_some(Direct::Set { key, value, when, expiry })
    }

    pub(crate) fn size(&self) -> Size {
        let (steps, bytes) = match self {
            Direct::Set { key, value, .. } => (1, key.len() + value.len()),
            Direct::Increment { key, .. } | Direct::Expire { key, .. } => (1, key.len()),
            Direct::Delete { keys } => (keys.len(), keys.iter().map(Bytes::len).sum()),
        };
        Size { steps, bytes: bytes + steps * STEP_OVERHEAD_BYTES }
    }

    /// Refuses a value that is too long. Otherwise a node would refuse it together with all other commands of
    /// its transaction.
    pub(crate) fn check_value(&self, max_bytes: Option<u64>) -> Result<(), Mistake> {
        match (self, max_bytes) {
            (Direct::Set { value, .. }, Some(most)) if value.len() as u64 > most => {
                let bytes = value.len();
                let text = format!("the value has {bytes} bytes; MaxValueSize allows {most}");
                Err(Mistake::Text(text))
            }
            _ => Ok(()),
        }
    }

    /// Adds its steps to a transaction. They run whatever the other steps do. `wall` is the wall clock, in
    /// milliseconds since 1970.
    pub(crate) fn add(&self, wall: i64, out: &mut TransactionBuilder) -> Result<Steps, Malformed> {
        match self {
            Direct::Set { key, value, when, expiry } => {
                let action = put(key, value, expiry.left(wall));
                match when {
                    When::Always => {
                        out.then_do(&action);
                    }
                    When::Absent => add_if(&kv::Condition::absent(key), &action, out)?,
                    When::Present => add_if(&kv::Condition::present(key), &action, out)?,
                }
                Ok(Steps { count: 1, reply: ok_if_done })
            }
            Direct::Increment { key, by } => {
                // An increment fails if the value is no number. As an `Attempt` it fails alone, whereas a
                // `Change` would undo the steps of other clients.
                out.then_do(&Action::Attempt(Operation::Increment { key, by: *by }));
                Ok(Steps { count: 1, reply: new_number })
            }
            Direct::Delete { keys } => {
                for key in keys {
                    out.then_do(&Action::Change(Operation::Delete { key }));
                }
                Ok(Steps { count: keys.len(), reply: count_deleted })
            }
            Direct::Expire { key, expiry } => {
                let operation = match expiry.left(wall) {
                    Left::Time(time) => {
                        Operation::SetLifetime { key, lifetime: Lifetime::TimeToLive(time) }
                    }
                    // As in Redis, an expiry in the past deletes the key.
                    _ => Operation::Delete { key },
                };
                out.then_do(&Action::Change(operation));
                Ok(Steps { count: 1, reply: one_if_existed })
            }
        }
    }
}

/// `PSETEX`, `PEXPIRE` and `PEXPIREAT` take milliseconds.
pub(super) fn unit_of(name: &str) -> Unit {
    if name.starts_with('p') { Unit::Milliseconds } else { Unit::Seconds }
}

/// The step that sets a key, given how much of its time to live is `left`.
fn put<'a>(key: &'a [u8], value: &'a [u8], left: Left) -> Action<'a> {
    match left {
        Left::Unlimited => Action::Change(Operation::Put { key, value }),
        // `KEEPTTL`
        Left::Kept => Action::Replace { key, value },
        Left::Time(time) => {
            Action::Change(Operation::PutFor { key, value, lifetime: Lifetime::TimeToLive(time) })
        }
        // The expiry is in the past.
        Left::Nothing => Action::Change(Operation::Delete { key }),
    }
}

/// Adds a step that is carried out only if the condition holds.
fn add_if(
    condition: &kv::Condition<'_>,
    action: &Action<'_>,
    out: &mut TransactionBuilder,
) -> Result<(), Malformed> {
    // A condition of the outer transaction would decide for the steps of other clients, too.
    let mut nested = TransactionBuilder::default();
    nested.require(condition).then_do(action);
    out.then_do(&Action::Nested(nested.transaction()?));
    Ok(())
}

/// Whether the step of a command was carried out. A nested transaction has no answers if its condition failed.
pub(super) fn is_done(answers: &[Answer<'_>]) -> bool {
    match answers {
        [Answer::Transacted { answers, .. }] => !answers.is_empty(),
        _ => true,
    }
}

/// The reply to `SET`.
pub(super) fn ok_if_done(answers: &[Answer<'_>]) -> Reply {
    if is_done(answers) { Reply::OK } else { Reply::Null }
}

/// The reply to `DEL`.
pub(super) fn count_deleted(answers: &[Answer<'_>]) -> Reply {
    let existed = |answer: &&Answer<'_>| matches!(answer, Answer::Deleted { existed: true });
    Reply::count(answers.iter().filter(existed).count())
}

/// The reply to `EXPIRE`, whose step has either set a lifetime or deleted the key.
fn one_if_existed(answers: &[Answer<'_>]) -> Reply {
    match answers {
        [Answer::LifetimeSet { existed }] => Reply::Integer((*existed).into()),
        _ => count_deleted(answers),
    }
}

/// The reply to `INCR` and `INCRBY`.
fn new_number(answers: &[Answer<'_>]) -> Reply {
    match answers {
        [Answer::Incremented { value, .. }] => Reply::Integer(*value),
        [Answer::Refused(Refusal::NotANumber)] => Mistake::NotAnInteger.into(),
        [Answer::Refused(Refusal::Overflow)] => Mistake::Overflow.into(),
        // The key holds a collection.
        [Answer::Found(..)] => Reply::Error(WRONG_TYPE.into()),
        _ => Reply::UNREADABLE,
    }
}
