//! The options of `members`.

use clap::{Args, Subcommand};

/// Show and change the members of the cluster.
#[derive(Subcommand, Debug)]
pub enum MembersCommand {
    /// List the members, and the progress of a change
    ///
    /// Works without a leader.
    #[command(alias = "list")]
    Ls,
    /// Add nodes to the cluster
    ///
    /// Start each with an empty directory: raft -c raft.ini -n 4 --join. If one doesn't answer yet,
    /// the command waits for it, up to --timeout (5s). A new node is a learner until it has caught
    /// up with the log, and then votes. Until then only the present voters decide, so a new node
    /// that is slow or down delays nothing.
    Add(AddMembersArgs),
    /// Turn learners into voters, once they have caught up
    Promote(MembersArgs),
    /// Turn voters into non-voting learners
    Demote(MembersArgs),
    /// Remove members from the cluster
    ///
    /// If the leader is removed, it finishes the change and then transfers leadership. The process
    /// of a removed node exits with code 6 once it has heard of its removal. Its directory can't be
    /// used again.
    #[command(name = "rm", visible_alias = "remove")]
    Remove(MembersArgs),
    /// Replace a member by a node with an empty directory
    ///
    /// For a disk or a machine that was lost, or to move a node: start the new node with an empty
    /// directory and --join, under the same number. It catches up first; then the old node leaves
    /// and the new one votes, in one step.
    Replace(ReplaceMemberArgs),
    /// Make exactly these nodes the members
    ///
    /// Any set can replace any other, in one change.
    Set(SetMembersArgs),
}

/// Options of all changes.
#[derive(Args, Debug)]
pub struct MembershipChangeOptions {
    /// Don't wait until the change is complete; the cluster finishes it
    #[arg(long)]
    pub no_wait: bool,
}

/// `members add`
#[derive(Args, Debug)]
pub struct AddMembersArgs {
    /// The new nodes: HOST:PORT, or a number or label of the configuration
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
    /// The address of the new node, if it isn't that of the old one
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
