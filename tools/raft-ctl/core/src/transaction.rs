//! Parses the transaction syntax of `raft-ctl txn`. Log listings print transactions in the same
//! syntax.
//!
//! ```text
//! if version(config) = 3; number(stock) >= 10; absent(lock)
//! then put config "new value"; incr changes
//! else get config
//! ```

mod display;

use raft_model::Index;
use raft_ops::duration::parse_precise_duration;
use raft_state::kv::{
    Action, Comparand, CompareOp, Condition, ExpiryPolicy, KeyRange, MAX_TIME_TO_LIVE, Operation,
    TransactionBuilder,
};

pub use self::display::{
    format_action, format_condition, format_expiry_policy, format_transaction,
};
use crate::error::CliError;
use crate::input;
use crate::output;

#[derive(Debug, Default)]
pub struct ParsedTransaction {
    pub builder: TransactionBuilder,
    /// Warnings about input that is valid but probably unintended.
    pub warnings: Vec<String>,
}

/// Parses a transaction. An error names the line, and what was expected there.
pub fn parse(text: &str) -> Result<ParsedTransaction, CliError> {
    let mut parser = Parser { text, pos: 0, parsed: ParsedTransaction::default() };
    let Err(expected) = parser.parse_transaction() else { return Ok(parser.parsed) };
    let consumed = &text[..parser.pos];
    // Lines may end with LF, CR or CRLF. Taking the larger count avoids counting CRLF twice.
    let line_number = LINE_TERMINATORS
        .map(|terminator| consumed.matches(terminator).count())
        .into_iter()
        .max()
        .unwrap_or(0)
        + 1;
    let rest = text[parser.pos..].lines().next().unwrap_or_default().trim();
    let found = match rest {
        "" => "the end".to_owned(),
        rest => output::quote_truncated(rest.as_bytes(), 40),
    };
    Err(CliError::usage(format!("line {line_number}: expected {expected}, found {found}"))
        .details(parser.parsed.warnings)
        .hint("`raft-ctl txn --help` shows the syntax; nothing was sent"))
}

/// The clause that is being parsed.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
enum Clause {
    /// Before `if`, `then` or `else`: steps without a condition.
    Start,
    If,
    Then,
    Else,
}

struct Parser<'a> {
    text: &'a str,
    pos: usize,
    parsed: ParsedTransaction,
}

/// The error describes the input that was expected.
type ParseResult<T> = Result<T, &'static str>;

/// The largest count allowed in a `keys(PREFIX)` condition. It is slightly below the cluster's
/// limit.
const MAX_KEY_COUNT: u32 = 1000;

impl<'a> Parser<'a> {
    fn parse_transaction(&mut self) -> ParseResult<()> {
        let mut clause = Clause::Start;
        loop {
            self.skip_while(|ch| ch.is_whitespace() || ch == ';');
            if self.rest().is_empty() {
                return Ok(());
            }
            let next_clause = [("if", Clause::If), ("then", Clause::Then), ("else", Clause::Else)]
                .into_iter()
                .find(|(keyword, _)| self.is_at_keyword(keyword));
            match next_clause {
                Some((keyword, next_clause)) if next_clause > clause => {
                    clause = next_clause;
                    self.pos += keyword.len();
                    continue;
                }
                Some(_) => return Err("`if`, `then` and `else` once each, in this order"),
                None => {}
            }
            match clause {
                Clause::If => self.parse_condition()?,
                Clause::Else => self.parse_step(|builder, step| _ = builder.otherwise_do(step))?,
                Clause::Start | Clause::Then => {
                    clause = Clause::Then;
                    self.parse_step(|builder, step| _ = builder.then_do(step))?;
                }
            }
            self.expect_end_of_statement(clause)?;
        }
    }

