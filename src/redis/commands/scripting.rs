//! `EVALSHA`, and what it needs of an interpreter.

use std::time::Duration;

use bytes::Bytes;

use crate::redis::keyspace::{Budget, Keyspace};
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, Keys, NO, find, read, write};
use crate::redis::{Halt, Mistake, Reply, Script, Words, integer, quoted};

const USAGE: &str = "sha1 numkeys [key ...] [arg ...]";

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("evalsha", -3, Keys::Counted(2), evalsha, (USAGE, "Runs a script that was loaded.")),
    read("evalsha_ro", -3, Keys::Counted(2), evalsha_ro, (USAGE, "Runs a script that was loaded, and lets it only read.")),
    read("raft.compile", 2, NO, compile, ("sha1", "Checks the syntax of a script.")),
];

/// What scripts can't use: the commands of a connection or a gate, and those that only a gate may send.
const FORBIDDEN: &str = "acl auth client command config discard eval eval_ro evalsha evalsha_ro exec \
    flushall flushdb hello info multi psubscribe punsubscribe quit raft.admin raft.compile raft.flush raft.keyspace \
    raft.metrics raft.once raft.watch reset script ssubscribe subscribe sunsubscribe unsubscribe unwatch watch";

/// The flags that Redis knows. All but `no-writes` and `allow-oom` are about states that a cluster doesn't have.
const FLAGS: [&str; 5] =
    ["no-writes", "allow-oom", "allow-stale", "no-cluster", "allow-cross-slot-keys"];

/// A script with its keys and arguments.
#[derive(Debug, Default)]
pub struct Invocation<'a> {
    /// Its name. Another text may come with the same one.
    pub digest: &'a [u8],
    /// Its Lua code.
    pub text: &'a [u8],
    pub keys: &'a [Bytes],
    pub arguments: &'a [Bytes],
    /// What the script's random numbers are made from.
    pub seed: u32,
    /// How long Lua may compute for the scripts of this call.
    pub max_time: Duration,
    /// Then the reply is [`Reply::Null`], or the error of the compiler.
    pub only_compiles: bool,
}

/// Runs Lua. It alone knows how long that takes. `()` stands for a node without it.
pub trait Scripts: Send {
    /// The executor has finished a piece of work.
    fn end_turn(&mut self) {}

    /// Takes the first lines of `redis.log` since the last time. Each is a level, a space and a text.
    fn take_log(&mut self) -> Vec<Bytes> {
        Vec::new()
    }

    /// Takes the digest of the script with the longest run since the last time, and the time of that run.
    fn take_slowest(&mut self) -> Option<(String, Duration)> {
        None
    }

    /// Whether scripts have run for so long since then that other work should have its turn.
    fn has_had_its_turn(&self) -> bool {
        false
    }

    /// A command or a transaction begins. Its scripts share the time that they may take.
    fn begin_call(&mut self) {}

    /// Runs a script, whose own error is its reply. `call` carries out its commands.
    fn run(
        &mut self,
        _: &Invocation<'_>,
        _call: &mut dyn FnMut(&[Bytes]) -> std::result::Result<Reply, Halt>,
    ) -> std::result::Result<Reply, Halt> {
        Err(Halt::Limit(Reply::error("this node was built without scripts")))
    }
}

impl Scripts for () {}

fn evalsha(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    evaluate(keys, words, true)
}

fn evalsha_ro(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    evaluate(keys, words, false)
}

fn evaluate(keys: &mut Keyspace<'_>, words: &mut Words<'_>, may_write: bool) -> Result {
    let seed = keys.random_below(u32::MAX as usize) as u32;
    let (invocation, header) = read_invocation(keys, words.rest(), seed)?;
    let writes = header.map(|header| header.may_write);
    keys.allows_oom |= header.is_some_and(|header| header.allows_oom);
    if writes == Some(true) && !may_write {
        return Err(Stop::error("Can not execute a script with write flag using *_ro command."));
    }
    run(keys, &invocation, writes.unwrap_or(may_write))
}

/// Reads the words after `EVALSHA`. Also returns the script's header, if it has one.
fn read_invocation<'k: 'a, 'a>(
    keys: &Keyspace<'k>,
    words: &'a [Bytes],
    seed: u32,
) -> Result<(Invocation<'a>, Option<Header>)> {
    let [digest, count, words @ ..] = words else { return Err(Mistake::Syntax.into()) };
    let count = usize::try_from(integer(count).ok_or(Mistake::NotAnInteger)?);
    let count = count.map_err(|_| Stop::error("Number of keys can't be negative"))?;
    let Some((names, arguments)) = words.split_at_checked(count) else {
        return Err(Stop::error("Number of keys can't be greater than number of args"));
    };
    let Script { digest, text } = find_script(keys, digest)?;
    let (header, text) = split_header(text)?;
    Ok((Invocation { keys: names, arguments, seed, ..invocation(keys, digest, text) }, header))
}

fn invocation<'a>(keys: &Keyspace<'_>, digest: &'a [u8], text: &'a [u8]) -> Invocation<'a> {
    Invocation { digest, text, max_time: keys.environment.max_script_time, ..Invocation::default() }
}

