//! Declarations of command-line options and positional arguments. Each program identifies its options with
//! its own key type `K`.

/// The number of values that a command-line option takes.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum OptionValueKind {
    /// The option takes no value.
    Flag,
    /// The option takes no value and stops parsing, like `--version`. The rest of the command line is
    /// ignored.
    StopParsing,
    /// The option takes one value. Contains the placeholder name for the help text.
    One(&'static str),
    /// The option takes all arguments up to the next option. Contains the placeholder name for the help text.
    Many(&'static str),
}

/// The declaration of a command-line option.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct CliOption<K = &'static str> {
    /// The key that identifies the option in the parsed arguments.
    pub key: K,
    /// All names of the option, including the leading dashes.
    pub names: &'static [&'static str],
    /// The number of values that the option takes.
    pub value: OptionValueKind,
    /// Whether the option may be given more than once.
    pub repeat: bool,
    /// Description for the help text.
    pub help: &'static str,
    /// The number of names, from the start of `names`, that shell completion suggests when the user has typed
    /// only `-`. The option's other names are suggested once a letter is typed.
    pub suggested_names: usize,
    /// The text of the value that applies if the option is not given.
    pub default: Option<&'static str>,
    /// The source of shell completions for the value.
    pub completion: ShellCompletionKind,
    /// Marks the options that only some modes of a command accept. See [`super::GivenOptions`].
    pub tags: &'static [&'static str],
}

/// Declares an option that takes no value.
pub const fn flag(names: &'static [&'static str]) -> CliOption {
    CliOption::new(names[0], names, "").default("false")
}

/// Declares an option that takes one value. The help shows `placeholder` for that value.
pub const fn option(names: &'static [&'static str], placeholder: &'static str) -> CliOption {
    CliOption::new(names[0], names, "").takes(placeholder)
}

/// Declares a positional argument. The type of its field determines its arity.
pub const fn positional(name: &'static str) -> PositionalArg {
    PositionalArg {
        name,
        arity: PositionalArgArity::Required,
        help: "",
        completion: ShellCompletionKind::Nothing,
    }
}

impl PositionalArg {
    /// Sets the help of an argument that several commands share.
    pub const fn help(self, help: &'static str) -> PositionalArg {
        PositionalArg { help, ..self }
    }

    pub const fn complete(self, completion: ShellCompletionKind) -> PositionalArg {
        PositionalArg { completion, ..self }
    }
}

impl<K: Copy> CliOption<K> {
    /// Creates an option that takes no value. Completion suggests all of its names.
    pub const fn new(key: K, names: &'static [&'static str], help: &'static str) -> CliOption<K> {
        CliOption {
            key,
            names,
            value: OptionValueKind::Flag,
            repeat: false,
            help,
            suggested_names: names.len(),
            default: None,
            tags: &[],
            completion: ShellCompletionKind::Nothing,
        }
    }

    /// Sets the help of an option that several commands share.
    pub const fn help(self, help: &'static str) -> CliOption<K> {
        CliOption { help, ..self }
    }

    pub const fn default(self, text: &'static str) -> CliOption<K> {
        let default = Some(text);
        CliOption { default, ..self }
    }

    pub const fn complete(self, completion: ShellCompletionKind) -> CliOption<K> {
        CliOption { completion, ..self }
    }

    pub const fn tags(self, tags: &'static [&'static str]) -> CliOption<K> {
        CliOption { tags, ..self }
    }

    /// Makes the option take all arguments up to the next option.
    pub const fn many(mut self) -> CliOption<K> {
        if let OptionValueKind::One(placeholder) = self.value {
            self.value = OptionValueKind::Many(placeholder);
        }
        self
    }

    /// Returns the name under which messages and generated command lines refer to the option.
    pub fn long_name(&self) -> &'static str {
        let long = self.names.iter().find(|name| name.starts_with("--"));
        long.unwrap_or(&self.names[0])
    }

    /// Makes the option take one value and allows it to be repeated. `name` is the placeholder for the value
    /// in the help text.
    pub const fn takes(mut self, name: &'static str) -> CliOption<K> {
        self.value = OptionValueKind::One(name);
        self.repeat = true;
        self
    }

    /// Makes the option take all arguments up to the next option and allows it to be repeated.
    pub const fn takes_many(mut self, name: &'static str) -> CliOption<K> {
        self.value = OptionValueKind::Many(name);
        self.repeat = true;
        self
    }

    /// Marks the option as not repeatable.
    pub const fn once(mut self) -> CliOption<K> {
        self.repeat = false;
        self
    }

    /// Makes shell completion suggest only the first `n` names of the option when the user has typed only
    /// `-`.
    pub const fn suggest_first(mut self, n: usize) -> CliOption<K> {
        self.suggested_names = n;
        self
    }
}

/// The number of values that a positional argument accepts.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum PositionalArgArity {
    /// Exactly one value.
    Required,
    /// Zero or one value.
    Optional,
    /// All remaining arguments.
    Rest,
}

/// The source of shell completions for a command-line argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ShellCompletionKind {
    /// No completions.
    Nothing,
    /// File names.
    Files,
    /// Directory names.
    Directories,
    /// A fixed list of words.
    Words(&'static [&'static str]),
    /// The names of the files in a directory that end with a suffix, with the suffix removed. The first field
    /// is the directory, and the second is the suffix.
    NamesIn(&'static str, &'static str),
    /// The lines that a command prints. The command line must not need quoting.
    OutputOf(&'static str),
    /// Names that only the program itself can list at run time, such as container names. The string describes
    /// the kind of name. The program provides its own shell completion for these names.
    Dynamic(&'static str),
}

/// The declaration of a positional command-line argument.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PositionalArg {
    /// Placeholder name in the help text.
    pub name: &'static str,
    /// The number of values that the argument accepts.
    pub arity: PositionalArgArity,
    /// Description for the help text.
    pub help: &'static str,
    /// The source of shell completions for the argument.
    pub completion: ShellCompletionKind,
}
