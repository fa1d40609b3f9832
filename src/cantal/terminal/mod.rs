//! The `cantal` command-line client. It queries an agent over HTTP and keeps no state of its own.

mod ask;
mod chart;
mod select;
mod show;
mod top;

use std::fmt::Write;
use std::net::SocketAddr;
use std::os::fd::AsFd;
use std::time::Duration;

use serde_json::{json, Value as Json};

use super::query::is_size;
use crate::cli::columns::aligned_table;
use crate::cli::columns::Align::{Left, Right};
use crate::cli::output::{complain, print, redraw};
use crate::cli::{Arity, Command, Flag, Manual, Offer, Parsed, Positional, Tool};
use crate::sys::tty;
use ask::Agent;
use chart::{amount, bytes, chart, clean, spark};
use select::Select;

/// Time between two screen updates.
const PAUSE: Duration = Duration::from_secs(2);
/// The exit code for UNKNOWN in the Nagios plugin convention.
const UNKNOWN: i32 = 3;

/// A command-line option of the `cantal` client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum Key {
    /// `--agent`
    Agent,
    /// `--json`
    Json,
    /// `--last`
    Last,
    /// `--rate`
    Rate,
    /// `--by`
    By,
    /// `--sum`
    Sum,
    /// `--cluster-key`
    Secret,
}

const AGENT: Flag<Key> = Flag::new(
    Key::Agent,
    &["-a", "--agent"],
    "Address of the agent (default 127.0.0.1:22682)",
)
.takes("addr");
const JSON: Flag<Key> = Flag::new(Key::Json, &["--json"], "Print JSON");
const COMMON: &[Flag<Key>] = &[AGENT, JSON];
const SECRET: Flag<Key> = Flag::new(
    Key::Secret,
    &["--cluster-key"],
    "File with the cluster key, if the cluster uses one (default /etc/orchestration.key)",
)
.takes("file");
const SERIES: &[Flag<Key>] = &[
    AGENT,
    JSON,
    Flag::new(
        Key::Last,
        &["-l", "--last"],
        "Time range to show, such as 10m, up to one day; ranges over one hour have a resolution of 30 seconds",
    )
    .takes("duration"),
    Flag::new(
        Key::Rate,
        &["-r", "--rate"],
        "Show the rate of change per second, for counters",
    ),
    Flag::new(Key::Sum, &["-s", "--sum"], "Sum all matching series"),
    Flag::new(
        Key::By,
        &["-b", "--by"],
        "Sum the series by this label, such as cgroup",
    )
    .takes("name"),
];
const METRIC: &[Positional] = &[
    Positional {
        name: "metric",
        arity: Arity::Required,
        help: "Metric name, or a regular expression such as 'cpu.*'",
        offer: Offer::Nothing,
    },
    Positional {
        name: "name=value",
        arity: Arity::Rest,
        help: "Select only the series with this label, such as device=sda",
        offer: Offer::Nothing,
    },
];

const ADDRESS: &[Positional] = &[Positional {
    name: "addr",
    arity: Arity::Required,
    help: "Address of the node's agent, such as 10.1.0.2:22682",
    offer: Offer::Nothing,
}];
const HOST: &[Positional] = &[Positional {
    name: "host",
    arity: Arity::Required,
    help: "Name, machine ID or address of the node",
    offer: Offer::Nothing,
}];

/// The command-line definition of `cantal`.
pub const TOOL: Tool<Key> = Tool {
    commands: &[
        Command { name: "top", about: "Show resource usage and the busiest processes and cgroups", flags: COMMON, positionals: &[] },
        Command { name: "query", about: "Print metric values", flags: SERIES, positionals: METRIC },
        Command { name: "watch", about: "Show a live chart of a metric", flags: SERIES, positionals: METRIC },
        Command { name: "peers", about: "List the other nodes of the cluster", flags: COMMON, positionals: &[] },
        Command { name: "add-host", about: "Add a node to the cluster", flags: &[AGENT, SECRET], positionals: ADDRESS },
        Command { name: "remove-host", about: "Remove a stopped or unreachable node from the cluster", flags: &[AGENT, SECRET], positionals: HOST },
        Command { name: "login", about: "Print a login URL for the web UI, which allows adding and removing nodes for 12 hours", flags: &[AGENT, SECRET], positionals: &[] },
        Command { name: "alerts", about: "List firing alerts, with the output and exit codes of a Nagios plugin", flags: COMMON, positionals: &[] },
        Command {
            name: "show",
            about: "Print the metrics in a file or of a process, without an agent",
            flags: &[JSON],
            positionals: &[Positional { name: "file-or-pid", arity: Arity::Rest, help: "A .values file or a process ID", offer: Offer::Files }],
        },
    ],
    version_names: &["-V", "--version"],
    manual: Manual {
        section: 1,
        description: &[
            "Queries the local cantal-agent(8), or the agent at --agent. The default output is meant for people; use --json in scripts.",
            "A file or process ID without a command is short for show, as in: cantal /run/shop.values.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                ("0", "Success. For alerts: no alert is firing."),
                ("1", "The command failed. For alerts: only warnings are firing."),
                ("2", "Invalid usage. For alerts: a critical alert is firing."),
                ("3", "For alerts: the agent is unreachable."),
            ],
        )],
        see_also: &["cantal-agent(8)"],
    },
    ..Tool::new("cantal", "shows the metrics, alerts and peers of a cantal agent")
};

