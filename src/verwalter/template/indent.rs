//! Implements `## syntax: indent`, which removes the extra indentation inside blocks from the output.

use super::cursor::{error_at, TrimmerError};
use super::parser::{TemplateBlockKind, TemplateNode};

/// Dedents the body of every block to the level of the statement that opens the block.
///
/// Fails if a line is indented less than the statement that opens its block.
pub fn dedent(nodes: &mut [TemplateNode]) -> Result<(), TrimmerError> {
    strip(nodes, 0)
}

/// Removes `surplus` bytes of indentation from every line in `nodes`. Nested blocks also lose their own extra
/// indentation.
fn strip(nodes: &mut [TemplateNode], surplus: usize) -> Result<(), TrimmerError> {
    for node in nodes {
        match node {
            TemplateNode::Indent(whitespace, _) => {
                *whitespace = whitespace.get(surplus..).unwrap_or_default().to_string()
            }
            TemplateNode::Block(block) => {
                let bodies: Vec<&mut Vec<TemplateNode>> = match &mut block.kind {
                    TemplateBlockKind::If(branches) => branches.iter_mut().map(|(_, body)| body).collect(),
                    TemplateBlockKind::For { body, .. } => vec![body],
                };
                for body in bodies {
                    let extra = min_extra_indent(body, block.indent)?;
                    strip(body, surplus + extra)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the number of bytes by which the least indented line in `body` is indented beyond `indent`. Empty
/// lines are ignored.
fn min_extra_indent(body: &[TemplateNode], indent: usize) -> Result<usize, TrimmerError> {
    let mut min_extra = None;
    for node in body {
        let (width, offset) = match node {
            TemplateNode::Indent(whitespace, offset) => (whitespace.len(), *offset),
            TemplateNode::Block(block) => (block.indent, block.offset),
            _ => continue,
        };
        let Some(extra) = width.checked_sub(indent) else {
            return error_at(
                offset + width,
                "this line is indented less than the statement that opens its block",
            );
        };
        min_extra = Some(min_extra.map_or(extra, |min_extra: usize| min_extra.min(extra)));
    }
    Ok(min_extra.unwrap_or(0))
}
