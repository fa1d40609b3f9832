//! Assembles seccomp BPF programs. A program does a binary search over ranges of system call numbers and then
//! checks argument conditions.
//!
//! Since Linux 5.11, the kernel evaluates a new program once for each system call number and caches which
//! calls are always allowed.

const LOAD: u16 = 0x20;
const AND: u16 = 0x54;
const RETURN: u16 = 0x06;
const JUMP: u16 = 0x05;
const JUMP_EQ: u16 = 0x15;
const JUMP_GT: u16 = 0x25;
const JUMP_GE: u16 = 0x35;
/// Maximum number of instructions that a conditional jump may skip. BPF allows 255. The limit is one less
/// because the assembler may still insert an unconditional jump between the conditional jump and its target.
const MAX_CONDITIONAL_JUMP: usize = 254;
/// Maximum distance, in BPF instructions, at which code is reused. If identical code for handling a system
/// call has already been emitted closer than this, the assembler jumps to it instead of emitting a copy.
const MAX_REUSE_DISTANCE: usize = 120;
const SECCOMP_RET_ALLOW: u32 = 0x7fff_0000;
const SECCOMP_RET_ERRNO: u32 = 0x0005_0000;
/// Field offsets in `struct seccomp_data`.
const SYSCALL_NUMBER_OFFSET: u32 = 0;
const ARCH_OFFSET: u32 = 4;
/// Offset of the low 32 bits of argument 0. Each argument occupies 8 bytes.
const ARGUMENTS_OFFSET: u32 = if cfg!(target_endian = "little") { 16 } else { 20 };

#[cfg(target_arch = "x86_64")]
const NATIVE_AUDIT_ARCH: u32 = 0xc000_003e;
#[cfg(target_arch = "aarch64")]
const NATIVE_AUDIT_ARCH: u32 = 0xc000_00b7;
#[cfg(target_arch = "riscv64")]
const NATIVE_AUDIT_ARCH: u32 = 0xc000_00f3;

/// A condition on one system call argument. It holds if the argument's low 32 bits, ANDed with `mask`, are in
/// `first..=last`. `argument` is a zero-based index.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SyscallArgCondition {
    argument: u32,
    mask: u32,
    first: u32,
    last: u32,
}

impl SyscallArgCondition {
    const ALWAYS: SyscallArgCondition = SyscallArgCondition::within(0, 0, u32::MAX);

    /// Matches if the argument has any of `bits` set.
    pub const fn any_bits(argument: u32, any_bits: u32) -> SyscallArgCondition {
        SyscallArgCondition::within(argument, 1, u32::MAX).masked(any_bits)
    }

    pub const fn equals(argument: u32, equals: u32) -> SyscallArgCondition {
        SyscallArgCondition::within(argument, equals, equals)
    }

    pub const fn within(argument: u32, first: u32, last: u32) -> SyscallArgCondition {
        SyscallArgCondition {
            argument,
            mask: u32::MAX,
            first,
            last,
        }
    }

    /// Restricts the comparison to the bits in `mask`.
    pub const fn masked(self, mask: u32) -> SyscallArgCondition {
        SyscallArgCondition { mask, ..self }
    }

    /// Compiles the condition to BPF instructions in reverse order. If the condition does not hold, the code
    /// jumps over `skipped` instructions to the next rule.
    fn compile_reversed(self, skipped: u8) -> Vec<libc::sock_filter> {
        let mut program = match (self.first, self.last) {
            (first, last) if first == last => vec![op(JUMP_EQ, 0, skipped, first)],
            (first, u32::MAX) => vec![op(JUMP_GE, 0, skipped, first)],
            (first, last) => vec![op(JUMP_GT, skipped, 0, last), op(JUMP_GE, 0, skipped + 1, first)],
        };
        if self.mask != u32::MAX {
            program.push(op(AND, 0, 0, self.mask));
        }
        program.push(op(LOAD, 0, 0, ARGUMENTS_OFFSET + 8 * self.argument));
        program
    }
}

/// A rule that overrides the result of one system call, either always or for certain arguments.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub struct SeccompRule {
    call: i64,
    check: SyscallArgCheck,
}

