//! The Redis requests that a gate sends to the nodes, and their responses. See
//! docs/specs/state-machine.md for the encodings.
//!
//! The gate collects the *calls* of many clients, each a command or a transaction, into a
//! [`Batch`]. The node's response contains a [`CallOutcome`] for each call that it ran, followed by
//! a [`ResponseTrailer`] if the gate requested one.
//!
//! Decoders take the whole message as `source`, so that their results can share its memory.

use std::cell::Cell;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use raft_model::{ByteReader, DecodeError, Index, LogTime, PutBytes};
use raft_state::kv::MapKind;
use raft_state::kv::effect::EXECUTED_RESPONSE_TAG;
use raft_state::machine::fields::reader_after_tag;

use super::reply_codec::{read_bytes, read_list};
use super::report::{BatchReport, REPORT_TAG, ReportRequest};
use super::{Database, Reply};

/// The maximum accepted wall-clock time, in milliseconds. It is far below `i64::MAX`, so sums of
/// times can't overflow.
pub(super) const MAX_WALL_CLOCK_MS: i64 = 1 << 52;

/// The encoded size of a length or a count.
const COUNT_BYTES: usize = size_of::<u32>();

/// The tags for the kinds of call.
const COMMAND_TAG: u8 = 0;
const TRANSACTION_TAG: u8 = 1;
const FIRST_ATTEMPT_TAG: u8 = 2;

/// The bit in a call's tag that encodes [`Call::is_tracked`].
const TRACKED_FLAG: u8 = 0x80;

/// The first byte of a [`WaitCondition`]. No reply begins with it.
const WAIT_TAG: u8 = b'W';

/// The encoding of [`CallOutcome::Skipped`]. After the calls of a batch, it precedes
/// [`Batch::express`].
const SKIP_TAG: u8 = b'S';

/// In a response, the first byte of a `redis.log` line; no reply starts with it either. After the
/// calls of a batch, it encodes [`Batch::wants_log`].
const LOG_LINE_TAG: u8 = b'L';

/// The maximum length of a response that the gate decodes completely. In a longer response, it
/// leaves collections encoded.
const MAX_EAGER_DECODE_BYTES: usize = 256 << 10;

/// Decodes a reply, which shares the memory of the whole response.
type ReplyDecoder = fn(&mut ByteReader<'_>, &Bytes) -> Result<Reply, DecodeError>;

/// The error returned by [`Batch::decode_with_limit`].
#[derive(Debug)]
pub enum BatchDecodeError {
    Malformed(DecodeError),
    OutOfMemory,
}

/// The memory that the vectors of a batch may still use while it is decoded; `None` once the limit
/// has been exceeded. An empty argument takes eight times as much memory as its encoding.
struct DecodeBudget(Cell<Option<usize>>);

impl DecodeBudget {
    /// Reads a list, or fails if it would exceed the budget.
    fn read_list<'a, T>(
        &self,
        reader: &mut ByteReader<'a>,
        read_item: impl FnMut(&mut ByteReader<'a>) -> Result<T, DecodeError>,
    ) -> Result<Vec<T>, DecodeError> {
        let DecodeBudget(remaining) = self;
        // Peek at the count. Each item takes at least 1 byte of input.
        let count = reader.clone().count("items", u32::MAX, 1)?;
        // A vector that has grown may be half empty.
        let bytes = 2 * count * size_of::<T>();
        remaining.set(remaining.get().and_then(|remaining| remaining.checked_sub(bytes)));
        if remaining.get().is_none() {
            // This error only stops the decoder. `decode_with_limit` reports `OutOfMemory` instead.
            return Err(reader.invalid("items", 0, count as u64));
        }
        read_list(reader, read_item)
    }
}

/// Calls from any number of clients, executed in order. The node executes at least one call, but
/// may stop after any of them. It then returns fewer outcomes, and the gate resends the remaining
/// calls.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Batch {
    /// The gate's wall-clock time, in milliseconds since the Unix epoch.
    pub wall_clock_ms: i64,
    /// The seed for the random choices of commands, such as `SPOP`.
    pub seed: u64,
    /// The scripts available to `EVALSHA`. Nodes know no other scripts.
    pub scripts: Vec<Script>,
    pub calls: Vec<Call>,
    /// Whether the response should include the lines that scripts write with `redis.log`.
    pub wants_log: bool,
    /// If set, the response should include a [`BatchReport`] with execution statistics and the keys
    /// that tracked calls have read.
    pub report: Option<ReportRequest>,
    /// Set in a read that passes others at its gate. The node skips its calls with large replies.
    pub express: Option<Express>,
}

