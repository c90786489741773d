//! TLS connection errors, with actionable messages.

use std::io;
use std::time::Duration;

use rustls::{AlertDescription, CertificateError, Error, PeerIncompatible};

use super::messages;
use super::verifier::NameMismatchError;

/// Why a TLS connection failed. Sessions return it wrapped in an [`io::Error`]; see
/// [`TlsError::from_io`].
#[derive(Clone, PartialEq, Eq, Debug, thiserror::Error)]
#[non_exhaustive]
pub enum TlsError {
    /// The peer doesn't appear to use TLS: it closed the connection or sent other data before its
    /// first TLS record.
    #[error("the peer doesn't respond with TLS: it may accept only unencrypted connections")]
    NoTls,
    /// The peer's certificate was rejected.
    #[error("{0}")]
    Refused(String),
    /// The peer rejected the local certificate, or requires one.
    #[error("{0}")]
    RefusedByOther(String),
    /// Protocol error: the peer violated the TLS protocol, or supports no common version or
    /// algorithm.
    #[error("{0}")]
    #[doc(alias = "Protocol")]
    Broken(String),
    /// The peer closed the connection during the handshake, without giving a reason.
    #[error("the peer has closed the connection during the TLS handshake")]
    Closed,
}

impl TlsError {
    /// Returns the TLS error wrapped in `error`, if any.
    #[must_use]
    pub fn from_io(error: &io::Error) -> Option<&TlsError> {
        error.get_ref()?.downcast_ref()
    }

    pub(super) fn into_io(self) -> io::Error {
        io::Error::new(io::ErrorKind::InvalidData, self)
    }

    #[doc(hidden)]
    #[must_use]
    pub fn from_rustls(error: &Error) -> TlsError {
        match error {
            Error::InvalidCertificate(reason) => {
                TlsError::Refused(describe_peer_certificate_error(reason))
            }
            Error::InvalidCertRevocationList(reason) => TlsError::Refused(format!(
                "can't check whether the peer's certificate was revoked: the revocation list \
                 {}",
                messages::describe_crl_error(reason)
            )),
            Error::NoCertificatesPresented => {
                TlsError::Refused("the peer has no certificate".to_owned())
            }
            Error::AlertReceived(alert) => alert_to_error(*alert),
            Error::PeerIncompatible(PeerIncompatible::SupportedVersionsExtensionRequired)
            | Error::PeerIncompatible(PeerIncompatible::Tls13RequiredForQuic) => {
                TlsError::Broken("the peer doesn't support TLS 1.3".to_owned())
            }
            other => TlsError::Broken(format!(
                "the TLS connection is broken: {}",
                messages::describe_protocol_error(other)
            )),
        }
    }
}

fn describe_peer_certificate_error(reason: &CertificateError) -> String {
    match reason {
        CertificateError::ExpiredContext { time, not_after } => {
            let elapsed = time.as_secs().saturating_sub(not_after.as_secs());
            format_expired(Duration::from_secs(elapsed))
        }
        CertificateError::Other(other) if other.0.is::<NameMismatchError>() => other.0.to_string(),
        other => {
            format!("the peer's certificate {}", messages::describe_certificate_error(other))
        }
    }
}

pub(super) fn format_expired(elapsed: Duration) -> String {
    let elapsed = match elapsed.as_secs() {
        0 => String::new(),
        seconds @ 1..7200 => format!(" {} minutes ago", seconds.div_ceil(60)),
        seconds @ 7200..172_800 => format!(" {} hours ago", seconds / 3600),
        seconds => format!(" {} days ago", seconds / 86_400),
    };
    format!("the peer's certificate has expired{elapsed}: renew it")
}

/// Converts an alert from the peer, which is usually about the local certificate.
fn alert_to_error(alert: AlertDescription) -> TlsError {
    let reason = match alert {
        // A wrong clock on either side has the same effect.
        AlertDescription::CertificateExpired => {
            "it has expired, or isn't valid yet: compare the clocks of both hosts, and renew \
             it if they are right"
        }
        AlertDescription::CertificateRevoked => "it was revoked: issue another one",
        AlertDescription::UnknownCA => {
            "it comes from none of the CAs that the peer trusts: compare the CA files \
             (ca.pem) of both"
        }
        AlertDescription::CertificateRequired => "there is none, and the peer needs one",
        AlertDescription::BadCertificate
        | AlertDescription::UnsupportedCertificate
        | AlertDescription::CertificateUnknown
        | AlertDescription::AccessDenied => "its log or message says why",
        other => return TlsError::Broken(describe_fatal_alert(other)),
    };
    TlsError::RefusedByOther(format!("the peer rejected this side's certificate: {reason}"))
}

/// Describes an alert that isn't about a certificate.
fn describe_fatal_alert(alert: AlertDescription) -> String {
    let reason = match alert {
        AlertDescription::ProtocolVersion => "it doesn't support TLS 1.3",
        AlertDescription::HandshakeFailure | AlertDescription::InsufficientSecurity => {
            "it accepts none of this side's ciphers, key exchanges or signature algorithms"
        }
        AlertDescription::DecryptError => {
            "it can't verify this side's signature or certificate: compare the CA files (ca.pem) of both"
        }
        AlertDescription::BadRecordMac => "a message was modified in transit",
        _ => "its log may say why",
    };
    format!("the peer has ended the TLS connection with alert {}: {reason}", u8::from(alert))
}
