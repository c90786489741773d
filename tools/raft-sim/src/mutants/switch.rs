//! Puts all planted bugs into one source, each behind a switch, so that one build serves them all.
//!
//! A function that a patch changes gets both bodies: `if is_planted(7) { patched } else { original }`.
//! The technique is known as *mutant schemata*. It limits a patch to changing the bodies of functions,
//! and adding functions after others.

use std::ops::Range;
use std::path::Path;

use syn::visit::Visit;

/// The variable of the environment that names the bugs to switch on, separated by commas.
pub(super) const VARIABLE: &str = "RAFT_SIM_BUG";

/// The file that gets the function `is_planted`. Every other crate depends on this one.
pub(super) const LIBRARY_ROOT: &str = "src/model/lib.rs";

/// What a patch does to a file. `function` counts the functions of the original, from 0.
#[derive(Debug)]
pub(super) enum Change {
    /// The function has another body.
    Body { function: usize, body: String },
    /// A new function comes before this one. It has no switch, so it must not override or shadow another.
    Addition { function: usize, text: String },
}

/// A source file, cut at the bodies of its functions.
struct Source<'a> {
    functions: Vec<Function<'a>>,
    /// Everything after the last body.
    tail: &'a str,
}

struct Function<'a> {
    /// Everything since the previous body. It ends with the signature.
    head: &'a str,
    /// With its braces.
    body: &'a str,
}

/// Collects the byte ranges of the outermost blocks, which are the bodies of functions.
#[derive(Default)]
struct Bodies(Vec<Range<usize>>);

impl Visit<'_> for Bodies {
    fn visit_block(&mut self, block: &syn::Block) {
        self.0.push(block.brace_token.span.join().byte_range());
    }
}

impl Source<'_> {
    fn parse(text: &str) -> Result<Source<'_>, String> {
        let file = syn::parse_file(text).map_err(|error| format!("it isn't Rust: {error}"))?;
        let mut bodies = Bodies::default();
        bodies.visit_file(&file);
        let mut functions = Vec::new();
        let mut end = 0;
        for body in bodies.0 {
            let head = &text[end..body.start];
            end = body.end;
            functions.push(Function { head, body: &text[body] });
        }
        Ok(Source { functions, tail: &text[end..] })
    }
}

impl Function<'_> {
    /// A function that reads the switch can't be `const`.
    fn head_without_const(&self) -> String {
        self.head.replace("const fn ", "fn ")
    }
}

/// Compares a file with its patched version. Fails if the difference can't be put behind a switch.
pub(super) fn changes(original: &str, patched: &str) -> Result<Vec<Change>, String> {
    let original = Source::parse(original)?;
    let patched = Source::parse(patched)?;
    let mut changes = Vec::new();
    let mut function = 0;
    for new in &patched.functions {
        let has_same_head = |old: &&Function| old.head_without_const() == new.head_without_const();
        let Some(old) = original.functions.get(function).filter(has_same_head) else {
            changes.push(Change::Addition { function, text: [new.head, new.body].concat() });
            continue;
        };
        if new.body != old.body {
            changes.push(Change::Body { function, body: new.body.to_owned() });
        }
        function += 1;
    }
    if function < original.functions.len() || patched.tail != original.tail {
        return Err("a patch may only change bodies of functions, or add functions".to_owned());
    }
    Ok(changes)
}

/// Returns a file with all its changes. Each comes with the number of its bug.
pub(super) fn with_changes(
    file: &Path,
    original: &str,
    changes: &[(usize, Change)],
) -> Result<String, String> {
    let library = if file.starts_with("src/model") { "crate" } else { "raft_model" };
    let source = Source::parse(original)?;
    let count = source.functions.len();
    let mut branches = vec![String::new(); count];
    let mut additions = vec![String::new(); count + 1];
    for (bug, change) in changes {
        match change {
            Change::Body { function, body } => {
                branches[*function] += &format!("if {library}::is_planted({bug}) {body} else ");
            }
            Change::Addition { function, text } => additions[*function] += text,
        }
    }
    let mut text = String::new();
    for (number, function) in source.functions.iter().enumerate() {
        text += &additions[number];
        if branches[number].is_empty() {
            text += function.head;
            text += function.body;
        } else {
            text += &function.head_without_const();
            text += &format!("{{ {}{} }}", branches[number], function.body);
        }
    }
    Ok(text + &additions[count] + source.tail)
}

/// The source of the switch. A bug's number is its position in `names`.
pub(super) fn definition(names: &[String]) -> String {
    format!(
        r#"
/// Whether this planted bug is switched on.
#[inline]
pub fn is_planted(bug: usize) -> bool {{
    static IS_ON: std::sync::LazyLock<Vec<bool>> = std::sync::LazyLock::new(|| {{
        let names: &[&str] = &{names:?};
        let mut is_on = vec![false; names.len()];
        for chosen in std::env::var("{VARIABLE}").unwrap_or_default().split_terminator(',') {{
            let Some(bug) = names.iter().position(|name| *name == chosen) else {{
                eprintln!("error: {VARIABLE} names no planted bug: {{chosen}}");
                std::process::exit(2);
            }};
            is_on[bug] = true;
        }}
        is_on
    }});
    IS_ON[bug]
}}
"#
    )
}
