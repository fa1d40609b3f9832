//! Computes upper bounds on the size and depth of a YAML document with all aliases expanded, using only its
//! tokens.
//!
//! quire copies a node once at its anchor and again at each alias.

use std::collections::BTreeMap;

use super::token::{Sign, Token};
use super::{refusal, Refusal, MAX_DEPTH, MAX_NODES};
use crate::config::problem::Stage;

/// A token counts as one extra node for every this many bytes of its length.
const LONG: usize = 100;

/// Upper bounds on the size and depth of a YAML document with all aliases expanded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct Total {
    /// Upper bound on the number of nodes.
    pub nodes: usize,
    /// Upper bound on the nesting depth.
    pub depth: usize,
}

/// The condition that ends an anchored YAML node.
#[derive(Debug, Clone, Copy)]
enum End {
    /// The node ends after the token with this index.
    After(usize),
    /// The node ends when the bracket depth returns to this value.
    Brackets(usize),
    /// The node ends when the indentation level drops below this value.
    Level(usize),
    /// The node ends when the indentation level drops below this value, or at a token on this level that is
    /// not a dash.
    Dashes(usize),
}

struct Anchor<'a> {
    name: &'a str,
    end: End,
    /// Index of the first token of the anchored node.
    first: usize,
    /// Number of nodes counted before the anchored node.
    nodes: usize,
    /// Nesting depth at the anchor.
    base: usize,
    depth: usize,
}

/// The number of nodes and nesting levels that an alias adds when it is expanded.
#[derive(Clone, Copy, Default)]
struct Copied {
    nodes: usize,
    depth: usize,
}

struct Counter<'a> {
    text: &'a str,
    tokens: &'a [Token],
    /// Number of tree nodes counted so far.
    nodes: usize,
    /// Number of nodes in the copies that quire keeps for anchors.
    copies: usize,
    depth: usize,
    /// Number of colons that are not the first on their line. Each one nests a mapping without indentation.
    inline: usize,
    open: Vec<Anchor<'a>>,
    known: BTreeMap<&'a str, Copied>,
}

/// Returns upper bounds on the node count and depth of a document.
///
/// Fails if the document is too deep or too large, or has a duplicate key that quire would not detect.
pub fn count(text: &str, tokens: &[Token]) -> Result<Total, Refusal> {
    let mut counter = Counter {
        text,
        tokens,
        nodes: 0,
        copies: 0,
        depth: 0,
        inline: 0,
        open: Vec::new(),
        known: BTreeMap::new(),
    };
    for index in 0..=tokens.len() {
        counter.close_anchors(index);
        let Some(token) = tokens.get(index) else { break };
        counter.visit(index, token)?;
        counter.check(token)?;
    }
    // Mappings nested on one line share an indentation level, so their keys cannot be checked for duplicates
    // here.
    if counter.inline == 0 {
        check_last_keys(text, tokens)?;
    }
    Ok(Total {
        nodes: counter.nodes.saturating_add(counter.copies),
        depth: counter.depth,
    })
}

fn refuse(token: &Token, text: impl Into<String>) -> Refusal {
    refusal(Stage::Parse, token.line, token.column + 1, text)
}

