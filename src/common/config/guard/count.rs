//! Computes upper bounds on the size and depth of a YAML document with all aliases expanded, using only its
//! tokens.
//!
//! The `quire` YAML parser copies an anchored node once at its anchor and again at each alias, so a small
//! file can expand to a huge tree.

use std::collections::BTreeMap;

use super::token::{YamlToken, YamlTokenKind};
use super::{MAX_DEPTH, MAX_NODES, YamlPrecheckError, precheck_error};
use crate::config::problem::ConfigErrorStage;

/// For the limit on the number of YAML nodes, a long token counts as one additional node for every this many
/// bytes of its text.
const BYTES_PER_NODE: usize = 100;

/// Upper bounds on the size and depth of a YAML document with all aliases expanded.
#[derive(Debug, Clone, Copy, Default, PartialEq, Eq)]
pub struct ExpandedYamlSize {
    /// Upper bound on the number of nodes.
    pub nodes: usize,
    /// Upper bound on the nesting depth.
    pub depth: usize,
}

/// The condition that marks the end of a YAML node that has an anchor (`&name`).
#[derive(Debug, Clone, Copy)]
enum YamlAnchorEndCondition {
    /// The node ends after the token with this index.
    After(usize),
    /// The node ends when the bracket depth returns to this value.
    Brackets(usize),
    /// The node ends when the indentation level drops below this value.
    Level(usize),
    /// The anchored node is a block sequence whose dashes have the same indentation as its parent key. The
    /// sequence ends when the indentation level drops below this value, or at the first token on this level
    /// that is not a dash.
    Dashes(usize),
}

struct UnfinishedAnchoredYamlNode<'a> {
    name: &'a str,
    end: YamlAnchorEndCondition,
    /// Index of the first token of the anchored node.
    first: usize,
    /// Number of nodes counted before the anchored node.
    nodes_before: usize,
    /// Nesting depth at the anchor.
    base_depth: usize,
    max_depth: usize,
}

/// The number of nodes and nesting levels that an alias adds when it is expanded.
#[derive(Clone, Copy, Default)]
struct AliasExpansionCost {
    nodes: usize,
    depth: usize,
}

struct YamlNodeCounter<'a> {
    text: &'a str,
    tokens: &'a [YamlToken],
    /// Number of tree nodes counted so far.
    nodes: usize,
    /// Number of YAML nodes in the copies that the `quire` parser keeps of anchored nodes.
    copies: usize,
    depth: usize,
    /// Number of colons that are not the first colon on their line. Each such colon, as in `a: b: c`, nests a
    /// mapping without adding indentation.
    inline_colons: usize,
    open_anchors: Vec<UnfinishedAnchoredYamlNode<'a>>,
    anchor_costs: BTreeMap<&'a str, AliasExpansionCost>,
}

/// Returns upper bounds on the node count and depth of a document.
///
/// Fails if the document is too deep or too large, or if it has a duplicate key that the `quire` YAML parser
/// would not detect.
pub fn count(text: &str, tokens: &[YamlToken]) -> Result<ExpandedYamlSize, YamlPrecheckError> {
    let mut counter = YamlNodeCounter {
        text,
        tokens,
        nodes: 0,
        copies: 0,
        depth: 0,
        inline_colons: 0,
        open_anchors: Vec::new(),
        anchor_costs: BTreeMap::new(),
    };
    for index in 0..=tokens.len() {
        counter.close_anchors(index);
        let Some(token) = tokens.get(index) else { break };
        counter.visit(index, token)?;
        counter.check(token)?;
    }
    // Skip the check for duplicate keys if mappings are nested on one line, as in `a: b: c`. Such mappings
    // share an indentation level, so the check could not tell their keys apart.
    if counter.inline_colons == 0 {
        check_last_keys(text, tokens)?;
    }
    Ok(ExpandedYamlSize {
        nodes: counter.nodes.saturating_add(counter.copies),
        depth: counter.depth,
    })
}

fn error_at_token(token: &YamlToken, text: impl Into<String>) -> YamlPrecheckError {
    precheck_error(ConfigErrorStage::Parse, token.line, token.column + 1, text)
}

