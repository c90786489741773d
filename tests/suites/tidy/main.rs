//! Checks what the compiler can't: the layers inside a crate, the length of files and functions, and what may be used
//! only in certain places.

mod imports;
mod of_tests;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use imports::{Import, imports, module_of};

/// The larger folders, and their parts. Each part may use only those before it.
const LAYERS: &[(&str, &str)] = &[
    (
        "src/server/",
        "identity repair advice bootstrap memory driver connections exit outside monitoring data shell process replay lib",
    ),
    // `messages` and `enumerations` are the exported macros of `etcd`.
    ("src/state/", "machine kv messages enumerations etcd lib"),
    ("src/commands/", "redis lua etcd lib"),
    ("src/ops/", "allocator config metrics daemon lib"),
    (DRIVER, "core clients service log replica access members snapshots execution capacity mod"),
    (
        "tools/raft-gate/src/",
        "exit restart keepalive metrics files audit cluster etcd redis server cli fuzzing lib main",
    ),
];

/// The files directly in this folder reach the whole driver, and together are its top layer.
const DRIVER: &str = "src/server/driver/";
const MAX_FILES_WITH_DRIVER: usize = 12;

/// The most lines of a file before its tests, and of a function.
const FILE_LINES: usize = 600;
const FUNCTION_LINES: usize = 80;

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
const UNSAFE_FILES: [&str; 3] =
    ["src/ops/allocator.rs", "src/commands/lua/shared.rs", "src/storage/mapping.rs"];

struct Source {
    path: String,
    module: String,
    text: String,
}

impl Source {
    /// `path` is relative to the root of the repository.
    fn new(path: &str, text: &str) -> Source {
        let parts: Vec<&str> = path.split('/').collect();
        let module = match parts[..] {
            ["src" | "tools", module, ..] => module.trim_end_matches(".rs"),
            _ => panic!("{path} is no source of the product"),
        };
        Source { path: path.to_owned(), module: module.to_owned(), text: text.to_owned() }
    }

    /// What it names outside of its tests.
    fn imports(&self) -> Vec<Import> {
        let lines: BTreeSet<usize> = product(&self.text).map(|(number, _)| number).collect();
        let mut imports = imports(&self.path, &self.text);
        imports.retain(|import| lines.contains(&import.line));
        imports
    }
}

fn root() -> &'static Path {
    Path::new(env!("CARGO_MANIFEST_DIR")).parent().expect("the tests are in the repository")
}

fn sources() -> Vec<Source> {
    let root = root();
    let mut found = Vec::new();
    for folder in ["src", "tools"] {
        collect(&root.join(folder), &mut found);
    }
    found.sort();
    assert!(found.len() > 10, "the sources weren't found");
    found
        .into_iter()
        .map(|path| {
            let name = path.strip_prefix(root).expect("below the root").display().to_string();
            Source::new(&name, &fs::read_to_string(&path).expect("a source is readable UTF-8"))
        })
        .collect()
}

fn collect(folder: &Path, found: &mut Vec<PathBuf>) {
    let Ok(entries) = fs::read_dir(folder) else { return };
    for entry in entries {
        let path = entry.expect("a folder of the sources is readable").path();
        if path.is_dir() {
            collect(&path, found);
        } else if path.extension().is_some_and(|extension| extension == "rs") {
            found.push(path);
        }
    }
}

/// The numbered lines of a file, without the items that are compiled only for tests.
fn product(text: &str) -> impl Iterator<Item = (usize, &str)> {
    let mut is_test = false;
    text.lines().enumerate().filter_map(move |(number, line)| {
        if line.starts_with("#[cfg(test)]") {
            is_test = true;
            return None;
        }
        let was_test = is_test;
        // A top-level item ends with an unindented brace, or with a semicolon on its first line.
        let is_end = line == "}" || !line.starts_with([' ', '#', '/']) && line.ends_with(';');
        is_test &= !is_end;
        (!was_test).then_some((number + 1, line))
    })
}

/// The numbered lines of a file, without tests and comments.
fn code(text: &str) -> impl Iterator<Item = (usize, &str)> {
    product(text).filter(|(_, line)| !line.trim_start().starts_with("//"))
}

#[test]
fn only_the_items_of_tests_are_skipped() {
    let text = "use a;\n#[cfg(test)]\nmod tests;\nfn b() {\n    c();\n}\n#[cfg(test)]\nmod more {\n    \
                fn d() {}\n}\nfn e() {}\n";
    let lines: Vec<usize> = code(text).map(|(number, _)| number).collect();
    assert_eq!(lines, [1, 4, 5, 6, 11]);
}

fn report(findings: &[String]) {
    assert!(findings.is_empty(), "\n{}", findings.join("\n"));
}

