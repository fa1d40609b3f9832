//! The `cantal` command-line client. It queries an agent over HTTP and keeps no state of its own.

mod alerts;
mod chart;
mod client;
mod flags;
mod select;
mod show;
mod test_alert;
mod top;

use std::os::fd::AsFd;
use std::time::Duration;

use cluster::cantal::peers::{GossipPeerJson, PEERS_PATH, PeerListResponse, RemoveHostRequest};
use common::cli::columns::ColumnAlignment::{Left, Right};
use common::cli::columns::aligned_table;
use common::cli::output::{print, print_stderr, stdout_error};
use common::cli::refresh::{self, terminal_size};
use serde_json::json;
use sys::error_hint::with_os_error_hint;
use sys::time::UnixTime;
use sys::tty;

use crate::history::TimeSeriesKey;
use crate::members::AddHostRequest;
use crate::query::{MetricQueryResult, MetricSampleValue, QueryResultSeries, is_byte_metric};
use chart::{chart, format_bytes, format_number, sanitize_text, sparkline};
use client::{decode, parse_address};
use flags::CantalCommand;
pub use flags::TOOL;

/// The exit code for UNKNOWN in the Nagios plugin convention.
const NAGIOS_EXIT_UNKNOWN: i32 = 3;

const DEFAULT_CHART_RANGE: Duration = Duration::from_mins(5);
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
    let command = match sys::startup::init_process().map(|()| TOOL.parse(args)) {
        Ok(Ok(command)) => command,
        Ok(Err(exit)) => return exit,
        Err(e) => return TOOL.fatal(&format!("cannot open /dev/null: {e}")),
    };
    let failure_exit = match command {
        CantalCommand::Alerts(_) => NAGIOS_EXIT_UNKNOWN,
        _ => 1,
    };
    run(command).unwrap_or_else(|e| {
        print_stderr(&format!("cantal: {}\n", with_os_error_hint(&e)));
        failure_exit
    })
}

fn run(command: CantalCommand) -> Result<i32, String> {
    match command {
        CantalCommand::Top(view) => {
            let agent = view.client()?;
            print_or_refresh(view.json, || top::render(&agent, view.json))
        }
        CantalCommand::Query(options) => {
            let agent = options.view.client()?;
            let result = select::execute(&agent, &select::query(&options, None)?)?;
            let text = if options.view.json {
                json_line(&result)
            } else {
                render_table(&result)
            };
            if text.is_empty() {
                print_stderr(NO_SERIES);
            }
            print_output(&text)
        }
        CantalCommand::Watch(options) => {
            let agent = options.view.client()?;
            let query = select::query(&options, Some(DEFAULT_CHART_RANGE))?;
            print_or_refresh(options.view.json, || {
                let result = select::execute(&agent, &query)?;
                Ok(if options.view.json {
                    json_line(&result)
                } else {
                    render_charts(result.series())
                })
            })
        }
        CantalCommand::Peers(view) => {
            let response = view.client()?.get(PEERS_PATH)?;
            print_output(&if view.json {
                json_line(&response)
            } else {
                render_peers(&decode(&response)?)
            })
        }
        CantalCommand::AddHost(options) => {
            let agent = options.agent.client()?;
            let addr = parse_address(&options.address)?;
            agent.post(PEERS_PATH, &AddHostRequest { addr }).map(|_| 0)
        }
        CantalCommand::RemoveHost(options) => {
            let request = RemoveHostRequest { host: options.host };
            options
                .agent
                .client()?
                .post("/v2/peers/remove", &request)
                .map(|_| 0)
        }
        CantalCommand::Login(agent) => print_output(&format!("{}\n", agent.client()?.login_url()?)),
        CantalCommand::ReadToken(options) => {
            print_output(&format!("{}\n", client::read_token(options.key_file.as_deref())?))
        }
        CantalCommand::Alerts(options) => {
            alerts::list(&options.view.client()?, options.cluster, options.view.json)
        }
        CantalCommand::TestAlert(options) => match (options.agent.client()?, &options.nodes[..]) {
            (agent, nodes) if options.cluster => test_alert::test_cluster(&agent, nodes),
            (agent, []) => test_alert::test_node(&agent),
            _ => Err("node names need --cluster; to test one node, select it with --agent".into()),
        },
        CantalCommand::Silence(options) => alerts::silence(options),
        CantalCommand::Unsilence(options) => alerts::unsilence(&options.agent.client()?, options.id),
        CantalCommand::Show(options) => show::run(&options.targets, options.json),
    }
}

