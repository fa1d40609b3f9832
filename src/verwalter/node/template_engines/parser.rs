//! Parses the source of a template in the Trimmer template language into a syntax tree.

use super::cursor::{TemplateCursor, TrimmerTemplateError, error_at};
use super::expression::{TrimmerExpression, parse_expression, parse_name};
use super::header::{DEFAULT_FILTER_NAME, TemplateHeader};

/// Maximum nesting depth of `## if` and `## for` blocks.
const MAX_BLOCK_DEPTH: usize = 50;

/// A whitespace control marker on one side of a `{{ value }}` expression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum TemplateWhitespaceMarker {
    /// No marker: the adjacent whitespace is kept.
    #[default]
    Keep,
    /// `+`: the adjacent whitespace is replaced with a single space.
    SingleSpace,
    /// `-`: the adjacent whitespace is removed.
    Strip,
}

/// A node in the syntax tree of a template.
#[derive(Debug, Clone)]
pub enum TemplateSyntaxNode {
    /// The leading whitespace of a non-blank line, and its byte offset in the source.
    Indent(String, usize),
    /// Literal text other than indentation.
    Text(String),
    /// A `{{ value }}` expression whose result is printed.
    Output {
        value: TrimmerExpression,
        /// The index in `TemplateHeader::filters` of the validator or escaping filter that is applied to the
        /// printed value.
        filter_index: Option<usize>,
        before: TemplateWhitespaceMarker,
        after: TemplateWhitespaceMarker,
        offset: usize,
    },
    /// A `## let name = value` statement.
    Let(String, TrimmerExpression),
    /// An `## if` or `## for` block with nested nodes.
    Block(TemplateControlBlock),
}

/// An `## if` or `## for` block in a template.
#[derive(Debug, Clone)]
pub struct TemplateControlBlock {
    pub kind: TemplateBlockKind,
    /// Indentation of the opening statement, in bytes.
    pub indent: usize,
    /// Byte offset of the opening statement's line in the source.
    pub offset: usize,
}

/// The contents of a conditional block or a loop.
#[derive(Debug, Clone)]
pub enum TemplateBlockKind {
    /// The branches of an `## if`, each with its condition and body. The `## else` branch has no condition.
    If(Vec<(Option<TrimmerExpression>, Vec<TemplateSyntaxNode>)>),
    /// A `## for` loop.
    For {
        names: Vec<String>,
        iterable: TrimmerExpression,
        /// The `## skip if` conditions. An iteration is skipped if any condition is true.
        skip_conditions: Vec<TrimmerExpression>,
        body: Vec<TemplateSyntaxNode>,
    },
}

/// Parses template source into its header and top-level nodes.
pub fn parse(text: &str) -> Result<(TemplateHeader, Vec<TemplateSyntaxNode>), TrimmerTemplateError> {
    let mut cursor = TemplateCursor::new(text);
    let header = TemplateHeader::parse(&mut cursor)?;
    let mut parser = TemplateParser {
        cursor,
        header,
        nodes: Vec::new(),
        open_blocks: Vec::new(),
        is_continuation: false,
    };
    while !parser.cursor.is_at_end() {
        parser.parse_line()?;
    }
    match parser.open_blocks.pop() {
        Some((block, _)) => error_at(
            block.offset,
            format!("this block has no \"## {}\"", block.end_keyword()),
        ),
        None => Ok((parser.header, parser.nodes)),
    }
}

struct TemplateParser<'a> {
    cursor: TemplateCursor<'a>,
    header: TemplateHeader,
    /// The syntax nodes parsed so far in the innermost `## if` or `## for` block that has not ended yet.
    nodes: Vec<TemplateSyntaxNode>,
    /// The stack of `## if` and `## for` blocks whose end has not been parsed yet, innermost last. Each block
    /// is paired with the syntax nodes that precede it in its enclosing block.
    open_blocks: Vec<(TemplateControlBlock, Vec<TemplateSyntaxNode>)>,
    /// True if the previous line ended with the line continuation marker `##`.
    is_continuation: bool,
}

