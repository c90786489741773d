//! Adapts one command of the replication stream to the cluster: its form, and its size.
//!
//! [`rewrite`] changes the form. Above all, it *postpones* each deadline by a year: while Redis is
//! followed, only Redis may let keys expire. [`split`] divides a command that would make too large
//! a log entry.

use bytes::Bytes;
use raft_commands::redis::{integer, table};

use super::deadlines::postponed;
use super::runner::cannot_apply;
use crate::error::CliError;
use crate::import::source::now_ms;

/// A command: its name and its arguments.
pub(super) type Words = Vec<Bytes>;

/// A command or `MULTI` block with a greater [`weight`] is split, to stay within the limits of a call.
pub(super) const MAX_WEIGHT: usize = 1 << 20;

/// What a word weighs in addition to its bytes, since each may become a change in the log entry.
const WORD_WEIGHT: usize = 50;

pub(super) const NO_SUCH_COMMAND: &str = "the cluster doesn't have it";

/// Estimates the bytes that these words cause in a log entry.
pub(super) fn weight(words: &[Bytes]) -> usize {
    words.iter().map(|word| word.len() + WORD_WEIGHT).sum()
}

/// Returns the command in a form that the cluster has. `name` is its first word in lower case.
///
/// Deadlines become absolute and [`postponed`]. Conditions such as `NX` and `GT` are dropped: Redis has
/// found them to be met, but they might not be with postponed deadlines.
pub(super) fn rewrite(name: &[u8], command: Words) -> Result<Words, CliError> {
    let arguments = command.get(1..).unwrap_or_default();
    let rewritten = match (name, arguments) {
        (b"expire", [key, time, ..]) => pexpireat(key, b"ex", time),
        (b"pexpire", [key, time, ..]) => pexpireat(key, b"px", time),
        (b"expireat", [key, time, ..]) => pexpireat(key, b"exat", time),
        (b"pexpireat", [key, time, ..]) => pexpireat(key, b"pxat", time),
        (b"setex", [key, time, value]) => set_with_deadline(key, value, b"ex", time),
        (b"psetex", [key, time, value]) => set_with_deadline(key, value, b"px", time),
        (b"set", [key, value, options @ ..]) if !options.is_empty() => {
            let head = vec![command[0].clone(), key.clone(), value.clone()];
            Some([head, rewrite_set_options(options)].concat())
        }
        (b"xadd" | b"xtrim", _) => Some(without_unused_trim_options(&command)),
        // Redis 8 replicates HINCRBYFLOAT as: HSETEX key KEEPTTL FIELDS count field value
        (b"hsetex", [key, option, _fields, _count, pairs @ ..])
            if is_one_of(option, &["keepttl"]) =>
        {
            Some([&["HSET".into(), key.clone()], pairs].concat())
        }
        (b"eval" | b"evalsha", _) => {
            let why = "Redis passes on scripts in place of their effects";
            return Err(cannot_apply(&command[..1], why));
        }
        _ if table::find(name).is_some() => return Ok(command),
        _ => None,
    };
    rewritten.ok_or_else(|| cannot_apply(&command, NO_SUCH_COMMAND))
}

/// `PEXPIREAT` with the postponed deadline. `unit` and `time` are as for [`postponed_deadline`].
fn pexpireat(key: &Bytes, unit: &[u8], time: &[u8]) -> Option<Words> {
    let deadline = postponed_deadline(unit, time)?;
    Some(vec!["PEXPIREAT".into(), key.clone(), deadline])
}

fn set_with_deadline(key: &Bytes, value: &Bytes, unit: &[u8], time: &[u8]) -> Option<Words> {
    let deadline = postponed_deadline(unit, time)?;
    Some(vec!["SET".into(), key.clone(), value.clone(), "PXAT".into(), deadline])
}

/// The postponed deadline in milliseconds since 1970. `unit` is the option of `SET` that says what
/// `time` means. Returns `None` for any other option, or if `time` is no integer.
fn postponed_deadline(unit: &[u8], time: &[u8]) -> Option<Bytes> {
    let time = integer(time)?;
    let deadline_ms = match &unit.to_ascii_lowercase()[..] {
        // Before version 7, Redis replicates times that count from now.
        b"ex" => time.saturating_mul(1000).saturating_add(now_ms()),
        b"px" => time.saturating_add(now_ms()),
        b"exat" => time.saturating_mul(1000),
        b"pxat" => time,
        _ => return None,
    };
    Some(postponed(deadline_ms).to_string().into())
}

