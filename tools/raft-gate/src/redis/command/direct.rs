//! Commands that are steps of a transaction of the store. That is faster than executing them.

use bytes::Bytes;
use raft_node::kv::{
    Action, Answer, Comparand, Condition as When, Lifetime, MAX_STEPS, Operation, Refusal, Sign,
    TransactionBuilder,
};
use raft_node::model::Malformed;
use raft_node::redis::expiry::{Expiry, Left, Unit};
use raft_node::redis::set_options::{Condition, Set, SetAnswer, parse_set, positive_expiry};
use raft_node::redis::{Mistake, Reply, WRONG_TYPE, Words};

#[derive(Debug)]
pub(crate) enum Command {
    Set(Set),
    MultiSet { pairs: Vec<(Bytes, Bytes)>, if_absent: bool },
    Increment { key: Bytes, by: i64 },
    Delete { keys: Vec<Bytes> },
    DeleteIf { key: Bytes, condition: Condition },
    Expire { key: Bytes, expiry: Expiry },
}

/// A command as steps of a transaction.
#[derive(Debug)]
pub(crate) struct Direct {
    pub(crate) steps: usize,
    /// How the answers to the steps become its reply.
    pub(crate) told: fn(&[Answer<'_>]) -> Reply,
}

impl Command {
    /// Reads the words after a command's name. `None` if it must be executed.
    pub(crate) fn parse(
        name: &'static str,
        words: &mut Words<'_>,
    ) -> Result<Option<Command>, Mistake> {
        let unit = if name.starts_with('p') { Unit::Milliseconds } else { Unit::Seconds };
        let set = |key, value, condition, expiry, answer| {
            Command::Set(Set { key, value, condition, expiry, answer })
        };
        Ok(Some(match name {
            "set" => match parse_set(words)? {
                Set { answer: SetAnswer::Old, .. } => return Ok(None),
                set => Command::Set(set),
            },
            "setnx" => set(
                words.key()?,
                words.next()?,
                Condition::Absent,
                Expiry::Never,
                SetAnswer::Number,
            ),
            "setex" | "psetex" => {
                let key = words.key()?;
                let expiry = positive_expiry(words.integer()?, unit, false, name)?;
                set(key, words.next()?, Condition::None, expiry, SetAnswer::Done)
            }
            "mset" | "msetnx" if words.len() <= 2 * MAX_STEPS => {
                Command::MultiSet { pairs: pairs(words, name)?, if_absent: name == "msetnx" }
            }
            "incr" => Command::Increment { key: words.key()?, by: 1 },
            "decr" => Command::Increment { key: words.key()?, by: -1 },
            "incrby" => Command::Increment { key: words.key()?, by: words.integer()? },
            "decrby" => {
                let (key, by) = (words.key()?, words.integer()?.checked_neg());
                Command::Increment {
                    key,
                    by: by.ok_or(Mistake::Other("decrement would overflow"))?,
                }
            }
            "del" | "unlink" if words.len() <= MAX_STEPS => Command::Delete { keys: words.keys()? },
            "delex" => {
                let key = words.key()?;
                let condition = match words.len() {
                    0 => Condition::None,
                    2 if words.takes("IFEQ") => Condition::Equal(words.next()?),
                    2 if words.takes("IFNE") => Condition::NotEqual(words.next()?),
                    _ => return Ok(None),
                };
                Command::DeleteIf { key, condition }
            }
            "expire" | "pexpire" | "expireat" | "pexpireat" if words.len() == 2 => {
                let key = words.key()?;
                let expiry = Expiry::read(words.integer()?, unit, name.ends_with("at"), name)?;
                Command::Expire { key, expiry }
            }
            _ => return Ok(None),
        }))
    }

    /// Whether it compares a value. Only the executor says `WRONGTYPE` if the key holds a collection.
    pub(crate) const fn compares(&self) -> bool {
        let (Command::Set(Set { condition, .. }) | Command::DeleteIf { condition, .. }) = self
        else {
            return false;
        };
        matches!(condition, Condition::Equal(_) | Condition::NotEqual(_))
    }

    /// How many steps or comparisons it needs in a transaction, whichever are more, and about how many bytes.
    pub(crate) fn size(&self) -> (usize, usize) {
        const STEP_BYTES: usize = 32;
        let (steps, bytes) = match self {
            Command::Set(set) => (1, set.key.len() + set.value.len() + set.condition.bytes()),
            Command::MultiSet { pairs, .. } => {
                (pairs.len(), pairs.iter().map(|(key, value)| key.len() + value.len()).sum())
            }
            Command::Delete { keys } => (keys.len(), keys.iter().map(Bytes::len).sum()),
            Command::DeleteIf { key, condition } => (1, key.len() + condition.bytes()),
            Command::Increment { key, .. } | Command::Expire { key, .. } => (1, key.len()),
        };
        (steps, bytes + steps * STEP_BYTES)
    }

    /// Refuses a value of more than so many bytes. Otherwise a node would refuse it with all commands that
    /// go together with it.
    pub(crate) fn check_values(&self, most: Option<u64>) -> Result<(), Mistake> {
        let bytes = match self {
            Command::Set(set) => set.value.len(),
            Command::MultiSet { pairs, .. } => pairs.iter().map(|it| it.1.len()).max().unwrap_or(0),
            _ => 0,
        };
        let Some(most) = most.filter(|most| bytes as u64 > *most) else { return Ok(()) };
        Err(Mistake::Text(format!("the value has {bytes} bytes; MaxValueSize allows {most}")))
    }

    /// Adds its steps to a transaction: all of them, whatever the other steps do. `wall` is the wall clock, in
    /// milliseconds since 1970.
    pub(crate) fn add(&self, wall: i64, out: &mut TransactionBuilder) -> Result<Direct, Malformed> {
        let one = |told| Direct { steps: 1, told };
        Ok(match self {
            Command::Set(set) => {
                add_if(&set.key, &set.condition, &put(set, wall), out)?;
                match set.answer {
                    SetAnswer::Number => one(|answers| Reply::Integer(is_done(answers).into())),
                    _ => one(|answers| if is_done(answers) { Reply::OK } else { Reply::Null }),
                }
            }
            Command::MultiSet { pairs, if_absent: false } => {
                for (key, value) in pairs {
                    out.then_do(&Action::Change(Operation::Put { key, value }));
                }
                Direct { steps: pairs.len(), told: |_| Reply::OK }
            }
            Command::MultiSet { pairs, if_absent: true } => {
                let mut nested = TransactionBuilder::default();
                for (key, value) in pairs {
                    nested.require(&When::absent(key));
                    nested.then_do(&Action::Change(Operation::Put { key, value }));
                }
                out.then_do(&Action::Nested(nested.transaction()?));
                one(|answers| Reply::Integer(is_done(answers).into()))
            }
            Command::Increment { key, by } => {
                out.then_do(&Action::Attempt(Operation::Increment { key, by: *by }));
                one(incremented)
            }
            Command::Delete { keys } => {
                for key in keys {
                    out.then_do(&Action::Change(Operation::Delete { key }));
                }
                Direct { steps: keys.len(), told: existed }
            }
            Command::DeleteIf { key, condition } => {
                add_if(key, condition, &Action::Change(Operation::Delete { key }), out)?;
                one(|answers| match answers {
                    [Answer::Transacted { answers, .. }] => existed(answers),
                    answers => existed(answers),
                })
            }
            Command::Expire { key, expiry } => {
                out.then_do(&Action::Change(match expiry.left(wall) {
                    Left::Time(time) => {
                        Operation::SetLifetime { key, lifetime: Lifetime::TimeToLive(time) }
                    }
                    _ => Operation::Delete { key },
                }));
                one(existed)
            }
        })
    }

    /// Whether the cluster can have answered this to the command's steps.
    pub(crate) fn can_have(&self, answers: &[Answer<'_>]) -> bool {
        let is_conditional = match self {
            Command::Set(Set { condition, .. }) | Command::DeleteIf { condition, .. } => {
                *condition != Condition::None
            }
            Command::MultiSet { if_absent, .. } => *if_absent,
            _ => false,
        };
        let answers = match answers {
            [Answer::Transacted { answers, .. }] if is_conditional => answers,
            _ if is_conditional => return false,
            answers => answers,
        };
        answers.iter().all(|answer| match (answer, self) {
            (Answer::Put { .. }, Command::Set(_) | Command::MultiSet { .. })
            | (Answer::Incremented { .. } | Answer::Refused(_), Command::Increment { .. })
            | (Answer::Found(..), Command::Increment { .. })
            | (Answer::LifetimeSet { .. }, Command::Expire { .. })
            | (Answer::Deleted { .. }, Command::Delete { .. } | Command::DeleteIf { .. }) => true,
            // Where the time was over already, the key was deleted.
            (
                Answer::Deleted { .. },
                Command::Set(Set { expiry, .. }) | Command::Expire { expiry, .. },
            ) => matches!(expiry, Expiry::At(_) | Expiry::After(..=0)),
            _ => false,
        })
    }
}

fn pairs(words: &mut Words<'_>, name: &'static str) -> Result<Vec<(Bytes, Bytes)>, Mistake> {
    if !words.len().is_multiple_of(2) {
        return Err(Mistake::Count(name));
    }
    (0..words.len() / 2).map(|_| Ok((words.key()?, words.next()?))).collect()
}

fn put(set: &Set, wall: i64) -> Action<'_> {
    let Set { key, value, expiry, .. } = set;
    match expiry.left(wall) {
        Left::Unlimited => Action::Change(Operation::Put { key, value }),
        Left::Kept => Action::Replace { key, value },
        Left::Time(time) => {
            Action::Change(Operation::PutFor { key, value, lifetime: Lifetime::TimeToLive(time) })
        }
        Left::Nothing => Action::Change(Operation::Delete { key }),
    }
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
        [Answer::Refused(Refusal::Overflow)] => {
            Reply::error("increment or decrement would overflow")
        }
        // The key holds a collection.
        [Answer::Found(..)] => Reply::Error(WRONG_TYPE.into()),
        _ => Reply::UNREADABLE,
    }
}
