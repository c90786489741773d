//! Runtime changes to settings and advertised values. Each change is propagated to the shell (the
//! node's I/O layer), the driver (its request-handling layer) and the peers. Peers learn advertised
//! values from the handshake, so announcing a change means redialing them (`redo_handshakes`).

use std::time::Duration;

use raft_model::Member;
use raft_model::events::LogEvent;
use raft_ops::config::{Config, MaxArchiveAge};
use raft_storage::FileSystemType;

use super::Server;
use super::parts::phase::NodePhase;
use super::parts::timers::TimerKind;
use crate::driver::{Driver, DriverInput};
use crate::io_trait::Io;

/// How often the warning about ignored permissions is repeated, since the option is easily
/// forgotten.
const PERMISSIONS_WARNING_INTERVAL: Duration = Duration::from_secs(600);

impl<I: Io> Server<I> {
    /// Sets the time limit for the Lua scripts of one request.
    pub(crate) fn set_max_script_time(&mut self, limit: Duration) {
        self.settings.set_max_script_time(limit);
        let limits = self.settings.limits();
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.set_limits(limits);
        }
    }

    pub(crate) fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.settings.set_max_archive_age(max_age);
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.set_max_archive_age(max_age);
        }
    }

    /// Applies the parts of a reloaded configuration that need no restart. `other_needs_restart`
    /// indicates that a setting outside [`Config`] has changed and requires a restart. Returns
    /// whether the configuration took effect.
    pub fn reload(&mut self, new_config: Config, other_needs_restart: bool) -> bool {
        let Some(node) = new_config.node_by_id(self.local_id).cloned() else {
            let text =
                format!("raft.ini has no node {} any more; nothing was changed", self.local_id);
            self.logger.log(LogEvent::NotReloaded, &text);
            return false;
        };
        let needs_restart = self.settings.reload(new_config, &node);
        // Make `dial_members` update the addresses, although the membership hasn't changed.
        self.dialer.clear_configuration();
        if self.phase.is_serving() {
            self.dial_members()
        } else {
            self.dial_configured_nodes()
        }
        let (limits, is_full) = (self.settings.limits(), self.is_at_client_limit());
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.set_limits(limits);
            if !is_full {
                serving.driver.handle(self.now, DriverInput::ClientsFull(false));
            }
        }
        let mut detail =
            "the new limits for clients, AutoJoin, MaxArchiveAge, MaxFeatureLevel, MaxMemory, \
             Priority, ShutdownTimeout and addresses are in force"
                .to_owned();
        if needs_restart || other_needs_restart {
            detail += "; other changes need a restart";
        }
        self.logger.log(LogEvent::Reloaded, &detail);
        true
    }

    /// Sets `AutoJoin`. Call it before [`Server::start`], and after each reload.
    pub fn set_auto_join(&mut self, enabled: bool) {
        self.join_policy.set_auto_join(&mut self.phase, enabled);
    }

    /// Sets `FormCluster`. Call it before [`Server::start`].
    pub fn set_can_bootstrap(&mut self, enabled: bool) {
        self.join_policy.set_can_bootstrap(enabled);
    }

    /// Sets the `Priority` of this node's section in raft.ini.
    pub fn set_priority(&mut self, priority: u16) {
        self.priority.configure(priority, !self.connections.is_empty());
        self.report_local_priority();
    }

    /// Passes the configured priority on to the driver.
    pub(super) fn report_local_priority(&mut self) {
        self.notify_driver(DriverInput::Priority {
            node: self.local_id,
            priority: self.priority.configured(),
        });
    }

    /// Notifies the peers if this node's priority or its fitness to lead has changed.
    pub(super) fn update_advertised_priority(&mut self) {
        let is_fit_to_lead = self.driver().is_none_or(Driver::is_eligible_leader);
        if self.priority.update(self.now, is_fit_to_lead) {
            self.redo_handshakes("the priority has changed");
        }
    }

    /// Sets the file system of which the node warns its clients.
    pub(crate) const fn set_unsupported_file_system(
        &mut self,
        file_system: Option<FileSystemType>,
    ) {
        self.settings.set_unsupported_file_system(file_system);
    }

    /// Sets `MaxFeatureLevel` and notifies all peers, since any of them may become the leader.
    pub fn set_max_feature_level(&mut self, level: Option<u32>) {
        if !self.settings.set_max_feature_level(level) {
            return;
        }
        self.record_local_feature_levels();
        self.redo_handshakes("MaxFeatureLevel has changed");
    }

    /// Records this node's feature levels. Call this on every phase change.
    pub(super) fn record_local_feature_levels(&mut self) {
        let local_node = self.handshaker.local_node();
        self.record_feature_levels(
            local_node.member,
            local_node.feature_level,
            self.settings.max_feature_level(),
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
            let allowed_level = max_level.unwrap_or(supported_level);
            state.bootstrapper.record_feature_level(member, supported_level.min(allowed_level));
        }
        self.notify_driver(DriverInput::MaxFeatureLevel { node: member.id, level: max_level });
    }

    /// Gives all clients of this node full access, regardless of the cluster's permissions. This is
    /// meant for an operator who is locked out. Call it before [`Server::start`].
    pub fn ignore_permissions(&mut self) {
        self.settings.ignore_permissions();
        self.warn_of_ignored_permissions();
    }

    pub(super) fn warn_of_ignored_permissions(&mut self) {
        self.deadlines.set(TimerKind::PermissionsWarning, self.now + PERMISSIONS_WARNING_INTERVAL);
        let detail = "all clients of this node have full access, because it was started with \
             --ignore-permissions: restart it without that flag";
        self.logger.log(LogEvent::PermissionsIgnored, detail);
    }

    /// Records whether the open file limit is too low for `MaxConnections` clients. If so,
    /// `warning` states how many can connect.
    pub(crate) fn set_fd_limit_warning(&mut self, warning: Option<&str>) {
        if let Some(warning) = warning {
            self.logger.log(LogEvent::FewDescriptors, warning);
        }
        self.settings.set_fd_limited(warning.is_some());
        self.report_fd_limit();
    }

    /// Reports the client limit to the driver if it is imposed by the open file limit.
    pub(super) fn report_fd_limit(&mut self) {
        let max_clients = self.settings.fd_client_limit();
        self.notify_driver(DriverInput::DescriptorLimit(max_clients));
    }

    /// Sets the node's memory limit, in bytes.
    pub fn set_max_memory(&mut self, limit: Option<u64>) {
        if self.settings.set_max_memory(limit) {
            self.announce_memory_limit();
        }
    }

    /// Records the memory usage of the process.
    pub(crate) fn record_memory_usage(&mut self, used_bytes: u64) {
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.record_memory_usage(used_bytes);
        }
        if self.settings.record_memory_usage(used_bytes) {
            self.announce_memory_limit();
        }
    }

    /// Announces the node's memory limit to the driver and the peers.
    fn announce_memory_limit(&mut self) {
        self.redo_handshakes("the memory limit has changed");
        let limits = self.settings.limits();
        if let NodePhase::Serving(serving) = &mut self.phase {
            serving.driver.set_limits(limits);
        }
    }
}
