//! Classifies S3 errors as transient or permanent. The archiver acts on the following
//! `io::ErrorKind`s:
//!
//! - `NotFound`: the key is missing.
//! - `PermissionDenied`: a policy forbids the request.
//! - `StorageFull`: the disks are full, or a quota is used up.
//! - `InvalidInput`: the credentials will never work again.
//!
//! All other errors have the kind `Other`.

use std::io::{self, ErrorKind};

use http::StatusCode;
use serde::Deserialize;

/// The server's error description is truncated to this length.
const MAX_DESCRIPTION_CHARS: usize = 200;

/// Error codes that are transient regardless of the HTTP status, which may even be 200 or 400.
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
pub(super) enum ErrorClass {
    /// The connection failed, or the response wasn't a valid S3 response.
    NoResponse,
    /// The server is overloaded, or has had an internal error.
    Transient,
    Permanent(ErrorKind),
}

#[derive(Debug)]
pub(super) struct S3Error {
    pub(super) class: ErrorClass,
    pub(super) message: String,
}

/// The parts of an error response that are kept. Others may echo the request's credentials.
#[derive(Deserialize, Default)]
#[serde(default, rename_all = "PascalCase")]
pub(super) struct ErrorBody {
    code: String,
    message: String,
}

/// A response whose root element shows that it is an error.
#[derive(Deserialize)]
pub(super) enum ErrorDocument {
    Error(ErrorBody),
}

impl S3Error {
    pub(super) fn permanent(message: impl Into<String>) -> S3Error {
        S3Error { class: ErrorClass::Permanent(ErrorKind::Other), message: message.into() }
    }

    pub(super) fn no_response(message: impl Into<String>) -> S3Error {
        S3Error { class: ErrorClass::NoResponse, message: message.into() }
    }

    pub(super) fn invalid_response() -> S3Error {
        S3Error::no_response("the server's response isn't a valid S3 response")
    }

    /// Converts an error response.
    pub(super) fn from_response(
        status: StatusCode,
        body: &ErrorBody,
        has_session_token: bool,
    ) -> S3Error {
        let [code, message] = [body.code.trim(), body.message.trim()]
            .map(|text| Some(text).filter(|text| !text.is_empty()));
        let class = classify(
            status,
            code.unwrap_or_default(),
            message.unwrap_or_default(),
            has_session_token,
        );
        let title = code.or(status.canonical_reason()).unwrap_or_default();
        let description = match message {
            Some(message) => format!("{title}: {message}"),
            None => title.to_owned(),
        };
        let printable = description.chars().filter(|ch| matches!(ch, ' '..='~'));
        let truncated: String = printable.take(MAX_DESCRIPTION_CHARS).collect();
        S3Error { class, message: format!("the server returned {} {truncated}", status.as_u16()) }
    }

    /// Whether other credentials may help. Servers have no common code for expired or revoked keys.
    pub(super) const fn may_be_due_to_credentials(&self) -> bool {
        use ErrorKind::{InvalidInput, Other, PermissionDenied};
        matches!(self.class, ErrorClass::Permanent(InvalidInput | PermissionDenied | Other))
    }

    pub(super) fn kind(&self) -> ErrorKind {
        match self.class {
            ErrorClass::Permanent(kind) => kind,
            ErrorClass::NoResponse | ErrorClass::Transient => ErrorKind::Other,
        }
    }
}

impl From<io::Error> for S3Error {
    fn from(error: io::Error) -> S3Error {
        match error.get_ref().and_then(|inner| inner.downcast_ref()) {
            Some(rustls::Error::InvalidCertificate(_)) => S3Error::permanent(format!(
                "{error}; it must be valid for this host, and trusted by the system or in AWS_CA_BUNDLE"
            )),
            _ => S3Error::no_response(error.to_string()),
        }
    }
}

impl From<ureq::Error> for S3Error {
    fn from(error: ureq::Error) -> S3Error {
        error.into_io().into()
    }
}

