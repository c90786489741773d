//! Options that every command takes.

use std::path::PathBuf;
use std::time::Duration;

use clap::builder::BoolishValueParser;
use clap::{Args, ValueEnum};
use raft_client::ClientAuthFiles;

use super::parse;

/// The output format.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum OutputFormat {
    /// Human-readable
    #[default]
    Text,
    /// Machine-readable
    Json,
}

/// The consistency level of reads.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default, ValueEnum)]
pub enum Consistency {
    /// Reflects every write that completed before the read started
    #[default]
    Linearizable,
    /// Like linearizable, provided that the clocks are reliable: the leader may use its lease
    Lease,
    /// Reflects what one node has applied; works without a leader
    Stale,
}

/// Options that every command takes.
#[derive(Args, Clone, Debug)]
#[command(next_help_heading = "Global options")]
#[command(mut_args(|option| option.global(true).hide_env(true)))]
pub struct GlobalArgs {
    /// Configuration file with the nodes (default: raft.ini)
    #[arg(
        short,
        long,
        value_name = "FILE",
        env = "RAFT_CONFIG",
        long_help = "Configuration file with the nodes [./raft.ini, else /etc/raft/raft.ini]"
    )]
    pub config: Option<PathBuf>,

    /// Nodes to connect to (HOST:PORT,...); overrides raft.ini
    #[arg(
        short,
        long,
        value_name = "LIST",
        value_delimiter = ',',
        env = "RAFT_ENDPOINTS",
        long_help = "Connect to these nodes, given as HOST:PORT,HOST:PORT, instead of the \
                     configured ones. One reachable node is enough to discover the others. \
                     Without --config, no file is read, so TLS needs --ca. With RAFT_ENDPOINTS \
                     instead of this option, TLS and the cluster's name in raft.ini still apply."
    )]
    pub endpoints: Vec<String>,

    /// Use only this node (id or label)
    #[arg(short, long, value_name = "N", env = "RAFT_NODE")]
    pub node: Option<String>,

    /// Output format: text or json
    #[arg(short, long, value_name = "FORMAT", hide_possible_values = true, env = "RAFT_OUTPUT")]
    pub output: Option<OutputFormat>,

    /// Short for --output json
    #[arg(
        long,
        conflicts_with = "output",
        env = "RAFT_JSON",
        value_parser = BoolishValueParser::new()
    )]
    pub json: bool,

    /// Give up after this time, as in 1m (default: 5s)
    #[arg(
        short,
        long,
        value_name = "TIME",
        value_parser = parse::duration,
        env = "RAFT_TIMEOUT",
        long_help = "Give up after this time, at most 1d [default: 5s; less for commands that \
                     query every node, such as 2s for status]. A TIME is always an integer with \
                     the unit ms, s, m, h or d, for example 500ms, 30s or 12h."
    )]
    pub timeout: Option<Duration>,

    /// linearizable (default), lease or stale reads
    #[arg(
        long,
        value_name = "HOW",
        hide_possible_values = true,
        env = "RAFT_CONSISTENCY",
        long_help = "The consistency level of reads. linearizable (the default): a read reflects \
                     every write that completed before it started. lease: the same, provided that \
                     the clocks are reliable; if raft.ini enables LeaseReads, the leader doesn't \
                     contact a quorum. stale: a read reflects what one node has applied, which \
                     works without a leader."
    )]
    pub consistency: Option<Consistency>,

    /// CA certificates of the cluster; enables TLS
    #[arg(
        long,
        value_name = "FILE",
        env = "RAFT_CA",
        long_help = "Connect with TLS, and only to nodes with a certificate issued by a CA in this \
             file. Without this option, the [Tls] section of the configuration determines \
             whether connections use TLS, and where ca.pem, client.pem and client.key are."
    )]
    pub ca: Option<PathBuf>,

    /// Mapping from certificate names to nodes
    #[arg(
        long,
        value_name = "NAMES",
        env = "RAFT_NODE_NAMES",
        long_help = "Map certificate names to nodes, like NodeNames in [Tls], for example \
             DNS:raft-{node}.example.com."
    )]
    pub node_names: Option<String>,

    /// Client certificate (default: client.pem)
    #[arg(
        long,
        value_name = "FILE",
        env = "RAFT_CERT",
        long_help = "The client certificate that identifies the user. Enables TLS."
    )]
    pub cert: Option<PathBuf>,

    /// Private key (default: NAME.key next to --cert)
    #[arg(long, value_name = "FILE", env = "RAFT_CERT_KEY")]
    pub cert_key: Option<PathBuf>,

    /// File with the user's authentication token
    #[arg(
        long,
        value_name = "FILE",
        env = "RAFT_TOKEN_FILE",
        long_help = "A file with a token that identifies the user, instead of a certificate. The \
                     token is sent only over TLS, or to a node on this host."
    )]
    pub token_file: Option<PathBuf>,

    /// Session of an exactly-once request
    #[arg(
        long,
        value_name = "ID",
        env = "RAFT_CLIENT_ID",
        long_help = "The session of an exactly-once request. You can retry a command with the same \
             --client-id and --seq, from any process, and it takes effect only once while the \
             session is alive: until an hour after its last write. Sequence number 1 opens the \
             session if the cluster has none with this name, so that request would be executed \
             again after the session has expired. If a request may be retried after more than an \
             hour, or after the session was closed, run `session open` first, and start at \
             sequence number 2. RAFT_CLIENT_ID is ignored without a sequence number, and \
             RAFT_SEQ is ignored without a session."
    )]
    pub client_id: Option<String>,

    /// Sequence number in the session, from 1
    #[arg(
        long,
        value_name = "N",
        env = "RAFT_SEQ",
        value_parser = clap::value_parser!(u64).range(1..)
    )]
    pub seq: Option<u64>,

    /// Interpret escapes in keys, as in '\xff1/'
    #[arg(
        long,
        env = "RAFT_ESCAPED",
        value_parser = BoolishValueParser::new(),
        long_help = "Interpret escape sequences in keys and prefixes, as they appear in quoted \
                     output: \\xff is a byte, \\u{202e} a character and \\\\ a backslash. For \
                     example, '\\xff1/' is the prefix of Redis database 1. Without this option, \
                     backslashes are literal."
    )]
    pub escaped: bool,

    /// Skip confirmation prompts
    #[arg(short, long, env = "RAFT_YES", value_parser = BoolishValueParser::new())]
    pub yes: bool,

    /// Check the input and permissions, but change nothing
    #[arg(long, env = "RAFT_DRY_RUN", value_parser = BoolishValueParser::new())]
    pub dry_run: bool,
}

impl GlobalArgs {
    /// The paths of the CA certificates and the client's credentials.
    pub fn auth_files(&self) -> ClientAuthFiles {
        ClientAuthFiles {
            ca: self.ca.clone(),
            certificate: self.cert.clone(),
            key: self.cert_key.clone(),
            token: self.token_file.clone(),
        }
    }

    /// The output format selected by `--json` or `--output`.
    pub fn format(&self) -> OutputFormat {
        if self.json { OutputFormat::Json } else { self.output.unwrap_or_default() }
    }
}
