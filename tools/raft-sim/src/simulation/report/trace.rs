//! Records the events of a run, as a hash for determinism checks and as a readable timeline.

use super::recorder;
use crate::simulation::network::NetworkEvent;

/// The running hash of all events so far.
#[derive(Debug)]
pub(crate) struct Trace {
    hash: u64,
    is_verbose: bool,
}

impl Trace {
    pub(crate) fn new(is_verbose: bool) -> Trace {
        Trace { hash: 0xcbf2_9ce4_8422_2325, is_verbose }
    }

    pub(crate) const fn hash(&self) -> u64 {
        self.hash
    }

    /// Mixes `value` into the hash.
    pub(crate) const fn mix(&mut self, value: u64) {
        let mixed = (self.hash ^ value).wrapping_mul(0x9fb2_1c65_1e98_df25);
        self.hash = mixed ^ (mixed >> 32);
    }

    pub(crate) fn record_network_event(&mut self, now: u64, event: &NetworkEvent) {
        self.mix(now);
        if let NetworkEvent::Data { connection_id, direction, bytes, .. } = event {
            self.mix(*connection_id as u64 * 2 + *direction as u64);
            self.mix(bytes.len() as u64);
            let edge_bytes = bytes.iter().take(8).chain(bytes.iter().rev().take(8));
            self.mix(edge_bytes.fold(0, |sum: u64, byte| sum.rotate_left(8) ^ u64::from(*byte)));
        }
    }

    /// Adds a line to the timeline.
    pub(crate) fn log_event(
        &mut self,
        now: u64,
        host_id: Option<usize>,
        message: impl FnOnce() -> String,
    ) {
        if !self.is_verbose {
            return;
        }
        let source = host_id.map_or_else(|| "world ".to_owned(), |id| format!("node {}", id + 1));
        recorder::add_to_timeline(format!("{:>12.6}  {source}  {}", now as f64 / 1e9, message()));
    }

    /// Moves the log lines written since the last call to the timeline, attributed to this host.
    pub(crate) fn collect_log_lines(&mut self, now: u64, host_id: usize) {
        if self.is_verbose {
            for line in recorder::take_lines() {
                self.log_event(now, Some(host_id), || format!(": {line}"));
            }
        }
    }
}
