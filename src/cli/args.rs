//! The command line arguments of `raft`.

use std::env;
use std::ffi::OsString;
use std::os::unix::fs::FileTypeExt;
use std::path::{Path, PathBuf};

use clap::error::{ContextKind, ContextValue};
use clap::{ArgGroup, Parser};
use log::LevelFilter;
use raft_model::quoting::{shell_quote, shell_quote_path};
use raft_ops::config::{self, Address, Config, DEFAULT_PATHS, NO_FILE, NODES_VARIABLE, Overrides};
use raft_ops::daemon::exit::format_help;
use raft_ops::daemon::{EventSource, LogFilter, LogFormat, LogOptions};
use raft_server::BootstrapMode;

use super::exit;

/// The `RAFT_NODES` value that `--single` uses.
const SINGLE_NODE_LIST: &str = "A=127.0.0.1:3111";

/// The data directory variable and its default for `--single`. The regular default directory may
/// contain node 1 of a larger cluster.
const SINGLE_DATA_DIR_ENV: (&str, &str) = ("RAFT_CLUSTER_DATADIRECTORY", "./datasets/single");

/// Run a node of a durable key-value store that is replicated with Raft
#[derive(Parser, Clone, Debug)]
#[command(name = "raft", version, max_term_width = 80, after_help = after_help())]
#[command(group = ArgGroup::new("mode").args(["node", "all", "single", "check_config", "pages"]).required(true).multiple(true))]
#[command(group = ArgGroup::new("single_node").args(["node", "single"]))]
pub(crate) struct CliArgs {
    /// Read this configuration [default: ./raft.ini, else /etc/raft/raft.ini]
    #[arg(short, long, value_name = "FILE", env = "RAFT_CONFIG")]
    pub(crate) config: Option<PathBuf>,

    /// Run this node from the configuration (id or label)
    #[arg(short, long, value_name = "NODE")]
    pub(crate) node: Option<String>,

    /// Run every configured node that is on this host, each in its own process; Ctrl-C stops all
    #[arg(long, conflicts_with_all = ["node", "data", "host", "port", "listen", "http", "check_config"])]
    pub(crate) all: bool,

    /// Run a cluster of one node at 127.0.0.1:3111 and its gate, without any file
    #[arg(long, conflicts_with_all = ["all", "config", "join"])]
    pub(crate) single: bool,

    /// Also run raft-gate for Redis and etcd clients, with the settings of the section Gate
    #[arg(long)]
    pub(crate) gate: bool,

    /// Print the resulting configuration, check the TLS files, and start nothing
    #[arg(long)]
    pub(crate) check_config: bool,

    /// Keep the node's files in this directory
    #[arg(long, value_name = "DIR", requires = "single_node")]
    pub(crate) data: Option<String>,

    /// Advertise this host to peers and clients, instead of the configured one
    #[arg(long, value_name = "HOST", requires = "single_node")]
    pub(crate) host: Option<String>,

    /// Advertise this port to peers and clients, instead of the configured one
    #[arg(long, value_name = "PORT", requires = "single_node")]
    pub(crate) port: Option<String>,

    /// Bind this address instead of the advertised one, for example 0.0.0.0
    #[arg(long, value_name = "HOST[:PORT]", requires = "single_node")]
    pub(crate) listen: Option<String>,

    /// Serve the node's metrics and health over HTTP at this address
    #[arg(long, value_name = "HOST:PORT", requires = "single_node")]
    pub(crate) http: Option<String>,

    /// Override a configuration key, for example Cluster.ElectionTimeout=2s; can be repeated
    #[arg(long, value_name = "SECTION.KEY=VALUE")]
    pub(crate) set: Vec<String>,

    /// Set the log level (off, error, warn, info, debug, trace), optionally per module (node, raft,
    /// storage, wire, heartbeat). For example, wire=trace logs every message, and
    /// wire=trace,heartbeat=off all but heartbeats
    #[arg(long, value_name = "SPEC", env = "RAFT_LOG")]
    pub(crate) log: Option<LogFilter>,

    /// Log every event at level info or above; without this or --log, the text format omits routine
    /// events, and --all omits the events of its nodes
    #[arg(short, long)]
    pub(crate) verbose: bool,

    /// Log a line of text or a JSON object for each event
    #[arg(long, value_name = "FORMAT", env = "RAFT_LOG_FORMAT", default_value = "text")]
    pub(crate) log_format: LogFormat,

    /// Bootstrap a new cluster as soon as a quorum of the configured nodes is up and empty, without
    /// waiting for the rest
    #[arg(long)]
    pub(crate) form: bool,

    /// Start with an empty directory, and wait until a cluster adds the node (raft-ctl members
    /// add); never bootstrap a new cluster. The node finds the cluster through the configured nodes
    /// and this address
    #[arg(long, value_name = "HOST:PORT", num_args = 0..=1, requires = "node", conflicts_with_all = ["form", "restore"])]
    pub(crate) join: Option<Option<Address>>,

