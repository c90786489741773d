//! How a client proves who it is, and how it recognises the nodes.

use std::fmt;
use std::sync::Arc;
#[cfg(feature = "tls")]
use std::sync::{Mutex, PoisonError};

#[cfg(feature = "tls")]
use raft_model::NodeId;
use raft_model::{ClusterId, StartNumber};
#[cfg(feature = "tls")]
use raft_ops::config::Names;
use raft_wire::{Authentication, Claim};

use super::home::Home;
use super::{Greeting, Options};
#[cfg(feature = "tls")]
use crate::tls::{Credentials, Expected, Files, Followed, Holder, LoadError, Session, Validity};

/// The longest token in bytes.
const MAX_TOKEN_BYTES: usize = 1024;

/// How a client proves who it is, and how it recognises the nodes. Without it, connections aren't
/// encrypted, and the client is nobody in particular.
///
/// [`Options::with`] combines it with the options:
///
/// ```no_run
/// use raft_node::client::{Access, Client, Endpoint, Options};
/// use raft_node::tls::{Credentials, Files};
///
/// let settings = raft_node::config::Tls::default();
/// let credentials = Credentials::load_with(&Files::of_client(&settings), &settings.names)?;
/// let access = Access::new().tls(credentials);
/// let options = Options::new(vec![Endpoint::parse("10.0.0.1:3111")?]);
/// let mut client = Client::with(options.with(&access));
/// client.put(b"greeting", b"hello")?;
/// # Ok::<(), Box<dyn std::error::Error>>(())
/// ```
#[derive(Clone, Default)]
pub struct Access {
    #[cfg(feature = "tls")]
    credentials: Option<Followed<Credentials>>,
    /// The names with which the credentials are loaded from their files.
    #[cfg(feature = "tls")]
    names: Arc<Mutex<Names>>,
    token: Option<Token>,
    on_behalf_of: Option<Arc<str>>,
    /// `None`: each client finds its own, so that a program can use one access for several clusters.
    pub(super) home: Option<Home>,
}

#[derive(Clone)]
enum Token {
    Given(Arc<[u8]>),
    #[cfg(feature = "tls")]
    InFile(Followed<Arc<[u8]>>),
}

/// An [`Access`] can't be made. The text names the file, if the reason is in one.
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[error("{0}")]
pub struct AccessError(String);

impl AccessError {
    pub(super) fn new(text: impl Into<String>) -> AccessError {
        AccessError(text.into())
    }
}

impl Access {
    /// No encryption, and no token.
    #[must_use]
    pub fn new() -> Access {
        Access::default()
    }

    /// Connects only to nodes of the cluster with this id, which is `ClusterId` in raft.ini. With `None`,
    /// all clients that use this access or its clones stay with the first cluster that serves one of them.
    ///
    /// Without this call, each client stays with the first cluster that serves it.
    #[must_use]
    pub fn cluster_id(mut self, id: Option<ClusterId>) -> Access {
        self.home = Some(id.map(Home::at).unwrap_or_default());
        self
    }

    /// Its clients stay with the history of this hash. Call it after [`Access::cluster_id`].
    #[doc(hidden)]
    #[must_use]
    pub fn history(mut self, hash: Option<u128>) -> Access {
        self.home.get_or_insert_default().bind_history(hash);
        self
    }

    pub(super) fn known_history(&self) -> Option<u128> {
        self.home.as_ref()?.history()
    }

    /// Its clients stay with the same cluster as those of `other`.
    #[doc(hidden)]
    #[must_use]
    pub fn same_cluster_as(mut self, other: &Access) -> Access {
        self.home.clone_from(&other.home);
        self
    }

    /// The id of the cluster that its clients stay with, once that is known.
    #[doc(hidden)]
    #[must_use]
    pub fn known_cluster(&self) -> Option<ClusterId> {
        self.home.as_ref()?.id()
    }

    /// Connects with TLS only, and only to nodes of the cluster. Their certificates must name it:
    /// the cluster of [`Options::cluster`], or else that of the client's own certificate. If the
    /// number of a node is known, its certificate must name that too.
    #[cfg(feature = "tls")]
    #[must_use]
    pub fn tls(self, credentials: Credentials) -> Access {
        Access { credentials: Some(Followed::fixed(credentials)), ..self }
    }

