//! *Direct* commands: `SET`, `INCR`, `DEL` and `EXPIRE`, sent as steps of a store transaction.
//!
//! The leader could run them on its executor thread like all other commands. But they are the most
//! frequent writes, and the direct path is much faster: the entry needn't wait for the executor,
//! which would first copy the data that they change. A pipeline of them, such as the `INCR` and
//! `EXPIRE` of a rate limiter, takes one commit. And a leader that is low on memory can see without
//! executing them that a deletion or a lock renewal adds no data.
//!
//! The commands of many clients share one transaction. [`DirectCommand::parse`] recognises a
//! command, and [`DirectCommand::append_to`] adds its steps. When the store has responded to each
//! step, [`CommandSteps::build_reply`] builds the Redis reply.

use bytes::Bytes;
use raft_commands::redis::expiry::{ExpiryArg, TimeBase, TimeUnit, Ttl};
use raft_commands::redis::set_options::{SetCommand, SetCondition, SetReplyKind, parse_set};
use raft_commands::redis::{ArgError, Args, Reply, WRONG_TYPE};
use raft_model::DecodeError;
use raft_state::kv::{
    self, Action, CommandRejection, ExpiryPolicy, MAX_STEPS, Operation, Response,
    TransactionBuilder,
};

/// The approximate size of a transaction step, excluding its key and value.
const STEP_OVERHEAD_BYTES: usize = 32;

/// A command that the store can apply without the leader's executor.
#[derive(Debug)]
pub(crate) enum DirectCommand {
    Set { key: Bytes, value: Bytes, mode: SetMode, expiry: ExpiryArg },
    Increment { key: Bytes, delta: i64 },
    Delete { keys: Vec<Bytes> },
    Expire { key: Bytes, expiry: ExpiryArg },
}

/// The `NX` and `XX` options of `SET`.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(crate) enum SetMode {
    Always,
    IfAbsent,
    IfPresent,
}