    /// Bootstrap a new cluster from the state in FILE, as written by raft-ctl snapshot save; start
    /// every configured node with the same FILE and an empty directory
    #[arg(long, value_name = "FILE", conflicts_with = "form")]
    pub(crate) restore: Option<PathBuf>,

    /// Refuse to start with a damaged log (exit code 65), even if other nodes hold the lost entries
    #[arg(long)]
    pub(crate) no_repair: bool,

    /// Let all clients of this node do everything, whatever the cluster's permissions are, and accept
    /// the certificates that its log has revoked. For an admin who is locked out: see
    /// docs/guide/how-to/permissions.md
    #[arg(long)]
    pub(crate) ignore_permissions: bool,

    /// Write the manual page and shell completions into this directory, and start nothing
    #[arg(long, value_name = "DIR", exclusive = true)]
    pub(crate) pages: Option<PathBuf>,

    /// Marks a child process that --all has started
    #[arg(long, hide = true, requires = "node")]
    pub(crate) one_of_all: bool,

    /// Marks a child process whose supervisor runs the whole cluster, so that deleting the data
    /// starts a new one
    #[arg(long, hide = true, requires = "node")]
    pub(crate) disposable: bool,

    // The name of the program's custom state machine. `None` for the key-value store.
    #[arg(skip)]
    pub(crate) machine_name: Option<&'static str>,
}

fn after_help() -> String {
    format!("{ENVIRONMENT_HELP}\n\n{}", format_help(&exit::DESCRIPTIONS))
}

const ENVIRONMENT_HELP: &str = "\
Any key of the file can also be set in the environment: RAFT_CLUSTER_ELECTIONTIMEOUT=2s. Flags \
override the environment, which overrides the file. RAFT_NODES=A=HOST:PORT,B=HOST:PORT,... lists \
the nodes, so that no file is needed.";

/// The flags that select a runtime in the original Python project.
const RUNTIME_FLAGS: [&str; 2] = ["-r", "--runtime"];

const RUNTIME_TIP: &str = "ThreadedRuntime and AsyncRuntime belong to the Python version; this \
                           program has only one runtime, so leave the flag out: raft -c raft.ini \
                           -n 1";

/// Adds a tip to the error if the unknown flag is one of `RUNTIME_FLAGS`.
pub(super) fn add_runtime_tip(mut error: clap::Error) -> clap::Error {
    let flag = error.get(ContextKind::InvalidArg).map(ContextValue::to_string);
    if flag.is_some_and(|flag| RUNTIME_FLAGS.contains(&flag.as_str())) {
        error.insert(ContextKind::Suggested, ContextValue::StyledStrs(vec![RUNTIME_TIP.into()]));
    }
    error
}

impl CliArgs {
    /// Sets the flags that `--single` implies.
    pub(crate) fn expand_single(&mut self) {
        if self.single {
            self.config = Some(PathBuf::from(NO_FILE));
            self.node = Some("1".to_owned());
            self.gate = true;
        }
    }

    /// The variables that `--single` adds to the environment.
    pub(crate) fn extra_env(&self) -> Vec<(OsString, OsString)> {
        if !self.single {
            return Vec::new();
        }
        let (directory_variable, default) = SINGLE_DATA_DIR_ENV;
        let directory = env::var_os(directory_variable).unwrap_or_else(|| default.into());
        vec![
            (NODES_VARIABLE.into(), SINGLE_NODE_LIST.into()),
            (directory_variable.into(), directory),
        ]
    }

    /// Whether this command runs a cluster (`--all` or `--single`), as opposed to one member.
    pub(crate) const fn runs_cluster(&self) -> bool {
        self.all || self.single
    }

