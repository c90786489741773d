//! Lets a program's [`Machine`] run inside [`Replicated`].

use std::sync::Arc;
use std::sync::atomic::Ordering;
use std::{iter, mem};

use bytes::{BufMut, BytesMut};
use raft_model::{ByteReader, EntryRef, LogTime, Malformed};

use super::shared::{MachineFailure, Shared, guarded};
use super::{OWN, describe, encode_query, parts_of, read_part, split_command, split_name};
use crate::machine::fields::MAX_COMMAND_BYTES;
use crate::machine::state::Replicated;
use crate::machine::{Chunks, Commit, Context, Error, Machine, Native};

const ENCODE: &str = "encode its state";

/// Keeps a machine's bytes apart from those of the node. A clone refers to the same machine.
///
/// Where [`Native`] allows no error, a failure stays in [`Shared`]. So check that after each entry.
pub struct Own<M> {
    pub shared: Arc<Shared<M>>,
    /// Set from [`Own::for_restore`] until the last chunk. A long chunk is stored as several parts, which this
    /// collects.
    restored_chunk: Option<Vec<u8>>,
    /// The machine's hash, from when it was computed until the next entry.
    known_hash: Option<u128>,
    /// What the machine said at the last [`Own::measure`]. The event loop reads these, since it can't ask.
    bytes: u64,
    pub disk_bytes: u64,
    deadline: Option<LogTime>,
}

impl<M> Clone for Own<M> {
    fn clone(&self) -> Own<M> {
        Own { shared: Arc::clone(&self.shared), restored_chunk: None, ..*self }
    }
}

impl<M: Machine> Own<M> {
    pub const fn new(shared: Arc<Shared<M>>) -> Own<M> {
        Own {
            shared,
            restored_chunk: None,
            known_hash: None,
            bytes: 0,
            disk_bytes: 0,
            deadline: None,
        }
    }

    /// For a machine that was cleared, and gets a snapshot next.
    pub fn for_restore(shared: Arc<Shared<M>>) -> Own<M> {
        Own { restored_chunk: Some(Vec::new()), ..Own::new(shared) }
    }

    /// Asks the machine for its size and its deadline.
    pub fn measure(&mut self) -> Result<(), MachineFailure> {
        self.bytes = self.shared.call("tell its size", |machine| Ok(machine.bytes()))?;
        self.disk_bytes = self.shared.call("tell its size", M::disk_bytes)?;
        self.deadline = self.shared.call("tell its deadline", |machine| machine.deadline())?;
        Ok(())
    }

    fn compute_hash(&self) -> Result<u128, MachineFailure> {
        if let Some(hash) = self.known_hash {
            return Ok(hash);
        }
        self.shared.is_hashing.store(true, Ordering::Relaxed);
        let hash = self.shared.call(ENCODE, M::hash);
        self.shared.is_hashing.store(false, Ordering::Relaxed);
        hash
    }

    /// The bytes after the name, which must be this machine's.
    fn strip_name(bytes: &[u8]) -> Result<&[u8], Error> {
        match split_name(bytes)? {
            (Some(name), rest) if name == M::NAME => Ok(rest),
            (other, _) => Err(format!("it is for {}", describe(other)).into()),
        }
    }
}

impl<M: Machine> Native for Own<M> {
    const OWN_NAME: Option<&'static str> = Some(M::NAME);
    type Command<'a> = M::Command<'a>;

