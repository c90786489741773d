//! Resolves the global options and raft.ini into the endpoints, credentials and client options of a
//! command.

use std::env;
use std::path::Path;
use std::time::{Duration, SystemTime};

use raft_client::{Client, ClientAuth, ClientError, ClientSetup, Endpoint, Options};
use raft_ctl_args::{Consistency, GlobalArgs};
use raft_ops::config::{
    self, Config, DEFAULT_PATHS, Diagnostics, LoadedConfig, NO_FILE, NODES_VARIABLE, Overrides,
};

use crate::client_cache::{ClientCache, ClientGuard};
use crate::codes::ErrorCode;
use crate::diagnose;
use crate::error::CliError;
use crate::output::{shell_quote, shell_quote_path};

/// The timeout of a command without `--timeout`.
const DEFAULT_TIMEOUT: Duration = Duration::from_secs(5);

/// The resolved global options with which a command runs.
#[derive(Clone)]
pub struct Context {
    pub global: GlobalArgs,
    /// The nodes to connect to, at least one.
    pub endpoints: Vec<Endpoint>,
    /// Whether to use only `endpoints`, even if they redirect to other nodes.
    pub fixed_endpoints: bool,
    /// The configuration, if it lists nodes.
    pub config: Option<Config>,
    /// The client's credentials, and the settings for authenticating nodes.
    pub auth: ClientAuth,
    /// The cluster name, if the configuration sets one explicitly.
    cluster_name: Option<String>,
    /// Holds the client of an earlier command for reuse.
    pub(crate) client_cache: ClientCache,
}

impl Context {
    /// Resolves the options, and loads the configuration. With `--endpoints`, the default file
    /// isn't read.
    pub fn new(global: GlobalArgs) -> Result<Context, CliError> {
        let explicit_endpoints = parse_endpoints(&global.endpoints)?;
        let loaded = if explicit_endpoints.is_empty() {
            load_config(&global)?
        } else {
            load_for_endpoints(global.config.as_deref())?
        };
        let cluster = &loaded.config.cluster;
        let cluster_name = loaded.is_set("Cluster", "Name").then(|| cluster.name.clone());
        let has_tls_section = global.config.is_some()
            || explicit_endpoints.is_empty()
            || loaded.is_set("Tls", "Mode");
        let tls = has_tls_section.then(|| loaded.tls());
        let certificate_names =
            config::CertificateNames::from_config_and_flag(tls, global.node_names.as_deref());
        let auth = global.auth_files().load_with(tls, certificate_names.map_err(CliError::usage)?);
        let auth = auth.map_err(|error| {
            CliError::new(ErrorCode::Configuration, error.to_string())
                .hint("see --ca, --cert and --token-file, and [Tls] in raft.ini; nothing was sent")
        })?;
        if let Some(warning) =
            auth.validity().and_then(|validity| validity.warning(SystemTime::now()))
        {
            log::warn!("{warning}");
        }
        let auth = auth.cluster_id(cluster.cluster_id);
        let config = Some(loaded.config).filter(|config| !config.nodes.is_empty());
        let configured_endpoints =
            config.as_ref().map_or(Vec::new(), |config| Options::from_config(config).endpoints);
        // Look up the node ids and labels of explicit endpoints in the configuration.
        let with_node_info = |endpoint: Endpoint| {
            configured_endpoints
                .iter()
                .find(|known| known.address == endpoint.address)
                .cloned()
                .unwrap_or(endpoint)
        };
        let candidates = if explicit_endpoints.is_empty() {
            configured_endpoints
        } else {
            explicit_endpoints.into_iter().map(with_node_info).collect()
        };
        let (endpoints, fixed_endpoints) = match &global.node {
            Some(node) => (vec![select_endpoint(node, &candidates, config.as_ref())?], true),
            None => (candidates, false),
        };
        let client_cache = ClientCache::default();
        Ok(Context { global, endpoints, fixed_endpoints, config, auth, cluster_name, client_cache })
    }

    /// Like [`Context::new`], for a command that also works without nodes. Returns `None` if
    /// neither the options nor a configuration file specify any.
    pub fn new_if_configured(global: GlobalArgs) -> Result<Option<Context>, CliError> {
        let is_explicit = global.config.is_some() || !global.endpoints.is_empty();
        let is_configured = is_explicit || config::find_default_file().is_some();
        is_configured.then(|| Context::new(global)).transpose()
    }

    pub fn client_options(&self) -> Options {
        Options {
            fixed: self.fixed_endpoints,
            cluster: self.cluster_name.clone(),
            timeout: self.timeout(),
            consistency: self.consistency(),
            ..Options::new(self.endpoints.clone())
        }
    }

    /// Returns client options that use only `endpoints` and don't retry.
    pub fn direct_options(&self, endpoints: Vec<Endpoint>, timeout: Duration) -> Options {
        Options { endpoints, timeout, fixed: true, patient: false, ..self.client_options() }
    }