/// What a gate says about the reads that an express batch passes.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub struct Express {
    /// How long the oldest one has waited.
    pub queue_delay_ms: u32,
}

/// The data that follows the outcomes in a response.
#[derive(Debug, Default)]
pub struct ResponseTrailer {
    /// The `redis.log` lines. Each is a level, a space and a message.
    pub script_log: Vec<Bytes>,
    pub report: Option<BatchReport>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Script {
    /// The name that `EVALSHA` uses: the SHA-1 of the source code in lower-case hex. Nodes don't
    /// verify it.
    pub digest: Bytes,
    /// The Lua source code.
    pub text: Bytes,
}

/// One command, or the commands between `MULTI` and `EXEC`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Call {
    pub database: Database,
    /// If false, the call has exactly one command.
    pub is_transaction: bool,
    /// Whether this is the first attempt of a blocking command, such as `BLPOP`. It must leave one element
    /// for each client that is already waiting, so that clients are served in order of arrival.
    pub is_first_attempt: bool,
    /// Whether the client uses `CLIENT TRACKING`, so that the [`BatchReport`] must list the keys
    /// that the call reads.
    pub is_tracked: bool,
    /// If one of these keys has changed, no command runs, and the reply is [`Reply::NullArray`].
    pub watched: Vec<WatchedKey>,
    /// The name and arguments of each command.
    pub commands: Vec<Vec<Bytes>>,
}

/// The state of a key at the time of `WATCH`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct WatchedKey {
    /// The store key.
    pub key: Bytes,
    /// The index of the entry that last wrote the key; 0 if the key was absent.
    pub mod_index: Index,
    /// The key's expiry time; 0 if it had no TTL.
    pub expires_at: LogTime,
}

/// The outcome of a call.
#[derive(Clone, PartialEq, Debug)]
pub enum CallOutcome {
    Reply(Reply),
    /// A blocking command found nothing. Its client waits, and the gate resends the command when a
    /// key is ready.
    Wait(WaitCondition),
    /// The reply is too large for an [express](Batch::express) batch.
    Skipped,
}

/// What a blocking command waits for. If it times out, the reply is [`Reply::NullArray`].
#[derive(Clone, PartialEq, Debug)]
pub struct WaitCondition {
    /// The type of the keys. A list or sorted set is ready if it exists, a stream if it has
    /// changed.
    pub kind: MapKind,
    /// The store keys.
    pub keys: Vec<Bytes>,
    /// How long the client waits; `None` means forever.
    pub timeout: Option<Duration>,
    /// The command for the next attempt; empty if it is unchanged. `XREAD` uses this to replace `$`
    /// with the stream's last id at the time of the first attempt.
    pub retry_command: Vec<Bytes>,
}

impl Call {
    /// Creates a call with a single command.
    pub fn single(database: Database, args: Vec<Bytes>) -> Call {
        Call { database, commands: vec![args], ..Call::default() }
    }

    /// Returns the length of the encoded call.
    pub fn encoded_len(&self) -> usize {
        /// The database, the kind, and the counts of watched keys and of commands.
        const HEADER_BYTES: usize = 2 + 2 * COUNT_BYTES;
        /// The key's length prefix, modification index and expiry time.
        const WATCHED_KEY_BYTES: usize = COUNT_BYTES + 2 * size_of::<u64>();
        let watched_lens = self.watched.iter().map(|watched| WATCHED_KEY_BYTES + watched.key.len());
        let command_lens = self.commands.iter().map(|args| COUNT_BYTES + args_encoded_len(args));
        HEADER_BYTES + watched_lens.sum::<usize>() + command_lens.sum::<usize>()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.database.number());
        let kind = match self {
            Call { is_transaction: true, .. } => TRANSACTION_TAG,
            Call { is_first_attempt: true, .. } => FIRST_ATTEMPT_TAG,
            _ => COMMAND_TAG,
        };
        out.put_u8(if self.is_tracked { kind | TRACKED_FLAG } else { kind });
        put_list(&self.watched, out, |watched, out| {
            out.put_long_bytes(&watched.key);
            out.put_u64_le(watched.mod_index.0);
            out.put_u64_le(watched.expires_at.0);
        });
        put_list(&self.commands, out, |args, out| put_args(args, out));
    }

    fn decode(
        reader: &mut ByteReader<'_>,
        source: &Bytes,
        budget: &DecodeBudget,
    ) -> Result<Call, DecodeError> {
        let db_number = reader.u8("database")?;
        let invalid = |_| reader.invalid("database", 1, db_number.into());
        let database = Database::new(db_number.into()).map_err(invalid)?;
        let kind = reader.u8("kind of call")?;
        let is_tracked = kind & TRACKED_FLAG != 0;
        let kind = kind & !TRACKED_FLAG;
        if !matches!(kind, COMMAND_TAG | TRANSACTION_TAG | FIRST_ATTEMPT_TAG) {
            return Err(reader.invalid("kind of call", 1, kind.into()));
        }
        let is_transaction = kind == TRANSACTION_TAG;
        let is_first_attempt = kind == FIRST_ATTEMPT_TAG;
        let watched = budget.read_list(reader, |reader| {
            let key = read_bytes(reader, source)?;
            let mod_index = Index(reader.u64("modification index")?);
            let expires_at = LogTime(reader.u64("log time")?);
            Ok(WatchedKey { key, mod_index, expires_at })
        })?;
        let commands = budget.read_list(reader, |reader| {
            budget.read_list(reader, |reader| read_bytes(reader, source))
        })?;
        if !is_transaction && commands.len() != 1 {
            return Err(reader.invalid("commands", 0, commands.len() as u64));
        }
        Ok(Call { database, is_transaction, is_first_attempt, is_tracked, watched, commands })
    }
}

