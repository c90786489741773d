//! Transactions as text: what `txn` reads. What the log's listing shows looks the same.
//!
//! ```text
//! if version(config) = 3; number(stock) >= 10; absent(lock)
//! then put config "new value"; incr changes
//! else get config
//! ```

mod show;

use raft_ctl_args::time;
use raft_model::Index;
use raft_state::kv::{
    Action, Comparand, Condition, KeyRange, Lifetime, MAX_TIME_TO_LIVE, Operation, Sign,
    TransactionBuilder,
};

pub use self::show::{show, show_action, show_condition, show_lifetime};
use crate::error::CliError;
use crate::input;
use crate::output;

#[derive(Debug, Default)]
pub struct Parsed {
    pub builder: TransactionBuilder,
    /// Warnings: parts that probably don't mean what was intended.
    pub warnings: Vec<String>,
}

/// Parses a transaction. An error names the line, and what was expected there.
pub fn parse(text: &str) -> Result<Parsed, CliError> {
    let mut reader = Reader { text, at: 0, parsed: Parsed::default() };
    let Err(expected) = reader.transaction() else { return Ok(reader.parsed) };
    let before = &text[..reader.at];
    let line = LINE_ENDS.map(|end| before.matches(end).count()).into_iter().max().unwrap_or(0) + 1;
    let rest = text[reader.at..].lines().next().unwrap_or_default().trim();
    let found = match rest {
        "" => "the end".to_owned(),
        rest => output::quoted_within(rest.as_bytes(), 40),
    };
    Err(CliError::usage(format!("line {line}: expected {expected}, found {found}"))
        .details(reader.parsed.warnings)
        .hint("`raft-ctl txn --help` shows the form; nothing was sent"))
}

/// The part of a transaction that is being parsed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Part {
    /// Before `if`, `then` or `else`: steps without a condition.
    Beginning,
    If,
    Then,
    Else,
}

struct Reader<'a> {
    text: &'a str,
    at: usize,
    parsed: Parsed,
}

type Read<T> = Result<T, &'static str>;

/// The highest number in a condition on how many keys there are, a little below the cluster's limit.
const MAX_COUNT: u32 = 1000;

impl<'a> Reader<'a> {
    fn transaction(&mut self) -> Read<()> {
        let mut part = Part::Beginning;
        loop {
            self.skip(|letter| letter.is_whitespace() || letter == ';');
            if self.rest().is_empty() {
                return Ok(());
            }
            let next = [("if", Part::If), ("then", Part::Then), ("else", Part::Else)]
                .into_iter()
                .find(|(word, _)| self.begins_with_word(word));
            match next {
                Some((word, next)) if next > part => {
                    part = next;
                    self.at += word.len();
                    continue;
                }
                Some(_) => return Err("`if`, `then` and `else` once each, in this order"),
                None => {}
            }
            match part {
                Part::If => self.condition()?,
                Part::Else => self.step(|builder, step| _ = builder.otherwise_do(step))?,
                Part::Beginning | Part::Then => {
                    part = Part::Then;
                    self.step(|builder, step| _ = builder.then_do(step))?;
                }
            }
            self.end_of_statement(part)?;
        }
    }

    fn condition(&mut self) -> Read<()> {
        let subject = self.keyword(
            &["value", "number", "version", "modified", "exists", "absent", "keys"],
            "value(KEY), number(KEY), version(KEY), modified(KEY), exists(KEY), absent(KEY) or \
             keys(PREFIX)",
        )?;
        self.mark('(', "( and a key")?;
        let key = &self.key()?[..];
        self.mark(')', ")")?;
        if matches!(subject, "exists" | "absent") {
            self.parsed.builder.require(&match subject {
                "exists" => Condition::present(key),
                _ => Condition::absent(key),
            });
            return Ok(());
        }
        let before_sign = self.at;
        let sign = self.sign()?;
        if subject == "keys" {
            let count = self.expect("a whole number from 0 to 1000", |reader| {
                reader.plain_word().parse().ok().filter(|count| *count <= MAX_COUNT)
            })?;
            return self.count(key, sign, count).inspect_err(|_| self.at = before_sign);
        }
        let value;
        let operand = match subject {
            "value" => {
                value = self.word().ok_or("a value")?;
                Comparand::Value(&value)
            }
            "number" => Comparand::Number(self.number("a whole number")?),
            "version" => Comparand::Version(self.number("a version")?),
            _ => Comparand::ModIndex(Index(self.number("an index")?)),
        };
        self.parsed.builder.require(&Condition { key, sign, operand });
        Ok(())
    }

