//! The settings that change when the node reads its configuration again.

use std::time::Duration;

use raft_ops::config::{Config, MaxArchiveAge};

use super::Server;
use super::phase::Phase;
use crate::driver::DriverInput;
use crate::outside::Outside;

impl<O: Outside> Server<O> {
    /// Sets how long Lua may compute for the scripts of a call.
    pub(crate) fn set_max_script_time(&mut self, time: Duration) {
        self.max_script_time = time;
        let limits = self.limits();
        if let Phase::Serving(serving) = &mut self.phase {
            serving.driver.set_limits(limits);
        }
    }

    pub(crate) fn set_max_archive_age(&mut self, max_age: MaxArchiveAge) {
        self.max_archive_age = max_age;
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
        let fixed = {
            let mut same = new.clone();
            same.cluster.shutdown_timeout = self.config.cluster.shutdown_timeout;
            same.client = self.config.client.clone();
            same.nodes = self.config.nodes.clone();
            same != self.config || self.config.node_by_id(self.me) != Some(&node)
        };
        self.config.cluster.shutdown_timeout = new.cluster.shutdown_timeout;
        self.config.client = new.client;
        self.config.nodes = new.nodes;
        self.state.called_as_of = None;
        match self.phase.is_serving() {
            true => self.call_members(),
            false => self.call_configured_nodes(),
        }
        let (limits, is_full) = (self.limits(), self.is_full());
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
        if fixed || others_changed {
            detail += "; other changes need a restart";
        }
        self.journal.info("reloaded", &detail);
        true
    }
}
