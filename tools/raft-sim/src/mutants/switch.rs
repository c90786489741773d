//! Merges all mutants into one source tree, each behind a runtime switch, so that one build serves
//! them all.
//!
//! A patched function gets both bodies: `if is_mutant_enabled(7) { patched } else { original }`.
//! The technique is known as *mutant schemata*. It limits a patch to changing function bodies and
//! adding functions after existing ones.

use std::ops::Range;
use std::path::Path;

use syn::visit::Visit;

/// The environment variable that lists the mutants to enable, separated by commas.
pub(super) const MUTANT_ENV_VAR: &str = "RAFT_SIM_BUG";

/// The file to which `is_mutant_enabled` is appended. Every other crate depends on its crate.
pub(super) const SWITCH_FILE: &str = "src/model/lib.rs";

/// A change that a patch makes to a file. `function_index` is the zero-based position of a function
/// in the original file.
#[derive(Debug)]
pub(super) enum FunctionChange {
    /// Replaces the body of the function.
    ReplaceBody { function_index: usize, body: String },
    /// Inserts a new function before the one at `function_index`. The new function has no switch,
    /// so it must not override or shadow another.
    Insert { function_index: usize, text: String },
}

/// A source file, split at its function bodies.
struct SourceFile<'a> {
    functions: Vec<FunctionText<'a>>,
    /// Everything after the last body.
    tail: &'a str,
}

struct FunctionText<'a> {
    /// Everything since the previous body. It ends with the signature.
    head: &'a str,
    /// The body, including its braces.
    body: &'a str,
}

/// Collects the byte ranges of the outermost blocks, which are the bodies of functions.
#[derive(Default)]
struct BodyCollector(Vec<Range<usize>>);

impl Visit<'_> for BodyCollector {
    fn visit_block(&mut self, block: &syn::Block) {
        self.0.push(block.brace_token.span.join().byte_range());
    }
}

impl SourceFile<'_> {
    fn parse(text: &str) -> Result<SourceFile<'_>, String> {
        let file =
            syn::parse_file(text).map_err(|error| format!("invalid Rust syntax: {error}"))?;
        let mut bodies = BodyCollector::default();
        bodies.visit_file(&file);
        let mut functions = Vec::new();
        let mut end = 0;
        for body in bodies.0 {
            let head = &text[end..body.start];
            end = body.end;
            functions.push(FunctionText { head, body: &text[body] });
        }
        Ok(SourceFile { functions, tail: &text[end..] })
    }
}

impl FunctionText<'_> {
    /// Returns the head without `const`, since a function that reads the switch can't be `const`.
    fn head_without_const(&self) -> String {
        self.head.replace("const fn ", "fn ")
    }
}

/// Compares a file with its patched version. Fails if the difference can't be put behind a switch.
pub(super) fn diff_functions(original: &str, patched: &str) -> Result<Vec<FunctionChange>, String> {
    let original = SourceFile::parse(original)?;
    let patched = SourceFile::parse(patched)?;
    let mut changes = Vec::new();
    let mut function_index = 0;
    for new in &patched.functions {
        let has_same_head =
            |old: &&FunctionText| old.head_without_const() == new.head_without_const();
        let Some(old) = original.functions.get(function_index).filter(has_same_head) else {
            changes.push(FunctionChange::Insert {
                function_index,
                text: [new.head, new.body].concat(),
            });
            continue;
        };
        if new.body != old.body {
            changes.push(FunctionChange::ReplaceBody { function_index, body: new.body.to_owned() });
        }
        function_index += 1;
    }
    if function_index < original.functions.len() || patched.tail != original.tail {
        return Err("a patch may only change bodies of functions, or add functions".to_owned());
    }
    Ok(changes)
}

/// Returns the text of a file with all changes applied. Each change is paired with the index of its
/// mutant.
pub(super) fn apply_changes(
    file: &Path,
    original: &str,
    changes: &[(usize, FunctionChange)],
) -> Result<String, String> {
    let crate_name = if file.starts_with("src/model") { "crate" } else { "raft_model" };
    let source = SourceFile::parse(original)?;
    let function_count = source.functions.len();
    let mut branches = vec![String::new(); function_count];
    let mut insertions = vec![String::new(); function_count + 1];
    for (mutant_index, change) in changes {
        match change {
            FunctionChange::ReplaceBody { function_index, body } => {
                branches[*function_index] +=
                    &format!("if {crate_name}::is_mutant_enabled({mutant_index}) {body} else ");
            }
            FunctionChange::Insert { function_index, text } => insertions[*function_index] += text,
        }
    }
    let mut text = String::new();
    for (index, function) in source.functions.iter().enumerate() {
        text += &insertions[index];
        if branches[index].is_empty() {
            text += function.head;
            text += function.body;
        } else {
            text += &function.head_without_const();
            text += &format!("{{ {}{} }}", branches[index], function.body);
        }
    }
    Ok(text + &insertions[function_count] + source.tail)
}

/// Generates the source of `is_mutant_enabled`. A mutant's index is its position in `names`.
pub(super) fn switch_source(names: &[String]) -> String {
    format!(
        r#"
/// Whether this mutant is enabled.
#[inline]
pub fn is_mutant_enabled(bug: usize) -> bool {{
    static IS_ON: std::sync::LazyLock<Vec<bool>> = std::sync::LazyLock::new(|| {{
        let names: &[&str] = &{names:?};
        let mut is_on = vec![false; names.len()];
        for chosen in std::env::var("{MUTANT_ENV_VAR}").unwrap_or_default().split_terminator(',') {{
            let Some(bug) = names.iter().position(|name| *name == chosen) else {{
                eprintln!("error: {MUTANT_ENV_VAR} names an unknown mutant: {{chosen}}");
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
