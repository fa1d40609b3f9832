//! A generated Compose project. It knows what its programs really do, and the real planner derives its release.

use std::collections::BTreeMap;
use std::fs;

use serde_json::{Value, json};
use sys::testing::TestTempDir;
use vagga_deploy::plan::{AnswerSource, Stop};
use vagga_deploy::testing::CaseFacts;

pub const DOMAIN: &str = "shop.test";

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Flaw {
    Crashes,
    /// The server never opens its port.
    Hangs,
    FailsAllPages,
    FailsOnePage,
    FailsHomePage,
    WorkerCrashes,
}

#[derive(Debug, Clone, Copy, PartialEq)]
pub enum Lock {
    ThenSucceeds,
    /// The job's transaction is rolled back.
    ThenFails,
}

/// One build of the application's own code.
#[derive(Debug, Clone, Default, PartialEq)]
pub struct Code {
    pub build: u32,
    /// The code works only with this schema.
    pub schema: u32,
    pub flaw: Option<Flaw>,
    /// The duration of the first start, which includes a migration at startup.
    pub start_secs: u64,
    /// The time after which a worker with the flaw `WorkerCrashes` first exits.
    pub worker_crash_secs: u64,
    /// Whether the job locks a table, which fails the pages and the health check of the running server.
    pub lock: Option<Lock>,
    /// Whether the server migrates at its start. Otherwise a job does.
    pub migrates_at_start: bool,
    /// Whether the server exits if it cannot use the database. Otherwise it fails its requests.
    pub exits_without_database: bool,
    /// Whether a server that migrates at its start refuses a newer schema, and then keeps its port open without responding.
    pub hangs_on_newer_schema: bool,
    /// Whether an outage of the provider also fails the home page.
    pub home_page_needs_provider: bool,
    /// The name of the database's service. Without one, the schema is in the uploads or with a provider.
    pub database: Option<&'static str>,
}

#[derive(Debug, Clone, PartialEq)]
pub struct Database {
    pub name: &'static str,
    /// Each version upgrades the files, which an older one cannot read.
    pub version: u32,
    pub upgrade_secs: u64,
    pub volume: String,
    /// Whether the project has its own Dockerfile for the database.
    pub is_built: bool,
}

#[derive(Debug, Clone, PartialEq)]
pub enum Program {
    Proxy,
    Server(Code),
    Worker(Code),
    Migration(Code),
    Setup,
    Database(Database),
}

#[derive(Debug, Clone)]
pub struct ReleasedProgram {
    pub program: Program,
    /// Whether the planner has given it a readiness check.
    pub has_readiness_check: bool,
    pub volumes: Vec<String>,
}

/// Indexed by the image and the name of the container file.
pub type ReleasedPrograms = BTreeMap<(String, String), ReleasedProgram>;

#[derive(Debug, Clone, Default)]
pub struct Project {
    pub code: Code,
    pub database: Option<Database>,
    pub has_proxy: bool,
    pub has_uploads: bool,
    pub has_worker: bool,
    pub has_setup_step: bool,
    pub declares_dependencies: bool,
    /// Whether a server behind the proxy has `expose`.
    pub declares_port: bool,
}

impl Project {
    fn compose_file(&self) -> Value {
        let mut file = json!({"services": {"app": {"build": ".", "command": "serve", "restart": "always"}}});
        let services = &mut file["services"];
        if self.has_proxy {
            services["proxy"] = json!({"image": "nginx", "ports": ["80:80"]});
        } else {
            services["app"]["ports"] = json!(["8000:8000"]);
        }
        if self.declares_port {
            services["app"]["expose"] = json!([8000]);
        }
        if self.has_worker {
            services["worker"] = json!({"build": ".", "command": "work", "restart": "always"});
        }
        if self.has_uploads {
            services["app"]["volumes"] = json!(["uploads:/uploads"]);
        }
        if self.has_proxy && self.declares_dependencies {
            services["proxy"]["depends_on"] = json!(["app"]);
        }
        if let Some(database) = &self.database {
            let mut service = match database.is_built {
                true => json!({"build": {"context": ".", "dockerfile": "Dockerfile.db"}, "expose": [5432]}),
                false => json!({"image": "postgres"}),
            };
            service["volumes"] = json!([format!("{}:/var/lib/postgresql/data", database.volume)]);
            services[database.name] = service;
            if self.declares_dependencies {
                services["app"]["depends_on"] = json!([database.name]);
            }
        }
        for volume in self.volumes() {
            file["volumes"][volume] = json!({});
        }
        file
    }

