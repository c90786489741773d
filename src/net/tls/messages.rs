//! Human-readable messages for rustls and webpki errors, whose own messages are just variant names.

use rustls::{CertRevocationListError, CertificateError, Error};

const MALFORMED_CERTIFICATE: &str = "is damaged, or isn't an X.509 certificate: issue another one";

const UNSUPPORTED_SIGNATURE: &str = "is signed with an algorithm that isn't supported, such as \
                                     SHA-1, P-521 or RSA below 2048 bits: use a CA with ECDSA \
                                     P-256, P-384, Ed25519 or RSA, and SHA-256 or SHA-384";

const WRONG_PURPOSE: &str =
    "isn't for this purpose: a node needs serverAuth and clientAuth, and a user needs clientAuth";

const UNSUPPORTED_EXTENSION: &str =
    "has a critical extension that isn't supported: issue one without it";

const X509_VIOLATION: &str =
    "breaks a rule for X.509 certificates: `openssl verify -x509_strict` may say which";

/// Describes a certificate error. The text continues a sentence that starts with "the certificate".
#[allow(deprecated, reason = "the library still returns the old variant")]
pub(super) fn describe_certificate_error(reason: &CertificateError) -> &'static str {
    use CertificateError as Reason;
    match reason {
        Reason::BadEncoding => MALFORMED_CERTIFICATE,
        Reason::Expired | Reason::ExpiredContext { .. } => "has expired: renew it",
        Reason::NotValidYet | Reason::NotValidYetContext { .. } => {
            "isn't valid yet: compare the clocks of the two hosts"
        }
        Reason::Revoked => "was revoked: issue another one",
        Reason::UnhandledCriticalExtension => UNSUPPORTED_EXTENSION,
        Reason::UnknownIssuer | Reason::BadSignature => {
            "comes from none of the CAs that this side trusts: compare the CA files (ca.pem) of both"
        }
        Reason::UnknownRevocationStatus
        | Reason::ExpiredRevocationList
        | Reason::ExpiredRevocationListContext { .. } => {
            "may have been revoked: its CA must write a new revocation list"
        }
        Reason::UnsupportedSignatureAlgorithm
        | Reason::UnsupportedSignatureAlgorithmContext { .. }
        | Reason::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => UNSUPPORTED_SIGNATURE,
        Reason::NotValidForName | Reason::NotValidForNameContext { .. } => {
            "doesn't have the expected subject alternative name: issue one with it"
        }
        Reason::InvalidPurpose | Reason::InvalidPurposeContext { .. } => WRONG_PURPOSE,
        Reason::Other(other) => other.0.downcast_ref().map_or(X509_VIOLATION, describe_chain_error),
        _ => X509_VIOLATION,
    }
}

/// Like [`describe_certificate_error`], for a webpki error that has no rustls variant.
pub(super) fn describe_chain_error(reason: &webpki::Error) -> &'static str {
    use webpki::Error as Reason;
    match reason {
        Reason::CaUsedAsEndEntity => {
            "is that of a CA (basicConstraints has CA:TRUE): issue one with CA:FALSE, and put it \
             first in its file"
        }
        Reason::EndEntityUsedAsCa => {
            "was issued by a certificate that isn't a CA's: an intermediate CA needs CA:TRUE in \
             basicConstraints"
        }
        Reason::PathLenConstraintViolated => {
            "has more intermediate CAs than one of them allows (pathlen): issue it with a CA \
             closer to the root"
        }
        Reason::NameConstraintViolation => {
            "has a name that its CA may not issue (nameConstraints): use a CA that may issue it, \
             or another name (NodeNames and UserNames in [Tls])"
        }
        Reason::UnsupportedCertVersion => {
            "isn't of X.509 version 3, so it has no subject alternative name: issue one with \
             extensions (`openssl x509 -extfile`)"
        }
        Reason::InvalidCertValidity => "expires before it becomes valid: issue another one",
        Reason::UnsupportedCriticalExtension => UNSUPPORTED_EXTENSION,
        Reason::EmptyEkuExtension => WRONG_PURPOSE,
        Reason::MaximumNameConstraintComparisonsExceeded
        | Reason::MaximumPathBuildCallsExceeded
        | Reason::MaximumPathDepthExceeded
        | Reason::MaximumSignatureChecksExceeded => {
            "has too many intermediate CAs, or name constraints, to be verified: use a shorter chain"
        }
        Reason::BadDer
        | Reason::BadDerTime
        | Reason::TrailingData(_)
        | Reason::ExtensionValueInvalid
        | Reason::InvalidNetworkMaskConstraint
        | Reason::InvalidSerialNumber
        | Reason::MalformedDnsIdentifier
        | Reason::MalformedExtensions
        | Reason::MalformedNameConstraint
        | Reason::SignatureAlgorithmMismatch => MALFORMED_CERTIFICATE,
        _ => X509_VIOLATION,
    }
}

