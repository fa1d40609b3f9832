//! The programs, ports and directories of databases, caches and queues.

use std::path::Path;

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
/// The data directories of other data stores' images.
const OTHER_DATA_DIRS: [&str; 9] = [
    "/bitnami",
    "/meili_data",
    "/opt/couchdb/data",
    "/usr/share/elasticsearch/data",
    "/usr/share/opensearch/data",
    "/var/lib/cassandra",
    "/var/lib/clickhouse",
    "/var/lib/influxdb2",
    "/var/opt/mssql",
];
/// The variables with which the official and Bitnami images move a server away from its default port. Names such as
/// `POSTGRES_PORT` only configure clients.
const PORT_VARIABLES: [(u16, &[&str]); 6] = [
    (postgres::PORT, &["PGPORT", "POSTGRESQL_PORT_NUMBER"]),
    (
        3306,
        &["MYSQL_TCP_PORT", "MYSQL_PORT_NUMBER", "MARIADB_PORT_NUMBER"],
    ),
    (6379, &["REDIS_PORT_NUMBER", "VALKEY_PORT_NUMBER"]),
    (27017, &["MONGODB_PORT_NUMBER"]),
    (11211, &["MEMCACHED_PORT_NUMBER"]),
    (5672, &["RABBITMQ_NODE_PORT", "RABBITMQ_NODE_PORT_NUMBER"]),
];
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

pub fn is_data_dir(path: &Path) -> bool {
    DATA_DIRS
        .iter()
        .chain(&OTHER_DATA_DIRS)
        .any(|dir| path.starts_with(dir))
}

/// Returns the variables that change the port of the data store with this default port.
pub fn port_variables(default_port: u16) -> &'static [&'static str] {
    let known = PORT_VARIABLES.iter().find(|(port, _)| *port == default_port);
    known.map_or(&[], |(_, names)| names)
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
