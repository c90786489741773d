//! The options with which `XADD` and `XTRIM` delete the oldest entries: `MAXLEN|MINID [=|~]
//! threshold [LIMIT count]`.

use super::id::StreamId;
use super::stream::StreamHandle;
use crate::redis::Args;
use crate::redis::commands::arguments::{consume_option_with_value, zero_as_unlimited};
use crate::redis::error::{CommandError, Result};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::EventClass;

/// Redis stores this many entries per radix tree node, and with `~` it deletes only whole nodes.
/// Doing the same means that most `XADD` calls delete nothing.
pub(super) const ENTRIES_PER_RADIX_NODE: usize = 100;

/// The maximum number of entries that `~` deletes if `LIMIT` is not given.
const DEFAULT_TRIM_LIMIT: usize = 100 * ENTRIES_PER_RADIX_NODE;

#[derive(Clone, Copy)]
enum TrimThreshold {
    MaxLen(usize),
    MinId(StreamId),
}

#[derive(Default)]
pub(super) struct TrimOptions {
    threshold: Option<TrimThreshold>,
    /// Whether `~` was given.
    is_approximate: bool,
    /// The maximum number of entries to delete. 0 means no limit.
    limit: Option<usize>,
}

impl TrimOptions {
    /// Parses the next option if it is a trimming option, and returns whether it was.
    pub(super) fn try_parse_option(&mut self, args: &mut Args<'_>) -> Result<bool> {
        if consume_option_with_value(args, "LIMIT") {
            self.limit = Some(read_non_negative(args, "LIMIT")?);
        } else if consume_option_with_value(args, "MAXLEN") {
            self.parse_threshold_modifier(args)?;
            self.threshold = Some(TrimThreshold::MaxLen(read_non_negative(args, "MAXLEN")?));
        } else if consume_option_with_value(args, "MINID") {
            self.parse_threshold_modifier(args)?;
            self.threshold = Some(TrimThreshold::MinId(StreamId::parse(&args.next()?)?));
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Rejects a second threshold, and consumes the optional `=` or `~`.
    fn parse_threshold_modifier(&mut self, args: &mut Args<'_>) -> Result<()> {
        if self.threshold.is_some() {
            return Err(syntax_error(
                "MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let is_exact = consume_option_with_value(args, "=");
        if !is_exact {
            self.is_approximate = consume_option_with_value(args, "~");
        }
        Ok(())
    }

    /// Checks that the options are compatible with each other.
    pub(super) fn validate(&self) -> Result<()> {
        match self.limit {
            Some(1..) if self.threshold.is_none() => {
                Err(syntax_error("LIMIT cannot be used without specifying a trimming strategy"))
            }
            Some(_) if !self.is_approximate => {
                Err(syntax_error("LIMIT cannot be used without the special ~ option"))
            }
            _ => Ok(()),
        }
    }

    /// Like [`TrimOptions::validate`], but also requires a threshold, as `XTRIM` does.
    pub(super) fn validate_for_xtrim(&self) -> Result<()> {
        // With a positive limit, Redis reports the `LIMIT` error instead.
        if self.threshold.is_none() && self.limit.unwrap_or(0) == 0 {
            return Err(syntax_error("XTRIM must be called with a trimming strategy"));
        }
        self.validate()
    }

    /// Deletes the oldest entries, and returns the number deleted.
    pub(super) fn apply(
        &self,
        keyspace: &mut Keyspace<'_>,
        stream: &StreamHandle,
    ) -> Result<usize> {
        let mut count = match self.threshold {
            None => 0,
            Some(TrimThreshold::MaxLen(max_len)) => stream.len.saturating_sub(max_len),
            Some(TrimThreshold::MinId(min_id)) => {
                let retained_count = stream.entries(keyspace, min_id..=StreamId::MAX)?.len();
                stream.len - retained_count
            }
        };
        if self.is_approximate {
            let limit = zero_as_unlimited(self.limit.unwrap_or(DEFAULT_TRIM_LIMIT));
            count = count.min(limit);
            // Round down to whole nodes. The last node counts as whole, however few entries it has.
            if count < stream.len {
                count -= count % ENTRIES_PER_RADIX_NODE;
            }
        }
        stream.remove_oldest(keyspace, count)?;
        if count > 0 {
            keyspace.notify(EventClass::Stream, "xtrim", &stream.key)?;
        }
        Ok(count)
    }
}

fn read_non_negative(args: &mut Args<'_>, option: &str) -> Result<usize> {
    let value = args.next_integer()?;
    usize::try_from(value)
        .map_err(|_| CommandError::generic(format_args!("The {option} argument must be >= 0.")))
}

fn syntax_error(message: &str) -> CommandError {
    CommandError::generic(format_args!("syntax error, {message}"))
}
