//! The functions that the expansion of `options!` calls. They keep that expansion to one call per field.

use std::slice;

use super::value::{CliValue, Expected, ValueError};
use super::{CliOptions, ToArgs};
use crate::cli::{
    CliOption, OptionValueKind, ParsedArgs, PositionalArg, PositionalArgArity, flag, positional,
};

/// The declaration of one field of a struct of options.
#[derive(Debug)]
pub enum Field {
    Option(CliOption),
    Positional(PositionalArg),
    Group(&'static [CliOption], &'static [PositionalArg]),
}

impl Field {
    pub const fn group<T: CliOptions>() -> Field {
        Field::Group(T::FLAGS, T::POSITIONALS)
    }

    const fn flags(&self) -> &[CliOption] {
        match self {
            Field::Option(option) => slice::from_ref(option),
            Field::Positional(_) => &[],
            Field::Group(flags, _) => flags,
        }
    }

    const fn positionals(&self) -> &[PositionalArg] {
        match self {
            Field::Option(_) => &[],
            Field::Positional(positional) => slice::from_ref(positional),
            Field::Group(_, positionals) => positionals,
        }
    }
}

impl CliOption {
    #[doc(hidden)]
    pub const fn field<T: FieldType>(mut self, doc: &'static str) -> Field {
        if !doc.is_empty() {
            self.help = doc.trim_ascii();
        }
        assert!(!self.help.is_empty(), "an option needs a doc comment");
        Field::Option(self)
    }
}

impl PositionalArg {
    #[doc(hidden)]
    pub const fn field<T: FieldType>(mut self, doc: &'static str) -> Field {
        if !doc.is_empty() {
            self.help = doc.trim_ascii();
        }
        assert!(!self.help.is_empty(), "an argument needs a doc comment");
        self.arity = T::ARITY;
        Field::Positional(self)
    }
}

pub struct FieldCounts {
    pub flags: usize,
    pub positionals: usize,
}

pub const fn count(mut fields: &[Field]) -> FieldCounts {
    let mut counts = FieldCounts {
        flags: 0,
        positionals: 0,
    };
    while let [field, rest @ ..] = fields {
        counts.flags += field.flags().len();
        counts.positionals += field.positionals().len();
        fields = rest;
    }
    counts
}

pub const fn flags<const N: usize>(mut fields: &[Field]) -> [CliOption; N] {
    let mut all = [flag(&[""]); N];
    let mut free = all.as_mut_slice();
    while let [field, rest @ ..] = fields {
        free = fill(free, field.flags());
        fields = rest;
    }
    all
}

pub const fn positionals<const N: usize>(mut fields: &[Field]) -> [PositionalArg; N] {
    let mut all = [positional(""); N];
    let mut free = all.as_mut_slice();
    while let [field, rest @ ..] = fields {
        free = fill(free, field.positionals());
        fields = rest;
    }
    all
}

/// Copies `items` to the start of `free`, and returns the remainder of `free`.
const fn fill<'a, T: Copy>(free: &'a mut [T], items: &[T]) -> &'a mut [T] {
    let (start, remainder) = free.split_at_mut(items.len());
    start.copy_from_slice(items);
    remainder
}

/// The type of a field, which holds one, at most one, or any number of values.
pub trait FieldType: Sized {
    type Value;
    const ARITY: PositionalArgArity;

    /// Returns `None` if a required value is missing.
    fn from_values(values: Vec<Self::Value>) -> Option<Self>;
    fn values(&self) -> &[Self::Value];
}

impl<V: CliValue> FieldType for V {
    type Value = V;
    const ARITY: PositionalArgArity = PositionalArgArity::Required;

    fn from_values(mut values: Vec<V>) -> Option<V> {
        values.pop()
    }

    fn values(&self) -> &[V] {
        slice::from_ref(self)
    }
}

impl<V> FieldType for Option<V> {
    type Value = V;
    const ARITY: PositionalArgArity = PositionalArgArity::Optional;

    fn from_values(mut values: Vec<V>) -> Option<Self> {
        Some(values.pop())
    }

    fn values(&self) -> &[V] {
        self.as_slice()
    }
}

impl<V> FieldType for Vec<V> {
    type Value = V;
    const ARITY: PositionalArgArity = PositionalArgArity::Rest;

    fn from_values(values: Vec<V>) -> Option<Self> {
        Some(values)
    }

    fn values(&self) -> &[V] {
        self
    }
}

