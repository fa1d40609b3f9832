//! Every key of the Compose specification, with its effect in development and in production.
//!
//! [`super::known_keys`] refuses a file that does not fit this table, and [`super::keys`] reports the differences. The
//! manual's table is generated from it: `UPDATE_DOCS=1 cargo test -p vagga-compose key_table`.

use super::key_schema::Effect::{Differs, Honoured, ReaderStops, Stops, Unobservable};
use super::key_schema::Shape::{Boolean, Choice, Either, Format, Keys, List, Names, Scalar};
use super::key_schema::{KeyRow, Shape, honoured, options, row, stops, unobservable};
use super::limits::parse_size;
use super::service::is_repeated_pull;

/// The only keys whose value can be null.
pub(super) const NULLABLE_KEYS: [&str; 6] = ["command", "deploy", "develop", "entrypoint", "pid", "umask"];
/// The lists that cannot have an item twice. Compose removes the duplicates of the other lists.
pub(super) const SET_KEYS: &str =
    "depends_on device_cgroup_rules external_links extra_hosts group_add networks security_opt volumes_from";

const NUMBER: Shape = Format("a number", |text| {
    text.replace('_', "").trim().parse::<f64>().is_ok()
});
const SIZE: Shape = Format("a size such as 512m", |text| {
    parse_size(&text.replace('_', "")).is_some()
});
const STRINGS: Shape = List(&Scalar);
const PULL_POLICY: Shape = Format("a policy such as always, missing or never", |text| {
    is_repeated_pull(text) || ["build", "if_not_present", "missing", "never"].contains(&text)
});
const STRING_OR_LIST: Shape = Either(&Scalar, &STRINGS);
/// `[NAME=VALUE]` or `{NAME: VALUE}`.
const PAIRS: Shape = Either(&STRINGS, &Names(&Scalar));
const HOSTS: Shape = Either(&STRINGS, &Names(&STRING_OR_LIST));
const ULIMITS: Shape = Names(&Either(&Scalar, &Keys(&[&[honoured("hard soft", Scalar)]])));
const EXTERNAL: Shape = Either(&Boolean, &Keys(&[&[options("name", Scalar)]]));
const EXTENDS: Shape = Either(&Scalar, &Keys(&[&[honoured("file service", Scalar)]]));

const NO_EFFECT: &str = "the key has no effect";
const NO_LIMIT: &str = "the limit does not apply";
const NO_DEVICE: &str = "the service gets no devices of the host";
const NO_PRIVILEGES: &str = "the service has at most the default capabilities, in a user namespace";
const ONE_INSTANCE: &str = "at most one instance runs";
const OWN_ADDRESS: &str = "the service gets one IPv4 address that vagga chooses, in a private network";
const LOCAL_VOLUME: &str = "the volume is a new local directory, without the existing data";
const DECIMAL_MODE: &str = "a mode applies only if it has a leading zero, such as `0440`";
const HOST_RESOLVER: &str = "a service on the host's network uses the host's name resolution";
const NO_PROXY: &str = "no proxy reads the labels, so their logins and IP restrictions do not apply";

#[rustfmt::skip]
pub(super) const PROJECT: Shape = Keys(&[&[
    honoured("name", Scalar),
    unobservable("version", Scalar),
    honoured("include", List(&Either(&Scalar, &Keys(&[&[
        honoured("env_file path", STRING_OR_LIST),
        honoured("project_directory", Scalar),
    ]])))),
    honoured("services", Names(&SERVICE)),
    honoured("jobs", Names(&JOB)),
    honoured("networks", Names(&NETWORK)),
    honoured("volumes", Names(&VOLUME)),
    honoured("secrets", Names(&SECRET)),
    honoured("configs", Names(&CONFIG)),
    // A service that uses a model stops.
    unobservable("models", Names(&Keys(&[&[
        options("context_size model name", Scalar),
        options("runtime_flags", STRINGS),
    ]]))),
]]);

