//! The planted bugs: each still fits the tree, describes itself, and is judged correctly.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

#[path = "../../../tests/deadline/mod.rs"]
mod deadline;

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use raft_sim::mutants::{
    Bench, DIRECTORY, Explored, Judged, Limits, Memory, Mutant, MutantResult, Refreshed, Tools,
    needs, read_all, refresh,
};
use raft_sim::world::marker_names;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// The letter of each subject, and its number of rows: consensus, `AutoJoin`, storage, the dispatcher, the gate for Redis,
/// and its watches for etcd.
const SUBJECTS: &[(char, u32)] = &[('C', 73), ('J', 6), ('S', 33), ('D', 3), ('G', 7), ('W', 5)];

/// The folders with the code of the product that the simulator runs.
const PRODUCT: [&str; 2] = ["src/", "tools/raft-gate/src/"];

fn catalogue() -> BTreeSet<String> {
    let rows =
        |&(letter, count): &(char, u32)| (1..=count).map(move |row| format!("{letter}{row}"));
    SUBJECTS.iter().flat_map(rows).collect()
}

/// The rows in the first column of a list.
fn listed(name: &str) -> Vec<String> {
    let text = fs::read_to_string(root().join(DIRECTORY).join(name)).unwrap();
    let rows = text.lines().filter_map(|line| line.strip_prefix("| ")?.split(' ').next());
    rows.filter(|row| catalogue().contains(*row)).map(str::to_owned).collect()
}

#[test]
fn every_patch_fits_the_tree() {
    deadline::start();
    for mutant in read_all(&root()).unwrap() {
        let mut command = Command::new("git");
        command.args(["apply", "--check"]).arg(&mutant.path).current_dir(root());
        let output = command.output().unwrap();
        let complaint = String::from_utf8_lossy(&output.stderr);
        assert!(
            output.status.success(),
            "{}: {complaint}\nThe source around a planted bug has changed. This rewrites its patch:\n    \
             cargo run --release -p raft-sim -- mutants --refresh",
            mutant.path.display()
        );
    }
}

#[test]
fn every_patch_is_small_touches_the_product_alone_and_says_what_it_is() {
    let mutants = read_all(&root()).unwrap();
    let names: BTreeSet<_> = mutants.iter().map(|one| (&one.row, &one.name)).collect();
    assert_eq!(names.len(), mutants.len(), "each has a name of its own");
    for Mutant { row, name, breaks, loses, path } in &mutants {
        assert!(catalogue().contains(row), "{name}: there is no row {row}");
        assert!(!breaks.is_empty() && !loses.is_empty(), "{name} doesn't say what it breaks");
        let patch = fs::read_to_string(path).unwrap();
        let touched = patch.lines().filter_map(|line| line.strip_prefix("+++ b/"));
        let is_product = |file: &str| {
            PRODUCT.iter().any(|folder| file.starts_with(folder)) && !file.contains("tests")
        };
        assert!(touched.into_iter().all(is_product), "{name} touches more than the product");
        let is_change = |line: &&str| line.starts_with(['+', '-']) && !line.starts_with("+++ ");
        assert!(patch.lines().filter(is_change).count() < 50, "{name} isn't small");
    }
}

#[test]
fn every_bug_that_needs_a_rare_state_is_there_and_so_is_its_marker() {
    let mutants = read_all(&root()).unwrap();
    let names: BTreeSet<String> = mutants.iter().map(Mutant::full_name).collect();
    for (name, marker) in needs() {
        assert!(names.contains(name), "there is no planted bug {name}");
        assert!(marker_names().any(|known| known == marker), "{name}: no marker {marker:?}");
    }
}

#[test]
fn a_bug_that_is_found_without_the_state_it_needs_is_reported() {
    let (full_name, marker) = needs().next().unwrap();
    let (row, name) = full_name.split_once('-').unwrap();
    let error = on_bench(&patch_to("wrong"), |bench, mutant| {
        let mutant = Mutant { row: row.to_owned(), name: name.to_owned(), ..mutant };
        bench.judge(&mutant, Limits { seeds: 20, jobs: 1 }).unwrap_err().to_string()
    });
    assert!(error.contains(marker) && error.contains("seed 3"), "{error}");
}

