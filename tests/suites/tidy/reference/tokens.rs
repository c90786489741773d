//! Finds calls and string literals among the tokens of source files.

use std::iter;

use proc_macro2::{Delimiter, TokenStream, TokenTree};

use crate::{code_lines, load_sources};

pub(super) type Tokens = Vec<TokenTree>;

/// Returns the path and tokens of each file whose path starts with one of `prefixes`. Omits tests.
pub(super) fn tokenize_sources(prefixes: &[&str]) -> Vec<(String, Tokens)> {
    let mut files = Vec::new();
    for source in load_sources() {
        let is_selected = prefixes.iter().any(|prefix| source.path.starts_with(prefix));
        if is_selected && !source.path.contains("/tests") {
            let lines: Vec<&str> = code_lines(&source.text).map(|(_, line)| line).collect();
            let stream: TokenStream = lines.join("\n").parse().expect(&source.path);
            files.push((source.path, stream.into_iter().collect()));
        }
    }
    files
}

/// Returns the tokens between the brackets of a group, or none for any other token.
pub(super) fn children(token: &TokenTree) -> Tokens {
    match token {
        TokenTree::Group(group) => group.stream().into_iter().collect(),
        _ => Vec::new(),
    }
}

/// Calls `visit` at each token, at any depth, with the rest of the enclosing group.
pub(super) fn walk(tokens: &[TokenTree], visit: &mut impl FnMut(&[TokenTree])) {
    for (index, token) in tokens.iter().enumerate() {
        visit(&tokens[index..]);
        walk(&children(token), visit);
    }
}

/// Whether `token` is one of these identifiers or punctuation marks. An opening bracket stands for
/// its group.
pub(super) fn is_any(token: &TokenTree, texts: &[&str]) -> bool {
    match token {
        TokenTree::Ident(ident) => texts.iter().any(|text| ident == text),
        TokenTree::Punct(punct) => texts.iter().any(|text| text.starts_with(punct.as_char())),
        TokenTree::Group(group) => texts.contains(&match group.delimiter() {
            Delimiter::Brace => "{",
            Delimiter::Bracket => "[",
            Delimiter::Parenthesis | Delimiter::None => "(",
        }),
        TokenTree::Literal(_) => false,
    }
}

/// Whether `tokens` start with `pattern`, which lists the alternatives for each token.
pub(super) fn starts_with(tokens: &[TokenTree], pattern: &[&[&str]]) -> bool {
    tokens.len() >= pattern.len()
        && iter::zip(tokens, pattern).all(|(token, texts)| is_any(token, texts))
}

pub(super) fn mentions(tokens: &[TokenTree], identifiers: &[&str]) -> bool {
    tokens.iter().any(|token| is_any(token, identifiers) || mentions(&children(token), identifiers))
}

/// Returns the contents of the last token of each match of `pattern`, such as a call's arguments.
pub(super) fn find_groups(tokens: &[TokenTree], pattern: &[&[&str]]) -> Vec<Tokens> {
    let mut groups = Vec::new();
    walk(tokens, &mut |rest| {
        if starts_with(rest, pattern) {
            groups.push(children(&rest[pattern.len() - 1]));
        }
    });
    groups
}

/// Returns the text of a string literal, with continued lines joined.
pub(super) fn string_literal(token: &TokenTree) -> Option<String> {
    let TokenTree::Literal(literal) = token else { return None };
    let literal = literal.to_string();
    let text = literal.strip_prefix('"')?.strip_suffix('"')?;
    Some(text.split("\\\n").map(str::trim_start).collect())
}

/// Returns the text of a string literal in snake case.
pub(super) fn name_literal(token: &TokenTree) -> Option<String> {
    string_literal(token).filter(|text| {
        text.starts_with(char::is_lowercase)
            && text.chars().all(|c| matches!(c, 'a'..='z' | '0'..='9' | '_'))
    })
}

/// Returns all string literals in snake case, at any depth.
pub(super) fn name_literals(tokens: &[TokenTree]) -> Vec<String> {
    let mut names = Vec::new();
    walk(tokens, &mut |rest| names.extend(name_literal(&rest[0])));
    names
}