/// Where a source breaks [`LAYERS`].
fn upward_imports(source: &Source) -> Vec<String> {
    let file = &source.path;
    let mut findings = Vec::new();
    for (folder, parts) in LAYERS {
        let Some(within) = file.strip_prefix(folder) else { continue };
        if *folder == DRIVER && !within.contains('/') {
            continue;
        }
        let own = within.split(['/', '.']).next().unwrap_or_default();
        let parts: Vec<&str> = parts.split(' ').collect();
        let own_place = parts.iter().position(|part| *part == own);
        let own_place = own_place.unwrap_or_else(|| panic!("{own} of {folder} isn't in LAYERS"));
        let is_top = ["mod", "lib", "main"].contains(&own);
        for Import { line, path } in source.imports() {
            let Some(path) = path.strip_prefix(&module_of(folder)[..]) else { continue };
            let used = path.first().map_or("*", String::as_str);
            // What isn't a part is an item of the folder's top file, which may pass on any part.
            if !is_top && !parts[..=own_place].contains(&used) {
                findings.push(format!("{file}:{line}: {own} may not use {used}"));
            }
        }
    }
    findings
}

/// The server depends on the store's crate for the state machine traits, so the compiler would allow more.
#[test]
fn the_server_runs_any_state_machine() {
    for source in sources().iter().filter(|source| source.module == "server") {
        for Import { line, path } in source.imports() {
            let uses_store =
                path[0] == "raft_state" && path.get(1).is_none_or(|module| module != "machine");
            assert!(!uses_store, "{}:{line}: {path:?}", source.path);
        }
    }
}

/// The default target is the module path, which `--log` and the event recorder don't know.
#[test]
fn log_records_of_the_library_have_a_stable_target() {
    let mut findings = Vec::new();
    for source in sources().iter().filter(|source| source.path.starts_with("src/")) {
        let text: String = code(&source.text).map(|(_, line)| line.trim()).collect();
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
            if text.split(call).skip(1).any(|arguments| !arguments.starts_with("target:")) {
                findings.push(format!("{}: {call}) needs a target from `log_target`", source.path));
            }
        }
    }
    report(&findings);
}

#[test]
fn the_parts_of_the_node_and_of_the_gate_use_only_those_below_them() {
    let mut sources = sources();
    sources.retain(|source| !source.path.contains("/tests"));
    let findings: Vec<String> = sources.iter().flat_map(upward_imports).collect();
    report(&findings);
}

#[test]
fn no_part_of_the_shell_sees_the_whole_server() {
    let folder = "src/server/shell/parts/";
    let parts =
        Vec::from_iter(sources().into_iter().filter(|source| source.path.starts_with(folder)));
    assert!(!parts.is_empty());
    for part in parts {
        for Import { line, path } in part.imports() {
            let is_in_shell = path.starts_with(&module_of("src/server/shell/"));
            assert!(!is_in_shell || path.starts_with(&module_of(folder)), "{}:{line}", part.path);
        }
    }
}

#[test]
fn few_files_reach_the_whole_driver() {
    let mut files: Vec<String> = sources().into_iter().map(|source| source.path).collect();
    files.retain(|file| file.strip_prefix(DRIVER).is_some_and(|name| !name.contains('/')));
    assert!((1..=MAX_FILES_WITH_DRIVER).contains(&files.len()), "{files:?}");
}

#[test]
fn an_import_of_a_higher_part_is_found_however_it_is_written() {
    for (file, text, count) in [
        ("src/server/driver/turn.rs", "use crate::shell;", 1),
        ("src/server/driver/turn.rs", "use crate::{memory, shell::Server};", 1),
        ("src/server/driver/turn.rs", "use super::super::shell::Server;", 1),
        ("src/server/driver/turn.rs", "use crate::Server;", 1),
        ("src/server/driver/turn.rs", "use crate::*;", 1),
        ("src/server/driver/log/mod.rs", "use super::{core::Core, replica::Replica};", 1),
        ("src/server/driver/log/recent.rs", "impl crate::driver::Driver {}", 1),
        ("tools/raft-gate/src/audit.rs", "use super::{exit, redis};", 1),
        ("src/server/driver/turn.rs", "use super::{super::memory, shell};", 0),
        ("src/server/driver/turn.rs", "pub(in crate::shell) struct Log;", 0),
        ("src/server/lib.rs", "pub use self::shell::Server;", 0),
    ] {
        assert_eq!(upward_imports(&Source::new(file, text)).len(), count, "{text}");
    }
}

