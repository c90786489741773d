//! What a gate sends to the nodes, and what they answer. docs/state-machine.md has the encodings.
//!
//! The gate gathers the *calls* of many clients, each a command or a transaction, into a [`Batch`]. The node's
//! *answer* has a [`CallOutcome`] for each call that it has run, and then an [`Appendix`], if the gate wants
//! one. A "key in the cluster" is a key with the prefix of its database.
//!
//! Decoders take the whole message as `source`, so that what they return can share its memory.

use std::cell::Cell;
use std::time::Duration;

use bytes::{BufMut, Bytes};
use raft_model::{ByteReader, Index, LogTime, Malformed, PutBytes};
use raft_state::kv::MapKind;
use raft_state::kv::effect::EXECUTED_ANSWER;
use raft_state::machine::fields::reader_after;

use super::reply_codec::{read_bytes, read_list};
use super::report::{REPORT, Report, ReportRequest};
use super::{Database, Reply};

/// The highest accepted wall clock, in milliseconds. It is far below `i64::MAX`, so sums of times can't overflow.
pub(super) const MAX_WALL: i64 = 1 << 52;

/// The encoding of a length or a count takes so many bytes.
const COUNT_BYTES: usize = size_of::<u32>();

/// The kinds of calls.
const COMMAND: u8 = 0;
const TRANSACTION: u8 = 1;
const NEWCOMER: u8 = 2;

/// The bit in the kind of a call that encodes [`Call::is_tracked`].
const TRACKED: u8 = 0x80;

/// The first byte of a [`Wait`]. No reply begins with it.
const WAIT: u8 = b'W';

/// In an answer, the first byte of a line of `redis.log`; no reply begins with it either. After the calls
/// of a batch, it encodes [`Batch::wants_log`].
const LOG_LINE: u8 = b'L';

/// A gate builds no trees for the collections in a longer answer.
const SHORT_ANSWER_BYTES: usize = 256 << 10;

/// Reads a reply, which shares the memory of the whole answer.
type ReadReply = fn(&mut ByteReader<'_>, &Bytes) -> Result<Reply, Malformed>;

/// Why [`Batch::decode_within`] has failed.
#[derive(Debug)]
pub enum Undecoded {
    Malformed(Malformed),
    NoMemory,
}

/// The memory that the lists of a batch may still take while it is decoded; `None` once one hasn't fit. An empty
/// word takes eight times as much as its encoding.
struct ListMemory(Cell<Option<usize>>);

impl ListMemory {
    /// Reads a list, unless it doesn't fit.
    fn read<'a, T>(
        &self,
        reader: &mut ByteReader<'a>,
        item: impl FnMut(&mut ByteReader<'a>) -> Result<T, Malformed>,
    ) -> Result<Vec<T>, Malformed> {
        let ListMemory(left) = self;
        let count = reader.clone().count("items", u32::MAX, 1)?;
        // A vector that has grown may be half empty.
        let bytes = 2 * count * size_of::<T>();
        left.set(left.get().and_then(|left| left.checked_sub(bytes)));
        if left.get().is_none() {
            return Err(reader.invalid("items", 0, count as u64));
        }
        read_list(reader, item)
    }
}

/// Calls of any number of clients, which are executed in order. The node may stop after any of them, but
/// executes at least one. Then it answers fewer outcomes, and the gate sends the rest again.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Batch {
    /// The gate's wall clock, in milliseconds since 1970.
    pub wall: i64,
    /// The seed for the random choices of commands, such as `SPOP`.
    pub seed: u64,
    /// The scripts that `EVALSHA` finds. Nodes know no others.
    pub scripts: Vec<Script>,
    pub calls: Vec<Call>,
    /// Whether the answer should include the lines that scripts write with `redis.log`.
    pub wants_log: bool,
    /// Whether the answer should include a [`Report`].
    pub report: Option<ReportRequest>,
}

