//! Tests for the docopt parser: matching rules, environment variables and pathological input.

use proptest::prelude::*;

use super::variables::escape;
use super::*;

fn words(line: &str) -> Vec<String> {
    line.split_whitespace().map(String::from).collect()
}

fn document(text: &str) -> DocoptSpec {
    DocoptSpec::new("t", None, text, BuiltinOptionSet::Common).unwrap()
}

fn read(text: &str, line: &str) -> Result<DocoptValues, String> {
    match document(text).parse_args("t", &words(line))? {
        DocoptValuesOrHelp::Values(values) => Ok(values),
        DocoptValuesOrHelp::Help(_) => Err("help".to_string()),
    }
}

fn var(values: &DocoptValues, name: &str) -> String {
    let found = values.variables.iter().find(|(n, _)| n == name);
    found
        .map(|(_, v)| v.clone())
        .unwrap_or_else(|| "unset".to_string())
}

fn accepts(text: &str, line: &str) -> bool {
    read(text, line).is_ok()
}

const EXAMPLE_USAGE: &str = "\
Usage: vagga t [options] [<files>...]

Options:
  -k, --keyword <expr>  Only matching tests [default: smoke]
  -v, --verbose         Say more
";

#[test]
fn documented_example_sets_expected_variables() {
    let args = ["-v".to_string(), "a b.py".to_string()];
    let Ok(DocoptValuesOrHelp::Values(v)) = document(EXAMPLE_USAGE).parse_args("t", &args) else {
        panic!("does not fit");
    };
    for (name, value) in [
        ("VAGGAOPT_VERBOSE", "true"),
        ("VAGGACLI_VERBOSE", "--verbose"),
        ("VAGGAOPT_KEYWORD", "smoke"),
        ("VAGGACLI_KEYWORD", "--keyword smoke"),
        ("VAGGAOPT_FILES", "a b.py"),
        ("VAGGACLI_FILES", " 'a b.py'"),
        ("VAGGAOPT_T", "true"),
        ("VAGGACLI_T", "t"),
        ("VAGGAOPT_HELP", ""),
        ("VAGGACLI_HELP", ""),
    ] {
        assert_eq!(var(&v, name), value, "{name}");
    }
    assert_eq!(v.variables.len(), 10);
}

#[test]
fn accepts_all_option_value_syntaxes() {
    let text =
        "Usage: vagga t [options]\n\nOptions:\n  -F, --first <x>  One\n  --second X  Two\n  -t=<n>  Three\n";
    let v = read(text, "-Fhello --second world -t 3").unwrap();
    assert_eq!(var(&v, "VAGGAOPT_FIRST"), "hello");
    assert_eq!(var(&v, "VAGGACLI_FIRST"), "--first hello");
    assert_eq!(var(&v, "VAGGAOPT_SECOND"), "world");
    assert_eq!(var(&v, "VAGGACLI_T"), "-t 3");
    let v = read(text, "--first=xxx").unwrap();
    assert_eq!(var(&v, "VAGGAOPT_FIRST"), "xxx");
    assert_eq!(var(&v, "VAGGAOPT_SECOND"), "");
    assert_eq!(
        read(text, "--first").unwrap_err(),
        "Flag '--first' needs a value."
    );
    assert!(!accepts(text, "--first a --first b"));
    assert!(!accepts(text, "extra"));
}

#[test]
fn repeated_flags_are_counted() {
    let text = "Usage: vagga t [options]\n\nOptions:\n  -v, --verbose ...  Say more\n  -f ...   Force\n";
    let v = read(text, "-vvvv --verbose -ff").unwrap();
    assert_eq!(var(&v, "VAGGAOPT_VERBOSE"), "5");
    assert_eq!(
        var(&v, "VAGGACLI_VERBOSE"),
        "--verbose --verbose --verbose --verbose --verbose"
    );
    assert_eq!(var(&v, "VAGGACLI_F"), "-ff");
    assert_eq!(var(&read(text, "").unwrap(), "VAGGAOPT_VERBOSE"), "");
    let usage_only = "Usage: vagga t [-v...] [-xx]";
    let v = read(usage_only, "-v -xvx").unwrap();
    assert_eq!(
        (var(&v, "VAGGAOPT_V"), var(&v, "VAGGAOPT_X")),
        ("2".into(), "2".into())
    );
}

