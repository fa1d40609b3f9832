//! The command line of `cantal`.

use common::cli::ShellCompletionKind::Files;
use common::cli::{CliOption, CliProgramSpec, ManPageContent, flag, option, options, positional};

const AGENT: CliOption = option(&["-a", "--agent"], "addr")
    .help("Address of the agent (default 127.0.0.1:22682)")
    .default("127.0.0.1:22682");
const JSON: CliOption = flag(&["--json"]).help("Print JSON");
const CLUSTER_KEY: CliOption = option(&["--cluster-key"], "file")
    .help("File with the cluster key, if the cluster uses one (default /etc/orchestration.key)");
const CLUSTER: CliOption = flag(&["--cluster"]).help("Include all nodes of the cluster");

// An invalid value is a failure of the command and no usage error, because `alerts` uses exit code 2 for CRITICAL.
options! {
    pub struct AgentOptions {
        address: String = AGENT,
        key_file: Option<String> = CLUSTER_KEY,
    }

    pub struct ViewOptions {
        address: String = AGENT,
        json: bool = JSON,
        key_file: Option<String> = CLUSTER_KEY,
    }

    pub struct QueryOptions {
        view: ViewOptions,
        /// Time range to show, such as 10m, up to 35d; the resolution is 30 seconds above 1h, and one hour above 1d
        last: Option<String> = option(&["-l", "--last"], "duration"),
        /// Show the rate of change per second, for counters
        rate: bool = flag(&["-r", "--rate"]),
        /// Sum all matching series
        sum: bool = flag(&["-s", "--sum"]),
        /// Sum the series by this label, such as cgroup
        by: Option<String> = option(&["-b", "--by"], "name"),
        /// Metric name, or a regular expression such as 'cpu.*'
        metric: String = positional("metric"),
        /// Select only the series with this label, such as device=sda
        labels: Vec<String> = positional("name=value"),
    }

    pub struct AddHostOptions {
        agent: AgentOptions,
        /// Address of the node's agent, such as 10.1.0.2:22682
        address: String = positional("addr"),
    }

    pub struct RemoveHostOptions {
        agent: AgentOptions,
        /// Name, machine ID or address of the node
        host: String = positional("host"),
    }

    pub struct ReadTokenOptions {
        key_file: Option<String> = CLUSTER_KEY,
    }

    pub struct AlertsOptions {
        view: ViewOptions,
        cluster: bool = CLUSTER,
    }

    pub struct TestAlertOptions {
        agent: AgentOptions,
        cluster: bool = CLUSTER,
        /// With --cluster, also fail if the agent has no peer with this name
        nodes: Vec<String> = positional("node"),
    }

    pub struct SilenceOptions {
        agent: AgentOptions,
        /// The reason for the silence
        comment: String = option(&["--comment"], "text").default(""),
        /// Length of the silence, such as 2h, up to 30d
        duration: String = positional("duration"),
        /// Silence only the alerts with this rule, node or label, such as rule=disk-full or node=beta
        labels: Vec<String> = positional("name=value"),
    }

    pub struct UnsilenceOptions {
        agent: AgentOptions,
        /// ID of the silence, as listed by cantal alerts
        id: String = positional("id"),
    }

    pub struct ShowOptions {
        json: bool = JSON,
        /// A .values file or a process ID
        targets: Vec<String> = positional("file-or-pid").complete(Files),
    }
}

options! {
    pub enum CantalCommand {
        /// Show resource usage and the busiest processes
        "top" => Top(ViewOptions),
        /// Print metric values
        "query" => Query(QueryOptions),
        /// Show a live chart of a metric
        "watch" => Watch(QueryOptions),
        /// List the other nodes of the cluster
        "peers" => Peers(ViewOptions),
        /// Add a node to the cluster
        "add-host" => AddHost(AddHostOptions),
        /// Remove a stopped or unreachable node from the cluster
        "remove-host" => RemoveHost(RemoveHostOptions),
        /// Print a URL that logs in to the web UI for 12 hours
        "login" => Login(AgentOptions),
        /// Print the bearer token with which Prometheus reads
        "read-token" => ReadToken(ReadTokenOptions),
        /// List firing alerts, in the format of a Nagios plugin
        "alerts" => Alerts(AlertsOptions),
        /// Send a test alert, and fail unless it is delivered
        "test-alert" => TestAlert(TestAlertOptions),
        /// Suppress notifications on all nodes for some time
        "silence" => Silence(SilenceOptions),
        /// End a silence early
        "unsilence" => Unsilence(UnsilenceOptions),
        /// Print a file's or process's metrics, without an agent
        "show" => Show(ShowOptions),
    }
}

pub const TOOL: CliProgramSpec = CliProgramSpec {
    examples: &["cantal top", "cantal query rss", "cantal watch rss"],
    version_names: &["-V", "--version"],
    manual: ManPageContent {
        section: 1,
        description: &[
            "Queries the local cantal-agent(8), or the agent at --agent. The default output is meant for people; use --json in scripts.",
            "A file or process ID without a command is short for show, as in: cantal /run/shop.values.",
            "For query and watch, METRIC is a metric name or a regular expression, and each NAME=VALUE argument selects \
             series by label. top and watch refresh every two seconds. The columns of peers are the state, round-trip \
             time, address and name.",
            "The exit codes of alerts are those of Nagios plugins. With --cluster, an unresponsive peer gives code 3 \
             only if no alert is firing. test-alert exits with code 1 if no receiver is configured, a delivery fails or \
             a node is unreachable. silence and unsilence do so if the request is refused, or if a live node has not \
             confirmed the change.",
        ],
        lists: &[(
            "EXIT STATUS",
            &[
                (
                    "0",
                    "Success. For alerts: no alert is firing, or all are silenced.",
                ),
                ("1", "The command failed. For alerts: only warnings are firing."),
                ("2", "Invalid usage. For alerts: a critical alert is firing."),
                ("3", "For alerts: an agent is unreachable."),
            ],
        )],
        see_also: &["cantal-agent(8)"],
    },
    ..CliProgramSpec::of::<CantalCommand>("cantal", "shows the metrics, alerts and peers of a cantal agent")
};
