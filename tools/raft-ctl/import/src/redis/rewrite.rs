//! Adapts a command from the replication stream so that the cluster can execute it.
//!
//! [`rewrite_command`] converts it to a supported form. Most importantly, it postpones each expiry
//! time, because only Redis may expire keys while it is being followed. [`split_command`]
//! splits a command whose log entry would be too large.

use bytes::Bytes;
use raft_commands::redis::{parse_integer, table};
use raft_ctl_core::error::CliError;

use super::expiry::postpone_expiry;
use super::runner::replay_error;
use crate::source::now_ms;

/// A command: its name and its arguments.
pub(super) type Argv = Vec<Bytes>;

/// A command or `MULTI` block whose [`estimated_size`] exceeds this is split, to stay within the
/// cluster's limits for one command or transaction.
pub(super) const MAX_ESTIMATED_SIZE: usize = 1 << 20;

/// The overhead per argument, since each argument may become a separate change in the log entry.
const ARG_OVERHEAD_BYTES: usize = 50;

pub(super) const UNSUPPORTED_REASON: &str = "the cluster doesn't have it";

/// Estimates how many bytes these arguments add to a log entry.
pub(super) fn estimated_size(args: &[Bytes]) -> usize {
    args.iter().map(|arg| arg.len() + ARG_OVERHEAD_BYTES).sum()
}

/// Converts a command to a form that the cluster supports. `name` is the lowercase command name.
///
/// Expiry times are made absolute and passed through [`postpone_expiry`]. Conditions such as `NX`
/// and `GT` are dropped: they held in Redis, but might not hold with postponed expiry times.
pub(super) fn rewrite_command(name: &[u8], command: Argv) -> Result<Argv, CliError> {
    let args = command.get(1..).unwrap_or_default();
    let rewritten = match (name, args) {
        (b"expire", [key, time, ..]) => pexpireat(key, b"ex", time),
        (b"pexpire", [key, time, ..]) => pexpireat(key, b"px", time),
        (b"expireat", [key, time, ..]) => pexpireat(key, b"exat", time),
        (b"pexpireat", [key, time, ..]) => pexpireat(key, b"pxat", time),
        (b"setex", [key, time, value]) => set_with_expiry(key, value, b"ex", time),
        (b"psetex", [key, time, value]) => set_with_expiry(key, value, b"px", time),
        (b"set", [key, value, options @ ..]) if !options.is_empty() => {
            let prefix = vec![command[0].clone(), key.clone(), value.clone()];
            Some([prefix, rewrite_set_options(options)].concat())
        }
        (b"xadd" | b"xtrim", _) => Some(strip_unused_trim_options(&command)),
        // Redis 8 replicates HINCRBYFLOAT as: HSETEX key KEEPTTL FIELDS count field value
        (b"hsetex", [key, option, _fields, _count, pairs @ ..])
            if is_one_of(option, &["keepttl"]) =>
        {
            Some([&["HSET".into(), key.clone()], pairs].concat())
        }
        (b"eval" | b"evalsha", _) => {
            let reason = "Redis replicates scripts instead of their effects";
            return Err(replay_error(&command[..1], reason));
        }
        _ if table::find_command(name).is_some() => return Ok(command),
        _ => None,
    };
    rewritten.ok_or_else(|| replay_error(&command, UNSUPPORTED_REASON))
}

/// Builds a `PEXPIREAT` with the postponed expiry time. See [`postponed_expiry_arg`] for `unit` and
/// `time`.
fn pexpireat(key: &Bytes, unit: &[u8], time: &[u8]) -> Option<Argv> {
    let expires_at = postponed_expiry_arg(unit, time)?;
    Some(vec!["PEXPIREAT".into(), key.clone(), expires_at])
}

fn set_with_expiry(key: &Bytes, value: &Bytes, unit: &[u8], time: &[u8]) -> Option<Argv> {
    let expires_at = postponed_expiry_arg(unit, time)?;
    Some(vec!["SET".into(), key.clone(), value.clone(), "PXAT".into(), expires_at])
}

/// Returns the postponed expiry as a Unix time in milliseconds. `unit` is the `SET` option that
/// defines the meaning of `time`. Returns `None` for any other option, or if `time` isn't an
/// integer.
fn postponed_expiry_arg(unit: &[u8], time: &[u8]) -> Option<Bytes> {
    let time = parse_integer(time)?;
    let expires_at_ms = match &unit.to_ascii_lowercase()[..] {
        // Before version 7, Redis replicates relative times.
        b"ex" => time.saturating_mul(1000).saturating_add(now_ms()),
        b"px" => time.saturating_add(now_ms()),
        b"exat" => time.saturating_mul(1000),
        b"pxat" => time,
        _ => return None,
    };
    Some(postpone_expiry(expires_at_ms).to_string().into())
}