#[test]
fn every_row_has_a_planted_bug_or_a_reason() {
    let mutants = read_all(&root()).unwrap();
    let planted: BTreeSet<String> = mutants.into_iter().map(|mutant| mutant.row).collect();
    let mut excused = listed("pending.md");
    excused.extend(listed("unfit.md"));
    for row in catalogue() {
        let count = excused.iter().filter(|one| **one == row).count();
        assert_eq!(count + usize::from(planted.contains(&row)), 1, "row {row}");
    }
}

/// A tree whose simulator is a script. With the patch it has findings from seed 3 on, and in seed 5
/// always.
fn fake_tree(patch: &str) -> tempfile::TempDir {
    deadline::start();
    let directory = tempfile::tempdir().unwrap();
    let root = directory.path();
    let mutants = root.join(DIRECTORY);
    fs::create_dir_all(&mutants).unwrap();
    fs::write(root.join("code"), "right\n").unwrap();
    let script = r#"#!/bin/sh
mode=MODE
case "$1 $2 $3" in
"run --seed 5") exit 1;;
run*) exit 0;;
explore*)
  [ MODE = right ] && exit 0
  echo '{"scopes":[{"scope":"one","finding":null},{"scope":"two","finding":"it","script":"how"}]}'
  exit 1;;
esac
first=${3%..*}
if [ $mode = wrong ]; then seed=3; [ $first -gt 3 ] && seed=$first; else seed=5; fi
[ $mode = broken ] && exit 2
[ $mode = right ] && [ $first -gt 5 ] && { echo '{"findings":[]}'; exit 0; }
echo "{\"findings\":[{\"seed\":$seed,\"text\":\"a finding\"}]}"
exit 1
"#;
    fs::write(root.join("script"), script).unwrap();
    let build = "#!/bin/sh\n[ \"$(cat code)\" = unbuildable ] && { echo 'error: no' >&2; exit 1; }\n\
                 mkdir -p \"$CARGO_TARGET_DIR\"\nsed \"s/MODE/$(cat code)/\" script > \"$CARGO_TARGET_DIR/simulator\"\n\
                 chmod +x \"$CARGO_TARGET_DIR/simulator\"\n";
    fs::write(root.join("build"), build).unwrap();
    fs::write(mutants.join("C1-a-fault.patch"), patch).unwrap();
    for arguments in [&["init", "--quiet"][..], &["add", "--all"][..]] {
        let status = Command::new("git").args(arguments).current_dir(root).status().unwrap();
        assert!(status.success());
    }
    directory
}

fn patch_to(word: &str) -> String {
    format!(
        "Row: C1\nBreaks: it.\nLoses: all.\n\ndiff --git a/code b/code\n--- a/code\n+++ b/code\n\
         @@ -1 +1 @@\n-right\n+{word}\n"
    )
}

fn fake_tools() -> Tools {
    Tools { build: vec!["sh".to_owned(), "build".to_owned()], simulator: "simulator".into() }
}

/// Does something with the bench of a tree that has this patch.
fn on_bench<T>(patch: &str, act: impl FnOnce(Bench, Mutant) -> T) -> T {
    let (tree, work) = (fake_tree(patch), tempfile::tempdir().unwrap());
    let bench = Bench::prepare(tree.path(), work.path(), fake_tools()).unwrap();
    let result = act(bench, read_all(tree.path()).unwrap().remove(0));
    let code = fs::read_to_string(work.path().join("tree/code")).unwrap();
    assert_eq!(code, "right\n", "the patch is taken away again");
    result
}

fn judge(patch: &str) -> MutantResult {
    on_bench(patch, |bench, mutant| bench.judge(&mutant, Limits { seeds: 20, jobs: 1 }).unwrap())
}

#[test]
fn a_planted_bug_is_found_by_a_seed_that_finds_nothing_without_it() {
    let finding = "a finding".to_owned();
    assert_eq!(judge(&patch_to("wrong")), MutantResult::Found { seed: 3, seeds: 4, finding });
}

