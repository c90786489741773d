//! Checks the structure of the source: which module may depend on which, how long files and
//! functions may be, and what may be used only in certain places.

#[path = "tidy/imports.rs"]
mod imports;
#[path = "tidy/of_tests.rs"]
mod of_tests;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};

use imports::{Import, imports, module_of};

/// Each module of the library, each program, and the modules that it may depend on. All other
/// dependencies are forbidden.
const DEPENDENCIES: &[(&str, &[&str])] = &[
    ("allocator", &[]),
    ("model", &[]),
    ("raft", &["model"]),
    ("wire", &["model"]),
    ("storage", &["model"]),
    ("machine", &["model"]),
    ("kv", &["model", "machine"]),
    ("redis", &["model", "machine", "kv"]),
    ("etcd", &["model", "machine", "kv"]),
    ("lua", &["model", "redis"]),
    ("config", &["model"]),
    ("tls", &["model", "config"]),
    ("metrics", &["model", "wire"]),
    ("identity", &["model", "raft", "wire", "storage", "config"]),
    ("repair", &["model", "wire", "storage", "client"]),
    // What the programs that run for long have in common: the log, and the exit codes.
    ("daemon", &["model"]),
    // The node runs any state machine, so it names nothing of `kv`. A damaged node fetches what it lacks as a client of the others.
    (
        "node",
        &[
            "model", "raft", "wire", "storage", "machine", "config", "tls", "metrics", "daemon",
            "client", "repair", "identity",
        ],
    ),
    ("archive", &["model", "wire", "storage", "machine"]),
    ("replay", &["model", "storage", "machine", "node"]),
    ("embedded", &["model", "machine", "config", "daemon", "node", "client"]),
    ("kv_server", &["model", "wire", "machine", "kv", "redis", "etcd", "lua", "node"]),
    (
        "driver_tests",
        &[
            "model",
            "raft",
            "wire",
            "storage",
            "machine",
            "kv",
            "redis",
            "etcd",
            "kv_server",
            "node",
        ],
    ),
    ("client", &["model", "wire", "machine", "kv", "etcd", "config", "tls"]),
    // The command line of `raft`: it reads the file and starts the node, and asks the nodes of
    // `--all` whether they serve.
    (
        "cli",
        &[
            "model",
            "wire",
            "storage",
            "config",
            "tls",
            "daemon",
            "machine",
            "node",
            "kv_server",
            "client",
            "replay",
        ],
    ),
    (
        "raft-ctl",
        &[
            "model",
            "wire",
            "storage",
            "machine",
            "kv",
            "config",
            "tls",
            "daemon",
            "metrics",
            "client",
            "repair",
            "identity",
            "redis",
            "etcd",
            "replay",
            "archive",
            "kv_server",
        ],
    ),
    // Only its tests use `lua`, in the place of a node.
    (
        "raft-gate",
        &[
            "allocator",
            "model",
            "wire",
            "kv",
            "redis",
            "etcd",
            "lua",
            "config",
            "tls",
            "daemon",
            "client",
        ],
    ),
    // Only its trivial state machine uses this package.
    ("compare", &["cli", "client", "machine"]),
    (
        "raft-sim",
        &[
            "model",
            "raft",
            "wire",
            "storage",
            "machine",
            "kv",
            "kv_server",
            "redis",
            "etcd",
            "config",
            "client",
            "node",
            "archive",
            "identity",
            "raft-gate",
        ],
    ),
];

/// The larger folders, and their parts. Each part may use only those before it.
const LAYERS: &[(&str, &str)] = &[
    (
        "src/node/",
        "advice bootstrap memory driver connections exit outside monitoring data server process mod",
    ),
    (DRIVER, "core clients service log replica access members snapshots execution capacity mod"),
    (
        "tools/raft-gate/src/",
        "exit restart keepalive metrics files audit cluster etcd redis server cli fuzzing lib main",
    ),
];

/// The files directly in this folder reach the whole driver, and together are its top layer.
const DRIVER: &str = "src/node/driver/";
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
const UNSAFE_FILES: [&str; 3] = ["src/allocator.rs", "src/lua/shared.rs", "src/storage/mapping.rs"];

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
            ["src", "lib.rs" | "main.rs"] => "root",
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