    fn parse_condition(&mut self) -> ParseResult<()> {
        let subject = self.parse_keyword(
            &["value", "number", "version", "modified", "exists", "absent", "keys"],
            "value(KEY), number(KEY), version(KEY), modified(KEY), exists(KEY), absent(KEY) or \
             keys(PREFIX)",
        )?;
        self.expect_char('(', "( and a key")?;
        let key = &self.parse_key()?[..];
        self.expect_char(')', ")")?;
        if matches!(subject, "exists" | "absent") {
            self.parsed.builder.require(&match subject {
                "exists" => Condition::present(key),
                _ => Condition::absent(key),
            });
            return Ok(());
        }
        let operator_pos = self.pos;
        let operator = self.parse_operator()?;
        if subject == "keys" {
            let count = self.expect("a whole number from 0 to 1000", |parser| {
                parser.parse_bare_word().parse().ok().filter(|count| *count <= MAX_KEY_COUNT)
            })?;
            return self
                .require_key_count(key, operator, count)
                .inspect_err(|_| self.pos = operator_pos);
        }
        let value;
        let operand = match subject {
            "value" => {
                value = self.parse_string().ok_or("a value")?;
                Comparand::Value(&value)
            }
            "number" => Comparand::Number(self.parse_number("a whole number")?),
            "version" => Comparand::Version(self.parse_number("a version")?),
            _ => Comparand::ModIndex(Index(self.parse_number("an index")?)),
        };
        self.parsed.builder.require(&Condition { key, sign: operator, operand });
        Ok(())
    }

    /// Adds conditions that compare the number of keys under `prefix` with `count`.
    fn require_key_count(
        &mut self,
        prefix: &[u8],
        operator: CompareOp,
        count: u32,
    ) -> ParseResult<()> {
        let range = KeyRange::prefix(prefix);
        let range_end = range.end().unwrap_or_default();
        let mut require = |operator, key_count| {
            let operand = Comparand::Range { to: range_end, keys: key_count, newest: Index::ZERO };
            self.parsed.builder.require(&Condition { key: prefix, sign: operator, operand });
        };
        // A range condition compares the key count together with the newest modification index in
        // the range, which is 0 only if there are no keys. With `newest` set to 0, only `<`, `>=`
        // and `= 0` depend on the count alone, so the other comparisons are rewritten to these.
        let next_count = count + 1;
        match operator {
            CompareOp::Less | CompareOp::AtLeast => require(operator, count),
            CompareOp::AtMost => require(CompareOp::Less, next_count),
            CompareOp::Greater => require(CompareOp::AtLeast, next_count),
            CompareOp::Equal if count > 0 => {
                require(CompareOp::AtLeast, count);
                require(CompareOp::Less, next_count);
            }
            CompareOp::Equal => require(CompareOp::Equal, 0),
            _ => return Err("=, <, <=, > or >= after keys(PREFIX)"),
        }
        Ok(())
    }