    /// Requires that this many keys begin with `prefix`.
    fn count(&mut self, prefix: &[u8], sign: Sign, count: u32) -> Read<()> {
        let range = KeyRange::prefix(prefix);
        let to = range.to().unwrap_or_default();
        let mut require = |sign, keys| {
            let operand = Comparand::Range { to, keys, newest: Index::ZERO };
            self.parsed.builder.require(&Condition { key: prefix, sign, operand });
        };
        // The cluster compares the count together with the newest index, which is 0 only if there
        // are no keys. So only these signs depend on the count alone.
        let next = count + 1;
        match sign {
            Sign::Less | Sign::AtLeast => require(sign, count),
            Sign::AtMost => require(Sign::Less, next),
            Sign::Greater => require(Sign::AtLeast, next),
            Sign::Equal if count > 0 => {
                require(Sign::AtLeast, count);
                require(Sign::Less, next);
            }
            Sign::Equal => require(Sign::Equal, 0),
            _ => return Err("=, <, <=, > or >= after keys(PREFIX)"),
        }
        Ok(())
    }

    fn step(&mut self, add: impl FnOnce(&mut TransactionBuilder, &Action<'_>)) -> Read<()> {
        let expected = "get KEY, put KEY VALUE, del KEY, incr KEY or ttl KEY TIME";
        let verb = self.keyword(&["get", "put", "del", "incr", "ttl"], expected)?;
        let key = &self.key()?[..];
        let value;
        let operation = match verb {
            "get" => {
                add(&mut self.parsed.builder, &Action::Get { key });
                return Ok(());
            }
            "del" => Operation::Delete { key },
            "incr" => {
                let by = match self.is_at_end_of_statement() {
                    true => 1,
                    false => self.number("a whole number")?,
                };
                Operation::Increment { key, by }
            }
            "ttl" => Operation::SetLifetime { key, lifetime: self.lifetime()? },
            _ => {
                value = self.word().ok_or("a value")?;
                match self.take_word("for") {
                    false => Operation::Put { key, value: &value },
                    true => Operation::PutFor { key, value: &value, lifetime: self.lifetime()? },
                }
            }
        };
        add(&mut self.parsed.builder, &Action::Change(operation));
        Ok(())
    }

    fn lifetime(&mut self) -> Read<Lifetime> {
        self.expect("a time as 30s, `ever` or `session`", |reader| match reader.plain_word() {
            word if word.eq_ignore_ascii_case("ever") => Some(Lifetime::Permanent),
            word if word.eq_ignore_ascii_case("session") => Some(Lifetime::Session),
            word => {
                // A time from the log may need several units, or finer ones.
                let time = time(word).or_else(|_| humantime::parse_duration(word)).ok()?;
                (!time.is_zero() && time <= MAX_TIME_TO_LIVE).then_some(Lifetime::TimeToLive(time))
            }
        })
    }

    fn sign(&mut self) -> Read<Sign> {
        self.skip(is_space);
        // Reads the whole sign, so that `=>` isn't taken for `=` and a value that begins with `>`.
        let rest = self.rest();
        let first = usize::from(rest.starts_with(['=', '!', '<', '>']));
        let more = rest[first..].find(|letter| !matches!(letter, '=' | '<' | '>' | '~'));
        let sign = &rest[..first + more.unwrap_or(rest.len() - first)];
        let ours = if sign == "==" { "=" } else { sign };
        let found = Sign::ALL.iter().find(|known| known.symbol() == ours);
        let found = found.ok_or(
            "=, !=, <, <=, > or >= (put a value that begins with one of these in quotation marks)",
        )?;
        self.at += sign.len();
        Ok(*found)
    }

    fn number<T: std::str::FromStr>(&mut self, expected: &'static str) -> Read<T> {
        self.expect(expected, |reader| reader.plain_word().parse().ok())
    }

    fn key(&mut self) -> Read<Vec<u8>> {
        let is_key = |word: &Vec<u8>| input::check_key(word).is_ok();
        self.expect("a key of 1 to 4096 bytes", |reader| reader.word().filter(is_key))
    }

    /// One of these words, in any letter case.
    fn keyword(&mut self, known: &[&'static str], expected: &'static str) -> Read<&'static str> {
        self.expect(expected, |reader| {
            let word = reader.plain_word();
            known.iter().copied().find(|known| known.eq_ignore_ascii_case(word))
        })
    }

    /// Goes back if `read` fails, so that the error shows what was found instead.
    fn expect<T>(&mut self, what: &'static str, read: impl Fn(&mut Self) -> Option<T>) -> Read<T> {
        self.skip(is_space);
        let start = self.at;
        read(self).ok_or(what).inspect_err(|_| self.at = start)
    }

    /// A word, or the text between quotation marks.
    fn word(&mut self) -> Option<Vec<u8>> {
        self.skip(is_space);
        if !self.rest().starts_with('"') {
            let word = self.plain_word();
            if word.starts_with(OTHER_QUOTES) {
                self.parsed.warnings.push(format!(
                    "the quotation marks in {} become part of the text: only \"these\" are removed",
                    output::quoted(word.as_bytes())
                ));
            }
            return (!word.is_empty()).then(|| word.into());
        }
        let (bytes, length) = output::unquoted(self.rest())?;
        self.at += length;
        Some(bytes)
    }

    fn plain_word(&mut self) -> &'a str {
        let start = self.at;
        self.skip(|letter| !letter.is_whitespace() && !matches!(letter, '(' | ')' | ';' | '"'));
        &self.text[start..self.at]
    }

