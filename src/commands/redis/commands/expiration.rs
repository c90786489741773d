//! The commands that set or query a key's time to live (TTL).

use std::time::Duration;

use raft_state::kv::AccessRight;

use crate::redis::error::{CommandError, Result};
use crate::redis::expiry::{ExpiryArg, TimeBase, TimeUnit, Ttl};
use crate::redis::keyspace::Keyspace;
use crate::redis::{ArgError, Args, Reply, parse_integer, truncate_for_error};

/// The replies of `TTL` and its variants when there is no expiry to report.
const NO_SUCH_KEY: Reply = Reply::Integer(-2);
const NEVER_EXPIRES: Reply = Reply::Integer(-1);

const NANOS_PER_MILLI: u128 = 1_000_000;

/// How a time is expressed in a request or reply.
#[derive(Clone, Copy)]
struct TimeFormat {
    unit: TimeUnit,
    base: TimeBase,
}

const SECONDS: TimeFormat = TimeFormat { unit: TimeUnit::Seconds, base: TimeBase::Now };
const MILLISECONDS: TimeFormat = TimeFormat { unit: TimeUnit::Milliseconds, base: TimeBase::Now };
const UNIX_SECONDS: TimeFormat = TimeFormat { unit: TimeUnit::Seconds, base: TimeBase::UnixEpoch };
const UNIX_MILLISECONDS: TimeFormat =
    TimeFormat { unit: TimeUnit::Milliseconds, base: TimeBase::UnixEpoch };

/// `EXPIRE key seconds [NX|XX|GT|LT]`
pub(super) fn expire(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    set_expiry(keyspace, args, SECONDS, "expire")
}

/// `PEXPIRE key milliseconds [NX|XX|GT|LT]`
pub(super) fn pexpire(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    set_expiry(keyspace, args, MILLISECONDS, "pexpire")
}

/// `EXPIREAT key unix-time [NX|XX|GT|LT]`
pub(super) fn expireat(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    set_expiry(keyspace, args, UNIX_SECONDS, "expireat")
}

/// `PEXPIREAT key unix-time-milliseconds [NX|XX|GT|LT]`
pub(super) fn pexpireat(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    set_expiry(keyspace, args, UNIX_MILLISECONDS, "pexpireat")
}

/// `TTL key`
pub(super) fn ttl(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_expiry(keyspace, args, SECONDS)
}

/// `PTTL key`
pub(super) fn pttl(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_expiry(keyspace, args, MILLISECONDS)
}

/// `EXPIRETIME key`
pub(super) fn expiretime(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_expiry(keyspace, args, UNIX_SECONDS)
}

/// `PEXPIRETIME key`
pub(super) fn pexpiretime(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    reply_with_expiry(keyspace, args, UNIX_MILLISECONDS)
}

/// `PERSIST key`
pub(super) fn persist(keyspace: &mut Keyspace<'_>, args: &mut Args<'_>) -> Result {
    let key = args.next_key()?;
    let had_expiry = keyspace.get(&key)?.is_some() && keyspace.expires_at(&key).is_some();
    if had_expiry {
        keyspace.set_ttl_and_notify(&key, Ttl::Unlimited)?;
    }
    Ok(Reply::Integer(had_expiry.into()))
}

/// The options of `EXPIRE`. The key is changed only if all given conditions are met.
#[derive(Default)]
struct ExpireConditions {
    /// `NX`
    if_persistent: bool,
    /// `XX`
    if_expiring: bool,
    /// `GT`
    if_later: bool,
    /// `LT`
    if_earlier: bool,
}

impl ExpireConditions {
    fn parse(args: &mut Args<'_>) -> Result<ExpireConditions> {
        let mut conditions = ExpireConditions::default();
        while !args.is_empty() {
            if args.consume_option("NX") {
                conditions.if_persistent = true;
            } else if args.consume_option("XX") {
                conditions.if_expiring = true;
            } else if args.consume_option("GT") {
                conditions.if_later = true;
            } else if args.consume_option("LT") {
                conditions.if_earlier = true;
            } else {
                return Err(ArgError::UnsupportedOption(truncate_for_error(&args.next()?)).into());
            }
        }
        let ExpireConditions { if_persistent, if_expiring, if_later, if_earlier } = conditions;
        if if_persistent && (if_expiring || if_later || if_earlier) {
            return Err(CommandError::generic(
                "NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if if_later && if_earlier {
            return Err(CommandError::generic(
                "GT and LT options at the same time are not compatible",
            ));
        }
        Ok(conditions)
    }

    /// Returns whether `new_ttl` may replace `old_ttl`.
    fn are_met(&self, old_ttl: Option<Duration>, new_ttl: Duration) -> bool {
        let Some(old_ttl) = old_ttl else {
            // A persistent key is treated as having an infinite TTL, so no expiry is later.
            return !self.if_expiring && !self.if_later;
        };
        if self.if_later {
            new_ttl > old_ttl
        } else if self.if_earlier {
            new_ttl < old_ttl
        } else {
            !self.if_persistent
        }
    }
}

/// Parses `key time [NX|XX|GT|LT]`, sets the expiry, and replies whether the key was changed. A
/// time in the past deletes the key.
fn set_expiry(
    keyspace: &mut Keyspace<'_>,
    args: &mut Args<'_>,
    format: TimeFormat,
    command: &'static str,
) -> Result {
    let key = args.next_key()?;
    let time_arg = args.next()?;
    let has_conditions = !args.is_empty();
    let conditions = ExpireConditions::parse(args)?;
    let time = parse_integer(&time_arg).ok_or(ArgError::NotAnInteger)?;
    let expiry = ExpiryArg::from_number(time, format.unit, format.base, command)?;
    let ttl = expiry.to_ttl(keyspace.batch.wall_clock_ms);

    keyspace.check_permission(AccessRight::Write, &key)?;
    if has_conditions {
        // The reply leaks information about the key's TTL.
        keyspace.check_permission(AccessRight::Read, &key)?;
    }
    let old_ttl = keyspace.remaining_ttl(&key);
    let new_ttl = if let Ttl::Remaining(remaining) = ttl { remaining } else { Duration::ZERO };
    let exists = keyspace.peek(&key)?.is_some();
    let should_update = exists && conditions.are_met(old_ttl, new_ttl);
    if should_update {
        keyspace.set_ttl_and_notify(&key, ttl)?;
    }
    Ok(Reply::Integer(should_update.into()))
}

/// Parses `key` and replies with its remaining TTL or its expiry time, depending on `format`.
fn reply_with_expiry(keyspace: &Keyspace<'_>, args: &mut Args<'_>, format: TimeFormat) -> Result {
    let key = args.next_key()?;
    if keyspace.get(&key)?.is_none() {
        return Ok(NO_SUCH_KEY);
    }
    let Some(ttl) = keyspace.remaining_ttl(&key) else { return Ok(NEVER_EXPIRES) };
    let milliseconds = if format.base == TimeBase::UnixEpoch {
        keyspace.batch.wall_clock_ms + ttl.as_millis() as i64
    } else {
        // Round up, so that `PTTL` never reports 0 for a key that still exists.
        ttl.as_nanos().div_ceil(NANOS_PER_MILLI) as i64
    };
    match format.unit {
        TimeUnit::Milliseconds => Ok(Reply::Integer(milliseconds)),
        // Redis rounds to the nearest second.
        TimeUnit::Seconds => Ok(Reply::Integer((milliseconds + 500) / 1000)),
    }
}