    /// Returns an error message if an option names a pipe, but its file is read more than once.
    pub(crate) fn misused_pipe(&self) -> Option<&'static str> {
        let is_pipe = |path: &Path| match path.metadata() {
            Ok(metadata) => metadata.file_type().is_fifo(),
            Err(_) => path == Path::new("-"),
        };
        // A program can fill a named pipe again for each reader.
        let is_unnamed_pipe = |path: &Path| is_pipe(path) && path.canonicalize().is_err();
        let has_children = (self.all || self.gate) && !self.check_config;
        if self.restore.as_deref().is_some_and(is_pipe) {
            Some("--restore needs a file, not a pipe: the snapshot is read more than once")
        } else if has_children && self.config.as_deref().is_some_and(is_unnamed_pipe) {
            Some("with --all or --gate, --config needs a file, not a pipe: each process reads it")
        } else {
            None
        }
    }

    /// The configuration file to read.
    pub(crate) fn config_path(&self) -> PathBuf {
        let path = self.config.clone().or_else(config::find_default_file);
        path.unwrap_or_else(|| PathBuf::from(DEFAULT_PATHS[0]))
    }

    /// Whether the log is for a human who hasn't requested every event.
    pub(crate) fn is_terse(&self, config: &Config) -> bool {
        let is_verbose = self.verbose || self.log.is_some() || config.cluster.debug;
        self.log_format == LogFormat::Text && !is_verbose
    }

    /// Returns the logging options for this process.
    pub(crate) fn log_options(&self, config: &Config, source: EventSource) -> LogOptions<'_> {
        LogOptions {
            source,
            format: self.log_format,
            filter: self.log.as_ref(),
            default_level: if config.cluster.debug {
                LevelFilter::Debug
            } else {
                LevelFilter::Info
            },
            is_terse: self.is_terse(config),
        }
    }

    /// Returns `raft-ctl`, with the flag that it needs to reach the same nodes, if any.
    pub(crate) fn raft_ctl_command(&self, config: &Config) -> String {
        if self.single {
            let address = config.nodes[0].address().to_string();
            return format!("raft-ctl -e {}", shell_quote(address.as_bytes()));
        }
        let default_path = CliArgs { config: None, ..self.clone() }.config_path();
        match self.config_path() {
            path if path == default_path => "raft-ctl".to_owned(),
            path => format!("raft-ctl -c {}", shell_quote_path(&path)),
        }
    }

    /// How a node with an empty directory bootstraps or joins a cluster.
    pub(crate) fn bootstrap_mode(&self) -> BootstrapMode {
        match &self.join {
            Some(contact) => BootstrapMode::Join(contact.clone()),
            None if self.form => BootstrapMode::Quorum,
            None => BootstrapMode::AllNodes,
        }
    }

    /// The values that the command line overrides.
    pub(crate) fn overrides(&self) -> Overrides {
        let mut set = self.set.clone();
        set.extend(self.listen.iter().map(|address| format!("Node.Listen={address}")));
        set.extend(self.http.iter().map(|address| format!("Node.Http={address}")));
        Overrides {
            set,
            node: self.node.clone(),
            host: self.host.clone(),
            port: self.port.clone(),
            data: self.data.clone(),
        }
    }
}

#[cfg(test)]
mod tests {
    use clap::CommandFactory;

    use super::*;

    #[test]
    fn clap_definition_is_valid() {
        CliArgs::command().debug_assert();
    }

    #[test]
    fn invalid_flag_combinations_are_usage_errors() {
        for flags in [
            &["raft", "--all", "--port", "4000"][..],
            &["raft", "--all", "-n", "1"],
            &["raft", "--check-config", "--data", "elsewhere"],
            &["raft", "-c", "raft.ini"],
            &["raft", "--gate"],
            &["raft", "--single", "-n", "1"],
            &["raft", "--single", "-c", "raft.ini"],
            &["raft", "--single", "--all"],
            &["raft", "-n", "1", "--log", "loud"],
            &["raft", "-n", "1", "--restore", "raft.snap", "--form"],
        ] {
            let error = CliArgs::try_parse_from(flags).expect_err("the command line is invalid");
            assert_eq!(error.exit_code(), 2, "{flags:?}");
        }
    }

    #[test]
    fn pipe_is_rejected_where_a_file_is_read_again() {
        use std::os::fd::AsRawFd;

        let (reader, _writer) = std::io::pipe().unwrap();
        let pipe = format!("/proc/self/fd/{}", reader.as_raw_fd());
        for (flags, is_rejected) in [
            (&["raft", "--all", "-c", &pipe][..], true),
            (&["raft", "-n", "1", "--restore", &pipe], true),
            (&["raft", "-n", "1", "--restore", "-"], true),
            (&["raft", "-n", "1", "-c", &pipe], false),
            (&["raft", "--all", "-c", "/dev/null", "--restore", "missing.snap"], false),
        ] {
            let args = CliArgs::try_parse_from(flags).unwrap();
            assert_eq!(args.misused_pipe().is_some(), is_rejected, "{flags:?}");
        }
    }

    #[test]
    fn join_address_is_optional() {
        let parse_mode = |flags: &[&str]| {
            let flags = ["raft", "-n", "4"].iter().chain(flags);
            CliArgs::try_parse_from(flags).map(|args| args.bootstrap_mode())
        };
        assert_eq!(parse_mode(&[]).unwrap(), BootstrapMode::AllNodes);
        assert_eq!(parse_mode(&["--form"]).unwrap(), BootstrapMode::Quorum);
        assert_eq!(parse_mode(&["--join"]).unwrap(), BootstrapMode::Join(None));
        let address = "10.0.0.1:3111".parse().unwrap();
        assert_eq!(
            parse_mode(&["--join", "10.0.0.1:3111"]).unwrap(),
            BootstrapMode::Join(Some(address))
        );
        assert!(parse_mode(&["--join", "10.0.0.1"]).is_err(), "the port is missing");
        assert!(parse_mode(&["--join", "--form"]).is_err(), "the flags conflict");
    }

    #[test]
    fn node_flags_become_config_overrides() {
        let flags = ["raft", "-n", "B", "--port", "4000", "--set", "Storage.Sync=none"];
        let args = CliArgs::try_parse_from(flags).expect("the command line is valid");
        let overrides = args.overrides();
        assert_eq!(overrides.node.as_deref(), Some("B"));
        assert_eq!(overrides.port.as_deref(), Some("4000"));
        assert_eq!(overrides.set, ["Storage.Sync=none"]);
    }
}