    fn mark(&mut self, mark: char, expected: &'static str) -> Read<()> {
        self.skip(is_space);
        if !self.rest().starts_with(mark) {
            return Err(expected);
        }
        self.at += mark.len_utf8();
        Ok(())
    }

    fn end_of_statement(&mut self, part: Part) -> Read<()> {
        if self.is_at_end_of_statement() {
            return Ok(());
        }
        match part {
            Part::If if self.take_word("and") => Ok(()),
            Part::If => Err("`and`, ; or a new line"),
            _ => Err("; or a new line"),
        }
    }

    fn is_at_end_of_statement(&mut self) -> bool {
        self.skip(is_space);
        self.rest().is_empty() || self.rest().starts_with([';', '\n', '\r'])
    }

    /// Skips this keyword if it comes next.
    fn take_word(&mut self, word: &str) -> bool {
        self.skip(is_space);
        let is_next = self.begins_with_word(word);
        self.at += if is_next { word.len() } else { 0 };
        is_next
    }

    /// Whether this keyword comes next, in any letter case.
    fn begins_with_word(&self, word: &str) -> bool {
        let Some((found, behind)) = self.rest().split_at_checked(word.len()) else { return false };
        found.eq_ignore_ascii_case(word)
            && behind.chars().next().is_none_or(|letter| letter.is_whitespace())
    }

    fn skip(&mut self, skips: impl Fn(char) -> bool) {
        let rest = self.rest();
        self.at += rest.find(|letter| !skips(letter)).unwrap_or(rest.len());
    }

    fn rest(&self) -> &str {
        &self.text[self.at..]
    }
}

/// Quotation marks that word processors and other languages use.
const OTHER_QUOTES: [char; 9] =
    ['\'', '`', '\u{2018}', '\u{201a}', '\u{201c}', '\u{201d}', '\u{201e}', '\u{ab}', '\u{bb}'];

const LINE_ENDS: [char; 2] = ['\n', '\r'];

fn is_space(letter: char) -> bool {
    letter.is_whitespace() && !LINE_ENDS.contains(&letter)
}

#[cfg(test)]
mod tests {
    use raft_model::LogTime;

    use super::*;

    fn again(text: &str) -> String {
        show(&parse(text).unwrap().builder.transaction().unwrap())
    }

