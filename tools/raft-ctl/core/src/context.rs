//! The global options, evaluated: which nodes to use, and how.

use std::path::{Path, PathBuf};
use std::time::{Duration, SystemTime};

use raft_client::{Access, Client, Endpoint, Failure, Options, Setup};
use raft_ctl_args::{Consistency, Global};
use raft_ops::config::{self, Config, Loaded, Overrides, USUAL_FILES};

use crate::codes::Code;
use crate::error::CliError;
use crate::explain;
use crate::kept::{Kept, Lent};

/// How long a command tries without --timeout.
const USUAL_TIMEOUT: Duration = Duration::from_secs(5);

/// The global options, evaluated.
#[derive(Clone)]
pub struct Context {
    pub global: Global,
    /// The nodes to connect to, at least one.
    pub endpoints: Vec<Endpoint>,
    /// Whether only these nodes may be used, even if they name others.
    pub fixed: bool,
    /// The configuration, if one was read.
    pub config: Option<Config>,
    /// How the command proves who it is, and how it recognises the nodes.
    pub access: Access,
    /// The name that the configuration gives the cluster, if any.
    cluster: Option<String>,
    /// Where the client of an earlier command may be.
    pub(crate) kept: Kept,
}

impl Context {
    /// Evaluates the options. Reads the configuration if the nodes come from it.
    pub fn new(global: Global) -> Result<Context, CliError> {
        let given = endpoints(&global.endpoints)?;
        // With --endpoints, no configuration is needed.
        let reads_file = global.config.is_some() || given.is_empty();
        let loaded = reads_file.then(|| configuration(&global)).transpose()?;
        let names_it = |loaded: &&Loaded| loaded.is_given("Cluster", "Name");
        let cluster =
            loaded.as_ref().filter(names_it).map(|loaded| loaded.config.cluster.name.clone());
        let tls = loaded.as_ref().map(Loaded::tls);
        let names = config::Names::of_program(tls, global.node_names.as_deref());
        let access = global.access_files().load_with(tls, names.map_err(CliError::usage)?);
        let access = access.map_err(|error| {
            CliError::new(Code::Configuration, error.to_string())
                .hint("see --ca, --cert and --token-file, and [Tls] in raft.ini; nothing was sent")
        })?;
        if let Some(warning) =
            access.validity().and_then(|validity| validity.warning(SystemTime::now()))
        {
            log::warn!("{warning}");
        }
        let config = loaded.map(|loaded| loaded.config);
        let access =
            access.cluster_id(config.as_ref().and_then(|config| config.cluster.cluster_id));
        let known =
            config.as_ref().map_or(Vec::new(), |config| Options::from_config(config).endpoints);
        // The configuration has the numbers and labels of the given endpoints.
        let named = |given: Endpoint| {
            known.iter().find(|known| known.address == given.address).cloned().unwrap_or(given)
        };
        let all = if given.is_empty() { known } else { given.into_iter().map(named).collect() };
        let (endpoints, fixed) = match &global.node {
            Some(node) => (vec![select(node, &all, config.as_ref())?], true),
            None => (all, false),
        };
        let kept = Kept::default();
        Ok(Context { global, endpoints, fixed, config, access, cluster, kept })
    }

    /// Like [`Context::new`], for a command that can do without nodes: `None` if there are neither
    /// options nor a configuration that name them.
    pub fn find(global: Global) -> Result<Option<Context>, CliError> {
        let is_named = global.config.is_some() || !global.endpoints.is_empty();
        let is_known = is_named || config::usual_file().is_some();
        is_known.then(|| Context::new(global)).transpose()
    }

    pub fn options(&self) -> Options {
        Options {
            fixed: self.fixed,
            cluster: self.cluster.clone(),
            timeout: self.timeout(),
            consistency: self.consistency(),
            ..Options::new(self.endpoints.clone())
        }
    }

    /// Options for asking only these nodes, and each thing only once.
    pub(crate) fn direct_options(&self, endpoints: Vec<Endpoint>, timeout: Duration) -> Options {
        Options { endpoints, timeout, fixed: true, patient: false, ..self.options() }
    }

    /// A client of one node, with [`Context::direct_options`].
    pub(crate) fn direct_client(&self, endpoint: &Endpoint, timeout: Duration) -> Client {
        Client::with(self.direct_options(vec![endpoint.clone()], timeout).with(&self.access))
    }

    /// All that a new connection needs: the options and the credentials.
    pub fn setup(&self) -> Setup {
        self.options().with(&self.access)
    }

    /// A client with these options.
    pub fn client(&self) -> Lent {
        self.kept.lend(self)
    }

    /// Sends requests with [`Context::client`], and explains a failure.
    pub fn request<T>(
        &self,
        send: impl FnOnce(&mut Client) -> Result<T, Failure>,
    ) -> Result<T, CliError> {
        let result = send(&mut self.client());
        result.map_err(|failure| explain::failed(&failure, self))
    }

    /// How fresh reads must be.
    pub(crate) fn consistency(&self) -> raft_wire::Consistency {
        match self.global.consistency.unwrap_or_default() {
            Consistency::Linearizable => raft_wire::Consistency::Linearizable,
            Consistency::Lease => raft_wire::Consistency::Lease,
            Consistency::Stale => raft_wire::Consistency::Stale,
        }
    }

    /// How long the command tries.
    pub fn timeout(&self) -> Duration {
        self.timeout_or(USUAL_TIMEOUT)
    }

    /// How long the command tries; `usual` applies without --timeout.
    pub fn timeout_or(&self, usual: Duration) -> Duration {
        self.global.timeout.unwrap_or(usual)
    }
}

