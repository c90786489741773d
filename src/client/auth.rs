//! How a client proves who it is, and how it recognises the nodes.

use std::fmt;
use std::sync::Arc;
#[cfg(feature = "tls")]
use std::sync::{Mutex, PoisonError};

#[cfg(feature = "tls")]
use raft_model::NodeId;
use raft_model::{ClusterId, StartNumber};
#[cfg(feature = "tls")]
use raft_ops::config::CertificateNames;
use raft_wire::{Authentication, ClientClaim};

use super::cluster_binding::ClusterBinding;
use super::{HandshakeOptions, Options};
#[cfg(feature = "tls")]
use crate::tls::{
    CertificateSubject, Credentials, ExpectedPeer, LoadError, Reloadable, TlsFiles, TlsSession,
    Validity,
};

/// The longest token in bytes.
const MAX_TOKEN_BYTES: usize = 1024;

/// How a client proves who it is, and how it recognises the nodes. Without it, connections aren't
/// encrypted, and the client is nobody in particular.
///
/// [`Options::with_auth`] combines it with the options:
///
/// ```no_run
/// use raft_node::client::{ClientAuth, Client, Endpoint, Options};
/// use raft_node::tls::{Credentials, TlsFiles};
///
/// let settings = raft_node::config::TlsConfig::default();
/// let credentials = Credentials::load_with(&TlsFiles::for_client(&settings), &settings.names)?;
/// let access = ClientAuth::new().tls(credentials);
/// let options = Options::new(vec![Endpoint::parse("10.0.0.1:3111")?]);
/// let mut client = Client::from_setup(options.with_auth(&access));
/// client.put(b"greeting", b"hello")?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default)]
pub struct ClientAuth {
    #[cfg(feature = "tls")]
    credentials: Option<Reloadable<Credentials>>,
    /// The names with which the credentials are loaded from their files.
    #[cfg(feature = "tls")]
    names: Arc<Mutex<CertificateNames>>,
    token: Option<TokenSource>,
    on_behalf_of: Option<Arc<str>>,
    /// `None`: each client finds its own, so that a program can use one access for several clusters.
    pub(super) binding: Option<ClusterBinding>,
}

#[derive(Clone)]
enum TokenSource {
    Static(Arc<[u8]>),
    #[cfg(feature = "tls")]
    File(Reloadable<Arc<[u8]>>),
}

/// An [`ClientAuth`] can't be made. The text names the file, if the reason is in one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ClientAuthError(String);

impl ClientAuthError {
    pub(super) fn new(text: impl Into<String>) -> ClientAuthError {
        ClientAuthError(text.into())
    }
}

impl ClientAuth {
    /// No encryption, and no token.
    #[must_use]
    pub fn new() -> ClientAuth {
        ClientAuth::default()
    }

    /// Connects only to nodes of the cluster with this id, which is `ClusterId` in raft.ini. With `None`,
    /// all clients that use this access or its clones stay with the first cluster that serves one of them.
    ///
    /// Without this call, each client stays with the first cluster that serves it.
    #[must_use]
    pub fn cluster_id(mut self, id: Option<ClusterId>) -> ClientAuth {
        self.binding = Some(id.map(ClusterBinding::new).unwrap_or_default());
        self
    }

    /// Its clients stay with the history of this hash. Call it after [`ClientAuth::cluster_id`].
    #[doc(hidden)]
    #[must_use]
    pub fn history(mut self, hash: Option<u128>) -> ClientAuth {
        self.binding.get_or_insert_default().bind_history(hash);
        self
    }

    pub(super) fn known_history(&self) -> Option<u128> {
        self.binding.as_ref()?.history()
    }

