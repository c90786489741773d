//! Changes of settings and of the values that this node advertises: each reaches its part, the driver and the peers.

use std::time::Duration;

use raft_model::Member;
use raft_ops::config::{Config, MaxArchiveAge};

use super::Server;
use super::parts::phase::Phase;
use super::parts::timers::Due;
use crate::driver::{Driver, DriverInput};
use crate::outside::Outside;

/// How often the log repeats that permissions are ignored: the option is easily forgotten.
const REMINDER_INTERVAL: Duration = Duration::from_secs(600);

impl<O: Outside> Server<O> {
    /// Sets how long Lua may compute for the scripts of a call.
    pub(crate) fn set_max_script_time(&mut self, time: Duration) {
        self.settings.set_max_script_time(time);
        let limits = self.settings.limits();
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.set_limits(limits);
        }
    }

    pub(crate) fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.settings.set_max_archive_age(max_age);
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.set_max_archive_age(max_age);
        }
    }

    /// Applies the changes of a configuration that was read again, as far as they need no restart.
    /// `others_changed` says whether a setting has changed that needs one and isn't in [`Config`].
    /// Returns whether the configuration took effect.
    pub fn reload(&mut self, new: Config, others_changed: bool) -> bool {
        let Some(node) = new.node_by_id(self.me).cloned() else {
            let text = format!("raft.ini has no node {} any more; nothing was changed", self.me);
            self.journal.error("not_reloaded", &text);
            return false;
        };
        let needs_restart = self.settings.reload(new, &node);
        self.calls.forget_configuration();
        match self.phase.is_serving() {
            true => self.call_members(),
            false => self.call_configured_nodes(),
        }
        let (limits, is_full) = (self.settings.limits(), self.is_full());
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.set_limits(limits);
            if !is_full {
                serving.driver.handle(self.now, DriverInput::ClientsFull(false));
            }
        }
        let mut detail =
            "the new limits for clients, AutoJoin, MaxArchiveAge, MaxFeatureLevel, MaxMemory, \
             Priority, ShutdownTimeout and addresses are in force"
                .to_owned();
        if needs_restart || others_changed {
            detail += "; other changes need a restart";
        }
        self.journal.info("reloaded", &detail);
        true
    }

    /// Sets `AutoJoin`. Call it before [`Server::start`], and after each reload.
    pub fn set_auto_join(&mut self, is_on: bool) {
        self.joining.set_auto_join(&mut self.phase, is_on);
    }

    /// Sets `FormCluster`. Call it before [`Server::start`].
    pub fn set_form_cluster(&mut self, is_on: bool) {
        self.joining.set_form_cluster(is_on);
    }

    /// Sets the `Priority` of this node's section in raft.ini.
    pub fn set_priority(&mut self, priority: u16) {
        self.priority.configure(priority, !self.connections.is_empty());
        self.tell_own_priority();
    }

    /// Passes the configured priority on to the driver.
    pub(super) fn tell_own_priority(&mut self) {
        self.tell_driver(DriverInput::Priority {
            node: self.me,
            priority: self.priority.configured(),
        });
    }

    /// Tells the other nodes if the priority has changed, or whether this node is fit to lead.
    pub(super) fn check_priority(&mut self) {
        let is_fit = self.driver().is_none_or(Driver::is_fit_to_lead);
        if self.priority.update(self.now, is_fit) {
            self.repeat_hellos("the priority has changed");
        }
    }

    /// Sets `MaxFeatureLevel`, and tells the other nodes, since any of them may lead.
    pub fn set_max_feature_level(&mut self, level: Option<u32>) {
        if !self.settings.set_max_feature_level(level) {
            return;
        }
        self.note_own_levels();
        self.repeat_hellos("MaxFeatureLevel has changed");
    }

    /// Call this whenever the node enters another phase.
    pub(super) fn note_own_levels(&mut self) {
        let me = self.handshake.me();
        self.note_levels(me.member, me.feature_level, self.settings.max_feature_level());
    }

    /// Passes a node's levels on to whatever chooses the cluster's: the bootstrap or the driver.
    pub(super) fn note_levels(&mut self, member: Member, supported: u32, held_at: Option<u32>) {
        if let Phase::Forming(node) = &mut self.phase {
            let allowed = held_at.unwrap_or(supported);
            node.forming.supports(member, supported.min(allowed));
        }
        self.tell_driver(DriverInput::MaxFeatureLevel { node: member.id, level: held_at });
    }

    /// Lets all clients of this node do everything, whatever the cluster's permissions are. This is
    /// for an operator who is locked out. Call it before [`Server::start`].
    pub fn ignore_permissions(&mut self) {
        self.settings.ignore_permissions();
        self.warn_of_ignored_permissions();
    }

    pub(super) fn warn_of_ignored_permissions(&mut self) {
        self.deadlines.set(Due::PermissionsIgnored, self.now + REMINDER_INTERVAL);
        let detail = "all clients of this node may do everything, because it was started with \
                      --ignore-permissions: restart it without";
        self.journal.warn("permissions_ignored", detail);
    }

    /// Takes in whether the process may open too few files for `MaxConnections` clients. If so,
    /// `detail` says how many may connect.
    pub(crate) fn note_descriptors(&mut self, detail: Option<&str>) {
        if let Some(detail) = detail {
            self.journal.warn("few_descriptors", detail);
        }
        self.settings.set_few_descriptors(detail.is_some());
        self.tell_descriptors();
    }

    /// Tells the driver how many clients may connect, if the limit of open files decides that.
    pub(super) fn tell_descriptors(&mut self) {
        let most = self.settings.descriptor_limit();
        self.tell_driver(DriverInput::FewDescriptors(most));
    }

    /// Sets how many bytes of memory the node may take.
    pub fn set_max_memory(&mut self, most: Option<u64>) {
        if self.settings.set_max_memory(most) {
            self.tell_memory();
        }
    }

    /// Takes in how many bytes of memory the process takes.
    pub(crate) fn note_memory(&mut self, taken: u64) {
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.note_memory(taken);
        }
        if self.settings.note_memory(taken) {
            self.tell_memory();
        }
    }

    /// Tells the driver and the other nodes how much memory the node may take.
    fn tell_memory(&mut self) {
        self.repeat_hellos("the limit of the memory has changed");
        let limits = self.settings.limits();
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.set_limits(limits);
        }
    }
}
