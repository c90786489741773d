//! What the `connect` functions take: addresses, options, or a raft.ini.

use std::path::Path;

use raft_ops::config::{self, LoadedConfig, Overrides};

use crate::{ClientAuth, ClientError, ClientSetup, Endpoint, Options};

/// The argument of [`Client::connect`](crate::Client::connect): a comma-separated list of
/// `host:port`, [`Options`], a [`ClientSetup`] with credentials, or an embedded node.
pub trait IntoClientSetup {
    /// Converts the argument.
    ///
    /// # Errors
    ///
    /// If an address is malformed, or there is none.
    fn into_client_setup(self) -> Result<ClientSetup, ClientError>;
}

impl IntoClientSetup for ClientSetup {
    fn into_client_setup(self) -> Result<ClientSetup, ClientError> {
        if self.options.endpoints.is_empty() {
            return Err(ClientError::invalid_request("the options name no node".to_owned()));
        }
        Ok(self)
    }
}

impl IntoClientSetup for Options {
    fn into_client_setup(self) -> Result<ClientSetup, ClientError> {
        ClientSetup::from(self).into_client_setup()
    }
}

impl<T: AsRef<str> + ?Sized> IntoClientSetup for &T {
    fn into_client_setup(self) -> Result<ClientSetup, ClientError> {
        let endpoints = self.as_ref().split(',').map(Endpoint::parse).collect::<Result<_, _>>();
        Options::new(endpoints.map_err(invalid_setup)?).into_client_setup()
    }
}

impl IntoClientSetup for String {
    fn into_client_setup(self) -> Result<ClientSetup, ClientError> {
        self.as_str().into_client_setup()
    }
}

/// Reads the nodes, the cluster's identity and the TLS settings from a raft.ini and the
/// environment.
pub(crate) fn load_setup(path: &Path) -> Result<ClientSetup, ClientError> {
    let loaded =
        config::load(path, &Overrides::default(), std::env::vars_os()).map_err(invalid_setup)?;
    let auth = load_auth(&loaded)?.cluster_id(loaded.config.cluster.cluster_id);
    let mut options = Options::from_loaded(&loaded);
    // Clusters may share a CA, so the nodes' certificates must name even the default cluster.
    let tls = loaded.tls();
    if tls.mode == config::TlsMode::Require && tls.names == config::CertificateNames::default() {
        options.cluster = Some(loaded.config.cluster.name.clone());
    }
    Ok(options.with_auth(&auth))
}

#[cfg(feature = "tls")]
fn load_auth(loaded: &LoadedConfig) -> Result<ClientAuth, ClientError> {
    crate::ClientAuthFiles::default().load(Some(loaded.tls())).map_err(invalid_setup)
}

#[cfg(not(feature = "tls"))]
fn load_auth(loaded: &LoadedConfig) -> Result<ClientAuth, ClientError> {
    if loaded.tls().mode == config::TlsMode::Require {
        return Err(invalid_setup(
            "the cluster requires TLS: enable the feature `tls` of raft-node",
        ));
    }
    Ok(ClientAuth::new())
}

fn invalid_setup(cause: impl ToString) -> ClientError {
    ClientError::invalid_request(cause.to_string().trim_end().to_owned())
}
