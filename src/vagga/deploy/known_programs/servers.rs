//! Defaults of common server programs that matter in production: their ports, and whether they accept
//! connections from other containers.

use std::collections::BTreeMap;

use vagga_project::config::{
    CommandScriptOrArgv, ContainerCommandConfig, ProjectCommandConfig, ProjectConfig,
};

use super::command_words::{self, SimpleCommandWord};
use crate::lithos::{persistent_volumes, shell_quote};
use crate::notes::warn_once;
use crate::plan::processes::PlannedReleaseProcess;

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

/// Words that may precede a server's name in the command that starts the server.
#[rustfmt::skip]
const LAUNCHER_WORDS: [&str; 24] = [
    "exec", "env", "nohup", "nice", "time", "then", "else", "do", "{", "run", "uv", "poetry", "pipenv", "pdm",
    "bundle", "php", "manage.py", "django-admin", "django", "newrelic-admin", "run-program", "ddtrace-run",
    "opentelemetry-instrument", "dumb-init",
];

/// The framework of a server that is not meant for production.
#[derive(Clone, Copy)]
pub enum DevelopmentServer {
    Django,
    Flask,
    Laravel,
}

/// A server that listens only on the loopback interface by default.
struct LoopbackOnlyServer {
    /// The words of a command line that identify the server.
    words: &'static [&'static str],
    port: u16,
    /// The options that set the listen address, directly or through a configuration file.
    options: &'static [&'static str],
    /// The arguments that make the server listen on all addresses.
    arguments: &'static [&'static str],
    development: Option<DevelopmentServer>,
}

#[rustfmt::skip]
const LOOPBACK_ONLY_SERVERS: [LoopbackOnlyServer; 7] = [
    server(&["postgres"], 5432, &["-h", "listen_addresses", "--listen_addresses", "-i"], &["-h", "0.0.0.0"], None),
    server(&["gunicorn"], 8000, &["-b", "--bind", "-c", "--config"], &["--bind", "0.0.0.0:8000"], None),
    server(&["uvicorn"], 8000, &["--host", "--fd", "--uds"], &["--host", "0.0.0.0"], None),
    server(&["runserver"], 8000, &[], &["0.0.0.0:8000"], Some(DevelopmentServer::Django)),
    server(&["flask", "run"], 5000, &["-h", "--host"], &["--host", "0.0.0.0"], Some(DevelopmentServer::Flask)),
    server(&["rails", "server"], 3000, &["-b", "--binding"], &["-b", "0.0.0.0"], None),
    server(&["artisan", "serve"], 8000, &["--host"], &["--host", "0.0.0.0"], Some(DevelopmentServer::Laravel)),
];

const fn server(
    words: &'static [&'static str],
    port: u16,
    options: &'static [&'static str],
    arguments: &'static [&'static str],
    development: Option<DevelopmentServer>,
) -> LoopbackOnlyServer {
    LoopbackOnlyServer {
        words,
        port,
        options,
        arguments,
        development,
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
    file_name(first.unwrap_or_default())
}

fn file_name(word: &str) -> &str {
    word.rsplit('/').next().unwrap_or_default()
}

fn loopback_only_server(run: &CommandScriptOrArgv) -> Option<&'static LoopbackOnlyServer> {
    let words = words(run);
    LOOPBACK_ONLY_SERVERS.iter().find(|server| match server.words {
        // As an argument, this word is usually the name of a database or user.
        ["postgres"] => program(run) == "postgres",
        wanted => wanted
            .iter()
            .all(|name| words.iter().any(|word| file_name(word) == *name)),
    })
}

/// Returns the port on which the service's program listens unless an option sets another one.
pub fn default_port(run: &CommandScriptOrArgv) -> Option<u16> {
    let store = DATA_STORES.iter().find(|(name, _)| *name == program(run));
    store
        .map(|(_, port)| *port)
        .or(loopback_only_server(run).map(|server| server.port))
}