#[rustfmt::skip]
pub(super) const SERVICE: Shape = Keys(&[CONTAINER, WORKLOAD, &[
    honoured("container_name restart", Scalar),
    honoured("links profiles", STRINGS),
    honoured("extends", EXTENDS),
    honoured("deploy", DEPLOY),
    row("scale", NUMBER, Differs, Honoured, ONE_INSTANCE).unless(&["0", "1"]),
    row("attach", Boolean, Differs, Unobservable, "`up` shows the service's output").unless(&["true"]),
    row("develop", DEVELOP, ReaderStops, Differs, "a watch rule can have neither wildcards in `path` nor options of `exec`"),
    stops("external_links", STRINGS, "the service does not reach the containers of other projects"),
    stops("provider", Keys(&[&[options("type", Scalar), options("options", Names(&STRING_OR_LIST))]]), NO_EFFECT),
    honoured("pre_start", List(&Keys(&[CONTAINER, &[PER_REPLICA]]))),
    honoured("post_start pre_stop", List(&HOOK)),
]]);

#[rustfmt::skip]
const JOB: Shape = Keys(&[CONTAINER, WORKLOAD, &[
    honoured("profiles", STRINGS),
    honoured("extends", EXTENDS),
    TRIGGERS,
]]);

/// The keys that a service has only if [`super::jobs`] has made it from a job or a step.
pub(super) const JOB_OR_STEP: Shape = Keys(&[&[TRIGGERS, PER_REPLICA]]);

#[rustfmt::skip]
const PER_REPLICA: KeyRow = stops("per_replica", Boolean, "the step runs once for all instances");

#[rustfmt::skip]
const TRIGGERS: KeyRow = honoured("triggers", Keys(&[&[
    row("manual", Boolean, Honoured, Stops, "`vagga run --on` can start the job").unless(&["true"]),
    row("schedule", List(&Either(&Scalar, &SCHEDULE)), Differs, Honoured, "only `vagga run` starts the job in development"),
]]));

#[rustfmt::skip]
const SCHEDULE: Shape = Keys(&[&[
    honoured("cron timezone", Scalar),
    row("concurrency", Choice(&["forbid", "queue"]), Differs, Stops, "a run that is due during another one starts after it")
        .unless(&["queue"]),
    row("missed_fires", Choice(&["one", "skip"]), Differs, Stops, "after an outage, one run replaces the missed ones")
        .unless(&["one"]),
]]);

