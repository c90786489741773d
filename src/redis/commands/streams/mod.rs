//! The commands for streams. [`layout`] says how a stream lies in the fields of a map.

mod entries;
mod groups;
mod id;
mod info;
mod layout;
mod pending;
mod reading;

use bytes::Bytes;

pub(in crate::redis) use self::layout::{stream_elements, stream_length};
use crate::redis::stop::{Result, Stop};
use crate::redis::table::{Entry, Keys, ONE, fits, read, wait, write};
use crate::redis::{Mistake, Reply, Words, integer, quoted};

const AFTER_SUBCOMMAND: Keys = Keys::Range(2, 2, 1);

#[rustfmt::skip]
pub(super) const COMMANDS: &[Entry] = &[
    write("xadd", -5, ONE, entries::xadd, ("key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]", "Appends an entry to a stream.")),
    read("xlen", 2, ONE, entries::xlen, ("key", "Counts the entries of a stream.")),
    read("xrange", -4, ONE, entries::xrange, ("key start end [COUNT count]", "Reads the entries in a range of ids.")),
    read("xrevrange", -4, ONE, entries::xrevrange, ("key end start [COUNT count]", "Reads the entries in a range of ids, the newest first.")),
    write("xdel", -3, ONE, entries::xdel, ("key id [id ...]", "Deletes entries of a stream.")),
    write("xtrim", -4, ONE, entries::xtrim, ("key MAXLEN|MINID [=|~] threshold [LIMIT count]", "Deletes the oldest entries of a stream.")),
    write("xsetid", -3, ONE, entries::xsetid, ("key id [ENTRIESADDED count] [MAXDELETEDID id]", "Sets the last id of a stream.")),
    wait("xread", -4, Keys::Streams(1), reading::xread, ("[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]", "Reads the entries after an id, or waits for some.")),
    wait("xreadgroup", -7, Keys::Streams(4), reading::xreadgroup, ("GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id [id ...]", "Delivers entries to a consumer of a group, or waits for some.")),
    write("xgroup", -2, AFTER_SUBCOMMAND, groups::xgroup, ("CREATE|SETID|DESTROY|CREATECONSUMER|DELCONSUMER key group [argument ...]", "Creates, changes or deletes a consumer group or a consumer.")),
    write("xack", -4, ONE, pending::xack, ("key group id [id ...]", "Acknowledges entries that a group has delivered.")),
    read("xpending", -3, ONE, pending::xpending, ("key group [[IDLE milliseconds] start end count [consumer]]", "Lists the entries that were delivered and not acknowledged.")),
    write("xclaim", -6, ONE, pending::xclaim, ("key group consumer min-idle-time id [id ...] [IDLE milliseconds] [TIME date] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]", "Moves pending entries to a consumer.")),
    write("xautoclaim", -6, ONE, pending::xautoclaim, ("key group consumer min-idle-time start [COUNT count] [JUSTID]", "Finds idle pending entries, and moves them to a consumer.")),
    read("xinfo", -2, AFTER_SUBCOMMAND, info::xinfo, ("STREAM|GROUPS|CONSUMERS key [argument ...]", "Describes a stream, its groups, or the consumers of a group.")),
];

/// Takes an option only if a value follows it.
fn takes_valued(words: &mut Words<'_>, option: &str) -> bool {
    words.len() > 1 && words.takes(option)
}

/// The next word, which is a number. Otherwise the error has this text.
fn integer_or(words: &mut Words<'_>, error: &'static str) -> Result<i64> {
    Ok(integer(&words.next()?).ok_or(Mistake::Other(error))?)
}

/// How many items a `COUNT` allows, if 0 or less stands for all.
fn count_or_all(count: i64) -> usize {
    usize::try_from(count).ok().filter(|count| *count > 0).unwrap_or(usize::MAX)
}

/// The error for a stream or group that doesn't exist. `place` ends its text.
fn no_key_or_group(key: &[u8], group: &[u8], place: &str) -> Stop {
    let (key, group) = (quoted(key), quoted(group));
    let text = format!("NOGROUP No such key '{key}' or consumer group '{group}'{place}");
    Stop::Error(Reply::Error(text.into()))
}

/// The error for a group that a stream doesn't have.
fn no_group(key: &[u8], group: &[u8]) -> Stop {
    let (key, group) = (quoted(key), quoted(group));
    let text = format!("NOGROUP No such consumer group '{group}' for key name '{key}'");
    Stop::Error(Reply::Error(text.into()))
}

/// A subcommand of `XGROUP` or `XINFO`.
struct Subcommand {
    command: &'static str,
    /// Its name, in lower case.
    name: &'static str,
    /// Its name as the client wrote it.
    word: Bytes,
}

/// The name of a subcommand, its arity, what follows its name, and its summary.
type Form = (&'static str, i8, &'static str, &'static str);

impl Subcommand {
    /// Takes the name, and checks the number of words.
    fn read(words: &mut Words<'_>, command: &'static str, forms: &[Form]) -> Result<Subcommand> {
        let word = words.next()?;
        let form = forms.iter().find(|form| word.eq_ignore_ascii_case(form.0.as_bytes()));
        let &(name, arity, ..) = form.ok_or_else(|| Mistake::Subcommand(quoted(&word), command))?;
        if !fits(arity, words.len() + 2) {
            let text = format_args!("wrong number of arguments for '{command}|{name}' command");
            return Err(Stop::error(text));
        }
        Ok(Subcommand { command, name, word })
    }

    fn syntax_error(&self) -> Stop {
        Stop::error(format_args!(
            "unknown subcommand or wrong number of arguments for '{}'. Try {} HELP.",
            quoted(&self.word),
            self.command.to_uppercase()
        ))
    }

    fn help(&self, forms: &[Form]) -> Reply {
        let command = self.command.to_uppercase();
        let mut lines =
            vec![format!("{command} <subcommand> [<arg> [value] [opt] ...]. Subcommands are:")];
        for (name, _, usage, summary) in forms {
            lines.extend([name.to_uppercase() + usage, format!("    {summary}")]);
        }
        Reply::Array(lines.into_iter().map(|line| Reply::Status(line.into())).collect())
    }
}
