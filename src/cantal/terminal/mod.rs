//! The `cantal` command-line client. It queries an agent over HTTP and keeps no state of its own.

mod alerts;
mod chart;
mod client;
mod select;
mod show;
mod test_alert;
mod top;

use std::net::SocketAddr;
use std::os::fd::AsFd;

use common::cli::columns::ColumnAlignment::{Left, Right};
use common::cli::columns::aligned_table;
use common::cli::output::{print, print_stderr};
use common::cli::refresh::{self, terminal_size};
use common::cli::{
    CliOption, CliProgramSpec, CliSubcommandSpec, ManPageContent, ParsedArgs, PositionalArg,
    PositionalArgArity, ShellCompletionKind,
};
use serde_json::{Value as Json, json};
use sys::error_hint::with_os_error_hint;
use sys::tty;

use crate::query::is_byte_metric;
use chart::{chart, format_bytes, format_number, sanitize_text, sparkline};
use client::CantalAgentClient;
use select::CliMetricQuery;

/// The exit code for UNKNOWN in the Nagios plugin convention.
const NAGIOS_EXIT_UNKNOWN: i32 = 3;

/// A command-line option of the `cantal` client.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum CantalCliOption {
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
    ClusterKey,
    /// `--cluster`
    Cluster,
    /// `--comment`
    Comment,
}

const AGENT_FLAG: CliOption<CantalCliOption> = CliOption::new(
    CantalCliOption::Agent,
    &["-a", "--agent"],
    "Address of the agent (default 127.0.0.1:22682)",
)
.takes("addr");
const JSON_FLAG: CliOption<CantalCliOption> =
    CliOption::new(CantalCliOption::Json, &["--json"], "Print JSON");
const COMMON_FLAGS: &[CliOption<CantalCliOption>] = &[AGENT_FLAG, JSON_FLAG, CLUSTER_KEY_FLAG];
const CLUSTER_KEY_FLAG: CliOption<CantalCliOption> = CliOption::new(
    CantalCliOption::ClusterKey,
    &["--cluster-key"],
    "File with the cluster key, if the cluster uses one (default /etc/orchestration.key)",
)
.takes("file");
const QUERY_FLAGS: &[CliOption<CantalCliOption>] = &[
    AGENT_FLAG,
    JSON_FLAG,
    CLUSTER_KEY_FLAG,
    CliOption::new(
        CantalCliOption::Last,
        &["-l", "--last"],
        "Time range to show, such as 10m, up to 35d; the resolution is 30 seconds above 1h, and one hour above 1d",
    )
    .takes("duration"),
    CliOption::new(
        CantalCliOption::Rate,
        &["-r", "--rate"],
        "Show the rate of change per second, for counters",
    ),
    CliOption::new(CantalCliOption::Sum, &["-s", "--sum"], "Sum all matching series"),
    CliOption::new(
        CantalCliOption::By,
        &["-b", "--by"],
        "Sum the series by this label, such as cgroup",
    )
    .takes("name"),
];
const METRIC_ARGS: &[PositionalArg] = &[
    PositionalArg {
        name: "metric",
        arity: PositionalArgArity::Required,
        help: "Metric name, or a regular expression such as 'cpu.*'",
        completion: ShellCompletionKind::Nothing,
    },
    PositionalArg {
        name: "name=value",
        arity: PositionalArgArity::Rest,
        help: "Select only the series with this label, such as device=sda",
        completion: ShellCompletionKind::Nothing,
    },
];

const ADDRESS_ARGS: &[PositionalArg] = &[PositionalArg {
    name: "addr",
    arity: PositionalArgArity::Required,
    help: "Address of the node's agent, such as 10.1.0.2:22682",
    completion: ShellCompletionKind::Nothing,
}];
const HOST_ARGS: &[PositionalArg] = &[PositionalArg {
    name: "host",
    arity: PositionalArgArity::Required,
    help: "Name, machine ID or address of the node",
    completion: ShellCompletionKind::Nothing,
}];

