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
        long_help = "Configuration that names the nodes [./raft.ini, else /etc/raft/raft.ini]"
    )]
    pub config: Option<PathBuf>,

    /// Nodes to connect to (HOST:PORT,...); overrides raft.ini
    #[arg(
        short,
        long,
        value_name = "LIST",
        value_delimiter = ',',
        env = "RAFT_ENDPOINTS",
        long_help = "Connect to these nodes, given as HOST:PORT,HOST:PORT, instead of those of \
                     the configuration. One that is up is enough to find the others. Without \
                     --config, no file is read, so TLS needs --ca."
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
        long_help = "Give up after this time, at most 1d [default: 5s]. A TIME is always a whole \
                     number with ms, s, m, h or d, for example 500ms, 30s or 12h."
    )]
    pub timeout: Option<Duration>,

    /// linearizable (default), lease or stale reads
    #[arg(
        long,
        value_name = "HOW",
        hide_possible_values = true,
        env = "RAFT_CONSISTENCY",
        long_help = "How fresh reads must be. linearizable (the default): they show everything \
                     that was done before the read began. lease: the same, as long as the clocks \
                     are good; if raft.ini allows it (LeaseReads), the leader doesn't ask a \
                     majority. stale: they show what one node has applied, which works without a \
                     leader."
    )]
    pub consistency: Option<Consistency>,

    /// CA certificates of the cluster; enables TLS
    #[arg(
        long,
        value_name = "FILE",
        env = "RAFT_CA",
        long_help = "Connect with TLS, and only to nodes with a certificate of the CAs in this \
                     file. Without this option, [Tls] of the configuration says whether \
                     connections use TLS, and where ca.pem, client.pem and client.key are."
    )]
    pub ca: Option<PathBuf>,

    /// Mapping from certificate names to nodes
    #[arg(
        long,
        value_name = "NAMES",
        env = "RAFT_NODE_NAMES",
        long_help = "Say which name in a certificate is which node, as NodeNames in [Tls] does, \
                     for example DNS:raft-{node}.example.com."
    )]
    pub node_names: Option<String>,

    /// Client certificate (default: client.pem)
    #[arg(
        long,
        value_name = "FILE",
        env = "RAFT_CERT",
        long_help = "The certificate that says which user this is. Connects with TLS."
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
        long_help = "A file with a token that says which user this is, in place of a certificate. \
                     It is sent only with TLS, or to a node on this machine."
    )]
    pub token_file: Option<PathBuf>,

    /// Session of an exactly-once request
    #[arg(
        long,
        value_name = "ID",
        env = "RAFT_CLIENT_ID",
        long_help = "The session of an exactly-once request. You can repeat a command with the \
                     same --client-id and --seq, from any process, and it takes effect once, as \
                     long as the session lives: until an hour after its last change. Number 1 \
                     opens the session if the cluster remembers none of this name, so after that \
                     time it would take effect again. If a request may be repeated after more \
                     than an hour, or the session was closed, begin with `session open`, and use \
                     numbers from 2 on. RAFT_CLIENT_ID without a number is ignored, and so is \
                     RAFT_SEQ without a session."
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
        long_help = "Read each key and prefix as it is printed between quotation marks: \\xff is a \
                     byte, \\u{202e} a character and \\\\ a backslash. For example, '\\xff1/' is the \
                     prefix of Redis' database 1. Without this option, a backslash stands for itself."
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