fn compile(keys: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let script = find_script(keys, &words.next()?)?;
    let (digest, text) = (&script.digest, split_header(&script.text)?.1);
    let invocation = Invocation { only_compiles: true, ..invocation(keys, digest, text) };
    match run(keys, &invocation, false)? {
        Reply::Null => keys.bulk(digest),
        error => Ok(error),
    }
}

fn find_script<'a>(keys: &Keyspace<'a>, digest: &[u8]) -> Result<&'a Script> {
    const DIGEST_BYTES: usize = 40;
    let scripts = if digest.len() <= DIGEST_BYTES { &keys.batch.scripts[..] } else { &[] };
    keys.spend(scripts.len() / 4)?;
    let found = scripts.iter().find(|script| script.digest.eq_ignore_ascii_case(digest));
    let absent = || Reply::Error("NOSCRIPT No matching script. Please use EVAL.".into());
    found.ok_or_else(|| Halt::Limit(absent()).into())
}

/// What a first line such as `#!lua flags=no-writes` says.
#[derive(Clone, Copy)]
struct Header {
    may_write: bool,
    allows_oom: bool,
}

/// Reads the header, if there is one. Also returns the rest with the line break, so that errors name the lines
/// as the client counts them.
fn split_header(text: &[u8]) -> Result<(Option<Header>, &[u8])> {
    const MAX_HEADER_BYTES: usize = 1024;
    if !text.starts_with(b"#!") {
        return Ok((None, text));
    }
    let end = text.iter().take(MAX_HEADER_BYTES).position(|byte| *byte == b'\n');
    let (line, rest) = text.split_at(end.ok_or_else(|| Stop::error("Invalid script shebang"))?);
    let line = String::from_utf8_lossy(line);
    let mut words = line.split_whitespace();
    if let Some(engine) = words.next().filter(|engine| *engine != "#!lua") {
        return Err(Stop::error(format_args!("Unexpected engine in script shebang: {engine}")));
    }
    let mut header = Header { may_write: true, allows_oom: false };
    for word in words {
        let Some(flags) = word.strip_prefix("flags=") else {
            return Err(Stop::error(format_args!("Unknown lua shebang option: {word}")));
        };
        for flag in flags.split(',') {
            if !FLAGS.contains(&flag) {
                return Err(Stop::error(format_args!("Unexpected flag in script shebang: {flag}")));
            }
            header.may_write &= flag != "no-writes";
            header.allows_oom |= flag == "allow-oom";
        }
    }
    Ok((Some(header), rest))
}

fn run(keys: &mut Keyspace<'_>, invocation: &Invocation<'_>, may_write: bool) -> Result {
    keys.visit(invocation.text.len())?;
    let scripts = keys.scripts.take().ok_or(Halt::Exhausted("has a script"))?;
    let (before, mut was_refused) = ((keys.database, keys.may_wait), false);
    keys.may_wait = false;
    let ran = scripts.run(invocation, &mut |words| match call(keys, words, may_write) {
        Ok(reply) | Err(Stop::Error(reply)) => Ok(reply),
        Err(Stop::Refused(error)) => {
            was_refused = true;
            Ok(error)
        }
        Err(Stop::Wait(_)) => Ok(Reply::NullArray),
        Err(Stop::Halt(halt)) => Err(halt),
    });
    keys.scripts = Some(scripts);
    (keys.database, keys.may_wait) = before;
    match ran? {
        // In Redis it would have gone on, so its author couldn't expect to end here.
        error @ Reply::Error(_) if was_refused => Err(Halt::Limit(error).into()),
        reply => {
            let budget = keys.budget.get();
            let left = budget.reply_bytes.checked_sub(reply.bytes());
            let reply_bytes = left.ok_or(Halt::Exhausted("reads or answers too many bytes"))?;
            keys.budget.set(Budget { reply_bytes, ..budget });
            Ok(reply)
        }
    }
}

/// Runs a command of a script.
fn call(keys: &mut Keyspace<'_>, words: &[Bytes], may_write: bool) -> Result {
    let name = words.first().map_or(&[][..], |name| name);
    let is_forbidden = || FORBIDDEN.split(' ').any(|it| name.eq_ignore_ascii_case(it.as_bytes()));
    // Most commands are known to be allowed without a look at the list.
    let has_keys = |entry: &Entry| matches!(entry.keys, Keys::Range(1.., ..));
    match find(name) {
        Some(entry) if !entry.takes(words.len()) => {
            Err(Stop::error("Wrong number of args calling Redis command from script"))
        }
        entry if !entry.is_some_and(has_keys) && is_forbidden() => {
            Err(Stop::error("This Redis command is not allowed from script"))
        }
        Some(entry) if entry.writes() && !may_write => {
            Err(Stop::error("Write commands are not allowed from read-only scripts."))
        }
        Some(_) => keys.run(words),
        None => Err(Stop::Refused(Reply::error(format_args!(
            "Unknown Redis command called from script: '{}'",
            quoted(name)
        )))),
    }
}