// A version 1 CRL has no version field, so it looks malformed.
const MALFORMED_CRL: &str = "is damaged, or isn't of version 2: have its CA write it again \
                             (OpenSSL needs `crlnumber` in its configuration for that)";

const PARTIAL_CRL: &str = "is a delta, indirect or partitioned list, or has another extension that \
    isn't supported: write a complete list";

/// Describes a revocation list error. The text continues a sentence that starts with "the list".
#[allow(deprecated, reason = "the library still returns the old variant")]
pub(super) fn describe_crl_error(reason: &CertRevocationListError) -> &'static str {
    use CertRevocationListError as Reason;
    match reason {
        Reason::BadSignature => {
            "isn't valid for the CA with its name, which hasn't signed it: have that CA write it again"
        }
        Reason::IssuerInvalidForCrl => {
            "comes from a CA that may not sign such lists: it needs cRLSign in keyUsage"
        }
        Reason::UnsupportedSignatureAlgorithm
        | Reason::UnsupportedSignatureAlgorithmContext { .. }
        | Reason::UnsupportedSignatureAlgorithmForPublicKeyContext { .. } => UNSUPPORTED_SIGNATURE,
        Reason::UnsupportedCriticalExtension
        | Reason::UnsupportedDeltaCrl
        | Reason::UnsupportedIndirectCrl
        | Reason::UnsupportedRevocationReason => PARTIAL_CRL,
        Reason::Other(other) => {
            other.0.downcast_ref().map_or(MALFORMED_CRL, describe_crl_parse_error)
        }
        _ => MALFORMED_CRL,
    }
}

/// Like [`describe_crl_error`], for a webpki error that has no rustls variant.
pub(super) const fn describe_crl_parse_error(reason: &webpki::Error) -> &'static str {
    use webpki::Error as Reason;
    match reason {
        Reason::UnsupportedCriticalExtension
        | Reason::UnsupportedCrlIssuingDistributionPoint
        | Reason::UnsupportedDeltaCrl
        | Reason::UnsupportedIndirectCrl
        | Reason::UnsupportedRevocationReason
        | Reason::UnsupportedRevocationReasonsPartitioning => PARTIAL_CRL,
        _ => MALFORMED_CRL,
    }
}

/// Describes an error that isn't about a certificate, a revocation list or an alert.
pub(super) const fn describe_protocol_error(error: &Error) -> &'static str {
    match error {
        Error::PeerIncompatible(_) | Error::NoApplicationProtocol => {
            "the peer has no TLS version, cipher, key exchange or signature algorithm in \
             common with this one; nodes need TLS 1.3, and a gate's clients 1.2 or 1.3"
        }
        Error::DecryptError => "a message can't be decrypted: it was modified in transit",
        Error::InvalidMessage(_) | Error::PeerSentOversizedRecord => {
            "the peer has sent something that isn't a TLS message"
        }
        Error::InappropriateMessage { .. }
        | Error::InappropriateHandshakeMessage { .. }
        | Error::PeerMisbehaved(_) => "the peer doesn't follow the TLS protocol",
        Error::FailedToGetCurrentTime => "this host's clock can't be read",
        Error::FailedToGetRandomBytes => "this host's random number generator failed",
        _ => "the TLS library has failed",
    }
}
