//! Source checks that the compiler can't do: the layering of modules inside a crate, the length of
//! files and functions, and APIs that are allowed only in certain places.

mod imports;
mod reference;
mod test_conventions;

use std::collections::{BTreeMap, BTreeSet};
use std::fs;
use std::path::{Path, PathBuf};

use imports::{Import, file_module_path, find_imports};

/// The larger directories, each with its modules from the lowest layer to the highest. A module may
/// use only the modules listed before it.
const LAYERS: &[(&str, &str)] = &[
    (
        "src/server/",
        "identity advice bootstrap memory driver connections exit io_trait monitoring data shell process replay lib",
    ),
    // `messages` and `enumerations` are the exported macros of `etcd`.
    ("src/state/", "machine kv messages enumerations etcd lib"),
    ("src/commands/", "build redis lua etcd lib"),
    ("src/ops/", "allocator duration proc_memory secrets config metrics daemon lib"),
    (
        DRIVER_DIR,
        "consensus clients service log replica access certificates members snapshots flow execution capacity mod",
    ),
    (
        "tools/raft-gate/src/",
        "exit restart keepalive metrics login_policy credentials audit cluster etcd redis server cli fuzzing lib main",
    ),
    (
        GATE_DIR,
        "environment users types clients registry outbox caches blocking calls local logins sentinel",
    ),
];

/// The files directly in these directories have access to the whole driver or gate, and together
/// form its top layer.
const COMPONENT_DIRS: [&str; 2] = [DRIVER_DIR, GATE_DIR];
const DRIVER_DIR: &str = "src/server/driver/";
const GATE_DIR: &str = "tools/raft-gate/src/redis/gate/";
const MAX_TOP_LEVEL_FILES: usize = 12;

/// The maximum length of a file, excluding its tests, and of a function.
const MAX_FILE_LINES: usize = 600;
const MAX_FUNCTION_LINES: usize = 80;

/// What the consensus core may not use: clocks, randomness, input and output, threads, logging, and
/// containers whose order depends on a random seed.
const BANNED_IN_CORE: &[&str] = &[
    "std::fs",
    "std::io",
    "std::net",
    "std::thread",
    "std::sync::mpsc",
    "Instant",
    "SystemTime",
    "HashMap",
    "HashSet",
    "rand::",
    "log::",
    "println!",
];

/// The only files that may contain `unsafe`.
const UNSAFE_FILES: [&str; 4] = [
    "src/ops/allocator.rs",
    "src/commands/lua/shared_memory.rs",
    "src/server/connections/tcp_info.rs",
    "src/storage/disk/mapping.rs",
];

struct SourceFile {
    path: String,
    /// The name of the directory under src/ or tools/ that contains the file.
    crate_dir: String,
    text: String,
}

impl SourceFile {
    /// `path` is relative to the root of the repository.
    fn new(path: &str, text: &str) -> SourceFile {
        let parts: Vec<&str> = path.split('/').collect();
        let crate_dir = match parts[..] {
            ["src" | "tools", crate_dir, ..] => crate_dir.trim_end_matches(".rs"),
            _ => panic!("{path} is not under src/ or tools/"),
        };
        SourceFile { path: path.to_owned(), crate_dir: crate_dir.to_owned(), text: text.to_owned() }
    }

    /// Returns the file's imports, excluding those in test code.
    fn imports(&self) -> Vec<Import> {
        let lines: BTreeSet<usize> =
            non_test_lines(&self.text).map(|(line_number, _)| line_number).collect();
        let mut imports = find_imports(&self.path, &self.text);
        imports.retain(|import| lines.contains(&import.line));
        imports
    }
}

fn repo_root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR"))
        .ancestors()
        .nth(3)
        .expect("the tests are in the repository")
}

fn load_sources() -> Vec<SourceFile> {
    let root = repo_root();
    let mut paths = Vec::new();
    for dir in ["src", "tools"] {
        collect_rust_files(&root.join(dir), &mut paths);
    }
    paths.sort();
    assert!(paths.len() > 10, "the sources weren't found");
    paths
        .into_iter()
        .map(|path| {
            let name = path.strip_prefix(root).expect("below the root").display().to_string();
            SourceFile::new(&name, &fs::read_to_string(&path).expect("a source is readable UTF-8"))
        })
        .collect()
}

