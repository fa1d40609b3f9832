//! Parses docopt usage lines into syntax trees.

use super::descriptions;
use super::element::{DocoptElement, DocoptElementKind, DocoptElementTable};
use super::lexer::{self, DocoptUsageToken};

/// Maximum nesting depth of brackets.
const MAX_DEPTH: usize = 40;

/// The syntax tree of a docopt usage line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DocoptUsagePattern {
    /// A single option, positional argument or literal word, identified by its index in the
    /// `DocoptElementTable`.
    Element(usize),
    /// docopt's `[options]` shortcut. It matches any option that has a description line and that the usage
    /// line does not name explicitly.
    Options,
    /// All subpatterns in order. Options may appear at any position.
    Sequence(Vec<DocoptUsagePattern>),
    /// Subpatterns that are each optional, independently of the others.
    Optional(Vec<DocoptUsagePattern>),
    /// Exactly one of the subpatterns.
    Alternatives(Vec<DocoptUsagePattern>),
    /// One or more repetitions of the subpattern.
    Repeat(Box<DocoptUsagePattern>),
}

impl DocoptUsagePattern {
    /// Calls `f` with the index of every option, positional argument and literal word in this pattern.
    pub fn each_element(&self, f: &mut dyn FnMut(usize)) {
        match self {
            DocoptUsagePattern::Element(id) => f(*id),
            DocoptUsagePattern::Options => {}
            DocoptUsagePattern::Sequence(list)
            | DocoptUsagePattern::Optional(list)
            | DocoptUsagePattern::Alternatives(list) => {
                list.iter().for_each(|p| p.each_element(f));
            }
            DocoptUsagePattern::Repeat(inner) => inner.each_element(f),
        }
    }
}

/// Splits the usage section into lines and strips the program name from each. A line that does not start with
/// the program name continues the previous line.
pub(super) fn usage_lines(usage: &str) -> Result<Vec<String>, String> {
    let program = usage
        .split_whitespace()
        .next()
        .ok_or("there is no usage line; add one such as `Usage: vagga NAME [options]`")?;
    let mut lines: Vec<String> = Vec::new();
    for line in usage.lines().map(str::trim) {
        match (strip_program(line, program), lines.last_mut()) {
            (Some(rest), _) => lines.push(rest.to_string()),
            (None, Some(last)) => {
                last.push(' ');
                last.push_str(line);
            }
            (None, None) => {}
        }
    }
    Ok(lines)
}

fn strip_program<'a>(line: &'a str, program: &str) -> Option<&'a str> {
    let rest = line.strip_prefix(program)?;
    (rest.is_empty() || rest.starts_with(char::is_whitespace)).then_some(rest)
}

/// Parses one usage line. Adds the line's positional arguments and literal words to `elements`, and also any
/// options that have no description line.
pub(super) fn parse(line: &str, elements: &mut DocoptElementTable) -> Result<DocoptUsagePattern, String> {
    let tokens = lexer::tokenize(line)?;
    let mut parser = DocoptUsageLineParser {
        tokens: &tokens,
        position: 0,
        elements,
    };
    let pattern = parser.alternatives(0)?;
    match parser.peek() {
        None => Ok(pattern),
        Some(_) => Err(format!(
            "unmatched closing bracket in {:?}; remove it, or add the opening bracket",
            line.trim()
        )),
    }
}

struct DocoptUsageLineParser<'a> {
    tokens: &'a [DocoptUsageToken<'a>],
    position: usize,
    elements: &'a mut DocoptElementTable,
}

