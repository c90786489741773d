//! Tests the mutants and their harness. Each patch must still apply, describe its bug, and be
//! evaluated correctly.

#![allow(clippy::unwrap_used, reason = "a test that can't go on fails")]

use std::collections::BTreeSet;
use std::fs;
use std::path::{Path, PathBuf};
use std::process::Command;
use std::time::Duration;

use raft_sim::explore::predefined_scopes;
use raft_sim::mutants::{
    BuildConfig, ExplorationResult, Mutant, MutantError, MutantHarness, MutantLimits, MutantReport,
    MutantResult, PATCH_DIRECTORY, RefreshResult, ResultCache, SourceTree, read_mutants, refresh,
    required_markers,
};
use raft_sim::simulation::marker_names;
use raft_test_support::deadline;

fn workspace_root() -> PathBuf {
    Path::new(env!("CARGO_MANIFEST_DIR")).join("../..").canonicalize().unwrap()
}

/// The id prefix and the number of entries for each category in the catalogue of failures that
/// mutants must cover: consensus, `AutoJoin`, identity, storage, the dispatcher, the Redis proxy,
/// etcd watches, the archive, the keeper, overload, the fast paths, and stale reads.
const CATEGORIES: &[(char, u32)] = &[
    ('C', 73),
    ('J', 6),
    ('I', 9),
    ('S', 33),
    ('D', 4),
    ('G', 8),
    ('W', 5),
    ('A', 5),
    ('K', 9),
    ('O', 3),
    ('F', 5),
    ('R', 12),
];

/// The directories with the production code that the simulator runs.
const PRODUCT_DIRS: [&str; 2] = ["src/", "tools/raft-gate/src/"];

fn catalogue_ids() -> BTreeSet<String> {
    let category_ids =
        |&(letter, count): &(char, u32)| (1..=count).map(move |number| format!("{letter}{number}"));
    CATEGORIES.iter().flat_map(category_ids).collect()
}

/// Returns the catalogue ids in the first column of the Markdown table in `file_name`.
fn listed_ids(file_name: &str) -> Vec<String> {
    let text = fs::read_to_string(workspace_root().join(PATCH_DIRECTORY).join(file_name)).unwrap();
    let ids = text.lines().filter_map(|line| line.strip_prefix("| ")?.split(' ').next());
    ids.filter(|id| catalogue_ids().contains(*id)).map(str::to_owned).collect()
}

#[test]
#[ignore = "needs a clone"]
fn every_patch_applies() {
    deadline::start();
    let source_tree = SourceTree::read(&workspace_root()).unwrap();
    for mutant in read_mutants(&workspace_root()).unwrap() {
        if let Some(error) = source_tree.find_patch_error(&mutant).unwrap() {
            panic!(
                "{}: {error:?}\nIf the source around the bug has changed, this rewrites its patch:\n    \
                 cargo run --release -p raft-sim -- mutants --refresh",
                mutant.path.display()
            );
        }
    }
}

#[test]
fn every_patch_is_small_documented_and_changes_only_product_code() {
    let mutants = read_mutants(&workspace_root()).unwrap();
    let names: BTreeSet<_> =
        mutants.iter().map(|mutant| (&mutant.catalogue_id, &mutant.name)).collect();
    assert_eq!(names.len(), mutants.len(), "mutant names must be unique");
    for Mutant { catalogue_id, name, broken_behavior, user_impact, scope, path, .. } in &mutants {
        let exists = |scope: &String| predefined_scopes().iter().any(|preset| preset.name == scope);
        assert!(scope.iter().all(exists), "{name}: there is no scope {scope:?}");
        assert!(
            catalogue_ids().contains(catalogue_id),
            "{name}: unknown catalogue id {catalogue_id}"
        );
        assert!(
            !broken_behavior.is_empty() && !user_impact.is_empty(),
            "{name} doesn't say what it breaks"
        );
        let patch = fs::read_to_string(path).unwrap();
        let changed_files = patch.lines().filter_map(|line| line.strip_prefix("+++ b/"));
        let is_product = |file: &str| {
            PRODUCT_DIRS.iter().any(|dir| file.starts_with(dir)) && !file.contains("tests")
        };
        assert!(
            changed_files.into_iter().all(is_product),
            "{name} changes files outside the product code"
        );
        let is_change = |line: &&str| line.starts_with(['+', '-']) && !line.starts_with("+++ ");
        assert!(patch.lines().filter(is_change).count() < 50, "{name} isn't small");
    }
}