    /// Its clients stay with the same cluster as those of `other`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_binding_from(mut self, other: &ClientAuth) -> ClientAuth {
        self.binding.clone_from(&other.binding);
        self
    }

    /// The id of the cluster that its clients stay with, once that is known.
    #[doc(hidden)]
    #[must_use]
    pub fn known_cluster(&self) -> Option<ClusterId> {
        self.binding.as_ref()?.id()
    }

    /// Connects with TLS only, and only to nodes of the cluster. Their certificates must name it:
    /// the cluster of [`Options::cluster`], or else that of the client's own certificate. If the
    /// number of a node is known, its certificate must name that too.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(self, credentials: Credentials) -> ClientAuth {
        ClientAuth { credentials: Some(Reloadable::fixed(credentials)), ..self }
    }

    /// Like [`ClientAuth::tls`], with the credentials in these files. When the files change, clients
    /// connect again with what they have then. So a program that runs for long needs no restart when
    /// its certificate is renewed.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. The error names the file and says what to do.
    #[cfg(feature = "tls")]
    pub fn tls_files(self, files: TlsFiles) -> Result<ClientAuth, ClientAuthError> {
        self.tls_files_with(files, CertificateNames::default())
    }

    /// Like [`ClientAuth::tls_files`], with the [`names`](raft_ops::config::TlsConfig::names) that raft.ini gives nodes
    /// and users.
    ///
    /// # Errors
    ///
    /// As for [`ClientAuth::tls_files`].
    #[cfg(feature = "tls")]
    pub fn tls_files_with(
        self,
        files: TlsFiles,
        names: CertificateNames,
    ) -> Result<ClientAuth, ClientAuthError> {
        let paths = files.paths().cloned().collect();
        // The loader shares the names, so that each reload uses the latest ones.
        let names = Arc::new(Mutex::new(names));
        let loader_names = Arc::clone(&names);
        let load = move || {
            Credentials::load_with(
                &files,
                &loader_names.lock().unwrap_or_else(PoisonError::into_inner),
            )
        };
        Ok(ClientAuth { credentials: Some(Reloadable::load(paths, load)?), names, ..self })
    }

    /// Uses these names from the next [`ClientAuth::reload`] on, also in all clones.
    #[cfg(feature = "tls")]
    pub fn set_names(&self, names: CertificateNames) {
        *self.names.lock().unwrap_or_else(PoisonError::into_inner) = names;
    }

    /// Proves with this token which user the client is. It is sent only with TLS, or to an address
    /// of this machine. Other connections fail.
    ///
    /// # Errors
    ///
    /// If the token is empty or too long.
    pub fn token(self, token: &[u8]) -> Result<ClientAuth, ClientAuthError> {
        Ok(self.with_token(TokenSource::Static(validate_token(token)?)))
    }

    /// Acts as the user of this name, with its permissions and no others. While permissions are on, the
    /// token or certificate must be that of an admin. Nodes before version 0.7 refuse the connection.
    ///
    /// # Errors
    ///
    /// If the name has more than 255 bytes.
    #[doc(hidden)]
    pub fn on_behalf_of(self, user: &str) -> Result<ClientAuth, ClientAuthError> {
        u8::try_from(user.len())
            .map_err(|_| ClientAuthError::new("the user's name is too long"))?;
        Ok(ClientAuth { on_behalf_of: Some(user.into()), ..self })
    }

    /// Like [`ClientAuth::token`], with the token that a file has at the time.
    #[cfg(feature = "tls")]
    pub(super) fn with_token_file(self, token: Reloadable<Arc<[u8]>>) -> ClientAuth {
        self.with_token(TokenSource::File(token))
    }

    /// The same TLS credentials, without a claim to be another user than they name.
    pub(super) fn without_claim(mut self) -> ClientAuth {
        self.token = None;
        self.on_behalf_of = None;
        self
    }

    fn with_token(mut self, token: TokenSource) -> ClientAuth {
        self.token = Some(token);
        self
    }

    /// When the client's certificate and its CAs are valid. Without a certificate, when the CA is.
    /// `None` without TLS.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn validity(&self) -> Option<Validity> {
        Some(self.credentials.as_ref()?.with(|credentials| credentials.validity().clone()))
    }

    /// Loads the files of the certificates and of the token again. That happens by itself when they
    /// change, so this is for a program that wants to know the result, as after SIGHUP.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. What was loaded from it earlier then stays in use.
    #[cfg(feature = "tls")]
    pub fn reload(&self) -> Result<(), ClientAuthError> {
        let credentials = self.credentials.as_ref().map_or(Ok(()), Reloadable::reload);
        let token = self.token_file().map_or(Ok(()), Reloadable::reload);
        Ok(credentials.and(token)?)
    }

    #[cfg(feature = "tls")]
    const fn token_file(&self) -> Option<&Reloadable<Arc<[u8]>>> {
        match &self.token {
            Some(TokenSource::File(file)) => Some(file),
            _ => None,
        }
    }

    /// Loads the files that have changed. [`ClientAuth::revision`] looks at them only now and then.
    pub(super) fn refresh(&self) {
        #[cfg(feature = "tls")]
        {
            if let Some(credentials) = &self.credentials {
                credentials.refresh();
            }
            if let Some(token) = self.token_file() {
                token.refresh();
            }
        }
    }

    /// A number that rises when a file has new credentials or a new token.
    #[cfg(feature = "tls")]
    pub(super) fn revision(&self) -> u64 {
        let credentials = self.credentials.as_ref().map_or(0, Reloadable::revision);
        credentials + self.token_file().map_or(0, Reloadable::revision)
    }

    #[cfg(not(feature = "tls"))]
    pub(super) const fn revision(&self) -> u64 {
        0
    }

    /// The user that the client's certificate names. The cluster may have no such user. `None` if
    /// there is a token, which counts instead.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn certificate_user(&self) -> Option<String> {
        let reloadable = self.credentials.as_ref().filter(|_| self.token.is_none())?;
        let certificate = reloadable.with(|credentials| credentials.certificate().cloned())?;
        certificate.subjects(None).find_map(|subject| match subject {
            CertificateSubject::User(user) => Some(user.clone()),
            CertificateSubject::Node(_) => None,
        })
    }

    /// The proof that a hello carries. Fails if it would travel for others to read.
    pub(super) fn authentication(
        &self,
        is_secure: bool,
    ) -> Result<Authentication, ClientAuthError> {
        if self.token.is_some() && !is_secure {
            let text = "the token wasn't sent, because others could read it on the way: \
                        connect with TLS, or to a node on this machine";
            return Err(ClientAuthError::new(text));
        }
        let token = self.token.as_ref().map(TokenSource::to_bytes);
        Ok(ClientClaim { token: token.as_deref(), on_behalf_of: self.on_behalf_of.as_deref() }
            .encode())
    }

    /// Begins a TLS session with a node of this cluster; `None` for a connection without TLS.
    #[cfg(feature = "tls")]
    pub(super) fn new_tls_session(
        &self,
        cluster: Option<&str>,
        node: Option<NodeId>,
    ) -> Result<Option<TlsSession>, ClientAuthError> {
        let Some(reloadable) = &self.credentials else { return Ok(None) };
        reloadable.with(|credentials| {
            let identity = credentials.certificate().and_then(|identity| identity.names().first());
            let cluster = cluster.or(identity.map(|name| name.cluster()));
            let expected = ExpectedPeer::new(cluster, node)
                .map_err(|error| ClientAuthError::new(error.to_string()))?;
            Ok(Some(credentials.connect(&expected)))
        })
    }
}

