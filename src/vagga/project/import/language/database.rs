//! Adds a PostgreSQL server to the generated `vagga.yaml` of projects that depend on a PostgreSQL client
//! library. Development commands use a persistent server, and each test run gets a fresh one.

use vagga_base::yaml::GeneratedYamlMappingEntry;

use super::{StarterVaggaConfig, environ};

/// The environment variable that points libraries and frameworks at the database. The development and test
/// servers use the same URL.
const DATABASE_URL_VARIABLE: (&str, &str) = ("DATABASE_URL", "postgresql://app@127.0.0.1:5433/postgres");

/// PostgreSQL client libraries of several languages, spelled as they appear in package manifests.
const CLIENT_LIBRARIES: [&str; 11] = [
    "psycopg",
    "asyncpg",
    "\"pg\"",
    "'pg'",
    "\"postgres\"",
    "pgx",
    "lib/pq",
    "tokio-postgres",
    "sqlx-postgres",
    "diesel",
    "activerecord-postgresql",
];

/// Container and command names that are reserved for the PostgreSQL configuration.
pub const RESERVED_NAMES: [&str; 3] = ["postgres", "services", "psql"];

/// YAML for the PostgreSQL container, appended to the `containers` section.
pub const CONTAINER_YAML: &str = r#"  postgres:
    setup:
    - !Debian trixie
    - !Install [postgresql]
    - !EnsureDir /data
    environ: { PATH: "/usr/lib/postgresql/17/bin:/usr/bin:/bin", LANG: C.UTF-8 }
    volumes:
      /data: !Persistent { name: postgres, init-command: _initdb }
      /run: !Tmpfs { subdirs: { postgresql: { mode: 0o777 } } }
    auto-clean: true
"#;

/// YAML for the PostgreSQL commands, appended to the `commands` section.
pub const COMMANDS_YAML: &str = r#"  services: !Supervise
    description: Run the database on 127.0.0.1:5433
    mode: keep-running
    children:
      postgres: !Command
        container: postgres
        user-id: 1                # PostgreSQL refuses to run as root
        external-user-id: 0
        ready: &ready { command: "grep -q ready /data/postmaster.pid && pg_isready -q -h 127.0.0.1 -p 5433 -U app -d postgres" }
        run: [postgres, -D, /data, -h, 127.0.0.1, -p, "5433", -c, log_min_messages=fatal]
  psql: !Command
    description: Open a psql prompt
    container: postgres
    prerequisites: [services]
    run: [psql, -q, -h, 127.0.0.1, -p, "5433", -U, app, postgres]
  _initdb: !Command
    container: postgres
    user-id: 1
    external-user-id: 0
    run: initdb -D /data -U app --auth=trust > /dev/null
  _test-services: !Supervise      # an in-memory database in an isolated network, so tests never touch your data
    isolate-network: true
    children:
      postgres: !Command
        container: postgres
        user-id: 1
        external-user-id: 0
        volumes: { /data: !Tmpfs { size: 1Gi, mode: 0o700 } }
        ready: *ready
        run: |
          initdb -D /data -U app --auth=trust > /dev/null &&
          exec postgres -D /data -h 127.0.0.1 -p 5433 -c fsync=off -c log_min_messages=fatal
"#;

/// Whether a container needs the PostgreSQL server.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct PostgresServerRequirement(bool);

impl PostgresServerRequirement {
    /// Searches `manifests`, the text of the project's package manifests, for a PostgreSQL client library. If
    /// one is found, enables the database in the generated configuration `draft`.
    pub fn detect(draft: &mut StarterVaggaConfig, manifests: &str) -> PostgresServerRequirement {
        let is_used = CLIENT_LIBRARIES.iter().any(|name| manifests.contains(name));
        if is_used && !draft.uses_postgres {
            draft.uses_postgres = true;
            draft.prerequisites.push("services".into());
        }
        PostgresServerRequirement(is_used)
    }

    /// Returns the `environ` entry for `variables`, adding `DATABASE_URL` if the database is used.
    pub fn environ(self, variables: &[(&str, &str)]) -> Vec<GeneratedYamlMappingEntry> {
        if self.0 {
            environ(&[variables, &[DATABASE_URL_VARIABLE]].concat())
        } else {
            environ(variables)
        }
    }

    /// Returns the prerequisites for a generated command: `others`, followed by the command that starts the
    /// development database if the project uses PostgreSQL.
    pub fn prerequisites<'a>(self, others: &[&'a str]) -> Vec<&'a str> {
        [others, if self.0 { &["services"] } else { &[] }].concat()
    }

    /// Returns the prerequisites for a generated test command: `others`, followed by the command that starts
    /// the test database if the project uses PostgreSQL.
    pub fn test_prerequisites<'a>(self, others: &[&'a str]) -> Vec<&'a str> {
        [others, if self.0 { &["_test-services"] } else { &[] }].concat()
    }
}
