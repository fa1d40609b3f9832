//! Implements `## syntax: indent`, which removes the extra indentation inside blocks from the output.

use super::cursor::{fault, Fault};
use super::parser::{Kind, Node};

/// Dedents the body of every block to the level of the statement that opens the block.
///
/// Fails if a line is indented less than the statement that opens its block.
pub fn remove(nodes: &mut [Node]) -> Result<(), Fault> {
    strip(nodes, 0)
}

/// Removes `surplus` bytes of indentation from every line in `nodes`. Nested blocks also lose their own extra
/// indentation.
fn strip(nodes: &mut [Node], surplus: usize) -> Result<(), Fault> {
    for node in nodes {
        match node {
            Node::Indent(blanks, _) => *blanks = blanks.get(surplus..).unwrap_or_default().to_string(),
            Node::Block(block) => {
                let bodies: Vec<&mut Vec<Node>> = match &mut block.kind {
                    Kind::If(branches) => branches.iter_mut().map(|(_, body)| body).collect(),
                    Kind::For { body, .. } => vec![body],
                };
                for body in bodies {
                    let own = added(body, block.indent)?;
                    strip(body, surplus + own)?;
                }
            }
            _ => {}
        }
    }
    Ok(())
}

/// Returns the smallest indentation in `body` beyond `indent`, in bytes. Empty lines are ignored.
fn added(body: &[Node], indent: usize) -> Result<usize, Fault> {
    let mut least = None;
    for node in body {
        let (width, at) = match node {
            Node::Indent(blanks, at) => (blanks.len(), *at),
            Node::Block(block) => (block.indent, block.at),
            _ => continue,
        };
        let Some(added) = width.checked_sub(indent) else {
            return fault(
                at + width,
                "this line is indented less than the statement that opens its block",
            );
        };
        least = Some(least.map_or(added, |least: usize| least.min(added)));
    }
    Ok(least.unwrap_or(0))
}
