//! The `vagga run_in_netns` command, which runs a program in the network namespace that `vagga
//! create_netns` created.

use std::io;
use std::os::fd::AsFd;

use common::cli::{option, options};
use sys::namespace::{self, UidGidMapRange, UserNamespaceIdMap};
use vagga_base::ids;
use vagga_base::options::ContainerRebuildPolicy;
use vagga_run::network::dns;
use vagga_run::network::gateway::NetworkGateway;
use vagga_run::network::namespaces::JoinableNetworkNamespaces;
use vagga_run::planning::spec::GeneratedDnsFileContents;
use vagga_run::setup::spawner::NetworkToJoin;

use super::exec::ProgramOptions;
use super::{BuiltinCommand, CONTAINER, Handler, VaggaError, VaggaGlobalOptions, VaggaProject};
use crate::table::RUNNABLE;
use crate::{globals, run};

options! {
    struct Options {
        /// Use the network namespace of this process instead of the gateway
        pid: Option<String> = option(&["--pid"], "PID").once(),
        build_mode: Option<ContainerRebuildPolicy>,
        container: String = CONTAINER.complete(RUNNABLE),
        program: ProgramOptions,
    }
}

pub const COMMAND: BuiltinCommand = BuiltinCommand::new(
    "run_in_netns",
    "Run a program in a container, inside the gateway network namespace",
    &Handler::Project(run),
)
.examples(&["vagga run_in_netns app ping 172.23.0.2"]);

fn run(project: &VaggaProject, globals: &VaggaGlobalOptions, options: Options) -> Result<u8, VaggaError> {
    let namespaces = match options.pid.as_deref() {
        Some(pid) => process_namespaces(pid).map_err(|e| {
            let text = format!(
                "cannot use the network namespace of process {pid}: {e}; pass --pid the numeric ID of a \
                 running process that belongs to you"
            );
            VaggaError::new(text)
        })?,
        None => gateway_namespaces()?,
    };
    let globals = globals::with_build_mode(globals, options.build_mode);
    run::in_container(
        project,
        &globals,
        &options.container,
        false,
        &options.program.into_argv(),
        Some(&namespaces),
    )
}

fn gateway_namespaces() -> Result<NetworkToJoin, VaggaError> {
    let opened = NetworkGateway::for_current_user().open().ok_or_else(|| {
        VaggaError::new("the gateway network namespace does not exist")
            .with_hint("create it with `vagga create_netns`")
    })?;
    let maps = ids::maximal_maps()?;
    let hosts = || std::fs::read("/etc/hosts").unwrap_or_default();
    Ok(NetworkToJoin {
        namespaces: JoinableNetworkNamespaces {
            user: Some(opened.user),
            net: opened.net,
            uts: None,
            outer_id_maps: Some((maps.uid, maps.gid)),
        },
        name_resolution: dns::resolv_conf().map(|text| GeneratedDnsFileContents {
            hosts: hosts(),
            resolv_conf: Some(text),
        }),
    })
}

/// Opens the network namespace of a process, together with the user namespace that owns it.
fn process_namespaces(pid: &str) -> io::Result<NetworkToJoin> {
    let pid: u32 = pid
        .parse()
        .map_err(|_| io::Error::other("the PID is not a number"))?;
    let net = namespace::open(pid, "net")?;
    let owner = namespace::owner(net.as_fd())?;
    let is_current_user_ns = namespace::is_current(owner.as_fd(), "user")?;
    let identity_map = || {
        UserNamespaceIdMap(vec![UidGidMapRange {
            inside: 0,
            outside: 0,
            count: u32::MAX,
        }])
    };
    let (user, outer) = if is_current_user_ns {
        (None, Some((identity_map(), identity_map())))
    } else {
        (Some(owner), None)
    };
    let namespaces = JoinableNetworkNamespaces {
        user,
        net,
        uts: None,
        outer_id_maps: outer,
    };
    Ok(NetworkToJoin {
        namespaces,
        name_resolution: None,
    })
}
