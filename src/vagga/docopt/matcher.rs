//! Matches command-line options and words against a usage pattern, using a backtracking virtual machine with
//! an explicit stack and a step budget.

use super::element::{Elements, Kind};
use super::pattern::Pattern;

/// Base step budget for matching one usage line. Typical command lines need a few dozen steps.
const MAX_STEPS: usize = 200_000;

/// Additional step budget for each word, so that long file lists can match.
const STEPS_PER_WORD: usize = 16;

/// The option values on a command line, indexed by element and in the order given. Each occurrence of a flag
/// is an empty string.
#[derive(Debug, Clone, Default, PartialEq, Eq)]
pub(super) struct Given(pub Vec<Vec<String>>);

impl Given {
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
enum Op {
    /// Continues at the first address, and backtracks to the second on failure.
    Split(usize, usize),
    Jump(usize),
    /// Consumes a word that equals the element's literal text.
    Word(usize),
    /// Consumes any word.
    Positional(usize),
    /// Consumes one occurrence of an option.
    Option(usize),
    /// Consumes the given options that `[options]` covers.
    Options,
    /// Saves the number of consumed arguments in a slot.
    Mark(usize),
    /// Fails if nothing was consumed since the slot's `Mark`. This terminates loops whose body matches empty
    /// input.
    Progress(usize),
    End,
}

/// A usage line compiled to matcher instructions.
#[derive(Debug, Clone)]
pub(super) struct Program {
    ops: Vec<Op>,
    marks: usize,
    /// The options that `[options]` covers. Empty if the line has no `[options]`.
    shortcut: Vec<usize>,
    /// Sorted indices of the elements that the line names explicitly.
    explicit: Vec<usize>,
}

impl Program {
    /// Compiles `pattern` to matcher instructions.
    pub fn compile(pattern: &Pattern, elements: &Elements) -> Program {
        let mut explicit = Vec::new();
        pattern.each_element(&mut |id| explicit.push(id));
        explicit.sort_unstable();
        explicit.dedup();
        let mut program = Program {
            ops: Vec::new(),
            marks: 0,
            shortcut: Vec::new(),
            explicit,
        };
        program.emit(pattern, elements);
        program.ops.push(Op::End);
        if program.ops.contains(&Op::Options) {
            let free = |id: &usize| program.explicit.binary_search(id).is_err();
            program.shortcut = elements
                .options()
                .filter(|(_, e)| e.described)
                .map(|(id, _)| id)
                .filter(free)
                .collect();
        }
        program
    }

    /// Returns `true` if the usage line accepts option `id`.
    pub fn takes(&self, id: usize) -> bool {
        self.shortcut.contains(&id) || self.explicit.binary_search(&id).is_ok()
    }

    fn emit(&mut self, pattern: &Pattern, elements: &Elements) {
        match pattern {
            Pattern::Element(id) => self.ops.push(match elements.0.get(*id).map(|e| &e.kind) {
                Some(Kind::Word(_)) => Op::Word(*id),
                Some(Kind::Positional(_)) => Op::Positional(*id),
                _ => Op::Option(*id),
            }),
            Pattern::Options => self.ops.push(Op::Options),
            Pattern::Sequence(list) => list.iter().for_each(|p| self.emit(p, elements)),
            Pattern::Optional(list) => {
                for item in list {
                    let split = self.reserve();
                    self.emit(item, elements);
                    self.set(split, Op::Split(split + 1, self.ops.len()));
                }
            }
            Pattern::Alternatives(list) => self.alternatives(list, elements),
            Pattern::Repeat(inner) => self.repeat(inner, elements),
        }
    }

    fn alternatives(&mut self, list: &[Pattern], elements: &Elements) {
        let mut exits = Vec::new();
        for (n, branch) in list.iter().enumerate() {
            if n + 1 == list.len() {
                self.emit(branch, elements);
                break;
            }
            let split = self.reserve();
            self.emit(branch, elements);
            exits.push(self.reserve());
            self.set(split, Op::Split(split + 1, self.ops.len()));
        }
        for exit in exits {
            self.set(exit, Op::Jump(self.ops.len()));
        }
    }

    /// Emits a loop that matches `inner` once and then repeats it for as long as it consumes input.
    fn repeat(&mut self, inner: &Pattern, elements: &Elements) {
        let slot = self.marks;
        self.marks += 1;
        let start = self.ops.len();
        self.ops.push(Op::Mark(slot));
        self.emit(inner, elements);
        let split = self.reserve();
        self.ops.push(Op::Progress(slot));
        self.ops.push(Op::Jump(start));
        self.set(split, Op::Split(split + 1, self.ops.len()));
    }

    fn reserve(&mut self) -> usize {
        self.ops.push(Op::End);
        self.ops.len() - 1
    }