/// A seccomp check that consists of two conditions on the arguments of a system call. If both hold, the call
/// returns `errno`. An errno of 0 makes the call succeed without being executed.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
struct SyscallArgCheck {
    conditions: [SyscallArgCondition; 2],
    errno: i32,
}

impl SeccompRule {
    /// Makes `call` always return `errno`, where 0 means success.
    pub const fn always(call: i64, errno: i32) -> SeccompRule {
        SeccompRule::with_conditions(call, [SyscallArgCondition::ALWAYS; 2], errno)
    }

    /// Makes `call` fail with `EPERM` if `condition` holds.
    pub const fn deny_if(call: i64, condition: SyscallArgCondition) -> SeccompRule {
        SeccompRule::with_conditions(call, [condition, SyscallArgCondition::ALWAYS], libc::EPERM)
    }

    /// Makes `call` return `errno` if both conditions hold.
    pub const fn with_conditions(call: i64, conditions: [SyscallArgCondition; 2], errno: i32) -> SeccompRule {
        let check = SyscallArgCheck { conditions, errno };
        SeccompRule { call, check }
    }
}

impl SyscallArgCheck {
    fn is_unconditional(&self) -> bool {
        self.conditions == [SyscallArgCondition::ALWAYS; 2]
    }

    /// Compiles the check to BPF instructions in reverse order. The instructions may overwrite the system
    /// call number in the BPF accumulator register, because it is no longer needed at that point.
    fn compile_reversed(&self) -> Vec<libc::sock_filter> {
        let mut program = vec![return_errno(self.errno)];
        for condition in self.conditions.iter().rev() {
            if *condition != SyscallArgCondition::ALWAYS {
                program.extend(condition.compile_reversed(program.len() as u8));
            }
        }
        program
    }
}

/// The treatment of programs from another architecture, such as 32-bit programs, which use different system
/// call numbers.
#[derive(Debug, Clone, Copy, PartialEq, Eq)]
pub enum ForeignArchPolicy {
    /// All system calls fail with `ENOSYS`.
    Deny,
    /// No system calls are filtered.
    Allow,
    /// The same rules apply by system call number, regardless of the architecture.
    SameRules,
}

/// Builds a filter that allows the system calls in `calls`. Other system calls fail with `EPERM`. Those with
/// a higher number than every call in `calls` fail with `ENOSYS` instead, so that programs assume an older
/// kernel.
pub fn allowlist_filter(calls: &[&[i64]], exceptions: &[SeccompRule]) -> Vec<libc::sock_filter> {
    build_filter(&merge_into_ranges(calls), exceptions, ForeignArchPolicy::Deny)
}

/// Builds a filter that allows every system call except those matched by `exceptions`.
pub fn denylist_filter(exceptions: &[SeccompRule], foreign: ForeignArchPolicy) -> Vec<libc::sock_filter> {
    build_filter(&[(0, u32::MAX)], exceptions, foreign)
}

fn op(code: u16, jt: u8, jf: u8, k: u32) -> libc::sock_filter {
    libc::sock_filter { code, jt, jf, k }
}

fn return_errno(errno: i32) -> libc::sock_filter {
    op(RETURN, 0, 0, SECCOMP_RET_ERRNO | errno as u32)
}

const fn return_allow() -> libc::sock_filter {
    libc::sock_filter {
        code: RETURN,
        jt: 0,
        jf: 0,
        k: SECCOMP_RET_ALLOW,
    }
}

fn build_filter(
    ranges: &[(u32, u32)],
    exceptions: &[SeccompRule],
    foreign: ForeignArchPolicy,
) -> Vec<libc::sock_filter> {
    let mut assembler = ReverseBpfAssembler::default();
    assembler.emit_search(&action_segments(ranges, exceptions));
    let foreign_action = match foreign {
        ForeignArchPolicy::Deny => Some(return_errno(libc::ENOSYS)),
        ForeignArchPolicy::Allow => Some(return_allow()),
        ForeignArchPolicy::SameRules => None,
    };
    let mut program = Vec::with_capacity(4 + assembler.reversed.len());
    if let Some(action) = foreign_action {
        program.extend([
            op(LOAD, 0, 0, ARCH_OFFSET),
            op(JUMP_EQ, 1, 0, NATIVE_AUDIT_ARCH),
            action,
        ]);
    }
    program.push(op(LOAD, 0, 0, SYSCALL_NUMBER_OFFSET));
    program.extend(assembler.reversed.into_iter().rev());
    program
}

