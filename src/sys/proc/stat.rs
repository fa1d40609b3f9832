//! Parser for `/proc/PID/stat` (see proc_pid_stat(5)).

use super::text::parse_number;

/// Process flag that marks a kernel thread.
const PF_KTHREAD: u64 = 0x0020_0000;
/// Process flag that is set between `fork` and the first `execve`.
const PF_FORKNOEXEC: u64 = 0x40;
/// Process flag that is set while the process is exiting.
const PF_EXITING: u64 = 0x4;

/// The fields of `/proc/PID/stat` that this project uses.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct ProcPidStatFields<'a> {
    pub pid: u32,
    /// Process name (`comm`): up to 15 arbitrary bytes, or more for kernel threads.
    pub name: &'a [u8],
    /// State letter, such as `R`, `S`, `D` or `Z`.
    pub state: u8,
    /// PID of the parent process, or 0 for the init process.
    pub parent_pid: u32,
    /// Process group ID.
    pub process_group: u32,
    /// True for a kernel thread, which has no memory, files or command line.
    pub is_kernel_thread: bool,
    /// True if the process has called execve(2) since it was forked.
    pub has_executed: bool,
    /// True if the process is exiting. An exiting process opens no more files, and only root can see its open
    /// files.
    pub is_exiting: bool,
    /// User and system CPU time, in clock ticks.
    pub cpu_ticks: [u64; 2],
    /// User and system CPU time of reaped children, in clock ticks.
    pub child_cpu_ticks: [u64; 2],
    /// Number of threads.
    pub threads: u64,
    /// Start time in clock ticks since boot.
    pub start_ticks: u64,
    /// Virtual memory size in bytes.
    pub virtual_memory: u64,
    /// Resident set size in pages.
    pub resident_pages: u64,
    /// Memory address of the command-line arguments (`arg_start`), which every execve(2) randomizes. 0 if the
    /// caller is not permitted to read it.
    pub arg_start: u64,
}

impl<'a> ProcPidStatFields<'a> {
    /// Parses the contents of `/proc/PID/stat`. Returns `None` if the line is malformed or truncated.
    pub fn parse(line: &'a [u8]) -> Option<ProcPidStatFields<'a>> {
        // The process name may contain any byte, including parentheses and newlines.
        let open = line.iter().position(|b| *b == b'(')?;
        let close = line.iter().rposition(|b| *b == b')')?;
        let pid = parse_number(line.get(..open)?.trim_ascii_end())?;
        let name = line.get(open + 1..close)?;
        // The array is indexed by the field numbers in proc_pid_stat(5). Field 3 is the first one after the
        // process name.
        let mut fields = [0u64; 49];
        let rest = line.get(close + 1..)?.trim_ascii();
        let state = *rest.first()?;
        let mut count = 3;
        for (index, word) in (4..fields.len()).zip(rest.split(|b| *b == b' ').skip(1)) {
            // Some fields, such as child CPU times and priorities, are signed. Negative values are read as 0.
            *fields.get_mut(index)? = match word.first()? {
                b'-' => 0,
                _ => parse_number(word)?,
            };
            count = index;
        }
        // Require all fields up to field 24, the resident set size. They have existed since Linux 2.6.
        (count >= 24).then_some(ProcPidStatFields {
            pid,
            name,
            state,
            parent_pid: u32::try_from(fields[4]).ok()?,
            process_group: u32::try_from(fields[5]).ok()?,
            is_kernel_thread: fields[9] & PF_KTHREAD != 0,
            has_executed: fields[9] & PF_FORKNOEXEC == 0,
            is_exiting: fields[9] & PF_EXITING != 0,
            cpu_ticks: [fields[14], fields[15]],
            child_cpu_ticks: [fields[16], fields[17]],
            threads: fields[20],
            start_ticks: fields[22],
            virtual_memory: fields[23],
            resident_pages: fields[24],
            arg_start: fields[48],
        })
    }

    /// Returns `true` unless the process is dead or a zombie.
    pub fn is_alive(&self) -> bool {
        !matches!(self.state, b'Z' | b'X' | b'x')
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    const LINE: &str =
        "7 (a) b\n(c) S 3 7 7 0 -1 4194560 1 2 3 4 11 12 -13 14 20 0 5 0 900 4096 2 18446744073709551615";

    #[test]
    fn parses_name_with_parentheses_and_newline() {
        let stat = ProcPidStatFields::parse(LINE.as_bytes()).unwrap();
        assert_eq!(
            (stat.pid, stat.parent_pid, stat.threads, stat.start_ticks),
            (7, 3, 5, 900)
        );
        assert_eq!(stat.name, b"a) b\n(c");
        assert_eq!((stat.cpu_ticks, stat.child_cpu_ticks), ([11, 12], [0, 14]));
        assert_eq!((stat.virtual_memory, stat.resident_pages), (4096, 2));
        assert!(stat.is_alive() && !stat.is_kernel_thread);
        let zombie = LINE.replace(" S 3", " Z 3");
        assert!(!ProcPidStatFields::parse(zombie.as_bytes()).unwrap().is_alive());
        let ending = LINE.replace("4194560", "4194564");
        assert!(!stat.is_exiting && ProcPidStatFields::parse(ending.as_bytes()).unwrap().is_exiting);
    }

    #[test]
    fn rejects_malformed_and_truncated_lines() {
        for end in 0..LINE.len() {
            // A line truncated at any point must either be rejected or yield correct values.
            if let Some(stat) = ProcPidStatFields::parse(&LINE.as_bytes()[..end]) {
                assert_eq!(stat.start_ticks, 900, "{end}");
            }
        }
        for bad in ["", "7", "x (a) S 1", "7 )a( S 1 2 3", "7 (a) S x 7 7 0 -1 4"] {
            assert_eq!(ProcPidStatFields::parse(bad.as_bytes()), None, "{bad}");
        }
    }
}
