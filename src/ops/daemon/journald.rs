//! The priorities of lines, which systemd's journal takes from their beginning (see sd-daemon(3)).

use std::env;
use std::io::stderr;
use std::os::fd::AsFd;
use std::process::Command;

use log::Level;
use rustix::fs::fstat;

/// The variable that names the stream which the journal reads.
const STREAM_VARIABLE: &str = "JOURNAL_STREAM";

/// Whether the journal reads what is written to `output`.
pub(super) fn is_connected(output: &impl AsFd) -> bool {
    env::var(STREAM_VARIABLE).is_ok_and(|stream| has_stream_id(output, &stream))
}

/// If the journal reads this process's log, makes a child that logs into `pipe` write priorities, too.
pub fn pass_on(child: &mut Command, pipe: &impl AsFd) {
    if is_connected(&stderr())
        && let Some(stream) = stream_id(pipe)
    {
        child.env(STREAM_VARIABLE, stream);
    }
}

fn has_stream_id(output: &impl AsFd, stream: &str) -> bool {
    stream_id(output).is_some_and(|id| id == stream)
}

/// The device and inode of `output`: `8:131072`.
fn stream_id(output: &impl AsFd) -> Option<String> {
    fstat(output).ok().map(|stat| format!("{}:{}", stat.st_dev, stat.st_ino))
}

/// Splits a line into its priority, which may be empty, and the rest.
pub(super) fn split_priority(line: &[u8]) -> (&[u8], &[u8]) {
    let prefix =
        Level::iter().map(priority_prefix).find(|priority| line.starts_with(priority.as_bytes()));
    line.split_at(prefix.map_or(0, str::len))
}

/// The beginning of a line that has this level.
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
