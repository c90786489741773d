//! The processes that the supervisor runs, and their command lines.

use std::env;
use std::io;
use std::path::{Path, PathBuf};
use std::process::Command;

use raft_ops::config::{LoadedConfig, NodeConfig, StorageClass};
use raft_ops::daemon::{self, LogFormat};

use super::cluster_identity::ClusterIdentity;
use crate::args::CliArgs;
use crate::local_host::is_same_host;

/// Overrides `ClusterId` in raft.ini.
const CLUSTER_ID_VARIABLE: &str = "RAFT_CLUSTER_CLUSTERID";

/// Describes the child processes that the supervisor runs.
pub(crate) struct LaunchPlan<'a> {
    pub(crate) args: &'a CliArgs,
    pub(crate) loaded: &'a LoadedConfig,
    /// The only node to run; `None` for all nodes of this host.
    pub(crate) node: Option<NodeConfig>,
    /// The path of `raft-gate`, if a gate was requested.
    pub(crate) gate_executable: Option<PathBuf>,
    /// Whether the nodes log only errors, and the supervisor reports the rest once for all.
    pub(crate) is_terse: bool,
}

impl LaunchPlan<'_> {
    pub(super) fn node_command(&self, node: &NodeConfig) -> io::Result<Command> {
        let args = self.args;
        let mut command = self.base_command(&env::current_exe()?);
        command.arg("--node").arg(node.id.to_string());
        command.args(args.all.then_some("--one-of-all"));
        let nodes = &self.loaded.config.nodes;
        let is_whole_cluster =
            args.runs_cluster() && nodes.iter().all(|other| is_same_host(node, other));
        command.args(is_whole_cluster.then_some("--disposable"));
        command.args(args.verbose.then_some("--verbose"));
        if self.is_terse {
            command.args(["--log", "error"]);
        }
        command.args(args.form.then_some("--form"));
        if let Some(contact) = &args.join {
            command.arg("--join").args(contact.as_ref().map(ToString::to_string));
        }
        if let Some(file) = &args.restore {
            command.arg("--restore").arg(file);
        }
        command.args(args.no_repair.then_some("--no-repair"));
        command.args(args.ignore_permissions.then_some("--ignore-permissions"));
        Ok(command)
    }

    /// Returns the data directory, if a single node is selected and it uses file storage.
    pub(super) fn node_directory(&self) -> Option<PathBuf> {
        let config = &self.loaded.config;
        let node = self.node.as_ref()?;
        (config.cluster.storage_class == StorageClass::File).then(|| config.data_directory(node))
    }

    /// Builds the gate's command. The gate is pinned to the id and the history id of `cluster`, so
    /// that it serves no other cluster. A configured cluster id takes precedence over the stored
    /// one.
    pub(super) fn gate_command(&self, program: &Path, cluster: Option<ClusterIdentity>) -> Command {
        let mut command = self.base_command(program);
        let stored_id = cluster.map(|cluster| cluster.id);
        if let Some(id) = self.loaded.config.cluster.cluster_id.or(stored_id) {
            command.env(CLUSTER_ID_VARIABLE, id.to_string());
        }
        if let Some(history_id) = cluster.and_then(|cluster| cluster.history_id) {
            command.env(daemon::HISTORY_ID_VARIABLE, history_id.to_string());
        }
        // This variable may be set for `raft-ctl`, and point to another cluster.
        command.env_remove("RAFT_ENDPOINTS");
        command
    }

    /// Builds the part of the command that nodes and gates share: the configuration and the log
    /// options.
    fn base_command(&self, program: &Path) -> Command {
        let args = self.args;
        let mut command = Command::new(program);
        command.arg("--config").arg(args.config_path());
        command.envs(args.extra_env());
        command.envs(&self.loaded.flag_variables);
        command.args(args.log.iter().flat_map(|filter| ["--log", filter.text()]));
        command.args(match args.log_format {
            LogFormat::Text => ["--log-format", "text"],
            LogFormat::Json => ["--log-format", "json"],
        });
        if daemon::supports_color() {
            command.env("CLICOLOR_FORCE", "1");
        }
        command
    }
}
