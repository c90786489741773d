//! Lets the event loop wait for less than a millisecond. `epoll_wait` takes whole milliseconds, and
//! mio rounds up.

use std::io;
use std::os::fd::{AsRawFd, OwnedFd};
use std::time::Duration;

use mio::unix::SourceFd;
use mio::{Interest, Registry, Token};
use rustix::time::{
    Itimerspec, TimerfdClockId, TimerfdFlags, TimerfdTimerFlags, Timespec, timerfd_create,
    timerfd_settime,
};

const MILLISECOND: Duration = Duration::from_millis(1);

/// A timerfd. It is never read, since mio's events are edge-triggered.
#[derive(Debug)]
pub(super) struct PreciseTimer(OwnedFd);

impl PreciseTimer {
    pub(super) fn register(registry: &Registry, token: Token) -> io::Result<PreciseTimer> {
        let fd = timerfd_create(TimerfdClockId::Monotonic, TimerfdFlags::CLOEXEC)?;
        registry.register(&mut SourceFd(&fd.as_raw_fd()), token, Interest::READABLE)?;
        Ok(PreciseTimer(fd))
    }

    /// Returns the timeout for a poll that must not outlast `timeout`. Setting the timer takes a
    /// system call, so it covers only the last millisecond, and a longer poll ends before that.
    pub(super) fn prepare_wait(&self, timeout: Duration) -> io::Result<Duration> {
        if timeout.is_zero() || timeout >= MILLISECOND {
            return Ok(Duration::new(timeout.as_secs(), timeout.subsec_millis() * 1_000_000));
        }
        let it_value = Timespec { tv_sec: 0, tv_nsec: timeout.subsec_nanos().into() };
        let setting = Itimerspec { it_interval: Timespec::default(), it_value };
        timerfd_settime(&self.0, TimerfdTimerFlags::empty(), &setting)?;
        Ok(MILLISECOND)
    }
}

#[cfg(test)]
mod tests {
    use mio::{Events, Poll};

    use super::*;

    #[test]
    fn timer_ends_each_short_wait_and_long_ones_are_rounded_down() {
        let (mut poll, mut events) = (Poll::new().unwrap(), Events::with_capacity(1));
        let timer = PreciseTimer::register(poll.registry(), Token(7)).unwrap();
        for _ in 0..3 {
            timer.prepare_wait(Duration::from_micros(200)).unwrap();
            poll.poll(&mut events, Some(Duration::from_secs(60))).unwrap();
            assert_eq!(events.iter().next().map(|event| event.token()), Some(Token(7)));
        }
        assert_eq!(timer.prepare_wait(Duration::from_micros(2900)).unwrap(), 2 * MILLISECOND);
        assert_eq!(timer.prepare_wait(Duration::ZERO).unwrap(), Duration::ZERO);
    }
}
