//! The elements of a docopt text: options, positional arguments and literal words.

use super::matcher::ProvidedDocoptOptions;

/// The kind of a docopt element, with its name.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) enum DocoptElementKind {
    /// An option with a short form (`-x`), a long form (`--xyz`) or both.
    Option {
        /// The ASCII letter of the short form.
        short: Option<char>,
        /// The long name, without dashes.
        long: Option<String>,
        takes_value: bool,
        /// The value of `[default: …]`.
        default: Option<String>,
    },
    /// A positional argument, `<x>` or `X`. The name is stored without angle brackets.
    Positional(String),
    /// A literal word, such as a subcommand, `-` or `--`.
    Word(String),
}

/// An option, positional argument or literal word in a docopt text.
#[derive(Debug, Clone, PartialEq, Eq)]
pub(super) struct DocoptElement {
    pub kind: DocoptElementKind,
    /// Whether the element may occur more than once.
    pub repeatable: bool,
    /// Whether the option has a description line in the docopt text. The `[options]` shortcut covers only
    /// such options.
    pub described: bool,
    /// Whether this is one of vagga's built-in options and not one from the user's docopt text.
    pub builtin: bool,
}

impl DocoptElement {
    /// Creates an option that has no description line.
    pub fn option(short: Option<char>, long: Option<String>, takes_value: bool) -> DocoptElement {
        DocoptElement {
            kind: DocoptElementKind::Option {
                short,
                long,
                takes_value,
                default: None,
            },
            repeatable: false,
            described: false,
            builtin: false,
        }
    }

    fn from_kind(kind: DocoptElementKind) -> DocoptElement {
        DocoptElement {
            kind,
            repeatable: false,
            described: false,
            builtin: false,
        }
    }

    /// Returns the forms of an option, `-x` before `--xyz`. Other elements have none.
    pub fn spellings(&self) -> Vec<String> {
        match &self.kind {
            DocoptElementKind::Option { short, long, .. } => {
                let short = short.map(|c| format!("-{c}"));
                short
                    .into_iter()
                    .chain(long.as_ref().map(|l| format!("--{l}")))
                    .collect()
            }
            DocoptElementKind::Positional(_) | DocoptElementKind::Word(_) => Vec::new(),
        }
    }
}

/// All options, positional arguments and literal words of a docopt text. Each of these elements is identified
/// by its index in this table.
#[derive(Debug, Clone, Default)]
pub(super) struct DocoptElementTable(pub Vec<DocoptElement>);

impl DocoptElementTable {
    /// Appends `element` and returns its index.
    pub fn add(&mut self, element: DocoptElement) -> usize {
        self.0.push(element);
        self.0.len() - 1
    }

    /// Returns the options with their indices.
    pub fn options(&self) -> impl Iterator<Item = (usize, &DocoptElement)> {
        self.0
            .iter()
            .enumerate()
            .filter(|(_, e)| matches!(e.kind, DocoptElementKind::Option { .. }))
    }

    /// Returns the index of the option whose short form is `letter`.
    pub fn find_short(&self, letter: char) -> Option<usize> {
        self.options()
            .find(
                |(_, e)| matches!(&e.kind, DocoptElementKind::Option { short, .. } if *short == Some(letter)),
            )
            .map(|(id, _)| id)
    }

    /// Returns the index of the option whose long form is `name`.
    pub fn find_long(&self, name: &str) -> Option<usize> {
        self.options()
            .find(|(_, e)| matches!(&e.kind, DocoptElementKind::Option { long, .. } if long.as_deref() == Some(name)))
            .map(|(id, _)| id)
    }

    /// Returns the index of the built-in option whose long form is `name`.
    pub fn find_builtin(&self, name: &str) -> Option<usize> {
        self.find_long(name)
            .filter(|id| self.0.get(*id).is_some_and(|e| e.builtin))
    }

    /// Returns the index of a positional argument or literal word, adding it if it is new.
    pub fn intern(&mut self, kind: DocoptElementKind) -> usize {
        match self.0.iter().position(|e| e.kind == kind) {
            Some(id) => id,
            None => self.add(DocoptElement::from_kind(kind)),
        }
    }

    /// Returns `true` if element `id` is an option that takes no value.
    pub fn is_flag(&self, id: usize) -> bool {
        matches!(
            self.0.get(id).map(|e| &e.kind),
            Some(DocoptElementKind::Option {
                takes_value: false,
                ..
            })
        )
    }

    /// Returns `true` if element `id` is an option that takes a value.
    pub fn takes_value(&self, id: usize) -> bool {
        matches!(
            self.0.get(id).map(|e| &e.kind),
            Some(DocoptElementKind::Option {
                takes_value: true,
                ..
            })
        )
    }

    /// Returns `true` if element `id` may occur more than once.
    pub fn is_repeatable(&self, id: usize) -> bool {
        self.0.get(id).is_some_and(|e| e.repeatable)
    }

    /// Returns the values of each docopt element (option, positional argument or literal word), by element
    /// index. An option that was not given has its default value. A flag has one empty value per occurrence.
    pub fn values(&self, given: &ProvidedDocoptOptions, words: &[(usize, String)]) -> Vec<Vec<String>> {
        let mut values: Vec<Vec<String>> = vec![Vec::new(); self.0.len()];
        for (id, word) in words {
            if let Some(list) = values.get_mut(*id) {
                list.push(word.clone());
            }
        }
        for (id, element) in self.options() {
            let Some(list) = values.get_mut(id) else { continue };
            *list = given.values(id).to_vec();
            if let (
                true,
                DocoptElementKind::Option {
                    default: Some(text), ..
                },
            ) = (list.is_empty(), &element.kind)
            {
                *list = if element.repeatable {
                    text.split_whitespace().map(String::from).collect()
                } else {
                    vec![text.clone()]
                };
            }
        }
        values
    }
}