/// The filter's action for a range of system call numbers.
#[derive(Debug, Clone, PartialEq, Eq)]
struct SeccompFilterAction {
    /// Checks on the system call's arguments. They are evaluated before the default result in `errno`
    /// applies.
    checks: Vec<SyscallArgCheck>,
    /// The errno to return if no check matches. `None` allows the call.
    errno: Option<i32>,
}

/// Assembles a BPF program backwards, from its last instruction to its first.
///
/// BPF jumps only go forward. When assembling backwards, every jump target has already been emitted, so
/// system calls that are handled identically can share their instructions. Program size matters because the
/// kernel compiles the filter on every container start.
#[derive(Default)]
struct ReverseBpfAssembler {
    reversed: Vec<libc::sock_filter>,
    /// The filter actions whose code has been emitted, in emission order. Each is paired with the index of
    /// its first instruction in `reversed`.
    actions: Vec<(SeccompFilterAction, usize)>,
}

impl ReverseBpfAssembler {
    /// Emits BPF code that does a binary search for the system call number in the accumulator and jumps to
    /// the matching action in `segments`. Returns the index of the code's entry point. That is the last
    /// emitted instruction, unless the code of an earlier action was reused.
    ///
    /// When the kernel installs a filter, it runs the filter once for every system call number. With a linear
    /// search, that would take longer than the rest of the container start.
    fn emit_search(&mut self, segments: &[(u32, SeccompFilterAction)]) -> usize {
        let (low, high) = segments.split_at(segments.len() / 2);
        let Some((middle, action)) = high.first() else {
            return 0;
        };
        if low.is_empty() {
            return self.emit_action(action);
        }
        let high = self.emit_search(high);
        let low = self.emit_search(low);
        let (high, low) = (self.within_reach(high), self.within_reach(low));
        let (up, down) = (self.distance(high) as u8, self.distance(low) as u8);
        self.push(op(JUMP_GE, up, down, *middle))
    }

    fn emit_action(&mut self, emit_action: &SeccompFilterAction) -> usize {
        let existing = self.actions.iter().rfind(|(other, _)| other == emit_action);
        if let Some((_, index)) = existing.filter(|(_, index)| self.distance(*index) < MAX_REUSE_DISTANCE) {
            return *index;
        }
        self.push(emit_action.errno.map_or(return_allow(), return_errno));
        for check in emit_action.checks.iter().rev() {
            self.reversed.extend(check.compile_reversed());
        }
        let index = self.reversed.len() - 1;
        self.actions.push((emit_action.clone(), index));
        index
    }

    /// Returns the instruction index `index` if it is within the range of a conditional jump. Otherwise emits
    /// an unconditional jump to `index` and returns the index of that jump.
    fn within_reach(&mut self, index: usize) -> usize {
        match self.distance(index) {
            // `MAX_CONDITIONAL_JUMP` leaves space for one more jump that may be inserted before the target.
            ..=MAX_CONDITIONAL_JUMP => index,
            skipped => self.push(op(JUMP, 0, 0, skipped as u32)),
        }
    }

    /// Returns the number of BPF instructions between the instruction at `index` and the next instruction to
    /// be emitted.
    fn distance(&self, index: usize) -> usize {
        self.reversed.len().saturating_sub(index + 1)
    }

    fn push(&mut self, instruction: libc::sock_filter) -> usize {
        self.reversed.push(instruction);
        self.reversed.len() - 1
    }
}

