//! The options of `SET`. The gate reads them too, since it sends most forms as transactions of the store.

use bytes::Bytes;

use super::expiry::{Expiry, Since, Unit};
use super::words::{Mistake, Words, integer};

type Parsed<T> = Result<T, Mistake>;

/// `SET` and its older forms.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Set {
    pub key: Bytes,
    pub value: Bytes,
    pub condition: Condition,
    pub expiry: Expiry,
    pub answer: SetAnswer,
}

/// The reply that a form of `SET` gives.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetAnswer {
    /// `OK`, or null if the condition didn't hold.
    Done,
    /// 1, or 0 if the condition didn't hold.
    Number,
    /// The value before, whether the condition held or not.
    Old,
}

/// What must hold for a key to be changed.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum Condition {
    None,
    Absent,
    Present,
    /// The key has this value.
    Equal(Bytes),
    /// The key has another value, or none.
    NotEqual(Bytes),
}

impl Condition {
    /// The length of the value that is compared.
    pub fn bytes(&self) -> usize {
        match self {
            Condition::Equal(value) | Condition::NotEqual(value) => value.len(),
            Condition::None | Condition::Absent | Condition::Present => 0,
        }
    }

    /// Whether it holds for a key with this value.
    pub fn holds(&self, value: Option<&[u8]>) -> bool {
        match self {
            Condition::None => true,
            Condition::Absent => value.is_none(),
            Condition::Present => value.is_some(),
            Condition::Equal(expected) => value == Some(&expected[..]),
            Condition::NotEqual(unwanted) => value != Some(&unwanted[..]),
        }
    }
}

/// Reads the words after `SET`. The options may come in any order:
///
/// ```text
/// key value [NX | XX | IFEQ value | IFNE value] [GET] [EX time | PX time | EXAT time | PXAT time | KEEPTTL]
/// ```
pub fn parse_set(words: &mut Words<'_>) -> Parsed<Set> {
    let key = words.key()?;
    let value = words.next()?;
    let mut condition = Condition::None;
    let mut answer = SetAnswer::Done;
    let mut expiry = ExpiryOption::default();
    while !words.is_empty() {
        if words.takes("GET") {
            answer = SetAnswer::Old;
        } else if let Some(next) = condition_option(words)? {
            // A condition may be repeated, but not combined with another.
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
    Ok(Set { key, value, condition, expiry, answer })
}

/// Takes `NX`, `XX`, `IFEQ` or `IFNE`, if the next word is one of them.
fn condition_option(words: &mut Words<'_>) -> Parsed<Option<Condition>> {
    let condition = if words.takes("NX") {
        Condition::Absent
    } else if words.takes("XX") {
        Condition::Present
    } else if words.takes("IFEQ") {
        Condition::Equal(words.next()?)
    } else if words.takes("IFNE") {
        Condition::NotEqual(words.next()?)
    } else {
        return Ok(None);
    };
    Ok(Some(condition))
}

/// The option that says when a key expires. Redis lets clients repeat it, and the last time counts.
#[derive(Default)]
pub(super) struct ExpiryOption {
    /// The option in upper case, such as `EX`; `None` until one was read.
    name: Option<&'static str>,
    /// The option's argument. It is parsed after all options, so that errors come in the same order as in Redis.
    time: Bytes,
}

impl ExpiryOption {
    /// Consumes `EX`, `PX`, `EXAT` or `PXAT` with its time, or else `timeless`. That is the command's option
    /// without an argument: `KEEPTTL` for `SET`, and `PERSIST` for `GETEX`.
    pub(super) fn take(&mut self, words: &mut Words<'_>, timeless: &'static str) -> Parsed<()> {
        let names = [timeless, "EX", "PX", "EXAT", "PXAT"];
        // `takes` consumes the word if it matches.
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
    pub(super) fn read(&self, command: &'static str) -> Parsed<Option<Expiry>> {
        let Some(name) = self.name else { return Ok(None) };
        let unit = match name {
            "KEEPTTL" => return Ok(Some(Expiry::Kept)),
            "PERSIST" => return Ok(Some(Expiry::Never)),
            "EX" | "EXAT" => Unit::Seconds,
            _ => Unit::Milliseconds,
        };
        let since = if matches!(name, "EXAT" | "PXAT") { Since::UnixEpoch } else { Since::Now };
        let time = integer(&self.time).ok_or(Mistake::NotAnInteger)?;
        positive_expiry(time, unit, since, command).map(Some)
    }
}

/// Like [`Expiry::read`], for the commands that refuse a time of zero or less.
pub fn positive_expiry(
    time: i64,
    unit: Unit,
    since: Since,
    command: &'static str,
) -> Parsed<Expiry> {
    match time {
        ..=0 => Err(Mistake::ExpireTime(command)),
        time => Expiry::read(time, unit, since, command),
    }
}