/// Describes the steps that a command has added to a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandSteps {
    pub(crate) count: usize,
    /// Builds the command's reply from the responses to its steps.
    pub(crate) build_reply: fn(&[Response<'_>]) -> Reply,
}

/// The space that a command occupies in a transaction.
#[derive(Clone, Copy, Debug)]
pub(crate) struct CommandSize {
    pub(crate) steps: usize,
    pub(crate) bytes: usize,
}

impl DirectCommand {
    /// Parses the arguments after the command name. Returns `None` if the command needs the
    /// executor.
    pub(crate) fn parse(
        name: &'static str,
        args: &mut Args<'_>,
    ) -> Result<Option<DirectCommand>, ArgError> {
        match DirectCommand::parse_strict(name, args) {
            // A transaction can't contain an invalid key. The executor treats such a key as absent.
            Err(error) if error.is_cluster_limit() => Ok(None),
            result => result,
        }
    }

    /// Predicts cheaply whether `parse` returns a command, provided that the arguments are valid.
    pub(crate) fn accepts(name: &str, args: &[&[u8]]) -> bool {
        let reads_old_value = |option: &&[u8]| {
            ["get", "ifeq", "ifne"].iter().any(|name| option.eq_ignore_ascii_case(name.as_bytes()))
        };
        match name {
            "set" => !args.iter().skip(2).any(reads_old_value),
            "incr" | "incrby" | "del" | "unlink" => args.len() <= MAX_STEPS,
            "expire" | "pexpire" | "expireat" | "pexpireat" => args.len() == 2,
            _ => false,
        }
    }

    /// Like `parse`, but fails if an argument exceeds a limit of the cluster.
    fn parse_strict(
        name: &'static str,
        args: &mut Args<'_>,
    ) -> Result<Option<DirectCommand>, ArgError> {
        Ok(match name {
            "set" => DirectCommand::from_set(parse_set(args)?),
            "incr" => Some(DirectCommand::Increment { key: args.next_key()?, delta: 1 }),
            // This is what `incr()` of redis-py sends.
            "incrby" => Some(DirectCommand::Increment {
                key: args.next_key()?,
                delta: args.next_integer()?,
            }),
            "del" | "unlink" if args.len() <= MAX_STEPS => {
                Some(DirectCommand::Delete { keys: args.take_remaining_keys()? })
            }
            // Without an option such as `NX`.
            "expire" | "pexpire" | "expireat" | "pexpireat" if args.len() == 2 => {
                let key = args.next_key()?;
                let time_base =
                    if name.ends_with("at") { TimeBase::UnixEpoch } else { TimeBase::Now };
                let expiry =
                    ExpiryArg::from_number(args.next_integer()?, time_unit(name), time_base, name)?;
                Some(DirectCommand::Expire { key, expiry })
            }
            _ => None,
        })
    }

    /// Returns `None` if this `SET` reads the old value. It then needs the executor, which alone
    /// reports `WRONGTYPE` if the key holds a collection.
    fn from_set(
        SetCommand { key, value, condition, expiry, reply_kind }: SetCommand,
    ) -> Option<DirectCommand> {
        let mode = match condition {
            SetCondition::None => SetMode::Always,
            SetCondition::Absent => SetMode::IfAbsent,
            SetCondition::Present => SetMode::IfPresent,
            SetCondition::Equal(_) | SetCondition::NotEqual(_) => return None,
        };
        (reply_kind == SetReplyKind::Status).then_some(DirectCommand::Set {
            key,
            value,
            mode,
            expiry,
        })
    }

    pub(crate) fn size(&self) -> CommandSize {
        let (steps, bytes) = match self {
            DirectCommand::Set { key, value, .. } => (1, key.len() + value.len()),
            DirectCommand::Increment { key, .. } | DirectCommand::Expire { key, .. } => {
                (1, key.len())
            }
            DirectCommand::Delete { keys } => (keys.len(), keys.iter().map(Bytes::len).sum()),
        };
        CommandSize { steps, bytes: bytes + steps * STEP_OVERHEAD_BYTES }
    }

    /// Rejects a value that is too long. Otherwise a node would reject it together with all other
    /// commands in its transaction.
    pub(crate) fn check_value_size(&self, max_bytes: Option<u64>) -> Result<(), ArgError> {
        match (self, max_bytes) {
            (DirectCommand::Set { value, .. }, Some(max)) if value.len() as u64 > max => {
                let value_len = value.len();
                let message = format!("the value has {value_len} bytes; MaxValueSize allows {max}");
                Err(ArgError::Formatted(message))
            }
            _ => Ok(()),
        }
    }

    /// Adds the command's steps to a transaction. They run regardless of the outcome of other
    /// steps. `unix_millis` is the current wall-clock time.
    pub(crate) fn append_to(
        &self,
        unix_millis: i64,
        txn: &mut TransactionBuilder,
    ) -> Result<CommandSteps, DecodeError> {
        match self {
            DirectCommand::Set { key, value, mode, expiry } => {
                let action = put_action(key, value, expiry.to_ttl(unix_millis));
                match mode {
                    SetMode::Always => {
                        txn.then_do(&action);
                    }
                    SetMode::IfAbsent => {
                        append_conditional(&kv::Condition::absent(key), &action, txn)?
                    }
                    SetMode::IfPresent => {
                        append_conditional(&kv::Condition::present(key), &action, txn)?
                    }
                }
                Ok(CommandSteps { count: 1, build_reply: set_reply })
            }
            DirectCommand::Increment { key, delta } => {
                // An increment fails if the value is not a number. As an `Attempt` it fails alone,
                // whereas a `Change` would roll back the steps of other clients.
                txn.then_do(&Action::Attempt(Operation::Increment { key, by: *delta }));
                Ok(CommandSteps { count: 1, build_reply: increment_reply })
            }
            DirectCommand::Delete { keys } => {
                for key in keys {
                    txn.then_do(&Action::Change(Operation::Delete { key }));
                }
                Ok(CommandSteps { count: keys.len(), build_reply: delete_reply })
            }
            DirectCommand::Expire { key, expiry } => {
                let operation = match expiry.to_ttl(unix_millis) {
                    Ttl::Remaining(ttl) => {
                        Operation::SetLifetime { key, lifetime: ExpiryPolicy::TimeToLive(ttl) }
                    }
                    // As in Redis, an expiry in the past deletes the key.
                    _ => Operation::Delete { key },
                };
                txn.then_do(&Action::Change(operation));
                Ok(CommandSteps { count: 1, build_reply: expire_reply })
            }
        }
    }
}

/// `PSETEX`, `PEXPIRE` and `PEXPIREAT` take milliseconds.
pub(super) fn time_unit(name: &str) -> TimeUnit {
    if name.starts_with('p') { TimeUnit::Milliseconds } else { TimeUnit::Seconds }
}

/// Builds the step that sets a key, given its remaining TTL.
fn put_action<'a>(key: &'a [u8], value: &'a [u8], remaining: Ttl) -> Action<'a> {
    match remaining {
        Ttl::Unlimited => Action::Change(Operation::Put { key, value }),
        // `KEEPTTL`
        Ttl::Keep => Action::Replace { key, value },
        Ttl::Remaining(ttl) => Action::Change(Operation::PutFor {
            key,
            value,
            lifetime: ExpiryPolicy::TimeToLive(ttl),
        }),
        // The expiry is in the past.
        Ttl::Expired => Action::Change(Operation::Delete { key }),
    }
}

/// Adds a step that is applied only if the condition holds.
fn append_conditional(
    condition: &kv::Condition<'_>,
    action: &Action<'_>,
    txn: &mut TransactionBuilder,
) -> Result<(), DecodeError> {
    // A condition on the outer transaction would also apply to the steps of other clients.
    let mut nested = TransactionBuilder::default();
    nested.require(condition).then_do(action);
    txn.then_do(&Action::Nested(nested.transaction()?));
    Ok(())
}

/// Whether a command's step was applied. A nested transaction has no responses if its condition
/// failed.
pub(super) fn was_applied(responses: &[Response<'_>]) -> bool {
    match responses {
        [Response::Transacted { answers: responses, .. }] => !responses.is_empty(),
        _ => true,
    }
}

/// The reply to `SET`.
pub(super) fn set_reply(responses: &[Response<'_>]) -> Reply {
    if was_applied(responses) { Reply::OK } else { Reply::Null }
}

/// The reply to `DEL`.
pub(super) fn delete_reply(responses: &[Response<'_>]) -> Reply {
    let existed =
        |response: &&Response<'_>| matches!(response, Response::Deleted { existed: true });
    Reply::count(responses.iter().filter(existed).count())
}

/// The reply to `EXPIRE`, whose step has either set a TTL or deleted the key.
fn expire_reply(responses: &[Response<'_>]) -> Reply {
    match responses {
        [Response::LifetimeSet { existed }] => Reply::Integer((*existed).into()),
        _ => delete_reply(responses),
    }
}

/// The reply to `INCR` and `INCRBY`.
fn increment_reply(responses: &[Response<'_>]) -> Reply {
    match responses {
        [Response::Incremented { value, .. }] => Reply::Integer(*value),
        [Response::Refused(CommandRejection::NotANumber)] => ArgError::NotAnInteger.into(),
        [Response::Refused(CommandRejection::Overflow)] => ArgError::Overflow.into(),
        // The key holds a collection.
        [Response::Found(..)] => Reply::Error(WRONG_TYPE.into()),
        _ => Reply::UNREADABLE,
    }
}
