//! Helpers for parsing kernel text files. They work on bytes because process and cgroup names need not be
//! UTF-8.

/// Parses `word` as an unsigned decimal number. Returns `None` if it contains anything but digits or
/// overflows `T`.
pub fn number<T: TryFrom<u64>>(word: &[u8]) -> Option<T> {
    if word.is_empty() {
        return None;
    }
    let digits = word
        .iter()
        .map(|b| b.is_ascii_digit().then_some(u64::from(b & 15)));
    let value = digits
        .into_iter()
        .try_fold(0u64, |sum, digit| sum.checked_mul(10)?.checked_add(digit?))?;
    T::try_from(value).ok()
}

/// Parses the whitespace-separated numbers at the start of `text`, stopping at the first non-number.
pub fn numbers(text: &[u8]) -> impl Iterator<Item = u64> + '_ {
    let words = text
        .split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty());
    words.map_while(number)
}

/// Returns the trimmed value from the first line of the form `name: value` or `name value`.
pub fn field<'a>(text: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let after = |line: &'a [u8]| {
        let rest = line.strip_prefix(name.as_bytes())?;
        match rest.first()? {
            b':' => rest.get(1..),
            b' ' | b'\t' => Some(rest),
            _ => None,
        }
    };
    text.split(|b| *b == b'\n')
        .find_map(after)
        .map(<[u8]>::trim_ascii)
}

/// Returns the value of a `name: 12 kB` line, converted to bytes.
pub fn kilobytes(text: &[u8], name: &str) -> Option<u64> {
    numbers(field(text, name)?).next()?.checked_mul(1024)
}

/// Returns the value of `name` in a list of NUL-terminated `NAME=value` entries, such as a process
/// environment.
pub fn variable<'a>(environment: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let value = |entry: &'a [u8]| entry.strip_prefix(name.as_bytes())?.strip_prefix(b"=");
    environment.split(|b| *b == 0).find_map(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn numbers_are_digits_that_fit() {
        assert_eq!(number::<u64>(b"18446744073709551615"), Some(u64::MAX));
        for bad in ["", "-1", "+1", "1 ", "18446744073709551616", "1a"] {
            assert_eq!(number::<u64>(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(number::<u32>(b"4294967296"), None);
        assert_eq!(numbers(b" 1\t 22 x 3").collect::<Vec<_>>(), [1, 22]);
    }

    #[test]
    fn fields_of_lines_and_environments() {
        let text = b"Uid:\t33\t34\nVmSwapX: 1 kB\nVmSwap:\t   12 kB\nbtime 17\nName:";
        assert_eq!(field(text, "Uid"), Some(&b"33\t34"[..]));
        assert_eq!(
            (kilobytes(text, "VmSwap"), kilobytes(text, "VmRSS")),
            (Some(12288), None)
        );
        assert_eq!(field(text, "btime"), Some(&b"17"[..]));
        assert_eq!(field(text, "Name"), Some(&b""[..]));
        let environment = b"PATHS=1\0PATH=/bin\xff\0PATH=2\0";
        assert_eq!(variable(environment, "PATH"), Some(&b"/bin\xff"[..]));
        assert_eq!(variable(environment, "PAT"), None);
    }
}