pub(super) fn validate_token(token: &[u8]) -> Result<Arc<[u8]>, ClientAuthError> {
    match token.len() {
        1..=MAX_TOKEN_BYTES => Ok(token.into()),
        length => Err(ClientAuthError(format!(
            "a token has 1 to {MAX_TOKEN_BYTES} bytes, and this one has {length}"
        ))),
    }
}

impl TokenSource {
    fn to_bytes(&self) -> Vec<u8> {
        match self {
            TokenSource::Static(token) => token.to_vec(),
            #[cfg(feature = "tls")]
            TokenSource::File(file) => file.with(|token| token.to_vec()),
        }
    }
}

impl PartialEq for TokenSource {
    fn eq(&self, other: &TokenSource) -> bool {
        match (self, other) {
            (TokenSource::Static(this), TokenSource::Static(other)) => this == other,
            #[cfg(feature = "tls")]
            (TokenSource::File(this), TokenSource::File(other)) => this.ptr_eq(other),
            #[cfg(feature = "tls")]
            _ => false,
        }
    }
}

#[cfg(feature = "tls")]
impl From<LoadError> for ClientAuthError {
    fn from(error: LoadError) -> ClientAuthError {
        ClientAuthError::new(error.to_string())
    }
}

/// The same credentials, not equal ones, are the same access. The cluster's id isn't compared.
impl PartialEq for ClientAuth {
    fn eq(&self, other: &ClientAuth) -> bool {
        #[cfg(feature = "tls")]
        let same_credentials = match (&self.credentials, &other.credentials) {
            (Some(this), Some(other)) => this.ptr_eq(other),
            (None, None) => true,
            _ => false,
        };
        #[cfg(not(feature = "tls"))]
        let same_credentials = true;
        same_credentials && self.token == other.token && self.on_behalf_of == other.on_behalf_of
    }
}

impl Eq for ClientAuth {}

impl fmt::Debug for ClientAuth {
    /// Leaves out everything secret, since what is printed often ends in a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("Access");
        #[cfg(feature = "tls")]
        debug.field("has_credentials", &self.credentials.is_some());
        debug.field("has_token", &self.token.is_some()).finish()
    }
}

/// The options of a client with its [`ClientAuth`], for [`Client::from_setup`](super::Client::from_setup) and the
/// functions whose names end in `_with`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientSetup {
    pub(super) options: Options,
    pub(super) auth: ClientAuth,
}

impl Options {
    /// Adds how the client proves who it is, and how it recognises the nodes.
    #[must_use]
    pub fn with_auth(self, auth: &ClientAuth) -> ClientSetup {
        ClientSetup { options: self, auth: auth.clone() }
    }
}

impl ClientSetup {
    /// The handshake of a new client.
    pub(super) fn handshake_options(&self) -> HandshakeOptions {
        let start = StartNumber(rand::random());
        HandshakeOptions::new(self.options.cluster.as_deref(), start).with_auth(&self.auth)
    }
}

impl From<Options> for ClientSetup {
    fn from(options: Options) -> ClientSetup {
        ClientSetup { options, auth: ClientAuth::default() }
    }
}
