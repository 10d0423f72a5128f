//! Suggests corrections for misspelled words.

/// Returns the known word closest to `word`, if the edit distance is small relative to its length.
pub(crate) fn nearest<'a>(word: &str, known: impl IntoIterator<Item = &'a str>) -> Option<&'a str> {
    let word = word.to_lowercase();
    let far = (word.chars().count() / 3).clamp(1, 3);
    known
        .into_iter()
        .map(|known| (strsim::osa_distance(&word, known), known))
        .filter(|(distance, _)| *distance <= far)
        .min_by_key(|(distance, _)| *distance)
        .map(|(_, known)| known)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nearest_matches_typos_but_not_unrelated_words() {
        let known = ["bind", "certfile", "keyfile", "max_connections"];
        for (word, suggestion) in [
            ("bnid", Some("bind")),
            ("certfiel", Some("certfile")),
            ("cert_file", Some("certfile")),
            ("MAX_CONNECTIONS", Some("max_connections")),
            ("max_conections", Some("max_connections")),
            ("bridge", None),
            ("", None),
        ] {
            assert_eq!(nearest(word, known), suggestion, "{word}");
        }
    }
}
