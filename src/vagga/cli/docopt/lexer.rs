//! Splits usage lines and option descriptions into tokens.

/// A token of a docopt usage line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub(super) enum DocoptUsageToken<'a> {
    /// `[`
    OpenBracket,
    /// `]`
    CloseBracket,
    /// `(`
    OpenGroup,
    /// `)`
    CloseGroup,
    /// `|`
    Bar,
    /// `...`
    Dots,
    /// Any other word. Whitespace and brackets are allowed inside `<…>`.
    Word(&'a str),
}

/// Splits a usage line into tokens. Fails on a `<` without a matching `>`.
pub(super) fn tokenize(mut text: &str) -> Result<Vec<DocoptUsageToken<'_>>, String> {
    let mut tokens = Vec::new();
    loop {
        text = text.trim_start();
        let Some(first) = text.chars().next() else {
            return Ok(tokens);
        };
        let simple = match first {
            '[' => Some(DocoptUsageToken::OpenBracket),
            ']' => Some(DocoptUsageToken::CloseBracket),
            '(' => Some(DocoptUsageToken::OpenGroup),
            ')' => Some(DocoptUsageToken::CloseGroup),
            '|' => Some(DocoptUsageToken::Bar),
            _ => None,
        };
        let (token, rest) = if let Some(token) = simple {
            (token, text.get(1..).unwrap_or_default())
        } else if let Some(rest) = text.strip_prefix("...") {
            (DocoptUsageToken::Dots, rest)
        } else {
            let (word, rest) = text.split_at(word_length(text)?);
            (DocoptUsageToken::Word(word), rest)
        };
        tokens.push(token);
        text = rest;
    }
}

/// Returns the length in bytes of the word at the start of `text`. A word has at least one character.
fn word_length(text: &str) -> Result<usize, String> {
    let mut in_angle = false;
    for (at, c) in text.char_indices() {
        let rest = text.get(at..).unwrap_or_default();
        match c {
            '<' => in_angle = true,
            '>' => in_angle = false,
            _ if in_angle => {}
            _ if at > 0 && ends_word(c, rest) => return Ok(at),
            _ => {}
        }
    }
    if in_angle {
        return Err(format!(
            "`<` without `>` in {:?}; write arguments as <name>",
            text.trim_end()
        ));
    }
    Ok(text.len())
}

fn ends_word(c: char, rest: &str) -> bool {
    c.is_whitespace() || matches!(c, '[' | ']' | '(' | ')' | '|') || rest.starts_with("...")
}

/// Returns the name of a positional argument: `x` for `<x>`, and `X` for `X`. Returns `None` for other words.
pub(super) fn positional_name(word: &str) -> Option<&str> {
    if let Some(inner) = word.strip_prefix('<').and_then(|w| w.strip_suffix('>')) {
        return (!inner.is_empty()).then_some(inner);
    }
    let upper = word.chars().any(char::is_uppercase);
    let lower = word.chars().any(char::is_lowercase);
    let plain = word.chars().all(|c| c.is_alphanumeric() || c == '_' || c == '-');
    (upper && !lower && plain && !word.starts_with('-')).then_some(word)
}