/// Classifies an error response. The status alone is not enough: a missing bucket also gives 404,
/// and a bad signature or a filtering proxy also gives 403.
fn classify(status: StatusCode, code: &str, message: &str, has_session_token: bool) -> ErrorClass {
    let kind = match code {
        _ if status == StatusCode::TOO_MANY_REQUESTS => return ErrorClass::Transient,
        _ if status == StatusCode::INSUFFICIENT_STORAGE => ErrorKind::StorageFull,
        "NoSuchKey" => ErrorKind::NotFound,
        "ExpiredToken" | "InvalidToken" | "InvalidTokenId" | "TokenRefreshRequired" => {
            ErrorKind::InvalidInput
        }
        // MinIO and R2 report expired temporary keys as unknown. A permanent key may be enabled
        // again.
        "InvalidAccessKeyId" | "Unauthorized" if has_session_token => ErrorKind::InvalidInput,
        "InsufficientCapacity" | "XMinioStorageFull" => ErrorKind::StorageFull,
        _ if code.ends_with("QuotaExceeded") => ErrorKind::StorageFull,
        "AccessDenied" | "AllAccessDisabled" | "KMS.AccessDeniedException" => {
            classify_access_denied(message)
        }
        _ if TRANSIENT_CODES.contains(&code) => return ErrorClass::Transient,
        "" if is_transient(status) => return ErrorClass::NoResponse,
        _ if is_transient(status) => return ErrorClass::Transient,
        _ => ErrorKind::Other,
    };
    ErrorClass::Permanent(kind)
}

fn is_transient(status: StatusCode) -> bool {
    status == StatusCode::REQUEST_TIMEOUT
        || (status.is_server_error() && status != StatusCode::NOT_IMPLEMENTED)
}

/// Only the message distinguishes a policy denial from a Backblaze spending cap, a Garage quota or
/// clock skew.
fn classify_access_denied(message: &str) -> ErrorKind {
    const OTHER_REASONS: [&str; 4] =
        ["cap exceeded", "has expired", "not valid yet", "not yet valid"];
    if message.contains("storage cap exceeded") || message.contains("quota is reached") {
        ErrorKind::StorageFull
    } else if OTHER_REASONS.iter().any(|reason| message.contains(reason)) {
        ErrorKind::Other
    } else {
        ErrorKind::PermissionDenied
    }
}

#[cfg(test)]
mod tests {
    use super::super::xml;
    use super::*;

    fn response_error(status: u16, code: &str, message: &str, has_session_token: bool) -> S3Error {
        let text = format!(
            "<Error><Code>{code}</Code><Message>{message}</Message><Token>t</Token></Error>"
        );
        S3Error::from_response(
            status.try_into().unwrap(),
            &xml::parse(&text).unwrap(),
            has_session_token,
        )
    }

    #[test]
    fn error_message_omits_credentials_and_control_characters() {
        let error = response_error(404, "NoSuchKey", "go\u{9b}\nne", true);
        assert_eq!(error.message, "the server returned 404 NoSuchKey: gone");
    }

    #[test]
    fn permanent_errors_map_to_expected_kinds() {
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
            (
                403,
                "AccessDenied",
                "Forbidden: Bucket size quota is reached",
                ErrorKind::StorageFull,
            ),
            (403, "AccessDenied", "Forbidden: Object quota is reached", ErrorKind::StorageFull),
            (403, "QuotaExceeded", "", ErrorKind::StorageFull),
            (400, "XMinioAdminBucketQuotaExceeded", "", ErrorKind::StorageFull),
            (507, "XMinioStorageFull", "", ErrorKind::StorageFull),
            (400, "ExpiredToken", "", ErrorKind::InvalidInput),
            (403, "InvalidTokenId", "", ErrorKind::InvalidInput),
            (403, "InvalidAccessKeyId", "", ErrorKind::InvalidInput),
        ] {
            assert_eq!(
                response_error(status, code, message, true).class,
                ErrorClass::Permanent(kind),
                "{code}"
            );
        }
        assert_eq!(response_error(403, "InvalidAccessKeyId", "", false).kind(), ErrorKind::Other);
    }

    #[test]
    fn overload_is_transient() {
        for (status, code) in [(429, ""), (429, "QuotaExceeded"), (500, "Any"), (200, "SlowDown")] {
            assert_eq!(
                response_error(status, code, "", false).class,
                ErrorClass::Transient,
                "{code}"
            );
        }
        assert_eq!(response_error(502, "", "", false).class, ErrorClass::NoResponse);
    }

    #[test]
    fn connection_errors_map_to_kind_other() {
        for kind in [ErrorKind::InvalidInput, ErrorKind::InvalidData, ErrorKind::UnexpectedEof] {
            assert_eq!(S3Error::from(io::Error::from(kind)).kind(), ErrorKind::Other);
        }
    }
}
