//! The clock tick rate, page size and boot time, which convert the raw values in `/proc`.

/// System constants needed to convert the values in `/proc/PID/stat`.
#[derive(Debug, Clone, Copy)]
pub struct ProcStatUnitConstants {
    pub ticks_per_second: u64,
    /// Page size in bytes.
    pub page_size: u64,
    /// Boot time in seconds since the Unix epoch.
    pub boot_time: u64,
}

impl ProcStatUnitConstants {
    /// Converts milliseconds since boot to milliseconds since the Unix epoch.
    pub fn to_unix_millis(self, since_boot: u64) -> u64 {
        self.boot_time.saturating_mul(1000).saturating_add(since_boot)
    }
}

/// Returns the clock tick rate and page size from sysconf(3). `boot_time` is set to 0.
pub fn system_units() -> ProcStatUnitConstants {
    let sysconf = |name| nix::unistd::sysconf(name).ok().flatten();
    let sysconf_or = |name, default| {
        sysconf(name)
            .and_then(|n| u64::try_from(n).ok())
            .unwrap_or(default)
    };
    ProcStatUnitConstants {
        ticks_per_second: sysconf_or(nix::unistd::SysconfVar::CLK_TCK, 100),
        page_size: sysconf_or(nix::unistd::SysconfVar::PAGE_SIZE, 4096),
        boot_time: 0,
    }
}