#[test]
fn files_and_functions_are_not_too_long() {
    let mut findings = Vec::new();
    for source in sources() {
        let count = product(&source.text).count();
        if count > FILE_LINES {
            findings.push(format!("{}: {count} lines before its tests", source.path));
        }
        let mut start: Option<(usize, usize)> = None;
        for (number, line) in code(&source.text) {
            let indent = line.len() - line.trim_start().len();
            let head = line.trim_start();
            let begins = head.starts_with("fn ") || head.contains(" fn ");
            if begins && (line.ends_with('{') || line.ends_with('(')) && start.is_none() {
                start = Some((number, indent));
            } else if let Some((first, depth)) = start
                && indent == depth
                && head.starts_with('}')
            {
                let length = number + 1 - first;
                if length > FUNCTION_LINES {
                    findings.push(format!("{}:{first}: a function of {length}", source.path));
                }
                start = None;
            }
        }
    }
    report(&findings);
}

#[test]
fn the_core_uses_no_clock_randomness_file_socket_or_thread() {
    let mut findings = Vec::new();
    for source in sources().into_iter().filter(|source| source.module == "consensus") {
        for (number, line) in code(&source.text) {
            for banned in BANNED_IN_CORE.iter().filter(|banned| line.contains(**banned)) {
                findings.push(format!("{}:{number}: {banned} in the core", source.path));
            }
        }
    }
    report(&findings);
}

#[test]
fn the_rules_of_the_archive_reach_the_world_only_through_their_traits() {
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
    let mut findings = Vec::new();
    for source in sources().iter().filter(|source| source.module == "archive") {
        let lines =
            code(&source.text).filter(|(_, line)| banned.iter().any(|word| line.contains(word)));
        findings.extend(lines.map(|(number, line)| format!("{}:{number}: {line}", source.path)));
    }
    report(&findings);
}

#[test]
fn unsafe_is_only_in_its_files() {
    let mut findings = Vec::new();
    for source in sources().into_iter().filter(|source| !UNSAFE_FILES.contains(&&*source.path)) {
        for (number, line) in code(&source.text) {
            if ["unsafe {", "unsafe fn", "unsafe impl"].iter().any(|word| line.contains(word)) {
                findings.push(format!("{}:{number}: unsafe", source.path));
            }
        }
    }
    report(&findings);
}

#[test]
fn nothing_is_left_unfinished_and_sources_are_ascii() {
    let mut findings = Vec::new();
    for source in sources() {
        for (number, line) in source.text.lines().enumerate() {
            for mark in ["todo!(", "unimplemented!(", "FIXME", "dbg!("] {
                if line.contains(mark) {
                    findings.push(format!("{}:{}: {mark}", source.path, number + 1));
                }
            }
            if !line.is_ascii() {
                findings.push(format!("{}:{}: not ASCII", source.path, number + 1));
            }
        }
    }
    report(&findings);
}

/// The names in the first column of the table below this heading of docs/monitoring.md.
fn documented_events(heading: &str) -> Vec<String> {
    let root = root();
    let page = fs::read_to_string(root.join("docs/monitoring.md")).expect("the page is there");
    let (_, section) = page.split_once(heading).expect("the page has the section");
    let (table, _) = section.split_once("\n##").expect("another section follows");
    let cells = table.lines().filter_map(|line| line.strip_prefix("| ")?.split(" | ").next());
    cells.flat_map(|cell| cell.split('`').skip(1).step_by(2)).map(str::to_owned).collect()
}

#[test]
fn every_documented_event_is_logged_somewhere() {
    let mut findings = Vec::new();
    for (heading, modules, least) in [
        ("### Events\n", &["server", "cli", "ops", "commands"][..], 20),
        ("### Events of raft-gate\n", &["raft-gate", "ops"], 5),
    ] {
        let events = documented_events(heading);
        assert!(events.len() > least, "{events:?}");
        let writers: Vec<Source> = sources()
            .into_iter()
            .filter(|source| modules.contains(&source.module.as_str()))
            .collect();
        for event in events {
            if !writers.iter().any(|source| source.text.contains(&format!("\"{event}\""))) {
                findings.push(format!("docs/monitoring.md: nothing of {modules:?} logs {event}"));
            }
        }
    }
    report(&findings);
}

#[test]
fn the_functions_that_the_architecture_links_are_in_those_files() {
    let docs = root().join("docs");
    let page = fs::read_to_string(docs.join("architecture.md")).expect("the page is there");
    let mut checked = 0;
    for link in page.split("[`").skip(1) {
        let (name, rest) = link.split_once('`').expect("the name ends");
        let Some((_, function)) = name.split_once("::") else { continue };
        let file = rest.split(['(', ')']).nth(1).expect("the link has a target");
        let text = fs::read_to_string(docs.join(file)).expect(file);
        assert!(text.contains(&format!("fn {function}(")), "{file} has no {name}");
        checked += 1;
    }
    assert!(checked > 20, "the paths of a write and a read weren't found");
}
