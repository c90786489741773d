//! Splits commands into words with the quotation marks and comments of a POSIX shell. There are no
//! variables, patterns or pipes.

use std::ffi::OsString;
use std::os::unix::ffi::OsStringExt;

/// The words of a command, whose lines come one by one.
#[derive(Debug, Default)]
pub(super) struct Words {
    finished: Vec<OsString>,
    /// The word that isn't finished yet.
    word: Option<Vec<u8>>,
    place: Place,
}

/// Where the next byte stands.
#[derive(Clone, Copy, PartialEq, Eq, Debug, Default)]
enum Place {
    #[default]
    Plain,
    /// Between ' and ', where every byte stands for itself.
    Single,
    /// Between " and ".
    Double,
    Comment,
}

impl Words {
    /// Takes a line with its line break. Returns whether the command ends there.
    pub(super) fn add(&mut self, line: &[u8]) -> bool {
        let mut bytes = line.iter().copied();
        while let Some(byte) = bytes.next() {
            match (self.place, byte) {
                (Place::Plain | Place::Comment, b'\n') => {
                    self.place = Place::Plain;
                    self.end_word();
                    return true;
                }
                (Place::Comment, _) => {}
                (Place::Single, b'\'') | (Place::Double, b'"') => self.place = Place::Plain,
                (Place::Plain | Place::Double, b'\\') => match bytes.next() {
                    // The next line continues this one.
                    Some(b'\n') => return false,
                    Some(next) => {
                        if self.place == Place::Double && !b"$`\"\\".contains(&next) {
                            self.push(b'\\');
                        }
                        self.push(next);
                    }
                    None => self.push(b'\\'),
                },
                (Place::Plain, b'\'' | b'"') => {
                    self.place = if byte == b'"' { Place::Double } else { Place::Single };
                    // Even '' is a word.
                    self.word.get_or_insert_default();
                }
                (Place::Plain, b' ' | b'\t' | b'\r') => self.end_word(),
                (Place::Plain, b'#') if self.word.is_none() => self.place = Place::Comment,
                (_, byte) => self.push(byte),
            }
        }
        false
    }

    /// The words, after the last line. `None` if a quotation mark has no end.
    pub(super) fn finish(mut self) -> Option<Vec<OsString>> {
        self.end_word();
        matches!(self.place, Place::Plain | Place::Comment).then_some(self.finished)
    }

    fn push(&mut self, byte: u8) {
        self.word.get_or_insert_default().push(byte);
    }

    fn end_word(&mut self) {
        self.finished.extend(self.word.take().map(OsString::from_vec));
    }
}

/// Whether a text ends with a whole command. Otherwise further lines belong to it.
pub(super) fn is_complete(text: &str) -> bool {
    let text = format!("{text}\n");
    let mut words = Words::default();
    let mut is_complete = true;
    for line in text.split_inclusive('\n') {
        is_complete = words.add(line.as_bytes());
        if is_complete {
            words = Words::default();
        }
    }
    is_complete
}

#[cfg(test)]
mod tests {
    use std::os::unix::ffi::OsStrExt;

    use raft_ctl_core::output::shell_quoted;
    use rand::rngs::SmallRng;
    use rand::{RngExt, SeedableRng};

    use super::*;

    fn words(text: &str) -> Option<Vec<String>> {
        let mut words = Words::default();
        text.split_inclusive('\n').any(|line| words.add(line.as_bytes()));
        Some(words.finish()?.into_iter().map(|word| word.into_string().unwrap()).collect())
    }

    #[test]
    fn words_are_those_of_a_posix_shell() {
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
            assert_eq!(words(text).unwrap(), expected, "{text}");
        }
        assert!(is_complete("get a") && is_complete("# don't \\") && is_complete("get 'a\nb'"));
        assert!(
            !is_complete("get 'a") && !is_complete("get a \\") && !is_complete("get a\nget 'b")
        );
        assert_eq!(words("put 'a"), None);
        assert_eq!(words("put \"a'"), None);
    }

    #[test]
    fn any_quoted_text_comes_back() {
        let mut random = SmallRng::seed_from_u64(5);
        for _ in 0..2000 {
            let length = random.random_range(0..12);
            let letters = ['a', ' ', '\'', '"', '\\', '#', '$', '\u{e9}'];
            let text: String = (0..length).map(|_| letters[random.random_range(0..8)]).collect();
            let mut quoted = Words::default();
            quoted.add(shell_quoted(text.as_bytes()).as_bytes());
            let found = quoted.finish().unwrap();
            assert_eq!(found.len(), 1);
            assert_eq!(found[0].as_bytes(), text.as_bytes());
        }
    }
}