const ALERTS_FLAGS: &[CliOption<CantalCliOption>] = &[
    AGENT_FLAG,
    JSON_FLAG,
    CLUSTER_KEY_FLAG,
    CliOption::new(
        CantalCliOption::Cluster,
        &["--cluster"],
        "Include all nodes of the cluster",
    ),
];
const TEST_ALERT_FLAGS: &[CliOption<CantalCliOption>] = &[
    AGENT_FLAG,
    CLUSTER_KEY_FLAG,
    CliOption::new(
        CantalCliOption::Cluster,
        &["--cluster"],
        "Include all nodes of the cluster",
    ),
];
const TEST_ALERT_ARGS: &[PositionalArg] = &[PositionalArg {
    name: "node",
    arity: PositionalArgArity::Rest,
    help: "With --cluster, also fail if the agent has no peer with this name",
    completion: ShellCompletionKind::Nothing,
}];
const SILENCE_FLAGS: &[CliOption<CantalCliOption>] = &[
    AGENT_FLAG,
    CLUSTER_KEY_FLAG,
    CliOption::new(
        CantalCliOption::Comment,
        &["--comment"],
        "The reason for the silence",
    )
    .takes("text"),
];
const SILENCE_ARGS: &[PositionalArg] = &[
    PositionalArg {
        name: "duration",
        arity: PositionalArgArity::Required,
        help: "Length of the silence, such as 2h, up to 30d",
        completion: ShellCompletionKind::Nothing,
    },
    PositionalArg {
        name: "name=value",
        arity: PositionalArgArity::Rest,
        help: "Silence only the alerts with this rule, node or label, such as rule=disk-full or node=beta",
        completion: ShellCompletionKind::Nothing,
    },
];
const SILENCE_ID_ARGS: &[PositionalArg] = &[PositionalArg {
    name: "id",
    arity: PositionalArgArity::Required,
    help: "ID of the silence, as listed by cantal alerts",
    completion: ShellCompletionKind::Nothing,
}];

/// The command-line definition of `cantal`.
pub const TOOL: CliProgramSpec<CantalCliOption> = CliProgramSpec {
    examples: &["cantal top", "cantal query rss", "cantal watch rss"],
    commands: &[
        CliSubcommandSpec {
            name: "top",
            about: "Show resource usage and the busiest processes",
            flags: COMMON_FLAGS,
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "query",
            about: "Print metric values",
            flags: QUERY_FLAGS,
            positionals: METRIC_ARGS,
        },
        CliSubcommandSpec {
            name: "watch",
            about: "Show a live chart of a metric",
            flags: QUERY_FLAGS,
            positionals: METRIC_ARGS,
        },
        CliSubcommandSpec {
            name: "peers",
            about: "List the other nodes of the cluster",
            flags: COMMON_FLAGS,
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "add-host",
            about: "Add a node to the cluster",
            flags: &[AGENT_FLAG, CLUSTER_KEY_FLAG],
            positionals: ADDRESS_ARGS,
        },
        CliSubcommandSpec {
            name: "remove-host",
            about: "Remove a stopped or unreachable node from the cluster",
            flags: &[AGENT_FLAG, CLUSTER_KEY_FLAG],
            positionals: HOST_ARGS,
        },
        CliSubcommandSpec {
            name: "login",
            about: "Print a URL that logs in to the web UI for 12 hours",
            flags: &[AGENT_FLAG, CLUSTER_KEY_FLAG],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "read-token",
            about: "Print the bearer token with which Prometheus reads",
            flags: &[CLUSTER_KEY_FLAG],
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "alerts",
            about: "List firing alerts, in the format of a Nagios plugin",
            flags: ALERTS_FLAGS,
            positionals: &[],
        },
        CliSubcommandSpec {
            name: "test-alert",
            about: "Send a test alert, and fail unless it is delivered",
            flags: TEST_ALERT_FLAGS,
            positionals: TEST_ALERT_ARGS,
        },
        CliSubcommandSpec {
            name: "silence",
            about: "Suppress notifications on all nodes for some time",
            flags: SILENCE_FLAGS,
            positionals: SILENCE_ARGS,
        },
        CliSubcommandSpec {
            name: "unsilence",
            about: "End a silence early",
            flags: &[AGENT_FLAG, CLUSTER_KEY_FLAG],
            positionals: SILENCE_ID_ARGS,
        },
        CliSubcommandSpec {
            name: "show",
            about: "Print a file's or process's metrics, without an agent",
            flags: &[JSON_FLAG],
            positionals: &[PositionalArg {
                name: "file-or-pid",
                arity: PositionalArgArity::Rest,
                help: "A .values file or a process ID",
                completion: ShellCompletionKind::Files,
            }],
        },
    ],
    version_names: &["-V", "--version"],
    manual: ManPageContent {
        section: 1,
        description: &[
            "Queries the local cantal-agent(8), or the agent at --agent. The default output is meant for people; use --json in scripts.",
            "A file or process ID without a command is short for show, as in: cantal /run/shop.values.",
            "For query and watch, METRIC is a metric name or a regular expression, and each NAME=VALUE argument selects \
             series by label. top and watch refresh every two seconds. The columns of peers are the state, round-trip \
             time, address and name.",
            "The exit codes of alerts are those of Nagios plugins. With --cluster, an unresponsive peer gives code 3 \
             only if no alert is firing. test-alert exits with code 1 if no receiver is configured, a delivery fails or \
             a node is unreachable. silence and unsilence do so if the request is refused, or if a live node has not \
             confirmed the change.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                (
                    "0",
                    "Success. For alerts: no alert is firing, or all are silenced.",
                ),
                ("1", "The command failed. For alerts: only warnings are firing."),
                ("2", "Invalid usage. For alerts: a critical alert is firing."),
                ("3", "For alerts: an agent is unreachable."),
            ],
        )],
        see_also: &["cantal-agent(8)"],
    },
    ..CliProgramSpec::new("cantal", "shows the metrics, alerts and peers of a cantal agent")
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
    let parsed = match sys::startup::init_process().map(|()| TOOL.parse_args(args)) {
        Ok(Ok(parsed)) => parsed,
        Ok(Err(exit)) => return exit,
        Err(e) => return TOOL.fatal(&format!("cannot open /dev/null: {e}")),
    };
    let name = parsed.positionals.first().map_or("", String::as_str);
    let result = match name {
        "show" => show::run(
            parsed.positionals.get(1..).unwrap_or_default(),
            parsed.has(CantalCliOption::Json),
        ),
        _ => CantalAgentClient::new(
            parsed.last(CantalCliOption::Agent),
            parsed.last(CantalCliOption::ClusterKey),
        )
        .and_then(|agent| run(name, &agent, &parsed)),
    };
    result.unwrap_or_else(|e| {
        print_stderr(&format!("cantal: {}\n", with_os_error_hint(&e)));
        if name == "alerts" { NAGIOS_EXIT_UNKNOWN } else { 1 }
    })
}

