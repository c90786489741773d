//! Parses the options of `SET`. The gate uses this too, since it sends most forms of `SET` as
//! native store transactions.

use bytes::Bytes;

use super::args::{ArgError, Args, parse_integer};
use super::expiry::{ExpiryArg, TimeBase, TimeUnit};

type ParseResult<T> = Result<T, ArgError>;

/// A parsed `SET`, or one of its legacy variants.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct SetCommand {
    pub key: Bytes,
    pub value: Bytes,
    pub condition: SetCondition,
    pub expiry: ExpiryArg,
    pub reply_kind: SetReplyKind,
}

/// The kind of reply that a form of `SET` returns.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum SetReplyKind {
    /// `OK`, or null if the condition didn't hold.
    Status,
    /// 1, or 0 if the condition didn't hold.
    Integer,
    /// The previous value, whether the condition held or not.
    OldValue,
}

/// The condition under which the key is written.
#[derive(Clone, PartialEq, Eq, Debug)]
pub enum SetCondition {
    None,
    Absent,
    Present,
    /// The key has this value.
    Equal(Bytes),
    /// The key has a different value, or is absent.
    NotEqual(Bytes),
}

impl SetCondition {
    /// The length of the value that is compared.
    pub fn value_len(&self) -> usize {
        match self {
            SetCondition::Equal(value) | SetCondition::NotEqual(value) => value.len(),
            SetCondition::None | SetCondition::Absent | SetCondition::Present => 0,
        }
    }

    /// Whether the condition holds for a key with this value.
    pub fn is_met(&self, value: Option<&[u8]>) -> bool {
        match self {
            SetCondition::None => true,
            SetCondition::Absent => value.is_none(),
            SetCondition::Present => value.is_some(),
            SetCondition::Equal(expected) => value == Some(&expected[..]),
            SetCondition::NotEqual(unwanted) => value != Some(&unwanted[..]),
        }
    }
}

/// Parses the arguments of `SET`. The options may come in any order:
///
/// ```text
/// key value [NX | XX | IFEQ value | IFNE value] [GET] [EX time | PX time | EXAT time | PXAT time | KEEPTTL]
/// ```
pub fn parse_set(args: &mut Args<'_>) -> ParseResult<SetCommand> {
    let key = args.next_key()?;
    let value = args.next()?;
    let mut condition = SetCondition::None;
    let mut reply_kind = SetReplyKind::Status;
    let mut expiry = ExpiryOption::default();
    while !args.is_empty() {
        if args.consume_option("GET") {
            reply_kind = SetReplyKind::OldValue;
        } else if let Some(new_condition) = parse_condition(args)? {
            // A condition may be repeated, but not combined with another.
            let is_same_kind =
                std::mem::discriminant(&condition) == std::mem::discriminant(&new_condition);
            if condition != SetCondition::None && !is_same_kind {
                return Err(ArgError::Syntax);
            }
            condition = new_condition;
        } else {
            expiry.consume(args, "KEEPTTL")?;
        }
    }
    let expiry = expiry.to_expiry("set")?.unwrap_or(ExpiryArg::Never);
    Ok(SetCommand { key, value, condition, expiry, reply_kind })
}

/// Consumes `NX`, `XX`, `IFEQ` or `IFNE`, if the next argument is one of them.
fn parse_condition(args: &mut Args<'_>) -> ParseResult<Option<SetCondition>> {
    let condition = if args.consume_option("NX") {
        SetCondition::Absent
    } else if args.consume_option("XX") {
        SetCondition::Present
    } else if args.consume_option("IFEQ") {
        SetCondition::Equal(args.next()?)
    } else if args.consume_option("IFNE") {
        SetCondition::NotEqual(args.next()?)
    } else {
        return Ok(None);
    };
    Ok(Some(condition))
}

/// The expiry option of a command. Redis lets clients repeat it, and the last value wins.
#[derive(Default)]
pub(super) struct ExpiryOption {
    /// The option in upper case, such as `EX`; `None` until one was read.
    name: Option<&'static str>,
    /// The option's argument. It is parsed after all options, so that errors come in the same order as in Redis.
    time_arg: Bytes,
}

impl ExpiryOption {
    /// Consumes `EX`, `PX`, `EXAT` or `PXAT` with its time, or else `flag_option`, the command's
    /// option without an argument: `KEEPTTL` for `SET`, and `PERSIST` for `GETEX`.
    pub(super) fn consume(
        &mut self,
        args: &mut Args<'_>,
        flag_option: &'static str,
    ) -> ParseResult<()> {
        let names = [flag_option, "EX", "PX", "EXAT", "PXAT"];
        let name =
            names.into_iter().find(|name| args.consume_option(name)).ok_or(ArgError::Syntax)?;
        if self.name.is_some_and(|previous| previous != name) {
            return Err(ArgError::Syntax);
        }
        self.name = Some(name);
        if name != flag_option {
            self.time_arg = args.next()?;
        }
        Ok(())
    }

    /// Returns the requested expiry, or `None` if no option was given.
    pub(super) fn to_expiry(&self, command: &'static str) -> ParseResult<Option<ExpiryArg>> {
        let Some(name) = self.name else { return Ok(None) };
        let unit = match name {
            "KEEPTTL" => return Ok(Some(ExpiryArg::Keep)),
            "PERSIST" => return Ok(Some(ExpiryArg::Never)),
            "EX" | "EXAT" => TimeUnit::Seconds,
            _ => TimeUnit::Milliseconds,
        };
        let base =
            if matches!(name, "EXAT" | "PXAT") { TimeBase::UnixEpoch } else { TimeBase::Now };
        let time = parse_integer(&self.time_arg).ok_or(ArgError::NotAnInteger)?;
        positive_expiry(time, unit, base, command).map(Some)
    }
}

/// Like [`ExpiryArg::from_number`], for commands that reject a time of zero or less.
pub fn positive_expiry(
    time: i64,
    unit: TimeUnit,
    base: TimeBase,
    command: &'static str,
) -> ParseResult<ExpiryArg> {
    match time {
        ..=0 => Err(ArgError::InvalidExpireTime(command)),
        time => ExpiryArg::from_number(time, unit, base, command),
    }
}
