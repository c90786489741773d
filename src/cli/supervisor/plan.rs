//! What the supervisor runs, and the command lines of its children.

use std::env;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_ops::config::{Loaded, Node, StorageClass};
use raft_ops::daemon::{self, LogFormat};

use super::own_cluster::OwnCluster;
use crate::arguments::Arguments;

/// Overrides `ClusterId` in raft.ini.
const CLUSTER_ID_VARIABLE: &str = "RAFT_CLUSTER_CLUSTERID";

/// What the supervisor runs.
pub(crate) struct Plan<'a> {
    pub(crate) arguments: &'a Arguments,
    pub(crate) loaded: &'a Loaded,
    /// The only node to run; `None` for all nodes of this host.
    pub(crate) node: Option<Node>,
    /// The program of the gate, if one is wanted.
    pub(crate) gate: Option<PathBuf>,
    /// Whether the nodes log only errors, and the supervisor reports the rest once for all.
    pub(crate) is_terse: bool,
}

impl Plan<'_> {
    pub(super) fn node_command(&self, node: &Node) -> io::Result<Command> {
        let arguments = self.arguments;
        let mut command = self.command(&env::current_exe()?);
        command.arg("--node").arg(node.id.to_string());
        command.args(arguments.all.then_some("--one-of-all"));
        command.args(arguments.verbose.then_some("--verbose"));
        if self.is_terse {
            command.args(["--log", "error"]);
        }
        command.args(arguments.form.then_some("--form"));
        if let Some(contact) = &arguments.join {
            command.arg("--join").args(contact.as_ref().map(ToString::to_string));
        }
        if let Some(file) = &arguments.restore {
            command.arg("--restore").arg(file);
        }
        command.args(arguments.no_repair.then_some("--no-repair"));
        command.args(arguments.ignore_permissions.then_some("--ignore-permissions"));
        Ok(command)
    }

    /// The data directory of the only node, if that keeps its data in files.
    pub(super) fn node_directory(&self) -> Option<PathBuf> {
        let config = &self.loaded.config;
        let node = self.node.as_ref()?;
        (config.cluster.storage_class == StorageClass::File).then(|| config.data_directory(node))
    }

    /// The command of a gate that is bound to this cluster, unless the configuration names one.
    pub(super) fn gate_command(&self, program: &Path, cluster: Option<OwnCluster>) -> Command {
        let mut command = self.command(program);
        let own_id = cluster.map(|cluster| cluster.id);
        if let Some(id) = self.loaded.config.cluster.cluster_id.or(own_id) {
            command.env(CLUSTER_ID_VARIABLE, id.to_string());
        }
        if let Some(history) = cluster.and_then(|cluster| cluster.history) {
            command.env(daemon::HISTORY_VARIABLE, history.to_string());
        }
        // It may be set for `raft-ctl`, and lead to another cluster.
        command.env_remove("RAFT_ENDPOINTS");
        command
    }

    /// What nodes and gates have in common: the configuration and the format of the log.
    fn command(&self, program: &Path) -> Command {
        let arguments = self.arguments;
        let mut command = Command::new(program);
        command.arg("--config").arg(arguments.config_path());
        command.envs(arguments.variables());
        command.envs(&self.loaded.flag_variables);
        command.args(arguments.log.iter().flat_map(|filter| ["--log", filter.text()]));
        command.args(match arguments.log_format {
            LogFormat::Text => ["--log-format", "text"],
            LogFormat::Json => ["--log-format", "json"],
        });
        if daemon::has_colour() {
            command.env("CLICOLOR_FORCE", "1");
        }
        command
    }
}
