//! Keeps tokens, passwords and private keys private: checks who may read their files, and removes
//! them from messages.

use std::borrow::Cow;
use std::fs::Metadata;
use std::ops::Range;
use std::os::unix::fs::MetadataExt;
use std::path::Path;

use raft_model::quoting::shell_quote_path;

/// The placeholder for a redacted string.
pub const REDACTED: &str = "(withheld)";

/// The beginning of a PEM section.
pub const PEM_PREFIX: &str = "-----BEGIN";

/// The prefixes of PEM sections and of `age` private keys.
pub const KEY_PREFIXES: [&str; 2] = [PEM_PREFIX, "AGE-SECRET-KEY-"];

/// The length of a token.
pub const TOKEN_HEX_DIGITS: usize = 64;

/// The length of 256 bits in Base64.
const MIN_BASE64_DIGITS: usize = 43;

/// A word counts as Base64 if at least one in this many characters is uppercase, and likewise
/// lowercase. Paths and names use the same alphabet, but rarely have such a mix.
const MIXED_CASE_RATIO: usize = 6;

/// Checks that only its owner may access the file at `path`, which holds a `secret` such as
/// "token". If root owns it, its group may read it too: that is how a service gets a secret that it
/// can't change.
///
/// # Errors
///
/// Says what is wrong with the file, and how to fix it.
pub fn check_file_mode(path: &Path, metadata: &Metadata, secret: &str) -> Result<(), String> {
    let allowed_mode = if metadata.uid() == 0 { 0o740 } else { 0o700 };
    let mode = metadata.mode() & 0o777;
    // A pipe or a terminal stores nothing.
    if mode & !allowed_mode == 0 || !metadata.is_file() {
        return Ok(());
    }
    // Kubernetes mounts a Secret read-only, with its files behind this link.
    let remedy = if path.with_file_name("..data").is_symlink() {
        "set `defaultMode: 0440` for its volume and `fsGroup` for the pod".to_owned()
    } else {
        format!("run `chmod {:o} {}`", allowed_mode & 0o660, shell_quote_path(path))
    };
    Err(format!(
        "others may read this {secret} (mode {mode:03o}), so it isn't used: {remedy}, and issue \
         another one if anybody may have read it"
    ))
}

/// Redacts the secrets that a message may quote because they were passed in place of a path, a name
/// or an address: private keys, tokens, and the passwords of URLs.
///
/// A SHA-256 hash looks like a token, so use [`redact_urls`] for text that may quote stored keys.
#[must_use]
pub fn redact(text: &str) -> String {
    let text = replace_all(text, find_private_key);
    redact_urls(&replace_all(&text, find_token)).into_owned()
}

/// Like [`redact`], but also redacts what looks like a line of a private key. That may hit an
/// unusual path too.
pub(crate) fn redact_with_base64(text: &str) -> String {
    replace_all(&redact(text), find_base64)
}

/// Redacts the passwords of URLs.
#[must_use]
pub fn redact_urls(text: &str) -> Cow<'_, str> {
    if !text.contains(['@', '?']) {
        return text.into();
    }
    let words = text.split_inclusive(char::is_whitespace);
    words.map(|word| replace_all(&redact_login(word), find_query_password)).collect()
}

/// Whether the name of a setting or parameter says that its value is a secret.
#[must_use]
pub fn names_secret(name: &str) -> bool {
    let name = name.trim().to_ascii_lowercase();
    ["passwd", "password", "requirepass", "secret", "token"].iter().any(|word| name.ends_with(word))
}

/// Replaces each range that `find` returns. The ranges must not be empty.
fn replace_all(mut text: &str, find: fn(&str) -> Option<Range<usize>>) -> String {
    let mut redacted = String::new();
    while let Some(secret) = find(text) {
        redacted.extend([&text[..secret.start], REDACTED]);
        text = &text[secret.end..];
    }
    redacted + text
}

/// A PEM section's lines may have been joined, escaped or cut off. Without its last line, it is taken
/// to reach up to the next punctuation.
fn find_private_key(text: &str) -> Option<Range<usize>> {
    let mut offsets = text.char_indices().map(|(offset, _)| offset);
    let start =
        offsets.find(|offset| KEY_PREFIXES.iter().any(|it| text[*offset..].starts_with(it)))?;
    let rest = &text[start..];
    let symbols = if rest.starts_with(PEM_PREFIX) { " \r\n\\+/=-" } else { "-" };
    let is_part = |ch: char| ch.is_ascii_alphanumeric() || symbols.contains(ch);
    let key = &rest[..rest.find(|ch| !is_part(ch)).unwrap_or(rest.len())];
    let is_complete = key.matches(PEM_PREFIX).count() == key.matches("-----END").count();
    let end = key.rfind("-----").filter(|_| is_complete).map(|dashes| dashes + "-----".len());
    Some(start..start + end.unwrap_or(key.len()))
}

