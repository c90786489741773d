//! Adapts a custom (application-supplied) [`Machine`] to run inside [`ReplicatedState`], which
//! requires the lower-level trait [`RawMachine`].

use std::cell::RefCell;
use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{iter, mem};

use bytes::{BufMut, BytesMut};
use raft_model::{ByteReader, DecodeError, EntryRef, LogTime};

use super::shared::{MachineError, SharedMachine, catch_panic};
use super::{
    CUSTOM_TAG, UnrestorableError, describe_machine, encode_parts, encode_query, read_part,
    split_command, split_machine_name,
};
use crate::machine::fields::MAX_COMMAND_BYTES;
use crate::machine::state::ReplicatedState;
use crate::machine::{Commit, Context, Error, Machine, RawMachine, SnapshotChunks, default_hash};

/// Completes the error message "the state machine can't ..." for hashing and for snapshots.
const ENCODE_ACTION: &str = "encode its state";

/// Wraps a custom state machine, and frames its data to keep it distinct from the node's. Clones
/// refer to the same state machine.
///
/// Where a [`RawMachine`] method can't return an error, it discards the result of `call`.
/// The failure is still recorded in [`SharedMachine`], and the caller must check for one after each
/// entry.
pub struct CustomMachine<M> {
    pub shared: Arc<SharedMachine<M>>,
    /// The state machine itself, during [`ReplicatedState::with_machine_locked`].
    locked: RefCell<Option<Box<M>>>,
    /// Reassembles a long chunk that was stored as several parts. `Some` from
    /// [`CustomMachine::for_restore`] until the last chunk.
    restore_buffer: Option<Vec<u8>>,
    /// The state machine's hash, cached until the next entry.
    cached_hash: Option<u128>,
    /// See [`RawMachine::verified_hash`].
    verified_hash: Option<u128>,
    /// The values reported at the last [`CustomMachine::refresh_stats`]. The event loop reads
    /// these, since it can't call the state machine.
    memory_bytes: u64,
    pub disk_bytes: u64,
    deadline: Option<LogTime>,
}

impl<M> Clone for CustomMachine<M> {
    fn clone(&self) -> CustomMachine<M> {
        CustomMachine {
            shared: Arc::clone(&self.shared),
            locked: RefCell::new(None),
            restore_buffer: None,
            ..*self
        }
    }
}

impl<M: Machine> CustomMachine<M> {
    pub const fn new(shared: Arc<SharedMachine<M>>) -> CustomMachine<M> {
        CustomMachine {
            shared,
            locked: RefCell::new(None),
            restore_buffer: None,
            cached_hash: None,
            verified_hash: None,
            memory_bytes: 0,
            disk_bytes: 0,
            deadline: None,
        }
    }

    /// Wraps a state machine that has been cleared and is about to be restored from a snapshot.
    pub fn for_restore(shared: Arc<SharedMachine<M>>) -> CustomMachine<M> {
        CustomMachine { restore_buffer: Some(Vec::new()), ..CustomMachine::new(shared) }
    }

    /// Queries and caches the state machine's size and deadline.
    pub fn refresh_stats(&mut self) -> Result<(), MachineError> {
        self.memory_bytes = self.call("report its size", |machine| Ok(machine.bytes()))?;
        self.disk_bytes = self.call("report its size", M::disk_bytes)?;
        self.deadline = self.call("report its deadline", |machine| machine.deadline())?;
        Ok(())
    }

    /// Like [`SharedMachine::call`], but also works while this wrapper holds the lock.
    #[inline(always)]
    fn call<T>(
        &self,
        action: &'static str,
        method: impl FnOnce(&mut M) -> Result<T, Error>,
    ) -> Result<T, MachineError> {
        match self.locked.borrow_mut().as_mut() {
            Some(machine) => self.shared.call_locked(machine, action, method),
            None => self.shared.call(action, method),
        }
    }

