//! Finds the paths that a source file names, however they are written.
//!
//! It reads tokens, not a syntax tree, so it also sees the paths in the arguments of macros.

use proc_macro2::{Delimiter, Spacing, TokenStream, TokenTree};

/// A path into one of this project's crates.
pub(crate) struct Import {
    pub(crate) line: usize,
    /// It begins with the name of the crate. That of a glob ends with the module before the `*`.
    pub(crate) path: Vec<String>,
}

/// What the names of this project's crates begin with.
const CRATE_PREFIX: &str = "raft_";

/// The paths in the text of a file, whose name is relative to the root of the repository.
///
/// A path that begins with another name is left out: it continues an import, which is listed itself.
pub(crate) fn imports(file: &str, text: &str) -> Vec<Import> {
    let tokens = text.parse().unwrap_or_else(|error| panic!("{file} isn't Rust: {error}"));
    let mut finder = Finder { module: module_of(file), imports: Vec::new() };
    finder.read_code(tokens);
    finder.imports
}

/// The path of the module that a file or a folder is, with the name of its crate.
pub(crate) fn module_of(file: &str) -> Vec<String> {
    let parts: Vec<&str> = file.trim_end_matches(".rs").split_terminator('/').collect();
    let (package, modules) = match &parts[..] {
        ["src", folder, modules @ ..] => (*folder, modules),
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

struct Finder {
    /// The module of the code that is being read.
    module: Vec<String>,
    imports: Vec<Import>,
}

impl Finder {
    fn read_code(&mut self, tokens: TokenStream) {
        use TokenTree::{Group, Ident};
        let tokens: Vec<TokenTree> = tokens.into_iter().collect();
        let mut rest = &tokens[..];
        loop {
            rest = match rest {
                [] => return,
                [Ident(keyword), Ident(name), Group(body), after @ ..] if keyword == "mod" => {
                    self.module.push(name.to_string());
                    self.read_code(body.stream());
                    self.module.pop();
                    after
                }
                // `pub(in crate::driver)` uses nothing of that module.
                [Ident(keyword), Group(scope), after @ ..]
                    if keyword == "pub" && scope.stream().to_string().starts_with("in ") =>
                {
                    after
                }
                [Ident(keyword), after @ ..] if keyword == "use" => self.read_path(after, &[]),
                [Ident(_), after @ ..] if strip_colons(after).is_some() => {
                    self.read_path(rest, &[])
                }
                [Group(group), after @ ..] => {
                    self.read_code(group.stream());
                    after
                }
                [_, after @ ..] => after,
            };
        }
    }

    /// Reads the rest of a path that begins with `prefix`, and returns the tokens after it.
    fn read_path<'a>(&mut self, tokens: &'a [TokenTree], prefix: &[String]) -> &'a [TokenTree] {
        match tokens {
            [] => tokens,
            [TokenTree::Ident(name), after @ ..] => {
                let path = [prefix, &[name.to_string()]].concat();
                if let Some(after) = strip_colons(after) {
                    return self.read_path(after, &path);
                }
                self.add(name.span().start().line, &path);
                after
            }
            [TokenTree::Group(list), after @ ..] if list.delimiter() == Delimiter::Brace => {
                let list: Vec<TokenTree> = list.stream().into_iter().collect();
                for item in list.split(is_comma) {
                    self.read_path(item, prefix);
                }
                after
            }
            // The `*` of a glob, or the `<` of type arguments.
            [end, ..] => {
                self.add(end.span().start().line, prefix);
                tokens
            }
        }
    }

    fn add(&mut self, line: usize, written: &[String]) {
        let mut path = match written.first().map(String::as_str) {
            Some("crate" | "self" | "super") => self.module.clone(),
            Some(name) if name.starts_with(CRATE_PREFIX) => Vec::new(),
            _ => return,
        };
        for segment in written {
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

/// The tokens after `::`, if they begin with that.
fn strip_colons(tokens: &[TokenTree]) -> Option<&[TokenTree]> {
    let [TokenTree::Punct(first), TokenTree::Punct(second), after @ ..] = tokens else {
        return None;
    };
    let are_colons = first.as_char() == ':' && second.as_char() == ':';
    (are_colons && first.spacing() == Spacing::Joint).then_some(after)
}

fn is_comma(token: &TokenTree) -> bool {
    matches!(token, TokenTree::Punct(mark) if mark.as_char() == ',')
}
