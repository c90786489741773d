//! The names that earlier releases used. They keep old programs compiling; new code must not use
//! them.

use std::io::{self, Read};
use std::time::SystemTime;

use raft_model::NodeId;
use raft_ops::config;

use crate::tls::*;

/// The aliases in `raft_node::tls`.
pub mod tls {
    pub use crate::tls::{
        CertificateSubject as Holder, DecryptingReader as Decrypted, ExpectedPeer as Expected,
        FileTimestamps as Stamp, TlsError as Failure, TlsFiles as Files, TlsSession as Session,
        TlsStream as Stream,
    };
}

#[doc(hidden)]
impl Certificate {
    pub fn holders<'a>(
        &'a self,
        cluster: Option<&'a str>,
    ) -> impl Iterator<Item = &'a CertificateSubject> {
        self.subjects(cluster)
    }

    pub fn end(&self) -> SystemTime {
        self.expires_at()
    }

    pub fn has_ended(&self, now: SystemTime) -> bool {
        self.is_expired(now)
    }

    pub fn expired(&self, now: SystemTime) -> Option<String> {
        self.expiry_message(now)
    }
}

#[doc(hidden)]
impl CertificateName {
    pub const fn holder(&self) -> &CertificateSubject {
        self.subject()
    }
}

#[doc(hidden)]
impl Credentials {
    pub fn verify_again(&self, session: &TlsSession) -> Result<(), TlsError> {
        self.reverify_peer(session)
    }

    pub fn call(&self, expected: &ExpectedPeer) -> TlsSession {
        self.connect(expected)
    }
}

#[doc(hidden)]
impl TlsError {
    pub fn of(error: &io::Error) -> Option<&TlsError> {
        Self::from_io(error)
    }
}

#[doc(hidden)]
impl TlsFiles {
    pub fn of_node(settings: &config::TlsConfig, id: NodeId) -> TlsFiles {
        Self::for_node(settings, id)
    }

    pub fn of_client(settings: &config::TlsConfig) -> TlsFiles {
        Self::for_client(settings)
    }

    pub fn stamp(&self) -> FileTimestamps {
        self.timestamps()
    }
}

#[doc(hidden)]
impl Validity {
    pub fn end(&self) -> SystemTime {
        self.expires_at()
    }
}

#[doc(hidden)]
impl TlsSession {
    pub fn held_bytes(&self) -> usize {
        self.max_buffered_bytes()
    }

    pub const fn failure(&self) -> Option<&TlsError> {
        self.error()
    }

    pub fn has_ended(&mut self, source: &mut impl Read) -> bool {
        self.is_peer_closed(source)
    }
}
