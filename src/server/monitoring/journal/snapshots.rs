//! The log events about snapshots.

use log::Level::{Error, Info, Warn};
use raft_consensus::Event;
use raft_model::Time;

use super::{Journal, STORAGE};
use crate::driver::Notice;

impl Journal {
    /// Logs what the driver reports about snapshots.
    pub(super) fn snapshot_notice(&mut self, now: Time, notice: &Notice) {
        match notice {
            Notice::SnapshotSaved { id, took } => {
                event!(self, STORAGE, Info, index = id.last.index.0, bytes = id.bytes,
                    took_seconds = took.as_secs_f64(); "snapshot");
            }
            Notice::NoRoomForSnapshot { index, text } => {
                let Some(suppressed) = self.repeats.allow(now, "no_room_for_snapshot", "") else {
                    return;
                };
                event!(self, STORAGE, Warn, index = index.0, reason = text, repeated = suppressed;
                    "no_room_for_snapshot");
            }
            Notice::NoRoomForChunk(text) => {
                let Some(suppressed) = self.repeats.allow(now, "no_room_to_receive", "") else {
                    return;
                };
                event!(self, STORAGE, Warn, reason = text, repeated = suppressed; "no_room_to_receive");
            }
            Notice::SnapshotBad { id, text } => {
                event!(self, STORAGE, Error, index = id.last.index.0, reason = text;
                    "received_snapshot_is_bad");
            }
            Notice::LoadingInPlace(id) => {
                event!(self, STORAGE, Info, index = id.last.index.0, bytes = id.bytes;
                    "snapshot_loading");
            }
            Notice::Compacted { segments, base, log_bytes } => {
                event!(self, STORAGE, Info, segments = segments, first = base.index.next().0,
                    log_bytes = log_bytes; "log_compacted");
            }
            _ => {}
        }
    }

    /// Logs what the core reports about snapshots.
    pub(super) fn snapshot_event(&self, event: &Event) {
        match event {
            Event::Sending { to, snapshot, has, what } => {
                event!(self, STORAGE, Info, to = to.id.number(), index = snapshot.last.index.0,
                    bytes = snapshot.bytes, has = has, what = what; "snapshot_sending");
            }
            Event::Receiving { snapshot, has, what } => {
                event!(self, STORAGE, Info, index = snapshot.last.index.0, bytes = snapshot.bytes,
                    has = has, what = what; "snapshot_receiving");
            }
            Event::Installed { snapshot, applied_before } => {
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
