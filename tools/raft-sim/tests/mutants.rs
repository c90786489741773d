//! The planted bugs: each still fits the tree, describes itself, and is judged correctly.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use raft_sim::explore::named;
use raft_sim::mutants::{
    Bench, DIRECTORY, Explored, Judged, Limits, Memory, Mutant, MutantError, MutantResult,
    Refreshed, Tools, Tree, needs, read_all, refresh,
};
use raft_sim::world::marker_names;
use raft_test_support::deadline;

fn root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// The letter of each subject, and its number of rows: consensus, `AutoJoin`, identity, storage, the dispatcher, the gate
/// for Redis, its watches for etcd, and the archive.
const SUBJECTS: &[(char, u32)] =
    &[('C', 73), ('J', 6), ('I', 9), ('S', 33), ('D', 4), ('G', 8), ('W', 5), ('A', 5)];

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
#[ignore = "needs a clone"]
fn every_patch_fits_the_tree() {
    deadline::start();
    let tree = Tree::read(&root()).unwrap();
    for mutant in read_all(&root()).unwrap() {
        if let Some(why) = tree.why_unfit(&mutant).unwrap() {
            panic!(
                "{}: {why:?}\nIf the source around the bug has changed, this rewrites its patch:\n    \
                 cargo run --release -p raft-sim -- mutants --refresh",
                mutant.path.display()
            );
        }
    }
}

