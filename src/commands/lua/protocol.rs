//! The messages between a node and its interpreter. Each message has a kind and a payload, and the
//! two sides send alternately. Both sides are the same executable, so the format can change at any
//! time.
//!
//! ```text
//! node                       interpreter
//!      <-- READY ----------  once, at startup
//!      --- RUN ----------->  a script
//!      <-- LOG ------------  for each redis.log
//!      --- REPLY | ABORT -->
//!      <-- CALL -----------  for each redis.call
//!      --- REPLY | ABORT -->
//!      <-- REPLY | ABORT --  the script's result; or NO_MEMORY, or NEEDS_SOURCE
//! ```

use std::convert::identity;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use raft_model::{ByteReader, DecodeError, PutBytes};

use super::limits::MAX_LUA_BYTES;
use super::mailbox::{CHUNK_BYTES, Mailbox};
use crate::redis::Reply;

/// To the interpreter: a [`RunRequest`].
pub(super) const RUN: u8 = b'R';
/// To the interpreter: the reply to a command. To the node: the reply of the script.
pub(super) const REPLY: u8 = b'=';
/// To the interpreter, in place of a reply: abort the script. To the node: a limit has aborted the script,
/// and the payload is the error.
pub(super) const ABORT: u8 = b'!';
/// To the node: the script was aborted, since it needs more memory than the node can spare.
pub(super) const NO_MEMORY: u8 = b'M';
/// To the node: the interpreter has started.
pub(super) const READY: u8 = b'+';
/// To the node: a command and its arguments.
pub(super) const CALL: u8 = b'C';
/// To the node: the level and the text of `redis.log`. Its reply is empty.
pub(super) const LOG: u8 = b'L';
/// To the node: the interpreter has no script with the request's digest. Resend the request with
/// the source code.
pub(super) const NEEDS_SOURCE: u8 = b'?';

/// The size of the length prefix of each argument.
const LENGTH_PREFIX_BYTES: usize = size_of::<u32>();

/// One side of the shared-memory mailbox, with a buffer for encoding outgoing messages.
#[derive(Debug)]
pub(super) struct MessageChannel {
    pub(super) mailbox: Mailbox,
    payload: Vec<u8>,
}

impl MessageChannel {
    pub(super) const fn new(mailbox: Mailbox) -> MessageChannel {
        MessageChannel { mailbox, payload: Vec::new() }
    }

    /// Sends a message whose payload is written by `write_payload`.
    pub(super) fn send(
        &mut self,
        kind: u8,
        write_payload: impl FnOnce(&mut Vec<u8>),
    ) -> io::Result<()> {
        write_payload(self.start_message());
        self.finish_message(kind)
    }

    /// Returns an empty payload buffer. Its contents are sent only if
    /// [`MessageChannel::finish_message`] is called next.
    pub(super) fn start_message(&mut self) -> &mut Vec<u8> {
        self.payload.clear();
        &mut self.payload
    }

    pub(super) fn finish_message(&mut self, kind: u8) -> io::Result<()> {
        let result = self.mailbox.send(kind, &self.payload);
        self.payload.clear();
        self.payload.shrink_to(CHUNK_BYTES);
        result
    }

    /// Waits for the node's reply. Returns `None` if the node sent `ABORT` or has disconnected.
    pub(super) fn receive_reply(&mut self) -> Option<Vec<u8>> {
        let (kind, payload) = self.mailbox.receive(usize::MAX).ok()?;
        (kind == REPLY).then_some(payload)
    }
}

pub(super) fn put_reply(reply: &Reply, out: &mut Vec<u8>) {
    // Growing the buffer incrementally would take up to three times the memory.
    out.reserve(reply.encoded_len());
    reply.write(out);
}

pub(super) fn read_reply(message: &Bytes) -> io::Result<Reply> {
    Reply::read(&mut ByteReader::new(message), message).map_err(io::Error::other)
}

