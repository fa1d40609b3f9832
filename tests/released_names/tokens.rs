//! A tokenizer for Rust, Lua and GraphQL that is just precise enough to find names.

/// A source code token. Tokens inside brackets are nested in a `Group`.
#[derive(Debug, Clone, PartialEq)]
pub enum SourceToken {
    Word(String),
    /// A string literal. Holds the source text between the quotes, with escape sequences left as they are.
    Literal(String),
    Punct(char),
    /// A bracketed group of tokens. Holds the opening bracket and the tokens inside.
    Group(char, Vec<SourceToken>),
}

impl SourceToken {
    pub fn is_word(&self, expected: &str) -> bool {
        matches!(self, SourceToken::Word(word) if word == expected)
    }
}

/// Tokenizes `source`. `comment` is the marker of a line comment.
pub fn tokenize(source: &str, comment: &str) -> Vec<SourceToken> {
    let mut stack = vec![(' ', Vec::new())];
    let mut rest = source;
    while let Some(first) = rest.chars().next() {
        let mut length = first.len_utf8();
        let token = if rest.starts_with(comment) {
            length = rest.find('\n').unwrap_or(rest.len());
            None
        } else if let Some((text, whole)) = string_literal(rest) {
            length = whole;
            Some(SourceToken::Literal(text.into()))
        } else if let Some(whole) = char_literal_length(rest) {
            length = whole;
            None
        } else if is_word_char(first) {
            length = rest.find(|c| !is_word_char(c)).unwrap_or(rest.len());
            Some(SourceToken::Word(rest[..length].into()))
        } else if "([{".contains(first) {
            stack.push((first, Vec::new()));
            None
        } else if ")]}".contains(first) {
            stack
                .pop()
                .map(|(bracket, tokens)| SourceToken::Group(bracket, tokens))
        } else {
            if first.is_whitespace() {
                None
            } else {
                Some(SourceToken::Punct(first))
            }
        };
        let (_, tokens) = stack
            .last_mut()
            .expect("a closing bracket has no opening bracket");
        tokens.extend(token);
        rest = &rest[length..];
    }
    assert_eq!(stack.len(), 1, "a bracket is not closed");
    stack.remove(0).1
}

fn is_word_char(c: char) -> bool {
    c.is_alphanumeric() || c == '_'
}

/// Returns the content and the total length of the string literal at the start of `source`.
fn string_literal(source: &str) -> Option<(&str, usize)> {
    if let Some(raw) = source.strip_prefix('r').or(source.strip_prefix("br")) {
        let quoted = raw.trim_start_matches('#');
        let terminator = format!("\"{}", &raw[..raw.len() - quoted.len()]);
        let body = quoted.strip_prefix('"')?;
        let end = body.find(&terminator)?;
        return Some((&body[..end], source.len() - body.len() + end + terminator.len()));
    }
    let body = source.strip_prefix('"')?;
    let mut chars = body.char_indices();
    loop {
        match chars.next()? {
            (_, '\\') => drop(chars.next()),
            (end, '"') => return Some((&body[..end], end + 2)),
            _ => {}
        }
    }
}

/// Returns the length of the character literal at the start of `source`, or `None` for a lifetime or any
/// other token.
fn char_literal_length(source: &str) -> Option<usize> {
    let body = source.strip_prefix('\'')?;
    let length = match body.chars().next()? {
        '\\' => 2 + body.get(2..)?.find('\'')?,
        other => other.len_utf8(),
    };
    body[length..].starts_with('\'').then_some(length + 2)
}

/// Calls `visit` for `tokens`, and recursively for the tokens inside each pair of brackets.
pub fn walk(bracket: char, tokens: &[SourceToken], visit: &mut impl FnMut(char, &[SourceToken])) {
    visit(bracket, tokens);
    for token in tokens {
        if let SourceToken::Group(bracket, inner) = token {
            walk(*bracket, inner, visit);
        }
    }
}

/// Splits `tokens` at commas, except at the commas between generic arguments such as `<K, V>`.
pub fn split_at_commas(tokens: &[SourceToken]) -> Vec<&[SourceToken]> {
    let mut depth = 0usize;
    let parts = tokens.split(|token| {
        match token {
            SourceToken::Punct('<') => depth += 1,
            SourceToken::Punct('>') => depth = depth.saturating_sub(1),
            _ => {}
        }
        depth == 0 && *token == SourceToken::Punct(',')
    });
    parts.filter(|part| !part.is_empty()).collect()
}