/// Message shown when a query matches no series.
const NO_SERIES: &str = "no matching series; check the metric name and labels\n";

/// Entry point of `cantal`. Returns the exit code.
pub fn main() -> i32 {
    let mut args: Vec<_> = std::env::args_os().skip(1).collect();
    let is_command =
        |word: &str| word.starts_with('-') || TOOL.commands.iter().any(|command| command.name == word);
    if args
        .first()
        .is_some_and(|first| !first.to_str().is_some_and(is_command))
    {
        args.insert(0, "show".into());
    }
    let parsed = match crate::sys::start::begin().map(|()| TOOL.read(args)) {
        Ok(Ok(parsed)) => parsed,
        Ok(Err(exit)) => return exit,
        Err(e) => return TOOL.fatal(&format!("cannot open /dev/null: {e}")),
    };
    let name = parsed.positionals.first().map_or("", String::as_str);
    let done = match name {
        "show" => show::run(
            parsed.positionals.get(1..).unwrap_or_default(),
            parsed.has(Key::Json),
        ),
        _ => Agent::new(parsed.last(Key::Agent), parsed.last(Key::Secret))
            .and_then(|agent| run(name, &agent, &parsed)),
    };
    done.unwrap_or_else(|e| {
        complain(&format!("cantal: {e}\n"));
        if name == "alerts" {
            UNKNOWN
        } else {
            1
        }
    })
}

fn run(name: &str, agent: &Agent, parsed: &Parsed<Key>) -> Result<i32, String> {
    let json = parsed.has(Key::Json);
    match name {
        "top" => again(json, || top::text(agent, json)),
        "query" => {
            let answer = Select::new(parsed)?.ask(agent)?;
            let text = if json { line(&answer) } else { table(&answer) };
            if text.is_empty() {
                complain(NO_SERIES);
            }
            say(&text)
        }
        "watch" => {
            let select = Select::new(parsed)?.with_time();
            again(json, || {
                let answer = select.ask(agent)?;
                Ok(if json { line(&answer) } else { picture(&answer) })
            })
        }
        "peers" => agent
            .get("/all_peers.json")
            .and_then(|answer| say(&if json { line(&answer) } else { peers(&answer) })),
        "add-host" => {
            let address = parsed.positionals.get(1).map_or("", String::as_str);
            if address.parse::<SocketAddr>().is_err() {
                return Err(format!(
                    "{address}: expected an IP address and port, such as 10.1.0.2:22682"
                ));
            }
            agent.post("/add_host.json", &json!({ "addr": address }))?;
            Ok(0)
        }
        "remove-host" => {
            agent.post("/v2/peers/remove", &json!({ "host": parsed.positionals.get(1) }))?;
            Ok(0)
        }
        "login" => say(&format!("{}\n", agent.login()?)),
        _ => alerts(&agent.get("/v2/alerts")?, json),
    }
}

fn say(text: &str) -> Result<i32, String> {
    print(text).map(|()| 0).map_err(unwritten)
}

fn unwritten(e: std::io::Error) -> String {
    format!("cannot write to stdout: {e}")
}

fn line(answer: &Json) -> String {
    format!("{answer}\n")
}

/// Prints the output of `render` once. On a terminal, and unless `json` is set, redraws it until interrupted.
fn again(json: bool, text: impl Fn() -> Result<String, String>) -> Result<i32, String> {
    if json || !tty::is_terminal(std::io::stdout().as_fd()) {
        return text().and_then(|text| say(&text));
    }
    loop {
        redraw(&text()?).map_err(unwritten)?;
        std::thread::sleep(PAUSE);
    }
}

/// Returns the width and height of the terminal.
fn size() -> (usize, usize) {
    let size = tty::size(std::io::stdout().as_fd());
    size.map_or((100, 30), |(width, height)| {
        (usize::from(width).max(40), usize::from(height).max(10))
    })
}

/// Formats the labels of a series as `name=value` pairs.
fn name(key: &Json) -> String {
    let pairs = key.as_object().into_iter().flatten();
    let pairs = pairs.map(|(name, value)| format!("{name}={}", clean(value.as_str().unwrap_or_default())));
    pairs.collect::<Vec<_>>().join(" ")
}

fn list<'a>(answer: &'a Json, name: &str) -> &'a [Json] {
    answer
        .get(name)
        .and_then(Json::as_array)
        .map_or(&[], Vec::as_slice)
}

/// Returns the values of a series, oldest first.
fn values(series: &Json) -> Vec<Option<f64>> {
    list(series, "values").iter().rev().map(Json::as_f64).collect()
}