#[test]
fn required_markers_refer_to_existing_mutants_and_markers() {
    let mutants = read_mutants(&workspace_root()).unwrap();
    let names: BTreeSet<String> = mutants.iter().map(Mutant::full_name).collect();
    for (name, marker) in required_markers() {
        assert!(names.contains(name), "unknown mutant {name}");
        assert!(marker_names().any(|known| known == marker), "{name}: no marker {marker:?}");
    }
}

#[test]
#[ignore = "needs git"]
fn kill_without_required_marker_is_an_error() {
    let (full_name, marker) = required_markers().next().unwrap();
    let repo = TestRepo::new();
    let mutant = repo.add_mutant(full_name, "false", "seed >= 3");
    let error = repo.harness().unwrap().evaluate(&mutant, LIMITS).unwrap_err().to_string();
    assert!(error.contains(marker) && error.contains("seed 3"), "{error}");
}

#[test]
fn every_catalogue_entry_has_mutant_or_exemption() {
    let mutants = read_mutants(&workspace_root()).unwrap();
    let covered_ids: BTreeSet<String> =
        mutants.into_iter().map(|mutant| mutant.catalogue_id).collect();
    let mut exempt_ids = listed_ids("pending.md");
    exempt_ids.extend(listed_ids("unfit.md"));
    for id in catalogue_ids() {
        let exemption_count = exempt_ids.iter().filter(|exempt_id| **exempt_id == id).count();
        assert_eq!(
            exemption_count + usize::from(covered_ids.contains(&id)),
            1,
            "catalogue entry {id}"
        );
    }
}

/// The only source file of a [`TestRepo`]. Even without a mutant, it reports a violation for seed 5
/// and for the scope `broken`. Most mutants replace the `false` in `is_wrong` with a condition on
/// the seed. An exploration evaluates that condition for seed 1000.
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

const LIMITS: MutantLimits = MutantLimits { max_seeds: 20, jobs: 2 };

/// A git repository with a tiny simulator, which the real compiler builds.
struct TestRepo {
    root: tempfile::TempDir,
    work_dir: tempfile::TempDir,
}

impl TestRepo {
    fn new() -> TestRepo {
        deadline::start();
        let repo =
            TestRepo { root: tempfile::tempdir().unwrap(), work_dir: tempfile::tempdir().unwrap() };
        repo.git(&["init", "--quiet"]);
        repo.add_file("src/model/lib.rs", FAKE_SIMULATOR);
        repo
    }

    fn path(&self) -> &Path {
        self.root.path()
    }

    fn git(&self, args: &[&str]) -> String {
        let output = Command::new("git").args(args).current_dir(self.path()).output().unwrap();
        assert!(output.status.success(), "{output:?}");
        String::from_utf8(output.stdout).unwrap()
    }

    fn write_file(&self, name: &str, text: &str) {
        let path = self.path().join(name);
        fs::create_dir_all(path.parent().unwrap()).unwrap();
        fs::write(path, text).unwrap();
    }

    fn add_file(&self, name: &str, text: &str) {
        self.write_file(name, text);
        self.git(&["add", name]);
    }

    /// Adds a mutant that replaces `old` with `new` in the fake simulator.
    fn add_mutant(&self, name: &str, old: &str, new: &str) -> Mutant {
        self.write_file("src/model/lib.rs", &FAKE_SIMULATOR.replace(old, new));
        let diff = self.git(&["diff-files", "--patch"]);
        self.write_file("src/model/lib.rs", FAKE_SIMULATOR);
        self.add_patch(name, &diff)
    }

    fn add_patch(&self, name: &str, diff: &str) -> Mutant {
        let (catalogue_id, _) = name.split_once('-').unwrap();
        let patch = format!("Row: {catalogue_id}\nBreaks: it.\nLoses: all.\n\n{diff}");
        self.write_file(&format!("{PATCH_DIRECTORY}/{name}.patch"), &patch);
        self.load_mutant(name)
    }