    /// Like [`Access::tls`], with the credentials in these files. When the files change, clients
    /// connect again with what they have then. So a program that runs for long needs no restart when
    /// its certificate is renewed.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. The error names the file and says what to do.
    #[cfg(feature = "tls")]
    pub fn tls_files(self, files: Files) -> Result<Access, AccessError> {
        self.tls_files_with(files, Names::default())
    }

    /// Like [`Access::tls_files`], with the [`names`](raft_ops::config::Tls::names) that raft.ini gives nodes
    /// and users.
    ///
    /// # Errors
    ///
    /// As for [`Access::tls_files`].
    #[cfg(feature = "tls")]
    pub fn tls_files_with(self, files: Files, names: Names) -> Result<Access, AccessError> {
        let paths = files.paths().cloned().collect();
        // The loader shares the names, so that each reload uses the latest ones.
        let names = Arc::new(Mutex::new(names));
        let shared = Arc::clone(&names);
        let load = move || {
            Credentials::load_with(&files, &shared.lock().unwrap_or_else(PoisonError::into_inner))
        };
        Ok(Access { credentials: Some(Followed::load(paths, load)?), names, ..self })
    }

    /// Uses these names from the next [`Access::reload`] on, also in all clones.
    #[cfg(feature = "tls")]
    pub fn set_names(&self, names: Names) {
        *self.names.lock().unwrap_or_else(PoisonError::into_inner) = names;
    }

    /// Proves with this token which user the client is. It is sent only with TLS, or to an address
    /// of this machine. Other connections fail.
    ///
    /// # Errors
    ///
    /// If the token is empty or too long.
    pub fn token(self, token: &[u8]) -> Result<Access, AccessError> {
        Ok(self.with_token(Token::Given(checked_token(token)?)))
    }

    /// Acts as the user of this name, with its permissions and no others. While permissions are on, the
    /// token or certificate must be that of an admin. Nodes before version 0.7 refuse the connection.
    ///
    /// # Errors
    ///
    /// If the name has more than 255 bytes.
    #[doc(hidden)]
    pub fn on_behalf_of(self, user: &str) -> Result<Access, AccessError> {
        u8::try_from(user.len()).map_err(|_| AccessError::new("the user's name is too long"))?;
        Ok(Access { on_behalf_of: Some(user.into()), ..self })
    }

    /// Like [`Access::token`], with the token that a file has at the time.
    #[cfg(feature = "tls")]
    pub(super) fn token_in_file(self, token: Followed<Arc<[u8]>>) -> Access {
        self.with_token(Token::InFile(token))
    }

    /// The same TLS credentials, without a claim to be another user than they name.
    pub(super) fn without_claim(mut self) -> Access {
        self.token = None;
        self.on_behalf_of = None;
        self
    }

    fn with_token(mut self, token: Token) -> Access {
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
    pub fn reload(&self) -> Result<(), AccessError> {
        let credentials = self.credentials.as_ref().map_or(Ok(()), Followed::reload);
        let token = self.token_file().map_or(Ok(()), Followed::reload);
        Ok(credentials.and(token)?)
    }

    #[cfg(feature = "tls")]
    const fn token_file(&self) -> Option<&Followed<Arc<[u8]>>> {
        match &self.token {
            Some(Token::InFile(file)) => Some(file),
            _ => None,
        }
    }

    /// Loads the files that have changed. [`Access::revision`] looks at them only now and then.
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
        let credentials = self.credentials.as_ref().map_or(0, Followed::revision);
        credentials + self.token_file().map_or(0, Followed::revision)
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
        let followed = self.credentials.as_ref().filter(|_| self.token.is_none())?;
        let certificate = followed.with(|credentials| credentials.certificate().cloned())?;
        certificate.holders(None).find_map(|holder| match holder {
            Holder::User(user) => Some(user.clone()),
            Holder::Node(_) => None,
        })
    }

