//! The messages between a node and its *interpreter*, the child process that runs scripts. Each has a kind and
//! a payload, and the ends take turns. Both ends are the same program, so the format can change at any time.
//!
//! ```text
//! node                      interpreter
//!      <-- READY ---------  once, at its start
//!      --- RUN ---------->  a script
//!      <-- LOG -----------  for each redis.log
//!      --- REPLY | HALT -->
//!      <-- CALL ----------  for each redis.call
//!      --- REPLY | HALT -->
//!      <-- REPLY | HALT --  the end of the script; or NO_MEMORY; or UNKNOWN, if it needs the script's text
//! ```

use std::convert::identity;
use std::io;
use std::time::Duration;

use bytes::Bytes;
use raft_model::{ByteReader, Malformed, PutBytes};

use super::limits::MAX_MEMORY;
use super::mailbox::{CHUNK_BYTES, Mailbox};
use crate::redis::Reply;

/// To the interpreter: a [`Job`].
pub(super) const RUN: u8 = b'R';
/// To the interpreter: the reply to a command. To the node: the reply of the script.
pub(super) const REPLY: u8 = b'=';
/// To the interpreter, in place of a reply: abort the script. To the node: a limit has aborted the script,
/// and the payload is the error.
pub(super) const HALT: u8 = b'!';
/// To the node: the script was aborted, since it needs more memory than the node can spare.
pub(super) const NO_MEMORY: u8 = b'M';
/// To the node: the interpreter has started.
pub(super) const READY: u8 = b'+';
/// To the node: the words of a command.
pub(super) const CALL: u8 = b'C';
/// To the node: the level and the text of `redis.log`. Its reply is empty.
pub(super) const LOG: u8 = b'L';
/// To the node: the interpreter has no script with the job's digest. Send the job again, with the text.
pub(super) const UNKNOWN: u8 = b'?';

/// Each word follows its length.
const LENGTH_BYTES: usize = size_of::<u32>();

/// One end of the mailbox, with a buffer in which it encodes its messages.
#[derive(Debug)]
pub(super) struct Link {
    pub(super) mailbox: Mailbox,
    payload: Vec<u8>,
}

impl Link {
    pub(super) const fn new(mailbox: Mailbox) -> Link {
        Link { mailbox, payload: Vec::new() }
    }

    /// Sends a message whose payload `put` writes.
    pub(super) fn send(&mut self, kind: u8, put: impl FnOnce(&mut Vec<u8>)) -> io::Result<()> {
        put(self.draft());
        self.send_draft(kind)
    }

    /// Begins a payload. It is discarded unless [`Link::send_draft`] follows.
    pub(super) fn draft(&mut self) -> &mut Vec<u8> {
        self.payload.clear();
        &mut self.payload
    }

    pub(super) fn send_draft(&mut self, kind: u8) -> io::Result<()> {
        let sent = self.mailbox.send(kind, &self.payload);
        self.payload.clear();
        self.payload.shrink_to(CHUNK_BYTES);
        sent
    }

    /// Waits for the node's reply to the interpreter; `None` if the node has sent `HALT`, or is gone.
    pub(super) fn receive_reply(&mut self) -> Option<Vec<u8>> {
        let (kind, payload) = self.mailbox.receive(usize::MAX).ok()?;
        (kind == REPLY).then_some(payload)
    }
}

pub(super) fn put_reply(reply: &Reply, out: &mut Vec<u8>) {
    // Growing in steps would take up to three times the memory.
    out.reserve(reply.written_bytes());
    reply.write(out);
}

pub(super) fn read_reply(message: &Bytes) -> io::Result<Reply> {
    Reply::read(&mut ByteReader::new(message), message).map_err(io::Error::other)
}

fn put_words(words: &[Bytes], out: &mut Vec<u8>) {
    out.extend((words.len() as u32).to_le_bytes());
    out.reserve(words.iter().map(|word| LENGTH_BYTES + word.len()).sum());
    words.iter().for_each(|word| out.put_long_bytes(word));
}

/// Reads a list of words, and converts each with `make`.
pub(super) fn read_words<'a, Word>(
    reader: &mut ByteReader<'a>,
    make: impl Fn(&'a [u8]) -> Word,
) -> Result<Vec<Word>, Malformed> {
    // Even an empty word has its length.
    let count = reader.count("words", u32::MAX, LENGTH_BYTES)?;
    let mut words = Vec::with_capacity(count);
    for _ in 0..count {
        words.push(make(reader.long_bytes("word", u32::MAX)?));
    }
    Ok(words)
}

/// A script that is to be compiled, and perhaps run. The default for `Words` is what the interpreter decodes.
#[derive(Debug)]
pub(super) struct Job<'a, Words = Vec<&'a [u8]>> {
    /// Whether this is the first script of a client's command or transaction, which resets the time limit. Later
    /// scripts of the same transaction get only the time that is left.
    pub(super) begins_call: bool,
    /// Whether the script is only checked for errors of syntax, and not run.
    pub(super) only_compiles: bool,
    /// The seed of `math.random`.
    pub(super) seed: u32,
    /// How long Lua may compute for all scripts of the command or transaction.
    pub(super) max_time: Duration,
    /// [`Invocation::memory_bytes`](crate::redis::Invocation::memory_bytes).
    pub(super) memory_bytes: usize,
    /// The name under which the interpreter keeps the compiled script.
    pub(super) digest: &'a [u8],
    /// The script's code; `None` if it is the text that was last sent with this digest.
    pub(super) text: Option<&'a [u8]>,
    pub(super) keys: Words,
    pub(super) arguments: Words,
}

impl Job<'_, &[Bytes]> {
    pub(super) fn write(&self, out: &mut Vec<u8>) {
        out.extend([self.begins_call, self.only_compiles, self.text.is_some()].map(u8::from));
        out.extend(self.seed.to_le_bytes());
        out.extend((self.max_time.as_millis() as u64).to_le_bytes());
        out.extend((self.memory_bytes as u64).to_le_bytes());
        out.put_long_bytes(self.digest);
        out.put_long_bytes(self.text.unwrap_or_default());
        put_words(self.keys, out);
        put_words(self.arguments, out);
    }
}

impl<'a> Job<'a> {
    /// The most bytes that Lua may allocate.
    pub(super) fn lua_bytes(&self) -> usize {
        self.memory_bytes.min(MAX_MEMORY)
    }

    /// About how much of the message becomes values of Lua for each run.
    pub(super) fn input_bytes(&self) -> usize {
        let words = self.keys.iter().chain(&self.arguments);
        self.digest.len() + words.map(|word| LENGTH_BYTES + word.len()).sum::<usize>()
    }

    pub(super) fn read(message: &'a [u8]) -> Result<Job<'a>, Malformed> {
        let reader = &mut ByteReader::new(message);
        let begins_call = reader.bool("flag")?;
        let only_compiles = reader.bool("flag")?;
        let has_text = reader.bool("flag")?;
        let seed = reader.u32("seed")?;
        let max_time = Duration::from_millis(reader.u64("time")?);
        let memory_bytes = reader.u64("memory")? as usize;
        let digest = reader.long_bytes("digest", u32::MAX)?;
        let text = has_text.then_some(reader.long_bytes("text", u32::MAX)?);
        let keys = read_words(reader, identity)?;
        let arguments = read_words(reader, identity)?;
        Ok(Job {
            begins_call,
            only_compiles,
            seed,
            max_time,
            memory_bytes,
            digest,
            text,
            keys,
            arguments,
        })
    }
}
