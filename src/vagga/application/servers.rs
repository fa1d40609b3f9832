//! Defaults of common server programs that matter in production: their ports, and whether they accept
//! connections from other containers.

use super::plan::PlannedReleaseProcess;
use crate::vagga::config::{CommandScriptOrArgv, ProjectCommandConfig, ProjectConfig};
use crate::vagga::to_lithos::{persistent_volumes, shell_quote};

/// Programs that store data and do not run the project's code, with their default ports.
const DATA_STORES: [(&str, u16); 8] = [
    ("postgres", 5432),
    ("redis-server", 6379),
    ("valkey-server", 6379),
    ("mysqld", 3306),
    ("mariadbd", 3306),
    ("mongod", 27017),
    ("memcached", 11211),
    ("rabbitmq-server", 5672),
];

/// A server that listens only on the loopback interface by default.
struct LoopbackOnlyServer {
    /// The words of a command line that identify the server.
    words: &'static [&'static str],
    port: u16,
    /// The options that set the listen address, directly or through a configuration file.
    options: &'static [&'static str],
    /// The arguments that make the server listen on all addresses.
    arguments: &'static [&'static str],
    is_for_development: bool,
}

#[rustfmt::skip]
const LOOPBACK_ONLY_SERVERS: [LoopbackOnlyServer; 7] = [
    server(&["postgres"], 5432, &["-h", "listen_addresses", "--listen_addresses", "-i"], &["-h", "0.0.0.0"], false),
    server(&["gunicorn"], 8000, &["-b", "--bind", "-c", "--config"], &["--bind", "0.0.0.0:8000"], false),
    server(&["uvicorn"], 8000, &["--host", "--fd", "--uds"], &["--host", "0.0.0.0"], false),
    server(&["runserver"], 8000, &[], &["0.0.0.0:8000"], true),
    server(&["flask", "run"], 5000, &["-h", "--host"], &["--host", "0.0.0.0"], true),
    server(&["rails", "server"], 3000, &["-b", "--binding"], &["-b", "0.0.0.0"], false),
    server(&["artisan", "serve"], 8000, &["--host"], &["--host", "0.0.0.0"], true),
];

const fn server(
    words: &'static [&'static str],
    port: u16,
    options: &'static [&'static str],
    arguments: &'static [&'static str],
    is_for_development: bool,
) -> LoopbackOnlyServer {
    LoopbackOnlyServer {
        words,
        port,
        options,
        arguments,
        is_for_development,
    }
}

/// Splits a command line or script into words, also at `=`. The result is an approximation for scripts.
pub fn words(run: &CommandScriptOrArgv) -> Vec<&str> {
    let texts: Vec<&String> = match run {
        CommandScriptOrArgv::Shell(script) => vec![script],
        CommandScriptOrArgv::Command(argv) => argv.iter().collect(),
        CommandScriptOrArgv::Image(image) => {
            image.entrypoint.iter().chain(&image.command).flatten().collect()
        }
    };
    let is_separator = |c: char| c.is_whitespace() || "=;&|()'\"".contains(c);
    let words = texts.into_iter().flat_map(|text| text.split(is_separator));
    words.filter(|word| !word.is_empty()).collect()
}

/// Returns the name of the program that a command line, or the last command of a script, executes.
pub fn program(run: &CommandScriptOrArgv) -> &str {
    let first = match run {
        CommandScriptOrArgv::Shell(script) => {
            let joins_lines = |line: &&str| line.trim_end().ends_with('\\');
            let mut commands = script.trim_end().rsplit(['\n', ';', '&']);
            let last = commands.next();
            let last = commands.take_while(joins_lines).last().or(last);
            let mut words = last.unwrap_or_default().split_whitespace();
            words.find(|word| *word != "exec")
        }
        _ => words(run).first().copied(),
    };
    first.and_then(|path| path.rsplit('/').next()).unwrap_or_default()
}

fn loopback_only_server(run: &CommandScriptOrArgv) -> Option<&'static LoopbackOnlyServer> {
    let words = words(run);
    LOOPBACK_ONLY_SERVERS.iter().find(|server| match server.words {
        // As an argument, this word is usually the name of a database or user.
        ["postgres"] => program(run) == "postgres",
        wanted => wanted
            .iter()
            .all(|name| words.iter().any(|word| word.rsplit('/').next() == Some(name))),
    })
}

/// Returns the port on which the service's program listens unless an option sets another one.
pub fn default_port(run: &CommandScriptOrArgv) -> Option<u16> {
    let store = DATA_STORES.iter().find(|(name, _)| *name == program(run));
    store
        .map(|(_, port)| *port)
        .or(loopback_only_server(run).map(|server| server.port))
}

