//! The `vagga ls` command, which lists the user's running stacks, and the data of deleted checkouts.

use std::collections::BTreeMap;

use common::cli::columns::table;
use common::cli::{flag, options};
use common::config::problem::sanitize_for_terminal;
use vagga_project::images::clean::deleted_checkouts;
use vagga_project::storage::StorageDir;
use vagga_run::user_groups::{self, UserServiceGroup};

use super::{BuiltinCommand, Handler, VaggaError, VaggaGlobalOptions, output};
use crate::table::JSON;

options! {
    struct Options {
        json: bool = JSON,
        /// Print only the names
        quiet: bool = flag(&["-q", "--quiet"]),
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "ls",
    "List your running stacks, and the data of deleted checkouts",
    &Handler::Standalone(run),
)
.examples(&["vagga ls", "vagga ls --json"])
.uncommon()
.overridable();

const TABLE_HEADER: [&str; 4] = ["NAME", "RUNNING", "DIRECTORY", "FILES"];

/// One row of the table, and one element of the JSON array.
#[derive(Default, serde_derive::Serialize)]
struct StackRow {
    /// The Compose project name, or else the name of the group.
    name: String,
    /// The services that have a process.
    running: Vec<String>,
    directory: String,
    /// The paths of `-f`, relative to `directory`.
    files: Vec<String>,
}

fn run(globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let mut stacks = BTreeMap::new();
    for UserServiceGroup { group, directory } in user_groups::list() {
        let record = &group.record;
        let name = record.stack.as_ref().map_or(group.name(), |stack| &stack.text);
        let directory = directory.display().to_string();
        let row = stacks
            .entry((directory.clone(), name.to_string()))
            .or_insert(StackRow {
                name: name.into(),
                running: Vec::new(),
                directory,
                files: record.relative_compose_files().collect(),
            });
        let running = group
            .service_statuses()?
            .into_iter()
            .filter(|status| status.pid.is_some());
        row.running.extend(running.map(|status| status.name));
    }
    let rows = Vec::from_iter(stacks.into_values());
    let text = if options.json {
        format!("{:#}\n", serde_json::json!(rows))
    } else if options.quiet {
        rows.into_iter().map(|row| row.name + "\n").collect()
    } else if rows.is_empty() {
        output::err("vagga: no stacks are running\n");
        deleted_checkouts_table(globals)?
    } else {
        let cells = |row: StackRow| {
            [
                row.name,
                row.running.len().to_string(),
                row.directory,
                row.files.join(" "),
            ]
        };
        let header = std::iter::once(TABLE_HEADER.map(String::from));
        table(&Vec::from_iter(header.chain(rows.into_iter().map(cells)))) + &deleted_checkouts_table(globals)?
    };
    output::out(&sanitize_for_terminal(&text))
}

fn deleted_checkouts_table(globals: &VaggaGlobalOptions) -> Result<String, VaggaError> {
    let dirs = deleted_checkouts(&crate::project::user_settings(globals)?)?;
    if dirs.is_empty() {
        return Ok(String::new());
    }
    Ok(format!(
        "\n{}To keep the data of a moved checkout, run `vagga ps` there. `vagga clean --deleted` removes the rest.\n",
        storage_table(&dirs)
    ))
}

pub(super) fn storage_table(dirs: &[StorageDir]) -> String {
    let mut rows = vec![["DELETED OR MOVED", "STORAGE", "VOLUMES"].map(String::from)];
    for dir in dirs {
        let checkout = dir
            .deleted_checkout()
            .map(|checkout| checkout.path.display().to_string());
        rows.push([
            checkout.unwrap_or_default(),
            dir.path.display().to_string(),
            dir.volumes().join(" "),
        ]);
    }
    table(&rows)
}
