//! Suggests corrections for misspelled words.

/// Returns the candidate that is most similar to `word`, if it is close enough for `word` to be a typo.
pub fn closest<'a>(word: &str, candidates: impl Iterator<Item = &'a str>) -> Option<&'a str> {
    let chars: Vec<char> = word.to_lowercase().chars().take(64).collect();
    let limit = 1 + chars.len() / 4;
    candidates
        .map(|k| (edit_distance(&chars, k), k))
        .filter(|(d, _)| *d <= limit)
        .min_by_key(|(d, _)| *d)
        .map(|(_, k)| k)
}

/// Returns the case-insensitive edit distance, counting insertions, deletions, substitutions and swaps of
/// adjacent characters.
fn edit_distance(a: &[char], word: &str) -> usize {
    let b: Vec<char> = word.to_lowercase().chars().collect();
    let mut before: Vec<usize> = vec![0; b.len() + 1];
    let mut last: Vec<usize> = (0..=b.len()).collect();
    for i in 1..=a.len() {
        let mut row = vec![i];
        for j in 1..=b.len() {
            let substitution_cost = usize::from(a[i - 1] != b[j - 1]);
            let mut best = (last[j] + 1)
                .min(row[j - 1] + 1)
                .min(last[j - 1] + substitution_cost);
            if i > 1 && j > 1 && a[i - 1] == b[j - 2] && a[i - 2] == b[j - 1] {
                best = best.min(before[j - 2] + 1);
            }
            row.push(best);
        }
        before = std::mem::replace(&mut last, row);
    }
    last.last().copied().unwrap_or(0)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn suggests_only_for_close_matches() {
        let known = ["container", "environ", "volumes", "run"];
        let find = |w| closest(w, known.iter().copied());
        assert_eq!(find("contianer"), Some("container"));
        assert_eq!(find("enviorn"), Some("environ"));
        assert_eq!(find("rum"), Some("run"));
        assert_eq!(find("Volume"), Some("volumes"));
        assert_eq!(find("colour"), None);
        assert_eq!(find("foo"), None);
    }
}
