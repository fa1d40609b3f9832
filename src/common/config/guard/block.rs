//! Parses literal (`|`) and folded (`>`) block scalars, including chomping and indentation indicators (YAML
//! 1.2, section 8.1).

/// The indicators that follow `|` or `>` in a YAML block scalar.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub struct BlockScalarHeader {
    /// The explicit indentation indicator, from 1 to 9.
    pub indent: Option<usize>,
    /// The handling of trailing newlines.
    pub chomp: BlockScalarChomping,
    /// Whether only whitespace follows the `|` or `>`, with no indentation indicator, chomping indicator or
    /// comment.
    pub bare: bool,
}

/// The handling of trailing newlines in a YAML block scalar.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Default)]
pub enum BlockScalarChomping {
    /// Keep one trailing newline.
    #[default]
    Clip,
    /// Remove all trailing newlines (`-`).
    Strip,
    /// Keep all trailing newlines (`+`).
    Keep,
}

/// The body of a YAML block scalar.
#[derive(Debug, PartialEq, Eq)]
pub struct BlockScalarBody<'a> {
    /// Lines of the body up to the next token, including blank lines.
    pub lines: Vec<&'a str>,
    /// Indentation of the content, or 0 if the body has no content.
    pub indent: usize,
    /// Indentation of the first line after the body, or `None` at the end of the input.
    pub next_indent: Option<usize>,
    /// Length of the body in bytes, including newlines.
    pub length: usize,
}

/// Parses a block scalar header from `rest`, the text after `|` or `>` on the same line. Returns `None` if
/// the header is invalid.
pub fn header(rest: &str) -> Option<BlockScalarHeader> {
    let mut header = BlockScalarHeader {
        bare: rest.trim().is_empty(),
        ..BlockScalarHeader::default()
    };
    let end = rest.find([' ', '\t']).unwrap_or(rest.len());
    let (indicators, tail) = rest.split_at(end);
    for c in indicators.chars() {
        match c {
            '+' if header.chomp == BlockScalarChomping::Clip => header.chomp = BlockScalarChomping::Keep,
            '-' if header.chomp == BlockScalarChomping::Clip => header.chomp = BlockScalarChomping::Strip,
            '1'..='9' if header.indent.is_none() => header.indent = c.to_digit(10).map(|d| d as usize),
            _ => return None,
        }
    }
    let tail = tail.trim_start();
    (tail.is_empty() || tail.starts_with('#')).then_some(header)
}

/// Finds the body of a block scalar at the start of `text`. `parent` is the column of the parent key or dash,
/// or `None` at the top level.
///
/// Fails if a line is indented less than the scalar's content but more than the parent. The error is the
/// zero-based index of that line.
pub fn body(
    text: &str,
    header: BlockScalarHeader,
    parent: Option<usize>,
) -> Result<BlockScalarBody<'_>, usize> {
    let min_indent = parent.map_or(0, |p| p + 1);
    let explicit = header.indent.map(|n| parent.unwrap_or(0) + n);
    let mut indent = explicit;
    let mut block = BlockScalarBody {
        lines: Vec::new(),
        indent: explicit.unwrap_or(0),
        next_indent: None,
        length: 0,
    };
    for (number, line) in text.split_inclusive('\n').enumerate() {
        let content = line.strip_suffix('\n').unwrap_or(line);
        let depth = content.len() - content.trim_start_matches(' ').len();
        let blank = depth == content.len();
        if !blank {
            let content_indent = *indent.get_or_insert(depth.max(min_indent));
            block.indent = content_indent;
            if depth < content_indent {
                let comment = content.trim_start().starts_with('#');
                if depth >= min_indent && !comment {
                    return Err(number);
                }
                block.next_indent = Some(depth);
                return Ok(block);
            }
        }
        block.lines.push(content);
        block.length += line.len();
    }
    Ok(block)
}