impl<'a> DocoptUsageLineParser<'a> {
    fn peek(&self) -> Option<DocoptUsageToken<'a>> {
        self.tokens.get(self.position).copied()
    }

    fn next(&mut self) -> Option<DocoptUsageToken<'a>> {
        let token = self.peek();
        self.position += 1;
        token
    }

    /// Parses sequences separated by `|`, up to a closing bracket or the end of the line.
    fn alternatives(&mut self, depth: usize) -> Result<DocoptUsagePattern, String> {
        if depth > MAX_DEPTH {
            return Err(format!(
                "brackets are nested more than {MAX_DEPTH} levels deep; simplify the usage line"
            ));
        }
        let mut list = vec![self.sequence(depth)?];
        while self.peek() == Some(DocoptUsageToken::Bar) {
            self.position += 1;
            list.push(self.sequence(depth)?);
        }
        Ok(match list.pop() {
            Some(only) if list.is_empty() => only,
            Some(last) => {
                list.push(last);
                DocoptUsagePattern::Alternatives(list)
            }
            None => DocoptUsagePattern::Sequence(Vec::new()),
        })
    }

    fn sequence(&mut self, depth: usize) -> Result<DocoptUsagePattern, String> {
        let mut list = Vec::new();
        loop {
            let item = match self.peek() {
                None
                | Some(
                    DocoptUsageToken::CloseBracket | DocoptUsageToken::CloseGroup | DocoptUsageToken::Bar,
                ) => {
                    return Ok(DocoptUsagePattern::Sequence(list));
                }
                Some(DocoptUsageToken::Dots) => {
                    return Err(
                        "in the usage line, `...` must follow an argument, an option or a group, as \
                        in <file>..."
                            .to_string(),
                    );
                }
                Some(DocoptUsageToken::OpenBracket) => {
                    self.position += 1;
                    self.optional(depth)?
                }
                Some(DocoptUsageToken::OpenGroup) => {
                    self.position += 1;
                    let group = self.alternatives(depth + 1)?;
                    self.expect(DocoptUsageToken::CloseGroup, ")")?;
                    group
                }
                Some(DocoptUsageToken::Word(word)) => {
                    self.position += 1;
                    self.word(word)?
                }
            };
            list.push(self.repeated(item));
        }
    }

    /// Parses the rest of an optional group after its `[`.
    fn optional(&mut self, depth: usize) -> Result<DocoptUsagePattern, String> {
        if let [
            DocoptUsageToken::Word("options"),
            DocoptUsageToken::CloseBracket,
            ..,
        ] = self.tokens.get(self.position..).unwrap_or_default()
        {
            self.position += 2;
            return Ok(DocoptUsagePattern::Options);
        }
        let inner = self.alternatives(depth + 1)?;
        self.expect(DocoptUsageToken::CloseBracket, "]")?;
        Ok(match inner {
            DocoptUsagePattern::Sequence(list) => DocoptUsagePattern::Optional(list),
            other => DocoptUsagePattern::Optional(vec![other]),
        })
    }

    fn expect(&mut self, token: DocoptUsageToken<'_>, shown: &str) -> Result<(), String> {
        if self.next() == Some(token) {
            return Ok(());
        }
        Err(format!("`{shown}` is missing in the usage line; add it"))
    }

    fn repeated(&mut self, item: DocoptUsagePattern) -> DocoptUsagePattern {
        let mut item = item;
        while self.peek() == Some(DocoptUsageToken::Dots) {
            self.position += 1;
            if !matches!(item, DocoptUsagePattern::Repeat(_)) {
                item = DocoptUsagePattern::Repeat(Box::new(item));
            }
        }
        item
    }

    fn word(&mut self, word: &str) -> Result<DocoptUsagePattern, String> {
        if let Some(rest) = word.strip_prefix("--").filter(|r| !r.is_empty()) {
            return self.long_option(rest);
        }
        if let Some(rest) = word.strip_prefix('-').filter(|r| !r.is_empty() && *r != "-") {
            return self.short_options(rest);
        }
        if word.contains(['<', '>']) && lexer::positional_name(word).is_none() {
            return Err(format!(
                "{word:?} is not an option, ARG, <arg> or a command; put spaces around each <arg> in the \
                 usage line"
            ));
        }
        let kind = match lexer::positional_name(word) {
            Some(name) => DocoptElementKind::Positional(name.to_string()),
            None => DocoptElementKind::Word(word.to_string()),
        };
        Ok(DocoptUsagePattern::Element(self.elements.intern(kind)))
    }

    /// Parses a long option: `--name`, `--name=<x>`, or `--name <x>` if its description declares a value.
    fn long_option(&mut self, rest: &str) -> Result<DocoptUsagePattern, String> {
        let (name, value) = descriptions::split_value(rest);
        if name.is_empty() {
            return Err(format!(
                "\"--{rest}\" is not an option; expected --name or --name=<value> in the usage line"
            ));
        }
        let id = match self.elements.find_long(name) {
            Some(id) => id,
            None => self.elements.add(DocoptElement::option(
                None,
                Some(name.to_string()),
                value.is_some(),
            )),
        };
        if value.is_some() && !self.elements.takes_value(id) {
            return Err(format!(
                "\"--{name}\" has a value in the usage line, but not in its description; add the value to \
                 the description, or remove it from the usage line"
            ));
        }
        if value.is_none() && self.elements.takes_value(id) {
            self.expect_value(&format!("--{name}"))?;
        }
        Ok(DocoptUsagePattern::Element(id))
    }

    /// Parses short options: `-abc`, `-a<x>`, or `-aX` and `-a X` if the description declares a value.
    fn short_options(&mut self, letters: &str) -> Result<DocoptUsagePattern, String> {
        let mut list = Vec::new();
        for (at, letter) in letters.char_indices() {
            descriptions::check_letter(letter)?;
            let rest = letters.get(at + letter.len_utf8()..).unwrap_or_default();
            let inline = rest.strip_prefix('=').unwrap_or(rest);
            let has_inline_value =
                lexer::positional_name(inline).is_some() && (rest != inline || inline.starts_with('<'));
            let id = match self.elements.find_short(letter) {
                Some(id) => id,
                None => self
                    .elements
                    .add(DocoptElement::option(Some(letter), None, has_inline_value)),
            };
            list.push(DocoptUsagePattern::Element(id));
            if self.elements.takes_value(id) {
                if rest.is_empty() {
                    self.expect_value(&format!("-{letter}"))?;
                }
                break;
            }
            if has_inline_value {
                return Err(format!(
                    "\"-{letter}\" has a value in the usage line, but not in its description; add the value \
                     to the description, or remove it from the usage line"
                ));
            }
        }
        Ok(match list.pop() {
            Some(only) if list.is_empty() => only,
            Some(last) => {
                list.push(last);
                DocoptUsagePattern::Sequence(list)
            }
            None => DocoptUsagePattern::Sequence(list),
        })
    }

    fn expect_value(&mut self, option: &str) -> Result<(), String> {
        match self.peek() {
            Some(DocoptUsageToken::Word(word)) if lexer::positional_name(word).is_some() => {
                self.position += 1;
                Ok(())
            }
            _ => Err(format!(
                "the value of {option:?} is missing in the usage line; write `{option} <value>` there, as \
                 in the option's description"
            )),
        }
    }
}

