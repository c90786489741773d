//! The stream commands. [`layout`] describes how a stream is stored in a map.
//!
//! A stream is a sequence of *entries* with increasing ids. A consumer *group* delivers each entry
//! to one of its *consumers*. The entry is then *pending* for that consumer until the consumer
//! acknowledges it or another consumer claims it.

mod claims;
mod codec;
mod entries;
mod export;
pub(super) mod field_change;
mod group;
mod id;
mod info;
mod lag;
mod layout;
mod pending;
mod stream;
mod subcommand;
mod trim;
mod xgroup;
mod xread;

pub(in crate::redis) use self::export::{stream_elements, stream_entries};
pub(in crate::redis) use self::layout::stream_length;
pub(super) use self::xread::{XREAD, XREADGROUP, xread_blocking_options};
use crate::redis::table::{CommandSpec, KeySpec, ONE_KEY, blocking, read, write};

/// The key of `XGROUP` and `XINFO` follows the subcommand.
const KEY_AFTER_SUBCOMMAND: KeySpec = KeySpec::Range(2, 2, 1);

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    write("xadd", -5, ONE_KEY, entries::xadd, (
        "key [NOMKSTREAM] [MAXLEN|MINID [=|~] threshold [LIMIT count]] *|id field value [field value ...]",
        "Appends an entry to a stream.",
    )),
    read("xlen", 2, ONE_KEY, entries::xlen,
        ("key", "Counts the entries of a stream.")),
    read("xrange", -4, ONE_KEY, entries::xrange,
        ("key start end [COUNT count]", "Reads the entries in a range of ids.")),
    read("xrevrange", -4, ONE_KEY, entries::xrevrange,
        ("key end start [COUNT count]", "Reads the entries in a range of ids, the newest first.")),
    write("xdel", -3, ONE_KEY, entries::xdel,
        ("key id [id ...]", "Deletes entries of a stream.")),
    write("xtrim", -4, ONE_KEY, entries::xtrim,
        ("key MAXLEN|MINID [=|~] threshold [LIMIT count]", "Deletes the oldest entries of a stream.")),
    write("xsetid", -3, ONE_KEY, entries::xsetid,
        ("key id [ENTRIESADDED count] [MAXDELETEDID id]", "Sets the last id of a stream.")),
    blocking("xread", -4, KeySpec::Streams(1), xread::xread, (
        "[COUNT count] [BLOCK milliseconds] STREAMS key [key ...] id [id ...]",
        "Reads the entries after an id, or waits for some.",
    )),
    blocking("xreadgroup", -7, KeySpec::Streams(4), xread::xreadgroup, (
        "GROUP group consumer [COUNT count] [BLOCK milliseconds] [NOACK] STREAMS key [key ...] id [id ...]",
        "Delivers entries to a consumer of a group, or waits for some.",
    )),
    write("xgroup", -2, KEY_AFTER_SUBCOMMAND, xgroup::xgroup, (
        "CREATE|SETID|DESTROY|CREATECONSUMER|DELCONSUMER key group [argument ...]",
        "Creates, changes or deletes a consumer group or a consumer.",
    )),
    write("xack", -4, ONE_KEY, pending::xack,
        ("key group id [id ...]", "Acknowledges entries that a group has delivered.")),
    read("xpending", -3, ONE_KEY, pending::xpending, (
        "key group [[IDLE milliseconds] start end count [consumer]]",
        "Lists the entries that were delivered and not acknowledged.",
    )),
    write("xclaim", -6, ONE_KEY, claims::xclaim, (
        "key group consumer min-idle-time id [id ...] [IDLE milliseconds] [TIME date] [RETRYCOUNT count] [FORCE] [JUSTID] [LASTID id]",
        "Moves pending entries to a consumer.",
    )),
    write("xautoclaim", -6, ONE_KEY, claims::xautoclaim, (
        "key group consumer min-idle-time start [COUNT count] [JUSTID]",
        "Finds idle pending entries, and moves them to a consumer.",
    )),
    read("xinfo", -2, KEY_AFTER_SUBCOMMAND, info::xinfo, (
        "STREAM|GROUPS|CONSUMERS key [argument ...]",
        "Describes a stream, its groups, or the consumers of a group.",
    )),
];

/// Converts a `COUNT` to a limit, where 0 or less means "no limit".
fn count_to_limit(count: i64) -> usize {
    match usize::try_from(count) {
        Ok(0) | Err(_) => usize::MAX,
        Ok(count) => count,
    }
}
