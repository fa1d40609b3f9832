//! The default ports and listen addresses of web servers and databases, and the development servers of frameworks.

use std::collections::{BTreeMap, BTreeSet};
use std::path::PathBuf;

use vagga_project::config::{CommandScriptOrArgv, ServiceSpec};
use vagga_project::storage::ImageStartupConfig;

use super::command_line::{file_name, program, runs_image_command, words};
use super::command_words::{self, SimpleCommandWord};
use super::{data_stores, django, postgres};

pub const COMMON_HTTP_PORTS: [u16; 5] = [80, 8000, 8080, 3000, 5000];
pub const PHP_FPM_PORT: u16 = 9000;
/// Options whose value is the address on which a server listens, unless a port of another service follows.
pub const LISTEN_OPTIONS: [&str; 6] = [
    "-b",
    "--bind",
    "--binding",
    "--listen",
    "listen_addresses",
    "runserver",
];

/// Words that may precede a server's name in the command that starts the server.
#[rustfmt::skip]
const LAUNCHER_WORDS: [&str; 24] = [
    "exec", "env", "nohup", "nice", "time", "then", "else", "do", "{", "run", "uv", "poetry", "pipenv", "pdm",
    "bundle", "php", "manage.py", "django-admin", "django", "newrelic-admin", "run-program", "ddtrace-run",
    "opentelemetry-instrument", "dumb-init",
];

/// Returns whether a service runs php-fpm in an image that exposes only its usual port.
pub fn is_php_fpm(info: &ServiceSpec, image: &ImageStartupConfig) -> bool {
    let mut command = words(&info.run);
    if runs_image_command(info) {
        command.extend(
            image
                .command
                .iter()
                .flat_map(|argument| argument.split_whitespace()),
        );
    }
    command.iter().any(|word| file_name(word).starts_with("php-fpm"))
        && image.exposed_ports.iter().eq([&PHP_FPM_PORT])
}

/// Returns the user that runs the scripts, if the image with the variables `environ` is based on PHP's official one.
pub fn php_user(environ: &BTreeMap<String, String>) -> Option<&'static str> {
    environ.contains_key("PHP_INI_DIR").then_some("www-data")
}

/// The framework of a server that is not meant for production.
#[derive(Clone, Copy)]
pub enum DevelopmentServer {
    Django,
    Flask,
    Laravel,
}

impl DevelopmentServer {
    /// Returns an example of a command that serves the same application in production. `files` are those of the project.
    pub fn production_command(self, port: u16, files: &BTreeSet<PathBuf>) -> String {
        let gunicorn = |module: &str| format!("gunicorn --bind 0.0.0.0:{port} {module}");
        match self {
            DevelopmentServer::Django => gunicorn(&django::wsgi_module(files)),
            DevelopmentServer::Flask => gunicorn("MODULE:app"),
            DevelopmentServer::Laravel => format!("frankenphp php-server --root public --listen :{port}"),
        }
    }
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
    server(&["postgres"], postgres::PORT, &["-h", "listen_addresses", "--listen_addresses", "-i"], &["-h", "0.0.0.0"], None),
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
    data_stores::server_port(run).or(loopback_only_server(run).map(|server| server.port))
}

/// Changes the command in `run` that starts a known server, and returns the arguments with their purpose.
pub fn listen_on_all_addresses(
    run: &mut CommandScriptOrArgv,
    environ: &BTreeMap<String, String>,
) -> Vec<(RequiredServerArguments, &'static str)> {
    const LISTEN_EFFECT: &str = "so that it listens on its own address";
    let is_image = matches!(run, CommandScriptOrArgv::Image(_));
    let mut changes = Vec::new();
    let mut report = |change: Option<RequiredServerArguments>, effect| {
        changes.extend(change.map(|change| (change, effect)))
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
    changes
}

/// Returns the values of the options in `words` that commonly set a listen address.
pub fn listen_addresses<'a>(words: &'a [&str]) -> impl Iterator<Item = &'a str> {
    let is_listen_option = |word| ["-b", "--bind", "--listen", "-S"].contains(&word);
    words
        .windows(2)
        .filter(move |pair| is_listen_option(pair[0]))
        .map(|pair| pair[1])
}

/// Returns the words from Django's `runserver` onward, one of which may be its address.
pub fn runserver_arguments<'a>(words: &'a [&str]) -> impl Iterator<Item = &'a str> {
    words.iter().copied().skip_while(|word| *word != "runserver")
}

/// Returns the development server that a command line starts.
pub fn development_server(run: &CommandScriptOrArgv) -> Option<DevelopmentServer> {
    loopback_only_server(run)?.development
}

/// Arguments that a server needs in production.
#[derive(Debug)]
pub enum RequiredServerArguments {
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
    match command {
        Some(command) if is_port(value) => {
            command_words::prepend(run, &command[index + 1], HOST_PREFIX);
            Some(RequiredServerArguments::Added(HOST_PREFIX.into()))
        }
        _ => Some(RequiredServerArguments::Missing(format!("{HOST_PREFIX}PORT"))),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn rewrite(mut run: CommandScriptOrArgv) -> (String, String) {
        let environ = [("HTTP_PORT", "9000"), ("ADDRESS", "0.0.0.0:9000")];
        let environ = environ.map(|(name, value)| (name.to_owned(), value.to_owned()));
        let changes = listen_on_all_addresses(&mut run, &environ.into());
        let text = match run {
            CommandScriptOrArgv::Shell(script) => script,
            CommandScriptOrArgv::Command(argv) => argv.join("|"),
            CommandScriptOrArgv::Image(_) => unreachable!(),
        };
        (text, format!("{changes:?}"))
    }

    /// Checks scripts in which `«…»` marks the text that must be inserted.
    fn assert_insertions(scripts: &[&str]) {
        for marked in scripts {
            let original: String = marked.split(['«', '»']).step_by(2).collect();
            let (script, messages) = rewrite(CommandScriptOrArgv::Shell(original));
            assert_eq!(script, marked.replace(['«', '»'], ""));
            assert_eq!(
                messages.contains("Added"),
                marked.contains('«'),
                "{marked}: {messages}"
            );
            assert!(!messages.contains("Missing"), "{marked}: {messages}");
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
    fn an_unclear_script_is_unchanged_and_its_arguments_are_missing() {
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
            assert!(messages.contains("Missing"), "{script}: {messages}");
        }
    }
}
