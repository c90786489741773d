//! The certificate of a server that programs of any kind call, and that they know by its host name.

use std::fmt;
use std::path::PathBuf;
use std::sync::Arc;

use rustls::ServerConfig;
use rustls::server::WebPkiClientVerifier;

use super::credentials::{Own, provider};
use super::files::LoadError;
use super::followed::Followed;
use super::session::Session;
use super::validity::Validity;

/// The certificate of a server for clients that know it by its host name, such as those of Redis.
///
/// Any CA can have issued it, and clients need no certificate. When the files change, new connections
/// use what they have then. Clones share the certificate.
#[derive(Clone)]
pub struct ServerCertificate(Followed<(Arc<ServerConfig>, Validity)>);

impl ServerCertificate {
    /// Loads a certificate, which those of intermediate CAs may follow, and its private key.
    ///
    /// # Errors
    ///
    /// If a file can't be read or used. The error names the file and says what to do.
    pub fn load(certificate: PathBuf, key: PathBuf) -> Result<ServerCertificate, LoadError> {
        let paths = vec![certificate.clone(), key.clone()];
        let load = move || {
            let own = Own::read(&certificate, &key, &[])?;
            let config =
                own.server(&Arc::new(provider()), WebPkiClientVerifier::no_client_auth())?;
            Ok((config, own.validity()))
        };
        Followed::load(paths, load).map(ServerCertificate)
    }

    /// Begins a session on a connection that a client has made.
    #[must_use]
    pub fn accept(&self) -> Session {
        Session::accept(self.0.with(|(config, _)| Arc::clone(config)))
    }

    /// When the certificate, and the CAs in its file, are valid.
    #[must_use]
    pub fn validity(&self) -> Validity {
        self.0.with(|(_, validity)| validity.clone())
    }

    /// Loads the files again, whether they have changed or not.
    ///
    /// # Errors
    ///
    /// As for [`ServerCertificate::load`]. The earlier certificate then stays in use.
    pub fn reload(&self) -> Result<(), LoadError> {
        self.0.reload()
    }
}

impl fmt::Debug for ServerCertificate {
    /// Leaves out the key.
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.debug_struct("ServerCertificate").finish_non_exhaustive()
    }
}
