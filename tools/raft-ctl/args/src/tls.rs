//! The options of `tls`, which manages the certificates of nodes, users and gates.

use std::path::PathBuf;
use std::time::Duration;

use clap::Subcommand;

use super::parse;

/// Issue and renew the certificates that authenticate nodes and clients.
#[derive(Subcommand, Debug)]
#[command(after_help = TLS_HELP)]
pub enum TlsCommand {
    /// Create all certificates for the cluster in raft.ini
    ///
    /// Creates a certificate authority (CA), a certificate for each node, and one for the user
    /// `admin`. Existing files are left unchanged, so you can run this again after adding nodes to
    /// raft.ini.
    Init {
        /// How long certificates are valid
        #[arg(long, value_name = "TIME", value_parser = parse::long_duration, default_value = "365d")]
        valid: Duration,
        /// How long the CA is valid
        #[arg(long, value_name = "TIME", value_parser = parse::long_duration, default_value = "3650d")]
        ca_valid: Duration,
    },
    /// Issue certificates for additional nodes or users, or for gates
    Issue {
        /// For example node-4, user-alice or gate-redis.example.com
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// How long the certificates are valid
        #[arg(long, value_name = "TIME", value_parser = parse::long_duration, default_value = "365d")]
        valid: Duration,
    },
    /// Renew certificates before they expire
    ///
    /// `renew ca` starts a CA rotation: ca.pem then contains both CAs, and must be copied to all
    /// hosts. Other certificates are renewed only once every node has loaded it. `revoke ca`
    /// completes the rotation.
    Renew {
        /// For example node-4; by default all except ca, revoked ones, and gate certificates of
        /// other issuers
        #[arg(value_name = "NAME")]
        names: Vec<String>,
        /// Also generate new keys; a revoked certificate always gets one
        #[arg(long)]
        new_key: bool,
        /// How long the new certificates are valid [default: 365d, for ca 3650d]
        #[arg(long, value_name = "TIME", value_parser = parse::long_duration)]
        valid: Option<Duration>,
        /// During a CA rotation, ignore the nodes that can't be asked whether they trust the new CA
        #[arg(long)]
        offline: bool,
    },
    /// Revoke certificates, for example if a key was stolen
    ///
    /// Revokes the certificates and all of their predecessors through the cluster's log, and adds
    /// them to revoked.pem if the CA's key is here. Refuses the certificate that a voter uses, and
    /// the one that authenticates you. `tls renew NAME` issues a new one.
    ///
    /// `revoke ca` removes the previous CAs from ca.pem. It fails while a node or a connected client
    /// has a certificate from one of them, or a node can't be asked.
    Revoke {
        /// For example node-4 or user-alice, or the path of a .pem file
        #[arg(required = true, value_name = "NAME")]
        names: Vec<String>,
        /// Revoke only the predecessors, after `tls renew --new-key NAME`
        #[arg(long)]
        previous: bool,
        /// With ca: keep the CAs in this file, instead of the one of ca.key
        #[arg(long, value_name = "FILE")]
        keep: Option<PathBuf>,
        /// Only write revoked.pem, which you copy to every node; needs no leader, and refuses nothing.
        /// With ca: ignore the clients, and the nodes that can't be asked
        #[arg(long)]
        offline: bool,
    },
    /// Show the subject, expiry date and problems of each certificate
    ///
    /// Also shows which certificate each running node uses, and which CAs it trusts.
    ///
    /// Exit code 1 if there is any problem, if a node trusts other CAs than ca.pem has, or if a
    /// certificate expires within a tenth of its validity period (at most 30 days).
    #[command(visible_alias = "check")]
    Show,
}

const TLS_HELP: &str = "\
NAME is the name of a certificate's file: node-3 for node 3, user-alice for the
user alice, client for the user admin, gate-redis.example.com for a gate whose
clients reach it at this host, and ca for the CA. The files are where [Tls] in
raft.ini says, by default in ./tls.";
