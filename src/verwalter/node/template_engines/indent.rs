//! Implements `## syntax: indent`, which removes the extra indentation inside blocks from the output.

use super::cursor::{TrimmerTemplateError, error_at};
use super::parser::{TemplateBlockKind, TemplateSyntaxNode};

/// Dedents the body of every `## if` and `## for` block in a template to the indentation of the statement
/// that opens the block.
///
/// Fails if a line is indented less than the statement that opens its block.
pub fn dedent(nodes: &mut [TemplateSyntaxNode]) -> Result<(), TrimmerTemplateError> {
    strip(nodes, 0)
}

/// Removes `surplus` bytes of indentation from every line in `nodes`. Nested blocks also lose their own extra
/// indentation.
fn strip(nodes: &mut [TemplateSyntaxNode], surplus: usize) -> Result<(), TrimmerTemplateError> {
    for node in nodes {
        match node {
            TemplateSyntaxNode::Indent(whitespace, _) => {
                *whitespace = whitespace.get(surplus..).unwrap_or_default().to_string()
            }
            TemplateSyntaxNode::Block(block) => {
                let bodies: Vec<&mut Vec<TemplateSyntaxNode>> = match &mut block.kind {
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

/// Finds the least indented line in `body`, and returns by how many bytes its indentation exceeds `indent`.
/// Empty lines are ignored.
fn min_extra_indent(body: &[TemplateSyntaxNode], indent: usize) -> Result<usize, TrimmerTemplateError> {
    let mut min_extra = None;
    for node in body {
        let (width, offset) = match node {
            TemplateSyntaxNode::Indent(whitespace, offset) => (whitespace.len(), *offset),
            TemplateSyntaxNode::Block(block) => (block.indent, block.offset),
            _ => continue,
        };
        let Some(extra) = width.checked_sub(indent) else {
            return error_at(
                offset + width,
                "this line is indented less than the statement that opens its block; indent it further",
            );
        };
        min_extra = Some(min_extra.map_or(extra, |min_extra: usize| min_extra.min(extra)));
    }
    Ok(min_extra.unwrap_or(0))
}
