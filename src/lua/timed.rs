//! The node's ends of the pipes, which fail once they have been waited for too long in all.

use std::io::{self, ErrorKind, Read, Write};
use std::time::{Duration, Instant};

use rustix::event::{PollFd, PollFlags, Timespec, poll};
use rustix::io::{Errno, ioctl_fionbio};

use super::limits::{Limit, MAX_TIME};
use super::link::Pipes;

/// No single wait counts for more, since the node itself may have been paused.
const TICK: Duration = Duration::from_millis(100);

#[derive(Debug)]
pub(super) struct Timed {
    pipes: Pipes,
    pub(super) waited: Duration,
    pub(super) most: Duration,
    /// The process at the other ends.
    pub(super) child: Option<u32>,
}

impl Timed {
    /// Also returns the other ends.
    pub(super) fn new(most: Duration) -> io::Result<(Timed, Pipes)> {
        let ((input, other_output), (other_input, output)) = (io::pipe()?, io::pipe()?);
        ioctl_fionbio(&output, true)?;
        let timed =
            Timed { pipes: Pipes(input, output), waited: Duration::ZERO, most, child: None };
        Ok((timed, Pipes(other_input, other_output)))
    }

    /// Waits until the input can be read, or until the output can be written.
    fn wait(&mut self, event: PollFlags) -> io::Result<()> {
        let (Pipes(input, output), mut first) = (&self.pipes, None);
        let mut pipe = [if event == PollFlags::IN {
            PollFd::new(input, event)
        } else {
            PollFd::new(output, event)
        }];
        while self.waited < self.most {
            let began = Instant::now();
            let ready = poll(&mut pipe, Timespec::try_from(TICK).ok().as_ref());
            self.waited += began.elapsed().min(TICK);
            if !matches!(ready, Ok(0) | Err(Errno::INTR)) {
                return Ok(ready.map(drop)?);
            }
            // Lua can't check its time within a function of C.
            if let Some(time) = self.child.and_then(processor_time)
                && time > *first.get_or_insert(time) + MAX_TIME
            {
                return Err(io::Error::new(ErrorKind::TimedOut, Limit::Time));
            }
        }
        Err(ErrorKind::TimedOut.into())
    }
}

/// The processor time of all threads of a process. Linux counts it in hundredths of a second.
fn processor_time(process: u32) -> Option<Duration> {
    let text = std::fs::read_to_string(format!("/proc/{process}/stat")).ok()?;
    let times = text.rsplit_once(')')?.1.split_whitespace().skip(11).take(2);
    times.map(|time| Some(Duration::from_millis(10 * time.parse::<u64>().ok()?))).sum()
}

impl Read for Timed {
    fn read(&mut self, bytes: &mut [u8]) -> io::Result<usize> {
        self.wait(PollFlags::IN)?;
        self.pipes.read(bytes)
    }
}

impl Write for Timed {
    fn write(&mut self, bytes: &[u8]) -> io::Result<usize> {
        loop {
            // The interpreter may get the processor before the write returns.
            let began = Instant::now();
            let written = self.pipes.write(bytes);
            self.waited += began.elapsed().min(TICK);
            match written {
                Err(error) if error.kind() == ErrorKind::WouldBlock => self.wait(PollFlags::OUT)?,
                written => return written,
            }
        }
    }

    fn flush(&mut self) -> io::Result<()> {
        Ok(())
    }
}
