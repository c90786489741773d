//! Issues the tickets of blocked clients.
//!
//! The leader serves the clients of all gates in ticket order. A logged attempt's ticket is its
//! entry's index and its position there. A probe has only a read index, which stays the same while
//! the cluster is idle, so its position comes from the leader's clock. It sorts after the calls of
//! that entry, and before those of the next.

use std::collections::BTreeSet;

use raft_commands::redis::link::WaitTicket;
use raft_model::{Index, LogTime};

/// The resolution of positions. They wrap around every 60 hours. Clients that block on both sides
/// of that moment, with no write in between, are served in the wrong order.
const TICK_NANOS: u64 = 50_000;

/// No batch has this many calls.
const FIRST_POSITION: u32 = 1 << 16;

#[derive(Debug, Default)]
pub(crate) struct Tickets {
    /// The log time of the latest read, in ticks. Each ticket also adds one.
    next_tick: u64,
    /// A ticket identifies its waiter, so it must be unique even after the positions wrap around, or
    /// after a recovery has shortened the log.
    in_use: BTreeSet<WaitTicket>,
}

impl Tickets {
    pub(crate) fn observe_log_time(&mut self, time: LogTime) {
        self.next_tick = self.next_tick.max(time.0 / TICK_NANOS);
    }

    /// A call whose ticket is still in use from before a recovery sorts like a probe.
    pub(crate) fn issue_for_call(&mut self, index: Index, position: u32) -> WaitTicket {
        let ticket = WaitTicket(index, position);
        if self.in_use.insert(ticket) { ticket } else { self.issue_for_probe(index) }
    }

    pub(crate) fn issue_for_probe(&mut self, read_index: Index) -> WaitTicket {
        loop {
            let offset = self.next_tick % u64::from(u32::MAX - FIRST_POSITION);
            self.next_tick += 1;
            let ticket = WaitTicket(read_index, FIRST_POSITION + offset as u32);
            if self.in_use.insert(ticket) {
                return ticket;
            }
        }
    }

    pub(crate) fn release(&mut self, ticket: WaitTicket) {
        self.in_use.remove(&ticket);
    }

    pub(crate) fn is_empty(&self) -> bool {
        self.in_use.is_empty()
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ticket_in_use_is_skipped_after_wraparound() {
        let mut tickets = Tickets::default();
        let period = u64::from(u32::MAX - FIRST_POSITION) * TICK_NANOS;
        let mut issue_at = |time| {
            tickets.observe_log_time(LogTime(time));
            tickets.issue_for_probe(Index(7))
        };
        assert_eq!(issue_at(period), WaitTicket(Index(7), FIRST_POSITION));
        assert_eq!(issue_at(2 * period - 1), WaitTicket(Index(7), u32::MAX - 1));
        assert_eq!(issue_at(2 * period), WaitTicket(Index(7), FIRST_POSITION + 1));
    }
}
