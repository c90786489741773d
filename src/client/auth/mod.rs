//! Client authentication: the TLS credentials and token that identify a client and verify the
//! nodes.

#[cfg(feature = "tls")]
pub(super) mod files;

use std::fmt;
use std::io::{Read, Write};
use std::sync::Arc;
#[cfg(feature = "tls")]
use std::sync::{Mutex, PoisonError};

#[cfg(feature = "tls")]
use raft_model::NodeId;
use raft_model::{AnonymousClients, CertificateId, ClusterId, Member, StartNumber};
#[cfg(feature = "tls")]
use raft_ops::config::CertificateNames;
use raft_wire::{Authentication, ClientClaim};

use super::routing::cluster_binding::ClusterBinding;
use super::{Dispatcher, HandshakeOptions, Options};
#[cfg(feature = "tls")]
use crate::tls::{
    CertificateSubject, Credentials, ExpectedPeer, LoadError, Reloadable, TlsFiles, TlsSession,
    Validity,
};

/// The maximum token length in bytes.
const MAX_TOKEN_BYTES: usize = 1024;

/// The credentials with which a client authenticates itself and verifies the nodes. By default,
/// connections are unencrypted and the client is anonymous.
///
/// [`Options::with_auth`] combines the credentials with the options:
///
/// ```no_run
/// use raft_node::client::{Client, ClientAuth, Endpoint, Options};
/// use raft_node::tls::{Credentials, TlsFiles};
///
/// let settings = raft_node::config::TlsConfig::default();
/// let files = TlsFiles::for_client(&settings);
/// let auth = ClientAuth::new().tls(Credentials::load_with(&files, &settings.names)?);
/// let options = Options::new(vec![Endpoint::parse("10.0.0.1:3111")?]);
/// let mut client = Client::from_setup(options.with_auth(&auth));
/// client.put(b"greeting", b"hello")?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default)]
pub struct ClientAuth {
    #[cfg(feature = "tls")]
    credentials: Option<Reloadable<Credentials>>,
    /// The rules that map certificate names to nodes and users, applied whenever the credentials
    /// are loaded.
    #[cfg(feature = "tls")]
    names: Arc<Mutex<CertificateNames>>,
    token: Option<TokenSource>,
    on_behalf_of: Option<Arc<str>>,
    /// The certificate with which the user `on_behalf_of` has authenticated to this client.
    pub(super) user_certificate: Option<CertificateId>,
    /// Set if a gate uses these credentials for clients that haven't logged in.
    pub(super) anonymous_clients: Option<AnonymousClients>,
    /// Set if a node uses these credentials to repair its log.
    pub(super) member: Option<Member>,
    /// The cluster that the clients are *bound* to: they reject the nodes of any other cluster. If
    /// `None`, each client binds separately, so one `ClientAuth` can serve several clusters.
    pub(super) binding: Option<ClusterBinding>,
    /// Whether the clients reject nodes below the lowest feature level.
    pub(super) rejects_old_nodes: bool,
}

#[derive(Clone)]
enum TokenSource {
    Static(Arc<[u8]>),
    #[cfg(feature = "tls")]
    File(Reloadable<Arc<[u8]>>),
}

/// An error from building a [`ClientAuth`]. If a file is the cause, the message names it.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct ClientAuthError(String);

impl ClientAuthError {
    pub(super) fn new(text: impl Into<String>) -> ClientAuthError {
        ClientAuthError(text.into())
    }
}

impl ClientAuth {
    /// Creates a `ClientAuth` with no encryption and no token.
    #[must_use]
    pub fn new() -> ClientAuth {
        ClientAuth::default()
    }

    /// Connects only to nodes of the cluster with this id (`ClusterId` in raft.ini). With `None`,
    /// all clients that use this value or its clones are bound to the first cluster that serves any
    /// of them.
    ///
    /// Without this call, each client is bound to the first cluster that serves it.
    #[must_use]
    pub fn cluster_id(mut self, id: Option<ClusterId>) -> ClientAuth {
        self.binding = Some(id.map(ClusterBinding::new).unwrap_or_default());
        self
    }

    /// Binds the clients to the cluster whose first log entry has this hash. Call this after
    /// [`ClientAuth::cluster_id`].
    #[doc(hidden)]
    #[must_use]
    pub fn history(mut self, hash: Option<u128>) -> ClientAuth {
        self.binding.get_or_insert_default().bind_history_hash(hash);
        self
    }

    /// The hash of the first log entry of the cluster that the clients are bound to, once it is
    /// known.
    pub(super) fn known_history_hash(&self) -> Option<u128> {
        self.binding.as_ref()?.history_hash()
    }

    /// Makes the clients reject nodes below the lowest feature level, which can't serve all requests.
    #[doc(hidden)]
    #[must_use]
    pub fn rejecting_old_nodes(self) -> ClientAuth {
        ClientAuth { rejects_old_nodes: true, ..self }
    }

