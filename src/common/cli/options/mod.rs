//! The [`options!`] macro, which declares a command line as a Rust type.
//!
//! Each field declares one option or positional argument, and its doc comment is the help text:
//!
//! ```text
//! options! {
//!     pub struct LogsOptions {
//!         connection: ConnectionOptions,
//!         /// Keep printing new lines
//!         follow: bool = flag(&["-f", "--follow"]),
//!         /// Number of earlier lines to print (default 100)
//!         tail: usize = option(&["--tail"], "LINES").default("100"),
//!         /// Print the lines since this time
//!         since: Option<UnixTime> = option(&["--since"], "TIME") => parse_time,
//!         /// Services (default: all)
//!         services: Vec<String> = positional("SERVICE").complete(SERVICES),
//!     }
//! }
//! ```
//!
//! The field's type determines how many values it holds. A plain type needs a value or a default, `Option` holds the
//! last value, and `Vec` holds all of them. [`CliValue`] parses each value, unless a function follows `=>`. A field
//! without `=` includes the options of another type at that position. Several commands can also share a single
//! [`CliOption`] constant, whose help applies if the field has no doc comment.
//!
//! `#![to_args]` before the structs also implements [`ToArgs`], for options that are passed on to another program.
//!
//! An enum declares either subcommands, or options whose order matters. A field includes the latter as `Option` for
//! the last one given, or as `Vec` for all of them:
//!
//! ```text
//! options! {
//!     pub enum Command {
//!         /// Print the output of services
//!         "logs" => Logs(LogsOptions),
//!     }
//! }
//! options! {
//!     pub enum Compression {
//!         /// Compress with gzip
//!         Gzip = flag(&["-z"]),
//!         /// Compress with this program
//!         Program(String) = option(&["--compressor"], "PROGRAM"),
//!     }
//! }
//! ```

#[doc(hidden)]
pub mod fields;
#[cfg(test)]
mod tests;
mod value;

pub use value::{CliValue, Expected, number_in};

use super::{CliOption, CliSubcommandSpec, ParsedArgs, PositionalArg};

/// A command line, or a part of one, that [`options!`] has declared.
pub trait CliOptions: Sized {
    const FLAGS: &'static [CliOption] = &[];
    const POSITIONALS: &'static [PositionalArg] = &[];
    const COMMANDS: &'static [CliSubcommandSpec] = &[];

    /// Converts the parsed words, and removes the positional arguments that it uses. The error is a usage message.
    fn read(parsed: &mut ParsedArgs) -> Result<Self, String>;
}

/// A command without arguments.
impl CliOptions for () {
    fn read(_: &mut ParsedArgs) -> Result<(), String> {
        Ok(())
    }
}

/// A field that records which options the command line has, for a command that accepts some only in one mode.
#[derive(Debug, Clone)]
pub struct GivenOptions(Vec<&'static str>);

impl GivenOptions {
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Returns the first option of `T` that has `tag` and was given.
    pub fn find<T: CliOptions>(&self, tag: &str) -> Option<&'static CliOption> {
        let mut options = T::FLAGS.iter();
        options.find(|option| option.tags.contains(&tag) && self.0.contains(&option.key))
    }
}

impl CliOptions for GivenOptions {
    fn read(parsed: &mut ParsedArgs) -> Result<GivenOptions, String> {
        Ok(GivenOptions(parsed.options.iter().map(|(key, _)| *key).collect()))
    }
}

/// Options that can be passed on to another program.
pub trait ToArgs {
    #[doc(hidden)]
    fn write(&self, words: &mut fields::ArgumentWords);

    /// Returns a command line that parses to this value. Options that have their default value are omitted.
    fn to_args(&self) -> Vec<String> {
        let mut words = fields::ArgumentWords::default();
        self.write(&mut words);
        if words.positionals.iter().any(|word| word.starts_with('-')) {
            words.options.push("--".into());
        }
        [words.options, words.positionals].concat()
    }
}

impl ToArgs for () {
    fn write(&self, _: &mut fields::ArgumentWords) {}
}