    fn compute_hash(&self) -> Result<u128, MachineError> {
        if let Some(hash) = self.cached_hash {
            return Ok(hash);
        }
        self.shared.is_hashing.store(true, Ordering::Relaxed);
        let hash = self.call(ENCODE_ACTION, M::hash);
        self.shared.is_hashing.store(false, Ordering::Relaxed);
        hash
    }

    /// Strips the name prefix, which must match this state machine.
    #[inline(always)]
    fn strip_name(bytes: &[u8]) -> Result<&[u8], Error> {
        if let Some(name_and_rest) = bytes.strip_prefix(&[CUSTOM_TAG, M::NAME.len() as u8])
            && let Some(rest) = name_and_rest.strip_prefix(M::NAME.as_bytes())
        {
            return Ok(rest);
        }
        let (other_name, _) = split_machine_name(bytes)?;
        Err(format!("it is for {}", describe_machine(other_name)).into())
    }
}

impl<M: Machine> ReplicatedState<CustomMachine<M>> {
    /// Locks the state machine once for all calls that `run` makes through its argument. Locking for
    /// each call would make the CPU finish the cache misses of one entry before it starts the next.
    pub fn with_machine_locked<T>(&mut self, run: impl FnOnce(&mut Self) -> T) -> T {
        let shared = Arc::clone(&self.machine.shared);
        let mut guard = shared.lock();
        self.machine.locked.replace(Some(guard.take().expect("no earlier run has panicked")));
        let result = run(self);
        *guard = self.machine.locked.take();
        result
    }
}

impl<M: Machine> RawMachine for CustomMachine<M> {
    const CUSTOM_NAME: Option<&'static str> = Some(M::NAME);
    type Command<'a> = M::Command<'a>;