impl TemplateControlBlock {
    fn end_keyword(&self) -> &'static str {
        match self.kind {
            TemplateBlockKind::If(_) => "endif",
            TemplateBlockKind::For { .. } => "endfor",
        }
    }

    /// Stores `nodes` as the body of the loop, or of the last branch of the conditional.
    fn set_body(&mut self, nodes: Vec<TemplateSyntaxNode>) {
        match &mut self.kind {
            TemplateBlockKind::If(branches) => {
                if let Some((_, body)) = branches.last_mut() {
                    *body = nodes;
                }
            }
            TemplateBlockKind::For { body, .. } => *body = nodes,
        }
    }
}

impl TemplateParser<'_> {
    fn parse_line(&mut self) -> Result<(), TrimmerTemplateError> {
        let start = self.cursor.offset;
        self.cursor.skip_whitespace();
        let indent = self.cursor.offset - start;
        let rest = self.cursor.rest();
        if rest.starts_with("###") {
            self.skip_line();
            return Ok(());
        }
        if let Some(after) = rest.strip_prefix("##")
            && after.starts_with([' ', '\t'])
            && !is_line_continuation(after)
        {
            self.cursor.skip(2);
            return self.parse_statement(indent, start);
        }
        let is_blank = rest.is_empty() || rest.starts_with('\n');
        let leading_whitespace = self.text_since(start);
        match (std::mem::take(&mut self.is_continuation), is_blank) {
            (true, _) => {}
            (false, true) => self.push_text(&leading_whitespace),
            (false, false) => self
                .nodes
                .push(TemplateSyntaxNode::Indent(leading_whitespace, start)),
        }
        self.parse_text_line()
    }

    /// Parses the rest of a text line, including its newline.
    fn parse_text_line(&mut self) -> Result<(), TrimmerTemplateError> {
        loop {
            let rest = self.cursor.rest();
            let next = rest.find(['{', '#', '\n']).unwrap_or(rest.len());
            self.push_text(rest.get(..next).unwrap_or_default());
            self.cursor.skip(next);
            let offset = self.cursor.offset;
            if self.cursor.is_at_end() {
                return Ok(());
            } else if self.cursor.consume("\n") {
                self.push_text("\n");
                return Ok(());
            } else if self.cursor.consume("{{") {
                self.parse_output(offset)?;
            } else if self.cursor.consume("{#") {
                match self.cursor.rest().find("#}") {
                    Some(end) => self.cursor.skip(end + 2),
                    None => {
                        return error_at(
                            offset,
                            "the comment has no closing \"#}\"; to print these characters, write {{ \"{#\" }}",
                        );
                    }
                }
            } else if self.cursor.rest().starts_with("###") {
                self.cursor.skip(self.remaining_line_len());
                self.trim_trailing_whitespace();
            } else if self.cursor.consume("##") {
                return self.join_lines(offset);
            } else {
                let char_len = self.cursor.rest().chars().next().map_or(0, char::len_utf8);
                self.push_text(self.cursor.rest().get(..char_len).unwrap_or_default());
                self.cursor.skip(char_len);
            }
        }
    }

    /// Handles a trailing `##`, which replaces the line break and the surrounding whitespace with a single
    /// space.
    fn join_lines(&mut self, offset: usize) -> Result<(), TrimmerTemplateError> {
        if !is_line_continuation(self.cursor.rest()) {
            let hint = "followed by a space; to print these characters, write {{ \"##\" }}";
            return error_at(
                offset,
                format!("a statement must start its line with \"##\", {hint}"),
            );
        }
        self.skip_line();
        self.trim_trailing_whitespace();
        self.push_text(" ");
        self.is_continuation = true;
        Ok(())
    }

    fn parse_output(&mut self, offset: usize) -> Result<(), TrimmerTemplateError> {
        let before = self.parse_whitespace_control();
        self.cursor.spans_lines = true;
        let value = parse_expression(&mut self.cursor)?;
        let filter_index = if self.cursor.consume_symbol("|") {
            self.cursor.skip_whitespace();
            let offset = self.cursor.offset;
            let name = parse_name(&mut self.cursor)?;
            Some(self.resolve_filter(&name, offset)?)
        } else {
            self.header
                .filters
                .iter()
                .position(|(name, _)| name == DEFAULT_FILTER_NAME)
        };
        self.cursor.skip_whitespace();
        let after = self.parse_whitespace_control();
        if !self.cursor.consume("}}") {
            return error_at(
                self.cursor.offset,
                format!("expected \"}}}}\", found {}", self.cursor.describe_next()),
            );
        }
        self.cursor.spans_lines = false;
        self.nodes.push(TemplateSyntaxNode::Output {
            value,
            filter_index,
            before,
            after,
            offset,
        });
        Ok(())
    }

    fn parse_whitespace_control(&mut self) -> TemplateWhitespaceMarker {
        match (self.cursor.consume("-"), self.cursor.consume("+")) {
            (true, _) => TemplateWhitespaceMarker::Strip,
            (_, true) => TemplateWhitespaceMarker::SingleSpace,
            _ => TemplateWhitespaceMarker::Keep,
        }
    }

    fn resolve_filter(&self, name: &str, offset: usize) -> Result<usize, TrimmerTemplateError> {
        if name == DEFAULT_FILTER_NAME {
            return error_at(
                offset,
                "\"default\" applies automatically and cannot be named here; remove it",
            );
        }
        match self.header.filters.iter().position(|(known, _)| known == name) {
            Some(index) => Ok(index),
            None => error_at(
                offset,
                format!("{name:?} is neither a validator nor a filter of this template"),
            ),
        }
    }

    /// Parses the statement that follows `##` at the start of a line.
    fn parse_statement(&mut self, indent: usize, start: usize) -> Result<(), TrimmerTemplateError> {
        self.cursor.skip_whitespace();
        let offset = self.cursor.offset;
        let word = self.cursor.peek_word().unwrap_or_default();
        self.cursor.skip(word.len());
        match word {
            "if" => {
                let condition = parse_expression(&mut self.cursor)?;
                self.open_block(
                    TemplateBlockKind::If(vec![(Some(condition), Vec::new())]),
                    indent,
                    start,
                )?;
            }
            "for" => {
                let kind = self.parse_loop_header()?;
                self.open_block(kind, indent, start)?;
            }
            "skip" => self.parse_skip_if(offset)?,
            "elif" | "else" => {
                let condition = match word {
                    "elif" => Some(parse_expression(&mut self.cursor)?),
                    _ => None,
                };
                self.add_branch(condition, offset)?;
            }
            "endif" | "endfor" => self.close_block(word, offset)?,
            "let" => {
                let name = parse_name(&mut self.cursor)?;
                self.expect("=")?;
                let value = parse_expression(&mut self.cursor)?;
                self.nodes.push(TemplateSyntaxNode::Let(name, value));
            }
            "syntax" | "validate" | "filter" => {
                return error_at(
                    offset,
                    format!("\"## {word}\" must be at the top of the template, in the first column"),
                );
            }
            _ => {
                let known = "if, elif, else, endif, for, skip if, endfor and let";
                return error_at(offset, format!("unknown statement; the statements are {known}"));
            }
        }
        self.cursor.skip_whitespace();
        let rest = self.cursor.rest();
        if !(rest.is_empty() || rest.starts_with(['\n', '#'])) {
            return error_at(
                self.cursor.offset,
                format!(
                    "expected the end of the line, found {}",
                    self.cursor.describe_next()
                ),
            );
        }
        self.skip_line();
        Ok(())
    }

    fn parse_loop_header(&mut self) -> Result<TemplateBlockKind, TrimmerTemplateError> {
        let mut names = vec![parse_name(&mut self.cursor)?];
        if self.cursor.consume_symbol(",") {
            names.push(parse_name(&mut self.cursor)?);
        }
        if !self.cursor.consume_word("in") {
            return error_at(
                self.cursor.offset,
                format!("expected \"in\", found {}", self.cursor.describe_next()),
            );
        }
        Ok(TemplateBlockKind::For {
            names,
            iterable: parse_expression(&mut self.cursor)?,
            skip_conditions: Vec::new(),
            body: Vec::new(),
        })
    }

    fn parse_skip_if(&mut self, offset: usize) -> Result<(), TrimmerTemplateError> {
        if !self.cursor.consume_word("if") {
            return error_at(
                self.cursor.offset,
                format!("expected \"if\", found {}", self.cursor.describe_next()),
            );
        }
        let condition = parse_expression(&mut self.cursor)?;
        match self.open_blocks.last_mut().map(|(block, _)| &mut block.kind) {
            Some(TemplateBlockKind::For {
                skip_conditions: skips,
                ..
            }) if self.nodes.is_empty() => {
                skips.push(condition);
                Ok(())
            }
            _ => error_at(offset, "\"## skip if\" must directly follow \"## for\""),
        }
    }

    fn open_block(
        &mut self,
        kind: TemplateBlockKind,
        indent: usize,
        offset: usize,
    ) -> Result<(), TrimmerTemplateError> {
        if self.open_blocks.len() >= MAX_BLOCK_DEPTH {
            return error_at(
                offset,
                format!("blocks are nested deeper than {MAX_BLOCK_DEPTH} levels"),
            );
        }
        let before = std::mem::take(&mut self.nodes);
        self.open_blocks
            .push((TemplateControlBlock { kind, indent, offset }, before));
        Ok(())
    }

    fn add_branch(
        &mut self,
        condition: Option<TrimmerExpression>,
        offset: usize,
    ) -> Result<(), TrimmerTemplateError> {
        let nodes = std::mem::take(&mut self.nodes);
        if let Some((block, _)) = self.open_blocks.last_mut() {
            block.set_body(nodes);
            if let TemplateBlockKind::If(branches) = &mut block.kind {
                if branches.last().is_some_and(|(condition, _)| condition.is_none()) {
                    return error_at(offset, "only \"## endif\" can follow \"## else\"");
                }
                branches.push((condition, Vec::new()));
                return Ok(());
            }
        }
        error_at(offset, "this statement has no matching \"## if\"")
    }

    fn close_block(&mut self, word: &str, offset: usize) -> Result<(), TrimmerTemplateError> {
        match self.open_blocks.pop() {
            Some((mut block, before)) if block.end_keyword() == word => {
                block.set_body(std::mem::replace(&mut self.nodes, before));
                self.nodes.push(TemplateSyntaxNode::Block(block));
                Ok(())
            }
            Some((block, _)) => error_at(
                offset,
                format!("expected \"## {}\" before this statement", block.end_keyword()),
            ),
            None => error_at(offset, "this statement has no open block to close; remove it"),
        }
    }

    fn expect(&mut self, token: &str) -> Result<(), TrimmerTemplateError> {
        if self.cursor.consume_symbol(token) {
            Ok(())
        } else {
            error_at(
                self.cursor.offset,
                format!("expected {token:?}, found {}", self.cursor.describe_next()),
            )
        }
    }

    /// Appends literal text, merging it into the previous node if that node is also text.
    fn push_text(&mut self, push_text: &str) {
        match self.nodes.last_mut() {
            _ if push_text.is_empty() => {}
            Some(TemplateSyntaxNode::Text(before)) => before.push_str(push_text),
            _ => self.nodes.push(TemplateSyntaxNode::Text(push_text.to_string())),
        }
    }

    /// Removes trailing spaces and tabs from the last text node.
    fn trim_trailing_whitespace(&mut self) {
        if let Some(TemplateSyntaxNode::Text(text)) = self.nodes.last_mut() {
            text.truncate(text.trim_end_matches([' ', '\t']).len());
        }
    }

    fn text_since(&self, start: usize) -> String {
        let mut before = self.cursor.clone();
        before.offset = start;
        let text = before.rest().get(..self.cursor.offset - start);
        text.unwrap_or_default().to_string()
    }

    fn remaining_line_len(&self) -> usize {
        let rest = self.cursor.rest();
        rest.find('\n').unwrap_or(rest.len())
    }

    /// Advances the cursor to the start of the next line.
    fn skip_line(&mut self) {
        self.cursor.skip(self.remaining_line_len());
        self.cursor.consume("\n");
    }
}

/// Returns true if only whitespace follows a `##` on its line, which makes the `##` a line continuation.
fn is_line_continuation(after: &str) -> bool {
    let line = after.split('\n').next().unwrap_or_default();
    line.trim().is_empty()
}
