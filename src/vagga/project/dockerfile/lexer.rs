//! Splits a Dockerfile into instructions. Handles line continuations, comments, here-documents and CRLF line
//! endings.

use super::words;

/// One logical line of a Dockerfile: an instruction with its continuation lines and here-documents.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerfileLogicalLine {
    /// The 1-based number of the line on which the instruction starts.
    pub number: usize,
    /// The instruction keyword in uppercase.
    pub keyword: String,
    /// The text after the keyword.
    pub rest: String,
    /// The here-documents that follow the instruction.
    pub documents: Vec<DockerfileHeredoc>,
}

/// A here-document in a Dockerfile.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerfileHeredoc {
    /// The delimiter that terminates the here-document.
    pub name: String,
    /// The body of the here-document.
    pub content: String,
    /// Whether variables in the body are expanded. This is false if the delimiter was quoted.
    pub expands: bool,
}

/// A Dockerfile that has been split into logical lines.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct LexedDockerfile {
    /// The instructions in file order.
    pub lines: Vec<DockerfileLogicalLine>,
    /// The character for escapes and line continuations. It is `\` unless an `# escape=` directive changes
    /// it.
    pub escape: char,
}

/// An error in a Dockerfile, with its line number.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct DockerfileSyntaxError {
    /// The 1-based line number.
    pub line: usize,
    /// A description of the problem and how to fix it.
    pub message: String,
}

impl DockerfileSyntaxError {
    pub fn new(line: usize, message: impl Into<String>) -> DockerfileSyntaxError {
        DockerfileSyntaxError {
            line,
            message: message.into(),
        }
    }
}

/// Instructions that support here-documents.
const HEREDOC_INSTRUCTIONS: [&str; 3] = ["RUN", "COPY", "ADD"];

/// Splits the text of a Dockerfile into logical lines.
pub fn read(text: &str) -> Result<LexedDockerfile, DockerfileSyntaxError> {
    let mut lines = text
        .split('\n')
        .map(|line| line.strip_suffix('\r').unwrap_or(line));
    let escape = parse_escape_directive(text)?;
    let mut all = Vec::new();
    let mut number = 0;
    while let Some(first) = lines.next() {
        number += 1;
        if is_blank(first) {
            continue;
        }
        let start_line = number;
        let mut joined = first.trim_start().to_string();
        while let Some(cut) = continuation_offset(&joined, escape) {
            joined.truncate(cut);
            // Comments and blank lines inside a continued instruction do not end it.
            let next = lines
                .by_ref()
                .inspect(|_| number += 1)
                .find(|line| !is_blank(line));
            match next {
                Some(next) => joined.push_str(next),
                None => break,
            }
        }
        let joined = joined.trim_end();
        let (keyword, rest) = joined.split_once(char::is_whitespace).unwrap_or((joined, ""));
        let keyword = keyword.to_ascii_uppercase();
        let documents = if HEREDOC_INSTRUCTIONS.contains(&keyword.as_str()) {
            read_heredocs(rest, &mut lines, &mut number, start_line)?
        } else {
            Vec::new()
        };
        all.push(DockerfileLogicalLine {
            number: start_line,
            keyword,
            rest: rest.trim_start().to_string(),
            documents,
        });
    }
    Ok(LexedDockerfile { lines: all, escape })
}

/// Returns the escape character, honouring an `# escape=` parser directive at the top of the file.
fn parse_escape_directive(text: &str) -> Result<char, DockerfileSyntaxError> {
    for (n, line) in text.lines().enumerate() {
        let Some((name, value)) = line.trim().strip_prefix('#').and_then(|l| l.split_once('=')) else {
            break;
        };
        let name = name.trim().to_ascii_lowercase();
        match (name.as_str(), value.trim()) {
            ("escape", "\\") => return Ok('\\'),
            ("escape", "`") => return Ok('`'),
            ("escape", other) => {
                let text = format!("`escape` must be a backslash or a backtick, not {other:?}");
                return Err(DockerfileSyntaxError::new(n + 1, text));
            }
            ("syntax" | "check", _) => {}
            _ => break,
        }
    }
    Ok('\\')
}

/// Returns whether `line` is blank or a comment.
fn is_blank(line: &str) -> bool {
    let line = line.trim_start();
    line.is_empty() || line.starts_with('#')
}