/// Returns the function that formats the values of a series, as byte sizes or as plain numbers.
fn writer(key: &Json) -> fn(f64) -> String {
    if key["metric"].as_str().is_some_and(is_size) {
        bytes
    } else {
        amount
    }
}

/// Renders one line per series: the latest value, a sparkline if the response has a history, and the labels.
fn table(answer: &Json) -> String {
    let mut lines: Vec<String> = Vec::new();
    for tip in list(answer, "tips") {
        let value = tip.get("value").and_then(Json::as_f64);
        lines.push(format!(
            "{:>10}  {}",
            value.map_or("-".into(), writer(&tip["key"])),
            name(&tip["key"])
        ));
    }
    for state in list(answer, "states") {
        // A `since` of 0 means that no state is set, although the old text may still be present.
        let text = state["text"].as_str().filter(|_| state["since"] != 0);
        lines.push(format!(
            "{:>10}  {}",
            text.map_or("-".into(), clean),
            name(&state["key"])
        ));
    }
    for series in list(answer, "series") {
        let values = values(series);
        let last = values
            .iter()
            .rev()
            .flatten()
            .next()
            .map_or("-".into(), |value| writer(&series["key"])(*value));
        lines.push(format!(
            "{last:>10}  {}  {}",
            spark(&values, 40),
            name(&series["key"])
        ));
    }
    lines.sort_by(|a, b| a.get(10..).cmp(&b.get(10..)));
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Renders a chart for each series, as many as fit on the screen.
fn picture(answer: &Json) -> String {
    let (width, height) = size();
    let series = list(answer, "series");
    let rows = (height / series.len().clamp(1, 4)).saturating_sub(3).clamp(3, 20);
    let shown = series.iter().take(height / (rows + 2));
    let all = shown.map(|one| {
        format!(
            "{}\n{}\n",
            name(&one["key"]),
            chart(&values(one), width, rows, writer(&one["key"]))
        )
    });
    let text: String = all.collect();
    if text.is_empty() {
        NO_SERIES.into()
    } else {
        text
    }
}

fn peers(answer: &Json) -> String {
    let mut rows = Vec::new();
    for peer in list(answer, "peers") {
        let alive = match (&peer["is_alive"], &peer["has_left"]) {
            (Json::Bool(true), _) => "alive",
            (_, Json::Bool(true)) => "left",
            _ => "unreachable",
        };
        // Keep the space, because scripts parse the number and its unit as two fields.
        let took = peer["roundtrip"]
            .as_u64()
            .map_or("-".into(), |ms| format!("{ms} ms"));
        let (name, address) = (&peer["name"], &peer["primary_addr"]);
        let [name, address] = [name, address].map(|text| clean(text.as_str().unwrap_or("-")));
        rows.push([alive.into(), took, address, name]);
    }
    for host in list(answer, "pending") {
        let address = clean(host["addr"].as_str().unwrap_or_default());
        rows.push(["pending".into(), "-".into(), address, String::new()]);
    }
    if rows.is_empty() {
        return "no other nodes are known\n".into();
    }
    // Scripts expect one line per peer, so only a terminal gets the header.
    if tty::is_terminal(std::io::stdout().as_fd()) {
        rows.insert(0, ["STATE", "RTT", "ADDRESS", "NAME"].map(String::from));
    }
    aligned_table([Left, Right, Left, Left], &rows)
}

/// Prints a summary line with the worst severity, followed by one line per alert. Returns the Nagios exit
/// code for that severity.
fn alerts(answer: &Json, json: bool) -> Result<i32, String> {
    let all = list(answer, "alerts");
    let is_critical = all.iter().any(|alert| alert["severity"] == "critical");
    let (exit, word) = match (all.is_empty(), is_critical) {
        (true, _) => (0, "OK"),
        (_, false) => (1, "WARNING"),
        (_, true) => (2, "CRITICAL"),
    };
    let mut text = format!(
        "CANTAL {word} - {} alerts, {} rules\n",
        all.len(),
        answer["rules"]
    );
    for alert in all {
        let [rule, severity] =
            ["rule", "severity"].map(|name| clean(alert[name].as_str().unwrap_or_default()));
        if alert["is_built_in"] == true || alert["is_missing"] == true {
            let _ = writeln!(
                text,
                "{severity}: {rule}: {}",
                clean(alert["text"].as_str().unwrap_or_default())
            );
            continue;
        }
        let value = alert["value"].as_f64().map_or("-".into(), writer(&alert["key"]));
        let _ = writeln!(text, "{severity}: {rule}: {value}, {}", name(&alert["key"]));
    }
    for one in list(answer, "unmatched") {
        let [rule, why] = ["rule", "text"].map(|name| clean(one[name].as_str().unwrap_or_default()));
        let _ = writeln!(text, "unmatched: {rule}: {why}");
    }
    say(&if json { line(answer) } else { text }).map(|_| exit)
}