/// The keys that services, jobs and `pre_start` have.
#[rustfmt::skip]
const CONTAINER: &[KeyRow] = &[
    // The process
    honoured("hostname image stop_grace_period stop_signal umask user working_dir", Scalar),
    honoured("shm_size", SIZE),
    honoured("command entrypoint", STRING_OR_LIST),
    honoured("environment sysctls", PAIRS),
    honoured("env_file", Either(&Scalar, &List(&Either(&Scalar, &ENV_FILE)))),
    honoured("ulimits", ULIMITS),
    honoured("init", Boolean),
    row("platform", Scalar, Stops, Honoured, "a build makes the image for this host"),
    stops("pull_policy", PULL_POLICY, "a missing image is pulled from its registry, and only `vagga pull` or a deployment replaces it")
        .unless(&["build", "if_not_present", "missing"]).harmful(),
    unobservable("pull_refresh_after", Scalar),
    stops("models", Either(&STRINGS, &Names(&Keys(&[&[options("endpoint_var model_var", Scalar)]]))), NO_EFFECT),

    // Metadata and output
    unobservable("annotations", PAIRS),
    row("labels", PAIRS, Differs, ReaderStops, NO_PROXY),
    row("label_file", STRING_OR_LIST, Differs, Stops, NO_PROXY).harmful(),
    stops("logging", Keys(&[&[options("driver", Scalar), options("options", Names(&Scalar))]]),
        "the output is stored on the host, even with the driver `none`, and is sent nowhere else").harmful(),

    // Resources
    row("cpus pids_limit", NUMBER, Differs, Honoured, NO_LIMIT),
    row("mem_limit", SIZE, Differs, Honoured, NO_LIMIT),
    row("cgroup_parent cpuset", Scalar, Differs, Stops, NO_LIMIT),
    row("cpu_quota", NUMBER, Differs, Stops, NO_LIMIT).unless(&["0", "-1"]),
    row("storage_opt", Names(&Scalar), Differs, Stops, NO_LIMIT),
    unobservable("cpu_count cpu_percent cpu_period cpu_rt_period cpu_rt_runtime cpu_shares oom_score_adj", NUMBER),
    unobservable("mem_reservation mem_swappiness memswap_limit", SIZE),
    unobservable("oom_kill_disable", Boolean),
    unobservable("blkio_config", Keys(&[&[
        options("weight", Scalar),
        options("weight_device", List(&Keys(&[&[options("path weight", Scalar)]]))),
        options("device_read_bps device_read_iops device_write_bps device_write_iops", List(&Keys(&[&[options("path rate", Scalar)]]))),
    ]])),

    // Privileges
    honoured("cap_drop group_add", STRINGS),
    stops("cap_add security_opt", STRINGS, NO_PRIVILEGES),
    stops("privileged", Boolean, NO_PRIVILEGES),
    stops("cgroup ipc pid userns_mode uts", Scalar, "the service has its own namespaces").unless(&["private", "shareable"]),
    stops("isolation runtime", Scalar, NO_EFFECT).unless(&["default", "runc"]),
    stops("use_api_socket", Boolean, "the service does not get Docker's socket"),
    stops("credential_spec", Keys(&[&[options("config file registry", Scalar)]]), NO_EFFECT),
    stops("devices", List(&Either(&Scalar, &Keys(&[&[options("permissions source target", Scalar)]]))), NO_DEVICE),
    stops("device_cgroup_rules", STRINGS, NO_DEVICE),
    stops("gpus", Either(&Choice(&["all"]), &DEVICE_REQUESTS), NO_DEVICE),

    // Network
    honoured("networks", Either(&STRINGS, &Names(&NETWORK_ATTACHMENT))),
    row("network_mode", Scalar, ReaderStops, Stops, "the service gets its own address in the application's network")
        .unless(&["bridge", "default", "none"]),
    row("dns dns_search", STRING_OR_LIST, Stops, Honoured, HOST_RESOLVER),
    row("dns_opt", STRINGS, Stops, Honoured, HOST_RESOLVER),
    row("extra_hosts", HOSTS, Stops, Honoured, HOST_RESOLVER),
    stops("domainname", Scalar, NO_EFFECT),
    stops("mac_address", Scalar, OWN_ADDRESS),

    // Files
    honoured("volumes", List(&Either(&Scalar, &MOUNT))),
    honoured("configs secrets", List(&Either(&Scalar, &Keys(&[&[
        honoured("gid source target uid", Scalar),
        stops("mode", Scalar, DECIMAL_MODE).harmful(),
    ]])))),
    row("read_only", Boolean, Differs, Honoured, "the root file system is writable"),
    stops("tmpfs", STRING_OR_LIST, "the mount allows writing and executing, even with `ro` or `noexec`"),
    stops("volumes_from", STRINGS, "the service does not get the other service's volumes, so its files there are not kept").harmful(),
];

/// The keys that services and jobs have.
#[rustfmt::skip]
const WORKLOAD: &[KeyRow] = &[
    honoured("build", Either(&Scalar, &BUILD)),
    honoured("stdin_open tty", Boolean),
    honoured("expose", STRINGS),
    row("ports", List(&Either(&Scalar, &Keys(&[&[options("app_protocol host_ip mode name protocol published target", Scalar)]]))),
        ReaderStops, ReaderStops, "development listens only on `127.0.0.1` or `0.0.0.0`, and production needs a route or a port of the sandbox"),
    honoured("depends_on", Either(&STRINGS, &Names(&Keys(&[&[
        honoured("condition", Choice(&["service_started", "service_healthy", "service_completed_successfully"])),
        honoured("restart", Boolean),
        row("required", Boolean, Honoured, ReaderStops, "a release fails if an optional dependency runs and fails"),
    ]])))),
    honoured("healthcheck", Keys(&[&[
        honoured("interval retries start_interval start_period timeout", Scalar),
        honoured("test", STRING_OR_LIST),
        honoured("disable", Boolean),
    ]])),
];

