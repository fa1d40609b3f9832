//! Parses a YAML configuration file and its includes into a tree, using the quire parser.

use std::cell::{Cell, RefCell};
use std::fmt;
use std::fs::File;
use std::io::{self, Read};
use std::path::{Component, Path, PathBuf};

use quire::ast::{self, Ast};
use quire::{ErrorCollector, Include, Options, Pos};
use serde::de::DeserializeOwned;

use super::check::Checker;
use super::guard::{self, Scalars};
#[cfg(any(test, feature = "internals"))]
use super::json_view::json_view;
use super::mark::mark;
use super::problem::{Problem, Problems, Stage};
use super::schema::Kind;
use super::source::{Place, Source, Sources};
use super::tree;
use super::value::Value;
use crate::sys::path::{leads_out, Root};

/// Maximum number of includes in one document. Repeated includes of a file count separately.
const MAX_INCLUDES: usize = 500;
/// Maximum total number of nodes in a document and its includes, with aliases expanded.
const MAX_NODES: usize = 1_000_000;
/// Maximum total nesting depth along a chain of includes.
const MAX_DEPTH: usize = 200;

/// A parsed YAML document that has not yet been validated against a schema.
#[derive(Debug)]
pub struct Document {
    tree: Option<Ast>,
    problems: Problems,
}

impl Document {
    /// Reads and parses the file at `path` and its includes.
    pub fn read(path: &Path) -> Document {
        let reader = Reader::default();
        let tree = reader.read_file(path, read_limited(path), None, 0);
        reader.finish(tree)
    }

    /// Parses `bytes`, the contents of the file at `path`. All includes must be inside `include_root`.
    pub fn read_within(top: &Path, path: &Path, bytes: io::Result<Vec<u8>>) -> Document {
        let reader = Reader {
            top: Some(top.to_path_buf()),
            ..Reader::default()
        };
        let tree = reader.read_file(path, bytes, None, 0);
        reader.finish(tree)
    }

    /// Parses `text` without allowing includes. `name` is used as the file name in error messages.
    pub fn parse(name: &str, text: &str) -> Document {
        Document::parse_bytes(name, text.as_bytes())
    }

    /// Parses `bytes`, which may be invalid UTF-8, without allowing includes.
    pub fn parse_bytes(name: &str, bytes: &[u8]) -> Document {
        let reader = Reader::default();
        let tree = reader.read_text(name.to_string(), None, bytes, 0);
        reader.finish(tree)
    }

    /// Returns the text and location of the top-level scalar `name`, which must be spelled with underscores.
    pub fn scalar(&self, name: &str) -> Option<(String, Place)> {
        let Some(Ast::Map(_, _, map)) = &self.tree else {
            return None;
        };
        match map.get(name).or_else(|| map.get(&name.replace('_', "-")))? {
            Ast::Scalar(pos, _, _, text) => Some((text.clone(), self.problems.sources.place(pos))),
            _ => None,
        }
    }

    /// Validates only the top-level key `name` and returns its value, or `None` if it is missing or invalid.
    pub fn part(&self, name: &str, kind: &Kind) -> Option<Value> {
        let Some(Ast::Map(_, _, map)) = &self.tree else {
            return None;
        };
        self.sound(map.get(name)?, kind)
    }

