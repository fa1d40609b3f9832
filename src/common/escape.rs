//! Escapes text for URLs and for POSIX shells.

/// Percent-encodes every byte except the unreserved characters of RFC 3986 and those in `keep`. With an empty
/// `keep`, the result is valid in every part of a URL.
pub fn percent_encode(text: &str, keep: &str) -> String {
    let mut encoded = String::with_capacity(text.len());
    for byte in text.bytes() {
        if byte.is_ascii_alphanumeric() || b"-._~".contains(&byte) || keep.as_bytes().contains(&byte) {
            encoded.push(char::from(byte));
        } else {
            encoded += &format!("%{byte:02X}");
        }
    }
    encoded
}

/// Decodes `%XX` sequences. Invalid sequences are kept unchanged.
pub fn percent_decode(text: &str) -> Vec<u8> {
    let mut parts = text.split('%');
    let mut bytes = Vec::from(parts.next().unwrap_or_default());
    for part in parts {
        let escape = part
            .split_at_checked(2)
            .and_then(|(digits, rest)| Some((u8::from_str_radix(digits, 16).ok()?, rest)));
        let (byte, rest) = escape.unwrap_or((b'%', part));
        bytes.push(byte);
        bytes.extend(rest.bytes());
    }
    bytes
}

/// Quotes `word` for a POSIX shell.
pub fn shell_quote(word: &str) -> String {
    format!("'{}'", word.replace('\'', r"'\''"))
}

/// Like [`shell_quote`], but leaves a word as it is if the shell gives it no special meaning.
pub fn shell_quote_if_needed(word: &str) -> String {
    let is_plain = |c: char| c.is_ascii_alphanumeric() || "/._-+:@,=".contains(c);
    if !word.is_empty() && word.chars().all(is_plain) {
        word.to_owned()
    } else {
        shell_quote(word)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percent_encoding_keeps_only_the_named_characters() {
        assert_eq!(percent_encode("a-b/c é%", ""), "a-b%2Fc%20%C3%A9%25");
        assert_eq!(percent_encode("a/b:c", "/"), "a/b%3Ac");
        assert_eq!(percent_decode("%C3%a9%2F%zz%4"), "é/%zz%4".as_bytes());
    }

    #[test]
    fn a_shell_reads_quoted_words_unchanged() {
        for word in ["", "plain", "it's", "$HOME `id` \\ \"*\"\n"] {
            for quoted in [shell_quote(word), shell_quote_if_needed(word)] {
                let script = format!("printf '<%s>' {quoted}");
                let output = std::process::Command::new("/bin/sh")
                    .args(["-c", &script])
                    .output()
                    .unwrap();
                assert_eq!(output.stdout, format!("<{word}>").as_bytes());
            }
        }
    }
}