#[rustfmt::skip]
const BUILD: Shape = Keys(&[&[
    honoured("dockerfile dockerfile_inline target", Scalar),
    honoured("args", PAIRS),
    honoured("secrets", List(&Either(&Scalar, &Keys(&[&[honoured("source target", Scalar), unobservable("gid mode uid", Scalar)]])))),
    row("context", Scalar, ReaderStops, ReaderStops, "a service whose context is outside the git repository does not start"),
    row("additional_contexts", PAIRS, ReaderStops, ReaderStops, "only `service:NAME` is available"),
    row("ssh", PAIRS, ReaderStops, ReaderStops, "only the agent is available"),
    row("platforms", STRINGS, Stops, Unobservable, "a build makes the image for this host"),
    row("pull", Boolean, Stops, Honoured, "only `vagga pull` replaces a downloaded base image"),
    stops("no_cache", Boolean, "unchanged steps are not built again"),
    stops("no_cache_filter", STRING_OR_LIST, "unchanged steps are not built again"),
    stops("network", Scalar, "a build uses the host's network").unless(&["default", "host"]),
    stops("extra_hosts", HOSTS, "a build uses the host's network"),
    stops("privileged", Boolean, "a build runs without privileges"),
    stops("entitlements", STRINGS, "a build runs without privileges"),
    stops("isolation", Scalar, NO_EFFECT),
    unobservable("cache_from cache_to tags", STRINGS),
    unobservable("provenance sbom shm_size", Scalar),
    unobservable("labels", PAIRS),
    unobservable("ulimits", ULIMITS),
]]);

/// Without a swarm, Compose too ignores most of these keys.
#[rustfmt::skip]
const DEPLOY: Shape = Keys(&[&[
    row("replicas", NUMBER, Differs, Honoured, ONE_INSTANCE).unless(&["0", "1"]),
    row("labels", PAIRS, Differs, ReaderStops, NO_PROXY),
    honoured("restart_policy", Keys(&[&[honoured("condition max_attempts", Scalar), unobservable("delay window", Scalar)]])),
    honoured("resources", Keys(&[&[
        row("limits", Keys(&[&[honoured("cpus pids", NUMBER), honoured("memory", SIZE)]]), Differs, Honoured, NO_LIMIT),
        honoured("reservations", Keys(&[&[
            stops("devices", DEVICE_REQUESTS, NO_DEVICE),
            unobservable("cpus memory", Scalar),
            unobservable("generic_resources", List(&Keys(&[&[
                options("discrete_resource_spec", Keys(&[&[options("kind value", Scalar)]])),
            ]]))),
        ]])),
    ]])),
    unobservable("endpoint_mode mode", Scalar),
    unobservable("rollback_config update_config", Keys(&[&[
        options("delay failure_action max_failure_ratio monitor parallelism", Scalar),
        options("order", Choice(&["start-first", "stop-first"])),
    ]])),
    unobservable("placement", Keys(&[&[
        options("constraints", STRINGS),
        options("max_replicas_per_node", Scalar),
        options("preferences", List(&Keys(&[&[options("spread", Scalar)]]))),
    ]])),
]]);

#[rustfmt::skip]
const DEVELOP: Shape = Keys(&[&[options("watch", List(&Keys(&[&[
    options("action path target", Scalar),
    options("ignore include", STRING_OR_LIST),
    options("initial_sync", Boolean),
    options("exec", HOOK),
]])))]]);

const HOOK: Shape = Keys(&[&[
    honoured("command", STRING_OR_LIST),
    honoured("user working_dir", Scalar),
    honoured("environment", PAIRS),
    stops("privileged", Boolean, NO_PRIVILEGES),
]]);

const DEVICE_REQUESTS: Shape = List(&Keys(&[&[
    options("count driver", Scalar),
    options("capabilities device_ids", STRINGS),
    options("options", PAIRS),
]]));

#[rustfmt::skip]
const ENV_FILE: Shape = Keys(&[&[
    honoured("path", Scalar),
    honoured("required", Boolean),
    row("format", Choice(&["raw"]), Honoured, Stops, "quotes and `$` in the file have their usual meaning"),
]]);

