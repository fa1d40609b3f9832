//! Matches command-line options and words against a usage pattern, using a backtracking virtual machine with
//! an explicit stack and a step budget.

use super::element::{DocoptElementKind, DocoptElementTable};
use super::pattern::DocoptUsagePattern;

/// Maximum number of matcher instructions to execute for one usage line, before the allowance per word is
/// added. Typical command lines need a few dozen.
const MAX_STEPS: usize = 200_000;

/// Additional number of matcher instructions allowed for each command-line word, so that long file lists can
/// match.
const STEPS_PER_WORD: usize = 16;

/// The option values on a command line. The outer index is the option's index in the `DocoptElementTable`,
/// and each option's values are in command-line order. Each occurrence of a flag is an empty string.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct ProvidedDocoptOptions(pub Vec<Vec<String>>);

impl ProvidedDocoptOptions {
    /// Returns how many times option `id` was given.
    pub fn count(&self, id: usize) -> usize {
        self.values(id).len()
    }

    /// Returns the values given for option `id`.
    pub fn values(&self, id: usize) -> &[String] {
        self.0.get(id).map(Vec::as_slice).unwrap_or_default()
    }
}

/// An instruction of the usage matcher's virtual machine.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
enum DocoptMatcherInstruction {
    /// Continues at the first instruction index, and backtracks to the second index on failure.
    Split(usize, usize),
    Jump(usize),
    /// Consumes a command-line word that equals the literal text of the docopt element with this index.
    Word(usize),
    /// Consumes any command-line word as the value of the positional argument with this index.
    Positional(usize),
    /// Consumes one occurrence of an option.
    Option(usize),
    /// Consumes all options on the command line that the `[options]` shortcut covers.
    Options,
    /// Saves the number of arguments consumed so far in the register with this index, for a later `Progress`
    /// instruction.
    Mark(usize),
    /// Fails if no argument was consumed since the `Mark` instruction for the same register. This terminates
    /// loops whose body matches empty input.
    Progress(usize),
    End,
}

/// A usage line compiled to matcher instructions.
#[derive(Debug, Clone)]
pub(super) struct CompiledDocoptUsage {
    ops: Vec<DocoptMatcherInstruction>,
    mark_slots: usize,
    /// The indices of the options that docopt's `[options]` shortcut covers. Empty if the usage line has no
    /// `[options]`.
    shortcut: Vec<usize>,
    /// Sorted indices of the docopt elements (options, positional arguments and literal words) that the usage
    /// line names explicitly.
    explicit: Vec<usize>,
}

impl CompiledDocoptUsage {
    /// Compiles `pattern` to matcher instructions.
    pub fn compile(pattern: &DocoptUsagePattern, elements: &DocoptElementTable) -> CompiledDocoptUsage {
        let mut explicit = Vec::new();
        pattern.each_element(&mut |id| explicit.push(id));
        explicit.sort_unstable();
        explicit.dedup();
        let mut program = CompiledDocoptUsage {
            ops: Vec::new(),
            mark_slots: 0,
            shortcut: Vec::new(),
            explicit,
        };
        program.emit(pattern, elements);
        program.ops.push(DocoptMatcherInstruction::End);
        if program.ops.contains(&DocoptMatcherInstruction::Options) {
            let is_implicit = |id: &usize| program.explicit.binary_search(id).is_err();
            program.shortcut = elements
                .options()
                .filter(|(_, e)| e.described)
                .map(|(id, _)| id)
                .filter(is_implicit)
                .collect();
        }
        program
    }

    /// Returns `true` if the usage line accepts option `id`.
    pub fn accepts(&self, id: usize) -> bool {
        self.shortcut.contains(&id) || self.explicit.binary_search(&id).is_ok()
    }

