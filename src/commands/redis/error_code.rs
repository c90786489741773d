//! What the gate must know about an error. Redis' protocol has only its text, which is decoded here.
//!
//! The kind of an error can't travel beside the text: a script can return any text, sessions store it, and
//! clients act on its first word whoever has written it.

use std::fmt::Display;

use super::{NOT_PERMITTED, Reply};

/// How the error of a script with wrong syntax begins, after its code. These are the words of Redis.
pub const COMPILE_ERROR: &str = "Error compiling script";

/// The first word of an error, which tells a client what to do.
#[derive(Clone, Copy, PartialEq, Eq, Debug)]
pub enum ErrorCode {
    /// Most errors.
    Generic,
    /// The command wasn't executed. Clients send the command or its whole pipeline again.
    Loading,
    /// The command wasn't executed, and no client retries.
    NotReady,
    /// The client must log in. Some do that, and then send their pipeline again.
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

    /// An error with this code.
    pub fn reply(self, message: impl Display) -> Reply {
        Reply::Error(format!("{} {message}", self.as_str()).into())
    }
}

impl Reply {
    /// `None` if this isn't an error, or has another code.
    #[inline]
    pub fn error_code(&self) -> Option<ErrorCode> {
        let (prefix, _) = self.split_error()?;
        ErrorCode::ALL.into_iter().find(|code| code.as_str() == prefix)
    }

    /// The first word of an error, and the message after it.
    #[inline]
    pub fn split_error(&self) -> Option<(&str, &str)> {
        if let Reply::Error(text) = self { text.split_once(' ') } else { None }
    }

    /// Whether the user lacks a permission for a key of the command.
    #[inline]
    pub fn is_key_denied(&self) -> bool {
        matches!(self, Reply::Error(text) if text == NOT_PERMITTED)
    }

    /// Whether a script can never run, because its syntax or its first line is wrong.
    pub fn is_invalid_script_error(&self) -> bool {
        let Some((_, message)) = self.split_error() else { return false };
        // Each error about a first line such as `#!lua` calls it a shebang.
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
