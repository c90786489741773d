//! Runtime changes to settings and advertised values. Each change is propagated to the shell, the
//! driver and the peers. Peers learn advertised values from the handshake, so announcing a change
//! means redialing them (`redo_handshakes`).

use std::time::Duration;

use raft_model::Member;
use raft_model::events::LogEvent;
use raft_net::tls::Credentials;

use super::Server;
use super::parts::phase::NodePhase;
use super::parts::settings::NodeSettings;
use super::parts::timers::TimerKind;
use crate::driver::{Driver, DriverInput};
use crate::io_trait::Io;

/// How often the warning about ignored permissions is repeated, since the option is easily
/// forgotten.
const PERMISSIONS_WARNING_INTERVAL: Duration = Duration::from_secs(600);

const MEMORY_LIMIT_CHANGED: &str = "the memory limit has changed";

impl<I: Io> Server<I> {
    /// Applies the reloaded settings that need no restart. Returns whether they took effect.
    pub(crate) fn reload(&mut self, new: NodeSettings, credentials: Option<Credentials>) -> bool {
        if new.config().node_by_id(self.local_id).is_none() {
            let text =
                format!("raft.ini has no node {} any more; nothing was changed", self.local_id);
            self.logger.log(LogEvent::NotReloaded, &text);
            return false;
        }
        if let Err(text) = self.check_served_strangers(&new.ini.tls) {
            self.logger.log(LogEvent::NotReloaded, &text);
            return false;
        }
        let old = self.settings.clone();
        let detail = self.settings.ini.reload(new.ini, self.local_id);
        self.settings.fd_warning = new.fd_warning;
        // Make `dial_members` update the addresses, although the membership hasn't changed.
        self.dialer.clear_configuration();
        if self.phase.is_serving() {
            self.dial_members()
        } else {
            self.dial_configured_nodes()
        }
        if !self.is_at_client_limit() {
            self.notify_driver(DriverInput::ClientsFull(false));
        }
        self.logger.log(LogEvent::Reloaded, &detail);
        self.warn_of_fd_limit();
        self.propagate_settings(&old);
        self.set_credentials(credentials);
        self.close_strangers();
        self.set_certificate_load_error(None);
        true
    }

    /// Changes settings without a raft.ini, for the simulator.
    pub fn update_settings(&mut self, update: impl FnOnce(&mut NodeSettings)) {
        let old = self.settings.clone();
        update(&mut self.settings);
        self.propagate_settings(&old);
    }

    /// Tells the components, the driver and the peers of the changes since `old`.
    fn propagate_settings(&mut self, old: &NodeSettings) {
        if self.settings.fd_client_limit() != old.fd_client_limit() {
            self.report_fd_limit();
        }
        if self.memory.set(self.settings.ini.max_memory) {
            self.redo_handshakes(MEMORY_LIMIT_CHANGED);
        }
        self.configure_driver();
        self.join_policy.set_auto_join(&mut self.phase, self.settings.ini.auto_join);
        // All peers need to know, since any of them may become the leader.
        if self.settings.ini.max_feature_level != old.ini.max_feature_level {
            self.record_local_feature_levels();
            self.redo_handshakes("MaxFeatureLevel has changed");
        }
        if self.settings.ini.priority != old.ini.priority {
            // Without connections, there is no handshake to repeat.
            if self.connections.is_empty() {
                self.priority.set_advertised(self.settings.ini.priority);
            }
            self.report_local_priority();
        }
    }

    fn configure_driver(&mut self) {
        if let NodePhase::Serving(serving) = &mut self.phase {
            self.settings.configure_driver(&mut serving.driver, &self.memory);
        }
    }

    /// Passes the configured priority on to the driver.
    pub(super) fn report_local_priority(&mut self) {
        self.notify_driver(DriverInput::Priority {
            node: self.local_id,
            priority: self.settings.ini.priority,
        });
    }

    /// Notifies the peers if this node's priority or its fitness to lead has changed.
    pub(super) fn update_advertised_priority(&mut self) {
        let is_fit_to_lead = self.driver().is_none_or(Driver::is_eligible_leader);
        let priority = if is_fit_to_lead { self.settings.ini.priority } else { 0 };
        if self.priority.update(self.now, priority) {
            self.redo_handshakes("the priority has changed");
        }
    }

    /// Records this node's feature levels. Call this on every phase change.
    pub(super) fn record_local_feature_levels(&mut self) {
        let local_node = self.handshaker.local_node();
        self.record_feature_levels(
            local_node.member,
            local_node.feature_levels.highest,
            self.settings.ini.max_feature_level,
        );
    }

    /// Passes a node's feature levels to the component that chooses the cluster's level: the
    /// bootstrap logic or the driver.
    pub(super) fn record_feature_levels(
        &mut self,
        member: Member,
        supported_level: u32,
        max_level: Option<u32>,
    ) {
        if let NodePhase::Bootstrapping(state) = &mut self.phase {
            let lowest = self.handshaker.local_node().feature_levels.lowest;
            let level = max_level.map_or(supported_level, |max| max.clamp(lowest, supported_level));
            state.bootstrapper.record_feature_level(member, level);
        }
        self.notify_driver(DriverInput::MaxFeatureLevel { node: member.id, level: max_level });
    }

    pub(super) fn warn_of_ignored_permissions(&mut self) {
        self.deadlines.set(TimerKind::PermissionsWarning, self.now + PERMISSIONS_WARNING_INTERVAL);
        let detail = "all clients of this node have full access, because it was started with \
             --ignore-permissions: restart it without that flag";
        self.logger.log(LogEvent::PermissionsIgnored, detail);
    }

    pub(super) fn warn_of_fd_limit(&mut self) {
        if let Some(warning) = &self.settings.fd_warning {
            self.logger.log(LogEvent::FewDescriptors, warning);
        }
    }

    /// Reports the client limit to the driver if it is imposed by the open file limit.
    pub(super) fn report_fd_limit(&mut self) {
        let max_clients = self.settings.fd_client_limit();
        self.notify_driver(DriverInput::DescriptorLimit(max_clients));
    }

    pub(crate) const fn max_memory(&self) -> Option<u64> {
        self.memory.limit
    }

    /// Records the memory usage of the process.
    pub(crate) fn record_memory_usage(&mut self, used_bytes: u64) {
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.record_memory_usage(used_bytes);
        }
        if self.memory.record_usage(used_bytes) {
            self.redo_handshakes(MEMORY_LIMIT_CHANGED);
            self.configure_driver();
        }
    }
}
