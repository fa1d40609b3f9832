//! Decodes quoted and plain YAML scalars: escape sequences, doubled quotes and line folding.

/// Decodes a single-quoted scalar. `inner` is the text between the quotes.
pub fn single(inner: &str) -> String {
    let mut value = String::with_capacity(inner.len());
    let mut chars = inner.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\'' => {
                // Skip the second quote of a `''` pair. Quotes in `inner` always come in pairs, because a
                // lone quote would have ended the scalar.
                chars.next();
                value.push('\'');
            }
            '\n' => fold(&mut chars, &mut value, 0),
            c => value.push(c),
        }
    }
    value
}

/// Decodes a plain (unquoted) YAML scalar. The scalar can have trailing spaces only at the end of a file.
/// They are kept, because removing them would change the configuration hashes by which vagga identifies
/// already built containers.
pub fn plain(text: &str) -> String {
    if !text.contains('\n') {
        return text.to_string();
    }
    let mut value = String::with_capacity(text.len());
    let mut chars = text.chars().peekable();
    while let Some(c) = chars.next() {
        match c {
            '\n' => fold(&mut chars, &mut value, 0),
            c => value.push(c),
        }
    }
    value
}

/// Decodes a double-quoted scalar. `inner` is the text between the quotes. Fails on an invalid escape
/// sequence.
pub fn double(inner: &str) -> Result<String, String> {
    let mut value = String::with_capacity(inner.len());
    let mut chars = inner.chars().peekable();
    // Number of leading bytes of `value` that line folding must not trim. This prefix ends with an escaped
    // character, which may be whitespace.
    let mut keep = 0;
    while let Some(c) = chars.next() {
        match c {
            '\\' => {
                match chars.next() {
                    Some('\n') => {
                        keep = value.len();
                        fold(&mut chars, &mut value, keep);
                    }
                    Some(escape) => value.push(unescape(escape, &mut chars)?),
                    None => value.push('\\'),
                }
                keep = value.len();
            }
            '\n' => fold(&mut chars, &mut value, keep),
            c => value.push(c),
        }
    }
    if value.contains(super::placeholders::PLACEHOLDER_PREFIX) {
        Err("this string contains the reserved Unicode character U+FDD0; remove that character".into())
    } else {
        Ok(value)
    }
}

/// Folds line breaks in a scalar. One newline becomes a space, and n newlines become n - 1. Surrounding
/// whitespace is removed, except in the first `keep` bytes of `value`.
fn fold(chars: &mut std::iter::Peekable<std::str::Chars<'_>>, value: &mut String, keep: usize) {
    while value.len() > keep && value.ends_with([' ', '\t']) {
        value.pop();
    }
    let mut space = value.len() > keep;
    while let Some(c) = chars.next_if(|c| matches!(c, ' ' | '\t' | '\n')) {
        if c == '\n' {
            space = false;
            value.push('\n');
        }
    }
    if space {
        value.push(' ');
    }
}

fn unescape(escape: char, chars: &mut std::iter::Peekable<std::str::Chars<'_>>) -> Result<char, String> {
    Ok(match escape {
        '0' => '\0',
        'a' => '\x07',
        'b' => '\x08',
        't' | '\t' => '\t',
        'n' => '\n',
        'v' => '\x0b',
        'f' => '\x0c',
        'r' => '\r',
        'e' => '\x1b',
        ' ' | '"' | '/' | '\\' => escape,
        'N' => '\u{85}',
        '_' => '\u{a0}',
        'L' => '\u{2028}',
        'P' => '\u{2029}',
        'x' => numeric(2, chars)?,
        'u' => unicode(chars)?,
        'U' => numeric(8, chars)?,
        other => {
            return Err(format!(
                "invalid escape sequence: {other:?} cannot follow a backslash; for a literal backslash, \
                 write two backslashes or put the string in single quotes"
            ));
        }
    })
}

fn digits(count: usize, chars: &mut std::iter::Peekable<std::str::Chars<'_>>) -> Result<u32, String> {
    let mut code: u32 = 0;
    for _ in 0..count {
        let digit = chars.next().and_then(|c| c.to_digit(16));
        let digit = digit.ok_or_else(|| {
            format!(
                "this escape sequence needs {count} hexadecimal digits; for a literal backslash, write two \
                 backslashes or put the string in single quotes"
            )
        })?;
        code = code.checked_mul(16).map_or(u32::MAX, |high| high | digit);
    }
    Ok(code)
}

fn numeric(count: usize, chars: &mut std::iter::Peekable<std::str::Chars<'_>>) -> Result<char, String> {
    to_char(digits(count, chars)?)
}

fn to_char(code: u32) -> Result<char, String> {
    char::from_u32(code)
        .ok_or_else(|| format!("U+{code:04X} is not a valid Unicode character; correct the escape sequence"))
}

/// Decodes the four hex digits of a `\u` escape. A UTF-16 surrogate pair, as used in JSON, yields one
/// character.
fn unicode(chars: &mut std::iter::Peekable<std::str::Chars<'_>>) -> Result<char, String> {
    let high = digits(4, chars)?;
    if !(0xd800..0xdc00).contains(&high) {
        return to_char(high);
    }
    if chars.next() != Some('\\') || chars.next() != Some('u') {
        return Err(format!(
            "the escape sequence for U+{high:04X} is only half of a character (a UTF-16 surrogate pair); \
             write the character itself instead"
        ));
    }
    let low = digits(4, chars)?;
    if !(0xdc00..0xe000).contains(&low) {
        return Err(format!(
            "the escape sequence for U+{high:04X} is only half of a character (a UTF-16 surrogate pair); \
             write the character itself instead"
        ));
    }
    to_char(0x10000 + ((high - 0xd800) << 10) + (low - 0xdc00))
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn decodes_escape_sequences() {
        assert_eq!(
            double(r"\x41\u042f\U0001F600\ud83d\ude00").as_deref(),
            Ok("AЯ😀😀")
        );
        assert_eq!(double(r#"a\\\"\t\n"#).as_deref(), Ok("a\\\"\t\n"));
        for bad in [
            r"\x4",
            r"\q",
            r"\ud83d",
            r"\ud83d\u0041",
            r"\UFFFFFFFF",
            r"\uDC00",
            r"\u00",
        ] {
            assert!(double(bad).is_err(), "{bad}");
        }
    }

    #[test]
    fn lines_are_folded() {
        assert_eq!(double("a  \n   b\n\n c").as_deref(), Ok("a b\nc"));
        assert_eq!(double("a\\\n   b").as_deref(), Ok("ab"));
        assert_eq!(double("a\\x20\n b").as_deref(), Ok("a b"));
        assert_eq!(single("it''s\n  fine"), "it's fine");
    }
}