/// Finds the first word that looks like at least 256 random bits in Base64.
#[must_use]
pub fn find_base64(text: &str) -> Option<Range<usize>> {
    let is_base64 = |ch: char| ch.is_ascii_alphanumeric() || "+/-_".contains(ch);
    let word = text.split(|ch| !is_base64(ch)).find(|word| looks_random(word))?;
    text.find(word).map(|start| start..start + word.len())
}

fn looks_random(word: &str) -> bool {
    let upper_count = word.bytes().filter(u8::is_ascii_uppercase).count();
    let lower_count = word.bytes().filter(u8::is_ascii_lowercase).count();
    word.len() >= MIN_BASE64_DIGITS && upper_count.min(lower_count) * MIXED_CASE_RATIO >= word.len()
}

/// Finds a word of hexadecimal digits. Container runtimes give such names to directories, so a word
/// beside a slash doesn't count.
fn find_token(text: &str) -> Option<Range<usize>> {
    let is_separator = |ch: char| !ch.is_ascii_alphanumeric() && ch != '/';
    let mut start = 0;
    for part in text.split_inclusive(is_separator) {
        let word = part.trim_end_matches(is_separator);
        if word.len() == TOKEN_HEX_DIGITS && word.bytes().all(|byte| byte.is_ascii_hexdigit()) {
            return Some(start..start + word.len());
        }
        start += part.len();
    }
    None
}

/// Redacts the password in `SCHEME://USER:PASSWORD@HOST` or `USER:PASSWORD@HOST:PORT`. It may
/// contain `@` and `/`.
fn redact_login(word: &str) -> Cow<'_, str> {
    let Some((login, address)) = word.rsplit_once('@') else { return word.into() };
    let starts_with_digit = |text: &str| text.starts_with(|ch: char| ch.is_ascii_digit());
    let user_start = match login.find("://") {
        Some(scheme_end) => scheme_end + "://".len(),
        None if address.split(':').skip(1).any(starts_with_digit) => 0,
        None => return word.into(),
    };
    match login[user_start..].split_once(':') {
        // After a slash, the `@` is part of a path.
        Some((user, _)) if !user.contains('/') => {
            format!("{}{user}:{REDACTED}@{address}", &login[..user_start]).into()
        }
        _ => word.into(),
    }
}

/// Finds what follows `?password=` in a word.
fn find_query_password(word: &str) -> Option<Range<usize>> {
    let query_start = word.find('?')?;
    let mut start = query_start;
    let end = word.trim_end().trim_end_matches(['"', '\'', ':']).len();
    for part in word[query_start..].split_inclusive('=') {
        start += part.len();
        if part.strip_suffix('=').is_some_and(names_secret) {
            return Some(start..end).filter(|range| !range.is_empty());
        }
    }
    None
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn secrets_are_redacted_and_the_message_is_kept() {
        let token = "5e".repeat(32);
        let pem = "-----BEGIN PRIVATE KEY-----\nMC4C+/=\n-----END PRIVATE KEY-----";
        for (secret, expected) in [
            (&*token, "*"),
            (&format!("{token}.key"), "*.key"),
            (&format!("{pem} is missing"), "* is missing"),
            (&pem[..34], "*"),
            (&pem.escape_default().to_string(), "*"),
            ("AGE-SECRET-KEY-1EXAMPLE is missing", "* is missing"),
            ("redis://ann:p@ss/w\u{f6}rd@db/0", "redis://ann:*@db/0"),
            ("'rediss://:sesame@db'", "'rediss://:*@db'"),
            ("ann:sesame@db:6379", "ann:*@db:6379"),
            ("redis://db/0?db=1&password=a=b", "redis://db/0?db=1&password=*"),
        ] {
            let message = |text: &str| format!("file {text}: not found");
            assert_eq!(redact(&message(secret)), message(&expected.replace('*', REDACTED)));
        }
    }

    #[test]
    fn paths_names_and_addresses_are_not_redacted() {
        for text in [
            &format!("/var/lib/docker/volumes/{}/_data", "5e".repeat(32)),
            "cluster 039304ac67eb780dae4cfc6dde7ee665",
            "log in with redis://USER@HOST:PORT",
            "URI:spiffe://example.com/{user},admin=email:ann@example.com: no such user",
            "did you mean ?token=",
        ] {
            assert_eq!(redact(text), text);
        }
    }
}
