//! The text of a Dockerfile as instructions: lines that go on, comments, here-documents, line ends of Windows.

use super::words;

/// One instruction with what belongs to it.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Line {
    /// Where it begins, from 1.
    pub number: usize,
    /// In capitals.
    pub keyword: String,
    /// What follows the keyword.
    pub rest: String,
    /// Its here-documents.
    pub documents: Vec<Document>,
}

/// A here-document.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Document {
    /// The word that ends it.
    pub name: String,
    /// Its lines.
    pub content: String,
    /// Variables in it are replaced; not if the word was quoted.
    pub expands: bool,
}

/// A whole file.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Text {
    /// Its instructions.
    pub lines: Vec<Line>,
    /// What makes a line go on and a sign lose its meaning; `\` unless the file says otherwise.
    pub escape: char,
}

/// What is wrong with a file, and on which line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub struct Fault {
    /// From 1.
    pub line: usize,
    /// What, and what to do.
    pub text: String,
}

impl Fault {
    /// A fault of a line.
    pub fn new(line: usize, text: impl Into<String>) -> Fault {
        Fault {
            line,
            text: text.into(),
        }
    }
}

/// Instructions that may have here-documents.
const WITH_DOCUMENTS: [&str; 3] = ["RUN", "COPY", "ADD"];

/// Reads a file.
pub fn read(text: &str) -> Result<Text, Fault> {
    let text = text.trim_start_matches('\u{feff}');
    let mut lines = text
        .split('\n')
        .map(|line| line.strip_suffix('\r').unwrap_or(line));
    let escape = escape(text)?;
    let mut all = Vec::new();
    let mut number = 0;
    while let Some(first) = lines.next() {
        number += 1;
        if is_blank(first) {
            continue;
        }
        let begin = number;
        let mut whole = first.trim_start().to_string();
        while let Some(cut) = goes_on(&whole, escape) {
            whole.truncate(cut);
            // Comments and empty lines within an instruction do not end it.
            let next = lines
                .by_ref()
                .inspect(|_| number += 1)
                .find(|line| !is_blank(line));
            match next {
                Some(next) => whole.push_str(next),
                None => break,
            }
        }
        let whole = whole.trim_end();
        let (keyword, rest) = whole.split_once(char::is_whitespace).unwrap_or((whole, ""));
        let keyword = keyword.to_ascii_uppercase();
        let documents = match WITH_DOCUMENTS.contains(&keyword.as_str()) {
            true => documents(rest, &mut lines, &mut number, begin)?,
            false => Vec::new(),
        };
        all.push(Line {
            number: begin,
            keyword,
            rest: rest.trim_start().to_string(),
            documents,
        });
    }
    Ok(Text { lines: all, escape })
}

/// The directive `# escape=`, which has to stand before anything else.
fn escape(text: &str) -> Result<char, Fault> {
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
                return Err(Fault::new(n + 1, text));
            }
            ("syntax" | "check", _) => {}
            _ => break,
        }
    }
    Ok('\\')
}

/// Nothing, or a comment.
fn is_blank(line: &str) -> bool {
    let line = line.trim_start();
    line.is_empty() || line.starts_with('#')
}

/// Where a line ends that goes on on the next one. Two signs are one that has lost its meaning.
fn goes_on(line: &str, escape: char) -> Option<usize> {
    let line = line.trim_end_matches([' ', '\t']);
    let rest = line.strip_suffix(escape)?;
    (!rest.ends_with(escape)).then_some(rest.len())
}

fn documents<'a>(
    rest: &str,
    lines: &mut impl Iterator<Item = &'a str>,
    number: &mut usize,
    begin: usize,
) -> Result<Vec<Document>, Fault> {
    let mut all = Vec::new();
    for word in words::split(rest) {
        let Some((name, expands, tabs)) = begins_document(&word) else {
            continue;
        };
        let mut content = String::new();
        loop {
            let Some(line) = lines.next() else {
                let text =
                    format!("unterminated here-document; end it with a line that contains only {name}");
                return Err(Fault::new(begin, text));
            };
            *number += 1;
            let line = if tabs { line.trim_start_matches('\t') } else { line };
            if line == name {
                break;
            }
            content.push_str(line);
            content.push('\n');
        }
        all.push(Document {
            name,
            content,
            expands,
        });
    }
    Ok(all)
}

/// `<<WORD`, `<<-WORD`, `<<"WORD"`, also with the number of a descriptor before it: the word, whether variables
/// are replaced, whether tabs at the beginning of lines are left out.
pub fn begins_document(word: &str) -> Option<(String, bool, bool)> {
    let rest = word.trim_start_matches(|c: char| c.is_ascii_digit());
    let rest = rest.strip_prefix("<<")?;
    let (rest, tabs) = match rest.strip_prefix('-') {
        Some(rest) => (rest, true),
        None => (rest, false),
    };
    let name: String = rest.chars().filter(|c| !matches!(c, '"' | '\'')).collect();
    (!name.is_empty() && !name.contains('<')).then(|| {
        let expands = name.len() == rest.len();
        (name, expands, tabs)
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
    fn lines_go_on_over_comments_and_with_the_line_ends_of_windows() {
        let text = "\u{feff}# syntax=docker/dockerfile:1\r\n\r\nfrom a\r\nRUN one \\\r\n  # why\r\n\r\n  && two \\ \r\n  && three\r\nCMD x\\\\\r\n";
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
    fn here_documents_belong_to_their_instruction() {
        let text = "RUN cat <<A > x && python3 - <<-'B'\n$one\nA\n\ttwo\n\tB\nCMD 1 <<C\n";
        let read = read(text).unwrap();
        let document = |name: &str, content: &str, expands| Document {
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
        for no in ["a<<b", "<<", "<<<x", "\"<<a\""] {
            assert_eq!(begins_document(no), None, "{no}");
        }
    }
}