/// What follows the outcomes in an answer.
#[derive(Debug, Default)]
pub struct Appendix {
    /// The lines of `redis.log`. Each is a level, a space and a text.
    pub script_log: Vec<Bytes>,
    pub report: Option<Report>,
}

#[derive(Clone, PartialEq, Debug)]
pub struct Script {
    /// What `EVALSHA` names: the SHA-1 of the text, in lower-case hexadecimal digits. Nodes don't check it.
    pub digest: Bytes,
    pub text: Bytes,
}

/// One command, or the commands between `MULTI` and `EXEC`.
#[derive(Clone, PartialEq, Debug, Default)]
pub struct Call {
    pub database: Database,
    /// If it is false, the call has exactly one command.
    pub is_transaction: bool,
    /// Whether this is the first attempt of a blocking command, such as `BLPOP`. It must leave one element
    /// for each client that is already waiting, so that clients are served in order of arrival.
    pub is_newcomer: bool,
    /// Whether its client caches what it reads, so that the [`Report`] must name those keys.
    pub is_tracked: bool,
    /// If one of these keys has changed, no command runs, and the reply is [`Reply::NullArray`].
    pub watched: Vec<Watched>,
    /// The words of each command.
    pub commands: Vec<Vec<Bytes>>,
}

/// The state of a key at the time of `WATCH`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Watched {
    /// The key in the cluster.
    pub key: Bytes,
    /// The entry that wrote it last; 0 if it was absent.
    pub mod_index: Index,
    /// When it was to expire; 0 if it had no time to live.
    pub expires_at: LogTime,
}

/// What became of a call.
#[derive(Clone, PartialEq, Debug)]
pub enum CallOutcome {
    Reply(Reply),
    /// The command found nothing. Its client waits, and the gate sends it again when a key is ready.
    Wait(Wait),
}

/// What a command waits for. If the time passes first, the reply is [`Reply::NullArray`].
#[derive(Clone, PartialEq, Debug)]
pub struct Wait {
    /// A list or sorted set is ready if it exists, a stream if it has changed.
    pub kind: MapKind,
    /// The keys in the cluster.
    pub keys: Vec<Bytes>,
    /// How long the client waits; `None` means without a limit.
    pub timeout: Option<Duration>,
    /// The command for the next attempt; empty if it is the same again. `XREAD` needs this to replace `$`
    /// with the id that was the last one at its first attempt.
    pub retry: Vec<Bytes>,
}

impl Call {
    /// A single command.
    pub fn one(database: Database, words: Vec<Bytes>) -> Call {
        Call { database, commands: vec![words], ..Call::default() }
    }

    /// The length of its encoding.
    pub fn bytes(&self) -> usize {
        /// The database, the kind, and the counts of watched keys and of commands.
        const HEAD_BYTES: usize = 2 + 2 * COUNT_BYTES;
        /// The key's length, its index and its time.
        const WATCHED_BYTES: usize = COUNT_BYTES + 2 * size_of::<u64>();
        let watched = self.watched.iter().map(|watched| WATCHED_BYTES + watched.key.len());
        let commands = self.commands.iter().map(|words| COUNT_BYTES + bytes_of_words(words));
        HEAD_BYTES + watched.sum::<usize>() + commands.sum::<usize>()
    }

    fn encode(&self, out: &mut Vec<u8>) {
        out.put_u8(self.database.number());
        let kind = match self {
            Call { is_transaction: true, .. } => TRANSACTION,
            Call { is_newcomer: true, .. } => NEWCOMER,
            _ => COMMAND,
        };
        out.put_u8(if self.is_tracked { kind | TRACKED } else { kind });
        put_list(&self.watched, out, |watched, out| {
            out.put_long_bytes(&watched.key);
            out.put_u64_le(watched.mod_index.0);
            out.put_u64_le(watched.expires_at.0);
        });
        put_list(&self.commands, out, |words, out| put_words(words, out));
    }