    /// Validates one top-level key of a file whose full schema belongs to another tool. `name` must be
    /// spelled with underscores.
    ///
    /// Returns `None` if the key is missing. Fails if the value is invalid or the file is not a valid YAML
    /// mapping.
    #[cfg(feature = "verwalter")]
    pub fn foreign(&self, name: &str, kind: &Kind) -> Result<Option<Value>, &'static str> {
        let map = match &self.tree {
            Some(Ast::Map(_, _, map)) if self.problems.list.is_empty() => map,
            _ => return Err("cannot read this key, because the file is not a valid YAML mapping"),
        };
        let found = map.get(name).or_else(|| map.get(&name.replace('_', "-")));
        found
            .map(|ast| self.sound(ast, kind).ok_or("the value is invalid"))
            .transpose()
    }

    /// Validates each entry of the top-level mapping `name` separately. Invalid entries have the value
    /// `None`.
    pub fn parts(&self, name: &str, kind: &Kind) -> Vec<(String, Option<Value>)> {
        let section = match &self.tree {
            Some(Ast::Map(_, _, map)) => map.get(name),
            _ => None,
        };
        let Some(Ast::Map(_, _, entries)) = section else {
            return Vec::new();
        };
        let entry = |(name, ast): (&String, &Ast)| (name.clone(), self.sound(ast, kind));
        entries.iter().map(entry).collect()
    }

    fn sound(&self, ast: &Ast, kind: &Kind) -> Option<Value> {
        let mut checker = Checker::new(&self.problems.sources);
        let value = checker.check(tree::copy(ast), kind);
        checker.finish().is_empty().then_some(value)
    }

    /// Returns the location of the value at `path`, or of its closest existing ancestor.
    ///
    /// `path` consists of keys and list indices. Dashes and underscores in keys are interchangeable.
    pub fn place_of(&self, path: &[String]) -> Option<Place> {
        let sources = &self.problems.sources;
        let mut here = self.tree.as_ref()?;
        let mut place = sources.place(&here.pos());
        for step in path {
            let next = match here {
                Ast::Map(_, _, map) => map.iter().find(|(key, _)| same_key(key, step)),
                Ast::Seq(_, _, items) => step
                    .parse::<usize>()
                    .ok()
                    .and_then(|n| items.get(n))
                    .map(|item| (step, item)),
                _ => None,
            };
            let Some((key, value)) = next else {
                break;
            };
            let at = sources.place(&value.pos());
            place = match (here, value) {
                // For a collection or an empty value, the key is a more useful location than the value's
                // first line.
                (Ast::Map(..), Ast::Map(..) | Ast::Seq(..) | Ast::Null(..)) => {
                    sources.key_place(key, place, at)
                }
                _ => at,
            };
            here = value;
        }
        Some(sources.settle(place))
    }

    /// Returns the document as JSON without its tags, or null if it could not be parsed.
    #[cfg(any(test, feature = "internals"))]
    pub fn json_view(&self) -> serde_json::Value {
        self.tree.as_ref().map_or(serde_json::Value::Null, json_view)
    }

    /// Returns a fingerprint of the document's content, ignoring the top-level keys in `ignored_keys`
    /// (spelled with dashes).
    pub fn mark(&self, without: &[&str]) -> u64 {
        self.tree.as_ref().map_or(0, |ast| mark(ast, without))
    }

    /// Returns whether the document was parsed without errors.
    #[cfg(any(test, feature = "internals"))]
    pub fn is_parsed(&self) -> bool {
        self.problems.list.is_empty()
    }

    /// Returns the parsed tree and the errors found so far.
    #[cfg(feature = "vagga")]
    pub(super) fn into_parts(self) -> (Option<Ast>, Problems) {
        (self.tree, self.problems)
    }

    /// Returns the source texts of the document and its includes.
    pub fn sources(&self) -> &Sources {
        &self.problems.sources
    }

    /// Adds an error that the caller detected.
    pub fn add_problem(&mut self, problem: Problem) {
        self.problems.list.push(problem);
    }

    /// Validates the document against the schema `kind` and returns the typed value.
    ///
    /// In the result, keys are spelled with underscores, defaults are filled in and unset keys are omitted.
    /// On failure, returns all errors. Validation is skipped if the document has syntax errors.
    pub fn check(self, kind: &Kind) -> Result<Value, Problems> {
        self.check_sources(kind).map(|(value, _)| value)
    }

    fn check_sources(self, kind: &Kind) -> Result<(Value, Sources), Problems> {
        let Document { tree, mut problems } = self;
        let stopped = problems.list.iter().any(|p| p.stage != Stage::Version);
        let mut value = Value::Null;
        if let (Some(tree), false) = (tree, stopped) {
            let mut checker = Checker::new(&problems.sources);
            value = checker.check(tree, kind);
            let found = checker.finish();
            problems.list.extend(found);
        }
        if problems.list.is_empty() {
            return Ok((value, problems.sources));
        }
        problems.sort();
        Err(problems)
    }

    /// Validates the document against the schema `kind` and deserializes it into `T`.
    pub fn decode<T: DeserializeOwned>(self, kind: &Kind) -> Result<T, Problems> {
        let (value, sources) = self.check_sources(kind)?;
        value.decode().map_err(|e| {
            // The schema accepted a value that `T` cannot represent. This is a bug, but it is reported
            // instead of causing a panic.
            let place = Place {
                source: 0,
                line: 1,
                column: 1,
            };
            let list = vec![Problem::new(Stage::Decode(".".into()), place, e.to_string())];
            Problems { sources, list }
        })
    }
}

/// Parser state that is shared between a YAML file and its includes.
#[derive(Default)]
struct Reader {
    /// If set, the directory that must contain all included files.
    top: Option<PathBuf>,
    sources: RefCell<Sources>,
    /// The values that were replaced with placeholders in the text passed to quire.
    scalars: RefCell<Scalars>,
    problems: RefCell<Vec<Problem>>,
    /// The chain of files currently being read, outermost first.
    open: RefCell<Vec<PathBuf>>,
    includes: Cell<usize>,
    nodes: Cell<usize>,
}