impl Batch {
    /// Encodes the batch as the payload of `ClientRequest::execute` or
    /// `ClientRequest::execute_read`.
    pub fn encode(&self) -> Vec<u8> {
        /// An upper bound for everything except the scripts and the calls.
        const FIXED_BYTES: usize = 40;
        let script_len =
            |script: &Script| 2 * COUNT_BYTES + script.digest.len() + script.text.len();
        let script_bytes: usize = self.scripts.iter().map(script_len).sum();
        let call_bytes: usize = self.calls.iter().map(Call::encoded_len).sum();
        let mut out = Vec::with_capacity(FIXED_BYTES + script_bytes + call_bytes);
        out.put_i64_le(self.wall_clock_ms);
        out.put_u64_le(self.seed);
        put_list(&self.scripts, &mut out, |script, out| {
            out.put_long_bytes(&script.digest);
            out.put_long_bytes(&script.text);
        });
        put_list(&self.calls, &mut out, Call::encode);
        if self.wants_log {
            out.put_u8(LOG_LINE_TAG);
        }
        if let Some(request) = self.report {
            request.encode(&mut out);
        }
        if let Some(express) = self.express {
            out.put_u8(SKIP_TAG);
            out.put_u32_le(express.queue_delay_ms);
        }
        out
    }

    pub fn decode(source: &Bytes) -> Result<Batch, DecodeError> {
        Batch::decode_with_budget(source, &DecodeBudget(Cell::new(Some(usize::MAX))))
    }

    /// Decodes a batch using at most `memory_bytes` of memory. Also returns the unused part of that
    /// limit.
    pub fn decode_with_limit(
        source: &Bytes,
        memory_bytes: usize,
    ) -> Result<(Batch, usize), BatchDecodeError> {
        let budget = DecodeBudget(Cell::new(Some(memory_bytes)));
        let batch = Batch::decode_with_budget(source, &budget);
        let DecodeBudget(remaining) = budget;
        let remaining = remaining.get().ok_or(BatchDecodeError::OutOfMemory)?;
        Ok((batch.map_err(BatchDecodeError::Malformed)?, remaining))
    }

    fn decode_with_budget(source: &Bytes, budget: &DecodeBudget) -> Result<Batch, DecodeError> {
        let mut reader = ByteReader::new(source);
        let wall_clock_ms =
            reader.bounded_u64("wall clock", MAX_WALL_CLOCK_MS.cast_unsigned())?.cast_signed();
        let seed = reader.u64("seed")?;
        let scripts = budget.read_list(&mut reader, |reader| {
            Ok(Script { digest: read_bytes(reader, source)?, text: read_bytes(reader, source)? })
        })?;
        let calls = budget.read_list(&mut reader, |reader| Call::decode(reader, source, budget))?;
        let wants_log = source.get(reader.offset()) == Some(&LOG_LINE_TAG);
        if wants_log {
            reader.u8("flag")?;
        }
        let wants_report = source.get(reader.offset()) == Some(&REPORT_TAG);
        let report = wants_report.then(|| ReportRequest::decode(&mut reader)).transpose()?;
        let mut express = None;
        if source.get(reader.offset()) == Some(&SKIP_TAG) {
            reader.u8("flag")?;
            express = Some(Express { queue_delay_ms: reader.u32("queue delay")? });
        }
        reader.finish()?;
        Ok(Batch { wall_clock_ms, seed, scripts, calls, wants_log, report, express })
    }
}