    fn decode(command: &[u8]) -> Result<M::Command<'_>, Error> {
        let after_name = Own::<M>::strip_name(command)?;
        let (_session, own_command) = split_command(after_name)?;
        M::decode(own_command)
    }

    fn apply(&mut self, context: &Context<'_>, command: M::Command<'_>, out: &mut BytesMut) {
        // `out` may have the answers to other requests, which the machine must not touch.
        let mut reply = BytesMut::new();
        let apply = |machine: &mut M| machine.apply(context, command, &mut reply);
        let _ = self.shared.call("apply a command", apply);
        out.put_u8(OWN);
        out.put(reply);
    }

    fn query(&self, context: &Context<'_>, query: &[u8], out: &mut BytesMut) -> Result<(), Error> {
        let query = Own::<M>::strip_name(query)?;
        let mut reply = BytesMut::new();
        // The inner error only refuses this query.
        self.shared
            .call("answer a query", |machine| Ok(machine.query(context, query, &mut reply)))??;
        if reply.len() > MAX_COMMAND_BYTES {
            let bytes = reply.len();
            return Err(
                format!("its reply has {bytes} bytes, {MAX_COMMAND_BYTES} are allowed").into()
            );
        }
        out.put_u8(OWN);
        out.put(reply);
        Ok(())
    }

    fn snapshot(&self) -> Chunks {
        let mut chunks = match self.shared.call(ENCODE, |machine| machine.snapshot()) {
            Ok(chunks) => chunks,
            Err(failure) => return Box::new(iter::once(Err(failure.into()))),
        };
        Box::new(iter::from_fn(move || match guarded(ENCODE, || chunks.next().transpose()) {
            Ok(chunk) => Some(Ok(parts_of(&chunk?))),
            Err(failure) => Some(Err(failure.into())),
        }))
    }

    fn part_bytes(bytes: &[u8]) -> Result<usize, Malformed> {
        let mut reader = ByteReader::new(bytes);
        read_part(&mut reader).map(|_| reader.offset())
    }

    fn restore(&mut self, context: &Context<'_>, part: &[u8]) -> Result<(), Error> {
        let (is_last, bytes) = read_part(&mut ByteReader::new(part))?;
        let chunk = self.restored_chunk.as_mut().ok_or("a bookmark contains a chunk")?;
        chunk.extend_from_slice(bytes);
        if !is_last {
            return Ok(());
        }
        let chunk = mem::take(chunk);
        let restore = |machine: &mut M| Ok(machine.restore(context, &chunk));
        let restored = self.shared.call("restore a snapshot", restore)?;
        // Turn the error into text. If it kept its type, the loader might mistake it for damage to the file.
        restored
            .map_err(|error| format!("{} can't read it: {error}", describe(Some(M::NAME))).into())
    }

    fn restored(&mut self) {
        if self.restored_chunk.take().is_some() {
            let _ = self.shared.call("restore a snapshot", M::restored);
        }
    }

    fn hash(&self) -> u128 {
        self.compute_hash().unwrap_or_else(|failure| panic!("{failure}"))
    }

    fn try_hash(&mut self) -> Result<u128, Error> {
        let hash = self.compute_hash()?;
        self.known_hash = Some(hash);
        Ok(hash)
    }

    fn bytes(&self) -> u64 {
        self.bytes
    }

    fn grows(command: &M::Command<'_>) -> bool {
        M::grows(command)
    }

    fn deadline(&self) -> Option<LogTime> {
        self.deadline
    }

    fn expire(&mut self, context: &Context<'_>) {
        // Every entry has this call.
        self.known_hash = None;
        let _ = self.shared.call("do what is due", |machine| machine.expire(context));
    }

    fn end_session(&mut self, context: &Context<'_>, name: &[u8]) {
        let _ = self.shared.call("end a session", |machine| machine.end_session(context, name));
    }
}

/// A machine with its sessions, and without a node. The simulator uses it as the reference for the nodes' answers.
pub struct Model<M>(Replicated<Own<M>>);

impl<M: Machine> Model<M> {
    /// Clears the machine, as a node does.
    pub fn new(mut machine: M) -> Result<Model<M>, Error> {
        machine.clear()?;
        let shared = Arc::new(Shared::new(machine));
        Ok(Model(Replicated::new(Own::new(shared))))
    }

    /// Applies the next entry as a batch, and returns the answer that a node sends for it.
    pub fn apply(&mut self, entry: EntryRef<'_>) -> Result<BytesMut, Error> {
        let mut answer = BytesMut::new();
        self.0.apply(entry, &mut answer)?;
        let commit = Commit { index: entry.id().index, changes: Vec::new() };
        self.0.machine.shared.call("commit", |machine| machine.commit(&commit))?;
        Ok(answer)
    }

    /// The answer that a node sends for a query of the machine.
    pub fn query(&self, query: &[u8]) -> Result<BytesMut, Error> {
        let mut named = Vec::new();
        let mut answer = BytesMut::new();
        encode_query(M::NAME, query, &mut named);
        self.0.query_as(None, &named, &mut answer).map(|()| answer)
    }
}