impl Reader {
    fn report(&self, problem: Problem) {
        self.problems.borrow_mut().push(problem);
    }

    fn place(&self, pos: &Pos) -> Place {
        self.sources.borrow().place(pos)
    }

    fn finish(self, mut tree: Option<Ast>) -> Document {
        if let Some(tree) = &mut tree {
            self.scalars.into_inner().restore(tree);
        }
        let problems = Problems {
            sources: self.sources.into_inner(),
            list: self.problems.into_inner(),
        };
        Document { tree, problems }
    }

    /// Parses the contents of a file. `from` is the location of the include directive, and `depth` is the
    /// nesting depth of the including files.
    fn read_file(
        &self,
        path: &Path,
        bytes: io::Result<Vec<u8>>,
        from: Option<Place>,
        depth: usize,
    ) -> Option<Ast> {
        let bytes = match bytes {
            Ok(bytes) => bytes,
            Err(reason) => {
                let place = from.unwrap_or(Place {
                    source: 0,
                    line: 1,
                    column: 1,
                });
                let mut problem = Problem::unreadable(path.display().to_string(), place, reason);
                problem.excerpt = from.is_some();
                self.report(problem);
                return None;
            }
        };
        let base = path.parent().unwrap_or(Path::new("")).to_path_buf();
        self.open.borrow_mut().push(path.to_path_buf());
        let tree = self.read_text(path.display().to_string(), Some(base), &bytes, depth);
        self.open.borrow_mut().pop();
        tree
    }

    fn read_text(&self, name: String, base: Option<PathBuf>, bytes: &[u8], depth: usize) -> Option<Ast> {
        let guarded = guard::guard(bytes, &mut self.scalars.borrow_mut());
        let index = self.sources.borrow_mut().add(Source {
            name,
            base,
            text: guarded.original,
            shifts: guarded.shifts,
        });
        let at = |(line, column)| Place {
            source: index,
            line,
            column,
        };
        if let Some(refusal) = guarded.refusal {
            let problem = Problem::new(refusal.stage, at((refusal.line, refusal.column)), refusal.text);
            self.report(problem);
            return None;
        }
        let nodes = self.nodes.get().saturating_add(guarded.nodes);
        self.nodes.set(nodes);
        let depth = depth + guarded.depth;
        if nodes > MAX_NODES || depth > MAX_DEPTH {
            let text = "the file and its includes together are too large or too deeply nested; the limits \
                 are 300000 YAML nodes and 100 levels, so use fewer includes or aliases";
            self.report(Problem::new(Stage::Preprocess, at((1, 1)), text));
            return None;
        }
        self.parse(index, &guarded.text, depth)
    }

    fn parse(&self, index: usize, text: &str, depth: usize) -> Option<Ast> {
        let errors = ErrorCollector::new();
        let mut options = Options::default();
        options.allow_include(|pos: &Pos, what: &Include, _: &ErrorCollector, _: &Options| {
            self.include(pos, what, depth).unwrap_or_else(|| Ast::void(pos))
        });
        let parsed = quire::raw_parse(Sources::key(index), text, |doc| {
            ast::process(&options, doc, &errors)
        });
        if let Err(list) = errors.into_result(()) {
            for error in list.errors() {
                self.report_quire(&error.to_string());
            }
        }
        match parsed {
            Ok(tree) => Some(tree),
            Err(error) => {
                self.report_quire(&error.to_string());
                None
            }
        }
    }

    /// Records an error from quire, whose message has the form `INDEX:LINE:COLUMN: KIND Error: TEXT`.
    fn report_quire(&self, message: &str) {
        let mut parts = message.splitn(4, ':');
        let mut number = || parts.next().and_then(|p| p.trim().parse::<usize>().ok());
        let numbers = (number(), number(), number());
        let rest = parts.next().unwrap_or(message).trim();
        let place = match numbers {
            (Some(source), Some(line), Some(column)) => self.sources.borrow().place_at(source, line, column),
            _ => Place {
                source: 0,
                line: 1,
                column: 1,
            },
        };
        let stages = [
            ("Tokenizer Error: ", Stage::Tokenizer),
            ("Parse Error: ", Stage::Parse),
            ("Preprocess Error: ", Stage::Preprocess),
        ];
        let known = stages
            .into_iter()
            .find_map(|(prefix, stage)| Some((stage, rest.strip_prefix(prefix)?)));
        let (stage, text) = known.unwrap_or((Stage::Parse, rest));
        // quire reports a missing colon at the next token, so move the location back to the incomplete line.
        let place = match text.starts_with("Expected colon") {
            true => self.sources.borrow().empty_place(place),
            false => place,
        };
        let text = match text == "Duplicate key" && self.sources.borrow().has("<<", place) {
            true => "Duplicate key: merge several anchors with a single `<<`, as in `<<: [*a, *b]`",
            false => text,
        };
        let odd = self.sources.borrow().odd_blank(place);
        self.report(match odd.filter(|_| stage != Stage::Preprocess) {
            Some(place) => Problem::new(
                stage,
                place,
                "found a non-standard space character, such as U+00A0; replace it with an ordinary space",
            ),
            None => Problem::new(stage, place, text),
        });
    }

