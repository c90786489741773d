//! The options of `recover`, which restarts a cluster after the permanent loss of its majority. See
//! docs/guide/how-to/recovery.md.

use std::path::PathBuf;

use clap::{Args, Subcommand};

/// Recover a cluster that has permanently lost its majority.
#[derive(Subcommand, Debug)]
#[command(after_long_help = RECOVER_HELP)]
pub enum RecoverCommand {
    /// Summarize the data of a surviving node
    ///
    /// Reads every byte of the directory and changes nothing. --save writes a file for
    /// `recover plan` on another host.
    Survey {
        /// Data directory of a surviving node
        dir: PathBuf,
        /// Write the result to this new file
        #[arg(long, value_name = "FILE")]
        save: Option<PathBuf>,
    },
    /// Show what would be kept and what may be lost
    ///
    /// Changes nothing. Prints the hash of the plan, which `recover apply` requires. The same
    /// directories always give the same plan.
    Plan(RecoverPlanArgs),
    /// Start the new epoch in the directories of the surviving nodes
    ///
    /// If the command is interrupted, each directory is in either the old or the new epoch; run it
    /// again to finish. Nodes of different epochs reject each other.
    Apply(RecoverApplyArgs),
}

const RECOVER_HELP: &str = "\
Starts a new epoch (generation) of the cluster, with the surviving nodes as its voters. They must be \
stopped. Acknowledged writes are lost if no surviving node holds them. The lost nodes can't \
rejoin with their old data.

With all data directories on one host:
  raft-ctl recover plan DIR...
  raft-ctl recover apply --plan HASH DIR...

With one host for each node:
  raft-ctl recover survey DIR --save FILE             on each
  raft-ctl recover plan FILE... --save PLAN           on one
  raft-ctl recover apply --plan HASH --from PLAN DIR  on each";

#[derive(Args, Debug)]
pub struct RecoverPlanArgs {
    /// Data directories of the surviving nodes, or files saved by `recover survey`
    #[arg(required = true, value_name = "DIR|FILE")]
    pub survivors: Vec<PathBuf>,
    /// Make only these nodes voters, for example 1,3 (default: all given nodes)
    #[arg(long, value_name = "NODES", value_delimiter = ',')]
    pub keep: Vec<u16>,
    /// Write the plan to this new file
    #[arg(long, value_name = "FILE")]
    pub save: Option<PathBuf>,
    /// Skip the check that no member listens at its address
    #[arg(long)]
    pub no_probe: bool,
}

#[derive(Args, Debug)]
pub struct RecoverApplyArgs {
    /// Hash printed by `recover plan`
    #[arg(long, value_name = "HASH")]
    pub plan: String,
    /// Read the plan from this file, written by `recover plan --save` (default: recompute it from
    /// all directories)
    #[arg(long, value_name = "FILE")]
    pub from: Option<PathBuf>,
    /// Make only these nodes voters, as given to `recover plan`
    #[arg(long, value_name = "NODES", value_delimiter = ',', conflicts_with = "from")]
    pub keep: Vec<u16>,
    /// Skip the check that no lost node listens at its address
    #[arg(long)]
    pub no_probe: bool,
    /// Data directories of the surviving nodes
    #[arg(required = true, value_name = "DIR")]
    pub dirs: Vec<PathBuf>,
}
