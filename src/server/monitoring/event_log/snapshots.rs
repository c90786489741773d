//! The log events about snapshots. The parent module describes `event!` and rate limiting.

use raft_consensus::Event;
use raft_model::Time;
use raft_model::events::LogEvent;

use super::EventLogger;
use crate::driver::NodeEvent;

impl EventLogger {
    /// Logs a snapshot event reported by the driver.
    pub(super) fn log_driver_snapshot_event(&mut self, now: Time, event: &NodeEvent) {
        match event {
            NodeEvent::SnapshotSaved { id, elapsed } => {
                event!(self, Snapshot; index = id.last.index.0, bytes = id.bytes,
                    took_seconds = elapsed.as_secs_f64());
            }
            NodeEvent::NoSpaceForSnapshot { index, error } => {
                let Some(suppressed) = self.limiter.allow(now, LogEvent::NoRoomForSnapshot, "")
                else {
                    return;
                };
                event!(self, NoRoomForSnapshot; index = index.0, reason = error,
                    repeated = suppressed);
            }
            NodeEvent::SnapshotUnrestorable { index, error } => {
                let Some(suppressed) = self.limiter.allow(now, LogEvent::SnapshotUnrestorable, "")
                else {
                    return;
                };
                event!(self, SnapshotUnrestorable; index = index.0, reason = error,
                    repeated = suppressed);
            }
            NodeEvent::NoSpaceForChunk(error) => {
                let Some(suppressed) = self.limiter.allow(now, LogEvent::NoRoomToReceive, "")
                else {
                    return;
                };
                event!(self, NoRoomToReceive; reason = error, repeated = suppressed);
            }
            NodeEvent::SnapshotCorrupt { id, error } => {
                event!(self, ReceivedSnapshotIsBad; index = id.last.index.0, reason = error);
            }
            NodeEvent::LoadingInPlace(id) => {
                event!(self, SnapshotLoading; index = id.last.index.0, bytes = id.bytes);
            }
            NodeEvent::Compacted { segments, base, log_bytes } => {
                event!(self, LogCompacted; segments, first = base.index.next().0, log_bytes);
            }
            _ => {}
        }
    }

    /// Logs a snapshot event reported by the Raft core.
    pub(super) fn log_raft_snapshot_event(&self, event: &Event) {
        match event {
            Event::SendingSnapshot { to, snapshot, stored_bytes, status } => {
                event!(self, SnapshotSending; to = to.id.number(), index = snapshot.last.index.0,
                    bytes = snapshot.bytes, has = stored_bytes, what = status);
            }
            Event::ReceivingSnapshot { snapshot, stored_bytes, status } => {
                event!(self, SnapshotReceiving; index = snapshot.last.index.0,
                    bytes = snapshot.bytes, has = stored_bytes, what = status);
            }
            Event::SnapshotInstalled { snapshot, applied_before } => {
                event!(self, SnapshotInstalled; index = snapshot.last.index.0,
                    bytes = snapshot.bytes, applied_before = applied_before.0);
            }
            Event::SnapshotLost(snapshot) => {
                event!(self, SnapshotLost; index = snapshot.last.index.0, bytes = snapshot.bytes);
            }
            _ => {}
        }
    }
}
