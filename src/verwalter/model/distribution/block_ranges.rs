//! Encodes sets of block numbers as text such as `0-31,40`. The numbers are ascending and unique.

use std::ops::Range;

/// Formats ascending block numbers as comma-separated ranges.
pub fn encode(numbers: impl IntoIterator<Item = usize>) -> String {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    for number in numbers {
        match ranges.last_mut() {
            Some(last) if last.end == number => last.end += 1,
            _ => ranges.push(number..number + 1),
        }
    }
    let text = ranges.iter().map(|range| match range.len() {
        1 => range.start.to_string(),
        _ => format!("{}-{}", range.start, range.end - 1),
    });
    text.collect::<Vec<_>>().join(",")
}

/// Parses the output of `encode`. Returns `None` if the text is malformed or a number is not below `end`.
pub fn decode(text: &str, end: usize) -> Option<Vec<Range<usize>>> {
    let mut ranges: Vec<Range<usize>> = Vec::new();
    let parts = text.split(',').filter(|_| !text.is_empty());
    for part in parts {
        let (first, last) = part.split_once('-').unwrap_or((part, part));
        let (first, last): (usize, usize) = (parse_digits(first)?, parse_digits(last)?);
        let before = ranges.last().map_or(0, |range| range.end);
        if first < before || last < first || last >= end {
            return None;
        }
        ranges.push(first..last + 1);
    }
    Some(ranges)
}

/// Parses a number that consists only of digits, without a sign.
fn parse_digits(text: &str) -> Option<usize> {
    let digits = text.bytes().all(|byte| byte.is_ascii_digit());
    if digits { text.parse().ok() } else { None }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn ranges_round_trip_and_malformed_text_is_rejected() {
        let numbers = vec![0, 1, 2, 5, 7, 8];
        let text = encode(numbers.clone());
        assert_eq!(text, "0-2,5,7-8");
        let decoded: Vec<usize> = decode(&text, 9).unwrap().into_iter().flatten().collect();
        assert_eq!(decoded, numbers);
        assert_eq!((encode([]), decode("", 0)), (String::new(), Some(vec![])));
        for bad in [
            "0-2,5,7-9",
            "1,0",
            "1,1",
            "2-1",
            "-1",
            "+1",
            "1,",
            "a",
            "1-2-3",
            "18446744073709551616",
        ] {
            assert_eq!(decode(bad, 9), None, "{bad}");
        }
    }

    proptest::proptest! {
        #[test]
        fn any_text_is_read_or_refused(text in "[0-9,-]{0,20}", end in 0usize..1000) {
            for range in decode(&text, end).unwrap_or_default() {
                assert!(range.end <= end && !range.is_empty());
            }
        }
    }
}
