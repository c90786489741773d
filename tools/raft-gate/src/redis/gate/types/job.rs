//! A call on its way to the cluster, with what the gate needs to handle its reply.

use std::hash::{DefaultHasher, Hash, Hasher};

use bytes::Bytes;
use raft_commands::redis::table::CommandSpec;
use raft_commands::redis::{ArgError, Call, Database, Script};
use raft_model::Time;

use super::ClientId;
use crate::redis::command::find;

/// A command or transaction that the leader executes, and what the gate does with its reply.
#[derive(Debug)]
pub(crate) struct CallJob {
    pub(crate) call: Call,
    /// The scripts that the call needs.
    pub(crate) scripts: Vec<Script>,
    pub(crate) continuation: Continuation,
}

/// What the gate does with the reply to a call.
#[derive(Debug)]
pub(crate) enum Continuation {
    /// Forwards the reply to the client.
    Reply,
    /// Forwards the reply, or blocks the client if the command found no data.
    Block(BlockingCall),
    /// Replaces the cursor of a `SCAN` page, which contains the next key, with the number that
    /// clients expect.
    Scan,
    /// Continues `FLUSHDB` or `FLUSHALL` at the cursor in the reply.
    Flush,
    /// Records the versions of these keys for `WATCH`.
    Watch(Vec<Bytes>),
    /// Builds these `INFO` sections, using the key counts in the reply.
    Info(Vec<Bytes>),
    /// Resumes this command. The reply says whether the user is an admin.
    AdminCheck(Vec<Bytes>),
    /// Completes `CONFIG GET` or `CONFIG SET` with these arguments. The reply has the cluster's parameters.
    ConfigGet(Vec<Bytes>),
    ConfigSet(Vec<Bytes>),
    /// Completes a transaction: applies its `SELECT`, and runs these commands locally.
    Exec(Vec<LocalCommand>),
}

/// What the gate keeps through all attempts of a command that may block.
#[derive(Clone, Copy, Debug)]
pub(crate) struct BlockingCall {
    /// The command's timeout is measured from this time.
    pub(crate) arrived_at: Time,
    /// What the command consumes from. `None` for `XREAD`, which only reads.
    pub(crate) queue: Option<QueueId>,
}

/// A hash of a blocking command's database and keys. A collision affects only the speed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord, Debug)]
pub(crate) struct QueueId(u64);

impl BlockingCall {
    pub(crate) fn new(spec: &CommandSpec, call: &Call, arrived_at: Time) -> BlockingCall {
        let queue = (spec.name != "xread").then(|| {
            let mut hasher = DefaultHasher::new();
            call.database.number().hash(&mut hasher);
            // Workers reorder their keys, so that no queue starves.
            let mut keys = spec.extract_keys(&call.commands[0]);
            keys.sort_unstable();
            keys.hash(&mut hasher);
            QueueId(hasher.finish())
        });
        BlockingCall { arrived_at, queue }
    }
}

#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) struct TrackingOptions {
    pub(crate) mode: TrackingMode,
    /// The connection that receives the invalidations instead of this one, if any.
    pub(crate) redirect: Option<ClientId>,
    /// `NOLOOP`: the client isn't notified of its own writes.
    pub(crate) skips_own_writes: bool,
}

/// Which keys are tracked.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
pub(crate) enum TrackingMode {
    /// All keys that the client reads.
    #[default]
    AllReads,
    /// The keys that the client reads after `CLIENT CACHING YES`.
    OptIn,
    /// The keys that the client reads, except after `CLIENT CACHING NO`.
    OptOut,
    /// All keys that match one of the client's prefixes, whether or not it has read them.
    Broadcast,
}

/// A command of a transaction that the gate executes locally, after the nodes have executed the
/// other commands.
#[derive(Debug)]
pub(crate) struct LocalCommand {
    /// The position in the transaction, and therefore in the reply to `EXEC`.
    pub(crate) position: usize,
    pub(crate) name: &'static str,
    pub(crate) args: Vec<Bytes>,
}

impl CallJob {
    pub(crate) fn new(database: Database, args: Vec<Bytes>, continuation: Continuation) -> CallJob {
        CallJob { call: Call::single(database, args), scripts: Vec::new(), continuation }
    }

    /// `Some` if the command may block.
    pub(crate) const fn blocking_call(&self) -> Option<BlockingCall> {
        if let Continuation::Block(call) = self.continuation { Some(call) } else { None }
    }

    /// Whether the client's next commands depend on this job's result, and so can't go in the same
    /// batch.
    pub(crate) const fn is_barrier(&self) -> bool {
        !matches!(self.continuation, Continuation::Reply | Continuation::Scan)
    }
}

impl TrackingOptions {
    pub(crate) fn set_mode(&mut self, mode: TrackingMode) -> Result<(), ArgError> {
        if self.mode == TrackingMode::AllReads || self.mode == mode {
            self.mode = mode;
            Ok(())
        } else if [self.mode, mode].contains(&TrackingMode::Broadcast) {
            Err(ArgError::Other("OPTIN and OPTOUT are not compatible with BCAST"))
        } else {
            Err(ArgError::Other("You can't specify both OPTIN mode and OPTOUT mode"))
        }
    }
}

/// The command with this name, if a client can cache what it returns.
pub(crate) fn find_cacheable(name: &[u8]) -> Option<&'static CommandSpec> {
    find(name).filter(|spec| !spec.is_write() || matches!(spec.name, "evalsha" | "xread"))
}
