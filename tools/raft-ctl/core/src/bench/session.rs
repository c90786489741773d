//! The session of a connection, which numbers its writes.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::LogTime;
use raft_state::kv::{Command, SESSION_WINDOW, SessionId, SessionPart};

use super::plan::Plan;

/// A session expires if it is idle for this much longer than the plan explains. So even a benchmark
/// that is killed leaves none.
const GRACE_TIME: Duration = Duration::from_secs(60);

/// In a mixed load, the time between two writes is random. This many times its mean is improbable.
const IDLE_FACTOR: f64 = 20.0;

/// The longest idle time that a session asks for.
const MAX_IDLE_SECONDS: f64 = 24.0 * 3600.0;

pub(super) struct Session {
    name: String,
    opened_at: LogTime,
    timeout: Duration,
    /// The lowest number that isn't finished.
    lowest: u64,
    /// For each number from `lowest` on, whether it is finished.
    finished: VecDeque<bool>,
}

impl Session {
    pub(super) fn new(opened_at: LogTime, plan: &Plan) -> Session {
        let between_requests = plan.request_interval() * u32::from(plan.clients);
        let between_writes = between_requests.as_secs_f64() / (1.0 - plan.read_ratio);
        let idle = Duration::from_secs_f64((between_writes * IDLE_FACTOR).min(MAX_IDLE_SECONDS));
        Session {
            name: format!("bench-{:016x}", rand::random::<u64>()),
            opened_at,
            timeout: GRACE_TIME + plan.timeout + idle,
            lowest: 1,
            finished: VecDeque::new(),
        }
    }

    fn id(&self) -> SessionId<'_> {
        SessionId { name: self.name.as_bytes(), opened_at: self.opened_at }
    }

    /// The command that opens or renews the session.
    pub(super) fn open(&self) -> Command<'_> {
        Command::OpenSession { id: self.id(), timeout: Some(self.timeout) }
    }

    /// How many more numbers fit into the window.
    pub(super) fn room(&self) -> usize {
        SESSION_WINDOW as usize - self.finished.len()
    }

    pub(super) fn take_number(&mut self) -> u64 {
        let number = self.lowest + self.finished.len() as u64;
        self.finished.push_back(false);
        number
    }

    pub(super) fn part(&self, number: u64) -> SessionPart<'_> {
        SessionPart { id: self.id(), number, lowest: self.lowest }
    }

    /// Notes that this number won't be sent again.
    pub(super) fn finish(&mut self, number: u64) {
        self.finished[(number - self.lowest) as usize] = true;
        while matches!(self.finished.front(), Some(true)) {
            self.finished.pop_front();
            self.lowest += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::plan;
    use super::*;

    #[test]
    fn the_oldest_open_write_holds_the_window() {
        let mut session = Session::new(LogTime(1), &plan("put --session").unwrap());
        assert_eq!([(); 3].map(|()| session.take_number()), [1, 2, 3]);
        session.finish(2);
        assert_eq!((session.part(3).lowest, session.room()), (1, 1021));
        session.finish(1);
        assert_eq!((session.part(3).lowest, session.room()), (3, 1023));
    }
}
