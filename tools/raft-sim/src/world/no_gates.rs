//! Takes the place of `gates.rs` without the feature `store`, where no world has a gate.

use super::{Scenario, World};

pub(super) struct Gates;

impl Gates {
    pub(super) const fn new(_: &Scenario) -> Gates {
        Gates
    }

    pub(super) const fn are_served_after(&self, _time: u64) -> bool {
        true
    }

    pub(super) const fn unfinished(&self) -> Option<String> {
        None
    }
}

impl World {
    pub(super) const fn start_gates(&self) {}

    pub(super) const fn try_a_full_store(&self) {}

    pub(super) const fn wake_gate(&self, _number: usize, _connection: usize) {}

    pub(super) const fn gate_is_due(&self, _number: usize, _alarm: u64) {}
}
