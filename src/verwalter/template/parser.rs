//! Parses the source of a Trimmer template into a syntax tree.

use super::cursor::{fault, Cursor, Fault};
use super::expression::{expression, name, Expression};
use super::header::{Header, DEFAULT};

/// Maximum nesting depth of `## if` and `## for` blocks.
const MAX_BLOCKS: usize = 50;

/// A whitespace control marker on one side of a `{{ value }}` expression.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq, PartialOrd, Ord)]
pub enum Trim {
    /// No marker: the adjacent whitespace is kept.
    #[default]
    Keep,
    /// `+`: the adjacent whitespace is replaced with a single space.
    One,
    /// `-`: the adjacent whitespace is removed.
    All,
}

/// A node in the syntax tree of a template.
#[derive(Debug, Clone)]
pub enum Node {
    /// The leading whitespace of a non-blank line, and its byte offset in the source.
    Indent(String, usize),
    /// Literal text other than indentation.
    Text(String),
    /// A `{{ value }}` expression whose result is printed.
    Output {
        value: Expression,
        /// Index of the validator or filter in `TemplateHeader::filters`.
        check: Option<usize>,
        before: Trim,
        after: Trim,
        at: usize,
    },
    /// A `## let name = value` statement.
    Let(String, Expression),
    /// An `## if` or `## for` block with nested nodes.
    Block(Block),
}

/// An `## if` or `## for` block in a template.
#[derive(Debug, Clone)]
pub struct Block {
    pub kind: Kind,
    /// Indentation of the opening statement, in bytes.
    pub indent: usize,
    /// Byte offset of the opening statement's line in the source.
    pub at: usize,
}

/// The contents of a conditional block or a loop.
#[derive(Debug, Clone)]
pub enum Kind {
    /// The branches of an `## if`, each with its condition and body. The `## else` branch has no condition.
    If(Vec<(Option<Expression>, Vec<Node>)>),
    /// A `## for` loop.
    For {
        names: Vec<String>,
        over: Expression,
        /// The `## skip if` conditions. An iteration is skipped if any condition is true.
        skips: Vec<Expression>,
        body: Vec<Node>,
    },
}

/// Parses template source into its header and top-level nodes.
pub fn parse(text: &str) -> Result<(Header, Vec<Node>), Fault> {
    let mut cursor = Cursor::new(text);
    let header = Header::read(&mut cursor)?;
    let mut parser = Parser {
        cursor,
        header,
        nodes: Vec::new(),
        open: Vec::new(),
        is_joined: false,
    };
    while !parser.cursor.is_over() {
        parser.line()?;
    }
    match parser.open.pop() {
        Some((block, _)) => fault(block.at, format!("this block has no \"## {}\"", block.end())),
        None => Ok((parser.header, parser.nodes)),
    }
}

struct Parser<'a> {
    cursor: Cursor<'a>,
    header: Header,
    /// The nodes parsed so far in the innermost open block.
    nodes: Vec<Node>,
    /// The stack of unclosed blocks, innermost last. Each block is paired with the sibling nodes that precede
    /// it.
    open: Vec<(Block, Vec<Node>)>,
    /// True if the previous line ended with the line continuation marker `##`.
    is_joined: bool,
}

impl Block {
    fn end(&self) -> &'static str {
        match self.kind {
            Kind::If(_) => "endif",
            Kind::For { .. } => "endfor",
        }
    }

    /// Stores `nodes` as the body of the loop, or of the last branch of the conditional.
    fn fill(&mut self, nodes: Vec<Node>) {
        match &mut self.kind {
            Kind::If(branches) => {
                if let Some((_, body)) = branches.last_mut() {
                    *body = nodes;
                }
            }
            Kind::For { body, .. } => *body = nodes,
        }
    }
}

