//! Classifies error replies for the gate. A RESP error is only a string, which is parsed here.
//!
//! The error kind can't be sent separately from the string: a script can return any string,
//! sessions cache it for retries, and clients act on its first word no matter who produced it.
//! This module is therefore the one exception to the rule that only `raft_wire::cause_text`
//! searches messages for a cause.

use std::fmt::Display;

use super::{NOT_PERMITTED, Reply};

/// The start of a script's syntax error message, after the code. The wording is that of Redis.
pub const COMPILE_ERROR: &str = "Error compiling script";

/// The first word of an error, which tells a client what to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorCode {
    /// The generic code `ERR`.
    Generic,
    /// The command wasn't executed. Clients send the command or its whole pipeline again.
    Loading,
    /// The command wasn't executed, and no client retries.
    NotReady,
    /// The client must authenticate. Some clients do so and then resend their pipeline.
    NoAuth,
    /// The user lacks a permission.
    NoPermission,
    /// There is no memory or disk space for the command.
    OutOfMemory,
    /// The command may have taken effect.
    Unknown,
}

impl ErrorCode {
    const ALL: [ErrorCode; 7] = [
        ErrorCode::Generic,
        ErrorCode::Loading,
        ErrorCode::NotReady,
        ErrorCode::NoAuth,
        ErrorCode::NoPermission,
        ErrorCode::OutOfMemory,
        ErrorCode::Unknown,
    ];

    const fn as_str(self) -> &'static str {
        match self {
            ErrorCode::Generic => "ERR",
            ErrorCode::Loading => "LOADING",
            ErrorCode::NotReady => "NOTREADY",
            ErrorCode::NoAuth => "NOAUTH",
            ErrorCode::NoPermission => "NOPERM",
            ErrorCode::OutOfMemory => "OOM",
            ErrorCode::Unknown => "UNKNOWN",
        }
    }

    /// Creates an error reply with this code.
    pub fn reply(self, message: impl Display) -> Reply {
        Reply::Error(format!("{} {message}", self.as_str()).into())
    }
}

impl Reply {
    /// Returns the error code, or `None` if this isn't an error or its code is not recognised.
    #[inline]
    pub fn error_code(&self) -> Option<ErrorCode> {
        let (prefix, _) = self.split_error()?;
        ErrorCode::ALL.into_iter().find(|code| code.as_str() == prefix)
    }

    /// Splits an error into its code and its message.
    #[inline]
    pub fn split_error(&self) -> Option<(&str, &str)> {
        if let Reply::Error(text) = self { text.split_once(' ') } else { None }
    }

    /// Whether the user lacks a permission for a key of the command.
    #[inline]
    pub fn is_key_denied(&self) -> bool {
        matches!(self, Reply::Error(text) if text == NOT_PERMITTED)
    }

    /// Whether this error means that a script can never run, because its syntax or shebang line is
    /// invalid.
    pub fn is_invalid_script_error(&self) -> bool {
        let Some((_, message)) = self.split_error() else { return false };
        // Every error about a first line such as `#!lua` contains the word "shebang".
        let is_source_error = message.starts_with(COMPILE_ERROR) || message.contains("shebang");
        is_source_error && self.error_code() == Some(ErrorCode::Generic)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn error_code_must_match_the_first_word_exactly() {
        let cases = [
            ("ERR LOADING x", Some(ErrorCode::Generic)),
            ("LOADING x", Some(ErrorCode::Loading)),
            ("NOTREADY x", Some(ErrorCode::NotReady)),
            ("NOAUTH x", Some(ErrorCode::NoAuth)),
            ("NOPERM x", Some(ErrorCode::NoPermission)),
            ("UNKNOWN x", Some(ErrorCode::Unknown)),
            ("LOADINGS x", None),
            ("loading x", None),
        ];
        for (text, code) in cases {
            assert_eq!(Reply::Error(text.into()).error_code(), code, "{text}");
            assert_eq!(Reply::Status(text.into()).error_code(), None, "{text}");
        }
    }
}