/// Returns whether a service runs its image's own program. Official images pass a command that consists of
/// options to their server.
pub fn runs_image_command(info: &ContainerCommandConfig) -> bool {
    matches!(info.run, CommandScriptOrArgv::Image(_))
        && words(&info.run).first().is_none_or(|word| word.starts_with('-'))
}

/// Returns whether a service runs PostgreSQL. The `postgres` OCI image and its derivatives define `PGDATA`.
pub fn is_postgres(info: &ContainerCommandConfig) -> bool {
    program(&info.run) == "postgres" || (runs_image_command(info) && info.environ.contains_key("PGDATA"))
}

/// Returns the first of `ports` that is the default port of a data store.
pub fn data_store_port(ports: &[u16]) -> Option<u16> {
    ports
        .iter()
        .copied()
        .find(|port| DATA_STORES.iter().any(|(_, known)| known == port))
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
    let mut environ = process.info.environ.clone();
    environ.extend(process.release.environ.clone());
    for message in listen_on_all_addresses(&mut process.info.run, &environ, deploy_file) {
        warn_once!("{}: {message}", process.name);
    }
}

/// Changes the command in `run` that starts a known server, and returns the warnings for the user.
fn listen_on_all_addresses(
    run: &mut CommandScriptOrArgv,
    environ: &BTreeMap<String, String>,
    deploy_file: &str,
) -> Vec<String> {
    const LISTEN_EFFECT: &str = "so that it listens on its own address";
    let is_image = matches!(run, CommandScriptOrArgv::Image(_));
    let mut messages = Vec::new();
    let mut report = |change: Option<RequiredServerArguments>, effect: &str| {
        messages.extend(change.map(|change| match change {
            RequiredServerArguments::Added(text) => format!("added `{text}`, {effect}"),
            RequiredServerArguments::Missing(text) => format!(
                "cannot change the command safely; add `{text}` with the key `run` in {deploy_file}, {effect}"
            ),
        }));
    };
    let server = loopback_only_server(run);
    if let Some(server) = server {
        let change = match server.words {
            // The configuration in PostgreSQL's OCI image sets the listen address.
            ["postgres"] if is_image => None,
            ["runserver"] => set_runserver_address(run, server, environ),
            // gunicorn listens on all addresses if the variable `PORT` is set.
            ["gunicorn"] if environ.contains_key("PORT") => None,
            _ => add_arguments(run, server.words, server.options, server.arguments),
        };
        report(change, LISTEN_EFFECT);
    }
    let name = program(run).to_owned();
    if ["redis-server", "valkey-server"].contains(&&*name) && !is_image {
        let options = ["--protected-mode", "--requirepass"];
        report(
            add_arguments(run, &[&name], &options, &["--protected-mode", "no"]),
            "because Redis' protected mode refuses other containers; only this application can reach it",
        );
    }
    messages
}

/// Returns the development server that a command line starts.
pub fn development_server(run: &CommandScriptOrArgv) -> Option<DevelopmentServer> {
    loopback_only_server(run)?.development
}

/// Arguments that a server needs in production.
enum RequiredServerArguments {
    Added(String),
    /// The user has to add the arguments.
    Missing(String),
}

/// Returns the only simple command that starts the server `names`, from the first of these names onward.
fn server_command(run: &CommandScriptOrArgv, names: &[&str]) -> Option<Vec<SimpleCommandWord>> {
    let is_launcher = |word: &SimpleCommandWord| {
        let name = file_name(&word.text);
        LAUNCHER_WORDS.contains(&name)
            || name.starts_with("python")
            || word.text.starts_with('-')
            || word.text.contains('=')
    };
    let commands = command_words::simple_commands(run)?;
    let is_alone = commands.len() == 1;
    let mut servers = commands.into_iter().filter_map(|mut words| {
        let start = words
            .iter()
            .position(|word| names.first() == Some(&file_name(&word.text)))?;
        let command = words.split_off(start);
        let has_names = names
            .iter()
            .all(|name| command.iter().any(|word| file_name(&word.text) == *name));
        // Among several commands, the name may be a mere argument, as in `pip install gunicorn`.
        (has_names && (is_alone || words.iter().all(is_launcher))).then_some(command)
    });
    servers.next().filter(|_| servers.next().is_none())
}

