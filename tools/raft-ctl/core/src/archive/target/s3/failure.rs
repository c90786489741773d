//! Why an attempt has failed, and whether another may succeed. The archiver acts on these kinds of errors:
//!
//! - `NotFound`: the key is missing.
//! - `PermissionDenied`: a policy forbids the request.
//! - `StorageFull`: the disks are full, or a quota is used up.
//! - `InvalidInput`: the credentials will never work again.
//!
//! All others have the kind `Other`.

use std::io::{self, ErrorKind};

use http::StatusCode;

use super::xml::Document;

/// How much of the server's description of an error is shown.
const MAX_SHOWN_CHARS: usize = 200;

/// These are transient with any status, which may be 200 or 400.
const TRANSIENT_CODES: &[&str] = &[
    "BadDigest",
    "BandwidthLimitExceeded",
    "IncompleteBody",
    "InternalError",
    "KMS.ThrottlingException",
    "OperationAborted",
    "PriorRequestNotComplete",
    "RequestLimitExceeded",
    "RequestThrottled",
    "RequestTimeout",
    "RequestTimeoutException",
    "ServiceUnavailable",
    "SlowDown",
    "SlowDownRead",
    "SlowDownWrite",
    "Throttling",
    "ThrottlingException",
];

#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub(super) enum Cause {
    /// The connection has failed, or the answer wasn't one of S3.
    NoAnswer,
    /// The server is overloaded, or has had an internal error.
    Transient,
    Permanent(ErrorKind),
}

#[derive(Debug)]
pub(super) struct Failure {
    pub(super) cause: Cause,
    pub(super) message: String,
}

impl Failure {
    pub(super) fn permanent(message: impl Into<String>) -> Failure {
        Failure { cause: Cause::Permanent(ErrorKind::Other), message: message.into() }
    }

    pub(super) fn no_answer(message: impl Into<String>) -> Failure {
        Failure { cause: Cause::NoAnswer, message: message.into() }
    }

    pub(super) fn unreadable() -> Failure {
        Failure::no_answer("the server's answer isn't one of S3")
    }

    /// Shows only the code and the message of an error. The rest may repeat the request with its credentials.
    pub(super) fn refusal(
        status: StatusCode,
        document: Option<&Document<'_>>,
        has_token: bool,
    ) -> Failure {
        let field = |name| document?.field(name);
        let code = field("Code");
        let message = field("Message");
        let cause = cause(status, code.unwrap_or_default(), message.unwrap_or_default(), has_token);
        let title = code.or(status.canonical_reason()).unwrap_or_default();
        let description = match message {
            Some(message) => format!("{title}: {message}"),
            None => title.to_owned(),
        };
        let printable = description.chars().filter(|letter| matches!(letter, ' '..='~'));
        let shown: String = printable.take(MAX_SHOWN_CHARS).collect();
        Failure { cause, message: format!("the server answers {} {shown}", status.as_u16()) }
    }

    pub(super) fn kind(&self) -> ErrorKind {
        match self.cause {
            Cause::Permanent(kind) => kind,
            Cause::NoAnswer | Cause::Transient => ErrorKind::Other,
        }
    }
}

impl From<io::Error> for Failure {
    fn from(error: io::Error) -> Failure {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => Failure::permanent(format!(
                "{error}; it must be valid for this host, and trusted by the system or in AWS_CA_BUNDLE"
            )),
            _ => Failure::no_answer(error.to_string()),
        }
    }
}

impl From<ureq::Error> for Failure {
    fn from(error: ureq::Error) -> Failure {
        error.into_io().into()
    }
}

