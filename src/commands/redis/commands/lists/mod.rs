//! The list commands. [`layout`] describes how a list is stored in a map.

mod indexed;
pub(super) mod layout;
mod queue;
mod search;

use super::pop::KEYS_BEFORE_TIMEOUT;
use crate::redis::table::{CommandSpec, KeySpec, ONE_KEY, TWO_KEYS, blocking, read, write};

/// The command table. Each row lists the name, [arity](CommandSpec::arity), key positions, handler,
/// usage and summary.
#[rustfmt::skip]
pub(super) const COMMANDS: &[CommandSpec] = &[
    blocking("blmove", 6, TWO_KEYS, queue::lmove, (
        "source destination LEFT|RIGHT LEFT|RIGHT timeout",
        "Moves an element to another list, or waits for one.",
    )),
    blocking("blmpop", -5, KeySpec::Counted(2), queue::blmpop, (
        "timeout numkeys key [key ...] LEFT|RIGHT [COUNT count]",
        "Pops elements from the first non-empty list, or blocks until there is one.",
    )),
    blocking("blpop", -3, KEYS_BEFORE_TIMEOUT, queue::blpop,
        ("key [key ...] timeout", "Pops the first element, or waits for one.")),
    blocking("brpop", -3, KEYS_BEFORE_TIMEOUT, queue::brpop,
        ("key [key ...] timeout", "Pops the last element, or waits for one.")),
    blocking("brpoplpush", 4, TWO_KEYS, queue::rpoplpush,
        ("source destination timeout", "Moves the last element to the front of a list, or waits for one.")),
    read("lindex", 3, ONE_KEY, indexed::lindex,
        ("key index", "Reads the element at an index.")),
    write("linsert", 5, ONE_KEY, search::linsert,
        ("key BEFORE|AFTER pivot element", "Inserts an element next to another.")),
    read("llen", 2, ONE_KEY, indexed::llen,
        ("key", "Counts the elements of a list.")),
    write("lmove", 5, TWO_KEYS, queue::lmove,
        ("source destination LEFT|RIGHT LEFT|RIGHT", "Moves an element to another list.")),
    write("lmpop", -4, KeySpec::Counted(1), queue::lmpop, (
        "numkeys key [key ...] LEFT|RIGHT [COUNT count]",
        "Pops elements from the first non-empty list.",
    )),
    write("lpop", -2, ONE_KEY, queue::lpop,
        ("key [count]", "Pops the first elements.")),
    read("lpos", -3, ONE_KEY, search::lpos,
        ("key element [RANK rank] [COUNT count] [MAXLEN length]", "Finds the indexes of an element.")),
    write("lpush", -3, ONE_KEY, queue::lpush,
        ("key element [element ...]", "Adds elements at the front.")),
    write("lpushx", -3, ONE_KEY, queue::lpushx,
        ("key element [element ...]", "Adds elements at the front of a list that exists.")),
    read("lrange", 4, ONE_KEY, indexed::lrange,
        ("key start stop", "Reads a range of elements.")),
    write("lrem", 4, ONE_KEY, search::lrem,
        ("key count element", "Removes the elements equal to a value.")),
    write("lset", 4, ONE_KEY, indexed::lset,
        ("key index element", "Replaces the element at an index.")),
    write("ltrim", 4, ONE_KEY, indexed::ltrim,
        ("key start stop", "Removes the elements outside a range.")),
    write("rpop", -2, ONE_KEY, queue::rpop,
        ("key [count]", "Pops the last elements.")),
    write("rpoplpush", 3, TWO_KEYS, queue::rpoplpush,
        ("source destination", "Moves the last element to the front of a list.")),
    write("rpush", -3, ONE_KEY, queue::rpush,
        ("key element [element ...]", "Adds elements at the back.")),
    write("rpushx", -3, ONE_KEY, queue::rpushx,
        ("key element [element ...]", "Adds elements at the back of a list that exists.")),
];
