//! The log events about snapshots. The parent module describes `event!` and rate limiting.

use log::Level::{Error, Info, Warn};
use raft_consensus::Event;
use raft_model::Time;

use super::{EventLogger, STORAGE};
use crate::driver::NodeEvent;

impl EventLogger {
    /// Logs a snapshot event reported by the driver.
    pub(super) fn log_driver_snapshot_event(&mut self, now: Time, event: &NodeEvent) {
        match event {
            NodeEvent::SnapshotSaved { id, elapsed } => {
                event!(self, STORAGE, Info, index = id.last.index.0, bytes = id.bytes,
                    took_seconds = elapsed.as_secs_f64(); "snapshot");
            }
            NodeEvent::NoSpaceForSnapshot { index, error } => {
                let Some(suppressed) = self.limiter.allow(now, "no_room_for_snapshot", "") else {
                    return;
                };
                event!(self, STORAGE, Warn, index = index.0, reason = error, repeated = suppressed;
                    "no_room_for_snapshot");
            }
            NodeEvent::SnapshotUnrestorable { index, error } => {
                let Some(suppressed) = self.limiter.allow(now, "snapshot_unrestorable", "") else {
                    return;
                };
                event!(self, STORAGE, Error, index = index.0, reason = error, repeated = suppressed;
                    "snapshot_unrestorable");
            }
            NodeEvent::NoSpaceForChunk(error) => {
                let Some(suppressed) = self.limiter.allow(now, "no_room_to_receive", "") else {
                    return;
                };
                event!(self, STORAGE, Warn, reason = error, repeated = suppressed; "no_room_to_receive");
            }
            NodeEvent::SnapshotCorrupt { id, error } => {
                event!(self, STORAGE, Error, index = id.last.index.0, reason = error;
                    "received_snapshot_is_bad");
            }
            NodeEvent::LoadingInPlace(id) => {
                event!(self, STORAGE, Info, index = id.last.index.0, bytes = id.bytes;
                    "snapshot_loading");
            }
            NodeEvent::Compacted { segments, base, log_bytes } => {
                event!(self, STORAGE, Info, segments = segments, first = base.index.next().0,
                    log_bytes = log_bytes; "log_compacted");
            }
            _ => {}
        }
    }

    /// Logs a snapshot event reported by the Raft core.
    pub(super) fn log_raft_snapshot_event(&self, event: &Event) {
        match event {
            Event::SendingSnapshot { to, snapshot, stored_bytes, status } => {
                event!(self, STORAGE, Info, to = to.id.number(), index = snapshot.last.index.0,
                    bytes = snapshot.bytes, has = stored_bytes, what = status; "snapshot_sending");
            }
            Event::ReceivingSnapshot { snapshot, stored_bytes, status } => {
                event!(self, STORAGE, Info, index = snapshot.last.index.0, bytes = snapshot.bytes,
                    has = stored_bytes, what = status; "snapshot_receiving");
            }
            Event::SnapshotInstalled { snapshot, applied_before } => {
                event!(self, STORAGE, Info, index = snapshot.last.index.0, bytes = snapshot.bytes,
                    applied_before = applied_before.0; "snapshot_installed");
            }
            Event::SnapshotLost(snapshot) => {
                event!(self, STORAGE, Error, index = snapshot.last.index.0, bytes = snapshot.bytes;
                    "snapshot_lost");
            }
            _ => {}
        }
    }
}