    #[test]
    fn what_is_shown_is_read_as_the_same() {
        for (text, shown) in [
            ("put a b", r#"then put "a" "b""#),
            ("put a b; get a", r#"then put "a" "b"; get "a""#),
            (
                "if version(config) = 3\nthen\n  put config \"new value\"\n  incr changes\nelse\n  \
                 get config",
                r#"if version("config") = 3; then put "config" "new value"; incr "changes" 1; else get "config""#,
            ),
            (
                "if absent(l) and exists(\"a b\") and value(v)!=\"\"; modified(k) < 9; then get k",
                r#"if absent("l") and exists("a b") and value("v") != "" and modified("k") < 9; then get "k""#,
            ),
            (
                r#"if value("\n\x00\xff\u{1b}\"") > "\\"; then del "k""#,
                r#"if value("\n\u{0}\xff\u{1b}\"") > "\\"; then del "k""#,
            ),
            ("put k v for 1m30s; ttl k ever", r#"then put "k" "v" for 1m30s; ttl "k" ever"#),
            ("put k v for session", r#"then put "k" "v" for session"#),
            ("incr k -5", r#"then incr "k" -5"#),
            (
                "if value(s) <=5 and value(s)>= 5 and value(s) ==9; version(s)<=3; then get s",
                r#"if value("s") <= "5" and value("s") >= "5" and value("s") = "9" and version("s") <= 3; then get "s""#,
            ),
            (
                "if number(stock) < 10 and number(debt)>=-3; then get stock",
                r#"if number("stock") < 10 and number("debt") >= -3; then get "stock""#,
            ),
            (
                "If Version(C) = 3 AND absent(L)\r\nTHEN\r\n\r\nPut C New FOR Ever\r\nElse Get C\r\n",
                r#"if version("C") = 3 and absent("L"); then put "C" "New" for ever; else get "C""#,
            ),
            (
                "if keys(a/) = 0 and keys(b) < 5 and keys(b)>=2; then get a",
                r#"if keys("a/") = 0 and keys("b") < 5 and keys("b") >= 2; then get "a""#,
            ),
            (
                "if keys(a) <= 4 and keys(b) > 4 and keys(\"\\xff\") = 3; then get a",
                r#"if keys("a") < 5 and keys("b") >= 5 and keys("\xff") >= 3 and keys("\xff") < 4; then get "a""#,
            ),
            ("put a b\rget a\r", r#"then put "a" "b"; get "a""#),
            ("if value(k) =!x; then get k", r#"if value("k") = "!x"; then get "k""#),
        ] {
            assert_eq!(again(text), shown);
            assert_eq!(again(shown), shown);
        }
    }

    #[test]
    fn what_only_other_clients_send_is_shown_too() {
        let mut nested = TransactionBuilder::default();
        let mod_index = Index(7);
        let expires_at = LogTime(9);
        let operand = Comparand::State { mod_index, expires_at };
        nested.require(&Condition { key: b"k", sign: Sign::Equal, operand });
        nested.then_do(&Action::Replace { key: b"k", value: b"v w" });
        let mut builder = TransactionBuilder::default();
        builder.then_do(&Action::Nested(nested.transaction().unwrap()));
        builder.otherwise_do(&Action::Get { key: b"k" });
        assert_eq!(
            show(&builder.transaction().unwrap()),
            r#"then (if state("k") = modified 7 expires 9; then replace "k" "v w"); else get "k""#
        );
    }

    #[test]
    fn a_mistake_names_its_line_and_what_was_expected() {
        let mistake = |text: &str| parse(text).unwrap_err().json().replace("\\\"", "'");
        assert!(mistake("put a b\nput c").contains("line 2: expected a value, found the end"));
        assert!(mistake("if version(k) = x").contains("expected a version, found 'x'"));
        assert!(mistake("if k = 3").contains("expected value(KEY)"));
        assert!(mistake("then get a; if absent(b)").contains("in this order"));
        assert!(mistake("get a b").contains("expected ; or a new line, found 'b'"));
        assert!(mistake("put k v for 3").contains("expected a time"));
        assert!(mistake("put \"k v").contains("expected a key"));
        assert!(mistake("if keys(k) != 1").contains("expected =, <, <=, > or >= after keys"));
        assert!(
            mistake("if keys(k) < -1")
                .contains("expected a whole number from 0 to 1000, found '-1'")
        );
        assert!(mistake("if keys(k) = 1001").contains("to 1000, found '1001'"));
        assert!(mistake("if number(k) < ten").contains("expected a whole number, found 'ten'"));
        for sign in ["=~", "=<", "=>", "<>", "===", "!==", "!", "\u{2264}", "eq"] {
            let text = mistake(&format!("if value(k) {sign} 5"));
            assert!(text.contains("line 1: expected =, !=, <, <=, > or >="), "{text}");
            assert!(text.contains(&format!("found '{sign} 5'")), "{text}");
        }
    }

    #[test]
    fn quotation_marks_that_mean_nothing_are_taken_as_they_are_and_warned_of() {
        let parsed = parse("put k 'hello'; put l \u{201c}hello\u{201d}; put m don't").unwrap();
        assert_eq!(parsed.warnings.len(), 2, "{:?}", parsed.warnings);
        assert!(parsed.warnings[0].starts_with("the quotation marks in \"'hello'\" become part"));
        let shown = show(&parsed.builder.transaction().unwrap());
        assert!(
            shown.starts_with("then put \"k\" \"'hello'\"; put \"l\" \"\u{201c}hello"),
            "{shown}"
        );
        let error = parse("put k 'new value'").unwrap_err().json();
        assert!(error.contains("the quotation marks in \\\"'new\\\" become part"), "{error}");
    }
}