fn collect_rust_files(dir: &Path, paths: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(dir) else { return };
    for entry in entries {
        let path = entry.expect("failed to read a source directory").path();
        if path.is_dir() {
            collect_rust_files(&path, paths);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            paths.push(path);
        }
    }
}

/// The numbered lines of a file, without the items that are compiled only for tests.
fn non_test_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut in_test_item = false;
    text.lines().enumerate().filter_map(move |(index, line)| {
        if line.starts_with("#[cfg(test)]") {
            in_test_item = true;
            return None;
        }
        let was_in_test_item = in_test_item;
        // A top-level item ends with an unindented brace, or with a semicolon on its first line.
        let is_item_end = line == "}" || !line.starts_with([' ', '#', '/']) && line.ends_with(';');
        in_test_item &= !is_item_end;
        (!was_in_test_item).then_some((index + 1, line))
    })
}

/// The numbered lines of a file, without tests and comments.
fn code_lines(text: &str) -> impl Iterator<Item = (usize, &str)> {
    non_test_lines(text).filter(|(_, line)| !line.trim_start().starts_with("//"))
}

#[test]
fn code_lines_skips_only_test_items() {
    let text = "use a;\n#[cfg(test)]\nmod tests;\nfn b() {\n    c();\n}\n#[cfg(test)]\nmod more {\n    \
                fn d() {}\n}\nfn e() {}\n";
    let lines: Vec<usize> = code_lines(text).map(|(line_number, _)| line_number).collect();
    assert_eq!(lines, [1, 4, 5, 6, 11]);
}

fn assert_no_violations(violations: &[String]) {
    assert!(violations.is_empty(), "\n{}", violations.join("\n"));
}

/// Returns a message for each import in `source` that violates [`LAYERS`].
fn upward_imports(source: &SourceFile) -> Vec<String> {
    let file = &source.path;
    let mut violations = Vec::new();
    for (dir, layers) in LAYERS {
        let Some(relative_path) = file.strip_prefix(dir) else { continue };
        if COMPONENT_DIRS.contains(dir) && !relative_path.contains('/') {
            continue;
        }
        let layer = relative_path.split(['/', '.']).next().unwrap_or_default();
        let layers: Vec<&str> = layers.split(' ').collect();
        let layer_index = layers.iter().position(|name| *name == layer);
        let layer_index = layer_index.unwrap_or_else(|| panic!("{layer} of {dir} isn't in LAYERS"));
        let is_root = ["mod", "lib", "main"].contains(&layer);
        for Import { line, path } in source.imports() {
            let Some(path) = path.strip_prefix(&file_module_path(dir)[..]) else { continue };
            let imported = path.first().map_or("*", String::as_str);
            // A name that isn't a layer is an item of the root module, which may re-export from any
            // layer.
            if !is_root && !layers[..=layer_index].contains(&imported) {
                violations.push(format!("{file}:{line}: {layer} may not use {imported}"));
            }
        }
    }
    violations
}

/// Boundaries that neither the compiler nor [`LAYERS`] can enforce.
#[test]
fn independent_modules_do_not_import_each_other() {
    // The files in a directory may import only one module of a crate.
    let rules = [
        ("src/server/", "raft_state".to_owned(), "machine"),
        ("src/commands/etcd/", file_module_path("src/commands/").remove(0), "etcd"),
    ];
    let sources = load_sources();
    for (dir, crate_name, allowed) in rules {
        let mut import_count = 0;
        for source in sources.iter().filter(|source| source.path.starts_with(dir)) {
            for Import { line, path } in
                source.imports().iter().filter(|import| import.path[0] == crate_name)
            {
                let is_allowed = path.get(1).is_some_and(|module| module == allowed);
                assert!(is_allowed, "{}:{line}: {path:?}", source.path);
                import_count += 1;
            }
        }
        assert!(import_count > 0, "{dir} imports nothing from {crate_name}");
    }
}

