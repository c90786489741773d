//! The rules for tests: each one runs, says what it needs, and waits for conditions.

use std::collections::BTreeSet;
use std::fs;

use crate::{collect, report, root};

/// What a test that calls this can't do without.
const NEEDS: &[(&str, &str)] = &[
    ("Earlier::", "the git history"),
    ("Earlier::built(", "--full"),
    ("release_programs(", "--full"),
    ("FakeTree::new", "git"),
    ("Image::mount", "root"),
    ("Python::start", "redis-py"),
    ("Redis::start", "redis-server"),
    ("Twin::start", "redis-server"),
    (" python()", "redis-py"),
    ("(python()", "redis-py"),
    ("run_scenario(", "etcdctl"),
    ("run_scenario(\"apiserver\")", "kube-apiserver"),
    ("new(\"python3\")", "python3"),
    ("new(\"redis-cli\")", "redis-cli"),
    ("new(\"strace\")", "strace"),
];

const IGNORE: &str = "#[ignore = \"needs ";

fn read(name: &str) -> String {
    fs::read_to_string(root().join(name)).expect("the file is there")
}

/// The name and the text of each Rust file in these folders, except this one.
fn files(folders: &[&str]) -> Vec<(String, String)> {
    let mut paths = Vec::new();
    for folder in folders {
        collect(&root().join(folder), &mut paths);
    }
    paths.retain(|path| !path.ends_with(file!()));
    let names = paths.iter().map(|path| path.display().to_string());
    names.map(|name| (name.clone(), read(&name))).collect()
}

/// What a line with `#[ignore]` names.
fn needs_in(line: &str) -> Vec<&str> {
    let list = line.strip_prefix(IGNORE).and_then(|rest| rest.strip_suffix("\"]"));
    list.iter().flat_map(|list| list.split(", ")).flat_map(|part| part.split(" and ")).collect()
}

#[test]
fn the_readme_and_ci_have_the_same_test_command() {
    for text in [read("README.md"), read(".ci/run")] {
        assert!(text.lines().any(|line| line == "cargo test"), "{text}");
    }
}

#[test]
fn cargo_knows_every_test_and_benchmark() {
    let manifests = read("Cargo.toml") + &read("tests/Cargo.toml");
    for folder in ["tests/suites", "benches"] {
        for entry in fs::read_dir(root().join(folder)).unwrap() {
            let path = entry.unwrap().path();
            let is_source = path.extension().is_some_and(|extension| extension == "rs");
            if is_source || path.join("main.rs").exists() {
                let name = path.file_stem().unwrap();
                assert!(
                    manifests.contains(&format!("name = {name:?}")),
                    "no Cargo.toml has {name:?}"
                );
            }
        }
    }
}

#[test]
fn the_library_of_every_release_is_compiled() {
    let source = read("tests/suites/library/lib.rs");
    for folder in fs::read_dir(root().join("tests/data/versions")).unwrap() {
        let name = folder.unwrap().file_name().into_string().unwrap();
        if name == "0.1" || name.ends_with("-released") {
            assert!(source.contains(&format!("/{name}/library.txt")), "{name} is missing");
        }
    }
}

#[test]
fn a_test_that_needs_something_is_ignored_for_that_reason_and_none_skips_itself() {
    let mut findings = Vec::new();
    for (file, text) in files(&["src", "tests", "tools"]) {
        if text.contains("\"not tested") || text.contains("\"skipped:") {
            findings.push(format!("{file}: a test passes without having checked anything"));
        }
        let tests = text.split("\n#[test]\n").skip(1);
        for test in tests.filter_map(|rest| rest.split("\n}\n").next()) {
            let first = test.lines().next().unwrap_or_default();
            for (call, need) in NEEDS {
                if test.contains(call) && !needs_in(first).contains(need) {
                    findings.push(format!("{file}: {first} lacks {IGNORE}{need}\"]"));
                }
            }
        }
    }
    report(&findings);
}

#[test]
fn tools_test_can_select_every_ignored_test_and_knows_what_it_needs() {
    let table = read("tools/setup/test-needs");
    let rows = table.lines().filter_map(|line| line.split_once(" | "));
    let known: BTreeSet<&str> =
        rows.map(|(need, _)| need.trim_end()).chain(["tools/test", "--full"]).collect();
    let files = files(&["src", "tests", "tools"]);
    let mut tests = Vec::new();
    for (file, text) in &files {
        let pairs = text.lines().zip(text.lines().skip(1));
        for (line, next) in pairs.filter(|(line, _)| line.trim_start().starts_with("#[ignore")) {
            let needs = needs_in(line);
            assert!(!needs.is_empty(), "{file}: {line} isn't at the top level, or names no need");
            for need in &needs {
                assert!(known.contains(need), "{file}: tools/setup/test-needs lacks {need}");
            }
            let name = next.strip_prefix("fn ").and_then(|rest| rest.split('(').next());
            let name = name.unwrap_or_else(|| panic!("{file}: `fn` must follow {line}"));
            tests.push((name, needs));
        }
    }
    for (name, needs) in &tests {
        for (other, other_needs) in tests.iter().filter(|(other, _)| other.contains(name)) {
            assert_eq!(needs, other_needs, "{name} also selects {other}");
        }
    }
}

#[test]
fn no_test_sleeps_instead_of_waiting_for_a_condition() {
    let reasons =
        ["// polls", "// delays a link", "// pauses a process", "// is the work of a slow machine"];
    let mut findings = Vec::new();
    for (file, text) in files(&["tests"]) {
        for (number, line) in (1..).zip(text.lines()) {
            let is_meant = reasons.iter().any(|reason| line.contains(reason));
            if line.contains("thread::sleep") && !is_meant {
                findings.push(format!("{file}:{number}: a sleep"));
            }
        }
    }
    report(&findings);
}