/// A status alone says little: a missing bucket has 404, and a wrong signature or a proxy's filter 403.
fn cause(status: StatusCode, code: &str, message: &str, has_token: bool) -> Cause {
    let kind = match code {
        _ if status == StatusCode::TOO_MANY_REQUESTS => return Cause::Transient,
        _ if status == StatusCode::INSUFFICIENT_STORAGE => ErrorKind::StorageFull,
        "NoSuchKey" => ErrorKind::NotFound,
        "ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired" => {
            ErrorKind::InvalidInput
        }
        // MinIO and R2 forget temporary keys that have expired. A permanent key may be enabled again.
        "InvalidAccessKeyId" | "Unauthorized" if has_token => ErrorKind::InvalidInput,
        "InsufficientCapacity" | "XMinioStorageFull" => ErrorKind::StorageFull,
        _ if code.ends_with("QuotaExceeded") => ErrorKind::StorageFull,
        "AccessDenied" | "AllAccessDisabled" | "KMS.AccessDeniedException" => {
            kind_of_denial(message)
        }
        _ if TRANSIENT_CODES.contains(&code) => return Cause::Transient,
        "" if is_transient(status) => return Cause::NoAnswer,
        _ if is_transient(status) => return Cause::Transient,
        _ => ErrorKind::Other,
    };
    Cause::Permanent(kind)
}

fn is_transient(status: StatusCode) -> bool {
    status == StatusCode::REQUEST_TIMEOUT
        || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
}

/// Only the message tells a policy from Backblaze's spending caps, and from a wrong clock.
fn kind_of_denial(message: &str) -> ErrorKind {
    const OTHER_REASONS: [&str; 4] =
        ["cap exceeded", "has expired", "not valid yet", "not yet valid"];
    if message.contains("storage cap exceeded") {
        ErrorKind::StorageFull
    } else if OTHER_REASONS.iter().any(|reason| message.contains(reason)) {
        ErrorKind::Other
    } else {
        ErrorKind::PermissionDenied
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn refusal(status: u16, code: &str, message: &str, has_token: bool) -> Failure {
        let xml = format!(
            "<Error><Code>{code}</Code><Message>{message}</Message><Token>t</Token></Error>"
        );
        Failure::refusal(status.try_into().unwrap(), Document::parse(&xml).as_ref(), has_token)
    }

    #[test]
    fn a_refusal_shows_no_credentials_or_control_characters() {
        let missing = refusal(404, "NoSuchKey", "go\u{9b}\nne", true);
        assert_eq!(missing.message, "the server answers 404 NoSuchKey: gone");
    }

    #[test]
    fn a_permanent_refusal_has_the_kind_that_the_archiver_expects() {
        for (status, code, message, kind) in [
            (404, "NoSuchKey", "", ErrorKind::NotFound),
            (404, "NoSuchBucket", "", ErrorKind::Other),
            (404, "", "", ErrorKind::Other),
            (301, "PermanentRedirect", "", ErrorKind::Other),
            (501, "NotImplemented", "", ErrorKind::Other),
            (403, "AccessDenied", "not entitled", ErrorKind::PermissionDenied),
            (403, "AccessDenied", "Request has expired", ErrorKind::Other),
            (403, "SignatureDoesNotMatch", "", ErrorKind::Other),
            (
                403,
                "AccessDenied",
                "Cannot upload files, storage cap exceeded.",
                ErrorKind::StorageFull,
            ),
            (403, "QuotaExceeded", "", ErrorKind::StorageFull),
            (400, "XMinioAdminBucketQuotaExceeded", "", ErrorKind::StorageFull),
            (507, "XMinioStorageFull", "", ErrorKind::StorageFull),
            (400, "ExpiredToken", "", ErrorKind::InvalidInput),
            (403, "InvalidTokenId", "", ErrorKind::InvalidInput),
            (403, "InvalidAccessKeyId", "", ErrorKind::InvalidInput),
        ] {
            assert_eq!(
                refusal(status, code, message, true).cause,
                Cause::Permanent(kind),
                "{code}"
            );
        }
        assert_eq!(refusal(403, "InvalidAccessKeyId", "", false).kind(), ErrorKind::Other);
    }

    #[test]
    fn overload_is_transient() {
        for (status, code) in [(429, ""), (429, "QuotaExceeded"), (500, "Any"), (200, "SlowDown")] {
            assert_eq!(refusal(status, code, "", false).cause, Cause::Transient, "{code}");
        }
        assert_eq!(refusal(502, "", "", false).cause, Cause::NoAnswer);
    }

    #[test]
    fn an_error_of_the_connection_loses_its_kind() {
        for kind in [ErrorKind::InvalidInput, ErrorKind::InvalidData, ErrorKind::UnexpectedEof] {
            assert_eq!(Failure::from(io::Error::from(kind)).kind(), ErrorKind::Other);
        }
    }
}