/// Where a source breaks [`DEPENDENCIES`].
fn forbidden_dependencies(source: &Source) -> Vec<String> {
    let Source { path: file, module, .. } = source;
    let Some((_, allowed)) = DEPENDENCIES.iter().find(|(name, _)| name == module) else {
        return Vec::new();
    };
    let mut findings = Vec::new();
    for Import { line, path } in source.imports() {
        let target = match &path[..] {
            // They share a file with the integration tests, which needs one name for the library.
            [_] if module == "driver_tests" => continue,
            // After a glob or a new name for the crate, any module could be used unseen.
            [library] if library == "raft_node" => {
                findings.push(format!("{file}:{line}: {module} may not import the whole library"));
                continue;
            }
            [library, target, ..] if library == "raft_node" => target.clone(),
            [tool, ..] => tool.replace('_', "-"),
            [] => continue,
        };
        let is_listed = DEPENDENCIES.iter().any(|(name, _)| *name == target);
        if is_listed && target != *module && !allowed.contains(&target.as_str()) {
            findings.push(format!("{file}:{line}: {module} may not depend on {target}"));
        }
    }
    findings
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

#[test]
fn modules_depend_only_on_those_they_may() {
    let findings: Vec<String> = sources().iter().flat_map(forbidden_dependencies).collect();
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
fn few_files_reach_the_whole_driver() {
    let mut files: Vec<String> = sources().into_iter().map(|source| source.path).collect();
    files.retain(|file| file.strip_prefix(DRIVER).is_some_and(|name| !name.contains('/')));
    assert!((1..=MAX_FILES_WITH_DRIVER).contains(&files.len()), "{files:?}");
}

#[test]
fn a_forbidden_dependency_is_found_however_it_is_written() {
    for (file, text) in [
        ("src/raft/log.rs", "use crate::kv::Store;"),
        ("src/raft/log.rs", "use crate::kv;"),
        ("src/raft/log.rs", "use crate::kv as store;"),
        ("src/raft/log.rs", "use crate::{model, kv::Store};"),
        ("src/raft/log.rs", "use crate::{model::{Index, Term}, kv::{self}};"),
        ("src/raft/log.rs", "use {std::fmt, crate::kv::*};"),
        ("src/raft/log.rs", "use super::super::kv::Store;"),
        ("src/raft/mod.rs", "use super::kv::Store;"),
        ("src/raft/mod.rs", "mod inner { use super::super::kv::Store; }"),
        ("src/raft/log.rs", "fn size() { assert!(size_of::<crate::kv::Store>() > 0); }"),
        ("src/raft/log.rs", "macro_rules! store { () => { $crate::kv::Store::new() } }"),
        ("src/raft/log.rs", "struct Log(pub (u8, ::raft_node::kv::Store));"),
    ] {
        let findings = forbidden_dependencies(&Source::new(file, text));
        assert_eq!(findings, [format!("{file}:1: raft may not depend on kv")], "{text}");
    }
    for (file, text, finding) in [
        (
            "src/raft/log.rs",
            "use crate::{\n    model,\n    kv,\n};",
            ":3: raft may not depend on kv",
        ),
        ("src/replay.rs", "use crate::kv;", "replay may not depend on kv"),
        ("src/raft/log.rs", "use crate::*;", "may not import the whole library"),
        ("src/raft/log.rs", "use crate as all;", "may not import the whole library"),
        ("tools/raft-ctl/src/a.rs", "use raft_node::{kv, node};", "may not depend on node"),
        ("tools/raft-ctl/src/a.rs", "use raft_gate::run;", "may not depend on raft-gate"),
    ] {
        let findings = forbidden_dependencies(&Source::new(file, text));
        assert!(matches!(&findings[..], [only] if only.ends_with(finding)), "{text}: {findings:?}");
    }
}

#[test]
fn what_only_looks_like_a_forbidden_dependency_is_allowed() {
    for (file, text) in [
        ("src/raft/log.rs", "use crate::model::kv;"),
        ("src/raft/log.rs", "use super::kv::Store;"),
        ("src/raft/log.rs", "mod inner { use super::super::kv::Store; }"),
        ("src/raft/log.rs", "/// See [`crate::kv::Store`].\nconst A: &str = \"crate::kv::Store\";"),
        ("src/raft/log.rs", "#[cfg(test)]\nmod tests {\n    use crate::kv;\n}"),
        ("tools/raft-ctl/src/a.rs", "use crate::node::Status;"),
        ("tools/raft-sim/src/a.rs", "use raft_gate::run;"),
    ] {
        assert_eq!(forbidden_dependencies(&Source::new(file, text)), [""; 0], "{text}");
    }
}

#[test]
fn an_import_of_a_higher_part_is_found_however_it_is_written() {
    for (file, text, count) in [
        ("src/node/driver/turn.rs", "use crate::node::server;", 1),
        ("src/node/driver/turn.rs", "use crate::node::{memory, server::Server};", 1),
        ("src/node/driver/turn.rs", "use super::super::server::Server;", 1),
        ("src/node/driver/turn.rs", "use crate::node::Server;", 1),
        ("src/node/driver/turn.rs", "use crate::node;", 1),
        ("src/node/driver/log/mod.rs", "use super::{core::Core, replica::Replica};", 1),
        ("src/node/driver/log/recent.rs", "impl crate::node::driver::Driver {}", 1),
        ("tools/raft-gate/src/audit.rs", "use super::{exit, redis};", 1),
        ("src/node/driver/turn.rs", "use super::{super::memory, server};", 0),
        ("src/node/driver/turn.rs", "pub(in crate::node) struct Log;", 0),
        ("src/node/mod.rs", "pub use self::server::Server;", 0),
    ] {
        assert_eq!(upward_imports(&Source::new(file, text)).len(), count, "{text}");
    }
}

#[test]
fn every_module_has_a_rule_and_every_rule_a_module() {
    let sources = sources();
    let modules: BTreeSet<&str> = sources.iter().map(|source| source.module.as_str()).collect();
    let listed = DEPENDENCIES.iter().map(|(module, _)| *module).chain(["root"]);
    assert_eq!(modules, listed.collect(), "DEPENDENCIES must list exactly the modules");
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
    for source in sources().into_iter().filter(|source| source.module == "raft") {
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
        ("### Events\n", &["node", "identity", "cli", "daemon", "lua"][..], 20),
        ("### Events of raft-gate\n", &["raft-gate", "daemon"], 5),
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