    fn load_mutant(&self, name: &str) -> Mutant {
        read_mutants(self.path())
            .unwrap()
            .into_iter()
            .find(|mutant| mutant.full_name() == name)
            .unwrap()
    }

    fn harness(&self) -> Result<MutantHarness, MutantError> {
        let script = r#"echo >>../builds && rustc src/model/lib.rs --out-dir "$CARGO_TARGET_DIR""#;
        let build_command = ["sh", "-c", script].map(str::to_owned).to_vec();
        MutantHarness::prepare(
            self.path(),
            self.work_dir.path(),
            BuildConfig { build_command, simulator_path: "lib".into() },
        )
    }

    fn evaluate(&self, mutant: &Mutant) -> MutantResult {
        self.harness().unwrap().evaluate(mutant, LIMITS).unwrap()
    }

    fn build_count(&self) -> usize {
        fs::read_to_string(self.work_dir.path().join("builds")).unwrap().lines().count()
    }
}

fn killed_at_seed(seed: u64, seeds_tried: u64) -> MutantResult {
    MutantResult::Killed { seed, seeds_tried, violation: "a finding".to_owned() }
}

#[test]
#[ignore = "needs git"]
fn mutants_share_one_build_and_are_enabled_individually() {
    let repo = TestRepo::new();
    let early = repo.add_mutant("C1-early", "false", "seed >= 3");
    let late = repo.add_mutant("C2-late", "false", "seed >= 9");
    let with_function =
        "is_twelve(seed)\n}\n\nconst fn is_twelve(seed: u64) -> bool {\n    seed == 12";
    let adds_function = repo.add_mutant("C3-adding", "false", with_function);
    assert_eq!(repo.evaluate(&early), killed_at_seed(3, 4));
    assert_eq!(repo.evaluate(&late), killed_at_seed(9, 10));
    assert_eq!(repo.evaluate(&adds_function), killed_at_seed(12, 13));
    assert_eq!(repo.build_count(), 1);
    assert_eq!(repo.git(&["diff-files", "--patch"]), "", "the source tree is unchanged");
}

#[test]
#[ignore = "needs git"]
fn seed_that_also_fails_without_mutant_is_ignored() {
    let repo = TestRepo::new();
    repo.add_mutant("C1-hidden", "false", "seed == 5").record_seed(5).unwrap();
    assert_eq!(
        repo.evaluate(&repo.load_mutant("C1-hidden")),
        MutantResult::Survived { seeds_tried: 20 }
    );
}

#[test]
#[ignore = "needs git"]
fn crash_or_timeout_does_not_kill_mutant() {
    let repo = TestRepo::new();
    let mutant = repo.add_mutant("C1-fatal", "false", "seed == DIES");
    let error = repo.harness().unwrap().evaluate(&mutant, LIMITS).unwrap_err().to_string();
    assert!(error.contains("seed 19") && error.contains("no verdict"), "{error}");
}

#[test]
#[ignore = "needs git"]
fn recorded_seed_is_tried_first_and_verified() {
    let repo = TestRepo::new();
    let mutant = repo.add_mutant("C1-fault", "false", "seed >= 3");
    mutant.record_seed(17).unwrap();
    assert_eq!(repo.evaluate(&repo.load_mutant("C1-fault")), killed_at_seed(17, 1));
    mutant.record_seed(2).unwrap();
    let result = repo.evaluate(&repo.load_mutant("C1-fault"));
    assert!(
        matches!(result, MutantResult::Killed { seed: 3.., seeds_tried: 2.., .. }),
        "{result:?}"
    );
}

#[test]
#[ignore = "needs git"]
fn exploration_returns_counterexample_for_mutant() {
    let repo = TestRepo::new();
    let detectable = repo.add_mutant("C1-shown", "false", "true");
    let undetectable = repo.add_mutant("C2-hidden", "false", "seed == 3");
    let harness = repo.harness().unwrap();
    let [scope, violation, script] = ["two", "it", "how"].map(str::to_owned);
    assert_eq!(
        harness.explore(&detectable).unwrap(),
        ExplorationResult::Found { scope, violation, script }
    );
    assert_eq!(harness.explore(&undetectable).unwrap(), ExplorationResult::NotFound);
}