#[test]
fn every_patch_is_small_touches_the_product_alone_and_says_what_it_is() {
    let mutants = read_all(&root()).unwrap();
    let names: BTreeSet<_> = mutants.iter().map(|one| (&one.row, &one.name)).collect();
    assert_eq!(names.len(), mutants.len(), "each has a name of its own");
    for Mutant { row, name, breaks, loses, scope, path, .. } in &mutants {
        let exists = |scope: &String| named().iter().any(|known| known.name == scope);
        assert!(scope.iter().all(exists), "{name}: there is no scope {scope:?}");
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
#[ignore = "needs git"]
fn a_bug_that_is_found_without_the_state_it_needs_is_reported() {
    let (full_name, marker) = needs().next().unwrap();
    let tree = FakeTree::new();
    let mutant = tree.add_bug(full_name, "false", "seed >= 3");
    let error = tree.bench().unwrap().judge(&mutant, LIMITS).unwrap_err().to_string();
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

/// The only source file of a [`FakeTree`]. Without a bug, it has a finding in seed 5 and in the scope `broken`.
const FAKE_SIMULATOR: &str = r##"
const ALWAYS_FAILS: u64 = 5;
const DIES: u64 = 19;

const fn is_wrong(seed: u64) -> bool {
    false
}

fn main() {
    let arguments: Vec<String> = std::env::args().collect();
    if arguments[1] == "explore" {
        println!(r#"{{"scopes":[{{"scope":"one"}},{{"scope":"two","finding":"it","script":"how"}}]}}"#);
        std::process::exit((is_wrong(1000) || arguments.last().unwrap() == "broken").into());
    }
    let (first, end) = arguments[3].split_once("..").unwrap();
    for seed in first.parse().unwrap()..end.parse().unwrap() {
        if seed == ALWAYS_FAILS || is_wrong(seed) {
            println!(r#"{{"findings":[{{"seed":{seed},"text":"a finding","is_unfinished":{}}}]}}"#, seed == DIES);
            std::process::exit(1);
        }
    }
}
"##;

const LIMITS: Limits = Limits { seeds: 20, jobs: 1 };

/// A git repository with a tiny simulator, which the real compiler builds.
struct FakeTree {
    root: tempfile::TempDir,
    work: tempfile::TempDir,
}

impl FakeTree {
    fn new() -> FakeTree {
        deadline::start();
        let tree =
            FakeTree { root: tempfile::tempdir().unwrap(), work: tempfile::tempdir().unwrap() };
        tree.git(&["init", "--quiet"]);
        tree.add("src/model/lib.rs", FAKE_SIMULATOR);
        tree
    }

    fn path(&self) -> &Path {
        self.root.path()
    }

    fn git(&self, arguments: &[&str]) -> String {
        let output = Command::new("git").args(arguments).current_dir(self.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn write(&self, name: &str, text: &str) {
        let path = self.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn add(&self, name: &str, text: &str) {
        self.write(name, text);
        self.git(&["add", name]);
    }

    /// Adds a patch that replaces a text of the simulator.
    fn add_bug(&self, name: &str, old: &str, new: &str) -> Mutant {
        self.write("src/model/lib.rs", &FAKE_SIMULATOR.replace(old, new));
        let diff = self.git(&["diff-files", "--patch"]);
        self.write("src/model/lib.rs", FAKE_SIMULATOR);
        self.add_patch(name, &diff)
    }

    fn add_patch(&self, name: &str, diff: &str) -> Mutant {
        let (row, _) = name.split_once('-').unwrap();
        let patch = format!("Row: {row}\nBreaks: it.\nLoses: all.\n\n{diff}");
        self.write(&format!("{DIRECTORY}/{name}.patch"), &patch);
        self.bug(name)
    }

    fn bug(&self, name: &str) -> Mutant {
        read_all(self.path()).unwrap().into_iter().find(|bug| bug.full_name() == name).unwrap()
    }

    fn bench(&self) -> Result<Bench, MutantError> {
        let script = r#"echo >>../builds && rustc src/model/lib.rs --out-dir "$CARGO_TARGET_DIR""#;
        let build = ["sh", "-c", script].map(str::to_owned).to_vec();
        Bench::prepare(self.path(), self.work.path(), Tools { build, simulator: "lib".into() })
    }

    fn judge(&self, mutant: &Mutant) -> MutantResult {
        self.bench().unwrap().judge(mutant, LIMITS).unwrap()
    }

    fn builds(&self) -> usize {
        fs::read_to_string(self.work.path().join("builds")).unwrap().lines().count()
    }
}

fn found(seed: u64, seeds: u64) -> MutantResult {
    MutantResult::Found { seed, seeds, finding: "a finding".to_owned() }
}

#[test]
#[ignore = "needs git"]
fn one_build_has_all_bugs_and_each_acts_alone() {
    let tree = FakeTree::new();
    let early = tree.add_bug("C1-early", "false", "seed >= 3");
    let late = tree.add_bug("C2-late", "false", "seed >= 9");
    let with_function =
        "is_twelve(seed)\n}\n\nconst fn is_twelve(seed: u64) -> bool {\n    seed == 12";
    let adding = tree.add_bug("C3-adding", "false", with_function);
    assert_eq!(tree.judge(&early), found(3, 4));
    assert_eq!(tree.judge(&late), found(9, 10));
    assert_eq!(tree.judge(&adding), found(12, 13));
    assert_eq!(tree.builds(), 1);
    assert_eq!(tree.git(&["diff-files", "--patch"]), "", "the source itself has no bug");
}

#[test]
#[ignore = "needs git"]
fn a_seed_that_finds_something_without_the_bug_too_doesnt_count() {
    let tree = FakeTree::new();
    tree.add_bug("C1-hidden", "false", "seed == 5").record_seed(5).unwrap();
    assert_eq!(tree.judge(&tree.bug("C1-hidden")), MutantResult::NotFound { seeds: 20 });
}

#[test]
#[ignore = "needs git"]
fn a_simulation_that_dies_or_times_out_has_not_found_the_bug() {
    let tree = FakeTree::new();
    let mutant = tree.add_bug("C1-fatal", "false", "seed == DIES");
    let error = tree.bench().unwrap().judge(&mutant, LIMITS).unwrap_err().to_string();
    assert!(error.contains("seed 19") && error.contains("no verdict"), "{error}");
}

#[test]
#[ignore = "needs git"]
fn a_recorded_seed_is_tried_first_but_not_believed() {
    let tree = FakeTree::new();
    let mutant = tree.add_bug("C1-fault", "false", "seed >= 3");
    mutant.record_seed(17).unwrap();
    assert_eq!(tree.judge(&tree.bug("C1-fault")), found(17, 1));
    mutant.record_seed(2).unwrap();
    assert_eq!(tree.judge(&tree.bug("C1-fault")), found(3, 4));
}

#[test]
#[ignore = "needs git"]
fn an_exploration_that_shows_a_planted_bug_says_how() {
    let tree = FakeTree::new();
    let shown = tree.add_bug("C1-shown", "false", "true");
    let hidden = tree.add_bug("C2-hidden", "false", "seed == 3");
    let bench = tree.bench().unwrap();
    let [scope, finding, script] = ["two", "it", "how"].map(str::to_owned);
    assert_eq!(bench.explore(&shown).unwrap(), Explored::Found { scope, finding, script });
    assert_eq!(bench.explore(&hidden).unwrap(), Explored::NotFound);
}

#[test]
#[ignore = "needs git"]
fn a_scope_counts_if_it_has_a_finding_only_with_the_bug() {
    let tree = FakeTree::new();
    let bug = tree.add_bug("C1-rare", "false", "seed == 1000");
    let judge_in =
        |scope: &str| tree.judge(&Mutant { scope: Some(scope.to_owned()), ..bug.clone() });
    let [scope, finding] = ["two", "it"].map(str::to_owned);
    assert_eq!(judge_in("two"), MutantResult::FoundInScope { scope, finding });
    assert_eq!(judge_in("broken"), MutantResult::NotFound { seeds: 20 });
}

#[test]
#[ignore = "needs git"]
fn a_bug_that_cant_be_planted_is_reported_and_hinders_no_other() {
    let tree = FakeTree::new();
    let good = tree.add_bug("C1-good", "false", "seed >= 3");
    let outdated = tree.add_patch("C2-outdated", &forgets_to_sync("src/model/lib.rs"));
    let constant = tree.add_bug("C3-constant", "= 5", "= 1");
    let signature = tree.add_bug("C4-signature", "seed: u64", "_: u64");
    let no_rust = tree.add_bug("C5-no-rust", "false", "{");
    assert_eq!(tree.judge(&good), found(3, 4));
    assert!(
        matches!(tree.judge(&outdated), MutantResult::NotApplied(why) if why.contains("lib.rs"))
    );
    for bug in [constant, signature, no_rust] {
        assert!(matches!(tree.judge(&bug), MutantResult::NotBuilt(why) if why.contains("lib.rs")));
        assert!(matches!(tree.bench().unwrap().explore(&bug).unwrap(), Explored::Unfit(_)));
    }
}

#[test]
#[ignore = "needs git"]
fn what_was_judged_is_remembered_until_sources_or_patch_or_limits_change() {
    let tree = FakeTree::new();
    let mutant = tree.add_bug("C1-fault", "false", "true");
    let path = tree.path().join("judged.jsonl");
    let memory = |tag: &str| Memory::open(path.clone(), tag.to_owned()).unwrap();
    let limits = |seeds| Limits { seeds, jobs: 1 };
    let verdict = found(3, 4);
    let judged = Judged { mutant: mutant.clone(), verdict, took: Duration::from_secs(5) };
    assert_eq!(memory("one").recall(&mutant, limits(20)).unwrap(), None);
    memory("one").keep(&judged).unwrap();
    assert_eq!(memory("one").recall(&mutant, limits(20)).unwrap(), Some(judged));
    assert_eq!(memory("one").recall(&mutant, limits(3)).unwrap(), None, "it took more seeds");
    assert_eq!(memory("two").recall(&mutant, limits(20)).unwrap(), None, "other sources");
    tree.add_bug("C1-fault", "false", "seed > 0");
    assert_eq!(memory("one").recall(&mutant, limits(20)).unwrap(), None, "another patch");
}

#[test]
#[ignore = "needs git"]
fn the_copy_follows_the_tree_and_its_other_files_are_left_alone() {
    let tree = FakeTree::new();
    tree.add_bug("C1-fault", "false", "true");
    tree.add("directory/file", "");
    tree.bench().unwrap();
    let copy = tree.work.path().join("tree");
    let modified = || fs::metadata(copy.join("src/model/lib.rs")).unwrap().modified().unwrap();
    let before = modified();
    tree.git(&["rm", "--force", "directory/file"]);
    tree.bench().unwrap();
    assert!(!copy.join("directory/file").exists());
    assert_eq!(modified(), before);
}

#[test]
#[ignore = "needs git"]
fn a_changed_patch_is_never_judged_by_an_earlier_build() {
    let tree = FakeTree::new();
    assert_eq!(tree.judge(&tree.add_bug("C1-fault", "false", "seed >= 3")), found(3, 4));
    tree.add_bug("C1-fault", "false", "no_such_name");
    for _ in 0..2 {
        assert!(tree.bench().unwrap_err().to_string().contains("no_such_name"));
    }
    assert_eq!(tree.judge(&tree.add_bug("C1-fault", "false", "seed >= 4")), found(4, 5));
}

/// A diff for a file with the text [`VOTE`].
fn forgets_to_sync(file: &str) -> String {
    format!(
        "diff --git a/{file} b/{file}\n--- a/{file}\n+++ b/{file}\n@@ -1,5 +1,5 @@\n // Old words.\n \
         fn vote() {{\n-    sync();\n+    forget();\n     answer();\n }}\n"
    )
}

#[test]
#[ignore = "needs git"]
fn a_patch_of_the_gate_follows_code_that_has_moved_within_the_gate() {
    let tree = FakeTree::new();
    let root = tree.path();
    let mutant = tree.add_patch("C1-fault", &forgets_to_sync("tools/raft-gate/src/a.rs"));
    tree.add("src/b.rs", VOTE);
    tree.add("tools/raft-gate/src/b.rs", VOTE);
    assert_eq!(refresh(root, &mutant).unwrap(), Refreshed::Rewritten);
    let patch = fs::read_to_string(&mutant.path).unwrap();
    assert!(patch.contains("+++ b/tools/raft-gate/src/b.rs\n"), "{patch}");
}

/// A tree with one product file and a patch for it. Returns the patch after a refresh.
fn refreshed(source: &str, now: &[(&str, &str)]) -> (Refreshed, String) {
    let tree = FakeTree::new();
    let root = tree.path();
    let mutant = tree.add_patch("C1-fault", &forgets_to_sync("src/a.rs"));
    tree.add("src/a.rs", source);
    for (name, text) in now {
        tree.add(name, text);
    }
    let result = refresh(root, &mutant).unwrap();
    if result != Refreshed::Lost("src/a.rs: sync();".to_owned()) {
        assert_eq!(refresh(root, &mutant).unwrap(), Refreshed::Fits, "it fits from then on");
    }
    (result, fs::read_to_string(&mutant.path).unwrap())
}

const VOTE: &str = "// Old words.\nfn vote() {\n    sync();\n    answer();\n}\n";

#[test]
#[ignore = "needs git"]
fn a_patch_that_fits_is_left_alone() {
    assert_eq!(refreshed(VOTE, &[]).0, Refreshed::Fits);
}

#[test]
#[ignore = "needs git"]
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
#[ignore = "needs git"]
fn a_patch_whose_place_isnt_clear_is_named_and_left_alone() {
    let twice = "fn vote() {\n    sync();\n    sync();\n}\n".replace("vote", "other");
    for source in ["fn vote() {\n    flush();\n    answer();\n}\n", &twice] {
        let (result, patch) = refreshed(source, &[]);
        assert_eq!(result, Refreshed::Lost("src/a.rs: sync();".to_owned()));
        assert!(patch.contains(" // Old words.\n"), "{patch}");
    }
}