    fn decode(
        reader: &mut ByteReader<'_>,
        source: &Bytes,
        lists: &ListMemory,
    ) -> Result<Call, Malformed> {
        let number = reader.u8("database")?;
        let invalid = |_| reader.invalid("database", 1, number.into());
        let database = Database::new(number.into()).map_err(invalid)?;
        let kind = reader.u8("kind of call")?;
        let is_tracked = kind & TRACKED != 0;
        let kind = kind & !TRACKED;
        if !matches!(kind, COMMAND | TRANSACTION | NEWCOMER) {
            return Err(reader.invalid("kind of call", 1, kind.into()));
        }
        let is_transaction = kind == TRANSACTION;
        let is_newcomer = kind == NEWCOMER;
        let watched = lists.read(reader, |reader| {
            let key = read_bytes(reader, source)?;
            let mod_index = Index(reader.u64("modification index")?);
            let expires_at = LogTime(reader.u64("log time")?);
            Ok(Watched { key, mod_index, expires_at })
        })?;
        let commands =
            lists.read(reader, |reader| lists.read(reader, |reader| read_bytes(reader, source)))?;
        if !is_transaction && commands.len() != 1 {
            return Err(reader.invalid("commands", 0, commands.len() as u64));
        }
        Ok(Call { database, is_transaction, is_newcomer, is_tracked, watched, commands })
    }
}

impl Batch {
    /// The bytes that `Ask::execute` and `Ask::execute_read` take.
    pub fn encode(&self) -> Vec<u8> {
        /// Enough for all but the scripts and the calls.
        const OTHER_BYTES: usize = 32;
        let bytes_of = |script: &Script| 2 * COUNT_BYTES + script.digest.len() + script.text.len();
        let script_bytes: usize = self.scripts.iter().map(bytes_of).sum();
        let call_bytes: usize = self.calls.iter().map(Call::bytes).sum();
        let mut out = Vec::with_capacity(OTHER_BYTES + script_bytes + call_bytes);
        out.put_i64_le(self.wall);
        out.put_u64_le(self.seed);
        put_list(&self.scripts, &mut out, |script, out| {
            out.put_long_bytes(&script.digest);
            out.put_long_bytes(&script.text);
        });
        put_list(&self.calls, &mut out, Call::encode);
        if self.wants_log {
            out.put_u8(LOG_LINE);
        }
        if let Some(request) = self.report {
            request.encode(&mut out);
        }
        out
    }

    pub fn decode(source: &Bytes) -> Result<Batch, Malformed> {
        Batch::read(source, &ListMemory(Cell::new(Some(usize::MAX))))
    }

    /// Decodes a batch if that takes at most `memory_bytes`. Also returns how many of them are left.
    pub fn decode_within(source: &Bytes, memory_bytes: usize) -> Result<(Batch, usize), Undecoded> {
        let lists = ListMemory(Cell::new(Some(memory_bytes)));
        let batch = Batch::read(source, &lists);
        let ListMemory(left) = lists;
        let left = left.get().ok_or(Undecoded::NoMemory)?;
        Ok((batch.map_err(Undecoded::Malformed)?, left))
    }

    fn read(source: &Bytes, lists: &ListMemory) -> Result<Batch, Malformed> {
        let mut reader = ByteReader::new(source);
        let wall = reader.u64_up_to("wall clock", MAX_WALL.cast_unsigned())?.cast_signed();
        let seed = reader.u64("seed")?;
        let scripts = lists.read(&mut reader, |reader| {
            Ok(Script { digest: read_bytes(reader, source)?, text: read_bytes(reader, source)? })
        })?;
        let calls = lists.read(&mut reader, |reader| Call::decode(reader, source, lists))?;
        let wants_log = source.get(reader.offset()) == Some(&LOG_LINE);
        if wants_log {
            reader.u8("flag")?;
        }
        let wants_report = source.get(reader.offset()) == Some(&REPORT);
        let report = wants_report.then(|| ReportRequest::decode(&mut reader)).transpose()?;
        reader.finish()?;
        Ok(Batch { wall, seed, scripts, calls, wants_log, report })
    }
}