/// Partitions all system call numbers into ascending ranges whose calls the filter handles in the same way.
/// Returns the first number and the filter action of each range.
fn action_segments(ranges: &[(u32, u32)], exceptions: &[SeccompRule]) -> Vec<(u32, SeccompFilterAction)> {
    let first_unlisted = ranges.last().map_or(0, |(_, last)| last.saturating_add(1));
    let mut boundaries = Vec::with_capacity(2 + 2 * (ranges.len() + exceptions.len()));
    boundaries.extend([0, first_unlisted]);
    boundaries.extend(
        ranges
            .iter()
            .flat_map(|(first, last)| [*first, last.saturating_add(1)]),
    );
    let excepted = exceptions.iter().map(|exception| exception.call as u32);
    boundaries.extend(excepted.flat_map(|call| [call, call.saturating_add(1)]));
    boundaries.sort_unstable();
    boundaries.dedup();
    let allowed = |call: u32| {
        ranges
            .iter()
            .any(|(first, last)| (*first..=*last).contains(&call))
    };
    let errno = |call: u32| match call {
        _ if allowed(call) => None,
        _ if call >= first_unlisted => Some(libc::ENOSYS),
        _ => Some(libc::EPERM),
    };
    let action_for = |call: u32| {
        let rules = exceptions.iter().filter(|e| e.call as u32 == call);
        let mut checks: Vec<SyscallArgCheck> = rules.map(|e| e.check).collect();
        // Checks that follow an unconditional check are unreachable.
        let end = checks.iter().position(SyscallArgCheck::is_unconditional);
        let last = end.and_then(|end| checks.drain(end..).next());
        let errno = last.map_or_else(|| errno(call), |check| Some(check.errno));
        SeccompFilterAction { checks, errno }
    };
    let mut segments: Vec<_> = boundaries
        .into_iter()
        .map(|call| (call, action_for(call)))
        .collect();
    segments.dedup_by(|next, before| next.1 == before.1);
    segments
}