impl<'a> YamlNodeCounter<'a> {
    fn name(&self, token: &YamlToken) -> &'a str {
        self.text.get(token.start + 1..token.end).unwrap_or("")
    }

    fn visit(&mut self, index: usize, token: &YamlToken) -> Result<(), YamlPrecheckError> {
        // Long scalars count as several nodes, because each alias copies their text.
        self.nodes += 1 + token.end.saturating_sub(token.start) / BYTES_PER_NODE;
        let mut depth = token.level + token.flow_depth + self.inline_colons;
        match token.kind {
            YamlTokenKind::Colon if token.flow_depth == 0 && self.is_inline(index) => self.inline_colons += 1,
            YamlTokenKind::Anchor => {
                let (first, end) = self.end_of(index);
                let anchor = UnfinishedAnchoredYamlNode {
                    name: self.name(token),
                    end,
                    first,
                    nodes_before: self.nodes,
                    base_depth: depth,
                    max_depth: depth,
                };
                self.open_anchors.push(anchor);
            }
            YamlTokenKind::Alias => {
                let cost = self
                    .anchor_costs
                    .get(self.name(token))
                    .copied()
                    .unwrap_or_default();
                self.nodes = self.nodes.saturating_add(cost.nodes);
                depth += cost.depth;
            }
            _ => {}
        }
        self.depth = self.depth.max(depth);
        if let Some(anchor) = self.open_anchors.last_mut() {
            anchor.max_depth = anchor.max_depth.max(depth);
        }
        Ok(())
    }

    fn check(&self, token: &YamlToken) -> Result<(), YamlPrecheckError> {
        if self.depth > MAX_DEPTH {
            return Err(error_at_token(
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
            return Err(error_at_token(token, text));
        }
        Ok(())
    }

    /// Returns whether the token at `index` follows a colon on the same line, outside brackets.
    fn is_inline(&self, index: usize) -> bool {
        let line = self.tokens.get(index).map_or(0, |t| t.line);
        let before = self.tokens.get(..index).unwrap_or(&[]).iter().rev();
        let mut same = before.take_while(|t| t.line == line);
        same.any(|t| t.kind == YamlTokenKind::Colon && t.flow_depth == 0)
    }

    /// Finishes counting each anchored YAML node that ends before the token at `index`.
    fn close_anchors(&mut self, index: usize) {
        while let Some(anchor) = self.open_anchors.last() {
            let has_ended = match (anchor.end, self.tokens.get(index)) {
                (_, None) => true,
                _ if index <= anchor.first => false,
                (YamlAnchorEndCondition::After(last), _) => index > last,
                (YamlAnchorEndCondition::Brackets(flow), Some(token)) => token.flow_depth <= flow,
                (YamlAnchorEndCondition::Level(level), Some(token)) => token.level < level,
                (YamlAnchorEndCondition::Dashes(level), Some(token)) => {
                    token.level < level
                        || (token.level == level
                            && token.flow_depth == 0
                            && token.kind != YamlTokenKind::Dash)
                }
            };
            if !has_ended {
                return;
            }
            let Some(anchor) = self.open_anchors.pop() else {
                return;
            };
            let nodes = self.nodes - anchor.nodes_before;
            self.copies = self.copies.saturating_add(nodes);
            let depth = anchor.max_depth - anchor.base_depth;
            self.anchor_costs
                .insert(anchor.name, AliasExpansionCost { nodes, depth });
            if let Some(outer) = self.open_anchors.last_mut() {
                outer.max_depth = outer.max_depth.max(anchor.max_depth);
            }
        }
    }

    /// For the anchor token at `index`, returns the index of the first token of the anchored node, and the
    /// condition that marks the end of that node.
    fn end_of(&self, index: usize) -> (usize, YamlAnchorEndCondition) {
        let content = |t: &(usize, &YamlToken)| {
            !matches!(
                t.1.kind,
                YamlTokenKind::Tag | YamlTokenKind::Anchor | YamlTokenKind::Comment
            )
        };
        let mut following = self.tokens.iter().enumerate().skip(index + 1).filter(content);
        let (Some(anchor), Some((first, token))) = (self.tokens.get(index), following.next()) else {
            return (index, YamlAnchorEndCondition::After(index));
        };
        let colon = following
            .next()
            .filter(|(_, t)| t.kind == YamlTokenKind::Colon && t.line == token.line);
        let end = match token.kind {
            _ if token.level < anchor.level => return (index, YamlAnchorEndCondition::After(index)),
            YamlTokenKind::Open if token.level == anchor.level => {
                YamlAnchorEndCondition::Brackets(token.flow_depth)
            }
            _ if token.flow_depth > 0 => YamlAnchorEndCondition::After(first),
            _ if token.level > anchor.level => YamlAnchorEndCondition::Level(token.level),
            YamlTokenKind::Dash => YamlAnchorEndCondition::Dashes(token.level),
            YamlTokenKind::Scalar if colon.is_some() => YamlAnchorEndCondition::Level(token.level),
            _ => YamlAnchorEndCondition::After(first),
        };
        (first, end)
    }
}

/// Fails if the last key of a mapping has no value and duplicates an earlier key. The `quire` YAML parser
/// does not report this kind of duplicate.
fn check_last_keys(text: &str, tokens: &[YamlToken]) -> Result<(), YamlPrecheckError> {
    let significant: Vec<&YamlToken> = tokens
        .iter()
        .filter(|t| t.kind != YamlTokenKind::Comment)
        .collect();
    for (i, colon) in significant.iter().enumerate() {
        let level = colon.level;
        let ends = significant.get(i + 1).is_none_or(|next| next.level < level);
        if colon.kind != YamlTokenKind::Colon || colon.flow_depth > 0 || !ends {
            continue;
        }
        let Some(key) = i.checked_sub(1).and_then(|k| significant.get(k)) else {
            continue;
        };
        let name = |t: &YamlToken| text.get(t.start..t.end).unwrap_or("").trim_matches(['"', '\'']);
        let earlier = significant.get(..i.saturating_sub(1)).unwrap_or(&[]);
        let mut next_kind = YamlTokenKind::Scalar;
        for other in earlier.iter().rev().take_while(|t| t.level >= level) {
            let is_key = other.kind == YamlTokenKind::Scalar && next_kind == YamlTokenKind::Colon;
            if is_key && other.level == level && other.flow_depth == 0 && name(other) == name(key) {
                return Err(error_at_token(key, "Duplicate key"));
            }
            next_kind = other.kind;
        }
    }
    Ok(())
}
