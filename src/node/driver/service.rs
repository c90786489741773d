//! A state machine as the driver sees it. Only the key-value store needs all of this; a program's own
//! machine gets it from [`own_service`](super::own_service).

use std::any::Any;
use std::fmt;
use std::time::Duration;

use bytes::{Bytes, BytesMut};

use super::authorize::{AuthorizeError, Requester};
use super::clients::{ClientId, ClientRead, Clients};
use super::executor::Executor;
use super::files::Files;
use super::machine_type::MachineType;
use super::own_service::OwnMachine;
use super::refusal::RequestRefusal;
use super::{Driver, Halt, Limits};
use crate::machine::apply::Applied;
use crate::machine::checkpoint::CheckpointReport;
use crate::machine::snapshot::{Image, Loader};
use crate::machine::state::{Common, Replicated};
use crate::machine::{Error, Native};
use crate::model::{Batch, EntryRef, Index, LogId, LogTime, Time};
use crate::wire::RequestBody;

/// A state machine with its sessions and users.
pub(crate) trait Service: Streams + Any + Send {
    fn machine_type(&self) -> MachineType;
    /// The store itself, for a caller that knows its type.
    fn as_any(&self) -> &dyn Any;
    /// `None` for the store.
    fn as_own(&self) -> Option<&dyn OwnMachine> {
        None
    }
    /// The last checkpoint of the state that a node starts with. A snapshot ends with one.
    fn first_report(&self) -> Option<CheckpointReport> {
        let index = self.common().applied().index;
        (index > Index::ZERO).then(|| CheckpointReport { index, hash: self.state_hash() })
    }
    /// The state that every machine has: sessions, users, settings, and the last applied entry.
    fn common(&self) -> &Common;
    /// The state hash. A program's own machine may panic here, unless it was just loaded or is at a checkpoint.
    fn state_hash(&self) -> u128;
    /// The state hash after any entry.
    fn try_state_hash(&mut self) -> Result<u128, Error> {
        Ok(self.state_hash())
    }
    /// The content of a snapshot. `hash` is the present state hash, which may be slow to compute.
    fn image(&self, hash: u128) -> Image;
    /// The earliest log time at which something expires.
    fn due(&self) -> Option<LogTime>;
    fn usage(&self) -> Usage;

    /// Checks a command before it is proposed. Returns the feature level that it needs.
    fn check(&self, command: &[u8], limits: &Limits) -> Result<u32, RequestRefusal>;
    /// How a command may make the state larger; `None` if it can't.
    fn growth(&self, command: &[u8]) -> Option<Growth>;
    /// Checks that a user may make a request: a command, a query or a watch.
    fn authorize(&self, requester: &Requester, request: &RequestBody)
    -> Result<(), AuthorizeError>;

