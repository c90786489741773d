//! Checks the conventions for tests: every test is run, declares its prerequisites in
//! `#[ignore = "needs ..."]`, and waits for conditions instead of sleeping.

use std::collections::BTreeSet;
use std::fs;

use crate::{assert_no_violations, collect_rust_files, repo_root};

/// Code fragments, each with the prerequisite that a test containing it must declare.
const PREREQUISITES: &[(&str, &str)] = &[
    ("PreviousRelease::unpacked", "the git history"),
    ("PreviousRelease::built", "the git history"),
    ("build_release_binaries(", "--full"),
    ("TestRepo::new", "git"),
    ("TestVolume::mount", "root"),
    ("PythonWorker::start", "redis-py"),
    ("RedisServer::start", "redis-server"),
    ("RedisHarness::start", "redis-server"),
    (" python_path()", "redis-py"),
    ("(python_path()", "redis-py"),
    ("run_scenario(", "etcdctl"),
    ("run_scenario(\"apiserver\")", "kube-apiserver"),
    ("new(\"python3\")", "python3"),
    ("new(\"redis-cli\")", "redis-cli"),
    ("new(\"strace\")", "strace"),
];

const IGNORE_PREFIX: &str = "#[ignore = \"needs ";

fn read_file(name: &str) -> String {
    fs::read_to_string(repo_root().join(name)).expect("failed to read the file")
}

/// Returns the path and contents of each Rust file in `dirs`, except for this file.
fn rust_files(dirs: &[&str]) -> Vec<(String, String)> {
    let mut paths = Vec::new();
    for dir in dirs {
        collect_rust_files(&repo_root().join(dir), &mut paths);
    }
    paths.retain(|path| !path.ends_with(file!()));
    let names = paths.iter().map(|path| path.display().to_string());
    names.map(|name| (name.clone(), read_file(&name))).collect()
}

/// Returns the prerequisites listed in an `#[ignore]` line.
fn parse_prerequisites(line: &str) -> Vec<&str> {
    let list = line.strip_prefix(IGNORE_PREFIX).and_then(|rest| rest.strip_suffix("\"]"));
    list.iter().flat_map(|list| list.split(", ")).flat_map(|part| part.split(" and ")).collect()
}

#[test]
fn every_suite_and_benchmark_is_listed_in_a_manifest() {
    let manifests = read_file("Cargo.toml") + &read_file("tests/Cargo.toml");
    let (_, default_members) = manifests.split_once("\ndefault-members").unwrap();
    for dir in ["tests/suites", "benches"] {
        for entry in fs::read_dir(repo_root().join(dir)).unwrap() {
            let path = entry.unwrap().path();
            let is_source = path.extension().is_some_and(|extension| extension == "rs");
            if is_source || path.join("main.rs").exists() {
                let name = path.file_stem().unwrap();
                let is_package = default_members.contains(&format!("\"{dir}/{}\"", name.display()));
                assert!(
                    is_package || manifests.contains(&format!("name = {name:?}")),
                    "no Cargo.toml has {name:?}"
                );
            }
        }
    }
}

/// The doctests of most inner crates define a stand-in for `raft_node`, which has all of the crate's
/// items. So they compile even if a reader's copy doesn't.
#[test]
fn doctests_import_only_what_the_stable_api_lists() {
    let words = |text: &str| -> Vec<String> {
        let words = text.split(|c: char| !c.is_alphanumeric() && c != '_');
        words.filter(|word| !word.is_empty()).map(str::to_owned).collect()
    };
    let mut violations = Vec::new();
    for (file, text) in rust_files(&["src"]) {
        if !text.contains("# mod raft_node") {
            continue;
        }
        for import in text.split("/ use raft_node::").skip(1) {
            let path = words(import.split(';').next().unwrap());
            let module = read_file(&format!("src/api/{}.rs", path[0]));
            let listed = words(module.split_once("pub use ").unwrap().1);
            let missing = path[1..].iter().filter(|name| *name != "self" && !listed.contains(name));
            violations
                .extend(missing.map(|name| format!("{file}: src/api/{}.rs lacks {name}", path[0])));
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn tests_declare_their_prerequisites_and_never_skip_themselves() {
    let mut violations = Vec::new();
    for (file, text) in rust_files(&["src", "tests", "tools"]) {
        if text.contains("\"not tested") || text.contains("\"skipped:") {
            violations.push(format!("{file}: a test passes without having checked anything"));
        }
        let tests = text.split("\n#[test]\n").skip(1);
        for test in tests.filter_map(|rest| rest.split("\n}\n").next()) {
            let first_line = test.lines().next().unwrap_or_default();
            for (fragment, prerequisite) in PREREQUISITES {
                if test.contains(fragment)
                    && !parse_prerequisites(first_line).contains(prerequisite)
                {
                    violations.push(format!(
                        "{file}: {first_line} lacks {IGNORE_PREFIX}{prerequisite}\"]"
                    ));
                }
            }
        }
    }
    assert_no_violations(&violations);
}

#[test]
fn ignored_tests_are_selectable_and_have_known_prerequisites() {
    let table = read_file("tools/setup/test-needs");
    let rows = table.lines().filter_map(|line| line.split_once(" | "));
    let known_prerequisites: BTreeSet<&str> = rows
        .map(|(prerequisite, _)| prerequisite.trim_end())
        .chain(["tools/test", "--full", "idle CPUs"])
        .collect();
    let files = rust_files(&["src", "tests", "tools"]);
    let mut tests = Vec::new();
    for (file, text) in &files {
        let pairs = text.lines().zip(text.lines().skip(1));
        for (line, next_line) in pairs.filter(|(line, _)| line.trim_start().starts_with("#[ignore"))
        {
            let prerequisites = parse_prerequisites(line);
            assert!(
                !prerequisites.is_empty(),
                "{file}: {line} isn't at the top level, or lists no prerequisite"
            );
            for prerequisite in &prerequisites {
                assert!(
                    known_prerequisites.contains(prerequisite),
                    "{file}: tools/setup/test-needs lacks {prerequisite}"
                );
            }
            let signature = next_line.trim_start_matches("async ");
            let name = signature.strip_prefix("fn ").and_then(|rest| rest.split('(').next());
            let name = name.unwrap_or_else(|| panic!("{file}: `fn` must follow {line}"));
            tests.push((name, prerequisites));
        }
    }
    // A test filter matches substrings, so all tests that a name selects need the same
    // prerequisites.
    for (name, prerequisites) in &tests {
        for (other_name, other_prerequisites) in
            tests.iter().filter(|(other_name, _)| other_name.contains(name))
        {
            assert_eq!(prerequisites, other_prerequisites, "{name} also selects {other_name}");
        }
    }
}

#[test]
fn no_test_sleeps_instead_of_waiting_for_a_condition() {
    let allowed_reasons =
        ["// polls", "// delays a link", "// pauses a process", "// is the work of a slow machine"];
    let mut violations = Vec::new();
    for (file, text) in rust_files(&["tests"]) {
        for (line_number, line) in (1..).zip(text.lines()) {
            let is_justified = allowed_reasons.iter().any(|reason| line.contains(reason));
            if line.contains("thread::sleep") && !is_justified {
                violations.push(format!("{file}:{line_number}: sleep without an allowed reason"));
            }
        }
    }
    assert_no_violations(&violations);
}
