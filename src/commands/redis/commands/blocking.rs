//! What a gate needs to know about a blocking command, even if no leader has seen it.

use std::time::Duration;

use bytes::Bytes;

use super::arguments::parse_timeout;
use super::streams::{XREAD, XREADGROUP, xread_blocking_options};

/// The arguments that determine how a command such as `BLPOP` or `XREAD` waits.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct BlockingOptions {
    /// `None` means forever.
    pub timeout: Option<Duration>,
    /// The consumer group of an `XREADGROUP`.
    pub group: Option<Bytes>,
}

impl BlockingOptions {
    /// `command` must be one that can block. Returns `None` if its options are malformed.
    pub fn parse(command: &[Bytes]) -> Option<BlockingOptions> {
        let (name, args) = command.split_first()?;
        let timeout_arg = match str::from_utf8(&name.to_ascii_lowercase()).ok()? {
            XREAD => return xread_blocking_options(args, XREAD),
            XREADGROUP => return xread_blocking_options(args, XREADGROUP),
            "blmpop" | "bzmpop" => args.first()?,
            _ => args.last()?,
        };
        Some(BlockingOptions { timeout: parse_timeout(timeout_arg).ok()?, group: None })
    }
}
