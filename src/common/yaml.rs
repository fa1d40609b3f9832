//! Parses standard YAML, which other tools read or write too, and expands its aliases within the limits of
//! [`crate::config::guard`]. Our own configuration files have the dialect of [`crate::config`].

use std::collections::HashMap;
use std::fmt;

use granit_parser::input::{SkipTabs, WhitespaceResult};
use granit_parser::{
    BorrowedInput, ErrorKind, Event, Input, Marker, Parser, ScalarStyle, ScanError, StrInput, StructureStyle,
};
pub use granit_parser::{Options as YamlOptions, Tag as YamlTag};

use crate::config::guard::{MAX_DEPTH, MAX_NODES};

/// Towards `MAX_NODES`, a string counts as one more value for each `BYTES_PER_NODE` bytes.
const BYTES_PER_NODE: usize = 64;

#[derive(Debug, Clone)]
pub struct YamlNode {
    start: Marker,
    pub tag: Option<YamlTag>,
    pub value: YamlValue,
}

#[derive(Debug, Clone)]
pub enum YamlValue {
    /// Only a plain scalar can be a number, a boolean or null.
    Scalar {
        text: String,
        is_plain: bool,
    },
    List(Vec<YamlNode>),
    /// The entries in source order, including duplicates and merge keys.
    Map(Vec<(YamlNode, YamlNode)>),
}

impl YamlNode {
    pub fn line(&self) -> usize {
        self.start.line()
    }

    pub fn error(&self, message: &str) -> YamlError {
        error_at(self.start, message)
    }
}

/// A problem with its one-based position.
#[derive(Debug, Clone)]
pub struct YamlError {
    pub line: usize,
    pub column: usize,
    pub message: String,
}

impl fmt::Display for YamlError {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "{}:{}: {}", self.line, self.column, self.message)
    }
}

fn error_at(position: Marker, message: &str) -> YamlError {
    YamlError {
        line: position.line(),
        column: position.col() + 1,
        message: message.into(),
    }
}

/// Returns whether a plain scalar means null.
pub fn is_null(text: &str) -> bool {
    ["", "~", "null", "Null", "NULL"].contains(&text)
}

/// Makes the parser accept two forms that YAML 1.2 forbids, and that libyaml and Docker Compose read: a comment without
/// a preceding space, as in `"80:80"# web`, and a single dash in brackets, as in `[wget, -O, -, URL]`.
///
/// The parser has no options for them. Rust's safe port of libyaml panics on some files, and refuses `{data:}`.
struct LenientInput<'a>(StrInput<'a>);

impl Input for LenientInput<'_> {
    /// The parser calls this between tokens, where `#` can only start a comment.
    fn skip_ws_to_eol_blanks(&mut self, skip_tabs: SkipTabs) -> (usize, WhitespaceResult) {
        match self.0.skip_ws_to_eol_blanks(skip_tabs) {
            (0, _) if self.0.peek() == '#' => (0, WhitespaceResult::new(false, true)),
            skipped => skipped,
        }
    }

    /// The parser looks past a dash only to classify it. A letter there makes the dash the start of a string.
    fn peek_nth(&self, n: usize) -> char {
        match (self.0.peek(), n, self.0.peek_nth(n)) {
            ('-', 1, ',' | ']' | '}') => 'a',
            (_, _, character) => character,
        }
    }

    fn lookahead(&mut self, count: usize) {
        self.0.lookahead(count);
    }

    fn buflen(&self) -> usize {
        self.0.buflen()
    }

    fn bufmaxlen(&self) -> usize {
        self.0.bufmaxlen()
    }

    fn raw_read_ch(&mut self) -> char {
        self.0.raw_read_ch()
    }

    fn raw_read_non_breakz_ch(&mut self) -> Option<char> {
        self.0.raw_read_non_breakz_ch()
    }

    fn skip(&mut self) {
        self.0.skip();
    }

    fn skip_n(&mut self, count: usize) {
        self.0.skip_n(count);
    }

    fn peek(&self) -> char {
        self.0.peek()
    }

    /// The default would take a NUL character for the end of the text.
    fn next_is_z(&self) -> bool {
        self.0.next_is_z()
    }
}

impl<'a> BorrowedInput<'a> for LenientInput<'a> {
    fn slice_borrowed(&self, start: usize, end: usize) -> Option<&'a str> {
        self.0.slice_borrowed(start, end)
    }
}

pub struct YamlReader<'a> {
    parser: Parser<'a, LenientInput<'a>>,
    anchors: HashMap<usize, YamlNode>,
    /// The number of values so far, including the copies for anchors and aliases.
    node_count: usize,
    /// The position of each `[` and `{` that is not closed yet.
    open_brackets: Vec<Marker>,
}