impl CallOutcome {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            CallOutcome::Reply(reply) => {
                // Growing the buffer incrementally would take up to three times the memory.
                out.reserve(reply.encoded_len());
                reply.write(out);
            }
            CallOutcome::Wait(wait) => {
                out.put_slice(&[WAIT_TAG, wait.kind as u8]);
                put_args(&wait.keys, out);
                // 0 encodes "no timeout", so a real timeout is rounded up to at least 1 ms.
                let to_millis = |time: Duration| time.as_nanos().div_ceil(1_000_000).max(1);
                let timeout_ms = wait.timeout.map_or(0, to_millis);
                out.put_u64_le(timeout_ms.try_into().unwrap_or(u64::MAX));
                put_args(&wait.retry_command, out);
            }
            CallOutcome::Skipped => out.put_u8(SKIP_TAG),
        }
    }

    /// Decodes the response to a batch: the outcomes of a prefix of its calls.
    pub fn decode_all(response: &Bytes) -> Result<Vec<CallOutcome>, DecodeError> {
        CallOutcome::decode_response(response, Reply::read).map(|(outcomes, _)| outcomes)
    }

    /// Decodes a response and its trailer for a gate. In a long response, each collection stays a
    /// [`Reply::Encoded`].
    pub fn decode_for_forwarding(
        response: &Bytes,
    ) -> Result<(Vec<CallOutcome>, ResponseTrailer), DecodeError> {
        let is_short = response.len() <= MAX_EAGER_DECODE_BYTES;
        CallOutcome::decode_response(
            response,
            if is_short { Reply::read } else { Reply::read_lazily },
        )
    }

    fn decode_response(
        response: &Bytes,
        read_reply: ReplyDecoder,
    ) -> Result<(Vec<CallOutcome>, ResponseTrailer), DecodeError> {
        let mut reader = reader_after_tag(EXECUTED_RESPONSE_TAG, "answer", response)?;
        let mut outcomes = Vec::new();
        let mut trailer = ResponseTrailer::default();
        while let Some(&tag) = response.get(reader.offset()) {
            if tag == LOG_LINE_TAG {
                reader.u8("line")?;
                trailer.script_log.push(read_bytes(&mut reader, response)?);
            } else if tag == REPORT_TAG {
                trailer.report = Some(BatchReport::decode(&mut reader, response)?);
            } else {
                outcomes.push(CallOutcome::decode(&mut reader, response, read_reply)?);
            }
        }
        Ok((outcomes, trailer))
    }

    fn decode(
        reader: &mut ByteReader<'_>,
        source: &Bytes,
        read_reply: ReplyDecoder,
    ) -> Result<CallOutcome, DecodeError> {
        if !matches!(source[reader.offset()], WAIT_TAG | SKIP_TAG) {
            return read_reply(reader, source).map(CallOutcome::Reply);
        }
        if reader.u8("outcome")? == SKIP_TAG {
            return Ok(CallOutcome::Skipped);
        }
        let kind = MapKind::decode(reader)?;
        let keys = read_args(reader, source)?;
        let timeout = match reader.u64("timeout")? {
            0 => None,
            milliseconds => Some(Duration::from_millis(milliseconds)),
        };
        Ok(CallOutcome::Wait(WaitCondition {
            kind,
            keys,
            timeout,
            retry_command: read_args(reader, source)?,
        }))
    }
}

/// Appends a `redis.log` line to a response.
pub(super) fn put_log_line(line: &[u8], response: &mut Vec<u8>) {
    response.put_u8(LOG_LINE_TAG);
    response.put_long_bytes(line);
}

pub(super) fn put_list<T, B: BufMut>(items: &[T], out: &mut B, put_item: impl Fn(&T, &mut B)) {
    out.put_u32_le(items.len() as u32);
    items.iter().for_each(|item| put_item(item, out));
}

/// Returns the encoded size of the arguments, including their length prefixes.
pub(super) fn args_encoded_len(args: &[Bytes]) -> usize {
    args.iter().map(|arg| COUNT_BYTES + arg.len()).sum()
}

pub(super) fn put_args(args: &[Bytes], out: &mut impl PutBytes) {
    put_list(args, out, |arg, out| out.put_long_bytes(arg));
}

pub(super) fn read_args(
    reader: &mut ByteReader<'_>,
    source: &Bytes,
) -> Result<Vec<Bytes>, DecodeError> {
    read_list(reader, |reader| read_bytes(reader, source))
}
