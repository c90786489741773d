//! A stub that replaces `gates.rs` without the `store` feature, where simulations have no gates.

use super::overload::{GateLoad, LoadSource};
use super::{Scenario, Simulation};

pub(super) const fn create_load_source(
    _: &Scenario,
    _: GateLoad,
    _index: usize,
) -> Option<Box<dyn LoadSource>> {
    None
}

pub(super) struct Gates;

impl Gates {
    pub(super) const fn new(_: &Scenario) -> Gates {
        Gates
    }

    pub(super) const fn all_served_after(&self, _time: u64) -> bool {
        true
    }

    pub(super) const fn pending_work(&self) -> Option<String> {
        None
    }
}

impl Simulation {
    pub(super) const fn start_gates(&self) {}

    pub(super) const fn check_full_store(&self) {}

    pub(super) const fn wake_gate(&self, _gate_index: usize, _connection_id: usize) {}

    pub(super) const fn on_gate_timer(&self, _gate_index: usize, _timer_generation: u64) {}
}
