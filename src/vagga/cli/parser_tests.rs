//! Tests of vagga's command lines.

use common::cli::{CliOptions, CommandLineGrammar, EarlyExit};
use proptest::prelude::*;
use vagga_base::options::ContainerRebuildPolicy;

use crate::builtin::BuiltinCommand;
use crate::commands::ALL;
use crate::table::{GLOBAL_GRAMMAR, GlobalOptions, GroupOptions};

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(String::from).collect()
}

fn global(line: &str) -> GlobalOptions {
    GLOBAL_GRAMMAR.read(&words(line)).unwrap()
}

fn parse_error(grammar: &CommandLineGrammar<'_>, line: &str) -> String {
    match grammar.read::<()>(&words(line)) {
        Err(EarlyExit::UsageError(text)) => text,
        other => panic!("{line}: {other:?}"),
    }
}

fn builtin_error(name: &str, line: &str) -> String {
    match BuiltinCommand::find_typed(ALL, name)
        .unwrap()
        .read::<()>(&words(line))
    {
        Err(EarlyExit::UsageError(text)) => text,
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn options_end_at_the_command() {
    let options = global("-EX=1 --env Y=2 -e Z --no-build cmd --help -x -- y");
    assert_eq!(
        options.globals.environ,
        [("X".into(), Some("1".into())), ("Y".into(), Some("2".into()))]
    );
    assert_eq!(options.globals.use_env, ["Z"]);
    assert_eq!(options.globals.build_mode, ContainerRebuildPolicy::NoBuild);
    assert_eq!(options.command.unwrap(), "cmd");
    assert_eq!(options.args, ["--help", "-x", "--", "y"]);
    assert_eq!(global("-- x").command.unwrap(), "--");
    assert_eq!(global("").command, None);
}

#[test]
fn run_multi_takes_words_up_to_an_option() {
    let options = global("-m a b --no-net");
    assert_eq!(options.globals.run_multi, ["a", "b"]);
    assert!(options.globals.isolate_network && options.command.is_none());
    assert!(global("-m").given.is_empty());
    assert_eq!(global("-m a -- b").args, ["b"]);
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
    assert_eq!(
        builtin_error("version_hash", "a b"),
        "Usage:\n  vagga version_hash [OPTIONS] CONTAINER\nvagga version_hash: Unexpected argument b\n"
    );
    assert!(
        builtin_error("version_hash", "").ends_with("vagga version_hash: Argument container is required\n")
    );
}

#[test]
fn help_lists_every_option() {
    assert_eq!(
        GLOBAL_GRAMMAR.read::<()>(&words("--no-build -h")),
        Err(EarlyExit::Help)
    );
    let text = crate::help::with_options();
    for name in GlobalOptions::FLAGS.iter().flat_map(|f| f.names) {
        assert!(text.contains(name), "{name}");
    }
    assert!(
        text.contains("precede the command:\n  -h,--help             Show this"),
        "{text}"
    );
    assert!(text.lines().all(|l| l.len() <= 79), "{text}");
}

#[test]
fn only_and_exclude_accept_multiple_values() {
    let grammar = CommandLineGrammar::of::<GroupOptions>("vagga s");
    let options: GroupOptions = grammar
        .read(&words("--only a b --no-build --exclude c --only d"))
        .unwrap();
    assert_eq!(options.only, ["a", "b", "d"]);
    assert_eq!(options.exclude, ["c"]);
    assert!(parse_error(&grammar, "x").contains("Unexpected argument x"));
    assert!(parse_error(&grammar, "--only --exclude x").contains("requires an argument"));
}

proptest! {
    #[test]
    fn never_panics(args in proptest::collection::vec("(-{0,3}[a-zA-Zé=]{0,3}|--env(=.?)?|.{0,5})", 0..6)) {
        let _ = GLOBAL_GRAMMAR.read::<GlobalOptions>(&args);
        for builtin in ALL {
            let _ = builtin.read::<()>(&args);
        }
    }
}