#[test]
#[ignore = "needs git"]
fn scope_counts_only_if_it_passes_without_mutant() {
    let repo = TestRepo::new();
    let mutant = repo.add_mutant("C1-rare", "false", "seed == 1000");
    let evaluate_in =
        |scope: &str| repo.evaluate(&Mutant { scope: Some(scope.to_owned()), ..mutant.clone() });
    let [scope, violation] = ["two", "it"].map(str::to_owned);
    assert_eq!(evaluate_in("two"), MutantResult::KilledInScope { scope, violation });
    assert_eq!(evaluate_in("broken"), MutantResult::Survived { seeds_tried: 20 });
}

#[test]
#[ignore = "needs git"]
fn inapplicable_mutant_is_reported_without_affecting_others() {
    let repo = TestRepo::new();
    let valid = repo.add_mutant("C1-good", "false", "seed >= 3");
    let outdated = repo.add_patch("C2-outdated", &skip_sync_diff("src/model/lib.rs"));
    let constant = repo.add_mutant("C3-constant", "= 5", "= 1");
    let signature = repo.add_mutant("C4-signature", "seed: u64", "_: u64");
    let syntax_error = repo.add_mutant("C5-no-rust", "false", "{");
    assert_eq!(repo.evaluate(&valid), killed_at_seed(3, 4));
    assert!(
        matches!(repo.evaluate(&outdated), MutantResult::NotApplied(reason) if reason.contains("lib.rs"))
    );
    for mutant in [constant, signature, syntax_error] {
        assert!(
            matches!(repo.evaluate(&mutant), MutantResult::NotSwitchable(reason) if reason.contains("lib.rs"))
        );
        assert!(matches!(
            repo.harness().unwrap().explore(&mutant).unwrap(),
            ExplorationResult::Inapplicable(_)
        ));
    }
}

#[test]
#[ignore = "needs git"]
fn result_is_cached_until_sources_patch_or_limits_change() {
    let repo = TestRepo::new();
    let mutant = repo.add_mutant("C1-fault", "false", "true");
    let path = repo.path().join("judged.jsonl");
    let open_cache = |hash: &str| ResultCache::open(path.clone(), hash.to_owned()).unwrap();
    let limits = |max_seeds| MutantLimits { max_seeds, jobs: 1 };
    let result = killed_at_seed(3, 4);
    let report = MutantReport { mutant: mutant.clone(), result, elapsed: Duration::from_secs(5) };
    assert_eq!(open_cache("one").get(&mutant, limits(20)).unwrap(), None);
    open_cache("one").insert(&report).unwrap();
    assert_eq!(open_cache("one").get(&mutant, limits(20)).unwrap(), Some(report));
    assert_eq!(
        open_cache("one").get(&mutant, limits(3)).unwrap(),
        None,
        "killing the mutant needed more seeds than the limit"
    );
    assert_eq!(open_cache("two").get(&mutant, limits(20)).unwrap(), None, "the sources changed");
    repo.add_mutant("C1-fault", "false", "seed > 0");
    assert_eq!(open_cache("one").get(&mutant, limits(20)).unwrap(), None, "the patch changed");
}

#[test]
#[ignore = "needs git"]
fn work_tree_sync_removes_deleted_files_and_skips_unchanged_files() {
    let repo = TestRepo::new();
    repo.add_mutant("C1-fault", "false", "true");
    repo.add_file("directory/file", "");
    repo.harness().unwrap();
    let tree_copy = repo.work_dir.path().join("tree");
    let modified_at =
        || fs::metadata(tree_copy.join("src/model/lib.rs")).unwrap().modified().unwrap();
    let before = modified_at();
    repo.git(&["rm", "--force", "directory/file"]);
    repo.harness().unwrap();
    assert!(!tree_copy.join("directory/file").exists());
    assert_eq!(modified_at(), before);
}

