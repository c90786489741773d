//! Reads commands from the words of a request.

use bytes::Bytes;

use super::expiry::Expiry;
use super::table::Entry;
use super::words::{Database, Mistake, Words, integer, quoted};
use super::{Command, Condition, Only, Set, SetAnswer, Unit};
use crate::redis::resp::Reply;

type Parsed<T = Command> = Result<T, Mistake>;

/// Reads a command that [`Command`] has. `None` if it is of another kind. `rest` are the words
/// after its name.
pub(crate) fn parse(
    entry: &'static Entry,
    rest: &[Bytes],
    database: Database,
) -> Parsed<Option<Command>> {
    let mut words = Words::new(rest, database);
    let name = entry.name;
    let command = match name {
        "get" => Command::Get { key: words.key()? },
        "set" => set(&mut words)?,
        "mget" => Command::MultiGet { keys: words.keys()? },
        "incr" => Command::Increment { key: words.key()?, by: 1 },
        "decr" => Command::Increment { key: words.key()?, by: -1 },
        "incrby" => Command::Increment { key: words.key()?, by: words.integer()? },
        "decrby" => decrement(&mut words)?,
        "setnx" => set_plainly(&mut words, Condition::Absent, SetAnswer::Number)?,
        "setex" => set_for(&mut words, Unit::Seconds, name)?,
        "psetex" => set_for(&mut words, Unit::Milliseconds, name)?,
        "getset" => set_plainly(&mut words, Condition::None, SetAnswer::Old)?,
        "getdel" => Command::GetDelete { key: words.key()? },
        "getex" => get_expire(&mut words)?,
        "mset" => Command::MultiSet { pairs: pairs(&mut words, name)? },
        "msetnx" => Command::MultiSetAbsent { pairs: pairs(&mut words, name)? },
        "append" => Command::Append { key: words.key()?, value: words.next()? },
        "strlen" => Command::Length { key: words.key()? },
        "getrange" | "substr" => {
            Command::GetRange { key: words.key()?, start: words.integer()?, end: words.integer()? }
        }
        "setrange" => set_range(&mut words)?,
        "del" | "unlink" => Command::Delete { keys: words.keys()? },
        "delex" => delete_if(&mut words)?,
        // Keys aren't removed because nobody has used them.
        "exists" | "touch" => Command::Exists { keys: words.keys()? },
        "type" => Command::Type { key: words.key()? },
        "expire" => expire(&mut words, Unit::Seconds, false, name)?,
        "pexpire" => expire(&mut words, Unit::Milliseconds, false, name)?,
        "expireat" => expire(&mut words, Unit::Seconds, true, name)?,
        "pexpireat" => expire(&mut words, Unit::Milliseconds, true, name)?,
        "ttl" => time_to_live(&mut words, Unit::Seconds, false)?,
        "pttl" => time_to_live(&mut words, Unit::Milliseconds, false)?,
        "expiretime" => time_to_live(&mut words, Unit::Seconds, true)?,
        "pexpiretime" => time_to_live(&mut words, Unit::Milliseconds, true)?,
        "persist" => Command::Persist { key: words.key()? },
        "rename" => Command::Rename { from: words.key()?, to: words.key()?, replaces: true },
        "renamenx" => Command::Rename { from: words.key()?, to: words.key()?, replaces: false },
        "time" => Command::Time,
        "ping" if words.is_empty() => Command::Answer(Reply::Status("PONG".into())),
        "ping" if words.len() > 1 => return Err(Mistake::Count(name)),
        "ping" | "echo" => Command::Answer(Reply::Bulk(words.next()?)),
        "raft.token" => {
            let key = words.key()?;
            let value = if words.is_empty() { None } else { Some(words.next()?) };
            Command::Token { key, value }
        }
        _ => return Ok(None),
    };
    if words.is_empty() { Ok(Some(command)) } else { Err(Mistake::Syntax) }
}

fn set(words: &mut Words<'_>) -> Parsed {
    let (key, value) = (words.key()?, words.next()?);
    let (mut condition, mut answer) = (Condition::None, SetAnswer::Done);
    let mut expiry = ExpiryOption::default();
    while !words.is_empty() {
        if words.takes("GET") {
            answer = SetAnswer::Old;
        } else if let Some(next) = condition_option(words)? {
            let is_same = std::mem::discriminant(&condition) == std::mem::discriminant(&next);
            if condition != Condition::None && !is_same {
                return Err(Mistake::Syntax);
            }
            condition = next;
        } else {
            expiry.take(words, "KEEPTTL")?;
        }
    }
    let expiry = expiry.read("set")?.unwrap_or(Expiry::Never);
    Ok(Command::Set(Set { key, value, condition, expiry, answer }))
}

/// Takes `NX`, `XX`, `IFEQ` or `IFNE`, if the next word is one of them.
fn condition_option(words: &mut Words<'_>) -> Parsed<Option<Condition>> {
    Ok(Some(match () {
        () if words.takes("NX") => Condition::Absent,
        () if words.takes("XX") => Condition::Present,
        () if words.takes("IFEQ") => Condition::Equal(words.next()?),
        () if words.takes("IFNE") => Condition::NotEqual(words.next()?),
        () => return Ok(None),
    }))
}

