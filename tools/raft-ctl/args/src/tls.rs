//! The options of `tls`.

use std::time::Duration;

use clap::Subcommand;

use super::parse;

/// Make and renew the certificates with which nodes and clients identify themselves.
#[derive(Subcommand, Debug)]
#[command(after_help = HELP)]
pub enum TlsCommand {
    /// Make everything that the cluster of raft.ini needs
    ///
    /// Makes a certificate authority (CA), a certificate for each node, and one for a user `admin`.
    /// What exists already stays as it is, so you can repeat this after adding nodes to raft.ini.
    Init {
        /// How long certificates are valid
        #[arg(long, value_name = "TIME", value_parser = parse::long_duration, default_value = "365d")]
        valid: Duration,
        /// How long the CA is valid
        #[arg(long, value_name = "TIME", value_parser = parse::long_duration, default_value = "3650d")]
        ca_valid: Duration,
    },
    /// Make certificates for further nodes or users, or for gates
    Issue {
        /// For example node-4, user-alice or gate-redis.example.com
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// How long the certificates are valid
        #[arg(long, value_name = "TIME", value_parser = parse::long_duration, default_value = "365d")]
        valid: Duration,
    },
    /// Replace certificates before they end
    ///
    /// `renew ca` begins the change to another CA: ca.pem then has both, and all hosts need it before
    /// other certificates are renewed. `revoke ca` ends the change.
    Renew {
        /// For example node-4; all except ca if none is given
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Also make new keys; a revoked certificate always gets one
        #[arg(long)]
        new_key: bool,
        /// How long the new certificates are valid [default: 365d, for ca 3650d]
        #[arg(long, value_name = "TIME", value_parser = parse::long_duration)]
        valid: Option<Duration>,
    },
    /// Withdraw certificates, for example if a key was stolen
    ///
    /// Adds them, and all that they have replaced, to the list revoked.pem, which every node needs.
    /// `tls renew` then makes new ones.
    Revoke {
        /// For example node-4 or user-alice
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
    },
    /// Show for whom each certificate is, until when, and what is wrong with it
    ///
    /// Exit code 1 if anything is wrong, or a certificate ends within a tenth of its lifetime (30
    /// days at most).
    #[command(visible_alias = "check")]
    Show,
}

const HELP: &str = "\
NAME is the name of a certificate's file: node-3 for node 3, user-alice for the
user alice, client for the user admin, gate-redis.example.com for a gate whose
clients reach it at this host, and ca for the CA. The files are where [Tls] in
raft.ini says, by default in ./tls.";