#[rustfmt::skip]
const MOUNT: Shape = Keys(&[&[
    honoured("source target type", Scalar),
    honoured("read_only", Boolean),
    unobservable("consistency", Scalar),
    honoured("bind", Keys(&[&[
        row("create_host_path", Boolean, Stops, Differs, "a missing source is created").unless(&["true"]),
        stops("propagation recursive", Scalar, NO_EFFECT).unless(&["enabled", "private", "rprivate"]),
        unobservable("selinux", Choice(&["z", "Z"])),
    ]])),
    honoured("volume", Keys(&[&[
        row("nocopy", Boolean, ReaderStops, Honoured, "a new volume gets the image's files"),
        row("subpath", Scalar, ReaderStops, Stops, "the path becomes a separate volume, without the files of the whole one")
            .unless(&[]).harmful(),
        unobservable("labels", PAIRS),
    ]])),
    honoured("tmpfs", Keys(&[&[honoured("size", SIZE), stops("mode", Scalar, DECIMAL_MODE)]])),
    row("image", Keys(&[&[options("subpath", Scalar)]]), ReaderStops, ReaderStops, "only the types `bind`, `volume` and `tmpfs` are available"),
]]);

#[rustfmt::skip]
const NETWORK_ATTACHMENT: Shape = Keys(&[&[
    row("aliases", STRINGS, ReaderStops, ReaderStops, "an alias is not limited to its network, so two services cannot always share one"),
    stops("interface_name ipv4_address ipv6_address mac_address", Scalar, OWN_ADDRESS),
    stops("link_local_ips", STRINGS, OWN_ADDRESS),
    stops("driver_opts", Names(&Scalar), NO_EFFECT),
    stops("use_service_name_alias", Boolean, "the service's name leads to the service").unless(&["true"]),
    // A service has one interface.
    unobservable("gw_priority priority", Scalar),
]]);

#[rustfmt::skip]
pub(super) const NETWORK: Shape = Keys(&[&[
    honoured("internal", Boolean),
    row("external", EXTERNAL, ReaderStops, ReaderStops, "the network has only this project's services"),
    row("name", Scalar, ReaderStops, ReaderStops, "the network has only this project's services"),
    stops("driver", Scalar, OWN_ADDRESS).unless(&["bridge", "overlay"]),
    stops("enable_ipv4", Boolean, OWN_ADDRESS).unless(&["true"]),
    stops("enable_ipv6", Boolean, OWN_ADDRESS),
    stops("driver_opts", Names(&Scalar), NO_EFFECT),
    honoured("ipam", Keys(&[&[
        stops("driver", Scalar, OWN_ADDRESS),
        stops("options", Names(&Scalar), OWN_ADDRESS),
        stops("config", List(&Keys(&[&[options("gateway ip_range subnet", Scalar), options("aux_addresses", Names(&Scalar))]])), OWN_ADDRESS),
    ]])),
    unobservable("attachable", Boolean),
    unobservable("labels", PAIRS),
]]);

#[rustfmt::skip]
pub(super) const VOLUME: Shape = Keys(&[&[
    honoured("name", Scalar),
    row("external", EXTERNAL, ReaderStops, Stops, LOCAL_VOLUME).harmful(),
    row("driver_opts", Names(&Scalar), ReaderStops, Stops, LOCAL_VOLUME).harmful(),
    stops("driver", Scalar, LOCAL_VOLUME).unless(&["local"]).harmful(),
    unobservable("labels", PAIRS),
]]);

#[rustfmt::skip]
pub(super) const SECRET: Shape = Keys(&[FILE_SOURCE, &[
    stops("driver", Scalar, NO_EFFECT),
    stops("driver_opts", Names(&Scalar), NO_EFFECT),
]]);

pub(super) const CONFIG: Shape = Keys(&[FILE_SOURCE, &[honoured("content", Scalar)]]);

#[rustfmt::skip]
const FILE_SOURCE: &[KeyRow] = &[
    honoured("environment file", Scalar),
    row("external", EXTERNAL, ReaderStops, ReaderStops, "the service does not get the file"),
    stops("template_driver", Scalar, "the file is not rendered"),
    unobservable("name", Scalar),
    unobservable("labels", PAIRS),
];