    /// Binds the clients to the same cluster as the clients of `other`.
    #[doc(hidden)]
    #[must_use]
    pub fn with_binding_from(mut self, other: &ClientAuth) -> ClientAuth {
        self.binding.clone_from(&other.binding);
        self
    }

    /// Whether neither value binds its clients together, or both bind them to the same cluster.
    pub(super) fn shares_binding(&self, other: &ClientAuth) -> bool {
        match (&self.binding, &other.binding) {
            (Some(this), Some(other)) => this.is_same(other),
            (this, other) => this.is_none() && other.is_none(),
        }
    }

    /// The id of the cluster that the clients are bound to, once it is known.
    #[doc(hidden)]
    #[must_use]
    pub fn known_cluster(&self) -> Option<ClusterId> {
        self.binding.as_ref()?.id()
    }

    /// Requires TLS, and accepts only nodes whose certificate names the expected cluster:
    /// [`Options::cluster`] if set, otherwise the cluster in the client's certificate. If the node
    /// id is known, the certificate must match that too.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(self, credentials: Credentials) -> ClientAuth {
        ClientAuth { credentials: Some(Reloadable::fixed(credentials)), ..self }
    }

    /// Like [`ClientAuth::tls`], but loads the credentials from `files`. When the files change,
    /// clients reconnect with the new contents, so a long-running application needs no restart
    /// after a certificate renewal.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. The error names the file and says what to do.
    #[cfg(feature = "tls")]
    pub fn tls_files(self, files: TlsFiles) -> Result<ClientAuth, ClientAuthError> {
        self.tls_files_with(files, CertificateNames::default())
    }

    /// Like [`ClientAuth::tls_files`], with the certificate
    /// [`names`](raft_ops::config::TlsConfig::names) that raft.ini assigns to nodes and users.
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

    /// Sets the certificate names that this value and all its clones use from the next
    /// [`ClientAuth::reload`] on.
    #[cfg(feature = "tls")]
    pub fn set_names(&self, names: CertificateNames) {
        *self.names.lock().unwrap_or_else(PoisonError::into_inner) = names;
    }

    /// Authenticates the client with `token`. The token is only sent over TLS or to a loopback
    /// address; any other connection fails.
    ///
    /// # Errors
    ///
    /// If the token is empty or too long.
    pub fn token(self, token: &[u8]) -> Result<ClientAuth, ClientAuthError> {
        Ok(self.with_token(TokenSource::Static(validate_token(token)?)))
    }

    /// Impersonates `user`, with exactly that user's permissions. If permissions are enabled, the
    /// token or certificate must belong to an admin.
    ///
    /// # Errors
    ///
    /// If the name has more than 255 bytes.
    #[doc(hidden)]
    pub fn on_behalf_of(self, user: &str) -> Result<ClientAuth, ClientAuthError> {
        u8::try_from(user.len())
            .map_err(|_| ClientAuthError::new("the user's name is too long"))?;
        Ok(ClientAuth { on_behalf_of: Some(user.into()), anonymous_clients: None, ..self })
    }

    /// Names the certificate of the impersonated user. The nodes reject the client once it is revoked.
    #[doc(hidden)]
    #[must_use]
    pub fn user_certificate(self, certificate: CertificateId) -> ClientAuth {
        ClientAuth { user_certificate: Some(certificate), ..self }
    }

    /// Tells the nodes that the requests come from a gate's anonymous clients. This doesn't carry
    /// over to another token or an impersonated user.
    #[doc(hidden)]
    #[must_use]
    pub fn anonymous_clients(self, anonymous_clients: Option<AnonymousClients>) -> ClientAuth {
        ClientAuth { anonymous_clients, ..self }
    }

    /// Tells the nodes that the client is this member of `cluster`, which may connect from any
    /// address.
    #[doc(hidden)]
    #[must_use]
    pub fn member(self, cluster: ClusterId, member: Member) -> ClientAuth {
        ClientAuth { member: Some(member), ..self.cluster_id(Some(cluster)) }
    }

    /// Like [`ClientAuth::token`], with a token that is reloaded when its file changes.
    #[cfg(feature = "tls")]
    pub(super) fn with_token_file(self, token: Reloadable<Arc<[u8]>>) -> ClientAuth {
        self.with_token(TokenSource::File(token))
    }

    /// Removes the identity that the client claims in the handshake (the token and the impersonated
    /// user), but keeps the TLS credentials.
    pub(super) fn without_claim(mut self) -> ClientAuth {
        self.token = None;
        self.on_behalf_of = None;
        self.user_certificate = None;
        self.anonymous_clients = None;
        self
    }

    fn with_token(mut self, token: TokenSource) -> ClientAuth {
        self.token = Some(token);
        self.anonymous_clients = None;
        self
    }

    /// The validity period of the client's certificate chain, or of the CA if the client has no
    /// certificate. Returns `None` without TLS.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn validity(&self) -> Option<Validity> {
        Some(self.credentials.as_ref()?.with(|credentials| credentials.validity().clone()))
    }

    /// Reloads the certificate and token files. Changed files are reloaded automatically, so this
    /// is for applications that need the result, for example after SIGHUP.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. Its previous contents then stay in use.
    #[cfg(feature = "tls")]
    pub fn reload(&self) -> Result<(), ClientAuthError> {
        let credentials_result = self.credentials.as_ref().map_or(Ok(()), Reloadable::reload);
        let token_result = self.token_file().map_or(Ok(()), Reloadable::reload);
        Ok(credentials_result.and(token_result)?)
    }

    #[cfg(feature = "tls")]
    const fn token_file(&self) -> Option<&Reloadable<Arc<[u8]>>> {
        match &self.token {
            Some(TokenSource::File(file)) => Some(file),
            _ => None,
        }
    }

    /// Reloads any changed files immediately. [`ClientAuth::revision`] only checks them
    /// periodically.
    pub(super) fn reload_if_changed(&self) {
        #[cfg(feature = "tls")]
        {
            if let Some(credentials) = &self.credentials {
                credentials.reload_if_changed();
            }
            if let Some(token) = self.token_file() {
                token.reload_if_changed();
            }
        }
    }

    /// A counter that increases whenever the credentials or the token are reloaded.
    #[cfg(feature = "tls")]
    pub(super) fn revision(&self) -> u64 {
        let credentials_revision = self.credentials.as_ref().map_or(0, Reloadable::revision);
        credentials_revision + self.token_file().map_or(0, Reloadable::revision)
    }

    #[cfg(not(feature = "tls"))]
    pub(super) const fn revision(&self) -> u64 {
        0
    }

    /// The user named by the client's certificate, who may not exist in the cluster. Returns `None`
    /// if a token is set, because the token takes precedence.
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

    /// Builds the authentication data for the handshake. Fails if the token would be sent over an
    /// insecure connection.
    pub(super) fn build_authentication(
        &self,
        is_secure: bool,
    ) -> Result<Authentication, ClientAuthError> {
        if self.token.is_some() && !is_secure {
            let text = "the token wasn't sent, because others could read it in transit: \
                        connect with TLS, or to a node on this host";
            return Err(ClientAuthError::new(text));
        }
        let token = self.token.as_ref().map(TokenSource::to_bytes);
        Ok(ClientClaim { token: token.as_deref(), on_behalf_of: self.on_behalf_of.as_deref() }
            .encode())
    }

    /// Starts a TLS session with a node of `cluster`. Returns `None` if TLS isn't configured.
    #[cfg(feature = "tls")]
    pub(super) fn new_tls_session(
        &self,
        cluster: Option<&str>,
        node: Option<NodeId>,
    ) -> Result<Option<TlsSession>, ClientAuthError> {
        let Some(reloadable) = &self.credentials else { return Ok(None) };
        reloadable.with(|credentials| {
            let certificate_name =
                credentials.certificate().and_then(|certificate| certificate.names().first());
            let cluster = cluster.or(certificate_name.map(|name| name.cluster()));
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
            "a token must have 1 to {MAX_TOKEN_BYTES} bytes, and this one has {length}"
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

/// Credentials are compared by identity, not by value. The cluster id is ignored.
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
        same_credentials
            && self.token == other.token
            && self.on_behalf_of == other.on_behalf_of
            && self.user_certificate == other.user_certificate
            && self.anonymous_clients == other.anonymous_clients
            && self.member == other.member
    }
}

impl Eq for ClientAuth {}

impl fmt::Debug for ClientAuth {
    /// Omits all secrets, because debug output often ends up in logs.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut debug = f.debug_struct("ClientAuth");
        #[cfg(feature = "tls")]
        debug.field("has_credentials", &self.credentials.is_some());
        debug.field("has_token", &self.token.is_some()).finish()
    }
}