#[test]
fn an_exploration_that_shows_a_planted_bug_says_how() {
    let explored = |patch: &str| on_bench(patch, |bench, mutant| bench.explore(&mutant).unwrap());
    let [scope, finding, script] = ["two", "it", "how"].map(str::to_owned);
    assert_eq!(explored(&patch_to("wrong")), Explored::Found { scope, finding, script });
    let same = patch_to("right").replace("+1 @@\n-right\n+right\n", "+1,2 @@\n right\n+\n");
    assert_eq!(explored(&same), Explored::NotFound);
    assert_eq!(explored(&patch_to("unbuildable")), Explored::Unfit("error: no".to_owned()));
}

#[test]
fn a_seed_that_finds_something_without_the_bug_too_doesnt_count() {
    let same = patch_to("right").replace("+1 @@\n-right\n+right\n", "+1,2 @@\n right\n+\n");
    assert_eq!(judge(&same), MutantResult::NotFound { seeds: 20 });
}

#[test]
fn what_doesnt_fit_or_build_isnt_found() {
    assert!(
        matches!(judge(&patch_to("unbuildable")), MutantResult::NotBuilt(text) if text == "error: no")
    );
    let other = patch_to("wrong").replace("-right", "-something else");
    assert!(matches!(judge(&other), MutantResult::NotApplied(text) if text.contains("code")));
}

#[test]
fn what_was_judged_is_remembered_until_sources_or_patch_or_limits_change() {
    let tree = fake_tree(&patch_to("wrong"));
    let mutant = read_all(tree.path()).unwrap().remove(0);
    let path = tree.path().join("judged.jsonl");
    let memory = |tag: &str| Memory::open(path.clone(), tag.to_owned()).unwrap();
    let limits = |seeds| Limits { seeds, jobs: 1 };
    let verdict = MutantResult::Found { seed: 3, seeds: 4, finding: "a finding".to_owned() };
    let judged = Judged { mutant: mutant.clone(), verdict, took: Duration::from_secs(5) };
    assert_eq!(memory("one").recall(&mutant, limits(20)).unwrap(), None);
    memory("one").keep(&judged).unwrap();
    assert_eq!(memory("one").recall(&mutant, limits(20)).unwrap(), Some(judged));
    assert_eq!(memory("one").recall(&mutant, limits(3)).unwrap(), None, "it took more seeds");
    assert_eq!(memory("two").recall(&mutant, limits(20)).unwrap(), None, "other sources");
    fs::write(&mutant.path, patch_to("unbuildable")).unwrap();
    assert_eq!(memory("one").recall(&mutant, limits(20)).unwrap(), None, "another patch");
}

#[test]
fn a_bench_that_an_earlier_run_has_left_is_set_right() {
    let tree = fake_tree(&patch_to("wrong"));
    let work = tempfile::tempdir().unwrap();
    let prepare = || Bench::prepare(tree.path(), work.path(), fake_tools()).unwrap();
    prepare();
    let copy = work.path().join("tree");
    let before = fs::metadata(copy.join("build")).unwrap().modified().unwrap();
    fs::write(copy.join("code"), "wrong\n").unwrap();
    fs::create_dir(copy.join("directory")).unwrap();
    fs::write(copy.join("directory/file"), "").unwrap();
    prepare();
    assert_eq!(fs::read_to_string(copy.join("code")).unwrap(), "right\n");
    assert!(!copy.join("directory/file").exists());
    let after = fs::metadata(copy.join("build")).unwrap().modified().unwrap();
    assert_eq!(before, after, "what is the same is left alone");
}

#[test]
fn the_tree_as_it_is_is_built_again_only_after_a_change() {
    let tree = fake_tree(&patch_to("wrong"));
    let work = tempfile::tempdir().unwrap();
    let simulator = work.path().join("target/simulator");
    let prepare_builds = || {
        Bench::prepare(tree.path(), work.path(), fake_tools()).unwrap();
        fs::remove_file(&simulator).is_ok()
    };
    assert!(prepare_builds());
    assert!(!prepare_builds());
    fs::write(tree.path().join("code"), "unbuildable\n").unwrap();
    for _ in 0..2 {
        assert!(Bench::prepare(tree.path(), work.path(), fake_tools()).is_err());
    }
    fs::write(tree.path().join("code"), "right\n").unwrap();
    assert!(prepare_builds());
}