/// Sets the `repeatable` flag of every option, positional argument and literal word that can occur more than
/// once in any usage line.
pub(super) fn mark_repeatable(lines: &[DocoptUsagePattern], elements: &mut DocoptElementTable) {
    let described: Vec<usize> = elements
        .options()
        .filter(|(_, e)| e.described)
        .map(|(id, _)| id)
        .collect();
    for line in lines {
        let mut mentioned = vec![false; elements.0.len()];
        line.each_element(&mut |id| {
            if let Some(slot) = mentioned.get_mut(id) {
                *slot = true;
            }
        });
        let shortcut: Vec<usize> = described
            .iter()
            .copied()
            .filter(|id| mentioned.get(*id) == Some(&false))
            .collect();
        let mut counts = vec![0; elements.0.len()];
        count_occurrences(line, &shortcut, 1, &mut counts);
        for (element, n) in elements.0.iter_mut().zip(counts) {
            element.repeatable |= n > 1;
        }
    }
}

/// Adds to `counts` how many times `pattern` can match each option, positional argument and literal word,
/// capped at 2. For alternatives, the largest count of any branch is used.
fn count_occurrences(pattern: &DocoptUsagePattern, shortcut: &[usize], times: u8, counts: &mut [u8]) {
    let mut bump = |id: usize| {
        if let Some(n) = counts.get_mut(id) {
            *n = n.saturating_add(times).min(2);
        }
    };
    match pattern {
        DocoptUsagePattern::Element(id) => bump(*id),
        DocoptUsagePattern::Options => shortcut.iter().for_each(|id| bump(*id)),
        DocoptUsagePattern::Sequence(list) | DocoptUsagePattern::Optional(list) => {
            list.iter()
                .for_each(|p| count_occurrences(p, shortcut, times, counts));
        }
        DocoptUsagePattern::Alternatives(list) => {
            let before = counts.to_vec();
            for branch in list {
                let mut branch_counts = before.clone();
                count_occurrences(branch, shortcut, times, &mut branch_counts);
                for (n, o) in counts.iter_mut().zip(branch_counts) {
                    *n = (*n).max(o);
                }
            }
        }
        DocoptUsagePattern::Repeat(inner) => count_occurrences(inner, shortcut, 2, counts),
    }
}