    /// Creates a client for a single node, with [`Context::direct_options`].
    pub fn direct_client(&self, endpoint: &Endpoint, timeout: Duration) -> Client {
        Client::from_setup(
            self.direct_options(vec![endpoint.clone()], timeout).with_auth(&self.auth),
        )
    }

    /// Returns the options and credentials for a new connection.
    pub fn client_setup(&self) -> ClientSetup {
        self.client_options().with_auth(&self.auth)
    }

    /// Returns a client for this context, reusing the cached one if possible.
    pub fn client(&self) -> ClientGuard {
        self.client_cache.checkout(self)
    }

    /// Calls `send` with [`Context::client`], and converts a client error into a `CliError`.
    pub fn request<T>(
        &self,
        send: impl FnOnce(&mut Client) -> Result<T, ClientError>,
    ) -> Result<T, CliError> {
        let result = send(&mut self.client());
        result.map_err(|error| diagnose::to_cli_error(&error, self))
    }

    /// See [`command_prefix`].
    pub fn command_prefix(&self) -> String {
        command_prefix(&self.global)
    }

    /// The consistency level of reads.
    pub fn consistency(&self) -> raft_wire::Consistency {
        match self.global.consistency.unwrap_or_default() {
            Consistency::Linearizable => raft_wire::Consistency::Linearizable,
            Consistency::Lease => raft_wire::Consistency::Lease,
            Consistency::Stale => raft_wire::Consistency::Stale,
        }
    }

    /// The timeout of the command.
    pub fn timeout(&self) -> Duration {
        self.timeout_or(DEFAULT_TIMEOUT)
    }

    /// The value of `--timeout`, or `default` if the option is absent.
    pub fn timeout_or(&self, default: Duration) -> Duration {
        self.global.timeout.unwrap_or(default)
    }
}

/// Returns `raft-ctl` with the options of `global` that select the cluster and the user, and with
/// `--dry-run`. A suggested command that changes something starts with this, or it might change the
/// default cluster instead.
pub fn command_prefix(global: &GlobalArgs) -> String {
    let is_default_file = |path: &Path| {
        let default = config::find_default_file().and_then(|path| path.canonicalize().ok());
        default.is_some() && default == path.canonicalize().ok()
    };
    // With `--endpoints`, the default file isn't read.
    let has_endpoints = !global.endpoints.is_empty();
    let config = global.config.as_deref().filter(|path| has_endpoints || !is_default_file(path));
    let quote_text = |text: &str| shell_quote(text.as_bytes());
    let options = [
        ("-c", config.map(shell_quote_path)),
        ("-e", has_endpoints.then(|| quote_text(&global.endpoints.join(",")))),
        ("--ca", global.ca.as_deref().map(shell_quote_path)),
        ("--node-names", global.node_names.as_deref().map(quote_text)),
        ("--cert", global.cert.as_deref().map(shell_quote_path)),
        ("--cert-key", global.cert_key.as_deref().map(shell_quote_path)),
        ("--token-file", global.token_file.as_deref().map(shell_quote_path)),
    ];
    let options: String = options
        .into_iter()
        .filter_map(|(name, value)| Some(format!(" {name} {}", value?)))
        .collect();
    format!("raft-ctl{options}{}", if global.dry_run { " --dry-run" } else { "" })
}

fn parse_endpoints(addresses: &[String]) -> Result<Vec<Endpoint>, CliError> {
    let mut endpoints: Vec<Endpoint> = Vec::with_capacity(addresses.len());
    for address in addresses {
        let endpoint = Endpoint::parse(address)
            .map_err(|error| CliError::usage(format!("--endpoints: {error}")))?;
        if endpoints.iter().all(|other| other.address != endpoint.address) {
            endpoints.push(endpoint);
        }
    }
    Ok(endpoints)
}

/// Loads the configuration from `--config` or a default path, without resolving endpoints.
pub fn load_config(global: &GlobalArgs) -> Result<LoadedConfig, CliError> {
    let file = global.config.clone().or_else(config::find_default_file).ok_or_else(|| {
        let [local_path, system_path] = DEFAULT_PATHS;
        let message =
            format!("no configuration found: neither {local_path} nor {system_path} exists");
        CliError::new(ErrorCode::Configuration, message)
            .hint("name one with --config FILE, or the nodes with --endpoints HOST:PORT,...")
    })?;
    let loaded = config::load(&file, &Overrides::default(), env::vars_os());
    loaded.map_err(|errors| config_error(&file, &errors))
}

/// Loads the configuration that applies beside explicit endpoints. Without a file, that is what the
/// environment asks for.
fn load_for_endpoints(file: Option<&Path>) -> Result<LoadedConfig, CliError> {
    let variables = env::vars_os().filter(|(name, _)| file.is_some() || name != NODES_VARIABLE);
    let file = file.unwrap_or(Path::new(NO_FILE));
    config::load_for_endpoints(file, variables).map_err(|errors| config_error(file, &errors))
}