    fn parse_step(
        &mut self,
        add_step: impl FnOnce(&mut TransactionBuilder, &Action<'_>),
    ) -> ParseResult<()> {
        let expected = "get KEY, put KEY VALUE, del KEY, incr KEY or ttl KEY TIME";
        let verb = self.parse_keyword(&["get", "put", "del", "incr", "ttl"], expected)?;
        let key = &self.parse_key()?[..];
        let value;
        let operation = match verb {
            "get" => {
                add_step(&mut self.parsed.builder, &Action::Get { key });
                return Ok(());
            }
            "del" => Operation::Delete { key },
            "incr" => {
                let delta = if self.is_at_end_of_statement() {
                    1
                } else {
                    self.parse_number("a whole number")?
                };
                Operation::Increment { key, by: delta }
            }
            "ttl" => Operation::SetLifetime { key, lifetime: self.parse_expiry()? },
            _ => {
                value = self.parse_string().ok_or("a value")?;
                if self.eat_keyword("for") {
                    Operation::PutFor { key, value: &value, lifetime: self.parse_expiry()? }
                } else {
                    Operation::Put { key, value: &value }
                }
            }
        };
        add_step(&mut self.parsed.builder, &Action::Change(operation));
        Ok(())
    }

    fn parse_expiry(&mut self) -> ParseResult<ExpiryPolicy> {
        self.expect("a time as 30s, `ever` or `session`", |parser| match parser.parse_bare_word() {
            word if word.eq_ignore_ascii_case("ever") => Some(ExpiryPolicy::Permanent),
            word if word.eq_ignore_ascii_case("session") => Some(ExpiryPolicy::Session),
            word => {
                // A duration copied from a log listing may have several units, or finer ones.
                let ttl = parse_precise_duration(word)?;
                (!ttl.is_zero() && ttl <= MAX_TIME_TO_LIVE).then_some(ExpiryPolicy::TimeToLive(ttl))
            }
        })
    }

    fn parse_operator(&mut self) -> ParseResult<CompareOp> {
        self.skip_while(is_inline_whitespace);
        // Read the whole operator, so that `=>` isn't parsed as `=` followed by a value that starts
        // with `>`.
        let rest = self.rest();
        let head_len = usize::from(rest.starts_with(['=', '!', '<', '>']));
        let tail_len = rest[head_len..].find(|ch| !matches!(ch, '=' | '<' | '>' | '~'));
        let symbol = &rest[..head_len + tail_len.unwrap_or(rest.len() - head_len)];
        let normalized = if symbol == "==" { "=" } else { symbol };
        let operator = CompareOp::ALL.iter().find(|candidate| candidate.symbol() == normalized);
        let operator = operator.ok_or(
            "=, !=, <, <=, > or >= (put a value that begins with one of these in quotation marks)",
        )?;
        self.pos += symbol.len();
        Ok(*operator)
    }

    fn parse_number<T: std::str::FromStr>(&mut self, expected: &'static str) -> ParseResult<T> {
        self.expect(expected, |parser| parser.parse_bare_word().parse().ok())
    }

    fn parse_key(&mut self) -> ParseResult<Vec<u8>> {
        let is_key = |word: &Vec<u8>| input::validate_key(word).is_ok();
        self.expect("a key of 1 to 4096 bytes", |parser| parser.parse_string().filter(is_key))
    }

    /// Parses one of `keywords`, ignoring case.
    fn parse_keyword(
        &mut self,
        keywords: &[&'static str],
        expected: &'static str,
    ) -> ParseResult<&'static str> {
        self.expect(expected, |parser| {
            let word = parser.parse_bare_word();
            keywords.iter().copied().find(|keyword| keyword.eq_ignore_ascii_case(word))
        })
    }

    /// Runs `parse`, and backtracks if it fails, so that the error shows what was found instead.
    fn expect<T>(
        &mut self,
        expected: &'static str,
        parse: impl Fn(&mut Self) -> Option<T>,
    ) -> ParseResult<T> {
        self.skip_while(is_inline_whitespace);
        let start = self.pos;
        parse(self).ok_or(expected).inspect_err(|_| self.pos = start)
    }

    /// Parses a bare word or a double-quoted string.
    fn parse_string(&mut self) -> Option<Vec<u8>> {
        self.skip_while(is_inline_whitespace);
        if !self.rest().starts_with('"') {
            let word = self.parse_bare_word();
            if word.starts_with(UNSUPPORTED_QUOTES) {
                self.parsed.warnings.push(format!(
                    "the quotation marks in {} become part of the text: only \"these\" are removed",
                    output::quote(word.as_bytes())
                ));
            }
            return (!word.is_empty()).then(|| word.into());
        }
        let (bytes, length) = output::unquote(self.rest())?;
        self.pos += length;
        Some(bytes)
    }

    fn parse_bare_word(&mut self) -> &'a str {
        let start = self.pos;
        self.skip_while(|ch| !ch.is_whitespace() && !matches!(ch, '(' | ')' | ';' | '"'));
        &self.text[start..self.pos]
    }

    fn expect_char(&mut self, ch: char, expected: &'static str) -> ParseResult<()> {
        self.skip_while(is_inline_whitespace);
        if !self.rest().starts_with(ch) {
            return Err(expected);
        }
        self.pos += ch.len_utf8();
        Ok(())
    }

    fn expect_end_of_statement(&mut self, clause: Clause) -> ParseResult<()> {
        if self.is_at_end_of_statement() {
            return Ok(());
        }
        match clause {
            Clause::If if self.eat_keyword("and") => Ok(()),
            Clause::If => Err("`and`, ; or a new line"),
            _ => Err("; or a new line"),
        }
    }

    fn is_at_end_of_statement(&mut self) -> bool {
        self.skip_while(is_inline_whitespace);
        self.rest().is_empty() || self.rest().starts_with([';', '\n', '\r'])
    }

    /// Consumes the keyword if it comes next.
    fn eat_keyword(&mut self, keyword: &str) -> bool {
        self.skip_while(is_inline_whitespace);
        let is_next = self.is_at_keyword(keyword);
        self.pos += if is_next { keyword.len() } else { 0 };
        is_next
    }

    /// Whether the keyword comes next, ignoring case.
    fn is_at_keyword(&self, keyword: &str) -> bool {
        let Some((head, tail)) = self.rest().split_at_checked(keyword.len()) else { return false };
        head.eq_ignore_ascii_case(keyword)
            && tail.chars().next().is_none_or(|ch| ch.is_whitespace())
    }