    fn include(&self, pos: &Pos, what: &Include, depth: usize) -> Option<Ast> {
        let place = self.place(pos);
        let refuse = |text: String| {
            self.report(Problem::new(Stage::Preprocess, place, text));
            None
        };
        let name = match what {
            Include::File { filename } => self.scalars.borrow().text(filename),
            Include::Sequence { .. } => {
                return refuse(
                    "!*IncludeSeq is not supported; include each file with `!*Include FILE`".into(),
                )
            }
            Include::Mapping { .. } => {
                return refuse(
                    "!*IncludeMap is not supported; include each file with `!*Include FILE`".into(),
                )
            }
            _ => return refuse("this kind of include is not supported; use `!*Include FILE`".into()),
        };
        let base = self
            .sources
            .borrow()
            .get(place.source)
            .and_then(|s| s.base.clone());
        let Some(base) = base else {
            return refuse(
                "includes are not supported here; replace the include with the file's contents".into(),
            );
        };
        let Some(relative) = plain_relative(Path::new(&name)) else {
            return refuse(format!(
                "cannot include {name:?}: the path must be relative and must not contain `..`"
            ));
        };
        let path = base.join(relative);
        if self.open.borrow().contains(&path) {
            return refuse(format!("{name:?} includes itself"));
        }
        self.includes.set(self.includes.get() + 1);
        if self.includes.get() > MAX_INCLUDES {
            return refuse(format!("too many includes; the limit is {MAX_INCLUDES}"));
        }
        let bytes = match &self.top {
            Some(top) => read_inside(top, &path),
            None => read_limited(&path),
        };
        if let (Some(top), true) = (&self.top, bytes.as_ref().err().is_some_and(leads_out)) {
            return refuse(outside(&name, top));
        }
        self.read_file(&path, bytes, Some(place), depth)
    }
}

/// Returns whether two keys are equal, treating dashes and underscores as the same.
fn same_key(written: &str, wanted: &str) -> bool {
    written == wanted || written.replace('-', "_") == wanted.replace('-', "_")
}

/// Returns `path` without `.` components, or `None` if it is empty, is absolute or contains `..`. Used for
/// both includes and mixins.
pub fn plain_relative(path: &Path) -> Option<PathBuf> {
    let mut plain = PathBuf::new();
    for component in path.components() {
        match component {
            Component::Normal(name) => plain.push(name),
            Component::CurDir => {}
            _ => return None,
        }
    }
    (!plain.as_os_str().is_empty()).then_some(plain)
}

/// Reads a regular file, stopping one byte past the size limit so that the caller can detect an oversized
/// file.
pub fn read_limited(path: &Path) -> io::Result<Vec<u8>> {
    use std::os::unix::fs::OpenOptionsExt;
    // Use `O_NONBLOCK` so that opening a FIFO does not block.
    let mut options = std::fs::OpenOptions::new();
    limited(options.read(true).custom_flags(libc::O_NONBLOCK).open(path)?)
}

/// Like `read_limited`, but the file must be inside `include_root` after resolving symlinks. Use
/// [`leads_out`] to recognize the error for a file outside it.
pub fn read_inside(top: &Path, path: &Path) -> io::Result<Vec<u8>> {
    limited(Root::open(top)?.read_inside(std::path::absolute(path)?)?)
}

/// Returns the error message for a symlink that points outside `include_root`.
pub fn outside(name: impl fmt::Debug, top: &Path) -> String {
    format!("{name:?} is a symlink that points outside {top:?}; replace it with a copy of its target")
}

fn limited(file: File) -> io::Result<Vec<u8>> {
    let metadata = file.metadata()?;
    if !metadata.is_file() {
        return Err(io::Error::other("not a regular file"));
    }
    // Reserve extra capacity so that two reads suffice: one for the data and one to detect the end of the
    // file.
    let mut bytes = Vec::with_capacity(metadata.len().min(guard::MAX_SIZE as u64) as usize + 64);
    file.take(guard::MAX_SIZE as u64 + 1).read_to_end(&mut bytes)?;
    Ok(bytes)
}
