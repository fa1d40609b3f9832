//! Prefixes each output line with the name of its service when several services share a terminal. This module
//! does no I/O.

/// ECMA-48 color codes for service names. Red is reserved for errors.
const COLOURS: [u8; 10] = [36, 33, 32, 35, 34, 96, 93, 92, 95, 94];

/// Adds service name labels to output lines and tracks the cursor position between writes.
#[derive(Debug)]
pub struct Names {
    labels: Vec<String>,
    line: Line,
}

/// The position of the cursor within the current output line.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum Line {
    /// The cursor is at the start of a new line.
    New,
    /// The cursor is in an unfinished line of the service with this index.
    Of(usize),
    /// A carriage return has moved the cursor to the start of a line that this service may overwrite.
    Again(usize),
}

impl Names {
    /// Creates labels for the given service names. The names come from the configuration, so control
    /// characters are replaced with `?`.
    pub fn new(children: &[&str], coloured: bool) -> Names {
        let label = |(index, label): (usize, String)| {
            if !coloured {
                return label;
            }
            let colour = COLOURS.get(index % COLOURS.len()).copied().unwrap_or_default();
            format!("\x1b[{colour}m{label}\x1b[0m")
        };
        Names {
            labels: labels(children).into_iter().enumerate().map(label).collect(),
            line: Line::New,
        }
    }

    /// Returns `text` with the service's label before each line. An unfinished line of another service is
    /// terminated first.
    pub fn put(&mut self, child: usize, text: &[u8]) -> Vec<u8> {
        let label = self.labels.get(child).map_or(&b""[..], |label| label.as_bytes());
        let mut out = Vec::with_capacity(text.len() + 2 * label.len());
        for &byte in text {
            match self.line {
                Line::Of(other) | Line::Again(other) if other != child => {
                    out.push(b'\n');
                    out.extend_from_slice(label);
                }
                Line::New => out.extend_from_slice(label),
                Line::Again(_) if byte != b'\n' && byte != b'\r' => out.extend_from_slice(label),
                _ => {}
            }
            out.push(byte);
            self.line = match byte {
                b'\n' => Line::New,
                b'\r' => Line::Again(child),
                _ => Line::Of(child),
            };
        }
        out
    }

    /// Resets the cursor state before other output is written. Returns `true` if a service's line was
    /// unfinished, in which case the caller must write a newline.
    pub fn end_line(&mut self) -> bool {
        std::mem::replace(&mut self.line, Line::New) != Line::New
    }

    /// Updates the cursor state for `text` that was written without labels.
    pub fn pass(&mut self, child: usize, text: &[u8]) {
        self.line = match text.last() {
            Some(b'\n') => Line::New,
            Some(_) => Line::Of(child),
            None => self.line,
        };
    }
}

/// Formats each name as `NAME | `, padded to the same width.
fn labels(children: &[&str]) -> Vec<String> {
    let plain = |name: &&str| name.replace(char::is_control, "?");
    let names: Vec<String> = children.iter().map(plain).collect();
    let width = names.iter().map(|name| name.chars().count()).max().unwrap_or(0);
    names.iter().map(|name| format!("{name:width$} | ")).collect()
}

#[cfg(test)]
mod tests {
    use super::*;

    fn written(parts: &[(usize, &str)]) -> String {
        let mut names = Names::new(&["db", "w\x1bb"], false);
        let text = parts
            .iter()
            .flat_map(|(child, text)| names.put(*child, text.as_bytes()));
        String::from_utf8(text.collect()).unwrap()
    }

    #[test]
    fn each_line_has_the_name_of_its_child() {
        assert_eq!(
            written(&[(0, "one\n\ntw"), (0, "o\n"), (1, "three\r\n")]),
            "db  | one\ndb  | \ndb  | two\nw?b | three\r\n"
        );
    }

    #[test]
    fn a_line_that_has_only_begun_is_ended_by_others() {
        assert_eq!(
            written(&[(0, "Name: "), (1, "x\n"), (0, "Ann\n")]),
            "db  | Name: \nw?b | x\ndb  | Ann\n"
        );
    }

    #[test]
    fn a_line_that_is_written_over_keeps_its_name() {
        assert_eq!(
            written(&[(0, "1%\r2%"), (0, "\r"), (0, "3%\r\n")]),
            "db  | 1%\rdb  | 2%\rdb  | 3%\r\n"
        );
    }
}