pub fn is_data_store(process: &PlannedReleaseProcess) -> bool {
    let published = process
        .info
        .network
        .iter()
        .flat_map(|network| network.ports.values());
    let ports: Vec<&u16> = published.chain(&process.ports).collect();
    let mut stores = DATA_STORES.iter();
    stores.any(|(name, port)| *name == program(&process.info.run) || ports.contains(&port))
}

/// Makes a known server accept connections from the application's other containers.
pub fn accept_connections(process: &mut PlannedReleaseProcess, deploy_file: &str) {
    let (name, run) = (process.name.clone(), process.info.run.clone());
    let words = words(&run);
    let is_image = matches!(run, CommandScriptOrArgv::Image(_));
    let has_any = |options: &[&str]| words.iter().any(|word| options.contains(word));
    let mut append = |arguments: &[&str], effect: &str| {
        let text = arguments.join(" ");
        if append_to_last_command(&mut process.info.run, arguments) {
            log::warn!("{name}: added `{text}`, {effect}");
        } else {
            log::warn!("{name}: add `{text}` with `run` in {deploy_file}, {effect}");
        }
    };
    if let Some(server) = loopback_only_server(&run) {
        let has_address = match server.words {
            // The configuration in PostgreSQL's OCI image sets the listen address.
            ["postgres"] if is_image => true,
            ["runserver"] => words
                .iter()
                .any(|word| word.rsplit(':').next().is_some_and(is_port_or_variable)),
            // gunicorn listens on all addresses if the variable `PORT` is set.
            ["gunicorn"] if process.info.environ.contains_key("PORT") => true,
            _ => has_any(server.options),
        };
        if !has_address {
            append(server.arguments, "so that it listens on its own address");
        }
        if server.is_for_development {
            log::warn!(
                "{name}: runs a development server; set a production command with `run` in {deploy_file}"
            );
        }
    }
    let is_redis = ["redis-server", "valkey-server"].contains(&program(&run));
    if is_redis && !is_image && !has_any(&["--protected-mode", "--requirepass"]) {
        append(
            &["--protected-mode", "no"],
            "because Redis' protected mode refuses other containers; only this application can reach it",
        );
    }
}

fn is_port_or_variable(word: &str) -> bool {
    word.starts_with('$') || word.parse::<u16>().is_ok()
}

/// Appends `arguments` to a command line. Returns `false` for a script that does not end with a simple command.
fn append_to_last_command(run: &mut CommandScriptOrArgv, arguments: &[&str]) -> bool {
    match run {
        CommandScriptOrArgv::Shell(script) if !script.contains(['#', '|', '<', '(', '\n']) => {
            *script = format!("{script} {}", arguments.join(" "))
        }
        CommandScriptOrArgv::Command(argv) if !argv.iter().any(|word| word.contains(' ')) => {
            argv.extend(arguments.iter().map(ToString::to_string))
        }
        _ => return false,
    }
    true
}

/// Extends the init commands of a PostgreSQL service. `initdb` allows only loopback clients in `pg_hba.conf`,
/// so the extension copies that rule for all clients. The firewall limits them to the application.
pub fn allow_postgres_clients(config: &mut ProjectConfig, process: &PlannedReleaseProcess) {
    let Some(container) = config.containers.get(&process.info.container) else {
        return;
    };
    for (mount_point, volume) in persistent_volumes(container, &process.info) {
        let init = volume
            .init_command
            .as_ref()
            .and_then(|name| config.commands.get_mut(name));
        let Some(ProjectCommandConfig::Command(init)) = init else {
            continue;
        };
        let script = match &init.run {
            CommandScriptOrArgv::Shell(script) => script.clone(),
            CommandScriptOrArgv::Command(argv) => {
                Vec::from_iter(argv.iter().map(|word| shell_quote(word))).join(" ")
            }
            CommandScriptOrArgv::Image(_) => continue,
        };
        if script.contains("initdb") && !script.contains("pg_hba.conf") {
            let dir = shell_quote(&mount_point.display().to_string());
            init.run = CommandScriptOrArgv::Shell(format!(
                "({script}\n) || exit\nfor file in {dir}/pg_hba.conf {dir}/*/pg_hba.conf; do [ ! -f \"$file\" ] || \
                 sed -i '/^host  *all /{{p;s,127.0.0.1/32,all,;t;d;}}' \"$file\" || exit; done"
            ));
            log::warn!(
                "{}: pg_hba.conf treats this application's containers like loopback clients",
                process.name
            );
        }
    }
}
