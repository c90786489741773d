//! "Did you mean" suggestions: finds the known word that is closest to an unknown one.

use strsim::damerau_levenshtein;

/// A longer word isn't a typo, and would be slow to compare.
const MAX_WORD_CHARS: usize = 64;

/// Returns the candidate closest to `word`, if the edit distance is at most a third of the
/// candidate's length. Ignores case.
pub(super) fn closest_match<'a>(
    word: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    if word.chars().count() > MAX_WORD_CHARS {
        return None;
    }
    let word = word.to_lowercase();
    let max_distance = |candidate: &str| (candidate.len() / 3).max(1);
    candidates
        .into_iter()
        .filter(|candidate| candidate.len().abs_diff(word.len()) <= max_distance(candidate))
        .map(|candidate| (damerau_levenshtein(&word, &candidate.to_lowercase()), candidate))
        .filter(|(distance, candidate)| *distance <= max_distance(candidate))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::closest_match;

    #[test]
    fn typos_match_and_unrelated_words_do_not() {
        let candidates = ["ElectionTimeout", "HeartbeatInterval", "Name"];
        assert_eq!(closest_match("HeartBeatIntervall", candidates), Some("HeartbeatInterval"));
        assert_eq!(closest_match("electiontimeuot", candidates), Some("ElectionTimeout"));
        assert_eq!(closest_match("Nmae", candidates), Some("Name"));
        assert_eq!(closest_match("Colour", candidates), None);
        assert_eq!(closest_match(&"x".repeat(1 << 20), candidates), None);
    }
}