#[test]
fn repeated_values_repeat_the_name() {
    let text = "Usage: vagga t [options] [<x>...]\n\nOptions:\n  --test <n> ...  Names [default: p q]\n";
    let v = read(text, "--test a --test=it's b").unwrap();
    assert_eq!(var(&v, "VAGGAOPT_TEST"), "a it's");
    assert_eq!(var(&v, "VAGGACLI_TEST"), r#"--test a --test 'it'"'"'s'"#);
    assert_eq!(var(&v, "VAGGACLI_X"), " b");
    let v = read(text, "").unwrap();
    assert_eq!(var(&v, "VAGGACLI_TEST"), "--test p --test q");
    assert_eq!(var(&v, "VAGGACLI_X"), "");
}

#[test]
fn words_are_escaped_for_the_shell() {
    for (word, escaped) in [
        ("", "''"),
        ("a1@%+=:,./-", "a1@%+=:,./-"),
        ("a_b", "'a_b'"),
        ("a b", "'a b'"),
        ("it's", r#"'it'"'"'s'"#),
        ("$x", "'$x'"),
        ("é", "'é'"),
    ] {
        assert_eq!(escape(word), escaped);
    }
}

#[test]
fn help_needs_options_in_some_usage_line() {
    for arg in ["--help", "-h"] {
        match document(EXAMPLE_USAGE).parse_args("t", &words(arg)) {
            Ok(DocoptValuesOrHelp::Help(text)) => {
                assert!(text.starts_with("vagga t\n\nUsage: vagga t [options]"), "{text}");
                assert!(
                    text.ends_with("Common options:\n  -h, --help  Show this help and exit\n"),
                    "{text}"
                );
            }
            other => panic!("{other:?}"),
        }
    }
    assert!(matches!(
        document("Usage: vagga t [options] <x>").parse_args("t", &words("-h")),
        Ok(DocoptValuesOrHelp::Help(_))
    ));
    assert_eq!(
        read("Usage: vagga t [<x>]", "--help").unwrap_err(),
        "Invalid arguments."
    );
}

#[test]
fn user_defined_h_overrides_builtin_help() {
    let text = "Usage: vagga t [options]\n\nOptions:\n  -h, --host <h>  Where\n";
    let v = read(text, "-h here").unwrap();
    assert_eq!(var(&v, "VAGGAOPT_HOST"), "here");
    assert_eq!(read(text, "--help").unwrap_err(), "help");
}

#[test]
fn unknown_flags_are_named_with_a_suggestion() {
    assert_eq!(
        read(EXAMPLE_USAGE, "--bad-arg").unwrap_err(),
        "Unknown flag: '--bad-arg'"
    );
    assert_eq!(
        read(EXAMPLE_USAGE, "--keywrd").unwrap_err(),
        "Unknown flag: '--keywrd'. Did you mean '--keyword'?"
    );
    assert_eq!(read(EXAMPLE_USAGE, "-z").unwrap_err(), "Unknown flag: '-z'");
    assert!(read(EXAMPLE_USAGE, "--verb").is_err(), "no abbreviations");
}

#[test]
fn parses_builtin_supervise_options() {
    let d = DocoptSpec::new(
        "t",
        Some("Text"),
        "Usage: vagga t [options] <c>",
        BuiltinOptionSet::Supervise,
    )
    .unwrap();
    let Ok(DocoptValuesOrHelp::Values(v)) = d.parse_args("t", &words("--only a --only b --exclude=c x"))
    else {
        panic!("does not fit");
    };
    assert_eq!(v.only, ["a", "b"]);
    assert_eq!(v.exclude, ["c"]);
    assert_eq!(var(&v, "VAGGAOPT_ONLY"), "a b");
    assert_eq!(var(&v, "VAGGAOPT_C"), "x");
    assert_eq!(d.option_names(), ["-h", "--help", "--only", "--exclude"]);
    assert!(d.help().starts_with("Text\n\nUsage:"));
}

#[test]
fn groups_alternatives_and_commands() {
    let text =
        "Usage:\n  vagga t add <name> [--force]\n  vagga t (del|rm) <name>...\n  vagga t list [-a | -b]\n";
    assert!(accepts(text, "add x --force"));
    assert!(accepts(text, "--force add x"));
    assert!(!accepts(text, "add"));
    assert!(!accepts(text, "del --force x"));
    let v = read(text, "rm x y").unwrap();
    assert_eq!(var(&v, "VAGGAOPT_NAME"), "x y");
    assert_eq!(
        (var(&v, "VAGGAOPT_RM"), var(&v, "VAGGAOPT_DEL")),
        ("true".into(), "".into())
    );
    assert!(accepts(text, "list -b"));
    assert!(!accepts(text, "list -ab"));
    assert!(!accepts(text, "other"));
    assert_eq!(document(text).usage(), text.trim_end());
}

#[test]
fn alternatives_share_a_flag_with_two_names() {
    let text = "Usage:\n  vagga t [--watch|-w]\n\nOptions:\n  --watch, -w          enable watch\n";
    assert_eq!(var(&read(text, "-w").unwrap(), "VAGGACLI_WATCH"), "--watch");
    assert!(accepts(text, "--watch") && accepts(text, ""));
}

#[test]
fn double_dash_ends_options() {
    let text = "Usage:\n  vagga t [options] [--tests=<tests>] [--] [<rest>...]\n\nOptions:\n  --tests=<tests>   Tests to run\n  <rest>  Words\n";
    let v = read(text, "--tests=a -- -x --y").unwrap();
    assert_eq!(var(&v, "VAGGAOPT_TESTS"), "a");
    assert_eq!(var(&v, "VAGGACLI_REST"), " -x --y");
    assert_eq!(var(&v, "VAGGAOPT___"), "true");
    assert_eq!(
        var(&read("Usage: vagga t [<x>]", "-- -v").unwrap(), "VAGGAOPT_X"),
        "-v"
    );
    assert!(accepts("Usage: vagga t -- <x>", "-- y"));
    assert!(!accepts("Usage: vagga t -- <x>", "y"));
    assert!(accepts("Usage: vagga t --", "--"));
    assert!(accepts("Usage: vagga t [-]", "-"));
}

#[test]
fn optional_brackets_hold_independent_items() {
    let text = "Usage: vagga t [<x> <y>] [(a b)]";
    assert!(accepts(text, "1") && accepts(text, "1 2") && accepts(text, "1 a b"));
    assert!(!accepts("Usage: vagga t [(a b)]", "a"));
}

#[test]
fn repetition_of_empty_match_terminates() {
    for text in [
        "Usage: vagga t [options]...",
        "Usage: vagga t [[<x>]...]...",
        "Usage: vagga t ()...",
    ] {
        assert!(accepts(text, ""), "{text}");
    }
    assert!(!accepts("Usage: vagga t [[-a]...]...", "x"));
}

#[test]
fn accepts_long_argument_lists() {
    let args: Vec<String> = (0..60_000).map(|n| n.to_string()).collect();
    assert!(
        document("Usage: vagga t [options] <x>...")
            .parse_args("t", &args)
            .is_ok()
    );
}

#[test]
fn ambiguous_pattern_exhausts_step_budget() {
    let text = format!("Usage: vagga t {} end", "(<x>...)... ".repeat(12));
    let args: Vec<String> = (0..40).map(|n| n.to_string()).collect();
    assert!(document(&text).parse_args("t", &args).is_err());
}

#[test]
fn invalid_usage_texts_have_specific_errors() {
    let deep = format!("Usage: vagga t {}", "[".repeat(5000));
    for (text, part) in [
        ("Options: -x", "no `Usage:` section"),
        ("Usage:\n\n", "no usage line"),
        ("Usage: vagga t [<x>", "`]` is missing"),
        ("Usage: vagga t <x>]", "closing bracket"),
        ("Usage: vagga ... t", "must follow an argument"),
        ("Usage: vagga t <x", "`<` without `>`"),
        (
            "Usage: vagga t [options]\n\n  -x words here",
            "neither ARG nor <arg>",
        ),
        ("Usage: vagga t [options]\n\n  -x  A\n  -x  B", "described twice"),
        (
            "Usage: vagga t [options]\n\n  -x  A [default: 1]",
            "takes no value",
        ),
        (
            "Usage: vagga t --y\n\n  --y <x>  A",
            "value of \"--y\" is missing",
        ),
        (deep.as_str(), "nested more than"),
    ] {
        let error = DocoptSpec::new("t", None, text, BuiltinOptionSet::Common).unwrap_err();
        assert!(error.contains(part), "{text:.40}: {error}");
    }
}

#[test]
fn usage_lines_continue_and_options_may_follow_directly() {
    let text = "usage: vagga t [options]\n           <x>\nOptions:\n  -a  A\n";
    assert!(accepts(text, "-a 1"));
    assert!(!accepts(text, "-a"));
}

#[test]
fn explicit_option_next_to_options_shortcut_is_required() {
    let text = "Usage: vagga t [options] --name=<n>\n\nOptions:\n  --name=<n>  Name\n  -q  Quiet\n";
    assert!(accepts(text, "-q --name x"));
    assert!(!accepts(text, "-q"));
}

proptest! {
    #[test]
    fn arbitrary_usage_text_does_not_panic(text in "(?s)(.{0,20}usage: vagga t)?[-a-cA-C<>\\[\\]()|. =:\n]{0,60}(options|\\[default: x\\]|[^\0]){0,5}",
                      args in proptest::collection::vec("[-a-c=é ]{0,5}", 0..6)) {
        if let Ok(d) = DocoptSpec::new("t", Some("- x"), &text, BuiltinOptionSet::Supervise) {
            let _ = d.parse_args("t", &args);
            let _ = d.option_names();
        }
    }

    #[test]
    fn grammatical_texts_are_accepted(items in proptest::collection::vec(
        prop_oneof![Just("[options]"), Just("<x>..."), Just("[-a]"), Just("(b|[c])"), Just("--d=<e>"), Just("[--]")], 0..12),
        args in proptest::collection::vec("-a|b|c|--d=1|--|x", 0..8)) {
        let text = format!("Usage: vagga t {}\n\n  -f  F\n", items.join(" "));
        let d = DocoptSpec::new("t", None, &text, BuiltinOptionSet::Common).unwrap();
        let _ = d.parse_args("t", &args);
    }

    #[test]
    fn shell_escaping_round_trips(word in "[^\0]{0,20}") {
        let text = escape(&word);
        // Inside the outer quotes, every quote belongs to an escape sequence.
        let inner = text.strip_prefix('\'').and_then(|t| t.strip_suffix('\''));
        let unescaped = inner.map_or(text.clone(), |t| t.replace("'\"'\"'", "'"));
        prop_assert_eq!(unescaped, word);
    }
}