/// Returns the offset of the trailing escape character if `line` continues on the next line. A doubled escape
/// character is not a continuation.
fn continuation_offset(line: &str, escape: char) -> Option<usize> {
    let line = line.trim_end_matches([' ', '\t']);
    let rest = line.strip_suffix(escape)?;
    (!rest.ends_with(escape)).then_some(rest.len())
}

fn read_heredocs<'a>(
    rest: &str,
    lines: &mut impl Iterator<Item = &'a str>,
    number: &mut usize,
    start_line: usize,
) -> Result<Vec<DockerfileHeredoc>, DockerfileSyntaxError> {
    let mut all = Vec::new();
    for word in words::split(rest) {
        let Some((name, expands, strip_tabs)) = parse_heredoc_marker(&word) else {
            continue;
        };
        let mut content = String::new();
        loop {
            let Some(line) = lines.next() else {
                let text =
                    format!("unterminated here-document; end it with a line that contains only {name}");
                return Err(DockerfileSyntaxError::new(start_line, text));
            };
            *number += 1;
            let line = if strip_tabs {
                line.trim_start_matches('\t')
            } else {
                line
            };
            if line == name {
                break;
            }
            content.push_str(line);
            content.push('\n');
        }
        all.push(DockerfileHeredoc {
            name,
            content,
            expands,
        });
    }
    Ok(all)
}

/// Parses a here-document marker such as `<<WORD`, `<<-WORD` or `<<"WORD"`, optionally preceded by a file
/// descriptor number. Returns the delimiter, whether variables are expanded, and whether leading tabs are
/// stripped.
pub fn parse_heredoc_marker(word: &str) -> Option<(String, bool, bool)> {
    let rest = word.trim_start_matches(|c: char| c.is_ascii_digit());
    let rest = rest.strip_prefix("<<")?;
    let (rest, strip_tabs) = match rest.strip_prefix('-') {
        Some(rest) => (rest, true),
        None => (rest, false),
    };
    let name: String = rest.chars().filter(|c| !matches!(c, '"' | '\'')).collect();
    (!name.is_empty() && !name.contains('<')).then(|| {
        let expands = name.len() == rest.len();
        (name, expands, strip_tabs)
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn lines(text: &str) -> Vec<(usize, String, String)> {
        let lines = read(text).unwrap().lines.into_iter();
        lines.map(|line| (line.number, line.keyword, line.rest)).collect()
    }

    #[test]
    fn joins_continuation_lines_across_comments_and_crlf() {
        let text = "# syntax=docker/dockerfile:1\r\n\r\nfrom a\r\nRUN one \\\r\n  # why\r\n\r\n  && two \\ \r\n  && three\r\nCMD x\\\\\r\n";
        assert_eq!(
            lines(text),
            [
                (3, "FROM".into(), "a".into()),
                (4, "RUN".into(), "one   && two   && three".into()),
                (9, "CMD".into(), "x\\\\".into()),
            ]
        );
        assert_eq!(
            lines("# escape=`\nRUN a `\n b\\\nCMD c"),
            [(2, "RUN".into(), "a  b\\".into()), (4, "CMD".into(), "c".into())]
        );
        assert_eq!(read("#escape=x\nFROM a").unwrap_err().line, 1);
    }

    #[test]
    fn attaches_heredocs_to_their_instruction() {
        let text = "RUN cat <<A > x && python3 - <<-'B'\n$one\nA\n\ttwo\n\tB\nCMD 1 <<C\n";
        let read = read(text).unwrap();
        let document = |name: &str, content: &str, expands| DockerfileHeredoc {
            name: name.into(),
            content: content.into(),
            expands,
        };
        assert_eq!(
            read.lines[0].documents,
            [document("A", "$one\n", true), document("B", "two\n", false)]
        );
        assert_eq!((read.lines[1].number, read.lines[1].rest.as_str()), (6, "1 <<C"));
        assert_eq!(super::read("FROM a\nRUN <<E\nx\n").unwrap_err().line, 2);
        for not_a_marker in ["a<<b", "<<", "<<<x", "\"<<a\""] {
            assert_eq!(parse_heredoc_marker(not_a_marker), None, "{not_a_marker}");
        }
    }
}
