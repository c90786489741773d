//! Commands that went together, of which the cluster has refused one and so all.
//!
//! They are sent again in smaller parts, one after the other, until the refused command is alone. So a
//! client that may not do something leaves the others alone that act as the same user.

use raft_node::client::{Failure, Reason};
use raft_node::kv::MAX_KEYS;
use raft_node::wire::RefusalCode;

use super::batch::{Changes, Lookups};
use super::clients::Stage;
use super::{Gate, Now};
use crate::redis::resp::Reply;

/// Whether perhaps only one of several commands was refused.
pub(super) fn is_about_one(failure: &Failure) -> bool {
    let Failure::Refused(refused) = failure else { return false };
    let is_too_large = matches!(refused.reason, Reason::Node { code: RefusalCode::TooLarge, .. });
    let is_denied = failure.is_permission_denied() && !failure.is_by_unknown_user();
    // Without memory, deletions still work.
    is_too_large || is_denied || failure.is_by_full_memory()
}

impl Gate {
    /// Sends several changes again, in parts.
    pub(super) fn part_changes(&mut self, batch: Changes) {
        let first = batch.halve();
        if let Some(user) = self.users.get_mut(first.user) {
            user.outbox.changes.push_front(first);
        }
    }

    /// The changes before these ones were answered, so it is their turn.
    pub(super) fn send_rest(&mut self, rest: Option<Box<Changes>>) {
        let Some(rest) = rest else { return };
        for slot in &rest.slots {
            // Its earlier commands were answered.
            if let Some(client) = self.client(slot.client).filter(|client| client.is_free()) {
                client.stage = Stage::InBatch(rest.number);
            }
        }
        if let Some(user) = self.users.get_mut(rest.user) {
            user.outbox.changes.push_front(*rest);
        }
    }

    /// Asks again for fewer keys. If those of a single command were refused, that is its reply, and the
    /// others follow.
    pub(super) fn part_lookups(&mut self, mut batch: Lookups, error: &Reply, now: Now) {
        let Some(slot) = batch.slots.front() else { return };
        let (client, keys) = (slot.client, slot.keys);
        let left = keys - batch.found.len();
        let asked = batch.next().keys.len();
        if asked > left {
            batch.most = left.max(asked / 2);
            batch.is_rest = true;
            if let Some(user) = self.users.get_mut(batch.user) {
                user.outbox.lookups.push_front(batch);
            }
            return;
        }
        self.note_failed_lookup(slot);
        batch.skip_first();
        batch.most = MAX_KEYS as usize;
        self.fail_lookup(client, error, now);
        if !batch.slots.is_empty() {
            self.look_up_rest(batch, now);
        }
    }
}