impl Parser<'_> {
    fn line(&mut self) -> Result<(), Fault> {
        let start = self.cursor.at;
        self.cursor.skip_blanks();
        let indent = self.cursor.at - start;
        let rest = self.cursor.rest();
        if rest.starts_with("###") {
            self.skip_line();
            return Ok(());
        }
        if let Some(after) = rest.strip_prefix("##") {
            if after.starts_with([' ', '\t']) && !is_joiner(after) {
                self.cursor.skip(2);
                return self.statement(indent, start);
            }
        }
        let is_blank = rest.is_empty() || rest.starts_with('\n');
        let blanks = self.since(start);
        match (std::mem::take(&mut self.is_joined), is_blank) {
            (true, _) => {}
            (false, true) => self.text(&blanks),
            (false, false) => self.nodes.push(Node::Indent(blanks, start)),
        }
        self.content()
    }

    /// Parses the rest of a text line, including its newline.
    fn content(&mut self) -> Result<(), Fault> {
        loop {
            let rest = self.cursor.rest();
            let next = rest.find(['{', '#', '\n']).unwrap_or(rest.len());
            self.text(rest.get(..next).unwrap_or_default());
            self.cursor.skip(next);
            let at = self.cursor.at;
            if self.cursor.is_over() {
                return Ok(());
            } else if self.cursor.take("\n") {
                self.text("\n");
                return Ok(());
            } else if self.cursor.take("{{") {
                self.output(at)?;
            } else if self.cursor.take("{#") {
                match self.cursor.rest().find("#}") {
                    Some(end) => self.cursor.skip(end + 2),
                    None => return fault(
                        at,
                        "the comment has no closing \"#}\"; to print these characters, write {{ \"{#\" }}",
                    ),
                }
            } else if self.cursor.rest().starts_with("###") {
                self.cursor.skip(self.rest_of_line());
                self.drop_blanks();
            } else if self.cursor.take("##") {
                return self.join(at);
            } else {
                let sign = self.cursor.rest().chars().next().map_or(0, char::len_utf8);
                self.text(self.cursor.rest().get(..sign).unwrap_or_default());
                self.cursor.skip(sign);
            }
        }
    }

    /// Handles a trailing `##`, which replaces the line break and the surrounding whitespace with a single
    /// space.
    fn join(&mut self, at: usize) -> Result<(), Fault> {
        if !is_joiner(self.cursor.rest()) {
            let hint = "followed by a space; to print these characters, write {{ \"##\" }}";
            return fault(at, format!("a statement must start its line with \"##\", {hint}"));
        }
        self.skip_line();
        self.drop_blanks();
        self.text(" ");
        self.is_joined = true;
        Ok(())
    }

    fn output(&mut self, at: usize) -> Result<(), Fault> {
        let before = self.trim();
        self.cursor.spans_lines = true;
        let value = expression(&mut self.cursor)?;
        let check = match self.cursor.take_sign("|") {
            true => {
                self.cursor.skip_blanks();
                let at = self.cursor.at;
                let name = name(&mut self.cursor)?;
                Some(self.check(&name, at)?)
            }
            false => self.header.checks.iter().position(|(name, _)| name == DEFAULT),
        };
        self.cursor.skip_blanks();
        let after = self.trim();
        if !self.cursor.take("}}") {
            return fault(
                self.cursor.at,
                format!("expected \"}}}}\", found {}", self.cursor.next()),
            );
        }
        self.cursor.spans_lines = false;
        self.nodes.push(Node::Output {
            value,
            check,
            before,
            after,
            at,
        });
        Ok(())
    }

    fn trim(&mut self) -> Trim {
        match (self.cursor.take("-"), self.cursor.take("+")) {
            (true, _) => Trim::All,
            (_, true) => Trim::One,
            _ => Trim::Keep,
        }
    }

    fn check(&self, name: &str, at: usize) -> Result<usize, Fault> {
        if name == DEFAULT {
            return fault(
                at,
                "\"default\" applies automatically and cannot be named here; remove it",
            );
        }
        match self.header.checks.iter().position(|(known, _)| known == name) {
            Some(check) => Ok(check),
            None => fault(
                at,
                format!("{name:?} is neither a validator nor a filter of this template"),
            ),
        }
    }

    /// Parses the statement that follows `##` at the start of a line.
    fn statement(&mut self, indent: usize, start: usize) -> Result<(), Fault> {
        self.cursor.skip_blanks();
        let at = self.cursor.at;
        let word = self.cursor.word().unwrap_or_default();
        self.cursor.skip(word.len());
        match word {
            "if" => {
                let condition = expression(&mut self.cursor)?;
                self.open(Kind::If(vec![(Some(condition), Vec::new())]), indent, start)?;
            }
            "for" => {
                let kind = self.loop_head()?;
                self.open(kind, indent, start)?;
            }
            "skip" => self.skip_if(at)?,
            "elif" | "else" => {
                let condition = match word {
                    "elif" => Some(expression(&mut self.cursor)?),
                    _ => None,
                };
                self.branch(condition, at)?;
            }
            "endif" | "endfor" => self.close(word, at)?,
            "let" => {
                let name = name(&mut self.cursor)?;
                self.expect("=")?;
                let value = expression(&mut self.cursor)?;
                self.nodes.push(Node::Let(name, value));
            }
            "syntax" | "validate" | "filter" => {
                return fault(
                    at,
                    format!("\"## {word}\" must be at the top of the template, in the first column"),
                );
            }
            _ => {
                let known = "if, elif, else, endif, for, skip if, endfor and let";
                return fault(at, format!("unknown statement; the statements are {known}"));
            }
        }
        self.cursor.skip_blanks();
        let rest = self.cursor.rest();
        if !(rest.is_empty() || rest.starts_with(['\n', '#'])) {
            return fault(
                self.cursor.at,
                format!("expected the end of the line, found {}", self.cursor.next()),
            );
        }
        self.skip_line();
        Ok(())
    }

    fn loop_head(&mut self) -> Result<Kind, Fault> {
        let mut names = vec![name(&mut self.cursor)?];
        if self.cursor.take_sign(",") {
            names.push(name(&mut self.cursor)?);
        }
        if !self.cursor.take_word("in") {
            return fault(
                self.cursor.at,
                format!("expected \"in\", found {}", self.cursor.next()),
            );
        }
        Ok(Kind::For {
            names,
            over: expression(&mut self.cursor)?,
            skips: Vec::new(),
            body: Vec::new(),
        })
    }

    fn skip_if(&mut self, at: usize) -> Result<(), Fault> {
        if !self.cursor.take_word("if") {
            return fault(
                self.cursor.at,
                format!("expected \"if\", found {}", self.cursor.next()),
            );
        }
        let condition = expression(&mut self.cursor)?;
        match self.open.last_mut().map(|(block, _)| &mut block.kind) {
            Some(Kind::For { skips, .. }) if self.nodes.is_empty() => {
                skips.push(condition);
                Ok(())
            }
            _ => fault(at, "\"## skip if\" must directly follow \"## for\""),
        }
    }

    fn open(&mut self, kind: Kind, indent: usize, at: usize) -> Result<(), Fault> {
        if self.open.len() >= MAX_BLOCKS {
            return fault(at, format!("blocks are nested deeper than {MAX_BLOCKS} levels"));
        }
        let before = std::mem::take(&mut self.nodes);
        self.open.push((Block { kind, indent, at }, before));
        Ok(())
    }

    fn branch(&mut self, condition: Option<Expression>, at: usize) -> Result<(), Fault> {
        let nodes = std::mem::take(&mut self.nodes);
        if let Some((block, _)) = self.open.last_mut() {
            block.fill(nodes);
            if let Kind::If(branches) = &mut block.kind {
                if branches.last().is_some_and(|(condition, _)| condition.is_none()) {
                    return fault(at, "only \"## endif\" can follow \"## else\"");
                }
                branches.push((condition, Vec::new()));
                return Ok(());
            }
        }
        fault(at, "this statement has no matching \"## if\"")
    }

    fn close(&mut self, word: &str, at: usize) -> Result<(), Fault> {
        match self.open.pop() {
            Some((mut block, before)) if block.end() == word => {
                block.fill(std::mem::replace(&mut self.nodes, before));
                self.nodes.push(Node::Block(block));
                Ok(())
            }
            Some((block, _)) => fault(
                at,
                format!("expected \"## {}\" before this statement", block.end()),
            ),
            None => fault(at, "this statement has no open block to close"),
        }
    }

    fn expect(&mut self, sign: &str) -> Result<(), Fault> {
        match self.cursor.take_sign(sign) {
            true => Ok(()),
            false => fault(
                self.cursor.at,
                format!("expected {sign:?}, found {}", self.cursor.next()),
            ),
        }
    }

    /// Appends literal text, merging it into the previous node if that node is also text.
    fn text(&mut self, text: &str) {
        match self.nodes.last_mut() {
            _ if text.is_empty() => {}
            Some(Node::Text(before)) => before.push_str(text),
            _ => self.nodes.push(Node::Text(text.to_string())),
        }
    }

    /// Removes trailing spaces and tabs from the last text node.
    fn drop_blanks(&mut self) {
        if let Some(Node::Text(text)) = self.nodes.last_mut() {
            text.truncate(text.trim_end_matches([' ', '\t']).len());
        }
    }

    fn since(&self, start: usize) -> String {
        let mut before = self.cursor.clone();
        before.at = start;
        let text = before.rest().get(..self.cursor.at - start);
        text.unwrap_or_default().to_string()
    }

    fn rest_of_line(&self) -> usize {
        let rest = self.cursor.rest();
        rest.find('\n').unwrap_or(rest.len())
    }

    /// Advances the cursor to the start of the next line.
    fn skip_line(&mut self) {
        self.cursor.skip(self.rest_of_line());
        self.cursor.take("\n");
    }
}

/// Returns true if only whitespace follows a `##` on its line, which makes the `##` a line continuation.
fn is_joiner(after: &str) -> bool {
    let line = after.split('\n').next().unwrap_or_default();
    line.trim().is_empty()
}
