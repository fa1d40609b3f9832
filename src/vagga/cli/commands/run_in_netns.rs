//! The `vagga _run_in_netns` command, which runs a program in the gateway network namespace.

use std::fs::File;
use std::io;
use std::os::fd::{AsFd, OwnedFd};
use std::os::unix::fs::MetadataExt;

use super::run::POSITIONALS;
use super::{flag, BuiltIn, Failure, Flag, Globals, Parsed, Project, Work};
use crate::sys::namespace::{self, IdMap, IdMapping};
use crate::vagga::cli::table::{NO_BUILD, NO_IMAGE_DOWNLOAD, NO_VERSION_CHECK};
use crate::vagga::cli::{globals, run};
use crate::vagga::ids;
use crate::vagga::network::gateway::Gateway;
use crate::vagga::network::lookup;
use crate::vagga::network::place::Place;
use crate::vagga::run::decide::spec::Lookup;
use crate::vagga::run::make::place::Inside;

const PID: Flag = flag(
    &["--pid"],
    "Use the network namespace of this process instead of the gateway",
)
.takes("PID")
.once();

pub const COMMAND: BuiltIn = BuiltIn::new(
    "_run_in_netns",
    "Run a program in a container, inside the gateway network namespace",
    Work::Project(run),
)
.examples(&["vagga _run_in_netns app ping 172.23.0.2"])
.flags(&[PID, NO_IMAGE_DOWNLOAD, NO_BUILD, NO_VERSION_CHECK])
.positionals(POSITIONALS)
.stops();

fn run(project: &Project, globals: &Globals, parsed: &Parsed) -> Result<u8, Failure> {
    let inside = match parsed.last(PID.key) {
        Some(pid) => of_process(pid).map_err(|e| {
            let text = format!(
                "cannot use the network namespace of process {pid}: {e}; check that the process is running \
                 and belongs to you"
            );
            Failure::new(text)
        })?,
        None => of_gateway()?,
    };
    let globals = globals::with_build_mode(globals, parsed);
    let container = parsed.word(0);
    run::in_container(
        project,
        &globals,
        container,
        false,
        parsed.after(1),
        Some(&inside),
    )
}

fn of_gateway() -> Result<Inside, Failure> {
    let opened = Gateway::of_caller().open().ok_or_else(|| {
        Failure::new("the gateway network namespace does not exist")
            .with_hint("create it with `vagga _create_netns`")
    })?;
    let maps = ids::maximal()?;
    let hosts = || std::fs::read("/etc/hosts").unwrap_or_default();
    Ok(Inside {
        place: Place {
            user: Some(opened.user),
            net: opened.net,
            uts: None,
            outer: Some((maps.uid, maps.gid)),
        },
        lookup: lookup::resolv_conf().map(|text| Lookup {
            hosts: hosts(),
            resolv_conf: Some(text),
        }),
    })
}

/// Opens the network namespace of a process, together with the user namespace that owns it.
fn of_process(pid: &str) -> io::Result<Inside> {
    let pid: u32 = pid
        .parse()
        .map_err(|_| io::Error::other("the PID is not a number"))?;
    let net: OwnedFd = File::open(format!("/proc/{pid}/ns/net"))?.into();
    let owner = File::from(namespace::owner(net.as_fd())?);
    let own = File::open("/proc/self/ns/user")?;
    let ours = owner.metadata()?.ino() == own.metadata()?.ino();
    let everybody = || {
        IdMap(vec![IdMapping {
            inside: 0,
            outside: 0,
            count: u32::MAX,
        }])
    };
    let (user, outer) = match ours {
        true => (None, Some((everybody(), everybody()))),
        false => (Some(owner.into()), None),
    };
    let place = Place {
        user,
        net,
        uts: None,
        outer,
    };
    Ok(Inside { place, lookup: None })
}
