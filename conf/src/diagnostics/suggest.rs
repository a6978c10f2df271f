//! Helpers for "did you mean" hints in configuration errors.

/// Returns the candidate with the smallest edit distance from `word`, ignoring case. One edit is
/// allowed per three characters (at least one), so that short words do not match everything.
pub(crate) fn closest_match<'a>(
    word: &str,
    candidates: impl IntoIterator<Item = &'a str>,
) -> Option<&'a str> {
    let max_distance = (word.chars().count() / 3).max(1);
    let word = word.to_lowercase();
    candidates
        .into_iter()
        .map(|candidate| {
            let distance = strsim::damerau_levenshtein(&word, &candidate.to_lowercase());
            (distance, candidate)
        })
        .filter(|(distance, _)| *distance <= max_distance)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, candidate)| candidate)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_close_matches() {
        let keys = ["name", "roles", "data_dir", "cookie"];
        for (word, expected) in [
            ("nmae", Some("name")),
            ("role", Some("roles")),
            ("datadir", Some("data_dir")),
            ("COOKIE", Some("cookie")),
            ("node", None),
            ("x", None),
            ("", None),
        ] {
            assert_eq!(closest_match(word, keys), expected, "{word}");
        }
    }
}
