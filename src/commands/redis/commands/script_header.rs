//! The optional first line of a script, such as `#!lua flags=no-writes,allow-oom`. Redis calls it
//! the shebang.

use crate::redis::error::{CommandError, Result};

const MAX_HEADER_BYTES: usize = 1024;

/// The flags declared in a script's header.
#[derive(Clone, Copy, Default)]
pub(super) struct ScriptHeader {
    /// `no-writes`
    pub(super) is_read_only: bool,
    /// `allow-oom`: the script may write even when memory is full.
    pub(super) allows_oom: bool,
}

/// Splits a script into its optional header and its code. The code keeps the header's line break,
/// so that line numbers in errors match the client's source.
pub(super) fn split_header(source: &[u8]) -> Result<(Option<ScriptHeader>, &[u8])> {
    if !source.starts_with(b"#!") {
        return Ok((None, source));
    }
    let Some(line_end) = source.iter().take(MAX_HEADER_BYTES).position(|byte| *byte == b'\n')
    else {
        return Err(CommandError::generic("Invalid script shebang"));
    };
    let (line, code) = source.split_at(line_end);
    let header = parse_header(&String::from_utf8_lossy(line))?;
    Ok((Some(header), code))
}

fn parse_header(line: &str) -> Result<ScriptHeader> {
    let mut tokens = line.split_whitespace();
    if let Some(engine) = tokens.next()
        && engine != "#!lua"
    {
        return Err(CommandError::generic(format_args!(
            "Unexpected engine in script shebang: {engine}"
        )));
    }
    let mut header = ScriptHeader::default();
    for option in tokens {
        let Some(flags) = option.strip_prefix("flags=") else {
            return Err(CommandError::generic(format_args!(
                "Unknown lua shebang option: {option}"
            )));
        };
        for flag in flags.split(',') {
            match flag {
                "no-writes" => header.is_read_only = true,
                "allow-oom" => header.allows_oom = true,
                // These flags concern stale replicas and Redis Cluster, neither of which exists
                // here.
                "allow-stale" | "no-cluster" | "allow-cross-slot-keys" => {}
                _ => {
                    return Err(CommandError::generic(format_args!(
                        "Unexpected flag in script shebang: {flag}"
                    )));
                }
            }
        }
    }
    Ok(header)
}