    /// The proof that a hello carries. Fails if it would travel for others to read.
    pub(super) fn authentication(&self, is_private: bool) -> Result<Authentication, AccessError> {
        if self.token.is_some() && !is_private {
            let text = "the token wasn't sent, because others could read it on the way: \
                        connect with TLS, or to a node on this machine";
            return Err(AccessError::new(text));
        }
        let token = self.token.as_ref().map(Token::bytes);
        Ok(Claim { token: token.as_deref(), on_behalf_of: self.on_behalf_of.as_deref() }.encode())
    }

    /// Begins a TLS session with a node of this cluster; `None` for a connection without TLS.
    #[cfg(feature = "tls")]
    pub(super) fn session(
        &self,
        cluster: Option<&str>,
        node: Option<NodeId>,
    ) -> Result<Option<Session>, AccessError> {
        let Some(followed) = &self.credentials else { return Ok(None) };
        followed.with(|credentials| {
            let own = credentials.certificate().and_then(|own| own.names().first());
            let cluster = cluster.or(own.map(|name| name.cluster()));
            let expected = Expected::new(cluster, node)
                .map_err(|error| AccessError::new(error.to_string()))?;
            Ok(Some(credentials.call(&expected)))
        })
    }
}

pub(super) fn checked_token(token: &[u8]) -> Result<Arc<[u8]>, AccessError> {
    match token.len() {
        1..=MAX_TOKEN_BYTES => Ok(token.into()),
        length => Err(AccessError(format!(
            "a token has 1 to {MAX_TOKEN_BYTES} bytes, and this one has {length}"
        ))),
    }
}

impl Token {
    fn bytes(&self) -> Vec<u8> {
        match self {
            Token::Given(token) => token.to_vec(),
            #[cfg(feature = "tls")]
            Token::InFile(file) => file.with(|token| token.to_vec()),
        }
    }
}

impl PartialEq for Token {
    fn eq(&self, other: &Token) -> bool {
        match (self, other) {
            (Token::Given(own), Token::Given(other)) => own == other,
            #[cfg(feature = "tls")]
            (Token::InFile(own), Token::InFile(other)) => own.is(other),
            #[cfg(feature = "tls")]
            _ => false,
        }
    }
}

#[cfg(feature = "tls")]
impl From<LoadError> for AccessError {
    fn from(error: LoadError) -> AccessError {
        AccessError::new(error.to_string())
    }
}

/// The same credentials, not equal ones, are the same access. The cluster's id isn't compared.
impl PartialEq for Access {
    fn eq(&self, other: &Access) -> bool {
        #[cfg(feature = "tls")]
        let is_same = match (&self.credentials, &other.credentials) {
            (Some(own), Some(other)) => own.is(other),
            (None, None) => true,
            _ => false,
        };
        #[cfg(not(feature = "tls"))]
        let is_same = true;
        is_same && self.token == other.token && self.on_behalf_of == other.on_behalf_of
    }
}

impl Eq for Access {}

impl fmt::Debug for Access {
    /// Leaves out everything secret, since what is printed often ends in a log.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let mut shown = f.debug_struct("Access");
        #[cfg(feature = "tls")]
        shown.field("has_credentials", &self.credentials.is_some());
        shown.field("has_token", &self.token.is_some()).finish()
    }
}

/// The options of a client with its [`Access`], for [`Client::with`](super::Client::with) and the
/// functions whose names end in `_with`.
#[derive(Clone, PartialEq, Eq, Debug)]
pub struct Setup {
    pub(super) options: Options,
    pub(super) access: Access,
}

impl Options {
    /// Adds how the client proves who it is, and how it recognises the nodes.
    #[must_use]
    pub fn with(self, access: &Access) -> Setup {
        Setup { options: self, access: access.clone() }
    }
}

impl Setup {
    /// The handshake of a new client.
    pub(super) fn greeting(&self) -> Greeting {
        let start = StartNumber(rand::random());
        Greeting::new(self.options.cluster.as_deref(), start).with(&self.access)
    }
}

impl From<Options> for Setup {
    fn from(options: Options) -> Setup {
        Setup { options, access: Access::default() }
    }
}
