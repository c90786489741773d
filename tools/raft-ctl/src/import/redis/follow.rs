//! Applies the replication stream to the cluster, and tells the lag.

use std::io::{self, BufReader};
use std::time::{Duration, Instant};

use super::feed::Feed;
use super::link::{Link, Server};
use super::resp::{Replies, unexpected};
use super::runner::Runner;
use super::translate::{Step, Translator};
use crate::context::Context;
use crate::error::CliError;
use crate::import::source::{Follower, Lag};

/// How often Redis is asked how far it is.
const REPORT_INTERVAL: Duration = Duration::from_millis(250);

const READ_BYTES: usize = 256 << 10;

pub(super) struct Replica<'a> {
    server: &'a Server,
    /// A second connection, since that of the stream answers nothing.
    control: Option<Link>,
    stream: BufReader<Feed>,
    translator: &'a mut Translator,
    runner: Runner<'a>,
}

impl<'a> Replica<'a> {
    pub(super) fn new(
        server: &'a Server,
        feed: Feed,
        translator: &'a mut Translator,
        context: &'a Context,
    ) -> Replica<'a> {
        let stream = BufReader::with_capacity(READ_BYTES, feed);
        Replica { server, control: None, stream, translator, runner: Runner::new(context) }
    }

    /// Returns when the cluster has all that Redis had when `follower` was stopped.
    pub(super) fn run(mut self, follower: &mut dyn Follower) -> Result<(), CliError> {
        let (mut end, mut has_warned) = (None, false);
        while end.is_none_or(|end| self.offset() < end) {
            let is_last = end.is_none() && follower.is_stopped();
            match self.offset_of_redis() {
                Ok(offset) => {
                    has_warned = false;
                    end = end.or(Some(offset).filter(|_| is_last));
                    self.report(end.unwrap_or(offset), follower);
                }
                Err(error) if is_last => {
                    let received = self.stream.get_ref().received().offset;
                    while self.offset() < received {
                        self.apply(received)?;
                    }
                    return Err(self.server.failed(&error).detail(
                        "all that has arrived from it is applied, but it may have had later writes",
                    ));
                }
                Err(error) => {
                    if !std::mem::replace(&mut has_warned, true) {
                        log::warn!("{}", self.server.failed(&error).message());
                    }
                    // An unknown lag counts as a byte, so that the switch isn't called safe.
                    self.report(self.stream.get_ref().received().offset + 1, follower);
                }
            }
            self.apply(end.unwrap_or(u64::MAX))?;
        }
        self.report(0, follower);
        self.runner.close()
    }

    fn report(&self, goal: u64, follower: &mut dyn Follower) {
        let behind = goal.saturating_sub(self.offset());
        follower.report(Lag { behind, unit: "bytes", changes: self.translator.writes });
    }

    /// The offset of the next command.
    fn offset(&self) -> u64 {
        self.stream.get_ref().offset - self.stream.buffer().len() as u64
    }

    fn offset_of_redis(&mut self) -> io::Result<u64> {
        let mut link = self.control.take().map_or_else(|| self.server.connect(), Ok)?;
        let info = link.info("replication")?;
        self.control = Some(link);
        info.check_primary()?;
        if info.get("master_replid") != Some(&self.stream.get_ref().received().id) {
            return Err(io::Error::other("it has been restarted or replaced"));
        }
        let offset = info.get("master_repl_offset").unwrap_or_default();
        offset.parse().map_err(|_| unexpected(offset))
    }

    /// Applies commands as they arrive, up to an offset or until a report is due.
    fn apply(&mut self, end: u64) -> Result<(), CliError> {
        let due = Instant::now() + REPORT_INTERVAL;
        while self.offset() < end && Instant::now() < due {
            if self.stream.buffer().is_empty() && !self.stream.get_ref().wait(Duration::ZERO) {
                self.send()?;
                self.stream.get_ref().wait(due.saturating_duration_since(Instant::now()));
                continue;
            }
            let words = self.stream.words().map_err(|error| self.server.failed(&error));
            // The cluster gets all that came before a failure.
            if let Err(error) = words.and_then(|words| self.translator.take(words)) {
                return self.send().and(Err(error));
            }
            for step in self.translator.steps.drain(..) {
                match step {
                    Step::Run(call) => self.runner.add(call)?,
                    Step::Clear(database) => self.runner.clear(database)?,
                }
            }
        }
        self.send()
    }

    fn send(&mut self) -> Result<(), CliError> {
        self.runner.send()?;
        self.stream.get_ref().set_applied(self.offset());
        Ok(())
    }
}