/// Merges system call numbers into ascending, disjoint and non-adjacent inclusive ranges.
fn merge_into_ranges(calls: &[&[i64]]) -> Vec<(u32, u32)> {
    let mut all = Vec::with_capacity(calls.iter().map(|list| list.len()).sum());
    all.extend(
        calls
            .iter()
            .flat_map(|list| list.iter())
            .filter_map(|n| u32::try_from(*n).ok()),
    );
    let mut calls: Vec<u32> = all;
    calls.sort_unstable();
    let mut ranges: Vec<(u32, u32)> = Vec::new();
    for call in calls {
        match ranges.last_mut() {
            Some((_, last)) if call <= last.saturating_add(1) => *last = call,
            _ => ranges.push((call, call)),
        }
    }
    ranges
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;

    #[test]
    fn merges_adjacent_numbers_into_ranges() {
        assert_eq!(
            merge_into_ranges(&[&[5, 1, 2], &[2, 3, 9]]),
            [(1, 3), (5, 5), (9, 9)]
        );
        assert!(merge_into_ranges(&[]).is_empty());
    }

    /// Runs the BPF `program` for the system call `call` of the native architecture. `arguments` holds the
    /// low 32 bits of the first two arguments. Returns the filter's result and the number of instructions
    /// executed.
    fn evaluate(program: &[libc::sock_filter], call: u32, arguments: [u32; 2]) -> (u32, usize) {
        run(program, NATIVE_AUDIT_ARCH, call, &arguments)
    }

    /// Returns the errno that `program` produces for a system call, or `None` if the call is allowed.
    pub fn errno(
        program: &[libc::sock_filter],
        is_native: bool,
        call: i64,
        arguments: [u32; 4],
    ) -> Option<i32> {
        let architecture = if is_native { NATIVE_AUDIT_ARCH } else { 0x4000_0003 };
        let (result, _) = run(program, architecture, call as u32, &arguments);
        (result != SECCOMP_RET_ALLOW).then_some((result ^ SECCOMP_RET_ERRNO) as i32)
    }

    fn run(program: &[libc::sock_filter], architecture: u32, call: u32, arguments: &[u32]) -> (u32, usize) {
        let (mut pc, mut accumulator) = (0, 0);
        for steps in 1.. {
            let i = program[pc];
            pc += 1;
            let holds = match i.code {
                RETURN => return (i.k, steps),
                JUMP_EQ => accumulator == i.k,
                JUMP_GE => accumulator >= i.k,
                JUMP_GT => accumulator > i.k,
                JUMP => {
                    pc += i.k as usize;
                    continue;
                }
                AND => {
                    accumulator &= i.k;
                    continue;
                }
                _ => {
                    accumulator = match i.k {
                        SYSCALL_NUMBER_OFFSET => call,
                        ARCH_OFFSET => architecture,
                        argument => arguments[(argument - ARGUMENTS_OFFSET) as usize / 8],
                    };
                    continue;
                }
            };
            pc += usize::from(if holds { i.jt } else { i.jf });
        }
        unreachable!()
    }

    #[test]
    fn resolves_every_syscall_in_few_steps() {
        let calls: Vec<i64> = (0..600).filter(|n| n % 7 < 3 || n % 5 == 0).collect();
        let exceptions = [
            SeccompRule::deny_if(41, SyscallArgCondition::equals(0, 40)),
            SeccompRule::deny_if(41, SyscallArgCondition::equals(0, 38)),
            SeccompRule::deny_if(42, SyscallArgCondition::within(1, 9, 11)),
            SeccompRule::deny_if(14, SyscallArgCondition::any_bits(1, 6)),
            SeccompRule::always(599, 38),
            SeccompRule::always(700, 5),
        ];
        let program = allowlist_filter(&[&calls], &exceptions);
        for call in (0..800).chain([0x4000_0000, 0x4000_0001, u32::MAX]) {
            let (plain, steps) = evaluate(&program, call, [0, 0]);
            let expected = match i64::from(call) {
                599 => SECCOMP_RET_ERRNO | 38,
                700 => SECCOMP_RET_ERRNO | 5,
                n if calls.contains(&n) => SECCOMP_RET_ALLOW,
                n if n > 597 => SECCOMP_RET_ERRNO | libc::ENOSYS as u32,
                _ => SECCOMP_RET_ERRNO | libc::EPERM as u32,
            };
            assert_eq!(plain, expected, "{call}");
            assert!(steps <= 20, "{call}: {steps}");
        }
        let eperm = SECCOMP_RET_ERRNO | libc::EPERM as u32;
        for (call, arguments) in [
            (41, [40, 0]),
            (41, [38, 9]),
            (42, [0, 9]),
            (42, [1, 11]),
            (14, [0, 2]),
            (14, [7, 4]),
        ] {
            assert_eq!(evaluate(&program, call, arguments).0, eperm, "{call}");
        }
        assert_eq!(evaluate(&program, 14, [6, 1]).0, SECCOMP_RET_ALLOW);
        for argument in [8, 12, u32::MAX] {
            assert_eq!(evaluate(&program, 42, [10, argument]).0, SECCOMP_RET_ALLOW);
        }
    }

    #[test]
    fn reuses_actions_and_reaches_distant_jump_targets() {
        let every_third: Vec<i64> = (0..300).filter(|n| n % 3 == 0).collect();
        let shared = allowlist_filter(&[&every_third], &[]);
        assert!(
            shared.len() < 220,
            "{} instructions for 200 stretches",
            shared.len()
        );
        let calls: Vec<i64> = (0..4000).filter(|n| n % 2 == 0).collect();
        let exceptions: Vec<SeccompRule> = (0..2000)
            .map(|n| SeccompRule::deny_if(2 * n, SyscallArgCondition::any_bits(0, n as u32 | 1)))
            .collect();
        let long = allowlist_filter(&[&calls], &exceptions);
        for call in 0..3999 {
            let expected = if call % 2 == 0 {
                SECCOMP_RET_ALLOW
            } else {
                SECCOMP_RET_ERRNO | 1
            };
            assert_eq!(evaluate(&long, call, [0, 0]).0, expected, "{call}");
            assert_eq!(
                evaluate(&long, call, [u32::MAX, 0]).0,
                SECCOMP_RET_ERRNO | 1,
                "{call}"
            );
        }
    }
}