    fn skip_while(&mut self, predicate: impl Fn(char) -> bool) {
        let rest = self.rest();
        self.pos += rest.find(|ch| !predicate(ch)).unwrap_or(rest.len());
    }

    fn rest(&self) -> &str {
        &self.text[self.pos..]
    }
}

/// Quotation marks that word processors and other languages use.
const UNSUPPORTED_QUOTES: [char; 9] =
    ['\'', '`', '\u{2018}', '\u{201a}', '\u{201c}', '\u{201d}', '\u{201e}', '\u{ab}', '\u{bb}'];

const LINE_TERMINATORS: [char; 2] = ['\n', '\r'];

fn is_inline_whitespace(ch: char) -> bool {
    ch.is_whitespace() && !LINE_TERMINATORS.contains(&ch)
}

#[cfg(test)]
mod tests {
    use raft_model::LogTime;

    use super::*;

    fn round_trip(text: &str) -> String {
        format_transaction(&parse(text).unwrap().builder.transaction().unwrap())
    }

    #[test]
    fn formatted_transactions_round_trip() {
        for (text, formatted) in [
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
            assert_eq!(round_trip(text), formatted);
            assert_eq!(round_trip(formatted), formatted);
        }
    }

    #[test]
    fn constructs_without_text_syntax_are_formatted() {
        let mut nested = TransactionBuilder::default();
        let mod_index = Index(7);
        let expires_at = LogTime(9);
        let operand = Comparand::State { mod_index, expires_at };
        nested.require(&Condition { key: b"k", sign: CompareOp::Equal, operand });
        nested.then_do(&Action::Replace { key: b"k", value: b"v w" });
        let mut builder = TransactionBuilder::default();
        builder.then_do(&Action::Nested(nested.transaction().unwrap()));
        builder.otherwise_do(&Action::Get { key: b"k" });
        assert_eq!(
            format_transaction(&builder.transaction().unwrap()),
            r#"then (if state("k") = modified 7 expires 9; then replace "k" "v w"); else get "k""#
        );
    }

    #[test]
    fn syntax_error_reports_line_and_expected_input() {
        let error = |text: &str| parse(text).unwrap_err().to_json().replace("\\\"", "'");
        assert!(error("put a b\nput c").contains("line 2: expected a value, found the end"));
        assert!(error("if version(k) = x").contains("expected a version, found 'x'"));
        assert!(error("if k = 3").contains("expected value(KEY)"));
        assert!(error("then get a; if absent(b)").contains("in this order"));
        assert!(error("get a b").contains("expected ; or a new line, found 'b'"));
        assert!(error("put k v for 3").contains("expected a time"));
        assert!(error("put \"k v").contains("expected a key"));
        assert!(error("if keys(k) != 1").contains("expected =, <, <=, > or >= after keys"));
        assert!(
            error("if keys(k) < -1").contains("expected a whole number from 0 to 1000, found '-1'")
        );
        assert!(error("if keys(k) = 1001").contains("to 1000, found '1001'"));
        assert!(error("if number(k) < ten").contains("expected a whole number, found 'ten'"));
        for operator in ["=~", "=<", "=>", "<>", "===", "!==", "!", "\u{2264}", "eq"] {
            let text = error(&format!("if value(k) {operator} 5"));
            assert!(text.contains("line 1: expected =, !=, <, <=, > or >="), "{text}");
            assert!(text.contains(&format!("found '{operator} 5'")), "{text}");
        }
    }

    #[test]
    fn unsupported_quotes_are_literal_and_cause_a_warning() {
        let parsed = parse("put k 'hello'; put l \u{201c}hello\u{201d}; put m don't").unwrap();
        assert_eq!(parsed.warnings.len(), 2, "{:?}", parsed.warnings);
        assert!(parsed.warnings[0].starts_with("the quotation marks in \"'hello'\" become part"));
        let formatted = format_transaction(&parsed.builder.transaction().unwrap());
        assert!(
            formatted.starts_with("then put \"k\" \"'hello'\"; put \"l\" \"\u{201c}hello"),
            "{formatted}"
        );
        let error = parse("put k 'new value'").unwrap_err().to_json();
        assert!(error.contains("the quotation marks in \\\"'new\\\" become part"), "{error}");
    }
}
