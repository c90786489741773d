//! The options of `repair`.

use std::path::PathBuf;

use clap::Subcommand;

/// Repair the damaged log of a stopped node with entries from the other nodes.
#[derive(Subcommand, Debug)]
#[command(after_long_help = REPAIR_HELP)]
pub enum RepairCommand {
    /// Show the damage, and which nodes hold the lost entries
    ///
    /// Changes nothing. Prints the hash of the damage, which `repair apply` requires. Exit code
    /// 0 if nothing is damaged or the damage can be repaired now, 7 if it can't.
    Plan {
        /// Data directory of the node
        dir: PathBuf,
    },
    /// Repair the damage
    ///
    /// Interrupting the repair is safe: create a new plan and apply it. Damaged files are kept with
    /// the extension .bad.
    Apply {
        /// Hash printed by `repair plan`
        #[arg(long, value_name = "HASH")]
        plan: String,
        /// Data directory of the node
        dir: PathBuf,
    },
}

const REPAIR_HELP: &str = "\
A node repairs itself in the same way when it starts, unless it runs with --no-repair. These \
commands first show what they would do. A node's identity, term and vote can't be repaired, since \
no other node has them.";