/// The default target is the module path, which `--log` and the event recorder don't know.
#[test]
fn log_records_of_the_library_have_a_stable_target() {
    let mut violations = Vec::new();
    for source in load_sources().iter().filter(|source| source.path.starts_with("src/")) {
        let text: String = code_lines(&source.text).map(|(_, line)| line.trim()).collect();
        let text = text.replace("compile_error!(", "");
        for call in [
            "error!(",
            "warn!(",
            "info!(",
            "debug!(",
            "trace!(",
            "log!(",
            "log_enabled!(",
            "module_path!(",
        ] {
            // The target is the first argument, or follows the logger.
            let has_target = |args: &str| {
                let mut args = args.split(',').map(str::trim);
                args.find(|arg| !arg.starts_with("logger:")).unwrap().starts_with("target:")
            };
            if !text.split(call).skip(1).all(has_target) {
                violations
                    .push(format!("{}: {call}) needs a target from `log_target`", source.path));
            }
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn modules_import_only_lower_layers() {
    let mut sources = load_sources();
    sources.retain(|source| !source.path.contains("/tests"));
    let violations: Vec<String> = sources.iter().flat_map(upward_imports).collect();
    assert_no_violations(&violations);
}

#[test]
fn shell_parts_do_not_import_rest_of_shell() {
    let dir = "src/server/shell/parts/";
    let parts =
        Vec::from_iter(load_sources().into_iter().filter(|source| source.path.starts_with(dir)));
    assert!(!parts.is_empty());
    for part in parts {
        for Import { line, path } in part.imports() {
            let is_in_shell = path.starts_with(&file_module_path("src/server/shell/"));
            assert!(
                !is_in_shell || path.starts_with(&file_module_path(dir)),
                "{}:{line}",
                part.path
            );
        }
    }
}

#[test]
fn top_level_driver_and_gate_files_are_limited() {
    let sources = load_sources();
    for dir in COMPONENT_DIRS {
        let names = sources.iter().filter_map(|source| source.path.strip_prefix(dir));
        let files: Vec<&str> = names.filter(|name| !name.contains('/')).collect();
        assert!((1..=MAX_TOP_LEVEL_FILES).contains(&files.len()), "{files:?}");
    }
}

#[test]
fn upward_import_is_detected_in_any_syntax() {
    for (file, text, violation_count) in [
        ("src/server/driver/iteration.rs", "use crate::shell;", 1),
        ("src/server/driver/iteration.rs", "use crate::{memory, shell::Server};", 1),
        ("src/server/driver/iteration.rs", "use super::super::shell::Server;", 1),
        ("src/server/driver/iteration.rs", "use crate::Server;", 1),
        ("src/server/driver/iteration.rs", "use crate::*;", 1),
        (
            "src/server/driver/log/mod.rs",
            "use super::{consensus::RaftHandle, replica::Replica};",
            1,
        ),
        ("src/server/driver/log/entry_cache.rs", "impl crate::driver::Driver {}", 1),
        ("tools/raft-gate/src/audit.rs", "use super::{exit, redis};", 1),
        ("tools/raft-gate/src/redis/gate/outbox/mod.rs", "use super::{Gate, caches, clients};", 2),
        ("src/server/driver/iteration.rs", "use super::{super::memory, shell};", 0),
        ("src/server/driver/iteration.rs", "pub(in crate::shell) struct Log;", 0),
        ("src/server/lib.rs", "pub use self::shell::Server;", 0),
    ] {
        assert_eq!(upward_imports(&SourceFile::new(file, text)).len(), violation_count, "{text}");
    }
}

#[test]
fn files_and_functions_are_not_too_long() {
    let mut violations = Vec::new();
    for source in load_sources() {
        let line_count = non_test_lines(&source.text).count();
        if line_count > MAX_FILE_LINES {
            violations.push(format!("{}: {line_count} lines before its tests", source.path));
        }
        // The first line number and the indentation of the current function.
        let mut function_start: Option<(usize, usize)> = None;
        for (line_number, line) in code_lines(&source.text) {
            let indent = line.len() - line.trim_start().len();
            let trimmed = line.trim_start();
            let starts_function = trimmed.starts_with("fn ") || trimmed.contains(" fn ");
            if starts_function
                && (line.ends_with('{') || line.ends_with('('))
                && function_start.is_none()
            {
                function_start = Some((line_number, indent));
            } else if let Some((first_line, start_indent)) = function_start
                && indent == start_indent
                // A trait's method may end with its signature.
                && (trimmed.starts_with('}') || trimmed.ends_with(';'))
            {
                let length = line_number + 1 - first_line;
                if length > MAX_FUNCTION_LINES {
                    violations
                        .push(format!("{}:{first_line}: function has {length} lines", source.path));
                }
                function_start = None;
            }
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn core_uses_no_clock_randomness_io_or_threads() {
    let mut violations = Vec::new();
    for source in load_sources().into_iter().filter(|source| source.crate_dir == "consensus") {
        for (line_number, line) in code_lines(&source.text) {
            // A module such as `apply_backlog` is not the `log` crate.
            let line = line.replace("backlog::", "");
            for banned in BANNED_IN_CORE.iter().filter(|banned| line.contains(**banned)) {
                violations.push(format!("{}:{line_number}: {banned} in the core", source.path));
            }
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn archive_crate_does_io_only_through_its_traits() {
    let banned = [
        "std::fs",
        "std::net",
        "thread::",
        "Instant",
        "Time::now",
        ".elapsed()",
        "HashMap",
        "HashSet",
        "rand::",
    ];
    let mut violations = Vec::new();
    for source in load_sources().iter().filter(|source| source.crate_dir == "archive") {
        let lines = code_lines(&source.text)
            .filter(|(_, line)| banned.iter().any(|word| line.contains(word)));
        violations.extend(
            lines.map(|(line_number, line)| format!("{}:{line_number}: {line}", source.path)),
        );
    }
    assert_no_violations(&violations);
}

#[test]
fn unsafe_appears_only_in_allowed_files() {
    let mut violations = Vec::new();
    for source in load_sources().into_iter().filter(|source| !UNSAFE_FILES.contains(&&*source.path))
    {
        for (line_number, line) in code_lines(&source.text) {
            if ["unsafe {", "unsafe fn", "unsafe impl"].iter().any(|word| line.contains(word)) {
                violations.push(format!("{}:{line_number}: unsafe", source.path));
            }
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn sources_are_ascii_and_have_no_todo_markers() {
    let mut violations = Vec::new();
    for source in load_sources() {
        for (index, line) in source.text.lines().enumerate() {
            for marker in ["todo!(", "unimplemented!(", "FIXME", "dbg!("] {
                if line.contains(marker) {
                    violations.push(format!("{}:{}: {marker}", source.path, index + 1));
                }
            }
            if !line.is_ascii() {
                violations.push(format!("{}:{}: not ASCII", source.path, index + 1));
            }
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn functions_linked_from_architecture_doc_exist() {
    let docs = repo_root().join("docs");
    let page = fs::read_to_string(docs.join("architecture.md"))
        .expect("failed to read docs/architecture.md");
    let mut link_count = 0;
    for link in page.split("[`").skip(1) {
        let (name, rest) = link.split_once('`').expect("unclosed backtick");
        let Some((_, function)) = name.split_once("::") else { continue };
        let file = rest.split(['(', ')']).nth(1).expect("the link has a target");
        let text = fs::read_to_string(docs.join(file)).expect(file);
        assert!(text.contains(&format!("fn {function}(")), "{file} has no {name}");
        link_count += 1;
    }
    assert!(
        link_count > 20,
        "too few function links found; the write and read paths should have them"
    );
}

/// The tolerance spares most changes an edit of the page.
#[test]
fn crate_sizes_in_architecture_doc_are_within_a_tenth() {
    let page = fs::read_to_string(repo_root().join("docs/architecture.md"))
        .expect("failed to read docs/architecture.md");
    let mut sizes = BTreeMap::<String, usize>::new();
    for SourceFile { path, crate_dir, text } in load_sources() {
        if path.starts_with(&format!("src/{crate_dir}/")) && !path.contains("/tests") {
            *sizes.entry(crate_dir).or_default() +=
                code_lines(&text).filter(|(_, line)| !line.is_empty()).count();
        }
    }
    let mut violations = Vec::new();
    for (name, size) in sizes {
        let cell =
            page.split(&format!("\n| `{name}` | ")).nth(1).and_then(|row| row.split(' ').next());
        let stated = cell.and_then(|cell| cell.replace(',', "").parse().ok()).unwrap_or(0);
        if size.abs_diff(stated) > size / 10 {
            violations.push(format!("docs/architecture.md: {name} has {size} lines, not {stated}"));
        }
    }
    assert_no_violations(&violations);
}
