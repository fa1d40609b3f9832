//! Prefixes each output line with the name of its service when several services share a terminal. This module
//! does no I/O.

/// ECMA-48 color codes for service names. Red is reserved for errors.
const LABEL_COLORS: [u8; 10] = [36, 33, 32, 35, 34, 96, 93, 92, 95, 94];

/// Adds service name labels to output lines and tracks the cursor position between writes.
#[derive(Debug)]
pub struct ServiceLinePrefixer {
    labels: Vec<String>,
    cursor: CursorLinePosition,
}

/// The position of the cursor within the current output line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum CursorLinePosition {
    /// The cursor is at the start of a new line.
    LineStart,
    /// The cursor is in an unfinished line of the service with this index.
    MidLine(usize),
    /// A carriage return has moved the cursor to the start of a line, which the service with this index may
    /// overwrite.
    AfterCarriageReturn(usize),
}

impl ServiceLinePrefixer {
    /// Creates labels for the given service names. The names come from the configuration, so control
    /// characters are replaced with `?`.
    pub fn new(children: &[&str], coloured: bool) -> ServiceLinePrefixer {
        let label = |(index, label): (usize, String)| {
            if !coloured {
                return label;
            }
            let colour = LABEL_COLORS
                .get(index % LABEL_COLORS.len())
                .copied()
                .unwrap_or_default();
            format!("\x1b[{colour}m{label}\x1b[0m")
        };
        ServiceLinePrefixer {
            labels: labels(children).into_iter().enumerate().map(label).collect(),
            cursor: CursorLinePosition::LineStart,
        }
    }

    /// Returns `text` with the service's label before each line. An unfinished line of another service is
    /// terminated first.
    pub fn prefix_lines(&mut self, child: usize, text: &[u8]) -> Vec<u8> {
        let label = self.labels.get(child).map_or(&b""[..], |label| label.as_bytes());
        let mut out = Vec::with_capacity(text.len() + 2 * label.len());
        for &byte in text {
            match self.cursor {
                CursorLinePosition::MidLine(other) | CursorLinePosition::AfterCarriageReturn(other)
                    if other != child =>
                {
                    out.push(b'\n');
                    out.extend_from_slice(label);
                }
                CursorLinePosition::LineStart => out.extend_from_slice(label),
                CursorLinePosition::AfterCarriageReturn(_) if byte != b'\n' && byte != b'\r' => {
                    out.extend_from_slice(label)
                }
                _ => {}
            }
            out.push(byte);
            self.cursor = match byte {
                b'\n' => CursorLinePosition::LineStart,
                b'\r' => CursorLinePosition::AfterCarriageReturn(child),
                _ => CursorLinePosition::MidLine(child),
            };
        }
        out
    }

    /// Resets the cursor state before other output is written. Returns `true` if a service's line was
    /// unfinished, in which case the caller must write a newline.
    pub fn end_line(&mut self) -> bool {
        std::mem::replace(&mut self.cursor, CursorLinePosition::LineStart) != CursorLinePosition::LineStart
    }

    /// Updates the tracked cursor position for `text`, which the service `child` wrote without a service name
    /// prefix.
    pub fn track_unprefixed(&mut self, child: usize, text: &[u8]) {
        self.cursor = match text.last() {
            Some(b'\n') => CursorLinePosition::LineStart,
            Some(_) => CursorLinePosition::MidLine(child),
            None => self.cursor,
        };
    }
}

/// Formats each name as `NAME | `, padded to the same width.
fn labels(children: &[&str]) -> Vec<String> {
    let sanitize = |name: &&str| name.replace(char::is_control, "?");
    let names: Vec<String> = children.iter().map(sanitize).collect();
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or(0);
    names.iter().map(|name| format!("{name:width$} | ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn render(parts: &[(usize, &str)]) -> String {
        let mut names = ServiceLinePrefixer::new(&["db", "w\x1bb"], false);
        let text = parts
            .iter()
            .flat_map(|(child, text)| names.prefix_lines(*child, text.as_bytes()));
        String::from_utf8(text.collect()).unwrap()
    }

    #[test]
    fn prefixes_each_line_with_service_name() {
        assert_eq!(
            render(&[(0, "one\n\ntw"), (0, "o\n"), (1, "three\r\n")]),
            "db  | one\ndb  | \ndb  | two\nw?b | three\r\n"
        );
    }

    #[test]
    fn other_service_terminates_unfinished_line() {
        assert_eq!(
            render(&[(0, "Name: "), (1, "x\n"), (0, "Ann\n")]),
            "db  | Name: \nw?b | x\ndb  | Ann\n"
        );
    }

    #[test]
    fn overwritten_line_keeps_its_prefix() {
        assert_eq!(
            render(&[(0, "1%\r2%"), (0, "\r"), (0, "3%\r\n")]),
            "db  | 1%\rdb  | 2%\rdb  | 3%\r\n"
        );
    }
}
