//! Parses docopt usage lines into syntax trees.

use super::descriptions;
use super::element::{UsageElement, UsageElementKind, UsageElements};
use super::lexer::{self, UsageToken};

/// Maximum nesting depth of brackets.
const MAX_DEPTH: usize = 40;

/// The syntax tree of a docopt usage line.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum UsagePattern {
    /// A single element, by index.
    Element(usize),
    /// `[options]`: any described option that the line does not name explicitly.
    Options,
    /// All subpatterns in order. Options may appear at any position.
    Sequence(Vec<UsagePattern>),
    /// Subpatterns that are each optional, independently of the others.
    Optional(Vec<UsagePattern>),
    /// Exactly one of the subpatterns.
    Alternatives(Vec<UsagePattern>),
    /// One or more repetitions of the subpattern.
    Repeat(Box<UsagePattern>),
}

impl UsagePattern {
    /// Calls `f` with the index of every element in the tree.
    pub fn each_element(&self, f: &mut dyn FnMut(usize)) {
        match self {
            UsagePattern::Element(id) => f(*id),
            UsagePattern::Options => {}
            UsagePattern::Sequence(list)
            | UsagePattern::Optional(list)
            | UsagePattern::Alternatives(list) => {
                list.iter().for_each(|p| p.each_element(f));
            }
            UsagePattern::Repeat(inner) => inner.each_element(f),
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

/// Parses one usage line. Adds the line's arguments, words and undescribed options to `elements`.
pub(super) fn parse(line: &str, elements: &mut UsageElements) -> Result<UsagePattern, String> {
    let tokens = lexer::tokenize(line)?;
    let mut parser = UsageLineParser {
        tokens: &tokens,
        position: 0,
        elements,
    };
    let pattern = parser.alternatives(0)?;
    match parser.peek() {
        None => Ok(pattern),
        Some(_) => Err(format!("unmatched closing bracket in {:?}", line.trim())),
    }
}

struct UsageLineParser<'a> {
    tokens: &'a [UsageToken<'a>],
    position: usize,
    elements: &'a mut UsageElements,
}

impl<'a> UsageLineParser<'a> {
    fn peek(&self) -> Option<UsageToken<'a>> {
        self.tokens.get(self.position).copied()
    }