#[test]
#[ignore = "needs git"]
fn changed_patch_is_never_evaluated_with_stale_build() {
    let repo = TestRepo::new();
    assert_eq!(
        repo.evaluate(&repo.add_mutant("C1-fault", "false", "seed >= 3")),
        killed_at_seed(3, 4)
    );
    repo.add_mutant("C1-fault", "false", "no_such_name");
    for _ in 0..2 {
        assert!(repo.harness().unwrap_err().to_string().contains("no_such_name"));
    }
    assert_eq!(
        repo.evaluate(&repo.add_mutant("C1-fault", "false", "seed >= 4")),
        killed_at_seed(4, 5)
    );
}

/// Returns a diff that replaces the `sync()` call in a file that contains [`VOTE_SOURCE`].
fn skip_sync_diff(file: &str) -> String {
    format!(
        "diff --git a/{file} b/{file}\n--- a/{file}\n+++ b/{file}\n@@ -1,5 +1,5 @@\n // Old words.\n \
         fn vote() {{\n-    sync();\n+    forget();\n     answer();\n }}\n"
    )
}

#[test]
#[ignore = "needs git"]
fn refresh_follows_code_moved_within_gate() {
    let repo = TestRepo::new();
    let root = repo.path();
    let mutant = repo.add_patch("C1-fault", &skip_sync_diff("tools/raft-gate/src/a.rs"));
    repo.add_file("src/b.rs", VOTE_SOURCE);
    repo.add_file("tools/raft-gate/src/b.rs", VOTE_SOURCE);
    assert_eq!(refresh(root, &mutant).unwrap(), RefreshResult::Rewritten);
    let patch = fs::read_to_string(&mutant.path).unwrap();
    assert!(patch.contains("+++ b/tools/raft-gate/src/b.rs\n"), "{patch}");
}

/// Refreshes a patch for `src/a.rs` in a repository where that file contains `source`. Returns the
/// result and the text of the patch afterwards.
fn refresh_patch(source: &str, extra_files: &[(&str, &str)]) -> (RefreshResult, String) {
    let repo = TestRepo::new();
    let root = repo.path();
    let mutant = repo.add_patch("C1-fault", &skip_sync_diff("src/a.rs"));
    repo.add_file("src/a.rs", source);
    for (name, text) in extra_files {
        repo.add_file(name, text);
    }
    let result = refresh(root, &mutant).unwrap();
    if result != RefreshResult::Conflict("src/a.rs: sync();".to_owned()) {
        assert_eq!(
            refresh(root, &mutant).unwrap(),
            RefreshResult::UpToDate,
            "a second refresh changes nothing"
        );
    }
    (result, fs::read_to_string(&mutant.path).unwrap())
}

const VOTE_SOURCE: &str = "// Old words.\nfn vote() {\n    sync();\n    answer();\n}\n";

#[test]
#[ignore = "needs git"]
fn refresh_keeps_patch_that_applies() {
    assert_eq!(refresh_patch(VOTE_SOURCE, &[]).0, RefreshResult::UpToDate);
}

#[test]
#[ignore = "needs git"]
fn refresh_follows_reworded_comments_and_moved_code() {
    let reworded = "\n\n// New words,\n// more of them.\nfn vote() {\n    sync();\n    // Why.\n    answer();\n}\n";
    let (result, patch) = refresh_patch(reworded, &[]);
    assert_eq!(result, RefreshResult::Rewritten);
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
    let (result, patch) = refresh_patch("// Nothing is left here.\n", &[("src/b.rs", VOTE_SOURCE)]);
    assert_eq!(result, RefreshResult::Rewritten);
    assert!(patch.contains("+++ b/src/b.rs\n"), "{patch}");
}

#[test]
#[ignore = "needs git"]
fn refresh_reports_conflict_for_missing_or_ambiguous_location() {
    let ambiguous = "fn vote() {\n    sync();\n    sync();\n}\n".replace("vote", "other");
    for source in ["fn vote() {\n    flush();\n    answer();\n}\n", &ambiguous] {
        let (result, patch) = refresh_patch(source, &[]);
        assert_eq!(result, RefreshResult::Conflict("src/a.rs: sync();".to_owned()));
        assert!(patch.contains(" // Old words.\n"), "{patch}");
    }
}
