//! Loads the settings of an embedded node, either from raft.ini and the environment or from the
//! application alone.

use std::path::PathBuf;
use std::{env, iter};

use raft_model::log_target;
use raft_ops::config::{self, Address, LoadedConfig, Overrides};

use super::Options;

/// The source name that diagnostics use instead of a file name.
const SOURCE_NAME: &str = "embedded::Options";

/// The configuration that an application supplies instead of a raft.ini.
pub(super) struct InlineConfig {
    /// The id and the address of each node.
    pub(super) nodes: Vec<(u16, String)>,
    pub(super) directory: PathBuf,
}

impl InlineConfig {
    /// Whether the whole cluster is on this host, as in a test.
    pub(super) fn is_loopback(&self) -> bool {
        self.nodes
            .iter()
            .filter_map(|(_, address)| address.parse::<Address>().ok())
            .all(|address| config::is_loopback_host(&address.host))
    }

    /// Renders the nodes as a raft.ini, so that they are validated like a file.
    fn to_ini(&self) -> Result<String, String> {
        let mut node_list = "[Nodes]\n".to_owned();
        let mut sections = String::new();
        for (id, address) in &self.nodes {
            let invalid_address = |reason| format!("the address {address:?} of node {id} {reason}");
            let Address { host, port } = address.parse().map_err(invalid_address)?;
            node_list += &format!("Node{id} = node{id}\n");
            sections += &format!("[Node.node{id}]\nHost = {host}\nPort = {port}\n");
        }
        Ok(node_list + &sections)
    }
}

/// Loads and validates the settings, and logs any warnings.
pub(super) fn load(options: &Options) -> Result<(LoadedConfig, Overrides), String> {
    let node = Some(options.node.clone());
    let mut overrides = Overrides { set: options.set.clone(), node, ..Overrides::default() };
    let loaded_config = match &options.inline_config {
        None => config::load(&options.config, &overrides, env::vars_os()),
        Some(inline_config) => {
            let directory = inline_config
                .directory
                .to_str()
                .ok_or("the path of the data directory isn't UTF-8")?;
            overrides.data = Some(directory.to_owned());
            let no_environment = iter::empty::<(&str, &str)>();
            config::parse(
                SOURCE_NAME,
                inline_config.to_ini()?.as_bytes(),
                &overrides,
                no_environment,
            )
        }
    };
    let loaded_config = loaded_config
        .and_then(|loaded_config| {
            loaded_config.check_start(Some(&options.node), options.join, raft_server::holds_data)
        })
        .map_err(|diagnostics| diagnostics.to_string())?;
    for warning in &loaded_config.warnings {
        log::warn!(target: log_target::EMBEDDED, "{warning}");
    }
    Ok((loaded_config, overrides))
}
