use std::path::PathBuf;
use std::time::Duration;

use crate::cli::{
    CliOption, CliOptions, CliProgramSpec, PositionalArgArity, ToArgs, flag, number_in, option, options,
    positional,
};

const KEY: CliOption = option(&["--key"], "FILE").help("Private key");

options! {
    #![to_args]

    #[derive(PartialEq)]
    struct Connection {
        /// Address of a node;
        /// may be repeated
        to: Vec<String> = option(&["--to"], "ADDRESS"),
        key: Option<PathBuf> = KEY,
        /// Name of the application
        application: String = positional("APP"),
    }

    #[derive(PartialEq)]
    struct Logs {
        /// Keep printing
        follow: bool = flag(&["-f", "--follow"]),
        connection: Connection,
        /// Number of lines
        tail: u16 = option(&["-n", "--tail"], "N").default("100") => |text| number_in(text, 1..=999),
        /// Timeout
        wait: Option<Duration> = option(&["--wait"], "DURATION"),
        /// Services
        services: Vec<String> = positional("SERVICE"),
    }
}

options! {
    #[derive(PartialEq)]
    enum Compression {
        /// Use gzip
        Gzip = flag(&["-z"]),
        /// Use zstd at this level
        Zstd(u32) = option(&["--zstd"], "LEVEL"),
    }
}

options! {
    struct Pack {
        compressions: Vec<Compression>,
        /// Output file
        output: PathBuf = option(&["-o", "--output"], "FILE"),
    }
}

options! {
    enum Command {
        /// Print the output
        "logs" => Logs(Logs),
        /// Write an archive
        "pack" => Pack(Pack),
        /// Do nothing
        "idle" => Idle,
    }
}

fn parse(line: &str) -> Result<Command, String> {
    let words = line.split_whitespace().map(Into::into).collect();
    let mut parsed = CliProgramSpec::of::<Command>("tool", "")
        .parse_words(words)
        .unwrap();
    Command::read(&mut parsed)
}

fn logs(line: &str) -> Logs {
    match parse(&format!("logs {line}")) {
        Ok(Command::Logs(logs)) => logs,
        other => panic!("{line}: {other:?}"),
    }
}

#[test]
fn groups_keep_their_position_and_types_give_the_arity() {
    let flags = Vec::from_iter(Logs::FLAGS.iter().map(|flag| (flag.long_name(), flag.help)));
    let expected = [
        ("--follow", "Keep printing"),
        ("--to", "Address of a node; may be repeated"),
        ("--key", "Private key"),
        ("--tail", "Number of lines"),
        ("--wait", "Timeout"),
    ];
    assert_eq!(flags, expected);
    let arities = Vec::from_iter(Logs::POSITIONALS.iter().map(|argument| argument.arity));
    assert_eq!(arities, [PositionalArgArity::Required, PositionalArgArity::Rest]);
}

#[test]
fn reads_defaults_last_values_and_lists() {
    let plain = logs("shop");
    assert_eq!((plain.follow, plain.tail, plain.wait), (false, 100, None));
    let full = logs("shop web --to a -fn0 --tail 7 db --to=b --wait 2m");
    assert_eq!((full.follow, full.tail), (true, 7));
    assert_eq!(full.wait, Some(Duration::from_mins(2)));
    assert_eq!(full.connection.to, ["a", "b"]);
    assert_eq!(full.connection.application, "shop");
    assert_eq!(full.services, ["web", "db"]);
    assert!(matches!(parse("idle"), Ok(Command::Idle)));
}

#[test]
fn errors_name_the_option_and_its_value() {
    for (line, message) in [
        ("logs shop -n 0", "--tail 0: expected a number from 1 to 999"),
        ("pack -o a --zstd x", "--zstd x: expected a number"),
        ("pack", "--output is required"),
    ] {
        assert_eq!(parse(line).unwrap_err(), message);
    }
}

#[test]
fn ordered_options_keep_their_order() {
    let Ok(Command::Pack(pack)) = parse("pack --zstd 3 -o a -z") else {
        panic!()
    };
    assert_eq!(pack.compressions, [Compression::Zstd(3), Compression::Gzip]);
    assert_eq!(pack.output, PathBuf::from("a"));
}

#[test]
fn written_arguments_parse_to_the_same_value() {
    for line in [
        "shop",
        "--follow --to a --to -b --key k --tail 7 --wait 90s shop web",
        "--wait 1500ms -- shop -x",
    ] {
        assert_eq!(logs(line).to_args().join(" "), line);
    }
}
