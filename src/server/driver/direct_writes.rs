//! Appends a client's pipelined writes straight from its receive buffer to the log.
//!
//! Most admission checks depend only on the node's state, so they run once for the whole run of
//! writes. This path only ever accepts. A write that needs any decision of its own stays in the
//! buffer, and takes the general path of `writes.rs`.

use raft_model::{BatchBuilder, Time};
use raft_wire::FrameReader;

use super::Driver;
use super::admission::{Admission, Writes};
use super::consensus::{ClientId, Waiter};

impl Driver {
    /// Takes up to `max_count` writes from the front of `reader`, and returns their number. The
    /// effect is the same as that of one [`DriverInput::Request`](super::DriverInput) for each.
    pub fn append_buffered_writes(
        &mut self,
        now: Time,
        client: ClientId,
        reader: &mut FrameReader,
        max_count: usize,
    ) -> usize {
        self.consensus.advance_clock(now);
        let run = Writes::Run { frame_bytes: reader.pending_bytes() as u64 };
        if reader.peek_short_write().is_none_or(|command| self.replica.needs_execution(command))
            || !self.consensus.is_leader()
            || !matches!(self.admit(run), Ok(Admission::Append(_)))
        {
            return 0;
        }
        let Driver { consensus, clients, log, replica, access, .. } = self;
        let (now, limits) = (consensus.now(), *consensus.limits());
        let feature_level = replica.common_state().feature_level();
        let max_count = max_count.min(clients.request_allowance(client));
        let Some(mut appender) = consensus.command_appender() else { return 0 };
        let mut count = 0;
        reader.consume_writes(|write| {
            if count == max_count
                || !replica.is_plain_command(write.command, &limits, feature_level)
            {
                return false;
            }
            let bytes = BatchBuilder::entry_bytes(write.command) as u64;
            let Some(header) = appender.append(bytes) else { return false };
            if count == 0 {
                access.append(header, write.command);
                log.append(now, header, None, write.command);
            } else {
                log.append_to_run(header, write.command);
            }
            replica.register_waiter(
                header.id,
                Waiter::new(client, write.id, write.timeout_ms, now, &limits),
            );
            count += 1;
            true
        });
        clients.record_requests(client, count);
        count
    }
}
