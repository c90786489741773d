//! The commands that `RAFT.ONCE session number command ...`, the gate's exactly-once wrapper, sends
//! as store transactions.
//!
//! The cluster caches the response to such a *sequenced* command in the session. A retry may go
//! through another gate, of this release or the previous one, and gets the cached response. A gate
//! that expects a transaction's response, and finds one from the leader's executor, tells its
//! client that the command had no effect. So the set of commands in this file, and the transaction
//! of each, must not change.
//!
//! Without `RAFT.ONCE`, the leader's executor thread runs every command that isn't a
//! [`DirectCommand`], a simple write that the store can apply by itself.
//!
//! [`SequencedCommand::append_to`] builds the transaction, and returns the [`ExpectedResponse`].

use bytes::Bytes;
use raft_commands::redis::expiry::{ExpiryArg, TimeBase};
use raft_commands::redis::set_options::positive_expiry;
use raft_commands::redis::{ArgError, Args, Reply};
use raft_model::DecodeError;
use raft_state::kv::{self, Action, MAX_STEPS, Operation, Response, TransactionBuilder};

use super::direct::{CommandSteps, DirectCommand, SetMode, time_unit, was_applied};

/// A command wrapped in `RAFT.ONCE` that is sent as a store transaction instead of an executor
/// call.
#[derive(Debug)]
pub(crate) enum SequencedCommand {
    /// A direct command, or one that can be rewritten as such, like `SETEX` or `DECR`.
    Direct(DirectCommand),
    /// `SETNX` and `MSETNX`, which reply with 1 or 0.
    SetIfAbsent(Vec<(Bytes, Bytes)>),
    /// `MSET`, with its keys and values.
    SetAll(Vec<(Bytes, Bytes)>),
}

/// The shape of a valid response to a sequenced command. Any other response belongs to a different
/// command for which the client used the same sequence number.
#[derive(Clone, Copy, Debug)]
pub(crate) struct ExpectedResponse {
    pub(crate) steps: CommandSteps,
    action_kind: ActionKind,
    /// Whether the command's only step is a nested transaction that contains the actions.
    is_conditional: bool,
}

/// What each action of a sequenced command does to its key, which determines the possible
/// responses.
#[derive(Clone, Copy, Debug)]
enum ActionKind {
    Put(ExpiryArg),
    Increment,
    Delete,
    Expire(ExpiryArg),
}

impl SequencedCommand {
    /// Parses the arguments after the command name. Returns `None` if the command needs the
    /// executor.
    pub(crate) fn parse(
        name: &'static str,
        args: &mut Args<'_>,
    ) -> Result<Option<SequencedCommand>, ArgError> {
        // Each key-value pair takes two arguments and one step.
        let fits_in_transaction = args.len() <= 2 * MAX_STEPS;
        let command = match name {
            "setnx" | "msetnx" if fits_in_transaction => {
                SequencedCommand::SetIfAbsent(parse_pairs(args, name)?)
            }
            "mset" if fits_in_transaction => SequencedCommand::SetAll(parse_pairs(args, name)?),
            "setex" | "psetex" => {
                let key = args.next_key()?;
                let expiry =
                    positive_expiry(args.next_integer()?, time_unit(name), TimeBase::Now, name)?;
                let value = args.next()?;
                SequencedCommand::Direct(DirectCommand::Set {
                    key,
                    value,
                    mode: SetMode::Always,
                    expiry,
                })
            }
            "decr" => SequencedCommand::Direct(DirectCommand::Increment {
                key: args.next_key()?,
                delta: -1,
            }),
            "decrby" => {
                let key = args.next_key()?;
                let negated = args.next_integer()?.checked_neg();
                let delta = negated.ok_or(ArgError::Other("decrement would overflow"))?;
                SequencedCommand::Direct(DirectCommand::Increment { key, delta })
            }
            "delex" if args.len() == 1 => return SequencedCommand::parse("del", args),
            _ => return Ok(DirectCommand::parse(name, args)?.map(SequencedCommand::Direct)),
        };
        Ok(Some(command))
    }

