//! YAML tokens, with just enough detail to track brackets, indentation levels and anchors.

/// The kind of a YAML token.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum YamlTokenKind {
    /// A scalar of any style.
    Scalar,
    /// The `-` that starts a sequence item.
    Dash,
    /// The `:` after a key.
    Colon,
    /// An opening `[` or `{`.
    Open,
    /// A closing `]` or `}`.
    Close,
    /// A tag, such as `!Sh`.
    Tag,
    /// An anchor, such as `&name`.
    Anchor,
    /// An alias, such as `*name`.
    Alias,
    /// A comment from `#` to the end of the line.
    Comment,
    /// A `,` inside brackets, a `?`, a directive or a document marker.
    Other,
}

/// A token in the original YAML text.
#[derive(Debug, Clone, Copy)]
pub struct YamlToken {
    pub kind: YamlTokenKind,
    /// Byte offset of the start of the token.
    pub start: usize,
    /// Byte offset just past the end of the token.
    pub end: usize,
    /// One-based line number.
    pub line: usize,
    /// Zero-based column, in characters.
    pub column: usize,
    /// Number of open indentation levels, including one that this token opens.
    pub level: usize,
    /// Number of open brackets before this token.
    pub flow_depth: usize,
}
