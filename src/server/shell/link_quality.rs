//! Measures the packet loss to each peer and whether the links are full, for the log and the node's
//! status.
//!
//! Only the real event loop calls this, since a simulated connection has no packets.

use super::Server;
use super::parts::packet_loss::LossChange;
use super::parts::phase::NodePhase;
use crate::connections::tcp_info::TcpCounters;
use crate::io_trait::Io;

impl<I: Io> Server<I> {
    pub(crate) fn is_link_check_due(&self) -> bool {
        self.loss_detector.is_probe_due(self.now)
    }

    /// Probes the links that would otherwise be idle, and takes a sample if one is due.
    #[cold]
    pub(crate) fn check_links(&mut self, read: fn(&I::Stream) -> Option<TcpCounters>) {
        self.loss_detector.on_probe(self.now);
        let NodePhase::Serving(serving) = &mut self.phase else { return };
        serving.driver.probe_links();
        let sockets = self.links.send_connections().filter_map(|id| self.connections.get(id));
        let is_any_free = sockets.map(|socket| socket.is_writable).max();
        serving.driver.record_full_links(is_any_free == Some(false));
        if !self.loss_detector.is_sample_due(self.now) {
            return;
        }
        let counters = self.links.connections().filter_map(|(member, id)| {
            Some(((member.id, id), read(&self.connections.get(id)?.stream)?))
        });
        for (peer, change) in self.loss_detector.sample(self.now, counters.collect()) {
            match change {
                LossChange::Began { percent, duration } => {
                    self.logger.log_packet_loss(peer, percent, duration);
                }
                LossChange::Ended => self.logger.log_packet_loss_ended(peer),
            }
        }
        serving.driver.record_packet_loss(self.loss_detector.percentages().collect());
    }
}