/// The option that says when a key expires. Redis lets clients repeat it, and the last time counts.
#[derive(Default)]
struct ExpiryOption {
    name: Option<&'static str>,
    /// Its time, which Redis reads after all options.
    time: Bytes,
}

impl ExpiryOption {
    /// Takes an option with a time, or this one, which has none.
    fn take(&mut self, words: &mut Words<'_>, timeless: &'static str) -> Parsed<()> {
        let names = [timeless, "EX", "PX", "EXAT", "PXAT"];
        let name = names.into_iter().find(|name| words.takes(name)).ok_or(Mistake::Syntax)?;
        if self.name.is_some_and(|before| before != name) {
            return Err(Mistake::Syntax);
        }
        self.name = Some(name);
        if name != timeless {
            self.time = words.next()?;
        }
        Ok(())
    }

    /// When the key expires, if there was an option.
    fn read(&self, command: &'static str) -> Parsed<Option<Expiry>> {
        let Some(name) = self.name else { return Ok(None) };
        let (unit, is_date) = match name {
            "KEEPTTL" => return Ok(Some(Expiry::Kept)),
            "PERSIST" => return Ok(Some(Expiry::Never)),
            "EX" => (Unit::Seconds, false),
            "PX" => (Unit::Milliseconds, false),
            "EXAT" => (Unit::Seconds, true),
            _ => (Unit::Milliseconds, true),
        };
        let time = integer(&self.time).ok_or(Mistake::NotAnInteger)?;
        positive_expiry(time, unit, is_date, command).map(Some)
    }
}

fn positive_expiry(time: i64, unit: Unit, is_date: bool, command: &'static str) -> Parsed<Expiry> {
    match time {
        ..=0 => Err(Mistake::ExpireTime(command)),
        time => Expiry::read(time, unit, is_date, command),
    }
}

fn set_plainly(words: &mut Words<'_>, condition: Condition, answer: SetAnswer) -> Parsed {
    let (key, value) = (words.key()?, words.next()?);
    Ok(Command::Set(Set { key, value, condition, expiry: Expiry::Never, answer }))
}

fn set_for(words: &mut Words<'_>, unit: Unit, name: &'static str) -> Parsed {
    let key = words.key()?;
    let expiry = positive_expiry(words.integer()?, unit, false, name)?;
    let (condition, answer) = (Condition::None, SetAnswer::Done);
    Ok(Command::Set(Set { key, value: words.next()?, condition, expiry, answer }))
}

fn get_expire(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let mut expiry = ExpiryOption::default();
    while !words.is_empty() {
        expiry.take(words, "PERSIST")?;
    }
    Ok(Command::GetExpire { key, expiry: expiry.read("getex")? })
}

fn decrement(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let by = words.integer()?.checked_neg();
    Ok(Command::Increment { key, by: by.ok_or(Mistake::Other("decrement would overflow"))? })
}

fn pairs(words: &mut Words<'_>, name: &'static str) -> Parsed<Vec<(Bytes, Bytes)>> {
    if !words.len().is_multiple_of(2) {
        return Err(Mistake::Count(name));
    }
    let mut pairs = Vec::with_capacity(words.len() / 2);
    while !words.is_empty() {
        pairs.push((words.key()?, words.next()?));
    }
    Ok(pairs)
}

fn set_range(words: &mut Words<'_>) -> Parsed {
    let (key, offset, value) = (words.key()?, words.integer()?, words.next()?);
    let offset = usize::try_from(offset).map_err(|_| Mistake::Other("offset is out of range"))?;
    Ok(Command::SetRange { key, offset, value })
}

fn delete_if(words: &mut Words<'_>) -> Parsed {
    let key = words.key()?;
    let condition = match words.len() {
        0 => Condition::None,
        2 if words.takes("IFEQ") => Condition::Equal(words.next()?),
        2 if words.takes("IFNE") => Condition::NotEqual(words.next()?),
        2 => return Err(Mistake::Other("Invalid condition. Use IFEQ or IFNE")),
        _ => return Err(Mistake::Count("delex")),
    };
    Ok(Command::DeleteIf { key, condition })
}

fn expire(words: &mut Words<'_>, unit: Unit, is_date: bool, name: &'static str) -> Parsed {
    let key = words.key()?;
    let expiry = Expiry::read(words.integer()?, unit, is_date, name)?;
    let mut only = Only::default();
    while !words.is_empty() {
        match () {
            () if words.takes("NX") => only.if_permanent = true,
            () if words.takes("XX") => only.if_expiring = true,
            () if words.takes("GT") => only.if_later = true,
            () if words.takes("LT") => only.if_earlier = true,
            () => return Err(Mistake::Option(quoted(&words.next()?))),
        }
    }
    if only.if_permanent && (only.if_expiring || only.if_later || only.if_earlier) {
        let text = "NX and XX, GT or LT options at the same time are not compatible";
        return Err(Mistake::Other(text));
    }
    if only.if_later && only.if_earlier {
        return Err(Mistake::Other("GT and LT options at the same time are not compatible"));
    }
    Ok(Command::Expire { key, expiry, only })
}

fn time_to_live(words: &mut Words<'_>, unit: Unit, is_date: bool) -> Parsed {
    Ok(Command::TimeToLive { key: words.key()?, unit, is_date })
}