fn run(name: &str, agent: &CantalAgentClient, parsed: &ParsedArgs<CantalCliOption>) -> Result<i32, String> {
    let json = parsed.has(CantalCliOption::Json);
    match name {
        "top" => print_or_refresh(json, || top::render(agent, json)),
        "query" => {
            let response = CliMetricQuery::new(parsed)?.execute(agent)?;
            let text = if json {
                json_line(&response)
            } else {
                render_table(&response)
            };
            if text.is_empty() {
                print_stderr(NO_SERIES);
            }
            print_output(&text)
        }
        "watch" => {
            let select = CliMetricQuery::new(parsed)?.with_default_range();
            print_or_refresh(json, || {
                let response = select.execute(agent)?;
                Ok(if json {
                    json_line(&response)
                } else {
                    render_charts(&response)
                })
            })
        }
        "peers" => agent.get("/v2/peers").and_then(|response| {
            print_output(&if json {
                json_line(&response)
            } else {
                render_peers(&response)
            })
        }),
        "add-host" => {
            let address = parsed.positionals.get(1).map_or("", String::as_str);
            if address.parse::<SocketAddr>().is_err() {
                return Err(format!(
                    "{address}: expected an IP address and port, such as 10.1.0.2:22682"
                ));
            }
            agent.post("/v2/peers", &json!({ "addr": address }))?;
            Ok(0)
        }
        "remove-host" => {
            agent.post("/v2/peers/remove", &json!({ "host": parsed.positionals.get(1) }))?;
            Ok(0)
        }
        "read-token" => print_output(&format!("{}\n", agent.read_token()?)),
        "login" => print_output(&format!("{}\n", agent.login_url()?)),
        "test-alert" => match parsed.positionals_from(1) {
            nodes if parsed.has(CantalCliOption::Cluster) => test_alert::test_cluster(agent, nodes),
            [] => test_alert::test_node(agent),
            _ => Err("node names need --cluster; to test one node, select it with --agent".into()),
        },
        "silence" => {
            let comment = parsed.last(CantalCliOption::Comment).unwrap_or_default();
            alerts::silence(agent, parsed.positional(1), parsed.positionals_from(2), comment)
        }
        "unsilence" => alerts::unsilence(agent, parsed.positional(1)),
        _ => alerts::list(agent, parsed.has(CantalCliOption::Cluster), json),
    }
}

