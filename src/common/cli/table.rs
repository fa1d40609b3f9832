//! Declarations of command-line options and positional arguments, which `options!` attaches to fields.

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
pub struct CliOption {
    /// Identifies the option among those of its command.
    pub key: &'static str,
    /// All names of the option, including the leading dashes.
    pub names: &'static [&'static str],
    pub value: OptionValueKind,
    /// Whether shell completion offers the option again once it was given.
    pub repeat: bool,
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
    CliOption {
        key: names[0],
        names,
        value: OptionValueKind::Flag,
        repeat: false,
        help: "",
        suggested_names: names.len(),
        default: Some("false"),
        completion: ShellCompletionKind::Nothing,
        tags: &[],
    }
}

/// Declares an option that takes one value. The help shows `placeholder` for that value.
pub const fn option(names: &'static [&'static str], placeholder: &'static str) -> CliOption {
    CliOption {
        value: OptionValueKind::One(placeholder),
        repeat: true,
        default: None,
        ..flag(names)
    }
}

impl CliOption {
    /// Sets the help of an option that several commands share.
    pub const fn help(self, help: &'static str) -> CliOption {
        CliOption { help, ..self }
    }

    pub const fn default(mut self, text: &'static str) -> CliOption {
        self.default = Some(text);
        self
    }

    pub const fn complete(self, completion: ShellCompletionKind) -> CliOption {
        CliOption { completion, ..self }
    }

    pub const fn tags(self, tags: &'static [&'static str]) -> CliOption {
        CliOption { tags, ..self }
    }

    /// Makes the option take all arguments up to the next option.
    pub const fn many(mut self) -> CliOption {
        if let OptionValueKind::One(placeholder) = self.value {
            self.value = OptionValueKind::Many(placeholder);
        }
        self
    }

    /// Makes shell completion offer the option only until it was given.
    pub const fn once(mut self) -> CliOption {
        self.repeat = false;
        self
    }

    /// Sets [`Self::suggested_names`].
    pub const fn suggest_first(mut self, count: usize) -> CliOption {
        self.suggested_names = count;
        self
    }

    /// Returns the name under which messages and generated command lines refer to the option.
    pub fn long_name(&self) -> &'static str {
        let long = self.names.iter().find(|name| name.starts_with("--"));
        long.unwrap_or(&self.names[0])
    }

    /// Returns the name of the value in the help, or `None` if the option takes no value.
    pub fn placeholder(&self) -> Option<&'static str> {
        match self.value {
            OptionValueKind::Flag | OptionValueKind::StopParsing => None,
            OptionValueKind::One(name) | OptionValueKind::Many(name) => Some(name),
        }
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
    /// Whether the values are the arguments of another command. Options then end at the first positional argument.
    pub is_command_line: bool,
}

/// Declares a positional argument. The type of its field determines its arity.
pub const fn positional(name: &'static str) -> PositionalArg {
    PositionalArg {
        name,
        arity: PositionalArgArity::Required,
        help: "",
        completion: ShellCompletionKind::Nothing,
        is_command_line: false,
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

    /// Sets [`Self::is_command_line`].
    pub const fn command_line(mut self) -> PositionalArg {
        self.is_command_line = true;
        self
    }
}
