//! The commands that set or show a key's time to live.

use std::time::Duration;

use raft_state::kv::Right;

use crate::redis::expiry::{Expiry, Left, Since, Unit};
use crate::redis::keyspace::Keyspace;
use crate::redis::stop::{Result, Stop};
use crate::redis::{Mistake, Reply, Words, integer, quoted};

/// The replies of `TTL` and its variants if there is no time to show.
const NO_SUCH_KEY: Reply = Reply::Integer(-2);
const NEVER_EXPIRES: Reply = Reply::Integer(-1);

const NANOSECONDS_PER_MILLISECOND: u128 = 1_000_000;

/// How a request or reply writes a time.
#[derive(Clone, Copy)]
struct TimeFormat {
    unit: Unit,
    since: Since,
}

const SECONDS: TimeFormat = TimeFormat { unit: Unit::Seconds, since: Since::Now };
const MILLISECONDS: TimeFormat = TimeFormat { unit: Unit::Milliseconds, since: Since::Now };
const UNIX_SECONDS: TimeFormat = TimeFormat { unit: Unit::Seconds, since: Since::UnixEpoch };
const UNIX_MILLISECONDS: TimeFormat =
    TimeFormat { unit: Unit::Milliseconds, since: Since::UnixEpoch };

/// `EXPIRE key seconds [NX|XX|GT|LT]`
pub(super) fn expire(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    set_expiry(keyspace, words, SECONDS, "expire")
}

/// `PEXPIRE key milliseconds [NX|XX|GT|LT]`
pub(super) fn pexpire(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    set_expiry(keyspace, words, MILLISECONDS, "pexpire")
}

/// `EXPIREAT key unix-time [NX|XX|GT|LT]`
pub(super) fn expireat(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    set_expiry(keyspace, words, UNIX_SECONDS, "expireat")
}

/// `PEXPIREAT key unix-time-milliseconds [NX|XX|GT|LT]`
pub(super) fn pexpireat(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    set_expiry(keyspace, words, UNIX_MILLISECONDS, "pexpireat")
}

/// `TTL key`
pub(super) fn ttl(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    show_expiry(keyspace, words, SECONDS)
}

/// `PTTL key`
pub(super) fn pttl(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    show_expiry(keyspace, words, MILLISECONDS)
}

/// `EXPIRETIME key`
pub(super) fn expiretime(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    show_expiry(keyspace, words, UNIX_SECONDS)
}

/// `PEXPIRETIME key`
pub(super) fn pexpiretime(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    show_expiry(keyspace, words, UNIX_MILLISECONDS)
}

/// `PERSIST key`
pub(super) fn persist(keyspace: &mut Keyspace<'_>, words: &mut Words<'_>) -> Result {
    let key = words.key()?;
    let had_expiry = keyspace.get(&key)?.is_some() && keyspace.expires_at(&key).is_some();
    if had_expiry {
        keyspace.expire_and_notify(&key, Left::Unlimited)?;
    }
    Ok(Reply::Integer(had_expiry.into()))
}

/// The options of `EXPIRE`. It changes the key only if all that are given hold.
#[derive(Default)]
struct Conditions {
    /// `NX`
    if_permanent: bool,
    /// `XX`
    if_expiring: bool,
    /// `GT`
    if_later: bool,
    /// `LT`
    if_earlier: bool,
}

impl Conditions {
    fn parse(words: &mut Words<'_>) -> Result<Conditions> {
        let mut conditions = Conditions::default();
        while !words.is_empty() {
            if words.takes("NX") {
                conditions.if_permanent = true;
            } else if words.takes("XX") {
                conditions.if_expiring = true;
            } else if words.takes("GT") {
                conditions.if_later = true;
            } else if words.takes("LT") {
                conditions.if_earlier = true;
            } else {
                return Err(Mistake::Option(quoted(&words.next()?)).into());
            }
        }
        let Conditions { if_permanent, if_expiring, if_later, if_earlier } = conditions;
        if if_permanent && (if_expiring || if_later || if_earlier) {
            return Err(Stop::error(
                "NX and XX, GT or LT options at the same time are not compatible",
            ));
        }
        if if_later && if_earlier {
            return Err(Stop::error("GT and LT options at the same time are not compatible"));
        }
        Ok(conditions)
    }

    /// Whether the time to live `new` may replace `old`.
    fn allow(&self, old: Option<Duration>, new: Duration) -> bool {
        let Some(old) = old else {
            // A permanent key counts as one that expires last, so no time is later.
            return !self.if_expiring && !self.if_later;
        };
        if self.if_later {
            new > old
        } else if self.if_earlier {
            new < old
        } else {
            !self.if_permanent
        }
    }
}

/// Parses `key time [NX|XX|GT|LT]`, and replies whether the key was changed. A time in the past
/// deletes it.
fn set_expiry(
    keyspace: &mut Keyspace<'_>,
    words: &mut Words<'_>,
    format: TimeFormat,
    command: &'static str,
) -> Result {
    let key = words.key()?;
    let time = words.next()?;
    let has_conditions = !words.is_empty();
    let conditions = Conditions::parse(words)?;
    let time = integer(&time).ok_or(Mistake::NotAnInteger)?;
    let expiry = Expiry::read(time, format.unit, format.since, command)?;
    let time_left = expiry.left(keyspace.batch.wall);

    keyspace.permit(Right::Write, &key)?;
    if has_conditions {
        // The reply reveals something about the key's time to live.
        keyspace.permit(Right::Read, &key)?;
    }
    let old = keyspace.time_left(&key);
    let new = if let Left::Time(time) = time_left { time } else { Duration::ZERO };
    let exists = keyspace.peek(&key)?.is_some();
    let is_changed = exists && conditions.allow(old, new);
    if is_changed {
        keyspace.expire_and_notify(&key, time_left)?;
    }
    Ok(Reply::Integer(is_changed.into()))
}

/// Parses `key`, and replies how long it still lives, or when it expires.
fn show_expiry(keyspace: &Keyspace<'_>, words: &mut Words<'_>, format: TimeFormat) -> Result {
    let key = words.key()?;
    if keyspace.get(&key)?.is_none() {
        return Ok(NO_SUCH_KEY);
    }
    let Some(time_left) = keyspace.time_left(&key) else { return Ok(NEVER_EXPIRES) };
    let milliseconds = if format.since == Since::UnixEpoch {
        keyspace.batch.wall + time_left.as_millis() as i64
    } else {
        // Round up, so that `PTTL` never shows 0 for a key that still exists.
        time_left.as_nanos().div_ceil(NANOSECONDS_PER_MILLISECOND) as i64
    };
    match format.unit {
        Unit::Milliseconds => Ok(Reply::Integer(milliseconds)),
        // Redis rounds to the nearest second.
        Unit::Seconds => Ok(Reply::Integer((milliseconds + 500) / 1000)),
    }
}