impl<'a> Counter<'a> {
    fn name(&self, token: &Token) -> &'a str {
        self.text.get(token.start + 1..token.end).unwrap_or("")
    }

    fn visit(&mut self, index: usize, token: &Token) -> Result<(), Refusal> {
        // Long scalars count as several nodes, because each alias copies their text.
        self.nodes += 1 + token.end.saturating_sub(token.start) / LONG;
        let mut depth = token.level + token.flow + self.inline;
        match token.sign {
            Sign::Colon if token.flow == 0 && self.is_inline(index) => self.inline += 1,
            Sign::Anchor => {
                let (first, end) = self.end_of(index);
                let anchor = Anchor {
                    name: self.name(token),
                    end,
                    first,
                    nodes: self.nodes,
                    base: depth,
                    depth,
                };
                self.open.push(anchor);
            }
            Sign::Alias => {
                let copied = self.known.get(self.name(token)).copied().unwrap_or_default();
                self.nodes = self.nodes.saturating_add(copied.nodes);
                depth += copied.depth;
            }
            _ => {}
        }
        self.depth = self.depth.max(depth);
        if let Some(anchor) = self.open.last_mut() {
            anchor.depth = anchor.depth.max(depth);
        }
        Ok(())
    }

    fn check(&self, token: &Token) -> Result<(), Refusal> {
        if self.depth > MAX_DEPTH {
            return Err(refuse(
                token,
                format!(
                    "the YAML is nested more than {MAX_DEPTH} levels deep; flatten the structure, or check \
                     for unclosed brackets"
                ),
            ));
        }
        if self.nodes.saturating_add(self.copies) > MAX_NODES {
            let text = format!(
                "the YAML has more than {MAX_NODES} nodes after expanding aliases; use fewer \
                 `*alias` references, or make the anchored values smaller"
            );
            return Err(refuse(token, text));
        }
        Ok(())
    }

    /// Returns whether the token at `index` follows a colon on the same line, outside brackets.
    fn is_inline(&self, index: usize) -> bool {
        let line = self.tokens.get(index).map_or(0, |t| t.line);
        let before = self.tokens.get(..index).unwrap_or(&[]).iter().rev();
        let mut same = before.take_while(|t| t.line == line);
        same.any(|t| t.sign == Sign::Colon && t.flow == 0)
    }

    /// Closes anchors whose nodes end before the token at `index`.
    fn close_anchors(&mut self, index: usize) {
        while let Some(anchor) = self.open.last() {
            let over = match (anchor.end, self.tokens.get(index)) {
                (_, None) => true,
                _ if index <= anchor.first => false,
                (End::After(last), _) => index > last,
                (End::Brackets(flow), Some(token)) => token.flow <= flow,
                (End::Level(level), Some(token)) => token.level < level,
                (End::Dashes(level), Some(token)) => {
                    token.level < level
                        || (token.level == level && token.flow == 0 && token.sign != Sign::Dash)
                }
            };
            if !over {
                return;
            }
            let Some(anchor) = self.open.pop() else { return };
            let nodes = self.nodes - anchor.nodes;
            self.copies = self.copies.saturating_add(nodes);
            let depth = anchor.depth - anchor.base;
            self.known.insert(anchor.name, Copied { nodes, depth });
            if let Some(outer) = self.open.last_mut() {
                outer.depth = outer.depth.max(anchor.depth);
            }
        }
    }

    /// Returns the index of the first token of the node that is anchored at `index`, and the condition that
    /// ends the node.
    fn end_of(&self, index: usize) -> (usize, End) {
        let content = |t: &(usize, &Token)| !matches!(t.1.sign, Sign::Tag | Sign::Anchor | Sign::Comment);
        let mut behind = self.tokens.iter().enumerate().skip(index + 1).filter(content);
        let (Some(anchor), Some((first, token))) = (self.tokens.get(index), behind.next()) else {
            return (index, End::After(index));
        };
        let colon = behind
            .next()
            .filter(|(_, t)| t.sign == Sign::Colon && t.line == token.line);
        let end = match token.sign {
            _ if token.level < anchor.level => return (index, End::After(index)),
            Sign::Open if token.level == anchor.level => End::Brackets(token.flow),
            _ if token.flow > 0 => End::After(first),
            _ if token.level > anchor.level => End::Level(token.level),
            Sign::Dash => End::Dashes(token.level),
            Sign::Scalar if colon.is_some() => End::Level(token.level),
            _ => End::After(first),
        };
        (first, end)
    }
}

/// Detects a duplicate key that is the last in its mapping and has no value, which quire does not report.
fn check_last_keys(text: &str, tokens: &[Token]) -> Result<(), Refusal> {
    let signs: Vec<&Token> = tokens.iter().filter(|t| t.sign != Sign::Comment).collect();
    for (i, colon) in signs.iter().enumerate() {
        let level = colon.level;
        let ends = signs.get(i + 1).is_none_or(|next| next.level < level);
        if colon.sign != Sign::Colon || colon.flow > 0 || !ends {
            continue;
        }
        let Some(key) = i.checked_sub(1).and_then(|k| signs.get(k)) else {
            continue;
        };
        let name = |t: &Token| text.get(t.start..t.end).unwrap_or("").trim_matches(['"', '\'']);
        let earlier = signs.get(..i.saturating_sub(1)).unwrap_or(&[]);
        let mut next_sign = Sign::Scalar;
        for other in earlier.iter().rev().take_while(|t| t.level >= level) {
            let is_key = other.sign == Sign::Scalar && next_sign == Sign::Colon;
            if is_key && other.level == level && other.flow == 0 && name(other) == name(key) {
                return Err(refuse(key, "Duplicate key"));
            }
            next_sign = other.sign;
        }
    }
    Ok(())
}
