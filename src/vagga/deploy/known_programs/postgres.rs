//! PostgreSQL's port, stop signal and client authentication.

use std::path::Path;

use common::escape::shell_quote_if_needed;
use vagga_project::config::{CommandScriptOrArgv, ServiceSpec};

use super::command_line::{program, runs_image_command, words};

pub const PORT: u16 = 5432;
/// On SIGTERM, PostgreSQL waits until all clients have disconnected.
pub const STOP_SIGNAL: &str = "INT";

/// Returns whether a service runs PostgreSQL. The `postgres` OCI image and its derivatives define `PGDATA`.
pub fn is_server(info: &ServiceSpec) -> bool {
    program(&info.run) == "postgres" || (runs_image_command(info) && info.environ.contains_key("PGDATA"))
}

/// Returns whether a server listens on [`PORT`]. `has_variable` looks up the names in its environment.
pub fn uses_default_port(run: &CommandScriptOrArgv, has_variable: impl Fn(&str) -> bool) -> bool {
    !words(run).iter().any(|word| word.contains("port=")) && !has_variable("PGPORT")
}

/// Returns a script that runs `init`, if that command creates a database in `data_dir`, and then accepts other containers.
///
/// `initdb` allows only loopback clients in `pg_hba.conf`, so the script copies that rule for all clients. The firewall
/// limits them to the application.
pub fn accept_all_clients(init: &CommandScriptOrArgv, data_dir: &Path) -> Option<String> {
    let script = match init {
        CommandScriptOrArgv::Shell(script) => script.clone(),
        CommandScriptOrArgv::Command(argv) => {
            Vec::from_iter(argv.iter().map(|word| shell_quote_if_needed(word))).join(" ")
        }
        CommandScriptOrArgv::Image(_) => return None,
    };
    if !script.contains("initdb") || script.contains("pg_hba.conf") {
        return None;
    }
    let dir = shell_quote_if_needed(&data_dir.display().to_string());
    Some(format!(
        "({script}\n) || exit\nfor file in {dir}/pg_hba.conf {dir}/*/pg_hba.conf; do [ ! -f \"$file\" ] || \
         sed -i '/^host  *all /{{p;s,127.0.0.1/32,all,;t;d;}}' \"$file\" || exit; done"
    ))
}
