//! The options `--format` and `--status` of `vagga ps`, with the fields and states of Docker Compose.

use serde_derive::{Deserialize, Serialize};
use serde_json::{Map, Value, json};
use vagga_project::config::VaggaProject;
use vagga_run::supervision::control::ServiceState;

use super::ps::ProcessRow;

const MAX_COLUMNS: usize = 16;

/// The state of a container in Compose. vagga's services never have the last three.
#[derive(Debug, Clone, Copy, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum ComposeState {
    Created,
    Running,
    Restarting,
    Exited,
    Paused,
    Removing,
    Dead,
}

impl ComposeState {
    pub fn parse(text: &str) -> Result<ComposeState, String> {
        serde_json::from_value(text.into())
            .map_err(|_| format!("unknown state {text:?}; use created, running, restarting or exited"))
    }
}

/// Returns a line for each row. If `format` starts with `table`, the lines are aligned and get a header.
pub fn render(project: &VaggaProject, rows: &[ProcessRow], format: &str) -> Result<String, String> {
    let template = match format {
        "json" => "{{json .}}".into(),
        _ => format.replace("\\t", "\t").replace("\\n", "\n"),
    };
    let table = template.strip_prefix("table ");
    let template = table.unwrap_or(&template);
    // The header is also the check of a template that no row uses.
    let names = fields(project, &ProcessRow::default()).into_iter();
    let header = expand(
        template,
        &names
            .map(|(name, _)| (name.clone(), name.to_uppercase().into()))
            .collect(),
    )?;
    let lines = rows.iter().map(|row| expand(template, &fields(project, row)));
    let lines = lines.collect::<Result<Vec<_>, _>>()?;
    if table.is_none() {
        return Ok(lines.into_iter().map(|line| line + "\n").collect());
    }
    let cells = |line: &String| -> [String; MAX_COLUMNS] {
        let mut cells = line.splitn(MAX_COLUMNS, '\t');
        std::array::from_fn(|_| cells.next().unwrap_or_default().into())
    };
    Ok(common::cli::columns::table(&Vec::from_iter(
        [&header].into_iter().chain(&lines).map(cells),
    )))
}

fn expand(template: &str, fields: &Map<String, Value>) -> Result<String, String> {
    let unsupported = || {
        let names = Vec::from_iter(fields.keys().map(String::as_str)).join(", ");
        format!(
            "--format must be table, json, or a template such as {{{{.Service}}}} with the fields {names}"
        )
    };
    let mut parts = template.split("{{");
    let mut text = parts
        .next()
        .filter(|text| *text != template)
        .ok_or_else(unsupported)?
        .to_string();
    for part in parts {
        let (action, rest) = part.split_once("}}").ok_or_else(unsupported)?;
        let field = |word: &str| fields.get(word.strip_prefix('.')?);
        let value = match Vec::from_iter(action.split_whitespace())[..] {
            ["json", "."] => Some(json!(fields).to_string()),
            ["json", word] => field(word).map(Value::to_string),
            [word] => field(word).map(|value| value.as_str().map_or(value.to_string(), String::from)),
            _ => None,
        };
        text += &(value.ok_or_else(unsupported)? + rest);
    }
    Ok(text)
}

fn fields(project: &VaggaProject, row: &ProcessRow) -> Map<String, Value> {
    let service = row.service.as_ref().unwrap_or(&row.command);
    let name = if row.one_off { &row.command } else { service };
    let has_health = row.pid.is_some()
        && matches!(
            row.state,
            ServiceState::Starting | ServiceState::Healthy | ServiceState::Unhealthy
        );
    let publishers = row.ports.iter().filter_map(|port| {
        let address: std::net::SocketAddr = port.address.parse().ok()?;
        Some(json!({
            "URL": address.ip().to_string(),
            "TargetPort": port.target.unwrap_or(address.port()),
            "PublishedPort": address.port(),
            "Protocol": port.protocol.unwrap_or("tcp"),
        }))
    });
    let fields = [
        ("ID", json!(row.id())),
        ("Name", json!(name)),
        ("Project", json!(project.compose.name)),
        ("Service", json!(service)),
        ("Image", json!(super::config::image_name(project, service))),
        ("State", row.compose_state.map_or(json!(""), |state| json!(state))),
        ("Status", json!(row.state)),
        ("Health", if has_health { json!(row.state) } else { json!("") }),
        ("ExitCode", json!(row.exit_code.unwrap_or(0))),
        ("Ports", json!(row.describe_ports())),
        ("Publishers", Value::Array(publishers.collect())),
    ];
    fields
        .into_iter()
        .map(|(name, value)| (name.into(), value))
        .collect()
}
