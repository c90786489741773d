//! The options of `members`.

use clap::{Args, Subcommand};

/// Show and change the members of the cluster.
#[derive(Subcommand, Debug)]
pub enum MembersCommand {
    /// List the members, and the progress of any membership change
    ///
    /// Works without a leader.
    #[command(alias = "list")]
    Ls,
    /// Add nodes to the cluster
    ///
    /// Start each node with an empty directory: raft -c raft.ini -n 4 --join. If a node doesn't
    /// respond yet, the command waits for it, up to --timeout (5s). A new node is a learner until
    /// it has caught up with the log, and then becomes a voter. Until then only the current voters
    /// count toward the quorum, so a new node that is slow or down causes no delay.
    Add(AddMembersArgs),
    /// Turn learners into voters, once they have caught up
    Promote(MembersArgs),
    /// Turn voters into non-voting learners
    Demote(MembersArgs),
    /// Remove members from the cluster
    ///
    /// If the leader is removed, it finishes the change and then transfers leadership. A removed
    /// node exits with code 6 once it learns of its removal. Its data directory can't be reused.
    #[command(name = "rm", visible_alias = "remove")]
    Remove(MembersArgs),
    /// Replace a member with a node that has an empty directory
    ///
    /// Use this after losing a disk or a host, or to move a node: start the new node with the same
    /// id, an empty directory and --join. It catches up first; then the old node leaves and the new
    /// one becomes a voter, in one step.
    Replace(ReplaceMemberArgs),
    /// Set the membership to exactly these nodes
    ///
    /// Any set of members can replace any other in a single change. Members that aren't listed are
    /// removed permanently, which a script must confirm with --yes.
    Set(SetMembersArgs),
}

/// Options shared by all membership changes.
#[derive(Args, Debug)]
pub struct MembershipChangeOptions {
    /// Don't wait until the change is complete; the cluster finishes it
    #[arg(long)]
    pub no_wait: bool,
}

/// `members add`
#[derive(Args, Debug)]
pub struct AddMembersArgs {
    /// The new nodes: HOST:PORT, or a node id or label from the configuration
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
    /// Keep them as learners, which receive the log and don't vote
    #[arg(long)]
    pub learner_only: bool,
    #[command(flatten)]
    pub options: MembershipChangeOptions,
}

/// `members promote`, `demote` and `rm`
#[derive(Args, Debug)]
pub struct MembersArgs {
    /// The members
    #[arg(required = true, value_name = "NODE")]
    pub nodes: Vec<String>,
    #[command(flatten)]
    pub options: MembershipChangeOptions,
}

/// `members replace`
#[derive(Args, Debug)]
pub struct ReplaceMemberArgs {
    /// The member to replace
    #[arg(value_name = "NODE")]
    pub member: String,
    /// The address of the new node, if it differs from the old one
    #[arg(value_name = "HOST:PORT")]
    pub with: Option<String>,
    #[command(flatten)]
    pub options: MembershipChangeOptions,
}

/// `members set`
#[derive(Args, Debug)]
pub struct SetMembersArgs {
    /// All voters: members, or new nodes as in add
    #[arg(required = true, value_name = "NODE")]
    pub voters: Vec<String>,
    /// All learners
    #[arg(long, value_name = "NODE,...", value_delimiter = ',')]
    pub learners: Vec<String>,
    #[command(flatten)]
    pub options: MembershipChangeOptions,
}