    /// Applies the next entry. Also returns how many steps that took.
    fn apply(&mut self, entry: EntryRef<'_>) -> Result<(Applied, usize), Halt>;
    /// The answer to the last entry. Empty if it wasn't a command.
    fn answer(&self) -> &[u8];
    /// Appends the answer to a query of this user to `out`.
    fn query(&self, user: Option<&str>, query: &[u8], out: &mut BytesMut) -> Result<(), Error>;
    /// Swaps states with `loaded`, a service of the same type that was loaded from a snapshot.
    fn install(&mut self, loaded: &mut dyn Any);
    /// A service with the same state, as if the entries up to this index and log time had changed nothing.
    /// It keeps no history.
    fn continue_at(self: Box<Self>, index: Index, time: LogTime) -> Box<dyn Service>;

    /// Applies entries before the node serves.
    fn replay(&mut self, entries: &Batch) -> Result<(), Halt> {
        for entry in entries.iter() {
            self.apply(entry)?;
        }
        Ok(())
    }

    /// What executes requests before they become entries, if the machine has such requests.
    fn executor(&self) -> Option<&dyn Executor> {
        None
    }

    /// Takes what a job has prepared for its entry: the last one of the log, or the next to apply.
    fn prepare(&mut self, _: LogId, _prepared: Box<dyn Any + Send>) {}

    /// The earliest log time from which reads may have to wait for an entry.
    fn next_expiry(&self) -> Option<LogTime> {
        None
    }

    /// Whether the answer to a query might show something that had expired by `now`.
    fn might_show_expired(&self, _query: &[u8], _now: LogTime) -> bool {
        false
    }

    /// The feature level that a client needs to read an answer.
    fn level_of_answer(&self, _answer: &[u8]) -> u32 {
        0
    }

    /// Defragments about `bytes` of memory after this position. Returns where to go on.
    fn relocate(&mut self, _after: &[u8], _bytes: usize) -> Option<Vec<u8>> {
        None
    }
}

/// Scans and watches: the requests with many replies. The defaults are for a machine that has none,
/// and so never gets such a request.
pub(crate) trait Streams {
    /// Begins a watch. If the node `is_cut_off` from its leader, it may miss changes.
    fn watch(&mut self, _: &mut Host<'_>, _: Watch, _is_cut_off: bool) {}

    /// Checks the query of a scan.
    fn check_scan(&self, _query: &[u8]) -> Result<(), RequestRefusal> {
        Ok(())
    }

    /// Answers a confirmed scan with its first page. Returns how much work that was, in bytes of a reply.
    fn scan(&mut self, _: &mut Host<'_>, _: &ClientRead, _heard_ago: Option<Duration>) -> usize {
        0
    }

    /// Whether a query asks for the values of all keys.
    fn reads_all_keys(&self, _query: &[u8]) -> bool {
        false
    }

    /// Whether a watch asks for the changes of all keys.
    fn watches_all_keys(&self, _keys: &[u8]) -> bool {
        false
    }

    /// Tells the watches about entries that were just applied.
    fn applied(&mut self, _: &mut Host<'_>, _: &Batch) {}

    /// Ends the streams that the present users and roles don't permit.
    fn review(&mut self, _: &mut Host<'_>) {}

    /// A turn begins. Scans may take `spare_memory` for the states that they read.
    fn tick(&mut self, _: &mut Host<'_>, _is_cut_off: bool, _spare_memory: u64) {}

    /// Produces replies, as far as this turn allows. Returns whether there were any.
    fn work(&mut self, _: &mut Host<'_>) -> bool {
        false
    }

    /// When there is something to do: `now` if this turn has left work.
    fn deadline(&self, _: &Clients, _now: Time) -> Option<Time> {
        None
    }

    /// A client has read some of its replies.
    fn resume(&mut self, _: ClientId, _: &Clients) {}

    /// A client has disconnected.
    fn forget(&mut self, _: &mut Host<'_>, _: ClientId) {}

    /// Ends all streams for this reason.
    fn end_all(&mut self, _: &mut Host<'_>, _: &RequestRefusal) {}
}

/// A client's request to watch keys.
pub(crate) struct Watch {
    pub(crate) client: ClientId,
    pub(crate) request: u64,
    /// The first entry whose changes it wants; `None` for the next one.
    pub(crate) from: Option<Index>,
    pub(crate) keys: Bytes,
}

/// What streams use of the driver.
pub(crate) struct Host<'a> {
    pub(crate) now: Time,
    pub(crate) clients: &'a mut Clients,
    pub(crate) limits: &'a Limits,
    /// How much memory changes have copied so far. See
    /// [`Replica::copied`](super::replica::Replica::copied).
    pub(crate) copied: u64,
    /// Whether this node leads, and isn't shutting down.
    pub(crate) leads: bool,
    /// Whether this node lets everybody do everything, whatever the permissions are.
    pub(crate) ignores_permissions: bool,
    pub(crate) election_timeout: Duration,
    files: &'a mut Files,
}

impl Host<'_> {
    /// Lets the file thread drop something large.
    pub(crate) fn free(&mut self, value: impl Any + Send) {
        self.files.free(Box::new(value));
    }
}

impl Driver {
    /// Borrows the machine, and at the same time the parts of the driver that its streams need.
    pub(super) fn streams(&mut self) -> (&mut dyn Service, Host<'_>) {
        let host = Host {
            now: self.now,
            clients: &mut self.clients,
            limits: &self.requests.limits,
            copied: self.replica.copied,
            leads: self.leadership.leads.is_some() && !self.stopping.is_stopping(),
            ignores_permissions: self.access.is_ignored,
            election_timeout: self.about.election_timeout,
            files: &mut self.files,
        };
        (&mut *self.replica.machine, host)
    }
}

/// How large a state is.
#[derive(Clone, Copy, Default)]
pub(crate) struct Usage {
    pub(crate) keys: u64,
    /// The bytes of the data itself.
    pub(crate) bytes: u64,
    /// What the structures around the data take.
    pub(crate) overhead_bytes: u64,
    /// What a program's own machine keeps on disk. It counts for snapshots, but takes no memory.
    pub(crate) disk_bytes: u64,
    /// What the applied entries take that are kept for watches.
    pub(crate) history_bytes: u64,
    /// Whether scans keep earlier states.
    pub(crate) has_views: bool,
}

impl Usage {
    pub(super) const fn total_bytes(self) -> u64 {
        self.bytes + self.overhead_bytes + self.disk_bytes
    }
}

/// How a command may make the state larger.
#[derive(Clone, Copy, Default)]
pub(crate) struct Growth {
    /// It only replaces values by others of the same length.
    pub(crate) replaces: bool,
    /// It may use the memory that is reserved for locks and leases.
    pub(crate) is_for_locks: bool,
}

/// The key-value store, which this module doesn't know.
pub(crate) trait Served: Native + Default {
    fn serve(state: Replicated<Self>) -> Box<dyn Service>;
}

/// A [`Loader`] of snapshots without its type parameter.
pub(crate) trait Load: Send {
    fn take(&mut self, bytes: &[u8]) -> Result<(), Error>;
    fn finish(self: Box<Self>) -> Result<Machine, Error>;
}

impl<M: Served> Load for Loader<M> {
    fn take(&mut self, bytes: &[u8]) -> Result<(), Error> {
        Loader::take(self, bytes)
    }

    fn finish(self: Box<Self>) -> Result<Machine, Error> {
        let state = Loader::finish(*self)?;
        Ok(Machine(M::serve(state)))
    }
}

/// A state machine of any type, with its state.
pub struct Machine(pub(crate) Box<dyn Service>);

impl Machine {
    /// The same state as of a later index. It has no history before that.
    pub(crate) fn continue_at(self, index: Index) -> Machine {
        assert!(index > self.0.common().applied().index, "the state never goes back");
        let time = self.0.common().log_time();
        Machine(self.0.continue_at(index, time))
    }

    /// The same state at a later log time. That stops where something expires, which takes an entry.
    pub(crate) fn idle_until(self, time: LogTime) -> Machine {
        let common = self.0.common();
        let index = common.applied().index;
        let limit = self.0.due().map_or(time, |due| LogTime(due.0.saturating_sub(1)));
        let time = time.min(limit).max(common.log_time());
        Machine(self.0.continue_at(index, time))
    }
}

impl fmt::Debug for Machine {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        self.0.fmt(f)
    }
}

impl fmt::Debug for dyn Load {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Load")
    }
}

impl fmt::Debug for dyn Service {
    /// Leaves out the state, which may be large.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{:?} at {}", self.machine_type().name, self.common().applied())
    }
}