    fn emit(&mut self, pattern: &DocoptUsagePattern, elements: &DocoptElementTable) {
        match pattern {
            DocoptUsagePattern::Element(id) => self.ops.push(match elements.0.get(*id).map(|e| &e.kind) {
                Some(DocoptElementKind::Word(_)) => DocoptMatcherInstruction::Word(*id),
                Some(DocoptElementKind::Positional(_)) => DocoptMatcherInstruction::Positional(*id),
                _ => DocoptMatcherInstruction::Option(*id),
            }),
            DocoptUsagePattern::Options => self.ops.push(DocoptMatcherInstruction::Options),
            DocoptUsagePattern::Sequence(list) => list.iter().for_each(|p| self.emit(p, elements)),
            DocoptUsagePattern::Optional(list) => {
                for item in list {
                    let split = self.reserve();
                    self.emit(item, elements);
                    self.set(split, DocoptMatcherInstruction::Split(split + 1, self.ops.len()));
                }
            }
            DocoptUsagePattern::Alternatives(list) => self.emit_alternatives(list, elements),
            DocoptUsagePattern::Repeat(inner) => self.emit_repeat(inner, elements),
        }
    }

    fn emit_alternatives(&mut self, list: &[DocoptUsagePattern], elements: &DocoptElementTable) {
        let mut exits = Vec::new();
        for (n, branch) in list.iter().enumerate() {
            if n + 1 == list.len() {
                self.emit(branch, elements);
                break;
            }
            let split = self.reserve();
            self.emit(branch, elements);
            exits.push(self.reserve());
            self.set(split, DocoptMatcherInstruction::Split(split + 1, self.ops.len()));
        }
        for exit in exits {
            self.set(exit, DocoptMatcherInstruction::Jump(self.ops.len()));
        }
    }

    /// Emits instructions for a loop that matches `inner` once, and then repeats `inner` for as long as each
    /// repetition consumes input.
    fn emit_repeat(&mut self, inner: &DocoptUsagePattern, elements: &DocoptElementTable) {
        let slot = self.mark_slots;
        self.mark_slots += 1;
        let start = self.ops.len();
        self.ops.push(DocoptMatcherInstruction::Mark(slot));
        self.emit(inner, elements);
        let split = self.reserve();
        self.ops.push(DocoptMatcherInstruction::Progress(slot));
        self.ops.push(DocoptMatcherInstruction::Jump(start));
        self.set(split, DocoptMatcherInstruction::Split(split + 1, self.ops.len()));
    }

    fn reserve(&mut self) -> usize {
        self.ops.push(DocoptMatcherInstruction::End);
        self.ops.len() - 1
    }

    fn set(&mut self, at: usize, op: DocoptMatcherInstruction) {
        if let Some(slot) = self.ops.get_mut(at) {
            *slot = op;
        }
    }

    /// Matches the command-line arguments against this usage line. Returns pairs of docopt element index and
    /// index in `words`, or `None` if the arguments do not match.
    ///
    /// A `None` in `words` stands for the `--` argument that ended the options. It matches only a literal
    /// `--` in the usage pattern.
    pub fn run(
        &self,
        elements: &DocoptElementTable,
        words: &[Option<&str>],
        given: &ProvidedDocoptOptions,
    ) -> Option<Vec<(usize, usize)>> {
        let mut matcher = DocoptUsageMatcher {
            program: self,
            elements,
            words,
            remaining: (0..elements.0.len()).map(|id| given.count(id)).collect(),
            marks: vec![0; self.mark_slots],
            state: DocoptMatcherPosition::default(),
            captures: Vec::new(),
            undo: Vec::new(),
        };
        matcher.run()
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct DocoptMatcherPosition {
    pc: usize,
    /// Index of the next command-line word to match.
    word: usize,
    /// Number of words and options consumed so far.
    consumed: usize,
}

enum DocoptMatcherUndoRecord {
    Options(usize, usize),
    Mark(usize, usize),
}

struct DocoptUsageMatcher<'a> {
    program: &'a CompiledDocoptUsage,
    elements: &'a DocoptElementTable,
    words: &'a [Option<&'a str>],
    /// Number of unmatched occurrences of each option.
    remaining: Vec<usize>,
    marks: Vec<usize>,
    state: DocoptMatcherPosition,
    captures: Vec<(usize, usize)>,
    undo: Vec<DocoptMatcherUndoRecord>,
}

/// A saved matcher state from which matching resumes after a failure.
struct DocoptBacktrackPoint {
    state: DocoptMatcherPosition,
    captures: usize,
    undo: usize,
}

