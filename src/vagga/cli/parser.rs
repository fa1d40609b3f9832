//! Specializes the shared command-line parser for vagga's options.

use super::table::{GLOBAL, GLOBAL_POSITIONALS, VaggaCliOptionId};

/// The grammar of a vagga command line.
pub type VaggaCommandLineGrammar<'a> = common::cli::CommandLineGrammar<'a, VaggaCliOptionId>;
/// The options and positional arguments of a parsed vagga command line.
pub type ParsedVaggaArgs = common::cli::ParsedArgs<VaggaCliOptionId>;
/// The result of parsing a vagga command line.
pub type VaggaCliParseResult = common::cli::CliParseResult<VaggaCliOptionId>;

/// The grammar of the top-level `vagga` command line.
pub const GLOBAL_GRAMMAR: VaggaCommandLineGrammar<'static> = VaggaCommandLineGrammar {
    program: "vagga",
    about: "",
    flags: GLOBAL,
    positionals: GLOBAL_POSITIONALS,
    stop_at_first_positional: true,
    keep_double_dash: true,
};

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;
    use crate::builtin::BuiltinCommand;
    use crate::table::{ENV, EXCLUDE, ISOLATE_NETWORK, NO_BUILD, ONLY, RUN_MULTI, SUPERVISE, USE_ENV};

    fn words(line: &str) -> Vec<String> {
        line.split_whitespace().map(String::from).collect()
    }

    fn global(line: &str) -> ParsedVaggaArgs {
        match GLOBAL_GRAMMAR.parse(&words(line)) {
            VaggaCliParseResult::Success(parsed) => parsed,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn parse_error(grammar: &VaggaCommandLineGrammar<'_>, line: &str) -> String {
        match grammar.parse(&words(line)) {
            VaggaCliParseResult::UsageError(text) => text,
            other => panic!("{line}: {other:?}"),
        }
    }

    fn builtin(name: &str, line: &str) -> VaggaCliParseResult {
        BuiltinCommand::find_typed(crate::commands::ALL, name)
            .unwrap()
            .parse(&words(line))
    }

    #[test]
    fn options_end_at_the_command() {
        let p = global("-EX=1 --env Y=2 -e Z --no-build cmd --help -x -- y");
        assert_eq!(
            p.options,
            [
                (ENV.key, Some("X=1".into())),
                (ENV.key, Some("Y=2".into())),
                (USE_ENV.key, Some("Z".into())),
                (NO_BUILD.key, None),
            ]
        );
        assert_eq!(p.positionals, ["cmd", "--help", "-x", "--", "y"]);
        assert_eq!(global("-- x").positionals, ["--", "x"]);
        assert_eq!(global("").positionals, [""; 0]);
    }

    #[test]
    fn run_multi_takes_words_up_to_an_option() {
        let p = global("-m a b --no-net");
        assert_eq!(p.values(RUN_MULTI.key), ["a", "b"]);
        assert!(p.has(ISOLATE_NETWORK.key) && p.positionals.is_empty());
        assert_eq!(global("-m").options, []);
        assert_eq!(global("-m a -- b").positionals, ["--", "b"]);
        assert!(parse_error(&GLOBAL_GRAMMAR, "-m --no-build").contains("requires an argument"));
    }

    #[test]
    fn usage_errors_name_the_problem() {
        for (line, part) in [
            ("--x", "vagga: Unknown option --x\n"),
            ("-x", "vagga: Unknown short option \"x\"\n"),
            (
                "--version=3",
                "vagga: Option --version does not accept an argument\n",
            ),
            (
                "-E",
                "vagga: Option [\"-E\", \"--env\", \"--environ\"] requires an argument\n",
            ),
            ("--no-biuld", "hint: Did you mean --no-build?\n"),
        ] {
            let text = parse_error(&GLOBAL_GRAMMAR, line);
            assert!(
                text.starts_with("Usage:\n  vagga [OPTIONS] [COMMAND] [ARGS ...]\n"),
                "{text}"
            );
            assert!(text.contains(part), "{text}");
        }
        let VaggaCliParseResult::UsageError(text) = builtin("version_hash", "a b") else {
            panic!()
        };
        assert_eq!(
            text,
            "Usage:\n  vagga version_hash [OPTIONS] CONTAINER\nvagga version_hash: Unexpected argument b\n"
        );
        let VaggaCliParseResult::UsageError(text) = builtin("version_hash", "") else {
            panic!()
        };
        assert!(
            text.ends_with("vagga version_hash: Argument container is required\n"),
            "{text}"
        );
    }

    #[test]
    fn help_lists_every_option() {
        let VaggaCliParseResult::Help(text) = GLOBAL_GRAMMAR.parse(&words("--no-build -h")) else {
            panic!()
        };
        for name in GLOBAL.iter().flat_map(|f| f.names) {
            assert!(text.contains(name), "{name}");
        }
        assert_eq!(text, GLOBAL_GRAMMAR.help());
        assert!(
            text.contains("\nPositional arguments:\n  command               A project command or"),
            "{text}"
        );
        assert!(
            text.contains("\nOptional arguments:\n  -h,--help             Show this"),
            "{text}"
        );
        assert!(text.lines().all(|l| l.len() <= 79), "{text}");
    }

    #[test]
    fn run_passes_everything_after_the_container() {
        let VaggaCliParseResult::Success(p) = builtin("run", "-W --no-build bb sh -c -- x") else {
            panic!()
        };
        assert!(p.options.len() == 2 && p.has(NO_BUILD.key));
        assert_eq!(p.positionals, ["bb", "sh", "-c", "--", "x"]);
        assert!(matches!(
            builtin("run", "--writeable bb true"),
            VaggaCliParseResult::Success(_)
        ));
        assert!(matches!(builtin("run", ""), VaggaCliParseResult::UsageError(_)));
    }

    #[test]
    fn only_and_exclude_accept_multiple_values() {
        let grammar = VaggaCommandLineGrammar {
            program: "vagga s",
            about: "",
            flags: SUPERVISE,
            positionals: &[],
            stop_at_first_positional: false,
            keep_double_dash: false,
        };
        let VaggaCliParseResult::Success(p) =
            grammar.parse(&words("--only a b --no-build --exclude c --only d"))
        else {
            panic!()
        };
        assert_eq!(p.values(ONLY.key), ["a", "b", "d"]);
        assert_eq!(p.values(EXCLUDE.key), ["c"]);
        assert!(parse_error(&grammar, "x").contains("Unexpected argument x"));
        assert!(parse_error(&grammar, "--only --exclude x").contains("requires an argument"));
    }

    proptest! {
        #[test]
        fn never_panics(args in proptest::collection::vec("(-{0,3}[a-zA-Zé=]{0,3}|--env(=.?)?|.{0,5})", 0..6)) {
            let _ = GLOBAL_GRAMMAR.parse(&args);
            for b in crate::commands::ALL {
                let _ = b.parse(&args);
            }
        }
    }
}
