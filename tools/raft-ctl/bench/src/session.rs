//! The client session of a benchmark connection. It assigns sequence numbers to writes, so that the
//! cluster can deduplicate retries.

use std::collections::VecDeque;
use std::time::Duration;

use raft_model::LogTime;
use raft_state::kv::{Command, SESSION_WINDOW, SessionHeader, SessionId};

use super::plan::BenchPlan;

/// Added to the expected idle time to get the session timeout. The timeout ensures that even a
/// killed benchmark leaves no sessions behind.
const GRACE_PERIOD: Duration = Duration::from_secs(60);

/// In a mixed workload, the interval between writes is random. It is unlikely to exceed this
/// multiple of its mean.
const IDLE_FACTOR: f64 = 20.0;

/// The upper bound of the expected idle time.
const MAX_IDLE_SECONDS: f64 = 24.0 * 3600.0;

pub(super) struct BenchSession {
    name: String,
    opened_at: LogTime,
    timeout: Duration,
    /// The lowest sequence number that isn't finished.
    lowest_pending: u64,
    /// Whether each sequence number is finished, starting at `lowest_pending`.
    finished: VecDeque<bool>,
}

impl BenchSession {
    pub(super) fn new(opened_at: LogTime, plan: &BenchPlan) -> BenchSession {
        let request_interval = plan.request_interval() * u32::from(plan.client_count);
        let write_interval = request_interval.as_secs_f64() / (1.0 - plan.read_ratio);
        let max_idle =
            Duration::from_secs_f64((write_interval * IDLE_FACTOR).min(MAX_IDLE_SECONDS));
        BenchSession {
            name: format!("bench-{:016x}", rand::random::<u64>()),
            opened_at,
            timeout: GRACE_PERIOD + plan.timeout + max_idle,
            lowest_pending: 1,
            finished: VecDeque::new(),
        }
    }

    fn id(&self) -> SessionId<'_> {
        SessionId { name: self.name.as_bytes(), opened_at: self.opened_at }
    }

    /// The command that opens or renews the session.
    pub(super) fn open_command(&self) -> Command<'_> {
        Command::OpenSession { id: self.id(), timeout: Some(self.timeout) }
    }

    /// How many more sequence numbers fit into the session window, which covers `SESSION_WINDOW`
    /// numbers starting at the lowest pending one.
    pub(super) fn window_remaining(&self) -> usize {
        SESSION_WINDOW as usize - self.finished.len()
    }

    pub(super) fn allocate_seq(&mut self) -> u64 {
        let seq = self.lowest_pending + self.finished.len() as u64;
        self.finished.push_back(false);
        seq
    }

    pub(super) fn header(&self, seq: u64) -> SessionHeader<'_> {
        SessionHeader { id: self.id(), number: seq, lowest: self.lowest_pending }
    }

    /// Records that `seq` won't be sent again.
    pub(super) fn finish(&mut self, seq: u64) {
        self.finished[(seq - self.lowest_pending) as usize] = true;
        while matches!(self.finished.front(), Some(true)) {
            self.finished.pop_front();
            self.lowest_pending += 1;
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::plan::tests::parse_plan;
    use super::*;

    #[test]
    fn window_advances_only_when_oldest_write_finishes() {
        let mut session = BenchSession::new(LogTime(1), &parse_plan("put --session").unwrap());
        assert_eq!([(); 3].map(|()| session.allocate_seq()), [1, 2, 3]);
        session.finish(2);
        assert_eq!((session.header(3).lowest, session.window_remaining()), (1, 1021));
        session.finish(1);
        assert_eq!((session.header(3).lowest, session.window_remaining()), (3, 1023));
    }
}
