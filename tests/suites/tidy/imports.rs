//! Finds the item paths that a source file refers to, whether in `use` declarations or inline.
//!
//! The scan works on tokens, not on a syntax tree, so it also finds paths in macro arguments.

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};

/// A path into one of this project's crates.
pub(crate) struct Import {
    pub(crate) line: usize,
    /// The path segments, starting with the crate name. For a glob, the last segment is the module
    /// before the `*`.
    pub(crate) path: Vec<String>,
}

/// The common prefix of this project's crate names.
const CRATE_PREFIX: &str = "raft_";

/// Returns the imports in `text`, the contents of `file`. `file` is relative to the repository
/// root.
///
/// Paths that don't start with `crate`, `self`, `super` or a project crate are skipped. If such a
/// path leads into the project, it extends an import that is already listed.
pub(crate) fn find_imports(file: &str, text: &str) -> Vec<Import> {
    let tokens = text.parse().unwrap_or_else(|error| panic!("{file} isn't Rust: {error}"));
    let mut collector =
        ImportCollector { module_path: file_module_path(file), imports: Vec::new() };
    collector.scan_tokens(tokens);
    collector.imports
}

/// Returns the module path of a file or directory, starting with its crate name.
pub(crate) fn file_module_path(file: &str) -> Vec<String> {
    let parts: Vec<&str> = file.trim_end_matches(".rs").split_terminator('/').collect();
    let (package, modules) = match &parts[..] {
        ["src", dir, modules @ ..] => (*dir, modules),
        ["tools", package, "src", modules @ ..] => (*package, modules),
        // An integration test, or a build script.
        _ => ("unnamed", &parts[..]),
    };
    let modules = match modules {
        [parents @ .., "mod"] => parents,
        ["lib" | "main"] => &[],
        _ => modules,
    };
    let mut path = vec![package.replace('-', "_")];
    path.extend(modules.iter().map(|module| (*module).to_owned()));
    path
}

struct ImportCollector {
    /// The path of the module being scanned.
    module_path: Vec<String>,
    imports: Vec<Import>,
}

impl ImportCollector {
    fn scan_tokens(&mut self, tokens: TokenStream) {
        use TokenTree::{Group, Ident};
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut rest = &tokens[..];
        loop {
            rest = match rest {
                [] => return,
                [Ident(keyword), Ident(name), Group(body), tail @ ..] if keyword == "mod" => {
                    self.module_path.push(name.to_string());
                    self.scan_tokens(body.stream());
                    self.module_path.pop();
                    tail
                }
                // A visibility such as `pub(in crate::driver)` isn't an import.
                [Ident(keyword), Group(scope), tail @ ..]
                    if keyword == "pub" && scope.stream().to_string().starts_with("in ") =>
                {
                    tail
                }
                [Ident(keyword), tail @ ..] if keyword == "use" => self.scan_path(tail, &[]),
                [Ident(_), tail @ ..] if strip_colons(tail).is_some() => self.scan_path(rest, &[]),
                [Group(group), tail @ ..] => {
                    self.scan_tokens(group.stream());
                    tail
                }
                [_, tail @ ..] => tail,
            };
        }
    }

    /// Scans the rest of a path that starts with `prefix`, and returns the tokens after it.
    fn scan_path<'a>(&mut self, tokens: &'a [TokenTree], prefix: &[String]) -> &'a [TokenTree] {
        match tokens {
            [] => tokens,
            [TokenTree::Ident(name), tail @ ..] => {
                let path = [prefix, &[name.to_string()]].concat();
                if let Some(tail) = strip_colons(tail) {
                    return self.scan_path(tail, &path);
                }
                self.record_import(name.span().start().line, &path);
                tail
            }
            [TokenTree::Group(list), tail @ ..] if list.delimiter() == Delimiter::Brace => {
                let list: Vec<TokenTree> = list.stream().into_iter().collect();
                for item in list.split(is_comma) {
                    self.scan_path(item, prefix);
                }
                tail
            }
            // The `*` of a glob, or the `<` of type arguments.
            [end, ..] => {
                self.record_import(end.span().start().line, prefix);
                tokens
            }
        }
    }

    fn record_import(&mut self, line: usize, segments: &[String]) {
        let mut path = match segments.first().map(String::as_str) {
            Some("crate" | "self" | "super") => self.module_path.clone(),
            Some(name) if name.starts_with(CRATE_PREFIX) => Vec::new(),
            _ => return,
        };
        for segment in segments {
            match segment.as_str() {
                "crate" => path.truncate(1),
                "super" => path.truncate(path.len().saturating_sub(1)),
                "self" => {}
                _ => path.push(segment.clone()),
            }
        }
        self.imports.push(Import { line, path });
    }
}

/// Strips a leading `::` from `tokens`, or returns `None` if there is none.
fn strip_colons(tokens: &[TokenTree]) -> Option<&[TokenTree]> {
    let [TokenTree::Punct(first), TokenTree::Punct(second), tail @ ..] = tokens else {
        return None;
    };
    let are_colons = first.as_char() == ':' && second.as_char() == ':';
    (are_colons && first.spacing() == Spacing::Joint).then_some(tail)
}

fn is_comma(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Punct(punct) if punct.as_char() == ',')
}