impl CallOutcome {
    pub(super) fn encode(&self, out: &mut Vec<u8>) {
        match self {
            CallOutcome::Reply(reply) => {
                // Growing in steps would take up to three times the memory.
                out.reserve(reply.written_bytes());
                reply.write(out);
            }
            CallOutcome::Wait(wait) => {
                out.put_slice(&[WAIT, wait.kind as u8]);
                put_words(&wait.keys, out);
                // 0 encodes "no timeout", so a real timeout is rounded up to at least 1 ms.
                let milliseconds = |time: Duration| time.as_nanos().div_ceil(1_000_000).max(1);
                let timeout = wait.timeout.map_or(0, milliseconds);
                out.put_u64_le(timeout.try_into().unwrap_or(u64::MAX));
                put_words(&wait.retry, out);
            }
        }
    }

    /// Reads the answer to a batch: the outcomes of its first calls.
    pub fn decode_all(answer: &Bytes) -> Result<Vec<CallOutcome>, Malformed> {
        CallOutcome::decode_answer(answer, Reply::read).map(|(outcomes, _)| outcomes)
    }

    /// Reads all of an answer, for a gate: in a long answer, each collection is a [`Reply::Encoded`].
    pub fn decode_to_pass_on(answer: &Bytes) -> Result<(Vec<CallOutcome>, Appendix), Malformed> {
        let is_short = answer.len() <= SHORT_ANSWER_BYTES;
        CallOutcome::decode_answer(answer, if is_short { Reply::read } else { Reply::read_lazily })
    }

    fn decode_answer(
        answer: &Bytes,
        read_reply: ReadReply,
    ) -> Result<(Vec<CallOutcome>, Appendix), Malformed> {
        let mut reader = reader_after(EXECUTED_ANSWER, "answer", answer)?;
        let mut outcomes = Vec::new();
        let mut appendix = Appendix::default();
        while let Some(&first) = answer.get(reader.offset()) {
            if first == LOG_LINE {
                reader.u8("line")?;
                appendix.script_log.push(read_bytes(&mut reader, answer)?);
            } else if first == REPORT {
                appendix.report = Some(Report::decode(&mut reader, answer)?);
            } else {
                outcomes.push(CallOutcome::decode(&mut reader, answer, read_reply)?);
            }
        }
        Ok((outcomes, appendix))
    }

    fn decode(
        reader: &mut ByteReader<'_>,
        source: &Bytes,
        read_reply: ReadReply,
    ) -> Result<CallOutcome, Malformed> {
        if source[reader.offset()] != WAIT {
            return read_reply(reader, source).map(CallOutcome::Reply);
        }
        reader.u8("outcome")?;
        let kind = MapKind::decode(reader)?;
        let keys = read_words(reader, source)?;
        let timeout = match reader.u64("timeout")? {
            0 => None,
            milliseconds => Some(Duration::from_millis(milliseconds)),
        };
        Ok(CallOutcome::Wait(Wait { kind, keys, timeout, retry: read_words(reader, source)? }))
    }
}

/// Appends a line of `redis.log` to an answer.
pub(super) fn put_line(line: &[u8], answer: &mut Vec<u8>) {
    answer.put_u8(LOG_LINE);
    answer.put_long_bytes(line);
}

pub(super) fn put_list<T, O: BufMut>(items: &[T], out: &mut O, put: impl Fn(&T, &mut O)) {
    out.put_u32_le(items.len() as u32);
    items.iter().for_each(|item| put(item, out));
}

/// What these words take in an encoding, each with its length.
pub(super) fn bytes_of_words(words: &[Bytes]) -> usize {
    words.iter().map(|word| COUNT_BYTES + word.len()).sum()
}

pub(super) fn put_words(words: &[Bytes], out: &mut impl PutBytes) {
    put_list(words, out, |word, out| out.put_long_bytes(word));
}

pub(super) fn read_words(
    reader: &mut ByteReader<'_>,
    source: &Bytes,
) -> Result<Vec<Bytes>, Malformed> {
    read_list(reader, |reader| read_bytes(reader, source))
}