    fn set(&mut self, at: usize, op: Op) {
        if let Some(slot) = self.ops.get_mut(at) {
            *slot = op;
        }
    }

    /// Matches the arguments and returns `(element, word index)` pairs, or `None` if they do not match.
    ///
    /// A `None` in `words` is the `--` that ended the options. Only a literal `--` in the pattern matches it.
    pub fn run(
        &self,
        elements: &Elements,
        words: &[Option<&str>],
        given: &Given,
    ) -> Option<Vec<(usize, usize)>> {
        let mut matcher = Matcher {
            program: self,
            elements,
            words,
            left: (0..elements.0.len()).map(|id| given.count(id)).collect(),
            marks: vec![0; self.marks],
            state: State::default(),
            captures: Vec::new(),
            undo: Vec::new(),
        };
        matcher.run()
    }
}

#[derive(Debug, Clone, Copy, Default)]
struct State {
    pc: usize,
    /// Index of the next word.
    word: usize,
    /// Number of words and options consumed so far.
    taken: usize,
}

enum Undo {
    Options(usize, usize),
    Mark(usize, usize),
}

struct Matcher<'a> {
    program: &'a Program,
    elements: &'a Elements,
    words: &'a [Option<&'a str>],
    /// Number of unmatched occurrences of each option.
    left: Vec<usize>,
    marks: Vec<usize>,
    state: State,
    captures: Vec<(usize, usize)>,
    undo: Vec<Undo>,
}

/// A saved matcher state from which matching resumes after a failure.
struct Choice {
    state: State,
    captures: usize,
    undo: usize,
}

impl Matcher<'_> {
    fn run(&mut self) -> Option<Vec<(usize, usize)>> {
        let mut choices: Vec<Choice> = Vec::new();
        for _ in 0..MAX_STEPS + STEPS_PER_WORD * self.words.len() {
            let op = self.program.ops.get(self.state.pc).copied()?;
            if op == Op::End && self.complete() {
                return Some(std::mem::take(&mut self.captures));
            }
            if let Op::Split(first, second) = op {
                choices.push(Choice {
                    state: State {
                        pc: second,
                        ..self.state
                    },
                    captures: self.captures.len(),
                    undo: self.undo.len(),
                });
                self.state.pc = first;
            } else if !self.step(op) {
                self.back(&choices.pop()?);
            }
        }
        None
    }

    fn complete(&self) -> bool {
        self.state.word == self.words.len() && self.left.iter().all(|n| *n == 0)
    }

    /// Executes one instruction. Returns `false` if it does not match.
    fn step(&mut self, op: Op) -> bool {
        let word = self.words.get(self.state.word).copied();
        let fits = match op {
            Op::Word(id) => match self.elements.0.get(id).map(|e| &e.kind) {
                Some(Kind::Word(text)) => {
                    word.is_some_and(|w| w.unwrap_or("--") == text.as_str()) && self.take_word(id)
                }
                _ => false,
            },
            Op::Positional(id) => word.flatten().is_some() && self.take_word(id),
            Op::Option(id) => self.take_option(id, 1),
            Op::Options => {
                self.take_shortcut();
                true
            }
            Op::Mark(slot) => {
                if let Some(mark) = self.marks.get_mut(slot) {
                    self.undo.push(Undo::Mark(slot, *mark));
                    *mark = self.state.taken;
                }
                true
            }
            Op::Progress(slot) => self.marks.get(slot).is_some_and(|m| *m < self.state.taken),
            Op::Jump(_) => true,
            Op::Split(..) | Op::End => false,
        };
        self.state.pc = match op {
            Op::Jump(target) => target,
            _ => self.state.pc + 1,
        };
        fits
    }

    fn take_word(&mut self, id: usize) -> bool {
        self.captures.push((id, self.state.word));
        self.state.word += 1;
        self.state.taken += 1;
        true
    }

    fn take_option(&mut self, id: usize, n: usize) -> bool {
        match self.left.get_mut(id) {
            Some(left) if *left >= n => {
                *left -= n;
                self.state.taken += n;
                self.undo.push(Undo::Options(id, n));
                true
            }
            _ => false,
        }
    }

    fn take_shortcut(&mut self) {
        let program = self.program;
        for id in &program.shortcut {
            let left = self.left.get(*id).copied().unwrap_or(0);
            let most = if self.elements.is_repeatable(*id) { left } else { 1 };
            if left > 0 {
                self.take_option(*id, left.min(most));
            }
        }
    }

    fn back(&mut self, choice: &Choice) {
        while self.undo.len() > choice.undo {
            match self.undo.pop() {
                Some(Undo::Options(id, n)) => {
                    if let Some(left) = self.left.get_mut(id) {
                        *left += n;
                    }
                }
                Some(Undo::Mark(slot, old)) => {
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