    #[inline(always)]
    fn decode(command: &[u8]) -> Result<M::Command<'_>, Error> {
        let after_name = CustomMachine::<M>::strip_name(command)?;
        let (_session, body) = split_command(after_name)?;
        M::decode(body)
    }

    fn apply(&mut self, context: &Context<'_>, command: M::Command<'_>, out: &mut BytesMut) {
        // `out` may contain responses to other requests, which the state machine must not touch.
        let mut reply = BytesMut::new();
        let apply = |machine: &mut M| machine.apply(context, command, &mut reply);
        let _ = self.call("apply a command", apply);
        out.put_u8(CUSTOM_TAG);
        if !reply.is_empty() {
            out.extend_from_slice(&reply);
        }
    }

    fn query(&self, context: &Context<'_>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        let query = CustomMachine::<M>::strip_name(query)?;
        let mut reply = BytesMut::new();
        // The inner error only rejects this query.
        self.call("answer a query", |machine| Ok(machine.query(context, query, &mut reply)))??;
        if reply.len() > MAX_COMMAND_BYTES {
            let reply_len = reply.len();
            return Err(format!(
                "its reply has {reply_len} bytes, but the limit is {MAX_COMMAND_BYTES}"
            )
            .into());
        }
        out.put_u8(CUSTOM_TAG);
        out.put(reply);
        Ok(())
    }

    fn snapshot(&self) -> SnapshotChunks {
        let snapshot = |machine: &mut M| match machine.as_verified() {
            Some(machine) => Ok(machine.verified_snapshot()),
            None => machine.snapshot(),
        };
        let mut chunks = match self.call(ENCODE_ACTION, snapshot) {
            Ok(chunks) => chunks,
            Err(failure) => return Box::new(iter::once(Err(failure.into()))),
        };
        Box::new(iter::from_fn(move || {
            let next_chunk = || match chunks.next() {
                Some(Err(error)) if !error.is::<UnrestorableError>() => Err(error),
                chunk => Ok(chunk),
            };
            match catch_panic(ENCODE_ACTION, next_chunk) {
                Ok(chunk) => Some(chunk?.map(|chunk| encode_parts(&chunk))),
                Err(failure) => Some(Err(failure.into())),
            }
        }))
    }

    fn part_len(bytes: &[u8]) -> Result<usize, DecodeError> {
        let mut reader = ByteReader::new(bytes);
        read_part(&mut reader).map(|_| reader.offset())
    }

    fn restore(&mut self, context: &Context<'_>, part: &[u8]) -> Result<(), Error> {
        let (is_last, bytes) = read_part(&mut ByteReader::new(part))?;
        // There is no buffer while a bookmark is loaded, since a bookmark holds no state machine
        // data.
        let chunk = self.restore_buffer.as_mut().ok_or("a bookmark contains a chunk")?;
        chunk.extend_from_slice(bytes);
        if !is_last {
            return Ok(());
        }
        let chunk = mem::take(chunk);
        let restore = |machine: &mut M| {
            Ok(match machine.as_verified() {
                Some(machine) => machine
                    .verified_restore(&chunk)
                    .map(|()| Some(default_hash::hash_chunk(&chunk))),
                None => machine.restore(context, &chunk).map(|()| None),
            })
        };
        let result = self.call("restore a snapshot", restore)?;
        // Convert the error to a string. If it kept its type, the loader might mistake it for file
        // corruption.
        self.verified_hash = result.map_err(|error| {
            format!("{} can't read it: {error}", describe_machine(Some(M::NAME)))
        })?;
        Ok(())
    }

    fn verified_hash(&self) -> Option<u128> {
        self.verified_hash
    }

    fn finish_restore(&mut self) {
        if self.restore_buffer.take().is_some() {
            let _ = self.call("restore a snapshot", M::restored);
        }
    }

    fn hash(&self) -> u128 {
        self.compute_hash().unwrap_or_else(|failure| panic!("{failure}"))
    }

    fn try_hash(&mut self) -> Result<u128, Error> {
        let hash = self.compute_hash()?;
        self.cached_hash = Some(hash);
        Ok(hash)
    }

    fn bytes(&self) -> u64 {
        self.memory_bytes
    }

    fn grows(command: &M::Command<'_>) -> bool {
        M::grows(command)
    }

    fn deadline(&self) -> Option<LogTime> {
        self.deadline
    }

    fn expire(&mut self, context: &Context<'_>) {
        // This method is called for every entry, so invalidate the cached hash here.
        self.cached_hash = None;
        let _ = self.call("process expirations", |machine| machine.expire(context));
    }

    fn end_session(&mut self, context: &Context<'_>, name: &[u8]) {
        let _ = self.call("end a session", |machine| machine.end_session(context, name));
    }
}

/// A state machine with sessions but without a node. The simulator checks the nodes' responses
/// against it.
pub struct ReferenceMachine<M>(ReplicatedState<CustomMachine<M>>);

impl<M: Machine> ReferenceMachine<M> {
    /// Creates the reference, and clears the state machine as a node does.
    pub fn new(mut machine: M) -> Result<ReferenceMachine<M>, Error> {
        machine.clear()?;
        let shared = Arc::new(SharedMachine::new(machine));
        Ok(ReferenceMachine(ReplicatedState::new(CustomMachine::new(shared))))
    }

    /// Applies the next entry as its own batch, and returns the response that a node would send.
    pub fn apply(&mut self, entry: EntryRef<'_>) -> Result<BytesMut, Error> {
        let mut response = BytesMut::new();
        self.0.apply(entry, &mut response)?;
        let commit = Commit { index: entry.id().index, changes: Vec::new() };
        self.0.machine.shared.call("commit", |machine| machine.commit(&commit))?;
        Ok(response)
    }

    /// Returns the response that a node would send for a state machine query.
    pub fn query(&self, query: &[u8]) -> Result<BytesMut, Error> {
        let mut encoded = Vec::new();
        let mut response = BytesMut::new();
        encode_query(M::NAME, query, &mut encoded);
        self.0.query_as(None, &encoded, &mut response).map(|()| response)
    }
}