/// Reads the fields of a struct in the order of their declaration.
pub struct FieldReader<'a> {
    fields: slice::Iter<'static, Field>,
    parsed: &'a mut ParsedArgs,
}

impl<'a> FieldReader<'a> {
    pub fn new(fields: &'static [Field], parsed: &'a mut ParsedArgs) -> FieldReader<'a> {
        let fields = fields.iter();
        FieldReader { fields, parsed }
    }

    pub fn group<T: CliOptions>(&mut self) -> Result<T, String> {
        self.fields.next();
        T::read(self.parsed)
    }

    pub fn value<T: FieldType, E: ValueError>(
        &mut self,
        parse: fn(&str) -> Result<T::Value, E>,
    ) -> Result<T, String> {
        let (name, texts) = self.next_texts(T::ARITY == PositionalArgArity::Rest);
        let mut values = Vec::new();
        for text in &texts {
            values.push(parse(text).map_err(|error| error.message(name, text))?);
        }
        T::from_values(values).ok_or_else(|| format!("{name} is required"))
    }

    /// Returns the name of the next field's option or argument, and the texts of its values.
    fn next_texts(&mut self, is_list: bool) -> (&'static str, Vec<String>) {
        match self.fields.next() {
            Some(Field::Option(option)) => {
                let given = self.parsed.options.iter().filter(|(key, _)| *key == option.key);
                let mut texts = Vec::from_iter(given.map(|(_, text)| text.clone().unwrap_or("true".into())));
                if texts.is_empty() {
                    texts.extend(option.default.map(String::from));
                } else if !is_list {
                    texts.drain(..texts.len() - 1);
                }
                (option.long_name(), texts)
            }
            Some(Field::Positional(list)) if is_list => {
                (list.name, std::mem::take(&mut self.parsed.positionals))
            }
            Some(Field::Positional(single)) => (single.name, Vec::from_iter(self.parsed.take_positional())),
            Some(Field::Group(..)) | None => ("", Vec::new()),
        }
    }
}

#[derive(Debug, Default)]
pub struct ArgumentWords {
    pub options: Vec<String>,
    pub positionals: Vec<String>,
}

/// Writes the fields of a struct in the order of their declaration.
pub struct FieldWriter<'a> {
    fields: slice::Iter<'static, Field>,
    words: &'a mut ArgumentWords,
}

impl<'a> FieldWriter<'a> {
    pub fn new(fields: &'static [Field], words: &'a mut ArgumentWords) -> FieldWriter<'a> {
        let fields = fields.iter();
        FieldWriter { fields, words }
    }

    pub fn group(&mut self, group: &impl ToArgs) {
        self.fields.next();
        group.write(self.words);
    }

    pub fn value<T: FieldType<Value: CliValue>>(&mut self, field: &T) {
        self.next_texts(field.values().iter().map(CliValue::to_argument).collect());
    }

    fn next_texts(&mut self, texts: Vec<String>) {
        let Some(Field::Option(option)) = self.fields.next() else {
            return self.words.positionals.extend(texts);
        };
        if option.default.is_some_and(|default| texts == [default]) {
            return;
        }
        for text in texts {
            self.words.options.push(option.long_name().into());
            if option.value != OptionValueKind::Flag {
                self.words.options.push(text);
            }
        }
    }
}

pub type VariantParser<T> = fn(&str) -> Result<T, Expected>;

/// An enum with a variant for each of several options whose order matters.
pub trait OrderedOption: Sized + 'static {
    const FLAGS: &'static [CliOption];
    /// The constructor of each option's variant.
    const VARIANTS: &'static [VariantParser<Self>];
}

impl<T: OrderedOption> CliOptions for Vec<T> {
    const FLAGS: &'static [CliOption] = T::FLAGS;

    fn read(parsed: &mut ParsedArgs) -> Result<Vec<T>, String> {
        let mut given = Vec::new();
        for (key, text) in &parsed.options {
            let text = text.as_deref().unwrap_or_default();
            let mut variants = T::FLAGS.iter().zip(T::VARIANTS);
            if let Some((option, parse)) = variants.find(|(option, _)| option.key == *key) {
                given.push(parse(text).map_err(|error| error.message(option.long_name(), text))?);
            }
        }
        Ok(given)
    }
}

impl<T: OrderedOption> CliOptions for Option<T> {
    const FLAGS: &'static [CliOption] = T::FLAGS;

    fn read(parsed: &mut ParsedArgs) -> Result<Option<T>, String> {
        Ok(Vec::<T>::read(parsed)?.pop())
    }
}
