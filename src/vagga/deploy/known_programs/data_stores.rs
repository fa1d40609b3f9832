//! The programs, ports and directories of databases, caches and queues.

use vagga_project::config::CommandScriptOrArgv;

use super::command_line::program;
use super::postgres;

/// Programs that store data and do not run the project's code, with their default ports.
const DATA_STORES: [(&str, u16); 8] = [
    ("postgres", postgres::PORT),
    ("redis-server", 6379),
    ("valkey-server", 6379),
    ("mysqld", 3306),
    ("mariadbd", 3306),
    ("mongod", 27017),
    ("memcached", 11211),
    ("rabbitmq-server", 5672),
];
/// The data directories of the PostgreSQL, MySQL, MariaDB and MongoDB images.
pub const DATA_DIRS: [&str; 3] = ["/var/lib/postgresql", "/var/lib/mysql", "/data/db"];
/// Default ports by the start of a variable's name, such as `PGHOST`, or of a URL's scheme.
const PORTS_BY_PREFIX: [(&str, u16); 4] = [
    ("PG", postgres::PORT),
    ("POSTGRES", postgres::PORT),
    ("REDIS", 6379),
    ("MYSQL", 3306),
];
/// Words in the names of tools that are named after the database to which they connect.
pub const CLIENT_TOOL_WORDS: &str =
    "ADMIN BACKUP BACKUPS COMMANDER EXPORTER EXPRESS INIT MIGRATE POSTGREST UI";

/// Returns the default port of the data store that `run` starts.
pub fn server_port(run: &CommandScriptOrArgv) -> Option<u16> {
    let store = DATA_STORES.iter().find(|(name, _)| *name == program(run));
    store.map(|(_, port)| *port)
}

/// Returns the port to which the client that `run` starts connects by default.
pub fn client_port(run: &CommandScriptOrArgv) -> Option<u16> {
    match program(run) {
        "psql" | "pg_dump" | "pg_restore" => Some(postgres::PORT),
        "redis-cli" => Some(6379),
        _ => None,
    }
}

/// Returns the default port of the data store that the uppercase `name` starts with.
pub fn port_by_prefix(name: &str) -> Option<u16> {
    let known = PORTS_BY_PREFIX.iter().find(|(start, _)| name.starts_with(start));
    known.map(|(_, port)| *port)
}

/// Returns the first of `ports` that is the default port of a data store.
pub fn find_port(ports: &[u16]) -> Option<u16> {
    ports
        .iter()
        .copied()
        .find(|port| DATA_STORES.iter().any(|(_, known)| known == port))
}