#[doc(hidden)]
#[macro_export]
macro_rules! __options {
    ($(
        $(#[$meta:meta])*
        $vis:vis struct $name:ident {
            $($(#[doc = $doc:literal])* $field:ident: $type:ty $(= $spec:expr $(=> $parse:expr)?)?,)*
        }
    )+) => {$(
        $(#[$meta])*
        #[derive(Debug, Clone)]
        $vis struct $name {
            $($(#[doc = $doc])* pub $field: $type,)*
        }

        impl $name {
            const FIELDS: &'static [$crate::cli::options::fields::Field] = &[
                $($crate::__options!(@field $type, concat!($($doc),*) $(, $spec)?)),*
            ];
        }

        impl $crate::cli::CliOptions for $name {
            const FLAGS: &'static [$crate::cli::CliOption] = &$crate::cli::options::fields::flags::<
                { $crate::cli::options::fields::count($name::FIELDS).flags },
            >($name::FIELDS);
            const POSITIONALS: &'static [$crate::cli::PositionalArg] = &$crate::cli::options::fields::positionals::<
                { $crate::cli::options::fields::count($name::FIELDS).positionals },
            >($name::FIELDS);

            fn read(parsed: &mut $crate::cli::ParsedArgs) -> ::std::result::Result<Self, String> {
                let mut reader = $crate::cli::options::fields::FieldReader::new(Self::FIELDS, parsed);
                Ok($name {
                    $($field: $crate::__options!(@read reader, $type $(, $spec $(, $parse)?)?)?,)*
                })
            }
        }
    )+};
    (#![to_args] $(
        $(#[$meta:meta])*
        $vis:vis struct $name:ident {
            $($(#[doc = $doc:literal])* $field:ident: $type:ty $(= $spec:expr $(=> $parse:expr)?)?,)*
        }
    )+) => {$(
        $crate::__options! {
            $(#[$meta])*
            $vis struct $name {
                $($(#[doc = $doc])* $field: $type $(= $spec $(=> $parse)?)?,)*
            }
        }

        impl $crate::cli::ToArgs for $name {
            fn write(&self, words: &mut $crate::cli::options::fields::ArgumentWords) {
                let mut writer = $crate::cli::options::fields::FieldWriter::new(Self::FIELDS, words);
                $($crate::__options!(@write writer, &self.$field $(, $spec)?);)*
            }
        }
    )+};
    (
        $(#[$meta:meta])*
        $vis:vis enum $name:ident {
            $($(#[doc = $doc:literal])+ $command:literal => $variant:ident $(($type:ty))?,)+
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone)]
        #[allow(clippy::large_enum_variant, reason = "a process has one command line")]
        $vis enum $name {
            $($(#[doc = $doc])+ $variant $(($type))?,)+
        }

        impl $crate::cli::CliOptions for $name {
            #[allow(unused_parens, reason = "a variant without options has the type `()`")]
            const COMMANDS: &'static [$crate::cli::CliSubcommandSpec] = &[
                $($crate::cli::CliSubcommandSpec::of::<($($type)?)>($command, concat!($($doc),+).trim_ascii())),+
            ];

            fn read(parsed: &mut $crate::cli::ParsedArgs) -> ::std::result::Result<Self, String> {
                match parsed.take_positional().unwrap_or_default().as_str() {
                    $($command => Ok($name::$variant $((<$type as $crate::cli::CliOptions>::read(parsed)?))?),)+
                    other => Err(format!("Unknown command {other:?}")),
                }
            }
        }
    };
    (
        $(#[$meta:meta])*
        $vis:vis enum $name:ident {
            $($(#[doc = $doc:literal])+ $variant:ident $(($type:ty))? = $spec:expr,)+
        }
    ) => {
        $(#[$meta])*
        #[derive(Debug, Clone)]
        $vis enum $name {
            $($(#[doc = $doc])+ $variant $(($type))?,)+
        }

        impl $crate::cli::options::fields::OrderedOption for $name {
            const FLAGS: &'static [$crate::cli::CliOption] = &[$($spec.help(concat!($($doc),+).trim_ascii())),+];
            const VARIANTS: &'static [$crate::cli::options::fields::VariantParser<Self>] = &[
                $(|_text| Ok($name::$variant $((<$type as $crate::cli::CliValue>::parse(_text)?))?)),+
            ];
        }
    };
    (@field $type:ty, $doc:expr) => {
        $crate::cli::options::fields::Field::group::<$type>()
    };
    (@field $type:ty, $doc:expr, $spec:expr) => {
        $spec.field::<$type>($doc)
    };
    (@read $reader:ident, $type:ty) => { $reader.group::<$type>() };
    (@read $reader:ident, $type:ty, $spec:expr) => { $reader.value::<$type, _>($crate::cli::CliValue::parse) };
    (@read $reader:ident, $type:ty, $spec:expr, $parse:expr) => { $reader.value::<$type, _>($parse) };
    (@write $writer:ident, $value:expr) => { $writer.group($value) };
    (@write $writer:ident, $value:expr, $spec:expr) => { $writer.value($value) };
}