impl BlockScalarBody<'_> {
    /// Returns whether the blank lines at the start of the block scalar contain no spaces. The `quire` YAML
    /// parser would mistake such spaces for the indentation of the content.
    pub fn leading_blank_lines_are_empty(&self) -> bool {
        let mut blank = self
            .lines
            .iter()
            .take_while(|line| line.trim_matches(' ').is_empty());
        blank.all(|line| line.is_empty())
    }

    /// Returns the string value of the block scalar after folding and chomping.
    pub fn value(&self, folded: bool, chomp: BlockScalarChomping) -> String {
        let lines: Vec<&str> = self
            .lines
            .iter()
            .map(|l| l.get(self.indent..).unwrap_or(""))
            .collect();
        let count = lines.iter().rposition(|line| !line.trim_matches(' ').is_empty());
        let content = lines.get(..count.map_or(0, |last| last + 1)).unwrap_or(&[]);
        let trailing = lines.len() - content.len();
        let mut value = if folded { fold(content) } else { content.join("\n") };
        match chomp {
            BlockScalarChomping::Strip => {}
            BlockScalarChomping::Clip if content.is_empty() => {}
            BlockScalarChomping::Clip => value.push('\n'),
            BlockScalarChomping::Keep => {
                let ends = trailing + usize::from(!content.is_empty());
                value.push_str(&"\n".repeat(ends));
            }
        }
        value
    }
}

/// Joins `lines` with spaces, but keeps line breaks at blank lines and around more-indented lines.
fn fold(lines: &[&str]) -> String {
    let mut value = String::new();
    let mut blanks = 0;
    let mut previous: Option<&str> = None;
    let spaced = |line: &str| line.starts_with([' ', '\t']);
    for line in lines {
        if line.is_empty() {
            blanks += 1;
            continue;
        }
        match previous {
            Some(before) if spaced(before) || spaced(line) => value.push('\n'),
            Some(_) if blanks == 0 => value.push(' '),
            _ => {}
        }
        value.push_str(&"\n".repeat(blanks));
        value.push_str(line);
        blanks = 0;
        previous = Some(line);
    }
    value
}

#[cfg(test)]
mod tests {
    use super::*;

    fn value(indicator: &str, text: &str) -> String {
        let header = header(&indicator[1..]).unwrap();
        let block = body(text, header, Some(0)).unwrap();
        block.value(indicator.starts_with('>'), header.chomp)
    }

    #[test]
    fn decodes_literal_blocks() {
        assert_eq!(value("|", "  a\n   b\n\n  c\n\n"), "a\n b\n\nc\n");
        assert_eq!(value("|-", "  a\n  b\n\n"), "a\nb");
        assert_eq!(value("|+", "  a\n\n\n"), "a\n\n\n");
        assert_eq!(value("|2", "    a\n  b\n"), "  a\nb\n");
        assert_eq!(value("|2-", "\n   a\n"), "\n a");
        assert_eq!(value("|", "next"), "");
        assert_eq!(value("|+", "\n\n"), "\n\n");
    }

    #[test]
    fn decodes_folded_blocks() {
        assert_eq!(value(">", "  a\n  b\n\n  c\n"), "a b\nc\n");
        assert_eq!(value(">-", "  a\n    b\n  c\n"), "a\n  b\nc");
        assert_eq!(
            value(
                ">",
                "\n  folded\n  line\n\n  next\n  line\n    * bullet\n\n    * list\n\n  last\n"
            ),
            "\nfolded line\nnext line\n  * bullet\n\n  * list\n\nlast\n"
        );
    }

    #[test]
    fn finds_the_end_of_the_body() {
        let bare = BlockScalarHeader::default();
        let block = body("  a\n# comment\nb: c", bare, Some(0)).unwrap();
        assert_eq!((block.length, block.next_indent), (4, Some(0)));
        assert_eq!(body("    a\n  b\n", bare, Some(0)), Err(1));
        assert!(body("    a\n  # b\n", bare, Some(0)).is_ok());
    }

    #[test]
    fn parses_headers() {
        assert!(header("").is_some_and(|h| h.bare));
        assert!(header("  ").is_some_and(|h| h.bare));
        assert!(header(" # comment").is_some_and(|h| !h.bare));
        assert_eq!(header("-2").and_then(|h| h.indent), Some(2));
        for bad in ["--", "0", "22", "x", " x", "-#c"] {
            assert_eq!(header(bad), None, "{bad:?}");
        }
    }
}
