//! Splits commands into words, following the quoting and comment rules of a POSIX shell. Variables,
//! globs and pipes aren't supported.
//!
//! shlex and shell-words can't tell where a command ends in a pipe or at the prompt. shlex also
//! makes an empty argument of an indented continuation line, and shell-words needs UTF-8.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// Splits one command into words. The input is fed line by line.
#[derive(Debug, Default)]
pub(super) struct WordSplitter {
    words: Vec<OsString>,
    current_word: Option<Vec<u8>>,
    state: LexState,
}

/// The context in which the next byte is interpreted.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum LexState {
    #[default]
    Unquoted,
    /// Inside single quotes, where every byte is literal.
    SingleQuoted,
    /// Inside double quotes.
    DoubleQuoted,
    Comment,
}

impl WordSplitter {
    /// Consumes a line, including its line break. Returns whether the line completes the command.
    pub(super) fn feed_line(&mut self, line: &[u8]) -> bool {
        let mut bytes = line.iter().copied();
        while let Some(byte) = bytes.next() {
            match (self.state, byte) {
                (LexState::Unquoted | LexState::Comment, b'\n') => {
                    self.state = LexState::Unquoted;
                    self.finish_word();
                    return true;
                }
                (LexState::Comment, _) => {}
                (LexState::SingleQuoted, b'\'') | (LexState::DoubleQuoted, b'"') => {
                    self.state = LexState::Unquoted
                }
                (LexState::Unquoted | LexState::DoubleQuoted, b'\\') => match bytes.next() {
                    // The next line continues this one.
                    Some(b'\n') => return false,
                    Some(next) => {
                        if self.state == LexState::DoubleQuoted && !b"$`\"\\".contains(&next) {
                            self.push(b'\\');
                        }
                        self.push(next);
                    }
                    None => self.push(b'\\'),
                },
                (LexState::Unquoted, b'\'' | b'"') => {
                    self.state =
                        if byte == b'"' { LexState::DoubleQuoted } else { LexState::SingleQuoted };
                    // Even '' is a word.
                    self.current_word.get_or_insert_default();
                }
                (LexState::Unquoted, b' ' | b'\t' | b'\r') => self.finish_word(),
                (LexState::Unquoted, b'#') if self.current_word.is_none() => {
                    self.state = LexState::Comment
                }
                (_, byte) => self.push(byte),
            }
        }
        false
    }

    /// Returns the words after the last line was fed, or `None` if a quote isn't closed.
    pub(super) fn finish(mut self) -> Option<Vec<OsString>> {
        self.finish_word();
        matches!(self.state, LexState::Unquoted | LexState::Comment).then_some(self.words)
    }

    fn push(&mut self, byte: u8) {
        self.current_word.get_or_insert_default().push(byte);
    }

    fn finish_word(&mut self) {
        self.words.extend(self.current_word.take().map(OsString::from_vec));
    }
}

/// Whether `text` ends with a complete command, and so needs no continuation line.
pub(super) fn is_complete(text: &str) -> bool {
    let text = format!("{text}\n");
    let mut splitter = WordSplitter::default();
    let mut is_complete = true;
    for line in text.split_inclusive('\n') {
        is_complete = splitter.feed_line(line.as_bytes());
        if is_complete {
            splitter = WordSplitter::default();
        }
    }
    is_complete
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;

    use raft_ctl_core::output::shell_quote;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn split_words(text: &str) -> Option<Vec<String>> {
        let mut splitter = WordSplitter::default();
        text.split_inclusive('\n').any(|line| splitter.feed_line(line.as_bytes()));
        Some(splitter.finish()?.into_iter().map(|word| word.into_string().unwrap()).collect())
    }

    #[test]
    fn splitting_follows_posix_shell_rules() {
        for (text, expected) in [
            ("get  a\t b", &["get", "a", "b"][..]),
            ("put 'a b' \"c 'd'\" ''", &["put", "a b", "c 'd'", ""]),
            ("a'b'\"c\"d", &["abcd"]),
            (r#"\a\ \' "\a \" \\ \$" '\a'"#, &["a '", r#"\a " \ $"#, r"\a"]),
            ("put a \\\n  b\nnext", &["put", "a", "b"]),
            ("put 'a\nb' \"c\\\nd\"", &["put", "a\nb", "cd"]),
            ("a#b # c 'd", &["a#b"]),
            ("# only \\\nnext", &[]),
            ("a\r\n", &["a"]),
        ] {
            assert_eq!(split_words(text).unwrap(), expected, "{text}");
        }
        assert!(is_complete("get a") && is_complete("# don't \\") && is_complete("get 'a\nb'"));
        assert!(
            !is_complete("get 'a") && !is_complete("get a \\") && !is_complete("get a\nget 'b")
        );
        assert_eq!(split_words("put 'a"), None);
        assert_eq!(split_words("put \"a'"), None);
    }

    #[test]
    fn shell_quoted_text_round_trips() {
        let mut rng = SmallRng::seed_from_u64(5);
        for _ in 0..2000 {
            let length = rng.random_range(0..12);
            let alphabet = ['a', ' ', '\'', '"', '\\', '#', '$', '\u{e9}'];
            let text: String = (0..length).map(|_| alphabet[rng.random_range(0..8)]).collect();
            let mut splitter = WordSplitter::default();
            splitter.feed_line(shell_quote(text.as_bytes()).as_bytes());
            let words = splitter.finish().unwrap();
            assert_eq!(words.len(), 1);
            assert_eq!(words[0].as_bytes(), text.as_bytes());
        }
    }
}