/// Keeps only the `SET` options that affect the TTL.
fn rewrite_set_options(options: &[Bytes]) -> Argv {
    let mut ttl_options = Vec::new();
    let mut options = options.iter();
    while let Some(option) = options.next() {
        if is_one_of(option, &["keepttl"]) {
            ttl_options.push(option.clone());
        } else if !is_one_of(option, &["nx", "xx", "get"]) {
            // All other options have an argument: a time, or a value to compare with, as for IFEQ.
            let Some(argument) = options.next() else { break };
            // A comparison yields no expiry time, and is dropped like the other conditions.
            if let Some(expires_at) = postponed_expiry_arg(option, argument) {
                ttl_options.extend(["PXAT".into(), expires_at]);
            }
        }
    }
    ttl_options
}

/// Removes `LIMIT` and `KEEPREF` from these commands:
///
/// ```text
/// XADD  key [NOMKSTREAM] [KEEPREF] [MAXLEN|MINID [=|~] threshold [LIMIT count]] id field value ...
/// XTRIM key MAXLEN|MINID [=|~] threshold [LIMIT count] [KEEPREF]
/// ```
fn strip_unused_trim_options(command: &[Bytes]) -> Argv {
    const FIRST_OPTION_INDEX: usize = 2;

    let mut args = command.to_vec();
    let mut index = FIRST_OPTION_INDEX;
    while let Some(option) = args.get(index) {
        match &option.to_ascii_lowercase()[..] {
            b"nomkstream" => index += 1,
            b"maxlen" | b"minid" => {
                let has_operator =
                    args.get(index + 1).is_some_and(|next| is_one_of(next, &["=", "~"]));
                // Skip the option, its operator and its threshold.
                index += if has_operator { 3 } else { 2 };
            }
            // Redis replicates an approximate trim as an exact one, but leaves its LIMIT for the
            // replica to ignore.
            b"limit" => {
                let end = args.len().min(index + 2);
                args.drain(index..end);
            }
            // This only spells out the default, since Redis 8.2.
            b"keepref" => {
                args.remove(index);
            }
            // The id ends the options. A later field may well be called "limit".
            _ => break,
        }
    }
    args
}

/// The argument layout of a command that repeats an operation for many items, such as
/// `HSET key field value ...`.
struct VariadicLayout {
    /// The number of arguments before the first item, including the command name.
    prefix_len: usize,
    args_per_item: usize,
}

impl VariadicLayout {
    fn for_command(command: &[Bytes]) -> Option<VariadicLayout> {
        let layout = |prefix_len, args_per_item| Some(VariadicLayout { prefix_len, args_per_item });
        match &command[0].to_ascii_lowercase()[..] {
            b"del" | b"unlink" => layout(1, 1),
            b"mset" => layout(1, 2),
            b"sadd" | b"srem" | b"lpush" | b"rpush" | b"hdel" | b"zrem" | b"pfadd" => layout(2, 1),
            b"hset" | b"hmset" => layout(2, 2),
            b"zadd" => {
                let is_option = |arg: &&Bytes| is_one_of(arg, &["nx", "xx", "gt", "lt", "ch"]);
                let option_count = command.iter().skip(2).take_while(is_option).count();
                layout(2 + option_count, 2)
            }
            b"xack" => layout(3, 1),
            _ => None,
        }
    }
}

/// Splits an oversized command into several with the same leading arguments, if it has a
/// [`VariadicLayout`].
pub(super) fn split_command(command: Argv) -> Vec<Argv> {
    if estimated_size(&command) <= MAX_ESTIMATED_SIZE {
        return vec![command];
    }
    let Some(layout) =
        VariadicLayout::for_command(&command).filter(|layout| layout.prefix_len < command.len())
    else {
        return vec![command];
    };
    let (prefix, items) = command.split_at(layout.prefix_len);
    let mut chunks: Vec<Argv> = Vec::new();
    // The remaining capacity of the last chunk.
    let mut remaining_bytes = 0;
    for item in items.chunks(layout.args_per_item) {
        match chunks.last_mut() {
            Some(chunk) if estimated_size(item) <= remaining_bytes => chunk.extend_from_slice(item),
            _ => {
                chunks.push([prefix, item].concat());
                remaining_bytes = MAX_ESTIMATED_SIZE;
            }
        }
        remaining_bytes = remaining_bytes.saturating_sub(estimated_size(item));
    }
    chunks
}

fn is_one_of(arg: &[u8], options: &[&str]) -> bool {
    options.iter().any(|option| arg.eq_ignore_ascii_case(option.as_bytes()))
}