#[test]
fn a_patch_of_the_gate_follows_code_that_has_moved_within_the_gate() {
    let patch = patch_to("forget();").replace("-right", "-sync();");
    let tree = fake_tree(&patch.replace("/code", "/tools/raft-gate/src/a.rs"));
    let root = tree.path();
    for folder in ["src", "tools/raft-gate/src"] {
        fs::create_dir_all(root.join(folder)).unwrap();
        fs::write(root.join(folder).join("b.rs"), "sync();\n").unwrap();
    }
    let added = Command::new("git").args(["add", "--all"]).current_dir(root).status().unwrap();
    assert!(added.success());
    let mutant = read_all(root).unwrap().remove(0);
    assert_eq!(refresh(root, &mutant).unwrap(), Refreshed::Rewritten);
    let patch = fs::read_to_string(&mutant.path).unwrap();
    assert!(patch.contains("+++ b/tools/raft-gate/src/b.rs\n"), "{patch}");
}

/// A tree with one product file and a patch for it. Returns the patch after a refresh.
fn refreshed(source: &str, now: &[(&str, &str)]) -> (Refreshed, String) {
    deadline::start();
    let patch = "Row: C1\nBreaks: it.\nLoses: all.\n\ndiff --git a/src/a.rs b/src/a.rs\n\
                 --- a/src/a.rs\n+++ b/src/a.rs\n@@ -1,5 +1,5 @@\n // Old words.\n fn vote() {\n\
                 -    sync();\n+    forget();\n     answer();\n }\n";
    let tree = fake_tree(patch);
    let root = tree.path();
    fs::create_dir(root.join("src")).unwrap();
    fs::write(root.join("src/a.rs"), source).unwrap();
    for (name, text) in now {
        fs::write(root.join(name), text).unwrap();
    }
    let added = Command::new("git").args(["add", "--all"]).current_dir(root).status().unwrap();
    assert!(added.success());
    let mutant = read_all(root).unwrap().remove(0);
    let result = refresh(root, &mutant).unwrap();
    if result != Refreshed::Lost("src/a.rs: sync();".to_owned()) {
        assert_eq!(refresh(root, &mutant).unwrap(), Refreshed::Fits, "it fits from then on");
    }
    (result, fs::read_to_string(&mutant.path).unwrap())
}

const VOTE: &str = "// Old words.\nfn vote() {\n    sync();\n    answer();\n}\n";

#[test]
fn a_patch_that_fits_is_left_alone() {
    assert_eq!(refreshed(VOTE, &[]).0, Refreshed::Fits);
}

#[test]
fn a_patch_follows_reworded_comments_and_moved_code() {
    let reworded = "\n\n// New words,\n// more of them.\nfn vote() {\n    sync();\n    // Why.\n    answer();\n}\n";
    let (result, patch) = refreshed(reworded, &[]);
    assert_eq!(result, Refreshed::Rewritten);
    assert!(
        patch
            .starts_with("Row: C1\nBreaks: it.\nLoses: all.\n\ndiff --git a/src/a.rs b/src/a.rs\n")
    );
    assert!(
        patch.contains(
            "\n // more of them.\n fn vote() {\n-    sync();\n+    forget();\n     // Why.\n"
        ),
        "{patch}"
    );
    let (result, patch) = refreshed("// Nothing is left here.\n", &[("src/b.rs", VOTE)]);
    assert_eq!(result, Refreshed::Rewritten);
    assert!(patch.contains("+++ b/src/b.rs\n"), "{patch}");
}

#[test]
fn a_patch_whose_place_isnt_clear_is_named_and_left_alone() {
    let twice = "fn vote() {\n    sync();\n    sync();\n}\n".replace("vote", "other");
    for source in ["fn vote() {\n    flush();\n    answer();\n}\n", &twice] {
        let (result, patch) = refreshed(source, &[]);
        assert_eq!(result, Refreshed::Lost("src/a.rs: sync();".to_owned()));
        assert!(patch.contains(" // Old words.\n"), "{patch}");
    }
}