    /// Adds the command's steps to an empty transaction. `unix_millis` is the current wall-clock
    /// time.
    pub(crate) fn append_to(
        &self,
        unix_millis: i64,
        txn: &mut TransactionBuilder,
    ) -> Result<ExpectedResponse, DecodeError> {
        let steps = match self {
            SequencedCommand::Direct(direct) => direct.append_to(unix_millis, txn)?,
            SequencedCommand::SetAll(pairs) => {
                for (key, value) in pairs {
                    txn.then_do(&Action::Change(Operation::Put { key, value }));
                }
                CommandSteps { count: pairs.len(), build_reply: |_| Reply::OK }
            }
            SequencedCommand::SetIfAbsent(pairs) => {
                let mut nested = TransactionBuilder::default();
                for (key, value) in pairs {
                    nested.require(&kv::Condition::absent(key));
                    nested.then_do(&Action::Change(Operation::Put { key, value }));
                }
                txn.then_do(&Action::Nested(nested.transaction()?));
                CommandSteps {
                    count: 1,
                    build_reply: |responses| Reply::Integer(was_applied(responses).into()),
                }
            }
        };
        Ok(ExpectedResponse {
            steps,
            action_kind: self.action_kind(),
            is_conditional: self.is_conditional(),
        })
    }

    const fn action_kind(&self) -> ActionKind {
        match self {
            SequencedCommand::Direct(DirectCommand::Set { expiry, .. }) => ActionKind::Put(*expiry),
            SequencedCommand::Direct(DirectCommand::Increment { .. }) => ActionKind::Increment,
            SequencedCommand::Direct(DirectCommand::Delete { .. }) => ActionKind::Delete,
            SequencedCommand::SetIfAbsent(_) | SequencedCommand::SetAll(_) => {
                ActionKind::Put(ExpiryArg::Never)
            }
            SequencedCommand::Direct(DirectCommand::Expire { expiry, .. }) => {
                ActionKind::Expire(*expiry)
            }
        }
    }

    fn is_conditional(&self) -> bool {
        match self {
            SequencedCommand::Direct(DirectCommand::Set { mode, .. }) => *mode != SetMode::Always,
            SequencedCommand::SetIfAbsent(_) => true,
            _ => false,
        }
    }
}

impl ExpectedResponse {
    /// Builds the reply from the responses of a whole transaction. Returns `None` if they belong to
    /// a different command.
    pub(crate) fn build_reply(&self, responses: &[Response<'_>]) -> Option<Reply> {
        // The actions of a conditional command are in a nested transaction, and so are their
        // responses.
        let action_responses = match responses {
            [Response::Transacted { answers: responses, .. }] if self.is_conditional => responses,
            _ if self.is_conditional => return None,
            responses => responses,
        };
        let matches_command = responses.len() == self.steps.count
            && action_responses.iter().all(|response| self.action_kind.matches_response(response));
        matches_command.then(|| (self.steps.build_reply)(responses))
    }
}

impl ActionKind {
    /// Whether the store can return this response for an action of this kind.
    const fn matches_response(self, response: &Response<'_>) -> bool {
        match (self, response) {
            (ActionKind::Put(_), Response::Put { .. })
            | (ActionKind::Increment, Response::Incremented { .. })
            | (ActionKind::Increment, Response::Refused(_) | Response::Found(..))
            | (ActionKind::Delete, Response::Deleted { .. })
            | (ActionKind::Expire(_), Response::LifetimeSet { .. }) => true,
            // If the expiry was already in the past, the first attempt deleted the key.
            (ActionKind::Put(expiry) | ActionKind::Expire(expiry), Response::Deleted { .. }) => {
                matches!(expiry, ExpiryArg::At(_) | ExpiryArg::After(..=0))
            }
            _ => false,
        }
    }
}

/// Parses alternating keys and values.
fn parse_pairs(args: &mut Args<'_>, name: &'static str) -> Result<Vec<(Bytes, Bytes)>, ArgError> {
    if !args.len().is_multiple_of(2) {
        return Err(ArgError::WrongArity(name));
    }
    (0..args.len() / 2).map(|_| Ok((args.next_key()?, args.next()?))).collect()
}