impl DocoptUsageMatcher<'_> {
    fn run(&mut self) -> Option<Vec<(usize, usize)>> {
        let mut choices: Vec<DocoptBacktrackPoint> = Vec::new();
        for _ in 0..MAX_STEPS + STEPS_PER_WORD * self.words.len() {
            let op = self.program.ops.get(self.state.pc).copied()?;
            if op == DocoptMatcherInstruction::End && self.is_complete() {
                return Some(std::mem::take(&mut self.captures));
            }
            if let DocoptMatcherInstruction::Split(first, second) = op {
                choices.push(DocoptBacktrackPoint {
                    state: DocoptMatcherPosition {
                        pc: second,
                        ..self.state
                    },
                    captures: self.captures.len(),
                    undo: self.undo.len(),
                });
                self.state.pc = first;
            } else if !self.step(op) {
                self.backtrack(&choices.pop()?);
            }
        }
        None
    }

    fn is_complete(&self) -> bool {
        self.state.word == self.words.len() && self.remaining.iter().all(|n| *n == 0)
    }

    /// Executes one instruction. Returns `false` if it does not match.
    fn step(&mut self, op: DocoptMatcherInstruction) -> bool {
        let word = self.words.get(self.state.word).copied();
        let matched = match op {
            DocoptMatcherInstruction::Word(id) => match self.elements.0.get(id).map(|e| &e.kind) {
                Some(DocoptElementKind::Word(text)) => {
                    word.is_some_and(|w| w.unwrap_or("--") == text.as_str()) && self.take_word(id)
                }
                _ => false,
            },
            DocoptMatcherInstruction::Positional(id) => word.flatten().is_some() && self.take_word(id),
            DocoptMatcherInstruction::Option(id) => self.take_option(id, 1),
            DocoptMatcherInstruction::Options => {
                self.take_shortcut();
                true
            }
            DocoptMatcherInstruction::Mark(slot) => {
                if let Some(mark) = self.marks.get_mut(slot) {
                    self.undo.push(DocoptMatcherUndoRecord::Mark(slot, *mark));
                    *mark = self.state.consumed;
                }
                true
            }
            DocoptMatcherInstruction::Progress(slot) => {
                self.marks.get(slot).is_some_and(|m| *m < self.state.consumed)
            }
            DocoptMatcherInstruction::Jump(_) => true,
            DocoptMatcherInstruction::Split(..) | DocoptMatcherInstruction::End => false,
        };
        self.state.pc = match op {
            DocoptMatcherInstruction::Jump(target) => target,
            _ => self.state.pc + 1,
        };
        matched
    }

    fn take_word(&mut self, id: usize) -> bool {
        self.captures.push((id, self.state.word));
        self.state.word += 1;
        self.state.consumed += 1;
        true
    }

    fn take_option(&mut self, id: usize, n: usize) -> bool {
        match self.remaining.get_mut(id) {
            Some(remaining) if *remaining >= n => {
                *remaining -= n;
                self.state.consumed += n;
                self.undo.push(DocoptMatcherUndoRecord::Options(id, n));
                true
            }
            _ => false,
        }
    }

    fn take_shortcut(&mut self) {
        let program = self.program;
        for id in &program.shortcut {
            let remaining = self.remaining.get(*id).copied().unwrap_or(0);
            let max_count = if self.elements.is_repeatable(*id) {
                remaining
            } else {
                1
            };
            if remaining > 0 {
                self.take_option(*id, remaining.min(max_count));
            }
        }
    }

    fn backtrack(&mut self, choice: &DocoptBacktrackPoint) {
        while self.undo.len() > choice.undo {
            match self.undo.pop() {
                Some(DocoptMatcherUndoRecord::Options(id, n)) => {
                    if let Some(remaining) = self.remaining.get_mut(id) {
                        *remaining += n;
                    }
                }
                Some(DocoptMatcherUndoRecord::Mark(slot, old)) => {
                    if let Some(mark) = self.marks.get_mut(slot) {
                        *mark = old;
                    }
                }
                None => break,
            }
        }
        self.captures.truncate(choice.captures);
        self.state = choice.state;
    }
}