/// Fails if the name of an environment variable is misspelled.
pub fn check_environment() -> Result<(), CliError> {
    config::check_variables(env::vars_os())
        .map_err(|errors| config_error(NO_FILE.as_ref(), &errors))
}

fn config_error(file: &Path, errors: &Diagnostics) -> CliError {
    let source = if file == Path::new(NO_FILE) { Path::new("the environment") } else { file };
    CliError::new(ErrorCode::Configuration, format!("{} can't be used", source.display()))
        .diagnostics(errors)
        .hint("nothing was sent; `raft --check-config` shows the whole configuration")
}

pub(crate) fn find_node<'a>(
    name: &str,
    config: &'a Config,
) -> Result<&'a config::NodeConfig, CliError> {
    config.node(name).ok_or_else(|| {
        let nodes: Vec<String> =
            config.nodes.iter().map(|node| format!("{} ({})", node.id, node.label)).collect();
        CliError::usage(format!("--node {name}: there is no such node"))
            .hint(format!("the configuration has {}", nodes.join(", ")))
    })
}

/// Returns the endpoint of the node that `--node` names.
fn select_endpoint(
    name: &str,
    endpoints: &[Endpoint],
    config: Option<&Config>,
) -> Result<Endpoint, CliError> {
    if let Some(config) = config {
        let node = find_node(name, config)?;
        if let Some(endpoint) = endpoints.iter().find(|endpoint| endpoint.node == Some(node.id)) {
            return Ok(endpoint.clone());
        }
    }
    match endpoints {
        // A single endpoint is unambiguous.
        [single] => {
            if single.node.is_some() {
                log::warn!("--node {name} is ignored: --endpoints selects {single}");
            }
            Ok(single.clone())
        }
        _ => Err(CliError::usage(format!("--node {name}: none of the --endpoints has this name"))
            .hint("add --config FILE, or give only the endpoint of that node")),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use raft_ctl_args::Cli;

    use super::*;

    fn context_from_args(arguments: &[&str]) -> Result<Context, CliError> {
        let arguments = ["raft-ctl", "health"].iter().chain(arguments);
        Context::new(Cli::try_parse_from(arguments).unwrap().global)
    }

    fn config_file() -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "[Nodes]\nNode1 = A\nNode2 = B\n[Node.A]\nHost = 10.0.0.1\nPort = 1\n\
                    [Node.B]\nHost = 10.0.0.2\nPort = 2\n";
        std::fs::write(file.path(), text).unwrap();
        file
    }

    #[test]
    fn endpoints_are_read_from_config() {
        let file = config_file();
        let path = file.path().to_str().unwrap();
        let all_nodes = context_from_args(&["-c", path]).unwrap();
        assert_eq!(all_nodes.endpoints.len(), 2);
        assert_eq!(all_nodes.endpoints[1].to_string(), "node 2 10.0.0.2:2");
        assert!(!all_nodes.fixed_endpoints);
        for name in ["2", "B"] {
            let single_node = context_from_args(&["-c", path, "-n", name]).unwrap();
            assert_eq!(single_node.endpoints.len(), 1);
            assert_eq!(single_node.endpoints[0].label.as_deref(), Some("B"));
            assert!(single_node.fixed_endpoints);
        }
        let error = context_from_args(&["-c", path, "-n", "C"]).err().unwrap();
        assert_eq!(error.code(), ErrorCode::Usage);
        assert!(error.to_json().contains("1 (A), 2 (B)"), "{}", error.to_json());
    }

    #[test]
    fn explicit_endpoints_get_node_ids_from_optional_config() {
        let without_config =
            context_from_args(&["-e", "10.0.0.2:2,10.0.0.9:9", "-e", "10.0.0.2:2"]).unwrap();
        assert_eq!(without_config.endpoints.len(), 2);
        assert!(without_config.endpoints.iter().all(|endpoint| endpoint.node.is_none()));
        let file = config_file();
        let with_config =
            context_from_args(&["-c", file.path().to_str().unwrap(), "-e", "10.0.0.2:2"]).unwrap();
        assert_eq!(with_config.endpoints[0].node.unwrap().number(), 2);
        let error = context_from_args(&["-e", "nowhere"]).err().unwrap();
        assert!(error.to_json().contains("no port"), "{}", error.to_json());
    }

    #[test]
    fn invalid_config_reports_its_errors() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "[Nodes]\nNode1 = A\n[Node.A]\nPort = 99999\n").unwrap();
        let error = context_from_args(&["-c", file.path().to_str().unwrap()]).err().unwrap();
        assert_eq!(error.code(), ErrorCode::Configuration);
        assert!(error.to_json().contains("99999"), "{}", error.to_json());
    }
}