fn endpoints(texts: &[String]) -> Result<Vec<Endpoint>, CliError> {
    let mut endpoints: Vec<Endpoint> = Vec::with_capacity(texts.len());
    for text in texts {
        let endpoint = Endpoint::parse(text)
            .map_err(|error| CliError::usage(format!("--endpoints: {error}")))?;
        if endpoints.iter().all(|other| other.address != endpoint.address) {
            endpoints.push(endpoint);
        }
    }
    Ok(endpoints)
}

/// Reads the configuration, for a command that needs it and no nodes.
pub fn configuration(global: &Global) -> Result<Loaded, CliError> {
    let file = global.config.clone().or_else(config::usual_file).ok_or_else(|| {
        let [here, there] = USUAL_FILES;
        let text = format!("no configuration found: neither {here} nor {there} exists");
        CliError::new(Code::Configuration, text)
            .hint("name one with --config FILE, or the nodes with --endpoints HOST:PORT,...")
    })?;
    config::load(&file, &Overrides::default(), std::env::vars_os()).map_err(|mistakes| {
        CliError::new(Code::Configuration, format!("{} can't be used", file.display()))
            .details(mistakes.listing().lines().map(str::to_owned))
            .hint("nothing was sent; `raft --check-config` shows the whole configuration")
    })
}

/// The given data directory, or else that of `--node` in the configuration.
pub(crate) fn data_directory(given: Option<&Path>, global: &Global) -> Result<PathBuf, CliError> {
    match (given, &global.node) {
        (Some(given), _) => Ok(given.to_owned()),
        (None, Some(name)) => {
            let config = configuration(global)?.config;
            Ok(config.data_directory(node_named(name, &config)?))
        }
        (None, None) => Err(CliError::usage("the data directory <DIR> is missing")
            .hint("give one, such as datasets/raft/3, or name a node of the configuration: -n 3")),
    }
}

fn node_named<'a>(name: &str, config: &'a Config) -> Result<&'a config::Node, CliError> {
    config.node(name).ok_or_else(|| {
        let nodes: Vec<String> =
            config.nodes.iter().map(|node| format!("{} ({})", node.id, node.label)).collect();
        CliError::usage(format!("--node {name}: there is no such node"))
            .hint(format!("the configuration has {}", nodes.join(", ")))
    })
}

fn select(name: &str, all: &[Endpoint], config: Option<&Config>) -> Result<Endpoint, CliError> {
    if let Some(config) = config {
        let node = node_named(name, config)?;
        if let Some(endpoint) = all.iter().find(|endpoint| endpoint.node == Some(node.id)) {
            return Ok(endpoint.clone());
        }
    }
    match all {
        // With a single endpoint, there is no doubt which one is meant.
        [single] => Ok(single.clone()),
        _ => Err(CliError::usage(format!("--node {name}: none of the --endpoints has this name"))
            .hint("add --config FILE, or give only the endpoint of that node")),
    }
}

#[cfg(test)]
mod tests {
    use clap::Parser;
    use raft_ctl_args::Cli;

    use super::*;

    fn context(arguments: &[&str]) -> Result<Context, CliError> {
        let arguments = ["raft-ctl", "health"].iter().chain(arguments);
        Context::new(Cli::try_parse_from(arguments).unwrap().global)
    }

    fn file() -> tempfile::NamedTempFile {
        let file = tempfile::NamedTempFile::new().unwrap();
        let text = "[Nodes]\nNode1 = A\nNode2 = B\n[Node.A]\nHost = 10.0.0.1\nPort = 1\n\
                    [Node.B]\nHost = 10.0.0.2\nPort = 2\n";
        std::fs::write(file.path(), text).unwrap();
        file
    }

    #[test]
    fn the_nodes_come_from_the_configuration() {
        let file = file();
        let path = file.path().to_str().unwrap();
        let all = context(&["-c", path]).unwrap();
        assert_eq!(all.endpoints.len(), 2);
        assert_eq!(all.endpoints[1].to_string(), "node 2 10.0.0.2:2");
        assert!(!all.fixed);
        for name in ["2", "B"] {
            let one = context(&["-c", path, "-n", name]).unwrap();
            assert_eq!(one.endpoints.len(), 1);
            assert_eq!(one.endpoints[0].label.as_deref(), Some("B"));
            assert!(one.fixed);
        }
        let error = context(&["-c", path, "-n", "C"]).err().unwrap();
        assert_eq!(error.code(), Code::Usage);
        assert!(error.json().contains("1 (A), 2 (B)"), "{}", error.json());
    }

    #[test]
    fn given_endpoints_need_no_configuration_and_take_their_numbers_from_one() {
        let alone = context(&["-e", "10.0.0.2:2,10.0.0.9:9", "-e", "10.0.0.2:2"]).unwrap();
        assert_eq!(alone.endpoints.len(), 2);
        assert!(alone.endpoints.iter().all(|endpoint| endpoint.node.is_none()));
        let file = file();
        let with = context(&["-c", file.path().to_str().unwrap(), "-e", "10.0.0.2:2"]).unwrap();
        assert_eq!(with.endpoints[0].node.unwrap().number(), 2);
        let error = context(&["-e", "nowhere"]).err().unwrap();
        assert!(error.json().contains("no port"), "{}", error.json());
    }

    #[test]
    fn a_wrong_configuration_shows_its_mistakes() {
        let file = tempfile::NamedTempFile::new().unwrap();
        std::fs::write(file.path(), "[Nodes]\nNode1 = A\n[Node.A]\nPort = 99999\n").unwrap();
        let error = context(&["-c", file.path().to_str().unwrap()]).err().unwrap();
        assert_eq!(error.code(), Code::Configuration);
        assert!(error.json().contains("99999"), "{}", error.json());
    }
}
