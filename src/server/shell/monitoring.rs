//! What the node's HTTP port shows, and whether it can serve clients.

use std::time::Duration;

use log::Level;
use raft_client::tls::Credentials;

use super::Server;
use super::phase::Phase;
use crate::connections::connection::{Callee, ConnectionStage};
use crate::driver::DriverInput;
use crate::monitoring::http::View;
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// Why new clients should use another node for now, if there is a reason.
    pub(crate) fn unready(&self) -> Option<String> {
        self.refused_certificate().or_else(|| match &self.phase {
            _ if self.state.is_stopping() => Some("the node is shutting down".to_owned()),
            Phase::Serving(serving) => serving.driver.unready(),
            _ => Some(self.missing_nodes()),
        })
    }

    /// The node as monitoring shows it.
    pub(crate) fn view(&self, program_metrics: String) -> View<'_> {
        let driver = self.driver();
        let own = self.state.tls.credentials().map(Credentials::validity);
        View {
            status: driver.map_or_else(|| self.not_formed_status(), |driver| driver.status()),
            behind: driver.map_or((0, Duration::ZERO), |driver| driver.behind()),
            needed_memory: driver.map(|driver| driver.needed_memory()),
            max_memory: self.memory.limit,
            pending_writes: driver.map_or(0, |driver| driver.waiting().proposals),
            figures: driver.map(|driver| driver.figures()),
            certificate_end: own.map(|own| own.end()),
            auto_joined: self.auto_joined,
            archive_age: driver.and_then(|driver| driver.archive_age()),
            set_aside: driver.map_or(&[], |driver| driver.set_aside()),
            max_feature_level: self.held_level(),
            program_metrics,
        }
    }

    /// Takes in whether the process may open too few files for `MaxConnections` clients. If so,
    /// `detail` says how many may connect.
    pub(crate) fn note_descriptors(&mut self, detail: Option<&str>) {
        if let Some(detail) = detail {
            self.journal.warn("few_descriptors", detail);
        }
        self.has_few_descriptors = detail.is_some();
        self.tell_descriptors();
    }

    /// Sets how many bytes of memory the node may take.
    pub fn set_max_memory(&mut self, most: Option<u64>) {
        if self.memory.set(most) {
            self.tell_memory();
        }
    }

    /// Takes in how many bytes of memory the process takes.
    pub(crate) fn note_memory(&mut self, taken: u64) {
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.note_memory(taken);
        }
        if self.memory.note(taken) {
            self.tell_memory();
        }
    }

    /// Tells the driver and the other nodes how much memory the node may take.
    fn tell_memory(&mut self) {
        self.repeat_hellos("the limit of the memory has changed");
        let limits = self.limits();
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.set_limits(limits);
        }
    }

    /// Tells the other nodes of a change in the hello with new calls, which replace the connections to them.
    pub(super) fn repeat_hellos(&mut self, reason: &str) {
        let mut outdated = Vec::new();
        for (id, connection) in &self.state.connections {
            match connection.stage {
                ConnectionStage::Node { member, is_called: true, .. } => {
                    self.calls.again(Callee::Node(member.id), self.now);
                }
                // Its hello has the old value.
                ConnectionStage::Calling(_) => outdated.push(*id),
                // This node can't call that one, which calls again and gets a new answer.
                ConnectionStage::Node { member, .. }
                    if self.state.links.all_to(member).count() == 1 =>
                {
                    outdated.push(*id);
                }
                _ => {}
            }
        }
        for id in outdated {
            self.close_at(Level::Debug, id, reason);
        }
    }

    /// Tells the driver how many clients may connect, if the limit of open files decides that.
    pub(super) fn tell_descriptors(&mut self) {
        let most = self.has_few_descriptors.then_some(self.config.client.max_connections);
        self.tell_driver(DriverInput::FewDescriptors(most));
    }
}
