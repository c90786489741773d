//! Priority prefixes, from which systemd's journal takes the level of each line (see sd-daemon(3)).

use std::env;
use std::io::stderr;
use std::os::fd::AsFd;
use std::process::Command;

use log::Level;
use rustix::fs::fstat;

/// The variable that identifies the stream connected to the journal.
const JOURNAL_STREAM_VARIABLE: &str = "JOURNAL_STREAM";

/// Whether `output` is connected to the journal.
pub(super) fn is_connected(output: &impl AsFd) -> bool {
    env::var(JOURNAL_STREAM_VARIABLE).is_ok_and(|stream| has_stream_id(output, &stream))
}

/// If this process logs to the journal, makes a child that logs to `pipe` write priority prefixes
/// too.
pub fn inherit_journal_stream(child: &mut Command, pipe: &impl AsFd) {
    if is_connected(&stderr())
        && let Some(stream) = stream_id(pipe)
    {
        child.env(JOURNAL_STREAM_VARIABLE, stream);
    }
}

fn has_stream_id(output: &impl AsFd, stream: &str) -> bool {
    stream_id(output).is_some_and(|id| id == stream)
}

/// Returns the device and inode of `output`, such as `8:131072`.
fn stream_id(output: &impl AsFd) -> Option<String> {
    fstat(output).ok().map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Splits a line into its priority, which may be empty, and the rest.
pub(super) fn split_priority(line: &[u8]) -> (&[u8], &[u8]) {
    let prefix =
        Level::iter().map(priority_prefix).find(|priority| line.starts_with(priority.as_bytes()));
    line.split_at(prefix.map_or(0, str::len))
}

/// Returns the line prefix for `level`.
pub(super) const fn priority_prefix(level: Level) -> &'static str {
    match level {
        Level::Error => "<3>",
        Level::Warn => "<4>",
        Level::Info => "<6>",
        Level::Debug | Level::Trace => "<7>",
    }
}

#[cfg(test)]
mod tests {
    use std::io::pipe;

    use super::*;

    #[test]
    fn journal_stream_is_identified_by_device_and_inode() {
        let (reader, writer) = pipe().unwrap();
        let stat = fstat(&reader).unwrap();
        let (device, inode) = (stat.st_dev, stat.st_ino);
        assert!(has_stream_id(&writer, &format!("{device}:{inode}")));
        assert!(!has_stream_id(&writer, &format!("{device}:{}", inode + 1)));
        assert!(!has_stream_id(&writer, &format!("{}:{inode}", device + 1)));
        assert!(!has_stream_id(&writer, ""));
    }
}
