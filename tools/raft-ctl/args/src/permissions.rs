//! The options of `user` and `role`.

use std::ffi::OsString;

use clap::{Args, Subcommand};

#[derive(Subcommand, Debug)]
pub enum UserCommand {
    /// List the users, their roles and tokens
    #[command(alias = "list")]
    Ls,
    /// Add a user, or set all roles of an existing user
    Add {
        /// Name of the user: lower-case letters, digits, - and _
        #[arg(value_name = "NAME")]
        user: String,
        /// All roles of the user
        #[arg(long = "role", value_name = "ROLE,...", value_delimiter = ',')]
        roles: Vec<String>,
        /// Take away the user's roles that aren't listed, instead of failing
        #[arg(long)]
        replace: bool,
    },
    /// Remove a user and all of the user's tokens
    #[command(name = "rm", visible_alias = "remove")]
    Remove {
        /// Name of the user
        #[arg(value_name = "NAME")]
        user: String,
    },
    /// Create and print a token for a user, or remove one
    ///
    /// A program uses the token to authenticate as this user. The cluster stores only a hash, so
    /// the token can't be printed again. Write it to a file that only the program can read.
    Token {
        /// Name of the user
        #[arg(value_name = "NAME")]
        user: String,
        /// Remove the token with this id, which `user ls` shows
        #[arg(long = "rm", value_name = "ID")]
        token_to_remove: Option<String>,
    },
    /// Enable permissions: users may do only what their roles permit
    ///
    /// You must be connected as the user NAME, with a role that has `admin`. This proves that you
    /// will still be able to manage users and roles afterwards. The connection must use TLS, unless
    /// this command and all nodes use loopback addresses.
    Enable {
        /// Name of the user
        #[arg(value_name = "NAME")]
        user: String,
    },
    /// Disable permissions: everyone has full access; users and roles are kept
    Disable,
    /// Print the user that your token or certificate identifies
    Whoami,
}

#[derive(Subcommand, Debug)]
pub enum RoleCommand {
    /// List the roles and their permissions
    #[command(alias = "list")]
    Ls,
    /// Add a role, or set all of its permissions
    Set(RoleSetArgs),
    /// Remove a role that isn't assigned to any user
    #[command(name = "rm", visible_alias = "remove")]
    Remove {
        /// Name of the role
        #[arg(value_name = "NAME")]
        role: String,
    },
}

#[derive(Args, Debug)]
pub struct RoleSetArgs {
    /// Name of the role: lower-case letters, digits, - and _
    #[arg(value_name = "NAME")]
    pub role: String,
    /// Permit reading keys with this prefix; can be repeated
    #[arg(long = "read", value_name = "PREFIX")]
    pub reads: Vec<OsString>,
    /// Permit writing keys with this prefix; can be repeated
    #[arg(long = "write", value_name = "PREFIX")]
    pub writes: Vec<OsString>,
    /// Permit reading all keys
    #[arg(long)]
    pub read_all: bool,
    /// Permit writing all keys
    #[arg(long)]
    pub write_all: bool,
    /// Permit events, explain, top and snapshot ls, which show no keys
    #[arg(long)]
    pub monitor: bool,
    /// Permit taking and saving snapshots, which contain all keys
    #[arg(long)]
    pub backup: bool,
    /// Permit everything: all keys, members, snapshots, logs, users and roles
    #[arg(long)]
    pub admin: bool,
    /// Take away the role's permissions that aren't listed, instead of failing
    #[arg(long)]
    pub replace: bool,
}
