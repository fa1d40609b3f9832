//! Helpers for parsing kernel text files. They work on bytes because process and cgroup names need not be
//! UTF-8.

/// Parses `word` as an unsigned decimal number. Returns `None` if it contains anything but digits or
/// overflows `T`.
pub fn parse_number<T: TryFrom<u64>>(word: &[u8]) -> Option<T> {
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
pub fn parse_numbers(text: &[u8]) -> impl Iterator<Item = u64> + '_ {
    let words = text
        .split(u8::is_ascii_whitespace)
        .filter(|word| !word.is_empty());
    words.map_while(parse_number)
}

/// Returns the trimmed value from the first line of the form `name: value` or `name value`.
pub fn find_field<'a>(text: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let value_of_line = |line: &'a [u8]| {
        let rest = line.strip_prefix(name.as_bytes())?;
        match rest.first()? {
            b':' => rest.get(1..),
            b' ' | b'\t' => Some(rest),
            _ => None,
        }
    };
    text.split(|b| *b == b'\n')
        .find_map(value_of_line)
        .map(<[u8]>::trim_ascii)
}

/// Returns the value of a `name: 12 kB` line, converted to bytes.
pub fn size_field_bytes(text: &[u8], name: &str) -> Option<u64> {
    parse_numbers(find_field(text, name)?).next()?.checked_mul(1024)
}

/// Returns the value of `name` in a list of NUL-terminated `NAME=value` entries, such as a process
/// environment.
pub fn find_env_var<'a>(environment: &'a [u8], name: &str) -> Option<&'a [u8]> {
    let value = |entry: &'a [u8]| entry.strip_prefix(name.as_bytes())?.strip_prefix(b"=");
    environment.split(|b| *b == 0).find_map(value)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn parse_number_rejects_non_digits_and_overflow() {
        assert_eq!(parse_number::<u64>(b"18446744073709551615"), Some(u64::MAX));
        for bad in ["", "-1", "+1", "1 ", "18446744073709551616", "1a"] {
            assert_eq!(parse_number::<u64>(bad.as_bytes()), None, "{bad}");
        }
        assert_eq!(parse_number::<u32>(b"4294967296"), None);
        assert_eq!(parse_numbers(b" 1\t 22 x 3").collect::<Vec<_>>(), [1, 22]);
    }

    #[test]
    fn finds_fields_and_environment_variables() {
        let text = b"Uid:\t33\t34\nVmSwapX: 1 kB\nVmSwap:\t   12 kB\nbtime 17\nName:";
        assert_eq!(find_field(text, "Uid"), Some(&b"33\t34"[..]));
        assert_eq!(
            (size_field_bytes(text, "VmSwap"), size_field_bytes(text, "VmRSS")),
            (Some(12288), None)
        );
        assert_eq!(find_field(text, "btime"), Some(&b"17"[..]));
        assert_eq!(find_field(text, "Name"), Some(&b""[..]));
        let environment = b"PATHS=1\0PATH=/bin\xff\0PATH=2\0";
        assert_eq!(find_env_var(environment, "PATH"), Some(&b"/bin\xff"[..]));
        assert_eq!(find_env_var(environment, "PAT"), None);
    }
}