fn put_args(args: &[Bytes], out: &mut Vec<u8>) {
    out.extend((args.len() as u32).to_le_bytes());
    out.reserve(args.iter().map(|arg| LENGTH_PREFIX_BYTES + arg.len()).sum());
    args.iter().for_each(|arg| out.put_long_bytes(arg));
}

/// Reads a list of arguments, and passes each through `convert`.
pub(super) fn read_args<'a, T>(
    reader: &mut ByteReader<'a>,
    convert: impl Fn(&'a [u8]) -> T,
) -> Result<Vec<T>, DecodeError> {
    // Even an empty argument has a length prefix.
    let count = reader.count("words", u32::MAX, LENGTH_PREFIX_BYTES)?;
    let mut args = Vec::with_capacity(count);
    for _ in 0..count {
        args.push(convert(reader.long_bytes("word", u32::MAX)?));
    }
    Ok(args)
}

/// A request to compile a script and, usually, run it. The default list type is the one that the
/// interpreter decodes into.
#[derive(Debug)]
pub(super) struct RunRequest<'a, List = Vec<&'a [u8]>> {
    /// Whether this is the first script of a client's command or transaction, which resets the time
    /// limit. Later scripts of the same transaction get only the remaining time.
    pub(super) starts_call: bool,
    /// Whether the script is only checked for syntax errors, and not run.
    pub(super) compile_only: bool,
    /// The seed of `math.random`.
    pub(super) seed: u32,
    /// How long Lua may compute for all scripts of the command or transaction.
    pub(super) max_time: Duration,
    /// The memory that the node can spare for the script's Lua values.
    pub(super) max_memory_bytes: usize,
    /// The key under which the interpreter caches the compiled script.
    pub(super) digest: &'a [u8],
    /// The script's source code; `None` if it is the source that was last sent with this digest.
    pub(super) source: Option<&'a [u8]>,
    pub(super) keys: List,
    pub(super) args: List,
}

impl RunRequest<'_, &[Bytes]> {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        out.extend([self.starts_call, self.compile_only, self.source.is_some()].map(u8::from));
        out.extend(self.seed.to_le_bytes());
        out.extend((self.max_time.as_millis() as u64).to_le_bytes());
        out.extend((self.max_memory_bytes as u64).to_le_bytes());
        out.put_long_bytes(self.digest);
        out.put_long_bytes(self.source.unwrap_or_default());
        put_args(self.keys, out);
        put_args(self.args, out);
    }
}

impl<'a> RunRequest<'a> {
    /// Returns the maximum number of bytes that Lua may allocate.
    pub(super) fn lua_memory_limit(&self) -> usize {
        self.max_memory_bytes.min(MAX_LUA_BYTES)
    }

    /// Returns roughly how many bytes of the request are converted to Lua values on each run.
    pub(super) fn input_bytes(&self) -> usize {
        let args = self.keys.iter().chain(&self.args);
        self.digest.len() + args.map(|arg| LENGTH_PREFIX_BYTES + arg.len()).sum::<usize>()
    }

    pub(super) fn decode(message: &'a [u8]) -> Result<RunRequest<'a>, DecodeError> {
        let reader = &mut ByteReader::new(message);
        let starts_call = reader.bool("flag")?;
        let compile_only = reader.bool("flag")?;
        let has_source = reader.bool("flag")?;
        let seed = reader.u32("seed")?;
        let max_time = Duration::from_millis(reader.u64("time")?);
        let max_memory_bytes = reader.u64("memory")? as usize;
        let digest = reader.long_bytes("digest", u32::MAX)?;
        let source = has_source.then_some(reader.long_bytes("text", u32::MAX)?);
        let keys = read_args(reader, identity)?;
        let args = read_args(reader, identity)?;
        Ok(RunRequest {
            starts_call,
            compile_only,
            seed,
            max_time,
            max_memory_bytes,
            digest,
            source,
            keys,
            args,
        })
    }
}