/// Appends `arguments` to the command that starts the server `names`, unless it has one of `options`.
fn add_arguments(
    run: &mut CommandScriptOrArgv,
    names: &[&str],
    options: &[&str],
    arguments: &[&str],
) -> Option<RequiredServerArguments> {
    let is_option = |word: &str| {
        let name = word.split('=').next().unwrap_or_default();
        // The value of a short option may follow without a space, as in `-b:8000`.
        options
            .iter()
            .any(|option| name == *option || (option.len() == 2 && name.starts_with(option)))
    };
    let text = arguments.join(" ");
    let Some(command) = server_command(run, names) else {
        // Options before the server's name belong to another program, like the `-c` of `sh -c`.
        let is_before_server = |word: &&str| names.first() != Some(&file_name(word));
        let has_option = words(run).into_iter().skip_while(is_before_server).any(is_option);
        return (!has_option).then_some(RequiredServerArguments::Missing(text));
    };
    if command.iter().any(|word| is_option(&word.text)) {
        return None;
    }
    command_words::insert_after(run, command.last()?, arguments);
    Some(RequiredServerArguments::Added(text))
}

/// Completes the argument `[HOST:]PORT` of Django's `runserver`. Without a host, the server uses loopback.
fn set_runserver_address(
    run: &mut CommandScriptOrArgv,
    server: &LoopbackOnlyServer,
    environ: &BTreeMap<String, String>,
) -> Option<RequiredServerArguments> {
    const HOST_PREFIX: &str = "0.0.0.0:";
    let command = server_command(run, server.words);
    let arguments: Vec<&str> = match &command {
        Some(command) => command.iter().map(|word| &*word.text).collect(),
        None => words(run)
            .into_iter()
            .skip_while(|word| *word != "runserver")
            .collect(),
    };
    let is_port = |text: &str| text.parse::<u16>().is_ok();
    let is_address = |text: &str| {
        text.starts_with('$') || text.rsplit(':').next().is_some_and(is_port) || text.contains(":$")
    };
    let takes_value = |text: &str| ["-v", "--verbosity", "--settings", "--pythonpath"].contains(&text);
    let mut pairs = arguments.windows(2);
    let Some(index) = pairs.position(|pair| !takes_value(pair[0]) && is_address(pair[1])) else {
        return add_arguments(run, server.words, server.options, server.arguments);
    };
    let address = arguments[index + 1].to_owned();
    let variable = address
        .strip_prefix('$')
        .map(|name| name.trim_matches(['{', '}']));
    let value = match variable.map(|name| {
        name.split_once(":-")
            .map_or((name, None), |(name, default)| (name, Some(default)))
    }) {
        Some((name, default)) => environ.get(name).map(String::as_str).or(default).unwrap_or(name),
        None => &address,
    };
    if value.contains(':') {
        return None;
    }
    match command.filter(|_| is_port(value)) {
        Some(command) => {
            command_words::prepend(run, &command[index + 1], HOST_PREFIX);
            Some(RequiredServerArguments::Added(HOST_PREFIX.into()))
        }
        None => Some(RequiredServerArguments::Missing(format!("{HOST_PREFIX}PORT"))),
    }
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
            warn_once!(
                "{}: pg_hba.conf treats this application's containers like loopback clients",
                process.name
            );
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite(mut run: CommandScriptOrArgv) -> (String, String) {
        let environ = [("HTTP_PORT", "9000"), ("ADDRESS", "0.0.0.0:9000")];
        let environ = environ.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let messages = listen_on_all_addresses(&mut run, &environ.into(), "shop.deploy.yaml");
        let text = match run {
            CommandScriptOrArgv::Shell(script) => script,
            CommandScriptOrArgv::Command(argv) => argv.join("|"),
            CommandScriptOrArgv::Image(_) => unreachable!(),
        };
        (text, messages.join("\n"))
    }

    /// Checks scripts in which `«…»` marks the text that must be inserted.
    fn assert_insertions(scripts: &[&str]) {
        for marked in scripts {
            let original: String = marked.split(['«', '»']).step_by(2).collect();
            let (script, messages) = rewrite(CommandScriptOrArgv::Shell(original));
            assert_eq!(script, marked.replace(['«', '»'], ""));
            assert_eq!(
                messages.contains("added"),
                marked.contains('«'),
                "{marked}: {messages}"
            );
            assert!(!messages.contains("cannot"), "{marked}: {messages}");
        }
    }

    #[test]
    fn runserver_gets_a_host_and_keeps_its_port() {
        assert_insertions(&[
            "python3 manage.py runserver «0.0.0.0:»8000",
            "./manage.py runserver --noreload «0.0.0.0:»9000",
            "python manage.py runserver -v 2« 0.0.0.0:8000»",
            "python manage.py runserver «0.0.0.0:»\"$HTTP_PORT\"",
            "python manage.py runserver «0.0.0.0:»${OTHER:-9000}",
            "sleep 5; python manage.py runserver« 0.0.0.0:8000» & sleep 9",
            "python manage.py runserver 0:8000",
            "python manage.py runserver 0.0.0.0:$HTTP_PORT",
            "python manage.py runserver $HOST:$HTTP_PORT",
            "python manage.py runserver $ADDRESS",
        ]);
    }

    #[test]
    fn arguments_go_to_the_command_that_starts_the_server() {
        assert_insertions(&[
            "gunicorn app« --bind 0.0.0.0:8000» & celery worker",
            "gunicorn app« --bind 0.0.0.0:8000» & celery -b redis://cache worker -c 4",
            "pip install gunicorn && A=1 exec uv run gunicorn 'app:make(\"a;b\")'« --bind 0.0.0.0:8000»;",
            "# don't wait\ngunicorn \\\n  app« --bind 0.0.0.0:8000» # é\nwait\n",
            "uvicorn app 2>&1« --host 0.0.0.0» | tee log",
            "uvicorn ${APP:-a b}« --host 0.0.0.0»",
            "./entrypoint.sh flask --app shop run« --host 0.0.0.0»",
            "cd /data; redis-server« --protected-mode no»",
            "gunicorn -b:8000 app & celery worker",
            "gunicorn --bind=:8000 app",
            "postgres -c listen_addresses='*'",
        ]);
    }

    #[test]
    fn argument_lists_are_changed_word_by_word() {
        let changed = |argv: &[&str]| {
            rewrite(CommandScriptOrArgv::Command(
                argv.iter().map(ToString::to_string).collect(),
            ))
            .0
        };
        assert_eq!(
            changed(&["./manage.py", "runserver", "8000"]),
            "./manage.py|runserver|0.0.0.0:8000"
        );
        assert_eq!(changed(&["uvicorn", "a b"]), "uvicorn|a b|--host|0.0.0.0");
        assert_eq!(changed(&["sh", "-c", "uvicorn app"]), "sh|-c|uvicorn app");
    }

    #[test]
    fn an_unclear_script_is_unchanged_and_the_warning_names_the_run_key() {
        for script in [
            "sh -c 'gunicorn app'",
            "sh -c 'python manage.py runserver 8000'",
            "(gunicorn app) & celery worker",
            "gunicorn $(cat name)",
            "gunicorn one & gunicorn two",
            "pip install gunicorn && ./start",
            "gunicorn 'app",
            "python manage.py runserver $UNKNOWN",
        ] {
            let (changed, messages) = rewrite(CommandScriptOrArgv::Shell(script.into()));
            assert_eq!(changed, script);
            assert!(
                messages.contains("with the key `run` in shop.deploy.yaml"),
                "{script}: {messages}"
            );
        }
    }
}
