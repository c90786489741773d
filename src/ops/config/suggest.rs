//! "Did you mean": finds the known word that is most like an unknown one.

use strsim::damerau_levenshtein;

/// A longer word isn't a typing mistake, and comparing it would take long.
const MAX_WORD_BYTES: usize = 64;

/// The candidate that is most like `word`, if at most a third of its letters differ. Case doesn't
/// matter.
pub(super) fn nearest<'a>(
    word: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    if word.chars().count() > MAX_WORD_BYTES {
        return None;
    }
    let word = word.to_lowercase();
    let allowed = |candidate: &str| (candidate.len() / 3).max(1);
    candidates
        .into_iter()
        .filter(|candidate| candidate.len().abs_diff(word.len()) <= allowed(candidate))
        .map(|candidate| (damerau_levenshtein(&word, &candidate.to_lowercase()), candidate))
        .filter(|(distance, candidate)| *distance <= allowed(candidate))
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::nearest;

    #[test]
    fn a_slip_finds_its_word_and_a_stranger_finds_none() {
        let known = ["ElectionTimeout", "HeartbeatInterval", "Name"];
        assert_eq!(nearest("HeartBeatIntervall", known), Some("HeartbeatInterval"));
        assert_eq!(nearest("electiontimeuot", known), Some("ElectionTimeout"));
        assert_eq!(nearest("Nmae", known), Some("Name"));
        assert_eq!(nearest("Colour", known), None);
        assert_eq!(nearest(&"x".repeat(1 << 20), known), None);
    }
}