/// A client's options together with its [`ClientAuth`], for
/// [`Client::from_setup`](super::Client::from_setup) and the functions whose names end in `_with`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct ClientSetup {
    pub(super) options: Options,
    pub(super) auth: ClientAuth,
}

impl Options {
    /// Combines these options with the client's credentials.
    #[must_use]
    pub fn with_auth(self, auth: &ClientAuth) -> ClientSetup {
        ClientSetup { options: self, auth: auth.clone() }
    }
}

impl ClientSetup {
    /// Returns a setup all of whose connections are bound to one cluster.
    pub(super) fn with_own_binding(&self) -> ClientSetup {
        self.options.clone().with_auth(self.handshake_options().auth())
    }

    pub(super) fn new_dispatcher<S: Read + Write, T>(&self) -> Dispatcher<S, T> {
        Dispatcher::new(self.options.clone(), self.handshake_options(), rand::random())
    }

    /// Builds the handshake options for a new client.
    pub(super) fn handshake_options(&self) -> HandshakeOptions {
        let start_number = StartNumber(rand::random());
        HandshakeOptions::new(self.options.cluster.as_deref(), start_number).with_auth(&self.auth)
    }
}

impl From<Options> for ClientSetup {
    fn from(options: Options) -> ClientSetup {
        ClientSetup { options, auth: ClientAuth::default() }
    }
}
