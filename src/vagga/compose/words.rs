//! Splits a command line as Compose does. Quotes and backslashes work as in a shell, but nothing is expanded.

/// Splits `text` into words. Fails if a quote is not closed.
pub fn split(text: &str) -> Result<Vec<String>, String> {
    let mut words = Vec::new();
    let mut word: Option<String> = None;
    let mut chars = text.chars();
    while let Some(c) = chars.next() {
        match c {
            c if c.is_whitespace() => words.extend(word.take()),
            '\'' | '"' => {
                let word = word.get_or_insert_default();
                loop {
                    match chars.next() {
                        None => return Err(format!("the closing quote ({c}) is missing")),
                        Some(end) if end == c => break,
                        Some('\\') if c == '"' => match chars.next() {
                            Some(next @ ('"' | '\\' | '$' | '`')) => word.push(next),
                            Some(next) => word.extend(['\\', next]),
                            None => return Err("the closing quote (\") is missing".into()),
                        },
                        Some(other) => word.push(other),
                    }
                }
            }
            '\\' => word.get_or_insert_default().extend(chars.next()),
            c => word.get_or_insert_default().push(c),
        }
    }
    words.extend(word);
    Ok(words)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn quotes_group_words() {
        let text = "sh -c \"a \\\"b\\\" $X\"  'c d'e\\ f ''";
        assert_eq!(split(text).unwrap(), ["sh", "-c", "a \"b\" $X", "c de f", ""]);
        assert!(split("a 'b").is_err() && split("\"").is_err());
    }
}