    pub fn volumes(&self) -> Vec<String> {
        let database = self.database.iter().map(|database| database.volume.clone());
        database
            .chain(self.has_uploads.then(|| "uploads".into()))
            .collect()
    }

    fn deploy_file(&self) -> Value {
        let mut file = json!({"public": if self.has_proxy { "proxy" } else { "app" }});
        if !self.code.migrates_at_start {
            file["jobs"] = json!(["app migrate"]);
        }
        if self.has_setup_step {
            file["setup"] = json!(["app initialize"]);
        }
        file
    }

    /// Returns the program of a process, and a name for the contents of its image.
    fn program(&self, process: &str) -> (Program, String) {
        let own_code = |program| (program, format!("code.{}", self.code.build));
        match (process, &self.database) {
            ("proxy", _) => (Program::Proxy, "nginx".into()),
            ("app", _) => own_code(Program::Server(self.code.clone())),
            ("worker", _) => own_code(Program::Worker(self.code.clone())),
            ("app-migrate", _) => own_code(Program::Migration(self.code.clone())),
            ("app-initialize", _) => own_code(Program::Setup),
            (_, Some(database)) if process == database.name => (
                Program::Database(database.clone()),
                format!("postgres.{}", database.version),
            ),
            _ => panic!("unexpected process {process}"),
        }
    }

    /// Returns the variables of the release, and adds its programs to `programs`.
    pub fn release(&self, programs: &mut ReleasedPrograms) -> Value {
        let dir = TestTempDir::new();
        for (name, text) in [
            ("compose.yaml", format!("{:#}", self.compose_file())),
            ("shop.deploy.yaml", format!("{:#}", self.deploy_file())),
            ("Dockerfile", "FROM scratch\n".into()),
            ("Dockerfile.db", "FROM scratch\n".into()),
        ] {
            fs::write(dir.0.join(name), text).unwrap();
        }
        let facts = json!({"images": {"postgres": {"startup": {"exposed_ports": [5432]}}}});
        let facts: CaseFacts = serde_json::from_value(facts).unwrap();
        let deployed = serde_json::from_value(json!({"domains": {DOMAIN: ""}})).unwrap();
        let plan = match facts.plan(&dir.0, "shop", &deployed, AnswerSource::Nobody).result {
            Ok(plan) => plan,
            Err(Stop::Refused(refusal)) => panic!("{}", refusal.error.report()),
            Err(Stop::NeedsAnswers) => panic!("nobody was asked"),
        };
        let mut processes = BTreeMap::new();
        for process in plan
            .processes
            .into_iter()
            .filter(|process| !process.is_on_demand())
        {
            let (program, contents) = self.program(&process.name);
            let mut release = process.release;
            let volumes = Vec::from_iter(release.volumes.values().cloned());
            // As in an export, the upper image has the container files.
            release.image = format!("{contents}+{}{volumes:?}", process.name);
            release.base_image = Some(contents);
            release.has_private_config = true;
            release.checks.extend(
                process
                    .record
                    .readiness
                    .iter()
                    .map(|_| ("readiness".into(), String::new())),
            );
            let released = ReleasedProgram {
                program,
                has_readiness_check: process.record.readiness.is_some(),
                volumes,
            };
            programs.insert((release.image.clone(), process.name.clone()), released);
            processes.insert(process.name, release);
        }
        json!({"processes": processes, "rules": verwalter_model::distribution::version::RELEASE_MARKER})
    }
}