impl<'a> YamlReader<'a> {
    pub fn new(text: &'a str, options: YamlOptions) -> YamlReader<'a> {
        YamlReader {
            parser: Parser::with_options(LenientInput(StrInput::new(text)), options),
            anchors: HashMap::new(),
            node_count: 0,
            open_brackets: Vec::new(),
        }
    }

    pub fn next_document(&mut self) -> Result<Option<YamlNode>, YamlError> {
        let document = self.next_node(0)?;
        // Text behind the document's value is an error of this document.
        self.next_node(0)?;
        Ok(document)
    }

    /// Returns `None` at the end of a collection, of a document or of the text.
    fn next_node(&mut self, depth: usize) -> Result<Option<YamlNode>, YamlError> {
        let is_prefix =
            |event: &Event| matches!(event, Event::StreamStart { .. } | Event::DocumentStart { .. });
        let Some(parsed) = self
            .parser
            .find(|parsed| !parsed.as_ref().is_ok_and(|(event, _)| is_prefix(event)))
        else {
            return Ok(None);
        };
        let (event, span) = parsed.map_err(|e| self.syntax_error(&e))?;
        let fail = |message: String| error_at(span.start, &message);
        if event.is_node() {
            count(&mut self.node_count, 1, depth).map_err(fail)?;
        }
        let value = match &event {
            Event::Alias { anchor_id, .. } => {
                let cycle = || {
                    fail("the alias refers to a value that contains it; remove the circular reference".into())
                };
                let node = self.anchors.get(anchor_id).ok_or_else(cycle)?;
                count_copy(&mut self.node_count, node, depth).map_err(fail)?;
                return Ok(Some(node.clone()));
            }
            Event::Scalar { value, style, .. } => YamlValue::Scalar {
                text: value.to_string(),
                is_plain: matches!(style, ScalarStyle::Plain { .. }),
            },
            Event::MappingStart { style, .. } => {
                let mut items = self.items(*style, span.start, depth + 1)?.into_iter();
                YamlValue::Map(std::iter::from_fn(|| items.next().zip(items.next())).collect())
            }
            Event::SequenceStart { style, .. } => {
                YamlValue::List(self.items(*style, span.start, depth + 1)?)
            }
            _ => return Ok(None),
        };
        let node = YamlNode {
            start: span.start,
            tag: event.tag().cloned(),
            value,
        };
        if let Some(anchor) = event.anchor_id() {
            count_copy(&mut self.node_count, &node, depth).map_err(fail)?;
            self.anchors.insert(anchor, node.clone());
        }
        Ok(Some(node))
    }

    /// Adds the next step to the parser's message.
    fn syntax_error(&self, error: &ScanError) -> YamlError {
        let hint = match (error.kind(), self.open_brackets.last()) {
            (ErrorKind::TabNotAllowed | ErrorKind::TabInBlockIndentation, _) => "; indent with spaces".into(),
            (ErrorKind::TabInPlainScalar, _) => "; indent the following lines with spaces".into(),
            (_, Some(bracket)) if bracket.line() < error.marker().line() => {
                format!("; check whether the bracket in line {} is closed", bracket.line())
            }
            _ => String::new(),
        };
        error_at(*error.marker(), &format!("{}{hint}", error.info()))
    }

    /// Reads the rest of the collection that begins at `start`. The keys and values of a mapping alternate.
    fn items(
        &mut self,
        style: StructureStyle,
        start: Marker,
        depth: usize,
    ) -> Result<Vec<YamlNode>, YamlError> {
        let outer_count = self.open_brackets.len();
        if style != StructureStyle::Block {
            self.open_brackets.push(start);
        }
        let items = std::iter::from_fn(|| self.next_node(depth).transpose()).collect();
        self.open_brackets.truncate(outer_count);
        items
    }
}

/// Adds `nodes` values at `depth` to `total`, and enforces the limits.
fn count(total: &mut usize, nodes: usize, depth: usize) -> Result<(), String> {
    *total += nodes;
    if depth > MAX_DEPTH {
        return Err(format!(
            "nested deeper than {MAX_DEPTH} levels; flatten the structure"
        ));
    }
    if *total > MAX_NODES {
        return Err(format!(
            "more than {MAX_NODES} values after expanding aliases; use fewer aliases or split the file"
        ));
    }
    Ok(())
}

/// Counts a copy of `node` before it is made.
fn count_copy(total: &mut usize, node: &YamlNode, depth: usize) -> Result<(), String> {
    count(total, 1, depth)?;
    match &node.value {
        YamlValue::Scalar { text, .. } => count(total, text.len() / BYTES_PER_NODE, depth),
        YamlValue::List(items) => items
            .iter()
            .try_for_each(|item| count_copy(total, item, depth + 1)),
        YamlValue::Map(entries) => entries.iter().try_for_each(|(key, value)| {
            count_copy(total, key, depth + 1)?;
            count_copy(total, value, depth + 1)
        }),
    }
}
