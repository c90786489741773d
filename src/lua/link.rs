//! The messages between a node and its *interpreter*, the child process that runs scripts. Each is a four-byte
//! length, a one-byte kind, and a payload. Both ends are the same program, so the format can change at any time.
//!
//! ```text
//! node                      interpreter
//!      <-- READY ---------  once, at its start
//!      --- RUN ---------->  a script
//!      <-- LOG -----------  for each redis.log
//!      <-- CALL ----------  for each redis.call
//!      --- REPLY | HALT -->
//!      <-- REPLY | HALT --  the end of the script; or NO_MEMORY; or UNKNOWN, if it needs the script's text
//! ```

use std::convert::Infallible;
use std::io::{self, BufReader, PipeReader, PipeWriter, Read, Write};
use std::time::Duration;

use bytes::Bytes;

use super::limits::MAX_MEMORY;
use crate::model::{ByteReader, Malformed, PutBytes};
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
/// To the node: the level and the text of `redis.log`. It has no answer.
pub(super) const LOG: u8 = b'L';
/// To the node: the interpreter has no script with the job's digest. Send the job again, with the text.
pub(super) const UNKNOWN: u8 = b'?';

const BUFFER_BYTES: usize = 64 << 10;

/// A message begins with the length of its payload, and its kind.
const LENGTH_BYTES: usize = 4;
const HEAD_BYTES: usize = LENGTH_BYTES + 1;

/// One end of the two pipes.
#[derive(Debug)]
pub(super) struct Link<S>(BufReader<FlushBeforeRead<S>>);

/// Buffers outgoing messages, and writes them before each read. So neither end can wait for the answer to a
/// message that is still in its buffer.
#[derive(Debug)]
struct FlushBeforeRead<S> {
    stream: S,
    unsent: Vec<u8>,
}

impl<S: Write> FlushBeforeRead<S> {
    fn flush(&mut self) -> io::Result<()> {
        let sent = self.stream.write_all(&self.unsent);
        self.unsent.clear();
        self.unsent.shrink_to(BUFFER_BYTES);
        sent
    }
}

impl<S: Read + Write> Read for FlushBeforeRead<S> {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.flush()?;
        self.stream.read(bytes)
    }
}

/// A pipe for each direction. With one socket for both, each read would also wake the end that waits for the
/// answer.
#[derive(Debug)]
pub(super) struct Pipes {
    pub(super) input: PipeReader,
    pub(super) output: PipeWriter,
}

impl Read for Pipes {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.input.read(bytes)
    }
}

impl Write for Pipes {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        self.output.write(bytes)
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}

impl<S: Read + Write> Link<S> {
    pub(super) fn new(stream: S) -> Link<S> {
        Link(BufReader::with_capacity(BUFFER_BYTES, FlushBeforeRead { stream, unsent: Vec::new() }))
    }

    pub(super) fn stream(&mut self) -> &mut S {
        &mut self.0.get_mut().stream
    }

    /// Queues a message. It is written by the next flush, or before this end waits for a message.
    pub(super) fn send(&mut self, kind: u8, put: impl FnOnce(&mut Vec<u8>)) {
        let Ok(()) = self.try_send(kind, |out| {
            put(out);
            Ok::<_, Infallible>(())
        });
    }

    /// Like [`Link::send`], but queues nothing if `put` fails.
    pub(super) fn try_send<E>(
        &mut self,
        kind: u8,
        put: impl FnOnce(&mut Vec<u8>) -> Result<(), E>,
    ) -> Result<(), E> {
        let out = &mut self.0.get_mut().unsent;
        let start = out.len();
        // The length is filled in when it is known.
        out.extend([0; LENGTH_BYTES]);
        out.push(kind);
        if let Err(error) = put(out) {
            out.truncate(start);
            return Err(error);
        }
        let length = (out.len() - start - HEAD_BYTES) as u32;
        out[start..][..LENGTH_BYTES].copy_from_slice(&length.to_le_bytes());
        Ok(())
    }

    pub(super) fn flush(&mut self) -> io::Result<()> {
        self.0.get_mut().flush()
    }

    /// Waits for the next message, and returns its kind and its payload.
    pub(super) fn receive(&mut self, max_bytes: usize) -> io::Result<(u8, Bytes)> {
        let mut head = [0; HEAD_BYTES];
        self.0.read_exact(&mut head)?;
        let [length @ .., kind] = head;
        let length = u32::from_le_bytes(length) as usize;
        if length > max_bytes {
            return Err(io::ErrorKind::InvalidData.into());
        }
        let mut payload = vec![0; length];
        self.0.read_exact(&mut payload)?;
        Ok((kind, payload.into()))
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

pub(super) fn read_words(
    reader: &mut ByteReader<'_>,
    message: &Bytes,
) -> Result<Vec<Bytes>, Malformed> {
    // Even an empty word has its length.
    let count = reader.count("words", u32::MAX, size_of::<u32>())?;
    let mut words = Vec::with_capacity(count);
    for _ in 0..count {
        words.push(message.slice_ref(reader.long_bytes("word", u32::MAX)?));
    }
    Ok(words)
}

/// A script that is to be compiled, and perhaps run.
#[derive(Debug)]
pub(super) struct Job<'a> {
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
    pub(super) keys: &'a [Bytes],
    pub(super) arguments: &'a [Bytes],
}

impl Job<'_> {
    /// The most bytes that Lua may allocate.
    pub(super) fn lua_bytes(&self) -> usize {
        self.memory_bytes.min(MAX_MEMORY)
    }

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

    /// Decodes a job, and lends it to `then`. It can't be returned, since it borrows the decoded lists of words.
    pub(super) fn read<T>(
        message: &Bytes,
        then: impl FnOnce(&Job<'_>) -> T,
    ) -> Result<T, Malformed> {
        let reader = &mut ByteReader::new(message);
        let begins_call = reader.bool("flag")?;
        let only_compiles = reader.bool("flag")?;
        let has_text = reader.bool("flag")?;
        let seed = reader.u32("seed")?;
        let max_time = Duration::from_millis(reader.u64("time")?);
        let memory_bytes = reader.u64("memory")? as usize;
        let digest = reader.long_bytes("digest", u32::MAX)?;
        let text = has_text.then_some(reader.long_bytes("text", u32::MAX)?);
        let keys = &read_words(reader, message)?;
        let arguments = &read_words(reader, message)?;
        Ok(then(&Job {
            begins_call,
            only_compiles,
            seed,
            max_time,
            memory_bytes,
            digest,
            text,
            keys,
            arguments,
        }))
    }
}
