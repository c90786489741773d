//! What each command does, on keys that were read.

use std::time::Duration;

use bytes::Bytes;

use super::expiry::{Expiry, Left};
use super::view::{Missing, View};
use super::words::{Mistake, integer};
use super::{Command, Condition, Only, Set, SetAnswer, Unit, range};
use crate::redis::resp::Reply;

/// Carries out a command on these keys. If a key that it needs wasn't read, nothing is changed.
pub(crate) fn execute(command: &Command, view: &mut View<'_>) -> Result<Reply, Missing> {
    let wall = view.wall;
    Ok(match command {
        Command::Get { key } => value(view.get(key)?),
        Command::MultiGet { keys } => {
            let values = keys.iter().map(|key| view.get(key).map(value));
            Reply::Array(values.collect::<Result<_, _>>()?)
        }
        Command::Set(command) => set(command, view)?,
        Command::GetDelete { key } => value(delete_if(key, &Condition::None, view)?),
        Command::GetExpire { key, expiry } => get_and_expire(key, *expiry, view)?,
        Command::MultiSet { pairs } => put_all(pairs, view)?,
        Command::MultiSetAbsent { pairs } => put_all_if_absent(pairs, view)?,
        Command::Append { key, value } => {
            let whole = [&view.get(key)?.unwrap_or_default()[..], value].concat();
            put_part(key, whole.into(), view)?
        }
        Command::Length { key } => length(view.get(key)?.as_ref()),
        Command::GetRange { key, start, end } => {
            Reply::Bulk(range::part(&view.get(key)?.unwrap_or_default(), *start, *end))
        }
        Command::SetRange { key, offset, value } => match check_offset(command) {
            Some(refusal) => refusal,
            None => set_range(key, *offset, value, view)?,
        },
        Command::Increment { key, by } => increment(key, *by, view)?,
        Command::Delete { keys } => {
            let mut count = 0;
            for key in keys {
                count += i64::from(delete_if(key, &Condition::None, view)?.is_some());
            }
            Reply::Integer(count)
        }
        Command::DeleteIf { key, condition } => {
            Reply::Integer(i64::from(delete_if(key, condition, view)?.is_some()))
        }
        Command::Exists { keys } => {
            let mut count = 0;
            for key in keys {
                count += i64::from(view.get(key)?.is_some());
            }
            Reply::Integer(count)
        }
        Command::Type { key } => {
            Reply::Status(if view.get(key)?.is_some() { "string" } else { "none" }.into())
        }
        Command::Expire { key, expiry, only } => expire(key, *expiry, *only, view)?,
        Command::TimeToLive { key, unit, is_date } => {
            let exists = view.get(key)?.is_some();
            let left = if exists { view.time_left(key)? } else { None };
            time_to_live(exists, left, *unit, is_date.then_some(wall))
        }
        Command::Persist { key } => {
            let is_limited = view.get(key)?.is_some() && view.time_left(key)?.is_some();
            if is_limited {
                view.set_time_left(key, Left::Unlimited)?;
            }
            Reply::Integer(i64::from(is_limited))
        }
        Command::Rename { from, to, replaces } => rename(from, to, *replaces, view)?,
        // The entry that the change gets has no index yet.
        Command::Token { key, .. } if view.has_changed(key) => {
            Reply::error("RAFT.TOKEN can't follow a change of its key in the same transaction")
        }
        Command::Token { key, value } => {
            let is_holder = value.is_none() || *value == view.get(key)?;
            let index = view.written_at(key)?.filter(|_| is_holder);
            index.map_or(Reply::Null, |index| Reply::Integer(index.0.cast_signed()))
        }
        Command::Time => {
            let text = |number: i64| Reply::bulk(number.to_string());
            Reply::Array(vec![text(wall / 1000), text(wall % 1000 * 1000)])
        }
        Command::Answer(reply) => reply.clone(),
    })
}

fn value(found: Option<Bytes>) -> Reply {
    found.map_or(Reply::Null, Reply::Bulk)
}

fn length(value: Option<&Bytes>) -> Reply {
    Reply::Integer(value.map_or(0, Bytes::len) as i64)
}

fn set(command: &Set, view: &mut View<'_>) -> Result<Reply, Missing> {
    let Set { key, value: new, condition, expiry, answer } = command;
    let needs_old = *answer == SetAnswer::Old || *condition != Condition::None;
    let old = if needs_old { view.get(key)? } else { None };
    let is_done = condition.holds(old.as_ref());
    if is_done {
        view.put(key, new.clone(), expiry.left(view.wall))?;
    }
    Ok(match answer {
        SetAnswer::Old => value(old),
        SetAnswer::Number => Reply::Integer(i64::from(is_done)),
        SetAnswer::Done if is_done => Reply::OK,
        SetAnswer::Done => Reply::Null,
    })
}

fn get_and_expire(key: &Bytes, new: Option<Expiry>, view: &mut View<'_>) -> Result<Reply, Missing> {
    let found = view.get(key)?;
    if let (Some(expiry), Some(_)) = (new, &found) {
        view.set_time_left(key, expiry.left(view.wall))?;
    }
    Ok(value(found))
}

