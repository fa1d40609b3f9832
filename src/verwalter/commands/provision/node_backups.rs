//! The backups on a node that `verwalter nodes remove` takes out of the cluster.

use std::collections::BTreeMap;

use common::cli::output::{print_line, print_stderr};
use common::escape::shell_quote;
use verwalter_model::distribution::manifest::is_application_name;
use verwalter_node::backups::settings::{REPOSITORIES_DIR, STORAGE_DIR};

use super::backup_nodes;
use super::server::SetupServer;

pub struct NodeBackups<'a> {
    node: &'a str,
    /// The remaining nodes that are reachable. There is at least one.
    others: &'a [SetupServer],
    /// The applications that have a repository on the node, including removed ones. `None` if they cannot be copied.
    applications: Option<Vec<String>>,
    plan: String,
}

impl<'a> NodeBackups<'a> {
    /// `server` is `None` if the node is unreachable, or is removed by force.
    pub fn find(
        node: &'a str,
        server: Option<&SetupServer>,
        others: &'a [SetupServer],
    ) -> Result<NodeBackups<'a>, String> {
        let setup = backup_nodes::read(others);
        let script = format!("(cd {STORAGE_DIR}/{REPOSITORIES_DIR} && ls . _[0-9]*) 2>/dev/null | sort -u");
        let listing = server.map(|server| server.ssh.run(&script)).transpose()?;
        let found = listing.map(|text| {
            Vec::from_iter(
                text.lines()
                    .filter(|name| is_application_name(name))
                    .map(String::from),
            )
        });
        let applications = match found {
            _ if !setup.settings.nodes.contains_key(node) => Some(Vec::new()),
            // Without backups, the nodes have no access to each other's repositories.
            found => found.filter(|names| setup.is_enabled || names.is_empty()),
        };
        let plan = match &applications {
            Some(names) if names.is_empty() => String::new(),
            Some(names) => format!("copy its backups of {} to the other nodes", names.join(", ")),
            None => format!("lose the backups that only {node} has"),
        };
        Ok(NodeBackups {
            node,
            others,
            applications,
            plan,
        })
    }

    pub fn planned_change(&self) -> Option<&str> {
        Some(&*self.plan).filter(|plan| !plan.is_empty())
    }

    /// Fails if a retained backup would leave with the node.
    pub fn evacuate(&self, data_nodes: &BTreeMap<String, Option<String>>) -> Result<(), String> {
        let node = self.node;
        for application in self.applications.iter().flatten() {
            print_line(&format!("copying the backups of {application}"));
            let data_node = data_nodes.get(application).and_then(Option::as_ref);
            let server = self.others.iter().find(|server| Some(&server.name) == data_node);
            let server = server.unwrap_or(&self.others[0]);
            let arguments = [application.as_str(), node, &server.name]
                .map(shell_quote)
                .join(" ");
            let warnings = server
                .verwalter(&format!("cluster-backup evacuate -- {arguments}"), "")
                .map_err(|reason| {
                    format!(
                    "cannot copy the backups of {application} from {node}, so it was not removed: {reason}\n\
                     Fix this and repeat the command. To lose these backups, pass --force"
                )
                })?;
            if !warnings.is_empty() {
                print_stderr(&format!("{warnings}\n"));
            }
        }
        Ok(())
    }
}