fn print_output(text: &str) -> Result<i32, String> {
    print(text).map(|()| 0).map_err(stdout_error)
}

fn json_line(response: &impl serde::Serialize) -> String {
    format!("{}\n", json!(response))
}

fn print_or_refresh(json: bool, render: impl Fn() -> Result<String, String>) -> Result<i32, String> {
    refresh::print_or_refresh(json, String::from, render).map(|()| 0)
}

/// Formats the labels of a series as `name=value` pairs.
fn format_labels<'a>(labels: impl Iterator<Item = (&'a str, &'a str)>) -> String {
    let pairs = labels.map(|(name, value)| format!("{name}={}", sanitize_text(value)));
    pairs.collect::<Vec<_>>().join(" ")
}

/// Returns the values of a series, oldest first.
fn series_values(series: &QueryResultSeries) -> Vec<Option<f64>> {
    let values = series.values.iter().rev();
    values.map(|value| value.map(MetricSampleValue::to_f64)).collect()
}

/// Returns the function that formats the values of a series, as byte sizes or as plain numbers.
fn value_formatter(key: &TimeSeriesKey) -> fn(f64) -> String {
    if key.get("metric").is_some_and(is_byte_metric) {
        format_bytes
    } else {
        format_number
    }
}

fn format_value(key: &TimeSeriesKey, value: Option<f64>) -> String {
    value
        .filter(|value| value.is_finite())
        .map_or("-".into(), value_formatter(key))
}

/// Renders one line per series: the latest value, a sparkline if the result has a history, and the labels.
fn render_table(result: &MetricQueryResult) -> String {
    let line = |value: String, history: &str, key: &TimeSeriesKey| {
        format!("{value:>10}  {history}{}", format_labels(key.pairs()))
    };
    let mut lines = Vec::new();
    match result {
        MetricQueryResult::LatestValues { tips } => {
            for tip in tips {
                lines.push(line(
                    format_value(&tip.key, Some(tip.value.to_f64())),
                    "",
                    &tip.key,
                ));
            }
        }
        MetricQueryResult::States { states } => {
            for state in states {
                // A state that is not set may still have its previous text.
                let text = if state.since == UnixTime::ZERO {
                    "-"
                } else {
                    &state.text
                };
                lines.push(line(sanitize_text(text), "", &state.key));
            }
        }
        MetricQueryResult::Series { series, .. } => {
            for series in series {
                let values = series_values(series);
                let last = format_value(&series.key, values.iter().flatten().next_back().copied());
                lines.push(line(last, &(sparkline(&values, 40) + "  "), &series.key));
            }
        }
    }
    lines.sort_by(|a, b| a.get(10..).cmp(&b.get(10..)));
    lines.into_iter().map(|line| line + "\n").collect()
}

/// Renders a chart for each series, as many as fit on the screen.
fn render_charts(series: &[QueryResultSeries]) -> String {
    let (width, height) = terminal_size();
    let rows = (height / series.len().clamp(1, 4)).saturating_sub(3).clamp(3, 20);
    let shown = series.iter().take(height / (rows + 2));
    let charts = shown.map(|entry| {
        format!(
            "{}\n{}\n",
            format_labels(entry.key.pairs()),
            chart(&series_values(entry), width, rows, value_formatter(&entry.key))
        )
    });
    let text: String = charts.collect();
    if text.is_empty() { NO_SERIES.into() } else { text }
}

fn render_peers(response: &PeerListResponse<GossipPeerJson<'_>>) -> String {
    let mut rows = Vec::new();
    for peer in &response.peers {
        let alive = match (peer.is_alive, peer.has_left) {
            (true, _) => "alive",
            (_, true) => "left",
            _ => "unreachable",
        };
        // Keep the space before `ms`, because scripts parse the number and its unit as two fields.
        let roundtrip = peer
            .last_roundtrip
            .map_or("-".into(), |(.., ms)| format!("{ms} ms"));
        let address = peer
            .primary_addr
            .map_or("-".into(), |address| address.to_string());
        rows.push([alive.into(), roundtrip, address, sanitize_text(peer.name)]);
    }
    for host in &response.pending {
        rows.push(["pending".into(), "-".into(), host.addr.to_string(), String::new()]);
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