/// Keeps only those options of `SET` that concern the time to live.
fn rewrite_set_options(options: &[Bytes]) -> Words {
    let mut kept = Vec::new();
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if is_one_of(option, &["keepttl"]) {
            kept.push(option.clone());
        } else if !is_one_of(option, &["nx", "xx", "get"]) {
            // All other options have an argument: a time, or a value to compare with, as for IFEQ.
            let Some(argument) = options.next() else { break };
            // A comparison gives no deadline, and is dropped like the other conditions.
            if let Some(deadline) = postponed_deadline(option, argument) {
                kept.extend(["PXAT".into(), deadline]);
            }
        }
    }
    kept
}

/// Removes `LIMIT` and `KEEPREF` from these commands:
///
/// ```text
/// XADD  key [NOMKSTREAM] [KEEPREF] [MAXLEN|MINID [=|~] threshold [LIMIT count]] id field value ...
/// XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF]
/// ```
fn without_unused_trim_options(command: &[Bytes]) -> Words {
    const FIRST_OPTION: usize = 2;

    let mut words = command.to_vec();
    let mut index = FIRST_OPTION;
    while let Some(option) = words.get(index) {
        match &option.to_ascii_lowercase()[..] {
            b"nomkstream" => index += 1,
            b"maxlen" | b"minid" => {
                let has_sign =
                    words.get(index + 1).is_some_and(|next| is_one_of(next, &["=", "~"]));
                // This skips the option, its sign, and its threshold.
                index += if has_sign { 3 } else { 2 };
            }
            // Redis replicates an approximate trim as an exact one, but leaves its LIMIT for the
            // replica to ignore.
            b"limit" => {
                let end = words.len().min(index + 2);
                words.drain(index..end);
            }
            // This only spells out the default, since Redis 8.2.
            b"keepref" => {
                words.remove(index);
            }
            // The id ends the options. A later field may well be called "limit".
            _ => break,
        }
    }
    words
}

/// The form of a command that does the same to many items, such as `HSET key field value ...`.
struct Shape {
    /// The words before the first item.
    head_words: usize,
    words_per_item: usize,
}

impl Shape {
    fn of(command: &[Bytes]) -> Option<Shape> {
        let shape = |head_words, words_per_item| Some(Shape { head_words, words_per_item });
        match &command[0].to_ascii_lowercase()[..] {
            b"del" | b"unlink" => shape(1, 1),
            b"mset" => shape(1, 2),
            b"sadd" | b"srem" | b"lpush" | b"rpush" | b"hdel" | b"zrem" | b"pfadd" => shape(2, 1),
            b"hset" | b"hmset" => shape(2, 2),
            b"zadd" => {
                let is_option = |word: &&Bytes| is_one_of(word, &["nx", "xx", "gt", "lt", "ch"]);
                let option_count = command.iter().skip(2).take_while(is_option).count();
                shape(2 + option_count, 2)
            }
            b"xack" => shape(3, 1),
            _ => None,
        }
    }
}

/// Splits a command that is too heavy into several with the same head, if its [`Shape`] allows that.
pub(super) fn split(command: Words) -> Vec<Words> {
    if weight(&command) <= MAX_WEIGHT {
        return vec![command];
    }
    let Some(shape) = Shape::of(&command).filter(|shape| shape.head_words < command.len()) else {
        return vec![command];
    };
    let (head, items) = command.split_at(shape.head_words);
    let mut pieces: Vec<Words> = Vec::new();
    // The weight that the last piece can still take.
    let mut room = 0;
    for item in items.chunks(shape.words_per_item) {
        match pieces.last_mut() {
            Some(piece) if weight(item) <= room => piece.extend_from_slice(item),
            _ => {
                pieces.push([head, item].concat());
                room = MAX_WEIGHT;
            }
        }
        room = room.saturating_sub(weight(item));
    }
    pieces
}

fn is_one_of(word: &[u8], options: &[&str]) -> bool {
    options.iter().any(|option| word.eq_ignore_ascii_case(option.as_bytes()))
}