/// Returns the value of the key if it existed and was deleted.
fn delete_if(key: &Bytes, when: &Condition, view: &mut View<'_>) -> Result<Option<Bytes>, Missing> {
    let deleted = view.get(key)?.filter(|found| when.holds(Some(found)));
    if deleted.is_some() {
        view.remove(key);
    }
    Ok(deleted)
}

fn put_all_if_absent(pairs: &[(Bytes, Bytes)], view: &mut View<'_>) -> Result<Reply, Missing> {
    for (key, _) in pairs {
        if view.get(key)?.is_some() {
            return Ok(Reply::Integer(0));
        }
    }
    put_all(pairs, view)?;
    Ok(Reply::Integer(1))
}

fn put_all(pairs: &[(Bytes, Bytes)], view: &mut View<'_>) -> Result<Reply, Missing> {
    for (key, value) in pairs {
        view.put(key, value.clone(), Left::Unlimited)?;
    }
    Ok(Reply::OK)
}

/// Writes a value that was made from the one before, and answers its length.
fn put_part(key: &Bytes, value: Bytes, view: &mut View<'_>) -> Result<Reply, Missing> {
    let answer = length(Some(&value));
    view.put(key, value, Left::Kept)?;
    Ok(answer)
}

/// The longest value that a cluster can be set to accept.
const MAX_VALUE_BYTES: usize = 4 << 20;

/// Refuses a command that would make a longer value than any cluster accepts.
pub(crate) fn check_offset(command: &Command) -> Option<Reply> {
    let Command::SetRange { offset, value, .. } = command else { return None };
    let is_too_long = !value.is_empty() && offset.saturating_add(value.len()) > MAX_VALUE_BYTES;
    is_too_long.then(|| Reply::error("string exceeds maximum allowed size (MaxValueSize)"))
}

fn set_range(
    key: &Bytes,
    offset: usize,
    part: &Bytes,
    view: &mut View<'_>,
) -> Result<Reply, Missing> {
    let old = view.get(key)?;
    if part.is_empty() {
        return Ok(length(old.as_ref()));
    }
    put_part(key, range::with_part(&old.unwrap_or_default(), offset, part), view)
}

fn increment(key: &Bytes, by: i64, view: &mut View<'_>) -> Result<Reply, Missing> {
    let old = view.get(key)?;
    let Some(number) = old.map_or(Some(0), |old| integer(&old)) else {
        return Ok(Mistake::NotAnInteger.into());
    };
    let Some(number) = number.checked_add(by) else {
        return Ok(Reply::error(OVERFLOW));
    };
    view.put(key, number.to_string().into(), Left::Kept)?;
    Ok(Reply::Integer(number))
}

pub(super) const OVERFLOW: &str = "increment or decrement would overflow";

fn expire(key: &Bytes, expiry: Expiry, only: Only, view: &mut View<'_>) -> Result<Reply, Missing> {
    if view.get(key)?.is_none() {
        return Ok(Reply::Integer(0));
    }
    let left = expiry.left(view.wall);
    if only != Only::default() {
        // A key that never expires counts as one that expires last.
        let old = view.time_left(key)?;
        let new = if let Left::Time(time) = left { time } else { Duration::ZERO };
        let is_later = old.is_some_and(|old| new > old);
        let is_earlier = old.is_none_or(|old| new < old);
        let is_kept = only.if_permanent && old.is_some()
            || only.if_expiring && old.is_none()
            || only.if_later && !is_later
            || only.if_earlier && !is_earlier;
        if is_kept {
            return Ok(Reply::Integer(0));
        }
    }
    view.set_time_left(key, left)?;
    Ok(Reply::Integer(1))
}

/// How long a key still lives, or, with the time of the wall clock, when it expires.
fn time_to_live(exists: bool, left: Option<Duration>, unit: Unit, wall: Option<i64>) -> Reply {
    let Some(left) = left else { return Reply::Integer(if exists { -1 } else { -2 }) };
    let milliseconds = match wall {
        // The clock has gone on since the key was read, so the expiry may be overestimated.
        Some(wall) => left.as_millis() as i64 + wall,
        // What is left of a millisecond counts as a whole one: the key is still there.
        None => left.as_nanos().div_ceil(1_000_000) as i64,
    };
    Reply::Integer(match unit {
        Unit::Seconds => (milliseconds + 500) / 1000,
        Unit::Milliseconds => milliseconds,
    })
}

fn rename(from: &Bytes, to: &Bytes, replaces: bool, view: &mut View<'_>) -> Result<Reply, Missing> {
    let Some(value) = view.get(from)? else { return Ok(Reply::error("no such key")) };
    if !replaces && view.get(to)?.is_some() {
        return Ok(Reply::Integer(0));
    }
    let left = view.time_left(from)?.map_or(Left::Unlimited, Left::Time);
    if from != to {
        view.get(to)?;
        view.remove(from);
        view.put(to, value, left)?;
    }
    Ok(if replaces { Reply::OK } else { Reply::Integer(1) })
}
