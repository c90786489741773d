//! The options with which `XADD` and `XTRIM` delete the oldest entries: `MAXLEN|MINID [=|~]
//! threshold [LIMIT count]`.

use super::id::Id;
use super::stream::Stream;
use crate::redis::Words;
use crate::redis::commands::arguments::{takes_with_value, zero_as_unlimited};
use crate::redis::keyspace::Keyspace;
use crate::redis::notifications::Class;
use crate::redis::stop::{Result, Stop};

/// Redis keeps entries in nodes of this many, and with `~` it deletes only whole nodes. Doing the
/// same keeps most calls of `XADD` from deleting anything.
pub(super) const NODE_ENTRIES: usize = 100;

/// The most entries that `~` deletes without a `LIMIT`.
const DEFAULT_LIMIT: usize = 100 * NODE_ENTRIES;

#[derive(Clone, Copy)]
enum Threshold {
    MaxLen(usize),
    MinId(Id),
}

#[derive(Default)]
pub(super) struct Trim {
    threshold: Option<Threshold>,
    /// `~`
    is_approximate: bool,
    /// The most entries that are deleted; 0 means no limit.
    limit: Option<usize>,
}

impl Trim {
    /// Consumes the next option if it is one for trimming, and returns whether it was.
    pub(super) fn takes_option(&mut self, words: &mut Words<'_>) -> Result<bool> {
        if takes_with_value(words, "LIMIT") {
            self.limit = Some(read_amount(words, "LIMIT")?);
        } else if takes_with_value(words, "MAXLEN") {
            self.begin_threshold(words)?;
            self.threshold = Some(Threshold::MaxLen(read_amount(words, "MAXLEN")?));
        } else if takes_with_value(words, "MINID") {
            self.begin_threshold(words)?;
            self.threshold = Some(Threshold::MinId(Id::parse(&words.next()?)?));
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    /// Refuses a second threshold, and consumes the optional `=` or `~`.
    fn begin_threshold(&mut self, words: &mut Words<'_>) -> Result<()> {
        if self.threshold.is_some() {
            return Err(syntax_error(
                "MAXLEN and MINID options at the same time are not compatible",
            ));
        }
        let is_exact = takes_with_value(words, "=");
        if !is_exact {
            self.is_approximate = takes_with_value(words, "~");
        }
        Ok(())
    }

    /// Checks that the options suit each other.
    pub(super) fn check(&self) -> Result<()> {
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

    /// Like [`Trim::check`], but `XTRIM` also needs a threshold.
    pub(super) fn check_for_xtrim(&self) -> Result<()> {
        // With a positive limit, Redis complains about that instead.
        if self.threshold.is_none() && self.limit.unwrap_or(0) == 0 {
            return Err(syntax_error("XTRIM must be called with a trimming strategy"));
        }
        self.check()
    }

    /// Deletes the oldest entries, and returns how many.
    pub(super) fn apply(&self, keyspace: &mut Keyspace<'_>, stream: &Stream) -> Result<usize> {
        let mut count = match self.threshold {
            None => 0,
            Some(Threshold::MaxLen(max_len)) => stream.len.saturating_sub(max_len),
            Some(Threshold::MinId(min_id)) => {
                let kept = stream.entries(keyspace, min_id..=Id::MAX)?.len();
                stream.len - kept
            }
        };
        if self.is_approximate {
            let limit = zero_as_unlimited(self.limit.unwrap_or(DEFAULT_LIMIT));
            count = count.min(limit);
            // Round down to whole nodes. The last node counts as whole, however few entries it has.
            if count < stream.len {
                count -= count % NODE_ENTRIES;
            }
        }
        stream.remove_oldest(keyspace, count)?;
        if count > 0 {
            keyspace.notify(Class::Stream, "xtrim", &stream.key)?;
        }
        Ok(count)
    }
}

fn read_amount(words: &mut Words<'_>, option: &str) -> Result<usize> {
    let amount = words.integer()?;
    usize::try_from(amount)
        .map_err(|_| Stop::error(format_args!("The {option} argument must be >= 0.")))
}

fn syntax_error(text: &str) -> Stop {
    Stop::error(format_args!("syntax error, {text}"))
}