fn print_output(text: &str) -> Result<i32, String> {
    print(text).map(|()| 0).map_err(stdout_error)
}

fn stdout_error(e: std::io::Error) -> String {
    format!("cannot write to stdout: {e}")
}

fn json_line(response: &Json) -> String {
    format!("{response}\n")
}

fn print_or_refresh(json: bool, render: impl Fn() -> Result<String, String>) -> Result<i32, String> {
    refresh::print_or_refresh(json, String::from, render).map(|()| 0)
}

/// Formats the labels of a series as `name=value` pairs.
fn format_labels(key: &Json) -> String {
    let pairs = key.as_object().into_iter().flatten();
    let pairs =
        pairs.map(|(name, value)| format!("{name}={}", sanitize_text(value.as_str().unwrap_or_default())));
    pairs.collect::<Vec<_>>().join(" ")
}

fn json_array<'a>(response: &'a Json, name: &str) -> &'a [Json] {
    response
        .get(name)
        .and_then(Json::as_array)
        .map_or(&[], Vec::as_slice)
}

/// Returns the values of a series, oldest first.
fn series_values(series: &Json) -> Vec<Option<f64>> {
    json_array(series, "values")
        .iter()
        .rev()
        .map(Json::as_f64)
        .collect()
}

/// Returns the function that formats the values of a series, as byte sizes or as plain numbers.
fn value_formatter(key: &Json) -> fn(f64) -> String {
    if key["metric"].as_str().is_some_and(is_byte_metric) {
        format_bytes
    } else {
        format_number
    }
}

/// Renders one line per series: the latest value, a sparkline if the response has a history, and the labels.
fn render_table(response: &Json) -> String {
    let mut lines: Vec<String> = Vec::new();
    for tip in json_array(response, "tips") {
        let value = tip.get("value").and_then(Json::as_f64);
        lines.push(format!(
            "{:>10}  {}",
            value.map_or("-".into(), value_formatter(&tip["key"])),
            format_labels(&tip["key"])
        ));
    }
    for state in json_array(response, "states") {
        // For a state metric, a `since` timestamp of 0 means that the application currently reports no state.
        // The text of its previous state may still be present and must be ignored.
        let text = state["text"].as_str().filter(|_| state["since"] != 0);
        lines.push(format!(
            "{:>10}  {}",
            text.map_or("-".into(), sanitize_text),
            format_labels(&state["key"])
        ));
    }
    for series in json_array(response, "series") {
        let values = series_values(series);
        let last = values
            .iter()
            .rev()
            .flatten()
            .next()
            .map_or("-".into(), |value| value_formatter(&series["key"])(*value));
        lines.push(format!(
            "{last:>10}  {}  {}",
            sparkline(&values, 40),
            format_labels(&series["key"])
        ));
    }
    lines.sort_by(|a, b| a.get(10..).cmp(&b.get(10..)));
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Renders a chart for each series, as many as fit on the screen.
fn render_charts(response: &Json) -> String {
    let (width, height) = terminal_size();
    let series = json_array(response, "series");
    let rows = (height / series.len().clamp(1, 4)).saturating_sub(3).clamp(3, 20);
    let shown = series.iter().take(height / (rows + 2));
    let charts = shown.map(|entry| {
        format!(
            "{}\n{}\n",
            format_labels(&entry["key"]),
            chart(&series_values(entry), width, rows, value_formatter(&entry["key"]))
        )
    });
    let text: String = charts.collect();
    if text.is_empty() { NO_SERIES.into() } else { text }
}

fn render_peers(response: &Json) -> String {
    let mut rows = Vec::new();
    for peer in json_array(response, "peers") {
        let alive = match (&peer["is_alive"], &peer["has_left"]) {
            (Json::Bool(true), _) => "alive",
            (_, Json::Bool(true)) => "left",
            _ => "unreachable",
        };
        // Keep the space before `ms`, because scripts parse the number and its unit as two fields.
        let roundtrip = peer["last_roundtrip"][2]
            .as_u64()
            .map_or("-".into(), |ms| format!("{ms} ms"));
        let (name, address) = (&peer["name"], &peer["primary_addr"]);
        let [name, address] = [name, address].map(|text| sanitize_text(text.as_str().unwrap_or("-")));
        rows.push([alive.into(), roundtrip, address, name]);
    }
    for host in json_array(response, "pending") {
        let address = sanitize_text(host["addr"].as_str().unwrap_or_default());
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