    fn next(&mut self) -> Option<UsageToken<'a>> {
        let token = self.peek();
        self.position += 1;
        token
    }

    /// Parses sequences separated by `|`, up to a closing bracket or the end of the line.
    fn alternatives(&mut self, depth: usize) -> Result<UsagePattern, String> {
        if depth > MAX_DEPTH {
            return Err(format!(
                "brackets are nested more than {MAX_DEPTH} levels deep; simplify the usage line"
            ));
        }
        let mut list = vec![self.sequence(depth)?];
        while self.peek() == Some(UsageToken::Bar) {
            self.position += 1;
            list.push(self.sequence(depth)?);
        }
        Ok(match list.pop() {
            Some(only) if list.is_empty() => only,
            Some(last) => {
                list.push(last);
                UsagePattern::Alternatives(list)
            }
            None => UsagePattern::Sequence(Vec::new()),
        })
    }

    fn sequence(&mut self, depth: usize) -> Result<UsagePattern, String> {
        let mut list = Vec::new();
        loop {
            let item = match self.peek() {
                None | Some(UsageToken::CloseBracket | UsageToken::CloseGroup | UsageToken::Bar) => {
                    return Ok(UsagePattern::Sequence(list));
                }
                Some(UsageToken::Dots) => {
                    return Err("`...` must follow an argument, an option or a group".to_string())
                }
                Some(UsageToken::OpenBracket) => {
                    self.position += 1;
                    self.optional(depth)?
                }
                Some(UsageToken::OpenGroup) => {
                    self.position += 1;
                    let group = self.alternatives(depth + 1)?;
                    self.expect(UsageToken::CloseGroup, ")")?;
                    group
                }
                Some(UsageToken::Word(word)) => {
                    self.position += 1;
                    self.word(word)?
                }
            };
            list.push(self.repeated(item));
        }
    }

    /// Parses the rest of an optional group after its `[`.
    fn optional(&mut self, depth: usize) -> Result<UsagePattern, String> {
        if let [UsageToken::Word("options"), UsageToken::CloseBracket, ..] =
            self.tokens.get(self.position..).unwrap_or_default()
        {
            self.position += 2;
            return Ok(UsagePattern::Options);
        }
        let inner = self.alternatives(depth + 1)?;
        self.expect(UsageToken::CloseBracket, "]")?;
        Ok(match inner {
            UsagePattern::Sequence(list) => UsagePattern::Optional(list),
            other => UsagePattern::Optional(vec![other]),
        })
    }

    fn expect(&mut self, token: UsageToken<'_>, shown: &str) -> Result<(), String> {
        if self.next() == Some(token) {
            return Ok(());
        }
        Err(format!("`{shown}` is missing"))
    }

    fn repeated(&mut self, item: UsagePattern) -> UsagePattern {
        let mut item = item;
        while self.peek() == Some(UsageToken::Dots) {
            self.position += 1;
            if !matches!(item, UsagePattern::Repeat(_)) {
                item = UsagePattern::Repeat(Box::new(item));
            }
        }
        item
    }

    fn word(&mut self, word: &str) -> Result<UsagePattern, String> {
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
            Some(name) => UsageElementKind::Positional(name.to_string()),
            None => UsageElementKind::Word(word.to_string()),
        };
        Ok(UsagePattern::Element(self.elements.intern(kind)))
    }

    /// Parses a long option: `--name`, `--name=<x>`, or `--name <x>` if its description declares a value.
    fn long_option(&mut self, rest: &str) -> Result<UsagePattern, String> {
        let (name, value) = descriptions::split_value(rest);
        if name.is_empty() {
            return Err(format!(
                "\"--{rest}\" is not an option; expected --name or --name=<value> in the usage line"
            ));
        }
        let id = match self.elements.find_long(name) {
            Some(id) => id,
            None => self.elements.add(UsageElement::option(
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
        Ok(UsagePattern::Element(id))
    }

    /// Parses short options: `-abc`, `-a<x>`, or `-aX` and `-a X` if the description declares a value.
    fn short_options(&mut self, letters: &str) -> Result<UsagePattern, String> {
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
                    .add(UsageElement::option(Some(letter), None, has_inline_value)),
            };
            list.push(UsagePattern::Element(id));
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
                UsagePattern::Sequence(list)
            }
            None => UsagePattern::Sequence(list),
        })
    }

    fn expect_value(&mut self, option: &str) -> Result<(), String> {
        match self.peek() {
            Some(UsageToken::Word(word)) if lexer::positional_name(word).is_some() => {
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

/// Marks every element that can occur more than once in any usage line.
pub(super) fn mark_repeatable(lines: &[UsagePattern], elements: &mut UsageElements) {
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

/// Adds to `counts` how many times `pattern` can match each element, capped at 2. For alternatives, the
/// largest count of any branch is used.
fn count_occurrences(pattern: &UsagePattern, shortcut: &[usize], times: u8, counts: &mut [u8]) {
    let mut bump = |id: usize| {
        if let Some(n) = counts.get_mut(id) {
            *n = n.saturating_add(times).min(2);
        }
    };
    match pattern {
        UsagePattern::Element(id) => bump(*id),
        UsagePattern::Options => shortcut.iter().for_each(|id| bump(*id)),
        UsagePattern::Sequence(list) | UsagePattern::Optional(list) => {
            list.iter()
                .for_each(|p| count_occurrences(p, shortcut, times, counts));
        }
        UsagePattern::Alternatives(list) => {
            let before = counts.to_vec();
            for branch in list {
                let mut branch_counts = before.clone();
                count_occurrences(branch, shortcut, times, &mut branch_counts);
                for (n, o) in counts.iter_mut().zip(branch_counts) {
                    *n = (*n).max(o);
                }
            }
        }
        UsagePattern::Repeat(inner) => count_occurrences(inner, shortcut, 2, counts),
    }
}
